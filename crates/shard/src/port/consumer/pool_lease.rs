//! A pool's read lease, with the latency samples that its workers take in place of the shard.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use pelton_broker::flow::{AckSender, Timing};
use pelton_broker::storage::{EntryBuf, PoolLease};
use pelton_sys::Clock;

/// What the workers of a pool share while it has a read lease.
#[derive(Debug)]
pub struct LeasedPool {
    /// The lease.
    pub entries: Arc<PoolLease>,
    /// The serial of the id to which its entries are delivered.
    pub serial: u32,
    /// The append time from which the next entry is sampled.
    sample_from_ns: AtomicU64,
    /// The append time of the last sampled entry, and the ordinal after it.
    sampled_ns: AtomicU64,
    sampled_end: AtomicU64,
}

impl LeasedPool {
    pub(super) fn new(entries: Arc<PoolLease>, serial: u32) -> LeasedPool {
        LeasedPool {
            sampled_end: entries.lease().taken().into(),
            sampled_ns: 0.into(),
            sample_from_ns: 0.into(),
            entries,
            serial,
        }
    }

    /// Samples the latency of an entry that has just been claimed, if that is due.
    #[inline(always)]
    pub fn sample(
        &self,
        block: &EntryBuf,
        slot: u32,
        ordinal: u64,
        acks: &AckSender,
        clock: &Clock,
    ) {
        if block.meta(slot).appended_ns >= self.sample_from_ns.load(Relaxed) {
            self.take_sample(block, slot, ordinal, acks, clock);
        }
    }

    /// A sample stands for every interval with an entry since the last one.
    #[cold]
    fn take_sample(
        &self,
        block: &EntryBuf,
        slot: u32,
        ordinal: u64,
        acks: &AckSender,
        clock: &Clock,
    ) {
        let (meta, interval_ns) = (block.meta(slot), self.entries.lease().sample_interval_ns());
        self.sample_from_ns
            .store(meta.appended_ns.saturating_add(interval_ns), Relaxed);
        acks.start_timing(|| {
            let since_ns = meta
                .appended_ns
                .saturating_sub(self.sampled_ns.swap(meta.appended_ns, Relaxed));
            let entries = (ordinal + 1).saturating_sub(self.sampled_end.swap(ordinal + 1, Relaxed));
            Timing {
                ordinal,
                arrived_ns: meta.arrived_ns,
                appended_ns: meta.appended_ns,
                taken_ns: clock.now_ns(),
                acked_ns: None,
                weight: (since_ns / interval_ns)
                    .min(entries)
                    .clamp(1, u32::MAX.into()) as u32,
            }
        });
    }
}
