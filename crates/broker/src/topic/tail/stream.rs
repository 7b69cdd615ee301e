//! The shared tail of a durable topic that is not mapped. It has a watermark, and is open only during a stream.
//!
//! A lone entry gains nothing from such a tail: the shard has to wake up for its write, and has to wake its
//! sender and its consumers afterwards. So the topic gets a tail only once many entries share a write, and a
//! sweep closes it when its blocks are no longer used up quickly. Idle topics thus keep no block and no log space.
//!
//! Two things differ from the tail of a memory topic. The shard learns of appends without watching while the
//! topic has unwritten entries, since their completion reconciles it. And if the disk is behind, the tail stays
//! open without spare blocks, and its producers wait for the next.

use pelton_storage::{Log, SharedTail};

use super::slot::{Tail, TailSlot};
use crate::context::Ctx;
use crate::subscription::Subscriptions;
use crate::topic::Topic;

impl Topic {
    /// Handles a write of many entries. The first gives the topic its tail, which producers get with their
    /// next entries, and a later one opens it.
    #[cold]
    pub(crate) fn on_stream(&mut self, subs: &mut Subscriptions, cx: &mut Ctx) {
        if self.tail.is_none() && self.has_library_producer && !cx.scheduler.tails.is_disabled() {
            self.tail = Some(Tail::new(SharedTail::with_watermark()));
        } else if self.tail.has_watermark() && self.access.attached() > 0 {
            self.open_tail_if_due(subs, cx);
        }
    }

    pub(crate) fn on_log_room(&mut self, cx: &mut Ctx) {
        if let Some(tail) = &mut self.tail {
            tail.awaits_room = false;
            self.queue_renewal(cx);
        }
    }

    /// Returns the number of entries that producers have appended themselves, and that are not stored.
    pub(crate) fn unstored_appends(&self, log: &Log) -> u64 {
        let unstored = self.tail.as_ref().and_then(|it| it.unstored.as_ref());
        unstored.map_or(0, |it| it.count(log.ready_end(self.info.slot)))
    }
}
