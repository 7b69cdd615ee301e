//! Per-source quotas for control requests, so that no source can monopolise the priority lane.
//! Kafka's KIP-599 addresses the same problem.

use std::fmt;
use std::time::Duration;

use crate::sync::{AtomicU64, Ordering};

/// Sustained control requests per second per source.
pub const CONTROL_PER_S: u64 = 1_000;
/// Burst size of an idle source, in requests.
pub const CONTROL_BURST: u64 = 256;

const TOKEN_NS: u64 = 1_000_000_000 / CONTROL_PER_S;
const BURST_NS: u64 = CONTROL_BURST * TOKEN_NS;

/// The quota of one source, such as a client connection or an admin caller.
///
/// A request is admitted and charged in full while the balance is non-negative. Any resulting debt
/// delays the next request. Concurrent callers are admitted in no particular order.
#[derive(Debug, Default)]
pub struct Admission {
    /// Monotonic time at which the bucket is full again. The balance is derived from it.
    full_ns: AtomicU64,
}

/// A source has used up its quota of control requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ControlQuota {
    /// Time until the source's next request is admitted.
    pub retry_after: Duration,
}

impl Admission {
    /// Admits a request at a cost of one token per object it touches, and at least one.
    ///
    /// # Errors
    /// [`ControlQuota`]; nothing was charged.
    pub fn admit(&self, now_ns: u64, objects: u64) -> Result<(), ControlQuota> {
        let cost_ns = objects.max(1).saturating_mul(TOKEN_NS);
        let charge = |full_ns: u64| {
            let full_ns = full_ns.max(now_ns);
            (full_ns - now_ns <= BURST_NS).then(|| full_ns.saturating_add(cost_ns))
        };
        // Relaxed: the value guards no other data.
        let charged = self
            .full_ns
            .try_update(Ordering::Relaxed, Ordering::Relaxed, charge);
        charged.map(drop).map_err(|full_ns| ControlQuota {
            retry_after: Duration::from_nanos(full_ns - now_ns - BURST_NS),
        })
    }

    /// Returns the balance, rounded down. Negative values are debt.
    #[must_use]
    pub fn tokens(&self, now_ns: u64) -> i64 {
        let missing_ns = self.full_ns.load(Ordering::Relaxed).saturating_sub(now_ns);
        CONTROL_BURST.cast_signed() - missing_ns.div_ceil(TOKEN_NS).cast_signed()
    }
}

impl fmt::Display for ControlQuota {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "more than {CONTROL_PER_S} control requests per second from one source: retry in {} ms",
            self.retry_after.as_nanos().div_ceil(1_000_000)
        )
    }
}

impl std::error::Error for ControlQuota {}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    fn refused(after: u64) -> Result<(), ControlQuota> {
        let retry_after = Duration::from_millis(after);
        Err(ControlQuota { retry_after })
    }

    #[test]
    fn oversized_request_is_admitted_and_delays_the_next() {
        let (pending, other) = (Admission::default(), Admission::default());
        let now_ns = 5 * MS;
        assert_eq!(pending.tokens(now_ns), 256);
        assert_eq!(pending.admit(now_ns, 316), Ok(()));
        assert_eq!(pending.tokens(now_ns), -60);
        assert_eq!(pending.admit(now_ns, 1), refused(60));
        assert_eq!(pending.admit(now_ns + 59 * MS, 1), refused(1));
        assert_eq!(pending.tokens(now_ns), -60, "a refusal costs nothing");
        assert_eq!(other.tokens(now_ns), 256, "others are untouched");
        assert_eq!(pending.admit(now_ns + 60 * MS, 1), Ok(()));
    }

    #[test]
    fn source_is_limited_to_its_rate_and_burst() {
        let source = Admission::default();
        let at_once = (0..1_000).filter(|_| source.admit(0, 0).is_ok()).count();
        // The last request is admitted at a balance of 0.
        assert_eq!(at_once as u64, CONTROL_BURST + 1);
        let asked_ns = (1..=10_000).map(|i| i * MS / 10);
        let later = asked_ns.filter(|&now_ns| source.admit(now_ns, 1).is_ok());
        assert_eq!(later.count() as u64, CONTROL_PER_S);
    }

    #[test]
    fn admission_tolerates_clock_jumps() {
        let source = Admission::default();
        assert_eq!(source.admit(1_000 * MS, 256), Ok(()));
        assert_eq!(source.admit(999 * MS, 1), refused(1));
        assert_eq!(source.admit(u64::MAX, u64::MAX), Ok(()));
    }
}
