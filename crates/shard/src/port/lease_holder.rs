//! A consumer's takes under a read lease, which bypass its ring.

use std::sync::Arc;

use pelton_broker::Run;
use pelton_broker::flow::{Granter, Timing};
use pelton_broker::storage::{LeaseReader, Taken, TakenRun};
use pelton_sys::Clock;

/// The consumer has the shard settle its takes at every multiple of 2 to this power. That frees
/// memory, bounds the work of one turn, and keeps the ack counter from overflowing.
const SETTLE_BITS: u32 = 13;

#[derive(Debug)]
pub(super) struct LeaseHolder {
    reader: LeaseReader,
    /// The append time and the ordinal of the last sampled entry.
    sampled: Option<(u64, u64)>,
    /// The append time from which the next entry is sampled.
    sample_from_ns: u64,
    /// The last limit of which the shard was told that it is reached.
    reached_limit: Option<u64>,
    /// Whether the shard should settle.
    wants_settling: bool,
}

impl LeaseHolder {
    pub(super) fn new(reader: LeaseReader) -> LeaseHolder {
        LeaseHolder {
            reader,
            sampled: None,
            sample_from_ns: 0,
            reached_limit: None,
            wants_settling: false,
        }
    }

    /// Takes as many entries as the permits and the lease's limit allow. All earlier ones must have
    /// been received. See [`LeaseReader::take`].
    #[inline(always)]
    pub(super) fn take(&mut self, granter: &mut Granter, will_sleep: bool, clock: &Clock) -> Taken {
        let limit = self.reader.lease().limit();
        let headroom = limit.saturating_sub(granter.received_total());
        let permits = headroom.min(granter.outstanding().max(0).cast_unsigned());
        let permits = u32::try_from(permits).unwrap_or(u32::MAX);
        let taken = self.reader.take(permits, will_sleep);
        match &taken {
            Taken::Run(run) => {
                let end = run.first_ordinal.wrapping_add(run.count.into());
                self.wants_settling = (run.first_ordinal ^ end) >> SETTLE_BITS != 0;
                if self.reader.block().meta(run.first_slot).appended_ns >= self.sample_from_ns {
                    self.sample(run, granter, clock);
                }
            }
            Taken::Nothing if headroom == 0 => {
                self.wants_settling = self.reached_limit.replace(limit) != Some(limit);
            }
            Taken::Nothing | Taken::Revoked => {}
        }
        taken
    }

    /// Returns whether the last take is a reason to notify the shard.
    #[inline(always)]
    pub(super) fn take_notice(&mut self) -> bool {
        std::mem::take(&mut self.wants_settling)
    }

    /// Samples the first entry of a run. It stands for every interval with an entry since the last
    /// sample, so that a stalled consumer does not sample least when its latency is highest.
    #[cold]
    fn sample(&mut self, run: &TakenRun, granter: &mut Granter, clock: &Clock) {
        let (block, interval_ns) = (
            self.reader.block(),
            self.reader.lease().sample_interval_ns(),
        );
        let is_sampled = granter.start_timing(|| {
            let first = block.meta(run.first_slot);
            let last_ns = block.meta(run.first_slot + run.count - 1).appended_ns;
            let last = run.first_ordinal + u64::from(run.count) - 1;
            let before = (first.appended_ns, run.first_ordinal.wrapping_sub(1));
            let (since_ns, after) = self.sampled.replace((last_ns, last)).unwrap_or(before);
            let intervals = last_ns.saturating_sub(since_ns) / interval_ns;
            Timing {
                ordinal: run.first_ordinal,
                arrived_ns: first.arrived_ns,
                appended_ns: first.appended_ns,
                taken_ns: clock.now_ns(),
                acked_ns: None,
                weight: (intervals.min(last.wrapping_sub(after))).clamp(1, u32::MAX.into()) as u32,
            }
        });
        let from_ns = match (is_sampled, self.sampled) {
            (true, Some((last_ns, _))) => last_ns,
            _ => block.meta(run.first_slot).appended_ns,
        };
        self.sample_from_ns = from_ns.saturating_add(interval_ns);
    }

    /// Makes `run` what a pass would have delivered for `taken`. Keeping its block, if that is the
    /// same, saves two atomic operations.
    #[inline(always)]
    pub(super) fn update_run(&self, taken: &TakenRun, run: &mut Option<Run>) {
        let block = self.reader.block();
        match run {
            Some(run) if Arc::ptr_eq(&run.block, block) => {
                (run.first_slot, run.first_ordinal) = (taken.first_slot, taken.first_ordinal);
                (run.count, run.messages) = (taken.count, taken.messages);
            }
            _ => {
                *run = Some(Run {
                    block: Arc::clone(block),
                    first_slot: taken.first_slot,
                    first_ordinal: taken.first_ordinal,
                    count: taken.count,
                    messages: taken.messages,
                    redeliveries: 0,
                    still: None,
                });
            }
        }
    }
}
