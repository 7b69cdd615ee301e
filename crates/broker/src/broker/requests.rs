//! The life of a request: an optional scan, the wait for its topic's metadata write, execution, and
//! the application of its change.

use std::sync::Arc;

use pelton_storage::{SubKey, TopicKey};

use super::Broker;
use crate::api::{
    Address, CopyId, Effect, LimitMessage, MetaDone, Needs, Reply, Request, RequestError,
    RequestId, Response, TopicId, TopicRecord,
};
use crate::metadata::{Change, ENGINE_NAME, RequestQueue, Transaction, Written};
use crate::scan::STEPS_PER_TURN;
use crate::topic::{NewSub, Topics};

impl Broker {
    #[inline(never)]
    pub(super) fn on_request(&mut self, id: RequestId, request: Request) {
        // A scan reads the topic before the request is executed.
        if let Address::Topic(topic) = request.address() {
            self.reconcile_topic(topic);
            self.prepare_view(&request);
        }
        let (topics, subs, log) = (&self.topics, &self.subs, &self.cx.log);
        if let Some(request) = self.scans.defer(id, request, topics, subs, log) {
            self.submit(id, request);
        }
    }

    #[cold]
    pub(super) fn run_scans(&mut self) {
        let mut steps = STEPS_PER_TURN;
        while let Some(scan) =
            self.scans
                .poll(&mut steps, &mut self.topics, &self.subs, &mut self.cx.log)
        {
            match scan.request {
                Ok(request) => self.submit(scan.id, request),
                Err(error) => self.cx.respond(scan.id, Err(error)),
            }
            for (id, request) in scan.followers {
                self.on_request(id, request);
            }
        }
    }

    /// Executes the requests whose letters have waited for the log, now that it takes or refuses them.
    ///
    /// While a topic's requests are queued, as during a write of its metadata, its letters stay held
    /// until [`Self::resume`]. The write may delete the topic, and the queue may have newer letters.
    #[cold]
    pub(super) fn release_letters(&mut self) {
        let is_ready = |name: &str| !self.metadata.is_busy(name);
        let letters = (self.waiting_letters).release(is_ready, &self.topics, &mut self.cx);
        for (id, request) in letters {
            self.submit(id, request);
        }
    }

    /// Executes a request, or queues it behind the metadata write that it depends on.
    fn submit(&mut self, id: RequestId, request: Request) {
        if !self.metadata.is_idle()
            && let Some(name) = depends_on(&request, &self.topics)
            && let Some(queue) = self.metadata.queue_of(name)
        {
            return queue.push_back((id, request));
        }
        let response = self.execute(id, request);
        self.cx.respond(id, response);
    }

    /// Changes an existing topic. If `is_stored`, first writes its record as modified by `edit`.
    pub(super) fn change(
        &mut self,
        id: RequestId,
        topic: TopicId,
        is_stored: bool,
        change: Change,
        edit: impl FnOnce(&mut TopicRecord),
    ) -> Response {
        if !is_stored {
            return self.apply(id, change);
        }
        let mut record = self.topics[topic].record(self.options.shard, &self.subs);
        edit(&mut record);
        self.store(id, &record, change)
    }

    /// Applies `change` once `record` is stored, or immediately for an in-memory topic.
    pub(super) fn store(
        &mut self,
        id: RequestId,
        record: &TopicRecord,
        change: Change,
    ) -> Response {
        if record.durable().is_none() {
            return self.apply(id, change);
        }
        let write = self.metadata.put_topic(id, record, change);
        self.cx.effects.push_back(write);
        Ok(None)
    }

    pub(super) fn on_metadata_done(&mut self, done: MetaDone) {
        let Some((
            Transaction {
                id,
                name,
                change,
                written,
            },
            queue,
        )) = self.metadata.finish(done.token)
        else {
            return;
        };
        let needs = match change {
            Change::NewSubscription(..) | Change::CreateSubscription { .. } | Change::Keys(..) => {
                Needs::Counts
            }
            _ => Needs::Closed,
        };
        // The request has caught up with a durable topic's tail when it began. But producers may have appended
        // since, or the tail may have opened with credit that the request is about to change.
        if let Some(topic) = self.topics.named(&name).filter(|it| it.is_stored()) {
            self.catch_up(topic.info().id, needs);
        }
        let is_stored = done.result.is_ok();
        let response = match done.result {
            Ok(()) => self.apply(id, change),
            Err(error) => {
                self.metadata.on_failed_write();
                let name = name.clone();
                Err(RequestError::Metadata { name, error })
            }
        };
        if let Some(topic) = self.topics.named_mut(&name) {
            topic.unpin(&mut self.cx);
        }
        if is_stored && let Some(topic) = self.topics.named(&name) {
            let (topic, slot) = (topic.info().id, topic.info().slot);
            match written {
                Written::Record => {
                    self.topics[topic].clear_amendments();
                    self.describe(&name);
                }
                Written::Amendment(text) => self.cx.log.extend_description(slot, &text),
                Written::Nothing => {}
            }
        }
        self.cx.respond(id, response);
        self.resume(&name, queue);
        self.close_log_if_idle();
    }

    /// Executes the requests that waited for a topic, until one starts another write.
    pub(super) fn resume(&mut self, name: &str, mut queue: RequestQueue) {
        // Held letters are older than the queued requests. They wait again if the log has no room.
        let letters = (self.waiting_letters).release(|it| it == name, &self.topics, &mut self.cx);
        for letter in letters.into_iter().rev() {
            queue.push_front(letter);
        }
        // A producer that waits for exclusive access arrived before the queued requests.
        if let Some(topic) = self.topics.named(name) {
            self.admit_waiting_producer(topic.info().id);
        }
        while !self.metadata.is_busy(name)
            && let Some((id, request)) = queue.pop_front()
        {
            let response = self.execute(id, request);
            self.cx.respond(id, response);
        }
        if let Some(new_queue) = self.metadata.queue_of(name) {
            assert!(new_queue.is_empty(), "the write has only just begun");
            *new_queue = queue;
        }
    }

    /// Puts a change into effect.
    pub(super) fn apply(&mut self, id: RequestId, change: Change) -> Response {
        let (topics, subs, cx) = (&mut self.topics, &mut self.subs, &mut self.cx);
        match change {
            Change::NewTopic(record, durability) => {
                let key = TopicKey(record.key);
                let topic = topics.create(&record.name, key, durability, &mut cx.log);
                topic.set_partition(record.is_partition);
                topic.set_created(record.created_ms);
                let topic = topic.info().id;
                for stored in &record.subscriptions {
                    let new = NewSub::earliest(&stored.name, SubKey(stored.key));
                    let sub = self.create_subscription(topic, &new);
                    self.subs[sub].restore_settings(stored, &mut self.cx);
                }
                if (record.subscriptions.iter()).any(|it| it.dispatch_rate.is_some()) {
                    self.rate_limits
                        .configure(&self.topics[topic], &mut self.subs, &mut self.cx);
                }
                if let Some(settings) = record.own_policy().map(Arc::new) {
                    let overridden = record.overridden_fields();
                    self.apply(id, Change::Policy(topic, settings, overridden))?;
                }
                return Ok(Some(Reply::Topic(topic)));
            }
            Change::DeleteTopic(topic) => {
                self.scans.cancel_topic(&topics[topic], cx);
                self.rate_limits.detach(&topics[topic], subs, cx);
                topics.delete(topic, subs, cx);
            }
            Change::NewSubscription(key, mut request) => {
                let new = NewSub {
                    name: &request.subscription,
                    key,
                    initial: request.initial,
                    takes_unclaimed: request.takes_unclaimed,
                    durable: request.durable,
                };
                let sub = self.create_subscription(request.topic, &new);
                self.subs[sub]
                    .set_properties(std::mem::take(&mut request.properties), &mut self.cx);
                // A Pulsar client waits for the view's last message, even if that is a tombstone.
                let (topic, wants_view) = (
                    request.topic,
                    request.wants_whole_view() && request.is_embedded,
                );
                let reply = match request.keep_newest {
                    Some(limit) => self.apply(id, Change::KeepNewest(sub, limit, request)),
                    None => self.attach_consumer(sub, *request),
                }?;
                if wants_view {
                    self.topics[topic].skip_tombstones(sub, &mut self.subs, &mut self.cx);
                }
                return Ok(reply);
            }
            Change::KeepNewest(sub, limit, request) => {
                subs[sub].set_keep_newest(limit, cx);
                topics[request.topic].recheck_quota(subs, cx);
                return self.attach_consumer(sub, *request);
            }
            Change::CreateSubscription {
                properties,
                topic,
                name,
                key,
                initial,
            } => {
                let new = NewSub {
                    initial,
                    ..NewSub::earliest(&name, key)
                };
                let sub = self.create_subscription(topic, &new);
                self.subs[sub].set_properties(properties, &mut self.cx);
            }
            Change::Unsubscribe(sub, _) => self.delete_subscription(sub),
            Change::Policy(topic, settings, overridden) => {
                if let Some(topic) = topics.get_mut(topic) {
                    let is_on = settings.deduplication_enabled;
                    if is_on != topic.policy().deduplication_enabled {
                        let producers = self.producers.of(topic.info().id);
                        (cx.effects).extend(
                            producers.map(|producer| Effect::Deduplicates { producer, is_on }),
                        );
                    }
                    topic.set_policy(settings, overridden, subs, cx);
                    self.rate_limits.configure(topic, subs, cx);
                }
            }
            Change::SubscriptionRate(sub, rate) => {
                let sub = &mut subs[sub];
                sub.rate_mut().set_own(rate);
                if sub.rate().is_limited() {
                    self.rate_limits
                        .configure(&topics[sub.info().topic.id], subs, cx);
                }
            }
            Change::Paused(sub, pause) => subs[sub].set_paused(pause, cx),
            Change::Keys(sub, changes) => subs[sub].change_overrides(changes, cx),
            Change::Properties(sub, properties) => subs[sub].set_properties(properties, cx),
            Change::DispatchRate(rate) => {
                self.set_engine_rate(rate);
                for to in (1..self.options.shards).filter(|&to| to != self.options.shard) {
                    let message = LimitMessage::Rate(rate);
                    self.cx.effects.push_back(Effect::Limit { to, message });
                }
            }
            Change::BeginImport(key, head) => {
                let slot = cx.log.open_copy(key, head.durability, &head.start);
                return self.commits.link(id, CopyId { slot, key }, &head.name, cx);
            }
            Change::FinishImport | Change::DeleteRecords => {}
            Change::Terminate(topic) => {
                if let Some(topic) = topics.get_mut(topic) {
                    topic.terminate(&self.producers, subs, cx);
                }
            }
            Change::ExclusiveProducer(request, epoch) => {
                topics[request.topic].grant_exclusive(
                    request.access,
                    epoch,
                    &mut self.producers,
                    cx,
                );
                return self.attach_or_wait(id, *request);
            }
            Change::DeadLetterTarget {
                topic,
                subscription,
                letters,
            } => {
                let topic = match topic {
                    Some((key, created_ms)) => {
                        let topic =
                            topics.create(&letters.topic, key, letters.durability, &mut cx.log);
                        topic.set_created(created_ms);
                        &*topic
                    }
                    None => topics
                        .named(&letters.topic)
                        .expect("deletion waits for the write"),
                };
                let topic = topic.info().id;
                if let Some(required_owner) = &letters.required_owner {
                    topics[topic].letters_of = Some(Box::new(required_owner.clone()));
                }
                if let Some(key) = subscription {
                    let new = NewSub::earliest(&letters.initial_subscription, key);
                    self.create_subscription(topic, &new);
                }
                return self.append_letters(id, topic, letters);
            }
        }
        Ok(Some(Reply::Done))
    }
}

/// Returns the name of the record whose write a request waits for.
fn depends_on<'a>(request: &'a Request, topics: &'a Topics) -> Option<&'a str> {
    if !request.handling().awaits_metadata {
        return None;
    }
    match request.address() {
        Address::Named(name) => Some(name),
        Address::Topic(topic) => Some(&topics.find(topic).ok()?.info().name),
        Address::Producer(_) | Address::Consumer(_) => None,
        Address::Shard => Some(request.topic_name().unwrap_or(ENGINE_NAME)),
    }
}
