//! Tracks the output that a socket has not accepted.

use std::sync::atomic::{AtomicU64, Ordering};

use pelton_shard::memory::ClientMemory;

use crate::pulsar::transport::HIGH_WATER_BYTES;

/// The high-water mark while the output of all connections exceeds its part of the budget.
const HIGH_WATER_BYTES_IF_SHORT: usize = 64 << 10;

/// Returns the queue size at which delivery to a connection pauses.
pub(super) fn high_water(memory: &ClientMemory) -> usize {
    match memory.output().load(Ordering::Relaxed) > memory.budget().output_bytes {
        true => HIGH_WATER_BYTES_IF_SHORT,
        false => HIGH_WATER_BYTES,
    }
}

/// A connection is congested from the high-water mark until its queue falls below half of it.
#[derive(Default)]
pub(super) struct Backpressure {
    /// This connection's share of the gauges.
    queued_bytes: u64,
    is_congested: bool,
}

impl Backpressure {
    /// Updates `gauges`. Returns the queue size while congested, and 0 once when that ends.
    pub(super) fn update(
        &mut self,
        queued: usize,
        high_water: usize,
        gauges: &[&AtomicU64],
    ) -> Option<usize> {
        let before = std::mem::replace(&mut self.queued_bytes, queued as u64);
        if before != self.queued_bytes {
            for gauge in gauges {
                gauge.fetch_add(self.queued_bytes.wrapping_sub(before), Ordering::Relaxed);
            }
        }
        let was_congested = self.is_congested;
        self.is_congested = queued >= high_water || (was_congested && queued >= high_water / 2);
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
        let reports =
            [half, full, half, half - 1, 7].map(|queued| state.update(queued, full, &[&gauge]));
        assert_eq!(reports, [None, Some(full), Some(half), Some(0), None]);
        assert_eq!(gauge.into_inner(), 7);
    }
}
