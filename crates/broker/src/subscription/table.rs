//! The subscriptions of a shard.

use std::ops::{Index, IndexMut};

use pelton_flow::Received;
use pelton_metrics::Counter;
use pelton_ordered::OrderedSet;
use pelton_storage::Position;
use slab::Slab;

use super::Subscription;

use super::observe::slow::keep_job;
use super::overrides::Plan;
use super::redelivery::Return;
use crate::api::{
    ConsumerId, DeliveryId, DeliveryOp, Effect, KeyChange, RequestError, SlowJob, TopicId, fnv1a,
};
use crate::context::Ctx;
use crate::ids::{Port, SubId};

/// A slab in which every subscription is stored under its own id.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    slab: Slab<Subscription>,
    /// The topic, the hash of the name, and the index of each.
    by_name: OrderedSet<(TopicId, u64, u32)>,
    /// The generation of the next id.
    inserted: u32,
}

fn name_key(sub: &Subscription) -> (TopicId, u64, u32) {
    let info = &sub.info;
    (info.topic.id, fnv1a(info.name.as_bytes()), info.id.index)
}

impl Subscriptions {
    /// Returns the id that the next inserted subscription must have.
    pub(crate) fn next_id(&self) -> SubId {
        SubId {
            index: u32::try_from(self.slab.vacant_key()).expect("fewer than 2^32 subscriptions"),
            generation: self.inserted,
        }
    }

    /// Returns the memory of the slots that hold no subscription.
    pub(crate) fn vacant_bytes(&self) -> usize {
        (self.slab.capacity() - self.slab.len()) * size_of::<Subscription>()
    }

    pub(crate) fn insert(&mut self, sub: Subscription) -> &mut Subscription {
        debug_assert_eq!(sub.info.id, self.next_id());
        self.inserted = self.inserted.wrapping_add(1);
        self.by_name.insert(name_key(&sub));
        self.slab.vacant_entry().insert(sub)
    }

    pub(crate) fn named(&self, topic: TopicId, name: &str) -> Option<SubId> {
        let hash = fnv1a(name.as_bytes());
        let similar = self
            .by_name
            .range((topic, hash, 0)..=(topic, hash, u32::MAX));
        similar
            .map(|it| &self.slab[it.2 as usize].info)
            .find_map(|info| (*info.name == *name).then_some(info.id))
    }

    /// Removes a subscription and cancels its timers. Its consumers stay in their table.
    pub(crate) fn remove(&mut self, id: SubId, cx: &mut Ctx) -> Subscription {
        let mut sub = self.slab.remove(id.index as usize);
        self.by_name.remove(&name_key(&sub));
        sub.wakeup.cancel(sub.info.id, &mut cx.scheduler);
        sub.delayed.cancel_timer(sub.info.id, &mut cx.scheduler);
        sub.reads.end_buffer_wait(None);
        sub.tracked.refund(cx);
        sub.overrides.charge(0, cx);
        cx.dead_letters.cancel(sub.info.id);
        sub
    }

    /// Deletes a subscription that has no consumers, including its cursor.
    pub(crate) fn delete(&mut self, id: SubId, cx: &mut Ctx) {
        let sub = self.remove(id, cx);
        cx.log.drop_sub(sub.info.topic.slot, sub.info.key);
        for &port in sub.ports() {
            cx.consumers.remove(port);
        }
    }

    /// Checks a change to the override of a key, against the subscription's consumers and the shard's memory.
    pub(crate) fn plan_override(
        &self,
        id: SubId,
        change: (&[u8], KeyChange),
        cx: &Ctx,
    ) -> Result<Plan, RequestError> {
        let sub = &self[id];
        let is_obeyed = sub.ports().is_empty() || sub.selector.keyed_pool().is_some();
        (sub.overrides).plan(change, &sub.info, is_obeyed, cx)
    }

    /// Returns `None` if the subscription is gone. Indexing is only for ids that go away with it: those
    /// in its topic and its consumers.
    #[inline(always)]
    pub(crate) fn get_mut(&mut self, id: SubId) -> Option<&mut Subscription> {
        (self.at(id.index)).filter(|it| it.info.id.generation == id.generation)
    }

    /// Returns whichever subscription has this place in the slab.
    #[inline(always)]
    pub(crate) fn at(&mut self, index: u32) -> Option<&mut Subscription> {
        self.slab.get_mut(index as usize)
    }

    /// See [`Subscription::skip_compacted`].
    pub(crate) fn skip_compacted(&mut self, id: SubId, view: SubId, appended: u64, cx: &mut Ctx) {
        if let Some((sub, view)) = self.slab.get2_mut(id.index as usize, view.index as usize) {
            sub.skip_compacted(view, appended, cx);
        }
    }

    /// Returns one past the highest index in use.
    pub(crate) fn id_bound(&self) -> u32 {
        let last = self.slab.iter().next_back();
        last.map_or(0, |(_, sub)| sub.info.id.index + 1)
    }

    /// Like [`Subscriptions::id_bound`], but it may be higher, and takes constant time.
    #[cfg(debug_assertions)]
    pub(crate) fn capacity(&self) -> u32 {
        self.slab.capacity() as u32
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Subscription> {
        self.slab.iter().map(|(_, sub)| sub)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Subscription> {
        self.slab.iter_mut().map(|(_, sub)| sub)
    }

    /// Returns the subscription that a consumer's ack or nack applies to. There is none during a
    /// seek.
    #[inline(always)]
    fn of_consumer(
        &mut self,
        id: ConsumerId,
        is_ack: bool,
        cx: &mut Ctx,
    ) -> Option<&mut Subscription> {
        if let Some(consumer) = cx.consumers.current(id)
            && let Some(sub) = self.at(consumer.sub().index)
            && !sub.seeks().is_pending()
        {
            if is_ack {
                consumer.count_ack(cx.now.mono_ns);
            }
            return Some(sub);
        }
        cx.metrics.count(Counter::AcksOfNobody);
        None
    }

    #[inline(always)]
    fn resolve(
        &mut self,
        id: ConsumerId,
        position: Position,
        is_ack: bool,
        cx: &mut Ctx,
    ) -> Option<(&mut Subscription, u64)> {
        let sub = self.of_consumer(id, is_ack, cx)?;
        let Some(ordinal) = cx.log.ordinal(sub.info.topic.slot, position) else {
            cx.metrics.count(Counter::AcksOfNoEntry);
            return None;
        };
        Some((sub, ordinal))
    }

    /// Acks an entry, whichever consumer holds it. Idempotent.
    pub(crate) fn ack(&mut self, id: ConsumerId, position: Position, cx: &mut Ctx) {
        if let Some((sub, ordinal)) = self.resolve(id, position, true, cx) {
            sub.ack_by(Some(Port(id.slot)), ordinal..ordinal + 1, cx);
        }
    }

    /// Acks consecutive entries of one ledger, ignoring those that do not exist.
    pub(crate) fn ack_run(&mut self, id: ConsumerId, first: Position, entries: u32, cx: &mut Ctx) {
        let Some(sub) = self.of_consumer(id, true, cx) else {
            return;
        };
        let ordinals = cx.log.ordinals(sub.info.topic.slot, first, entries.into());
        if ordinals.is_empty() {
            return cx.metrics.count(Counter::AcksOfNoEntry);
        }
        sub.ack_by(Some(Port(id.slot)), ordinals, cx);
    }

    /// Applies the acks in the counter of the consumer at `port`.
    #[inline(always)]
    pub(crate) fn collect_acks(&mut self, port: Port, cx: &mut Ctx) {
        if let Some(consumer) = cx.consumers.get_mut(port) {
            self[consumer.sub()].collect_acks(port, cx);
        }
    }

    /// Applies the counted acks that a nack or a request must not overtake. Not inlined, so that
    /// these rare callers share one copy.
    #[inline(never)]
    pub(crate) fn collect_earlier_acks(&mut self, port: Port, cx: &mut Ctx) {
        self.collect_acks(port, cx);
    }

    /// Like [`Subscriptions::collect_earlier_acks`], for every consumer of a subscription.
    pub(crate) fn collect_all_acks(&mut self, id: SubId, cx: &mut Ctx) {
        for index in 0..self[id].ports().len() {
            self.collect_earlier_acks(self[id].ports()[index], cx);
        }
    }

    pub(crate) fn ack_batch(
        &mut self,
        id: ConsumerId,
        position: Position,
        unacked: &[u64],
        cx: &mut Ctx,
    ) {
        if let Some((sub, ordinal)) = self.resolve(id, position, true, cx) {
            sub.ack_batch(ordinal, unacked, cx);
        }
    }

    pub(crate) fn ack_message(
        &mut self,
        id: ConsumerId,
        position: Position,
        index: u32,
        cx: &mut Ctx,
    ) {
        if let Some((sub, ordinal)) = self.resolve(id, position, true, cx) {
            sub.ack_message(ordinal, index, cx);
        }
    }

    pub(crate) fn ack_between(
        &mut self,
        id: ConsumerId,
        after: Position,
        before: Position,
        cx: &mut Ctx,
    ) {
        if let Some((sub, end)) = self.resolve(id, before, true, cx)
            && sub.members.kind().is_single()
        {
            let start = cx.log.ordinal_after(sub.slot(), after).max(sub.floor());
            sub.ack_in_order(start..end, cx);
        }
    }

    pub(crate) fn ack_cumulative(
        &mut self,
        id: ConsumerId,
        position: Position,
        unacked: &[u64],
        cx: &mut Ctx,
    ) {
        if let Some((sub, last)) = self.resolve(id, position, true, cx) {
            sub.ack_cumulative(last, unacked, cx);
        }
    }

    /// Handles a nack, release or reject.
    pub(crate) fn nack(&mut self, id: ConsumerId, position: Position, why: Return, cx: &mut Ctx) {
        self.collect_earlier_acks(Port(id.slot), cx);
        if why == Return::Rejected
            && let Some(consumer) = cx.consumers.current(id)
            && !self[consumer.sub()].info.topic.has_backlog()
        {
            self[consumer.sub()].stats.count_unkept_reject();
        } else if let Some((sub, ordinal)) = self.resolve(id, position, false, cx) {
            sub.nack(Port(id.slot), ordinal, why, cx);
        }
    }

    #[inline(never)]
    pub(crate) fn apply_to_delivery(
        &mut self,
        id: ConsumerId,
        delivery: DeliveryId,
        op: DeliveryOp,
        cx: &mut Ctx,
    ) {
        self.collect_earlier_acks(Port(id.slot), cx);
        if let Some(sub) = self.of_consumer(id, false, cx) {
            sub.apply_to_delivery(Port(id.slot), delivery, op, cx);
        }
    }

    pub(crate) fn nack_all(&mut self, id: ConsumerId, received: Received, cx: &mut Ctx) {
        self.collect_earlier_acks(Port(id.slot), cx);
        // A standby consumer holds nothing, and must not rewind the active one.
        match cx.consumers.current(id).filter(|it| it.unacked() > 0) {
            Some(consumer) => self[consumer.sub()].nack_all(Port(id.slot), received, cx),
            None => cx.metrics.count(Counter::NacksNotHeld),
        }
    }

    #[cold]
    pub(crate) fn rewind(&mut self, id: ConsumerId, forced: Option<Received>, cx: &mut Ctx) {
        // After a seek, the consumer no longer waits for an answer.
        let Some(consumer) = cx.consumers.current(id) else {
            return;
        };
        let (sub, port) = (consumer.sub(), Port(id.slot));
        if let Some(received) = forced {
            if consumer.unacked() > 0 {
                consumer.account().mark_stale();
            }
            self.nack_all(id, received, cx);
        }
        self.collect_earlier_acks(port, cx);
        self[sub].rewind_for_retries(port, cx);
        cx.consumers[port].account().answer_rewind();
        cx.effects.push_back(Effect::Wake { consumer: id });
    }

    #[cold]
    pub(crate) fn rewind_all(&mut self, id: ConsumerId, cx: &mut Ctx) {
        if let Some(consumer) = cx.consumers.current(id) {
            consumer.want_rewind(0);
            self.rewind(id, None, cx);
        }
    }

    #[cold]
    pub(crate) fn pass_gap(&mut self, id: ConsumerId, cx: &mut Ctx) {
        if let Some(sub) = cx.consumers.current(id).map(|it| it.sub()) {
            self[sub].pass_gap(Some(id), cx);
        }
    }

    pub(crate) fn on_grant(&mut self, id: ConsumerId, cx: &mut Ctx) {
        let Some(consumer) = cx.consumers.attached(id) else {
            return;
        };
        let sub = &mut self[consumer.sub()];
        if consumer.is_pool() {
            // Its workers have made room, run out of offers or stopped. A pass deals with each of those.
            consumer.report_busy(cx.now.mono_ns);
            let pools = &mut sub.pools;
            pools.on_notified(Port(id.slot), cx);
            pools.advance_timer(sub.info.id, &mut sub.wakeup, cx);
            sub.schedule(cx);
        } else if consumer.unpark(cx.now.mono_ns) {
            sub.wake_consumer(Port(id.slot), cx);
        }
        sub.check_demand(Port(id.slot), cx);
    }

    pub(crate) fn set_writable(&mut self, id: ConsumerId, writable: bool, cx: &mut Ctx) {
        let Some(consumer) = cx.consumers.current(id) else {
            return;
        };
        let sub = &mut self[consumer.sub()];
        consumer.set_writable(writable, sub.backpressure.is_paused(), cx.now.mono_ns);
        if writable {
            sub.wake_consumer(Port(id.slot), cx);
        }
    }

    /// Wakes the subscriptions that were waiting for their attempts to be stored.
    #[inline(always)]
    pub(crate) fn wake_after_commit(&mut self, cx: &mut Ctx) {
        while !cx.scheduler.awaiting_commit.is_empty()
            && let Some(id) = cx.scheduler.awaiting_commit.pop_first()
        {
            if let Some(sub) = self.get_mut(id) {
                sub.schedule(cx);
            }
        }
    }

    /// Wakes as many of the subscriptions that wait to start a read as the log has room for.
    pub(crate) fn wake_starved(&mut self, has_runnable_scans: bool, cx: &mut Ctx) {
        let is_idle = cx.scheduler.run_queue.is_empty() && !has_runnable_scans;
        for _ in 0..cx.log.read_room(cx.scheduler.read_line.len(), is_idle) {
            if let Some((place, id)) = cx.scheduler.read_line.pop()
                && let Some(sub) = self.get_mut(id)
            {
                sub.reads.end_buffer_wait(Some(place));
                sub.schedule(cx);
            }
        }
    }

    /// Returns the number of these subscriptions plus that of their consumers.
    pub(crate) fn count_with_consumers(&self, ids: &[SubId]) -> usize {
        ids.iter().map(|&id| 1 + self[id].ports().len()).sum()
    }

    /// Returns the memory of a subscription's own histograms.
    pub(crate) fn histogram_bytes(&self, id: SubId) -> usize {
        self[id].samples.histograms().map_or(0, |it| it.bytes())
    }

    /// Passes a job that its consumer has timed to the flight recorder.
    #[cold]
    pub(crate) fn note_slow(&self, consumer: ConsumerId, job: &SlowJob, cx: &mut Ctx) {
        if let Some(consumer) = cx.consumers.attached(consumer) {
            let (sub, acked_ns) = (&self[consumer.sub()], consumer.last_active_ns().1);
            keep_job(job, acked_ns, sub.cursor(), sub.info(), cx);
        }
    }
}

impl Index<SubId> for Subscriptions {
    type Output = Subscription;
    #[inline(always)]
    fn index(&self, id: SubId) -> &Subscription {
        let sub = self
            .slab
            .get(id.index as usize)
            .expect("stale subscription id");
        debug_assert_eq!(sub.info.id, id, "stale subscription id");
        sub
    }
}

impl IndexMut<SubId> for Subscriptions {
    #[inline(always)]
    fn index_mut(&mut self, id: SubId) -> &mut Subscription {
        let sub = self.at(id.index).expect("stale subscription id");
        debug_assert_eq!(sub.info.id, id, "stale subscription id");
        sub
    }
}
