//! Tracks the output that a socket has not accepted.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::pulsar::transport::HIGH_WATER_BYTES;

/// A connection is congested from the high-water mark until its queue falls below half of it.
#[derive(Default)]
pub(super) struct Backpressure {
    /// This connection's share of the server-wide gauge.
    queued_bytes: u64,
    is_congested: bool,
}

impl Backpressure {
    /// Updates `gauge`. Returns the queue size while congested, and 0 once when that ends.
    pub(super) fn update(&mut self, queued: usize, gauge: &AtomicU64) -> Option<usize> {
        let before = std::mem::replace(&mut self.queued_bytes, queued as u64);
        if before != self.queued_bytes {
            gauge.fetch_add(self.queued_bytes.wrapping_sub(before), Ordering::Relaxed);
        }
        let was_congested = self.is_congested;
        self.is_congested =
            queued >= HIGH_WATER_BYTES || (was_congested && queued >= HIGH_WATER_BYTES / 2);
        match self.is_congested {
            true => Some(queued),
            false => was_congested.then_some(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn congestion_has_hysteresis() {
        let (mut state, gauge) = (Backpressure::default(), AtomicU64::new(0));
        let (full, half) = (HIGH_WATER_BYTES, HIGH_WATER_BYTES / 2);
        let reports = [half, full, half, half - 1, 7].map(|queued| state.update(queued, &gauge));
        assert_eq!(reports, [None, Some(full), Some(half), Some(0), None]);
        assert_eq!(gauge.into_inner(), 7);
    }
}
