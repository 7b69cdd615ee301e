//! How a load generator waits for its next send or for a reply.

use std::hint::spin_loop;

use pelton::Clock;

/// Idle time before parking. Longer than a wake-up, so that a busy engine never pays for one.
const SPIN_NS: u64 = 30_000;

/// Spin instead of parking this close to a scheduled send, to absorb timer slack.
const EARLY_NS: u64 = 120_000;

/// Maximum park time, because setting the stop flag does not wake the thread.
pub(crate) const STOP_POLL_NS: u64 = 50_000_000;

/// The waiting strategy. The engine's client and the paced baselines share it, so that both pay
/// the same for it.
#[derive(Debug, Default)]
pub(crate) struct Waiter {
    idle_since_ns: Option<u64>,
}

impl Waiter {
    /// Ends the idle period.
    #[inline]
    pub(crate) fn worked(&mut self) {
        self.idle_since_ns = None;
    }

    /// Spins once, or returns for how many nanoseconds the caller should park to be awake at
    /// `until_ns`.
    pub(crate) fn idle(&mut self, clock: &Clock, until_ns: u64) -> Option<u64> {
        let now_ns = clock.now_ns();
        let idle_ns = now_ns - *self.idle_since_ns.get_or_insert(now_ns);
        let left_ns = until_ns.saturating_sub(now_ns);
        if idle_ns >= SPIN_NS && left_ns >= EARLY_NS {
            return Some((left_ns - EARLY_NS / 2).min(STOP_POLL_NS));
        }
        spin_loop();
        None
    }
}
