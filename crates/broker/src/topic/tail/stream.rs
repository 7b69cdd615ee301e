//! The shared tail of a durable topic that is not mapped. It has a watermark, and is open only during a stream.
//!
//! A lone entry gains nothing from such a tail: the shard has to wake up for its write, and has to wake its
//! sender and its consumers afterwards. So the topic gets a tail only once many entries share a write, and a
//! sweep closes it when its blocks are no longer used up quickly. Idle topics thus keep no block and no log space.
//!
//! Two things differ from the tail of a memory topic. The shard learns of appends without watching while the
//! topic has unwritten entries, since their completion reconciles it. And if the disk is behind, the tail stays
//! open without spare blocks, and its producers wait for the next.

use std::collections::VecDeque;

use pelton_storage::{Log, SharedTail, Ticket};

use super::shared_tail::Tail;
use crate::api::Effect;
use crate::context::Ctx;
use crate::subscription::Subscriptions;
use crate::topic::Topic;
use crate::topic::producers::producer::Producer;

/// The entries that producers have appended themselves, and that may not be stored yet.
#[derive(Debug, Default)]
pub(super) struct Unstored(VecDeque<(u64, u64)>);

impl Unstored {
    /// Adds `count` entries that lie before the ordinal `end`. Those before `ready` are stored.
    pub(super) fn add(&mut self, count: u64, end: u64, ready: u64) {
        while self.0.pop_front_if(|it| it.0 <= ready).is_some() {}
        self.0.extend((count > 0).then_some((end, count)));
    }

    fn count(&self, ready: u64) -> u64 {
        let unstored = |&(end, count): &(u64, u64)| count.min(end.saturating_sub(ready));
        self.0.iter().map(unstored).sum()
    }
}

impl Topic {
    /// Returns whether it has a tail with a watermark, open or not.
    #[inline(always)]
    pub(in crate::topic) fn has_watermark(&self) -> bool {
        (self.tail.as_ref()).is_some_and(|it| it.shared().has_watermark())
    }

    /// Handles a write of many entries. The first gives the topic its tail, which producers get with their
    /// next entries, and a later one opens it.
    #[cold]
    pub(crate) fn on_stream(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        if self.tail.is_none() && self.has_library_producer && !cx.scheduler.tails.is_disabled() {
            self.tail = Some(Tail::new(SharedTail::with_watermark()));
        } else if self.has_watermark() && self.access.attached() > 0 {
            self.open_tail_if_due(subs, cx);
        }
    }

    /// Tells a producer of the tail, unless it knows.
    pub(in crate::topic) fn offer_tail(&self, producer: &mut Producer, cx: &mut Ctx) {
        if let Some(tail) = self.tail.as_ref().filter(|_| producer.take_wants_tail()) {
            let (producer, tail) = (producer.id(), tail.shared().clone());
            cx.effects.push_back(Effect::Tail { producer, tail });
        }
    }

    /// Returns whether a tail that has got no spare block can stay open, because a write will make room. It is
    /// renewed then.
    pub(super) fn await_room(&mut self, cx: &mut Ctx) -> bool {
        let tail = (self.tail.as_mut()).filter(|it| it.shared().has_watermark());
        let Some(tail) = tail.filter(|_| cx.log.await_tail_room()) else {
            return false;
        };
        (cx.scheduler.tails.awaiting_room).push(self.info.id, &mut tail.awaits_room);
        true
    }

    pub(crate) fn on_log_room(&mut self, cx: &mut Ctx) {
        if let Some(tail) = &mut self.tail {
            tail.awaits_room = false;
            self.queue_renewal(cx);
        }
    }

    /// Returns the commit that a receipt has to wait for if it stands for a reconciled entry. It is 0 if such an
    /// entry is stored by its append.
    pub(in crate::topic) fn ticket_of_appends(&self, log: &Log) -> Ticket {
        match self.has_watermark() {
            true => log.last_ticket(self.info.slot),
            false => Ticket(0),
        }
    }

    /// Returns the number of entries that producers have appended themselves, and that are not stored.
    pub(crate) fn unstored_appends(&self, log: &Log) -> u64 {
        let count = |tail: &Tail| tail.unstored.count(log.ready_end(self.info.slot));
        self.tail.as_deref().map_or(0, count)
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
