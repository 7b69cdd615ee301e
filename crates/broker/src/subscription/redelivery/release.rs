//! Queues the entries whose redelivery delay has ended.
//!
//! An entry that waits takes little memory, and one that is queued several times as much. So if all
//! consumers are pools, or there are none, releases stay only a little ahead of the deliveries, as
//! those of delayed entries do. Other consumers get their redeliveries in the order of the topic,
//! which takes all that are due.

use pelton_ordered::CompactSort;

use crate::context::Ctx;
use crate::subscription::Subscription;

/// The queued entries from which releases wait, and about the most that one call releases.
const QUEUED_MAX: u64 = 2_048;

/// The progress of a subscription that has more due entries than it has released.
#[derive(Debug, Default)]
pub(crate) struct Release {
    /// Whether there are such entries. Passes then release them, and no timer is set.
    is_behind: bool,
    /// The entries that have been delivered meanwhile, less those that were released beyond
    /// [`QUEUED_MAX`]. If the queued ones all wait for their keys, others thus still get their turns.
    balance: i32,
}

impl Release {
    #[inline(always)]
    pub(crate) fn is_behind(&self) -> bool {
        self.is_behind
    }

    pub(crate) fn on_delivered(&mut self, entries: u64) {
        let entries = entries.min(QUEUED_MAX) as i32;
        self.balance = (self.balance + entries).min(QUEUED_MAX as i32);
    }
}

impl Subscription {
    /// Queues entries whose redelivery delay ends by `until_ns`. `u64::MAX` queues all that wait.
    #[inline(never)]
    pub(in crate::subscription) fn release_redeliveries(&mut self, until_ns: u64, cx: &mut Ctx) {
        let is_paced = self.ports().len() == self.pools.len() && until_ns < u64::MAX;
        let is_stuck =
            (self.selector.keyed_pool()).is_some_and(|it| it.queues.has_no_turn_but_held_back());
        let (history, release, mut due) =
            (&mut self.per_entry.history, &mut self.release, Vec::new());
        let was_behind = std::mem::take(&mut release.is_behind);
        while history.next_due_ns().is_some_and(|it| it <= until_ns) {
            let before = due.len() as u64;
            let has_room = !is_paced
                || self.replay.entries() + before < QUEUED_MAX
                || (before == 0 && is_stuck);
            if !has_room && release.balance <= 0 {
                release.is_behind = true;
                break;
            }
            history.pop_due(until_ns, &mut due);
            if !has_room {
                release.balance -= (due.len() as u64 - before) as i32;
            }
        }
        due.compact_sort();
        due.iter().for_each(|&it| self.queue_replay(&cx.log, it));
        if !due.is_empty() {
            self.schedule(cx);
        }
        if was_behind && !self.release.is_behind {
            self.release = Release::default();
            self.arm_timer(cx);
        }
    }
}
