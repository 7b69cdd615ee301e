//! How hard the driver pushes: the sizes of bursts and queues, and the limits of a closed loop.

use pelton::{Durability, SubscriptionKind};

use crate::driver::content::Content;
use crate::workload::faults::FaultKind;
use crate::workload::spec::Workload;

/// Maximum entries per burst before switching between sending and receiving.
const BURST: usize = 64;

/// Maximum bytes per burst, so that it stays in the CPU's nearest caches.
const BURST_BYTES: usize = 16 << 10;

/// Maximum entries in a producer's queue.
const CAPACITY: usize = 1_024;

/// Target size of a producer's queue. Slots keep their buffers, so all of it passes through the
/// cache.
const QUEUE_BYTES: usize = 512 << 10;

/// Limits on the backlog of each subscription in a closed loop. More would only add queueing.
const BACKLOG_ENTRIES: usize = 10_000;
const BACKLOG_BYTES: usize = 64 << 20;

/// Entries of a producer without a receipt in a closed loop, the default of Pulsar clients.
const UNCONFIRMED_MAX: usize = 1_000;

/// With bulk calls, timing every receipt of a closed loop would dominate the measurement.
const BULK_SAMPLE: u64 = 64;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Tuning {
    /// Whether the driver uses the library's bulk calls, and acks each entry as it arrives.
    pub(crate) is_bulk: bool,
    /// Entries per burst.
    pub(super) burst: usize,
    /// Entries in the queue of an embedded producer.
    pub(super) queue: usize,
    /// A closed loop times one receipt per this many entries.
    pub(super) sample: u64,
    /// The backlog at which a closed loop pauses, in messages.
    pub(super) backlog_max: u64,
    /// The entries without a receipt at which it pauses.
    pub(super) unconfirmed_max: usize,
    /// Whether these two limits also bind at a fixed rate.
    pub(super) limits_rate: bool,
}

impl Tuning {
    pub(crate) fn new(workload: &Workload, content: &Content, has_server: bool) -> Tuning {
        let mut tuning = match workload.bulk && !has_server && allows_bulk(workload) {
            true => Tuning::bulk(workload, content),
            false => Tuning::application(workload, content),
        };
        if has_server {
            // Each poll writes to every connection, so a burst must have enough for all of them.
            let producers = workload.all_partitions() * workload.producers;
            tuning.burst *= workload.connections.min(producers).min(BURST);
        }
        if let Some(entries) = workload.in_flight {
            let entries = entries.saturating_mul(workload.topics as u64);
            tuning.backlog_max = workload.deliveries_of(entries);
            tuning.unconfirmed_max = usize::try_from(entries).unwrap_or(usize::MAX);
            if workload.durability != Durability::Memory {
                tuning.sample = tuning.sample.min(entries);
            }
            tuning.limits_rate = true;
        }
        tuning.backlog_max = tuning.backlog_max.saturating_add(workload.behind());
        tuning
    }

    /// Behaves like an application: one call for each entry, and every receipt is awaited.
    fn application(workload: &Workload, content: &Content) -> Tuning {
        let entries = (BACKLOG_BYTES / content.entry_bytes()).clamp(16, BACKLOG_ENTRIES);
        // Every consumer must be able to have work.
        let entries = entries.max(2 * workload.topics * workload.concurrency());
        Tuning {
            is_bulk: false,
            burst: BURST,
            // With many partitions, each gets a small share of the load.
            queue: queue(content.entry_bytes() * workload.all_partitions().div_ceil(16)),
            sample: 1,
            backlog_max: workload.deliveries_of(entries as u64),
            unconfirmed_max: UNCONFIRMED_MAX * workload.topics * workload.producers,
            limits_rate: false,
        }
    }

    /// Loads an embedded engine several times harder, with two producer queues in flight.
    fn bulk(workload: &Workload, content: &Content) -> Tuning {
        let queue = queue(content.entry_bytes() * workload.all_partitions().div_ceil(16));
        Tuning {
            is_bulk: true,
            burst: burst(content.entry_bytes()),
            queue,
            sample: BULK_SAMPLE,
            backlog_max: workload.deliveries_of((2 * queue * workload.all_partitions()) as u64),
            unconfirmed_max: usize::MAX,
            limits_rate: false,
        }
    }

    /// Sends as fast as the queues allow, and awaits every receipt.
    pub(super) fn unlimited(self) -> Tuning {
        Tuning {
            sample: 1,
            backlog_max: u64::MAX,
            unconfirmed_max: BACKLOG_ENTRIES,
            ..self
        }
    }
}

/// Bulk calls send messages of one size without ids, and ack each entry as it arrives. Their check
/// excuses nothing, so consumers may change only where that keeps the order.
fn allows_bulk(workload: &Workload) -> bool {
    let changes_consumers = workload.churn.is_some() || workload.has_fault(FaultKind::Drop);
    let holds_entries = workload.work.iter().any(|it| !it.is_zero())
        || workload.nack + workload.holes > 0.0
        || workload.behind_bytes > 0
        || workload.has_fault(FaultKind::Stall);
    let has_consumers = workload.workers.is_none() && workload.readers == 0;
    has_consumers
        && !(workload.sizes.is_mixed() || workload.ids || holds_entries)
        && (!changes_consumers || workload.kind == SubscriptionKind::KeyShared)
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
