//! Frees the capacity that bursts have left in topics and subscriptions.
//!
//! Their lists keep their capacity when they empty, so that a steady stream does not allocate. Once a
//! second, that capacity is compared with the traffic since the last round. Like the watchdog, this
//! runs only in turns that happen anyway.

use super::{Topic, Topics};
use crate::api::TopicId;
use crate::context::Ctx;
use crate::subscription::Subscriptions;

const ROUND_NS: u64 = 1_000_000_000;
/// A call ends after this many topics and subscriptions, to keep the turn short.
const BATCH: usize = 1_024;
/// The log shrinks the lists of a topic that has had fewer new entries a second than this.
const QUIET_ENTRIES: u64 = 1_000;

/// The progress of the rounds over a shard's topics.
#[derive(Debug, Default)]
pub(crate) struct Shrinker {
    /// The topic at which the round continues; 0 between rounds.
    next: u32,
    started_ns: u64,
    /// The whole seconds between the starts of this round and the last.
    seconds: u64,
}

impl Shrinker {
    /// Shrinks the next batch of topics, if a round is due.
    pub(crate) fn run(&mut self, topics: &mut Topics, subs: &mut Subscriptions, cx: &mut Ctx) {
        if self.next == 0 {
            self.seconds = cx.now.mono_ns.saturating_sub(self.started_ns) / ROUND_NS;
            if self.seconds == 0 {
                return;
            }
            self.started_ns = cx.now.mono_ns;
        }
        let mut visited = 0;
        while visited < BATCH && self.next < topics.unused_id().0 {
            visited += 1;
            if let Some(topic) = topics.get_mut(TopicId(self.next)) {
                visited += topic.subs.len();
                topic.shrink(self.seconds, subs, cx);
            }
            self.next += 1;
        }
        if self.next >= topics.unused_id().0 {
            self.next = 0;
        }
    }
}

impl Topic {
    /// Frees what the traffic of the last `seconds` does not need.
    fn shrink(&mut self, seconds: u64, subs: &mut Subscriptions, cx: &mut Ctx) {
        let end = cx.log.end(self.info.slot);
        let before = std::mem::replace(&mut self.entries.end_at_last_round, end);
        if end.saturating_sub(before) / seconds < QUIET_ENTRIES {
            cx.log.shrink(self.info.slot);
        }
        for &id in &self.subs {
            // No more entries were in flight than were delivered.
            let per_second = subs[id].take_deliveries() / seconds;
            subs[id].shrink(per_second);
        }
    }
}
