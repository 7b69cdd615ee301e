//! How a load generator waits for its next send or for a reply.

use std::hint::spin_loop;
use std::time::Duration;

pub(crate) use pelton_measure::STALL_NS;

/// Idle time before parking. Longer than a wake-up, so that a busy engine never pays for one.
const SPIN_NS: u64 = 30_000;

/// Spin instead of parking this close to a scheduled send, to absorb timer slack.
const EARLY_NS: u64 = 120_000;

/// Maximum park time, because setting the stop flag does not wake the thread.
pub(crate) const STOP_POLL_NS: u64 = 50_000_000;

/// How long a target that has stalled gets to remove a topic, or to shut down. It may only have lost
/// a message, and still respond.
pub(crate) const CLEAN_UP: Duration = Duration::from_secs(2);

/// A reply is overdue after this long, which is more than waking its thread normally takes.
const OVERDUE_NS: u64 = 50_000;

/// The waiting strategy.
#[derive(Debug, Default)]
pub(crate) struct Waiter {
    /// The start of the time without sends and replies.
    idle_since_ns: Option<u64>,
    /// The start of the time in which a reply was expected and none came.
    awaiting_since_ns: Option<u64>,
}

impl Waiter {
    #[inline]
    pub(crate) fn sent(&mut self) {
        self.idle_since_ns = None;
    }

    #[inline]
    pub(crate) fn received(&mut self) {
        *self = Waiter::default();
    }

    /// Spins once, or returns for how many nanoseconds the caller should park, unless a reply
    /// wakes it. The next send is at `until_ns`, and `awaiting` is whether a reply is expected.
    pub(crate) fn idle(&mut self, now_ns: u64, until_ns: u64, awaiting: bool) -> Option<u64> {
        let idle_ns = now_ns - *self.idle_since_ns.get_or_insert(now_ns);
        let left_ns = until_ns.saturating_sub(now_ns);
        if idle_ns >= SPIN_NS && left_ns >= EARLY_NS {
            return Some((left_ns - EARLY_NS / 2).min(STOP_POLL_NS));
        }
        // The thread that owes the reply may be queued behind this one, and at a high rate the
        // spin would keep it there for a whole time slice. Yielding instead would give that slice
        // to any busy thread.
        if awaiting && now_ns - *self.awaiting_since_ns.get_or_insert(now_ns) >= OVERDUE_NS {
            return Some(left_ns.min(STOP_POLL_NS));
        }
        spin_loop();
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends every 10 us and returns when the waiter first parks.
    fn first_park_ns(awaiting: bool, replies: bool) -> Option<u64> {
        let mut waiter = Waiter::default();
        (0..1_000_000).step_by(10_000).find(|&now_ns| {
            waiter.sent();
            if replies {
                waiter.received();
            }
            waiter.idle(now_ns, now_ns + 10_000, awaiting).is_some()
        })
    }

    #[test]
    fn a_high_rate_parks_only_for_an_overdue_reply() {
        assert_eq!(first_park_ns(true, false), Some(OVERDUE_NS));
        assert_eq!(first_park_ns(true, true), None);
        assert_eq!(first_park_ns(false, false), None);
    }

    #[test]
    fn a_low_rate_parks_until_shortly_before_the_next_send() {
        let mut waiter = Waiter::default();
        let next_ns = 1_000_000;
        assert_eq!(waiter.idle(0, next_ns, false), None);
        let park_ns = waiter.idle(SPIN_NS, next_ns, false).unwrap();
        assert_eq!(SPIN_NS + park_ns, next_ns - EARLY_NS / 2);
        assert_eq!(waiter.idle(SPIN_NS + park_ns, next_ns, false), None);
    }
}
