//! Tells the health check that the catalog keeps repeating an operation.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use pelton_shard::broker::storage::PATIENCE_SECONDS;

/// A round of retries runs once a second.
const ROUNDS_MAX: u32 = PATIENCE_SECONDS;

/// Counts the consecutive rounds of retries in which something has failed.
#[derive(Debug, Default)]
pub(super) struct FailedRounds(AtomicU32);

impl FailedRounds {
    /// Only the catalog's thread calls this.
    pub(super) fn record(&self, has_failed: bool) {
        let rounds = (self.0.load(Relaxed) + 1).min(ROUNDS_MAX);
        self.0.store(if has_failed { rounds } else { 0 }, Relaxed);
    }

    pub(super) fn keeps_failing(&self) -> bool {
        self.0.load(Relaxed) == ROUNDS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_failures_in_a_row_count_and_a_success_ends_them() {
        let rounds = FailedRounds::default();
        let after = |has_failed| {
            rounds.record(has_failed);
            rounds.keeps_failing()
        };
        for _ in 0..2 {
            assert!((1..ROUNDS_MAX).all(|_| !after(true)));
            assert!(after(true) && after(true) && !after(false));
        }
    }
}
