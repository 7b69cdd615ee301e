//! The sizes of bursts and queues, and the limits of a closed loop.

/// Maximum entries per burst before switching between sending and receiving.
pub(crate) const BURST: usize = 64;

/// Maximum bytes per burst, so that it stays in the CPU's nearest caches.
const BURST_BYTES: usize = 16 << 10;

/// Maximum entries in a producer's queue. The crossbeam baseline uses the same capacity.
pub(crate) const CAPACITY: usize = 1_024;

/// Target size of a producer's queue. Slots keep their buffers, so all of it passes through the
/// cache.
const QUEUE_BYTES: usize = 512 << 10;

/// Returns the entries per burst for entries of `entry_bytes` bytes.
pub(crate) fn burst(entry_bytes: usize) -> usize {
    (BURST_BYTES / entry_bytes).clamp(1, BURST)
}

/// Returns the queue capacity for entries of `entry_bytes` bytes.
pub(crate) fn queue(entry_bytes: usize) -> usize {
    let entries = QUEUE_BYTES / entry_bytes;
    entries.clamp(16, CAPACITY).next_power_of_two()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_capacity_is_a_bounded_power_of_two() {
        for (entry_bytes, entries) in [(24, 1_024), (512, 1_024), (6_400, 128), (4 << 20, 16)] {
            assert_eq!(queue(entry_bytes), entries, "{entry_bytes}");
        }
    }
}
