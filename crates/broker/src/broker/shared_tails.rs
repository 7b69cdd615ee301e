//! Brings topics with a shared tail up to date before anything examines or changes them.

use std::sync::Arc;

use pelton_storage::{Position, SharedTail};

use super::Broker;
use crate::api::{Address, Event, Needs, Now, Request, TopicId};
use crate::ids::Port;

impl Broker {
    /// Returns the tail to which the library's producers may append, if the topic is in memory.
    pub fn share_tail(&mut self, topic: TopicId) -> Option<Arc<SharedTail>> {
        self.topics.get_mut(topic)?.share_tail()
    }

    /// Closes all shared tails for good, so that every later publish is an [`Event::Publish`].
    pub fn disable_tails(&mut self) {
        self.cx.scheduler.tails.disable();
        self.catch_up_all(Needs::Closed);
    }

    /// Promises that the caller keeps calling [`Broker::has_work`] instead of sleeping.
    /// Producers then need not notify it of appends that a pass delivers.
    pub fn enable_tail_polling(&mut self) {
        self.cx.scheduler.tails.may_poll = true;
    }

    #[inline(never)]
    pub(super) fn has_polled_appends(&self) -> bool {
        let mut polled = self.cx.scheduler.tails.polled.iter();
        polled.any(|&id| (self.topics.get(id)).is_some_and(|it| it.has_unsettled_appends(&self.cx)))
    }

    #[inline(never)]
    pub(super) fn settle_polled_tails(&mut self) {
        // Settling does not close a tail, so the list stays as it is.
        for index in 0..self.cx.scheduler.tails.polled.len() {
            let topic = self.topics.get_mut(self.cx.scheduler.tails.polled[index]);
            if let Some(topic) = topic.filter(|it| it.has_unsettled_appends(&self.cx)) {
                topic.settle_tail(&mut self.subs, &mut self.cx);
            }
        }
    }

    /// Settles every open tail, and frees what was acked.
    pub fn settle_tails(&mut self, now: Now) {
        self.cx.now = now;
        for id in self.cx.scheduler.tails.open.clone() {
            self.topics[id].settle_tail(&mut self.subs, &mut self.cx);
            self.trim_now(id);
        }
    }

    /// Settles the tails that are not dormant. The others notify the shard of their next entry.
    pub fn settle_awake_tails(&mut self, now: Now) {
        self.cx.now = now;
        for id in self.cx.scheduler.tails.listed().to_vec() {
            self.settle_topic(id);
        }
    }

    #[inline(always)]
    pub(super) fn before_event(&mut self, event: &Event<'_>) {
        if self.cx.scheduler.tails.open.is_empty() {
            return;
        }
        let (slot, acked, revokes) = match *event {
            Event::Acked { slot } => (slot, None, false),
            Event::Granted { consumer } => (consumer.slot, None, false),
            Event::Settle { consumer, how } => {
                let acked = how.last_acked();
                (consumer.slot, acked, acked.is_none())
            }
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
        self.settle_consumer(Port(slot), acked, revokes);
    }

    /// Settles a consumer's topic. Its read lease ends if `revokes`, or if it has not taken
    /// `acked`.
    #[inline(never)]
    fn settle_consumer(&mut self, port: Port, acked: Option<Position>, revokes: bool) {
        let (subs, cx) = (&mut self.subs, &mut self.cx);
        let Some(id) = cx.consumers.get(port).map(|it| it.sub()) else {
            return;
        };
        let topic = &mut self.topics[subs[id].info().topic.id];
        // Without a lease, the ack of an entry that the log knows depends on nothing unsettled.
        let is_known = |at| cx.log.ordinal(topic.info().slot, at).is_some();
        if !topic.has_open_tail() || (!subs[id].is_leased() && acked.is_some_and(is_known)) {
            return;
        }
        if revokes {
            subs[id].revoke_lease(cx);
        }
        topic.settle_tail(subs, cx);
        let end = acked.map(|at| cx.log.ordinal_after(topic.info().slot, at));
        if subs[id].is_leased() && end.is_some_and(|end| !subs[id].has_read_all(end)) {
            subs[id].revoke_lease(cx);
            topic.settle_tail(subs, cx);
        }
    }

    pub(super) fn on_appended(&mut self, slot: u32) {
        if let Some(id) = self.producers.topic_at(slot) {
            self.settle_topic(id);
        }
    }

    pub(super) fn settle_topic(&mut self, id: TopicId) {
        if let Some(topic) = self.topics.get_mut(id) {
            topic.settle_tail(&mut self.subs, &mut self.cx);
        }
    }

    pub(super) fn before_request(&mut self, request: &Request) {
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
        if let Some(topic) = topic {
            self.catch_up(topic, needs);
        }
    }

    /// The first page also has the shard's counters, which need every topic settled.
    pub(super) fn catch_up_page(&mut self, after: &str) {
        if self.cx.scheduler.tails.open.is_empty() {
            return;
        }
        if after.is_empty() {
            self.settle_tails(self.cx.now);
        }
        for id in self.page_ids(after) {
            self.catch_up(id, Needs::Deliveries);
        }
    }

    pub(super) fn catch_up_all(&mut self, needs: Needs) {
        for id in self.cx.scheduler.tails.open.clone() {
            self.catch_up(id, needs);
        }
    }

    /// Makes a topic look as if its entries had been published and dispatched one by one.
    pub(super) fn catch_up(&mut self, id: TopicId, needs: Needs) {
        let (subs, cx) = (&mut self.subs, &mut self.cx);
        let Some(topic) = self.topics.get_mut(id).filter(|it| it.has_open_tail()) else {
            return;
        };
        let revokes = match needs {
            Needs::Deliveries => {
                topic.settle_tail(subs, cx);
                topic.has_untaken(subs, cx)
            }
            Needs::Nothing => false,
            Needs::NoLeases => true,
            Needs::Closed => {
                topic.close_tail(subs, cx);
                false
            }
        };
        if revokes {
            topic.revoke_leases(subs, cx);
            topic.settle_tail(subs, cx);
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
            if let Some(topic) = self.topics.get_mut(id) {
                topic.renew_tail(&mut self.subs, &mut self.cx);
            }
        }
        self.unacked_limit.arm(&mut self.cx);
    }

    pub(super) fn sweep_tails(&mut self) {
        let mut listed = self.cx.scheduler.tails.begin_sweep();
        listed.retain(|&id| {
            let topic = self.topics.get_mut(id);
            topic.is_some_and(|it| it.sweep_tail(&mut self.subs, &mut self.cx))
        });
        self.cx.scheduler.end_sweep(listed, self.cx.now.mono_ns);
    }
}
