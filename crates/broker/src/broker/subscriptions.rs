//! Requests for subscriptions and consumers.

use pelton_flow::DispatchRate;
use pelton_storage::{Durability, Position, SubKey};

use super::Broker;
use crate::api::{
    Acks, Amendment, ConsumerId, InitialPosition, KeepNewest, OnGap, Reply, RequestError,
    RequestId, Resource, Response, SeekKind, SeekTo, Subscribe, SubscribeLimits,
    SubscriptionRecord, TopicId, check_name,
};
use crate::ids::{Port, SubId};
use crate::metadata::Change;
use crate::subscription::{Cursor, Start};
use crate::topic::NewSub;

impl Broker {
    pub(super) fn find_sub(&self, topic: TopicId, name: &str) -> Result<SubId, RequestError> {
        let found = self.topics.find(topic)?.find_sub(name, &self.subs);
        found.ok_or_else(|| RequestError::not_found(Resource::Subscription, name))
    }

    pub(super) fn sub_of(&mut self, id: ConsumerId) -> Result<SubId, RequestError> {
        let consumer = self.cx.consumers.attached(id);
        Ok(consumer.ok_or_else(|| RequestError::no_consumer(id))?.sub())
    }

    pub(super) fn subscribe(&mut self, id: RequestId, request: Box<Subscribe>) -> Response {
        check_name(Resource::Subscription, &request.subscription)?;
        let topic = self.topics.find(request.topic)?;
        if let Some(sub) = topic.find_sub(&request.subscription, &self.subs) {
            self.subs[sub].check_subscribe(&request)?;
            topic.check_new_consumer(Some(&self.subs[sub]), request.limits)?;
            if let Some(limit) = request
                .keep_newest
                .filter(|&it| it != self.subs[sub].keep_newest())
            {
                topic
                    .info()
                    .check_first_consumer(&request, topic.policy())?;
                let change = Change::KeepNewest(sub, limit, request);
                return self.change_sub(id, sub, change, |it| it.keep_newest = limit.if_lossy());
            }
            return self.attach_consumer(sub, *request);
        }
        topic.check_new_sub(&request.subscription, request.limits)?;
        // Do not store a subscription whose first consumer would be refused.
        topic.check_new_consumer(None, request.limits)?;
        topic
            .info()
            .check_first_consumer(&request, topic.policy())?;
        let is_stored = topic.is_stored() && request.durable;
        if request.on_gap != OnGap::Skip {
            self.topics[request.topic].hold_start(
                request.initial,
                is_stored,
                &self.subs,
                &self.cx,
            )?;
        }
        self.make_room(request.topic, request.limits);
        let (topic, key) = (request.topic, SubKey(self.metadata.new_key()));
        let stored = SubscriptionRecord {
            properties: request.properties.clone(),
            keep_newest: request.keep_newest.and_then(KeepNewest::if_lossy),
            ..self.new_sub_record(topic, &request.subscription, key, request.initial)
        };
        let change = Change::NewSubscription(key, request);
        self.store_sub(id, topic, is_stored, change, stored)
    }

    /// Call this only once nothing can refuse the new subscription.
    fn make_room(&mut self, topic: TopicId, limits: SubscribeLimits) {
        if let Some(idle) = self.topics[topic].sub_to_replace(&self.subs, limits) {
            self.delete_subscription(idle);
        }
    }

    pub(super) fn ensure_subscription(
        &mut self,
        id: RequestId,
        topic: TopicId,
        name: String,
        (initial, on_gap): (InitialPosition, OnGap),
        limits: SubscribeLimits,
    ) -> Response {
        check_name(Resource::Subscription, &name)?;
        if let Some(sub) = self.topics.find(topic)?.find_sub(&name, &self.subs) {
            self.subs[sub].info().check_durable(true)?;
            return Ok(Some(Reply::Done));
        }
        self.topics[topic].check_new_sub(&name, limits)?;
        let is_stored = self.topics[topic].is_stored();
        if on_gap != OnGap::Skip {
            self.topics[topic].hold_start(initial, is_stored, &self.subs, &self.cx)?;
        }
        self.make_room(topic, limits);
        let key = SubKey(self.metadata.new_key());
        let stored = self.new_sub_record(topic, &name, key, initial);
        let change = Change::CreateSubscription {
            properties: Default::default(),
            topic,
            name,
            key,
            initial,
        };
        self.store_sub(id, topic, is_stored, change, stored)
    }

    pub(super) fn new_sub_record(
        &self,
        topic: TopicId,
        name: &str,
        key: SubKey,
        initial: InitialPosition,
    ) -> SubscriptionRecord {
        let (topic, log) = (&self.topics[topic], &self.cx.log);
        let start = topic.initial_ordinal(initial, log);
        SubscriptionRecord {
            starts_after: Cursor::durable_predecessor(log, topic.info().slot, start),
            ..SubscriptionRecord::new(name, key)
        }
    }

    pub(super) fn create_subscription(&mut self, topic: TopicId, new: &NewSub<'_>) -> SubId {
        let (topic, subs, cx) = (&mut self.topics[topic], &mut self.subs, &mut self.cx);
        let id = topic.create_sub(new, self.serials, subs, cx);
        let takes_what_is_left = new.initial == InitialPosition::Earliest || new.takes_unclaimed;
        subs[id].reset_gaps(takes_what_is_left, cx);
        self.rate_limits.configure_sub(id, topic, subs, cx);
        id
    }

    pub(super) fn attach_consumer(&mut self, id: SubId, request: Subscribe) -> Response {
        let (topic, subs, cx) = (
            &mut self.topics[request.topic],
            &mut self.subs,
            &mut self.cx,
        );
        let consumer = subs[id].attach(request, self.serials.issue(), cx)?;
        topic.count_consumer(&subs[id], 1);
        if subs[id].ports().len() == 1 {
            topic.skip_compacted(id, subs, cx);
        }
        topic.notify_if_ended(&subs[id], cx);
        Ok(Some(Reply::Consumer(consumer)))
    }

    /// Detaches a consumer. Idempotent, even if its port has been reused.
    pub(super) fn close_consumer(&mut self, id: ConsumerId) {
        let Some(consumer) = self.cx.consumers.attached(id) else {
            return;
        };
        let (sub_id, has_resumed) = (consumer.sub(), consumer.has_resumed());
        let sub = &mut self.subs[sub_id];
        let balanced = sub.detach(Port(id.slot), &mut self.cx);
        self.topics[sub.info().topic.id].count_consumer(sub, -1);
        self.watchdog.count_permit_violations(u64::from(!balanced));
        if sub.info().durable || !sub.ports().is_empty() {
            return;
        }
        // A remote client reconnects after a seek, so its subscription gets a grace period.
        if has_resumed || sub.abandoned_at_ns().is_none() {
            self.delete_subscription(sub_id);
        } else {
            sub.arm_timer(&mut self.cx);
        }
    }

    pub(super) fn cancel_subscribe(&mut self, sub: SubId, token: u64) -> Response {
        let mut consumers = (self.subs[sub].ports().iter()).map(|&port| &self.cx.consumers[port]);
        let Some(id) = consumers.find(|it| it.token() == token).map(|it| it.id()) else {
            return Ok(Some(Reply::Done));
        };
        self.close_consumer(id);
        Ok(Some(Reply::ConsumerClosed(id)))
    }

    pub(super) fn unsubscribe(&mut self, id: RequestId, sub: SubId) -> Response {
        let sub = &self.subs[sub];
        let (name, users) = (sub.info().name.to_string(), sub.ports().len());
        if users > 0 {
            let what = Resource::Subscription;
            return Err(RequestError::InUse { what, name, users });
        }
        let change = Change::Unsubscribe(sub.info().id, sub.overrides().record_keys(sub.info()));
        let (topic, is_stored) = (sub.info().topic.id, sub.info().is_stored());
        self.amend(id, topic, is_stored, change, name, None)
    }

    pub(super) fn delete_subscription(&mut self, id: SubId) {
        let (subs, cx) = (&mut self.subs, &mut self.cx);
        self.rate_limits.remove_sub(id, subs, cx);
        if subs[id].is_continuous() {
            // Subscribes may be waiting for it.
            self.scans.wake();
        }
        self.topics[subs[id].info().topic.id].delete_sub(id, subs, cx);
    }

    /// Changes a setting that is as durable as the subscription.
    pub(super) fn change_sub(
        &mut self,
        id: RequestId,
        sub: SubId,
        change: Change,
        edit: impl FnOnce(&mut SubscriptionRecord),
    ) -> Response {
        let sub = &self.subs[sub];
        let mut stored = sub.record();
        edit(&mut stored);
        let is_stored = sub.info().is_stored() && self.metadata.needs_write(stored != sub.record());
        self.store_sub(id, sub.info().topic.id, is_stored, change, stored)
    }

    pub(super) fn store_sub(
        &mut self,
        id: RequestId,
        topic: TopicId,
        is_stored: bool,
        change: Change,
        record: SubscriptionRecord,
    ) -> Response {
        let name = record.name.clone();
        self.amend(id, topic, is_stored, change, name, Some(record))
    }

    /// Like [`Self::change`], for a change that adds, replaces or removes one subscription's record.
    fn amend(
        &mut self,
        id: RequestId,
        topic: TopicId,
        is_stored: bool,
        change: Change,
        subscription: String,
        becomes: Option<SubscriptionRecord>,
    ) -> Response {
        if is_stored && let Some(number) = self.topics[topic].next_amendment(&self.subs) {
            let amendment = Amendment {
                number,
                subscription,
                becomes,
            };
            let name = &self.topics[topic].info().name;
            let write = self.metadata.amend_topic(id, name, &amendment, change);
            self.cx.effects.push_back(write);
            return Ok(None);
        }
        self.change(id, topic, is_stored, change, |record| {
            let all = &mut record.subscriptions;
            match all.iter().position(|it| it.name == subscription) {
                Some(place) => drop(all.splice(place..=place, becomes)),
                None => all.extend(becomes),
            }
        })
    }

    pub(super) fn set_subscription_rate(
        &mut self,
        id: RequestId,
        sub: SubId,
        rate: Option<DispatchRate>,
    ) -> Response {
        if let Err(why) = rate.unwrap_or_default().check() {
            let topic = self.subs[sub].info().topic.name.to_string();
            return Err(RequestError::InvalidPolicy { topic, why });
        }
        let change = Change::SubscriptionRate(sub, rate);
        self.change_sub(id, sub, change, |it| it.dispatch_rate = rate)
    }

    pub(super) fn apply_acks(
        &mut self,
        id: RequestId,
        sub: Option<SubId>,
        acks: &Acks,
    ) -> Response {
        let sub = sub
            .filter(|&sub| {
                self.subs[sub]
                    .seeks()
                    .accepts_acks_from(acks.consumer, self.serials)
            })
            .ok_or_else(|| RequestError::no_consumer(acks.consumer))?;
        if self.subs[sub].info().topic.durability == Durability::NonPersistent {
            return Ok(Some(Reply::Done));
        }
        self.subs[sub].apply_acks(acks, &mut self.cx)?;
        self.flush_applied_acks(id, sub, Reply::Done)
    }

    /// Replies once every ack so far is as durable as the topic.
    pub(super) fn flush_acks(&mut self, id: RequestId, sub: SubId) -> Response {
        self.subs.collect_all_acks(sub, &mut self.cx);
        self.flush_applied_acks(id, sub, Reply::Done)
    }

    pub(super) fn cancel_entry(
        &mut self,
        id: RequestId,
        sub: SubId,
        position: Position,
    ) -> Response {
        self.subs.collect_all_acks(sub, &mut self.cx);
        let result = self.subs[sub].cancel(position, &mut self.cx)?;
        self.flush_applied_acks(id, sub, Reply::Cancellation(result))
    }

    pub(super) fn flush_applied_acks(
        &mut self,
        id: RequestId,
        sub: SubId,
        reply: Reply,
    ) -> Response {
        self.record_acks();
        let sub = &self.subs[sub];
        let Some(ticket) = sub.cursor().ticket() else {
            return Ok(Some(reply));
        };
        let durability = sub.info().topic.durability;
        let reply = self
            .commits
            .flush(id, ticket, durability, reply, &self.cx)?;
        if reply.is_none() {
            self.cx.log.commit_soon();
        }
        Ok(reply)
    }

    pub(super) fn seek(
        &mut self,
        id: RequestId,
        sub_id: SubId,
        to: &SeekTo,
        kind: SeekKind,
    ) -> Response {
        self.subs[sub_id].info().check_seekable(&self.cx)?;
        // Earlier acks must precede the seek in the log.
        self.subs.collect_all_acks(sub_id, &mut self.cx);
        self.record_acks();
        let (sub, cx) = (&mut self.subs[sub_id], &mut self.cx);
        let mut start = Start::resolve(&cx.log, sub.info().topic.slot, to);
        if kind == SeekKind::Rewind {
            start = start.without_skipping(sub.cursor(), sub.seeks());
        }
        let violations = sub.reset_consumers(&mut self.serials, cx);
        self.watchdog.count_permit_violations(violations);
        sub.reset_gaps(matches!(to, SeekTo::Start(InitialPosition::Earliest)), cx);
        if sub.info().is_stored() {
            self.commits.seek(id, sub, start, cx);
            return Ok(None);
        }
        self.topics[sub.info().topic.id].move_cursor(sub_id, start, &mut self.subs, cx);
        Ok(Some(Reply::Done))
    }
}
