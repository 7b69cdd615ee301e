//! Bounds the time for which the timers and passes of a turn keep a request waiting.
//!
//! A turn is cut short only for a request. Otherwise the next one would just take in more entries,
//! while the subscriptions have yet to get the previous ones.

use pelton_broker::Now;
use pelton_sys::Clock;

use crate::event_loop::inbox::Inbox;
use crate::stats::TurnWork;
use crate::turn::Shard;

/// How long a stage goes on once a request waits. A flood of requests leaves it this much of each turn.
const QUOTA_NS: u64 = 50_000;
/// Passes between two looks at the quota.
pub(super) const PASSES_PER_STEP: usize = 4;

/// The time that one stage of a turn has left. It reads the clock only while a request waits.
#[derive(Debug, Default)]
pub(super) struct Quota {
    end_ns: Option<u64>,
}

impl Quota {
    #[inline]
    pub(super) fn is_spent(&mut self, inbox: &Inbox, clock: &Clock) -> bool {
        inbox.has_control() && {
            let now_ns = clock.now_ns();
            now_ns >= *self.end_ns.get_or_insert(now_ns.saturating_add(QUOTA_NS))
        }
    }
}

impl Shard {
    /// Runs up to `passes`, with their handlers, until the quota is spent.
    #[inline(never)]
    pub(super) fn run_passes_in_steps(&mut self, mut passes: usize, now: Now, work: &mut TurnWork) {
        let mut quota = Quota::default();
        while passes > 0 && !quota.is_spent(&self.inbox, &self.clock) {
            let step = passes.min(PASSES_PER_STEP);
            passes -= step;
            self.broker.run_passes(step);
            self.apply_effects(now, work);
        }
        self.has_deferred_passes = passes > 0;
    }
}
