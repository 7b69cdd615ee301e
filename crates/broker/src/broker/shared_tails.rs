//! Brings topics with a shared tail up to date before anything examines or changes them.

use std::ops::Bound;
use std::sync::Arc;

use pelton_storage::SharedTail;

use super::Broker;
use crate::api::{
    Address, Event, Needs, Now, ReceiveFallback, Request, SendFallback, Settlement, TopicId,
};
use crate::context::Ctx;
use crate::ids::{Port, SubId};
use crate::subscription::Subscriptions;
use crate::topic::Topic;

/// Closes the tail of a durable topic, because the log cannot take its entries.
pub(super) const CLOSE_FOR_ROOM: fn(&mut Topic, &mut Subscriptions, &mut Ctx) =
    |topic, subs, cx| topic.close_tail_for(SendFallback::Memory, subs, cx);

impl Broker {
    /// Returns the tail to which the library's producers may append, if the topic has one.
    pub fn share_tail(&mut self, topic: TopicId) -> Option<Arc<SharedTail>> {
        self.topics.get_mut(topic)?.share_tail(&self.cx.log)
    }

    /// Must end each turn if durable topics [can have tails](crate::Options::tail_entries). See
    /// [`pelton_storage::StoredTails::announce_watermarks`].
    #[inline(always)]
    pub fn announce_watermarks(&mut self) {
        self.cx
            .log
            .stored_tails()
            .announce_watermarks(self.cx.now.mono_ns);
    }

    /// Returns the number of entries that producers have appended themselves, and whose receipts are pending.
    #[must_use]
    pub fn pending_appends(&self) -> u64 {
        let topics = self.topics.iter().filter(|_| !self.is_poisoned());
        topics.map(|it| it.unstored_appends(&self.cx.log)).sum()
    }

    /// Closes all shared tails for good, so that every later publish is an [`Event::Publish`].
    pub fn disable_tails(&mut self) {
        self.cx.scheduler.tails.disable();
        self.catch_up_all(Needs::Closed);
    }

    /// Prepares the log to be frozen for a backup, or ends that. Once it has no
    /// [unwritten appends](pelton_storage::Log::has_unwritten_appends), it has every entry with a receipt.
    pub fn set_freezing(&mut self, is_freezing: bool, now: Now) {
        self.cx.now = now;
        self.cx.log.set_freezing(is_freezing);
        if is_freezing {
            self.for_each_stored_tail(Topic::close_tail);
        }
    }

    pub(super) fn for_each_stored_tail(
        &mut self,
        visit: fn(&mut Topic, &mut Subscriptions, &mut Ctx),
    ) {
        self.for_each_open_tail(|broker, id| {
            if broker.topics[id].is_stored() {
                visit(&mut broker.topics[id], &mut broker.subs, &mut broker.cx);
            }
        });
    }

    /// Calls `visit` for each topic with an open tail. It may close that tail.
    fn for_each_open_tail(&mut self, mut visit: impl FnMut(&mut Broker, TopicId)) {
        let mut next = self.cx.scheduler.tails.open.first().copied();
        while let Some(id) = next {
            visit(self, id);
            let later = (Bound::Excluded(id), Bound::Unbounded);
            next = self.cx.scheduler.tails.open.range(later).next().copied();
        }
    }

    /// Promises that the caller keeps calling [`Broker::has_work`] instead of sleeping.
    /// Producers then need not notify it of appends that a pass delivers.
    pub fn enable_tail_polling(&mut self) {
        self.cx.scheduler.tails.may_poll = true;
    }

    #[inline(never)]
    pub(super) fn has_polled_appends(&self) -> bool {
        let mut polled = self.cx.scheduler.tails.polled.iter();
        polled.any(|&id| {
            (self.topics.get(id)).is_some_and(|it| it.has_unreconciled_appends(&self.cx))
        })
    }

    #[inline(never)]
    pub(super) fn reconcile_polled_tails(&mut self) {
        // Reconciling does not close a tail, so the list stays as it is.
        for index in 0..self.cx.scheduler.tails.polled.len() {
            let topic = self.topics.get_mut(self.cx.scheduler.tails.polled[index]);
            if let Some(topic) = topic.filter(|it| it.has_unreconciled_appends(&self.cx)) {
                topic.reconcile_tail(&mut self.subs, &mut self.cx);
            }
        }
    }

    /// Reconciles every open tail, and frees what was acked.
    pub fn reconcile_tails(&mut self, now: Now) {
        self.cx.now = now;
        self.deferred_acks
            .collect(&mut self.topics, &mut self.subs, &mut self.cx);
        self.for_each_open_tail(|broker, id| {
            broker.reconcile_topic(id);
            broker.trim_now(id);
        });
    }

    /// Reconciles the tails that are not dormant. The others notify the shard of their next entry.
    pub fn reconcile_awake_tails(&mut self, now: Now) {
        self.cx.now = now;
        for id in self.cx.scheduler.tails.listed().clone() {
            self.reconcile_topic(id);
        }
    }

    #[inline(always)]
    pub(super) fn before_event(&mut self, event: &Event<'_>) {
        if self.cx.scheduler.tails.open.is_empty() {
            return;
        }
        let (slot, acks, revokes) = match *event {
            Event::Acked { slot } => (slot, None, false),
            Event::Granted { consumer } => (consumer.slot, None, false),
            Event::Settle { consumer, how } => (consumer.slot, Some(how), false),
            Event::Writable { consumer, .. } => (consumer.slot, None, true),
            Event::Request { .. }
            | Event::Publish { .. }
            | Event::Appended { .. }
            | Event::Disk(_)
            | Event::Meta(_)
            | Event::DeadLettered { .. }
            | Event::Limit { .. }
            | Event::Tick => return,
        };
        self.reconcile_consumer(Port(slot), acks, revokes);
    }

    /// Reconciles a consumer's topic. The read leases of its subscription end if `revokes`, or if
    /// `how` does anything but ack entries that were taken.
    #[inline(never)]
    fn reconcile_consumer(&mut self, port: Port, how: Option<&Settlement>, revokes: bool) {
        let (subs, cx) = (&mut self.subs, &mut self.cx);
        let Some(id) = cx.consumers.get(port).map(|it| it.sub()) else {
            return;
        };
        let topic = &mut self.topics[subs[id].info().topic.id];
        let (slot, last) = (topic.info().slot, how.and_then(Settlement::last_acked));
        // Without a lease, the ack of an entry that the log knows depends on nothing unreconciled.
        let is_known = |at| cx.log.ordinal(slot, at).is_some();
        if !topic.has_open_tail() || (!subs[id].is_leased() && last.is_some_and(is_known)) {
            return;
        }
        // Its other events depend only on the appends, so the leases of other subscriptions need no
        // visit. But its consumers may have asked for a lease, which the renewal grants.
        if !subs[id].is_leased() && !topic.has_unreconciled_appends(cx) {
            return topic.queue_renewal(cx);
        }
        if revokes || (last.is_none() && how.is_some_and(|it| !it.is_timing())) {
            subs[id].leases_mut().revoke(ReceiveFallback::Order, cx);
        }
        topic.reconcile_tail(subs, cx);
        let Some(last) = last.filter(|_| subs[id].is_leased()) else {
            return;
        };
        let first = how.and_then(Settlement::first_acked);
        let first = first.map_or(0, |at| cx.log.ordinal_at_or_after(slot, at));
        if subs[id]
            .cursor()
            .has_unread(first..cx.log.ordinal_after(slot, last))
        {
            subs[id].leases_mut().revoke(ReceiveFallback::Order, cx);
            topic.reconcile_tail(subs, cx);
        }
    }

    /// Ends the read leases that hold rate tokens which a pass of `id` lacks, so that the pass is not
    /// counted as throttled for want of them. Returns whether there were any.
    #[cold]
    pub(super) fn recall_tokens(&mut self, id: SubId) -> bool {
        let holders = self.rate_limits.holders(id);
        for &holder in &holders {
            self.subs[holder]
                .leases_mut()
                .revoke(ReceiveFallback::Limit, &mut self.cx);
            self.reconcile_topic(self.subs[holder].info().topic.id);
        }
        !holders.is_empty()
    }

    pub(super) fn reconcile_topic(&mut self, id: TopicId) {
        if let Some(topic) = self.topics.get_mut(id) {
            topic.reconcile_tail(&mut self.subs, &mut self.cx);
        }
    }

    pub(super) fn before_request(&mut self, request: &Request) {
        self.deferred_acks
            .collect(&mut self.topics, &mut self.subs, &mut self.cx);
        if self.cx.scheduler.tails.open.is_empty() {
            return;
        }
        let needs = request.handling().tail;
        let topic = match request.address() {
            _ if needs == Needs::Nothing => None,
            Address::Named(name) => self.topics.named(name).map(|it| it.info().id),
            Address::Topic(topic) => Some(topic),
            Address::Producer(id) => self.producers.topic_at(id.slot),
            Address::Consumer(id) => {
                let consumer = self.cx.consumers.get(Port(id.slot));
                consumer.map(|it| self.subs[it.sub()].info().topic.id)
            }
            Address::Shard => None,
        };
        let Some(topic) = topic else { return };
        if needs == Needs::OwnLeases
            && let Some(sub) = self.addressed_sub(request)
        {
            // If the only consumer closes, nobody falls back from the fast path.
            let is_last =
                matches!(request, Request::Consumer(..)) && self.subs[sub].ports().len() == 1;
            let cause = match is_last {
                true => ReceiveFallback::Pending,
                false => ReceiveFallback::Request,
            };
            self.subs[sub].leases_mut().revoke(cause, &mut self.cx);
        }
        self.catch_up(topic, needs);
    }

    fn addressed_sub(&self, request: &Request) -> Option<SubId> {
        match request {
            Request::Subscribe(it) => self.find_sub(it.topic, &it.subscription).ok(),
            Request::Subscription(topic, name, _) => self.find_sub(*topic, name).ok(),
            Request::Consumer(id, _) => Some(self.cx.consumers.get(Port(id.slot))?.sub()),
            _ => None,
        }
    }

    /// The first page also has the shard's counters, which need every topic reconciled.
    pub(super) fn catch_up_page(&mut self, after: &str, needs: Needs) {
        self.deferred_acks
            .collect(&mut self.topics, &mut self.subs, &mut self.cx);
        if self.cx.scheduler.tails.open.is_empty() {
            return;
        }
        if after.is_empty() {
            self.reconcile_tails(self.cx.now);
        }
        for id in self.page_ids(after) {
            self.catch_up(id, needs);
        }
    }

    pub(super) fn catch_up_all(&mut self, needs: Needs) {
        self.deferred_acks
            .collect(&mut self.topics, &mut self.subs, &mut self.cx);
        self.for_each_open_tail(|broker, id| broker.catch_up(id, needs));
    }

    /// Makes a topic look as if its entries had been published and dispatched one by one.
    pub(super) fn catch_up(&mut self, id: TopicId, needs: Needs) {
        let (subs, cx) = (&mut self.subs, &mut self.cx);
        let Some(topic) = self.topics.get_mut(id).filter(|it| it.has_open_tail()) else {
            return;
        };
        match needs {
            Needs::Nothing => {}
            Needs::Counts | Needs::OwnLeases => topic.reconcile_tail(subs, cx),
            Needs::Deliveries => topic.reclaim_untaken(ReceiveFallback::Request, subs, cx),
            Needs::NoLeases => topic.reclaim_all(ReceiveFallback::Request, subs, cx),
            Needs::Closed => topic.close_tail(subs, cx),
        }
        // In reverse, each is found at the end of the run queue.
        for sub in topic.subs().to_vec().into_iter().rev() {
            self.fill_windows(sub);
        }
        self.trim_now(id);
    }

    fn trim_now(&mut self, id: TopicId) {
        self.record_acks();
        self.topics.trim_one(id, &mut self.subs, &mut self.cx);
    }

    #[inline(never)]
    pub(super) fn renew_tails(&mut self) {
        while let Some(id) = self.cx.scheduler.tails.to_renew.pop() {
            if (self.topics.get(id)).is_some_and(|it| it.has_reserve(&self.cx.log)) {
                // The renewal offers only the blocks that are free, and it may be the last for a long time.
                self.trim_now(id);
            }
            if let Some(topic) = self.topics.get_mut(id) {
                topic.renew_tail(&mut self.rate_limits, &mut self.subs, &mut self.cx);
            }
        }
        self.rate_limits.apply_pending(&mut self.cx);
        self.unacked_limit.arm(&mut self.cx);
    }

    pub(super) fn sweep_tails(&mut self) {
        for _ in 0..self.cx.scheduler.tails.begin_sweep_step() {
            let topic = self.topics.get_mut(self.cx.scheduler.tails.listed()[0]);
            let stays = topic.is_some_and(|it| it.sweep_tail(&mut self.subs, &mut self.cx));
            self.cx.scheduler.tails.on_swept(stays);
        }
        self.cx.scheduler.end_sweep_step(self.cx.now.mono_ns);
    }
}
