//! The shard's state of a topic's shared tail.

use std::collections::VecDeque;
use std::sync::Arc;

use pelton_storage::{Appender, Durability, Log, SharedTail, Ticket, TopicSlot};

use super::burst::Bursts;
use super::state::{Opened, TailState};
use crate::api::Effect;
use crate::context::Ctx;
use crate::ids::SubId;
use crate::scheduler::Deadline;
use crate::subscription::TopicInfo;
use crate::topic::producers::producer::Producer;

/// The tail of a topic that has had a producer of the library.
#[derive(Debug)]
pub(in crate::topic) struct Tail {
    /// For the entries that still come through a producer's ring.
    pub(super) appender: Appender,
    pub(super) state: TailState,
    /// Whether a renewal is due at the end of this turn.
    pub(super) renewal_queued: bool,
    /// Whether the topic is in the scheduler's list of those that are reconciled periodically.
    pub(super) is_listed: bool,
    /// When a dormant tail gives up its spare blocks, or closes.
    pub(super) shrink_at: Deadline,
    /// Whether the topic is in the scheduler's list of those that wait for room in the log.
    pub(super) awaits_room: bool,
    /// Only a tail with a watermark has any.
    pub(super) unstored: Option<Box<Unstored>>,
    /// Present once a producer has waited for the watermark.
    pub(super) bursts: Option<Box<Bursts>>,
}

impl Tail {
    pub(super) fn new(shared: SharedTail) -> Box<Tail> {
        Box::new(Tail {
            appender: Appender::new(Arc::new(shared)),
            state: TailState::new(),
            renewal_queued: false,
            is_listed: false,
            shrink_at: Deadline::default(),
            awaits_room: false,
            unstored: None,
            bursts: None,
        })
    }

    /// See [`Bursts::is_under_way`].
    #[inline(never)]
    pub(super) fn is_in_burst(&mut self, topic: &TopicInfo, cx: &mut Ctx) -> bool {
        let (shared, tails) = (self.appender.tail(), &cx.scheduler.tails);
        // A shard that never sleeps takes nobody's CPU.
        (tails.may_linger && !tails.may_poll)
            && (topic.durability == Durability::Written && shared.awaited() > 0)
            && (self.bursts.get_or_insert_default()).is_under_way(shared, topic.id, cx)
    }

    /// Wakes the lessees that wait for the entries which the shard has appended.
    #[inline(always)]
    pub(super) fn wake_readers(&mut self) {
        // The result asks for the shard to be notified. This is the shard, and it reconciles the tail in this turn.
        let _ = self.appender.wake();
    }

    #[inline(always)]
    pub(super) fn shared(&self) -> &Arc<SharedTail> {
        self.appender.tail()
    }
}

/// The entries that producers have appended themselves, and that may not be stored yet.
#[derive(Debug, Default)]
pub(super) struct Unstored(VecDeque<(u64, u64)>);

impl Unstored {
    /// Adds `count` entries that lie before the ordinal `end`. Those before `ready` are stored.
    pub(super) fn add(&mut self, count: u64, end: u64, ready: u64) {
        while self.0.pop_front_if(|it| it.0 <= ready).is_some() {}
        self.0.extend((count > 0).then_some((end, count)));
    }

    pub(super) fn count(&self, ready: u64) -> u64 {
        let unstored = |&(end, count): &(u64, u64)| count.min(end.saturating_sub(ready));
        self.0.iter().map(unstored).sum()
    }
}

/// The place of a topic's tail, which is empty until it gets one.
pub(in crate::topic) trait TailSlot {
    /// Returns whether the tail has a watermark, open or not.
    fn has_watermark(&self) -> bool;

    /// Returns the subscriptions that have leases.
    fn leased(&self) -> &[SubId];

    fn opened(&self) -> Option<&Opened>;

    fn opened_mut(&mut self) -> Option<&mut Opened>;

    /// Has the next periodic fold reconcile an open tail, so that spooled entries and acks need no notice until then.
    fn expect_fold(&mut self, cx: &mut Ctx) {
        if let Some(open) = self.opened_mut() {
            open.expects_fold = true;
            (cx.scheduler).plan_fold(cx.now.mono_ns, cx.log.spooling().ack_delay_ns());
        }
    }

    /// Tells a producer of the tail, unless it knows.
    fn offer(&self, producer: &mut Producer, cx: &mut Ctx);

    /// Returns whether a tail that has got no spare block can stay open, because a write will make room. It is
    /// renewed then.
    fn await_room(&mut self, topic: &TopicInfo, cx: &mut Ctx) -> bool;

    /// Returns the commit that a receipt has to wait for if it stands for a reconciled entry. It is 0 if such an
    /// entry is stored by its append.
    fn ticket_of_appends(&self, slot: TopicSlot, log: &mut Log) -> Ticket;
}

impl TailSlot for Option<Box<Tail>> {
    #[inline(always)]
    fn has_watermark(&self) -> bool {
        self.as_ref().is_some_and(|it| it.shared().has_watermark())
    }

    #[inline(always)]
    fn leased(&self) -> &[SubId] {
        self.opened().map_or(&[], |it| &it.leased)
    }

    #[inline(always)]
    fn opened(&self) -> Option<&Opened> {
        self.as_ref()?.state.opened()
    }

    #[inline(always)]
    fn opened_mut(&mut self) -> Option<&mut Opened> {
        self.as_mut()?.state.opened_mut()
    }

    fn offer(&self, producer: &mut Producer, cx: &mut Ctx) {
        if let Some(tail) = self.as_ref().filter(|_| producer.take_wants_tail()) {
            let (producer, tail) = (producer.id(), tail.shared().clone());
            cx.effects.push_back(Effect::Tail { producer, tail });
        }
    }

    fn await_room(&mut self, topic: &TopicInfo, cx: &mut Ctx) -> bool {
        let Some(tail) = (self.as_mut()).filter(|_| cx.log.stored_tails().await_room(topic.slot))
        else {
            return false;
        };
        (cx.scheduler.tails.awaiting_room).push(topic.id, &mut tail.awaits_room);
        true
    }

    #[inline(always)]
    fn ticket_of_appends(&self, slot: TopicSlot, log: &mut Log) -> Ticket {
        match self.has_watermark() {
            true => log.stored_tails().await_last(slot),
            false => Ticket(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn appends_count_until_they_are_stored() {
        let mut unstored = Unstored::default();
        unstored.add(10, 10, 0);
        unstored.add(5, 30, 0);
        assert_eq!(
            [0, 4, 10, 27, 30].map(|it| unstored.count(it)),
            [15, 11, 5, 3, 0]
        );
        unstored.add(0, 40, 30);
        assert!(unstored.0.is_empty());
    }
}
