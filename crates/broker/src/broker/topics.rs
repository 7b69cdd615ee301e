//! Requests for topics and producers.

use std::collections::BTreeSet;
use std::sync::Arc;

use pelton_storage::{Durability, SubKey, Ticket, TopicKey};

use super::Broker;
use crate::api::SubscriptionOp::{CancelSubscribe, Delete};
use crate::api::{
    BacklogQuota, ConsumerId, IdWindow, InheritedPolicy, Letters, NamedOp, Needs, OpenProducer,
    Policy, ProducerId, Reply, Request, RequestError, RequestId, Resource, Response, ShardOp,
    SubscriptionRecord, SubscriptionSettings, TopicId, TopicOp, TopicRecord, check_name,
};
use crate::ids::Port;
use crate::metadata::{Change, removals};
use crate::topic::{Admit, Producers, Topic};

impl Broker {
    /// Returns whether a topic of exactly this name exists or is being created.
    #[must_use]
    pub fn has_topic(&self, name: &str) -> bool {
        self.topics.named(name).is_some() || self.metadata.is_busy(name)
    }

    pub(super) fn open_topic(
        &mut self,
        id: RequestId,
        name: String,
        durability: Durability,
        (subscriptions, mut settings): (BTreeSet<String>, SubscriptionSettings),
        policy: Option<Box<InheritedPolicy>>,
        is_partition: bool,
    ) -> Response {
        check_name(Resource::Topic, &name)?;
        if durability.is_stored() && !self.options.durable {
            return Err(RequestError::NoDirectory {
                name,
                asked: durability,
            });
        }
        if let Some(topic) = self.topics.named(&name) {
            let existing = topic.info().durability;
            if existing != durability {
                return Err(RequestError::DurabilityMismatch {
                    name,
                    existing,
                    asked: durability,
                });
            }
            return Ok(Some(Reply::Topic(topic.info().id)));
        }
        let mut record = self.new_record(&name, durability);
        record.is_partition = is_partition;
        if let Some(inherited) = policy {
            record.set_overridden(&inherited.overridden);
            record.set_policy(&inherited.policy);
        }
        for name in subscriptions {
            check_name(Resource::Subscription, &name)?;
            let key = SubKey(self.metadata.new_key());
            record.subscriptions.push(SubscriptionRecord {
                key_overrides: settings.keys_of(&name),
                dispatch_rate: settings.rates.remove(&name),
                keep_newest: settings.keep_newest.remove(&name),
                properties: settings.properties.remove(&name).unwrap_or_default(),
                ..SubscriptionRecord::new(&name, key).with_pause(settings.pause_of(&name))
            });
        }
        let change = Change::NewTopic(Box::new(record.clone()), durability);
        self.store(id, &record, change)
    }

    fn new_record(&mut self, name: &str, durability: Durability) -> TopicRecord {
        let key = TopicKey(self.metadata.new_key());
        TopicRecord {
            created_ms: self.cx.now.wall_ms,
            ..TopicRecord::new(name, key, self.options.shard, durability)
        }
    }

    fn unused_topic(&self, name: &str) -> Result<&Topic, RequestError> {
        let (what, name) = (Resource::Topic, name.to_owned());
        let Some(topic) = self.topics.named(&name) else {
            return Err(RequestError::NotFound { what, name });
        };
        match topic.users(&self.subs) {
            0 => Ok(topic),
            users => Err(RequestError::InUse { what, name, users }),
        }
    }

    pub(super) fn delete_topic(&mut self, id: RequestId, name: String) -> Response {
        let topic = self.unused_topic(&name)?;
        let change = Change::DeleteTopic(topic.info().id);
        if !topic.is_stored() {
            return self.apply(id, change);
        }
        let keys = topic.describe(&self.subs, &self.cx).record_keys();
        let write = self.metadata.write(id, &name, removals(keys), change);
        self.cx.effects.push_back(write);
        Ok(None)
    }

    pub(super) fn prepare_delete(&mut self, name: String) -> Response {
        let found = self.unused_topic(&name)?.describe(&self.subs, &self.cx);
        self.metadata.hold(&name);
        Ok(Some(Reply::Found(Box::new(found))))
    }

    pub(super) fn finish_delete(
        &mut self,
        id: RequestId,
        name: &str,
        is_committed: bool,
    ) -> Response {
        let response = match self.topics.named(name).filter(|_| is_committed) {
            Some(topic) => self.apply(id, Change::DeleteTopic(topic.info().id)),
            None => Ok(Some(Reply::Done)),
        };
        let queue = self.metadata.release(name);
        self.resume(name, queue);
        self.close_log_if_idle();
        response
    }

    pub(super) fn policy(&self, topic: TopicId) -> Response {
        let policy = self.topics.find(topic)?.policy().clone();
        Ok(Some(Reply::Policy(Box::new(policy))))
    }

    /// Replaces the policy, and pins the fields that change.
    pub(super) fn set_policy(&mut self, id: RequestId, topic: TopicId, policy: Policy) -> Response {
        let current = self.topics.find(topic)?;
        let policy = Policy {
            age_quota: current.policy().age_quota,
            ..policy
        };
        self.check_policy(topic, &policy)?;
        let overridden = current.overridden() | &policy.differences(current.policy());
        let is_changed = policy != *current.policy();
        let is_stored = current.is_stored() && self.metadata.needs_write(is_changed);
        self.change_policy(id, topic, is_stored, policy, overridden)
    }

    pub(super) fn set_id_window(
        &mut self,
        id: RequestId,
        topic: TopicId,
        id_window: IdWindow,
    ) -> Response {
        let policy = Policy {
            id_window,
            ..self.topics.find(topic)?.policy().clone()
        };
        self.set_policy(id, topic, policy)
    }

    pub(super) fn apply_policy(
        &mut self,
        id: RequestId,
        topic: TopicId,
        (mut policy, age_quota): (Policy, Option<BacklogQuota>),
        revert: &BTreeSet<String>,
    ) -> Response {
        let current = self.topics.find(topic)?;
        let overridden = current.overridden() - revert;
        self.check_policy(topic, &policy)?;
        if !overridden.is_empty() {
            policy = policy.with_fields_of(current.policy(), &overridden);
        }
        // The record omits the age quota, which is applied at every start. That must not need a write.
        policy.age_quota = current.policy().age_quota;
        let keeps_record = overridden == *current.overridden() && policy == *current.policy();
        policy.age_quota = age_quota;
        let is_stored = current.is_stored() && !keeps_record;
        self.change_policy(id, topic, is_stored, policy, overridden)
    }

    fn check_policy(&self, topic: TopicId, policy: &Policy) -> Result<(), RequestError> {
        let topic = self.topics.find(topic)?;
        if let Err(why) = policy.check() {
            let topic = topic.info().name.to_string();
            return Err(RequestError::InvalidPolicy { topic, why });
        }
        // The memory limit may have been lowered since the window was set.
        if policy.id_window != topic.policy().id_window {
            topic.check_id_window(policy.id_window, &self.cx)?;
        }
        if let Some(dead_letter) = &policy.dead_letter {
            check_name(Resource::Subscription, &dead_letter.initial_subscription)?;
            dead_letter
                .topic
                .as_deref()
                .map_or(Ok(()), |name| check_name(Resource::Topic, name))?;
        }
        Ok(())
    }

    fn change_policy(
        &mut self,
        id: RequestId,
        topic: TopicId,
        is_stored: bool,
        policy: Policy,
        overridden: BTreeSet<String>,
    ) -> Response {
        let policy = Arc::new(policy);
        let change = Change::Policy(topic, Arc::clone(&policy), overridden.clone());
        self.change(id, topic, is_stored, change, |record| {
            record.set_policy(&policy);
            record.set_overridden(&overridden);
        })
    }

    pub(super) fn terminate(&mut self, id: RequestId, topic_id: TopicId) -> Response {
        let topic = self.topics.find(topic_id)?;
        if topic.info().durability == Durability::NonPersistent {
            let why = "is non-persistent: it has no backlog to serve; close its producers instead";
            return Err(RequestError::not_possible(
                Resource::Topic,
                &topic.info().name,
                why,
            ));
        }
        if topic.is_terminated() {
            return Ok(Some(Reply::Done));
        }
        let change = Change::Terminate(topic_id);
        self.change(id, topic_id, topic.is_stored(), change, |record| {
            record.terminated = true
        })
    }

    pub(super) fn open_producer(&mut self, id: RequestId, request: OpenProducer) -> Response {
        let topic = self.topics.find_mut(request.topic)?;
        match topic.admit_producer(&request, &self.subs, &self.cx)? {
            Admit::Shared => self.attach_or_wait(id, request),
            Admit::Exclusive => self.open_exclusive(id, request),
            Admit::Queued => {
                topic.access_mut().queue_producer(id, request);
                Ok(None)
            }
        }
    }

    /// Attaches an exclusive producer once its epoch is stored.
    fn open_exclusive(&mut self, id: RequestId, request: OpenProducer) -> Response {
        let topic = &self.topics[request.topic];
        let (epoch, is_new) = topic.access().epoch_for(&request);
        let is_stored = topic.is_stored() && is_new;
        let change = Change::ExclusiveProducer(Box::new(request), epoch);
        self.change(id, topic.info().id, is_stored, change, |record| {
            record.topic_epoch = Some(epoch)
        })
    }

    /// Attaches an admitted producer, once no crash can change the sequence that it is told, and the log
    /// can tell whether the disk has room for its entries.
    pub(super) fn attach_or_wait(&mut self, id: RequestId, request: OpenProducer) -> Response {
        let topic = &self.topics[request.topic];
        let is_early = topic.is_stored() && self.cx.log.awaits_first_segment();
        let erasure = topic.pending_erasure(&request.name, &self.cx.log);
        let Some(ticket) = erasure.or(is_early.then(Ticket::default)) else {
            return self.attach_producer(&request);
        };
        // Cancellations, moves and other opens then follow this one.
        self.metadata.hold(&topic.info().name);
        self.commits
            .open(id, ticket, topic.info().durability, request);
        self.cx.log.commit_soon();
        Ok(None)
    }

    #[inline(never)]
    pub(super) fn finish_opens(&mut self) {
        while let Some((id, request)) = self.commits.pop_open(&self.cx) {
            let name = self.topics[request.topic].info().name.to_string();
            let queue = self.metadata.release(&name);
            // Producers may have appended to the tail while the request waited for the disk.
            if let Some(topic) = self.topics.named(&name).filter(|it| it.is_stored()) {
                self.catch_up(topic.info().id, Needs::Counts);
            }
            let response = self
                .cx
                .check_log()
                .and_then(|()| self.attach_producer(&request));
            self.cx.respond(id, response);
            self.resume(&name, queue);
            self.close_log_if_idle();
        }
    }

    fn attach_producer(&mut self, request: &OpenProducer) -> Response {
        let (topic, serial) = (&mut self.topics[request.topic], self.serials.issue());
        topic.before_attach(&request.name, &mut self.subs, &mut self.cx);
        let opened = topic.attach_producer(request, serial, &mut self.producers, &mut self.cx.log);
        // Before the reply, so that the first send finds the tail open.
        topic.resume_tail(&mut self.subs, &mut self.cx);
        Ok(Some(Reply::Producer(opened)))
    }

    pub(super) fn close_producer(&mut self, id: ProducerId) {
        if let Some(mut producer) = self.producers.remove(id) {
            let topic = &mut self.topics[producer.topic()];
            topic.close_name(&producer, &mut self.cx);
            if topic.detach_producer(&mut producer) {
                topic.after_last_detach(&mut self.subs, &mut self.cx);
                self.admit_waiting_producer(producer.topic());
            }
        }
    }

    pub(super) fn cancel_open(&mut self, topic: TopicId, token: u64) -> Response {
        let topic = self.topics.find_mut(topic)?;
        topic
            .access_mut()
            .cancel_waiting(|it| it.token == token, &mut self.cx);
        let Some(id) = self.producers.with_token(token) else {
            return Ok(Some(Reply::Done));
        };
        self.close_producer(id);
        Ok(Some(Reply::ProducerClosed(id)))
    }

    /// Like [`Broker::follows_close`], for the close of a handler.
    #[must_use]
    pub fn follows_handler(
        &self,
        request: &Request,
        handler: ConsumerId,
        public_id: impl Fn(TopicId) -> TopicId,
    ) -> bool {
        let Some(consumer) = self.cx.consumers.get(Port(handler.slot)) else {
            return false;
        };
        let info = self.subs[consumer.sub()].info();
        let is_its = |topic, name: &str| topic == public_id(info.topic.id) && *name == *info.name;
        match request {
            Request::Subscribe(it) => is_its(it.topic, &it.subscription),
            Request::Subscription(topic, name, Delete | CancelSubscribe(_)) => is_its(*topic, name),
            Request::Named(name, NamedOp::Delete | NamedOp::PrepareDelete) => {
                **name == *info.topic.name
            }
            _ => false,
        }
    }

    /// Returns whether `request` should follow the close of the producer in a port slot. `public_id`
    /// gives the id by which requests refer to a topic.
    #[must_use]
    pub fn follows_close(
        &self,
        request: &Request,
        slot: u32,
        public_id: impl Fn(TopicId) -> TopicId,
    ) -> bool {
        let Some(id) = self.producers.topic_at(slot) else {
            return false;
        };
        let topic = &self.topics[id];
        match request {
            Request::OpenProducer(it) => {
                it.topic == public_id(id) && topic.depends_on_producers(it)
            }
            // These must not overtake an open that waits.
            Request::Topic(it, TopicOp::CancelProducer(_) | TopicOp::CancelOpen(_)) => {
                *it == public_id(id)
            }
            Request::Named(name, NamedOp::Delete | NamedOp::PrepareDelete) => {
                **name == *topic.info().name
            }
            _ => false,
        }
    }

    pub(super) fn admit_waiting_producer(&mut self, topic: TopicId) {
        if !self.metadata.is_busy(&self.topics[topic].info().name)
            && let Some((id, request)) = self.topics[topic].access_mut().pop_waiting_producer()
        {
            let response = self.open_exclusive(id, request);
            self.cx.respond(id, response);
        }
    }

    /// Appends dead letters, first creating their topic and its initial subscription, and recording its owner, if
    /// necessary.
    pub(super) fn receive_letters(&mut self, id: RequestId, mut letters: Box<Letters>) -> Response {
        let existing = self.topics.named(&letters.topic);
        let durability = existing.map_or(letters.durability, |topic| topic.info().durability);
        let checked = check_letters(&letters, durability, &self.producers);
        let initial = &letters.initial_subscription;
        let has_initial = existing.is_some_and(|it| it.find_sub(initial, &self.subs).is_some());
        if let Some(topic) = existing {
            let is_owned = match (&letters.required_owner, topic.letters_of.as_deref()) {
                (Some(required_owner), Some(owner)) if required_owner != owner => {
                    return Ok(Some(Reply::Letters(0)));
                }
                (required_owner, owner) => required_owner.is_none() || owner.is_some(),
            };
            let is_ready = checked.is_ok() && has_initial && is_owned;
            // The rest of a group has waited, and is now refused or needs a metadata write, which can fail. An
            // error would make the source send the letters again that are here already.
            if !is_ready && letters.appended > 0 {
                letters.all.truncate(letters.appended);
            }
            if is_ready || letters.appended > 0 {
                return self.append_letters(id, topic.info().id, letters);
            }
        }
        checked?;
        let (topic, mut record) = match existing {
            Some(topic) => (None, topic.record(self.options.shard, &self.subs)),
            None => {
                let record = self.new_record(&letters.topic, durability);
                (Some((TopicKey(record.key), record.created_ms)), record)
            }
        };
        let subscription = (!has_initial).then(|| SubKey(self.metadata.new_key()));
        (record.subscriptions).extend(subscription.map(|it| SubscriptionRecord::new(initial, it)));
        record.letters_of = record.letters_of.or_else(|| letters.required_owner.clone());
        let change = Change::DeadLetterTarget {
            topic,
            subscription,
            letters,
        };
        self.store(id, &record, change)
    }

    /// Replies once the originals of the letters that were appended may be acked.
    pub(super) fn append_letters(
        &mut self,
        id: RequestId,
        topic: TopicId,
        mut letters: Box<Letters>,
    ) -> Response {
        let cx = &mut self.cx;
        let mut must_wait =
            letters.appended < letters.all.len() && self.waiting_letters.has_any_for(topic);
        while let Some(letter) = letters.all.get(letters.appended).filter(|_| !must_wait) {
            let letter = (letter, letters.source.as_ref(), &[][..]);
            match self.topics.append_letter(topic, letter, &mut self.subs, cx) {
                Ok(true) => letters.appended += 1,
                Ok(false) => must_wait = true,
                Err(error) if letters.appended == 0 => return Err(error),
                Err(_) => break,
            }
        }
        let topic = self.topics[topic].info();
        if must_wait {
            let request = Request::Shard(ShardOp::DeadLetter(letters));
            self.waiting_letters.push(id, topic, request);
            return Ok(None);
        }
        let ticket = match topic.durability.is_stored() {
            true => cx.log.stored_tails().await_last(topic.slot),
            false => Ticket::default(),
        };
        let reply = Reply::Letters(letters.appended);
        (self.commits).await_replacements(id, letters.durability, (topic, ticket), reply, cx)
    }
}

/// Checks that a topic with this durability can take the letters.
fn check_letters(
    letters: &Letters,
    durability: Durability,
    producers: &Producers,
) -> Result<(), RequestError> {
    let refuse = |why| {
        Err(RequestError::not_possible(
            Resource::Topic,
            &letters.topic,
            why,
        ))
    };
    if producers.is_closed() {
        return refuse("is closed: the engine is shutting down");
    }
    check_name(Resource::Topic, &letters.topic)?;
    check_name(Resource::Subscription, &letters.initial_subscription)?;
    if durability == Durability::NonPersistent {
        return refuse("is non-persistent: it stores nothing");
    }
    if producers.has_closed(durability) {
        return refuse("is closed: its shard is being handed over");
    }
    Ok(())
}
