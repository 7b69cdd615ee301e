//! How hard the driver pushes: the sizes of bursts and queues, and the limits of a closed loop.

use crate::driver::content::Content;
use crate::workload::spec::Workload;

/// Maximum entries per burst before switching between sending and receiving.
pub(crate) const BURST: usize = 64;

/// Maximum bytes per burst, so that it stays in the CPU's nearest caches.
const BURST_BYTES: usize = 16 << 10;

/// Maximum entries in a producer's queue.
pub(crate) const CAPACITY: usize = 1_024;

/// Target size of a producer's queue. Slots keep their buffers, so all of it passes through the
/// cache.
const QUEUE_BYTES: usize = 512 << 10;

/// Limits on the backlog of each subscription in a closed loop. More would only add queueing.
const BACKLOG_ENTRIES: usize = 10_000;
const BACKLOG_BYTES: usize = 64 << 20;

/// Entries of a producer without a receipt in a closed loop, the default of Pulsar clients.
const UNCONFIRMED_MAX: usize = 1_000;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Tuning {
    /// Whether the driver uses the library's bulk calls, and acks each entry as it arrives.
    pub(super) is_bulk: bool,
    /// Entries per burst.
    pub(super) burst: usize,
    /// Entries in the queue of an embedded producer.
    pub(super) queue: usize,
    /// One receipt is timed per this many entries.
    pub(super) sample: u64,
    /// The backlog at which a closed loop pauses, in messages.
    pub(super) backlog_max: u64,
    /// The entries without a receipt at which it pauses.
    pub(super) unconfirmed_max: usize,
}

impl Tuning {
    /// Behaves like an application: one call for each entry, and every receipt is awaited.
    pub(crate) fn application(workload: &Workload, content: &Content) -> Tuning {
        let entries = (BACKLOG_BYTES / content.entry_bytes()).clamp(16, BACKLOG_ENTRIES);
        // Every consumer must be able to have work.
        let entries = entries.max(2 * workload.topics * workload.concurrency());
        Tuning {
            is_bulk: false,
            burst: BURST,
            // With many partitions, each gets a small share of the load.
            queue: queue(content.entry_bytes() * workload.all_partitions().div_ceil(16)),
            sample: 1,
            backlog_max: (entries * content.batch() * workload.subscriptions) as u64,
            unconfirmed_max: UNCONFIRMED_MAX * workload.topics * workload.producers,
        }
    }

    /// Loads an embedded engine several times harder, with generated messages and without work
    /// times, nacks or stalls. `in_flight` limits the entries of each subscription. It defaults to
    /// two producer queues.
    pub(crate) fn bulk(
        workload: &Workload,
        content: &Content,
        sample: u64,
        in_flight: Option<u64>,
    ) -> Tuning {
        let queue = queue(content.entry_bytes());
        let subscriptions = workload.all_partitions() * workload.subscriptions;
        let entries = in_flight.unwrap_or(2 * queue as u64);
        Tuning {
            is_bulk: true,
            burst: burst(content.entry_bytes()),
            queue,
            sample,
            backlog_max: entries.saturating_mul((content.batch() * subscriptions) as u64),
            unconfirmed_max: usize::MAX,
        }
    }
}

/// Returns the entries per burst for entries of `entry_bytes` bytes.
fn burst(entry_bytes: usize) -> usize {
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
