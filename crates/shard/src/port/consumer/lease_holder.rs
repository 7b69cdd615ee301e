//! A consumer's takes under a read lease, which bypass its ring.

use std::sync::Arc;

use pelton_broker::Run;
use pelton_broker::flow::{Granter, Timing};
use pelton_broker::storage::{LeaseReader, Taken, TakenRun};
use pelton_sys::Clock;

use crate::wall_clock::WallClock;

#[derive(Debug)]
pub(super) struct LeaseHolder {
    reader: LeaseReader,
    /// The append time and the ordinal of the last sampled entry.
    sampled: Option<(u64, u64)>,
    /// The append time from which the next entry is sampled.
    sample_from_ns: u64,
    /// Created by the first take that needs the time.
    wall_clock: Option<WallClock>,
}

impl LeaseHolder {
    pub(super) fn new(reader: LeaseReader) -> LeaseHolder {
        LeaseHolder {
            reader,
            sampled: None,
            sample_from_ns: 0,
            wall_clock: None,
        }
    }

    /// See [`LeaseReader::take`]. Most takes need no clock, so it is looked up on demand.
    #[inline(always)]
    pub(super) fn take<'a>(
        &mut self,
        granter: &mut Granter,
        will_sleep: bool,
        clock: impl Fn() -> &'a Clock + Copy,
    ) -> Taken {
        let wall_clock = &mut self.wall_clock;
        let now = move || {
            let clock = clock();
            let wall_clock = wall_clock.get_or_insert_with(|| WallClock::new(clock));
            let now_ns = clock.now_ns();
            (now_ns, wall_clock.now_ms(now_ns, clock))
        };
        let taken = self.reader.take(granter, will_sleep, now);
        if let Taken::Run(run) = &taken
            && self.reader.block().meta(run.first_slot).appended_ns >= self.sample_from_ns
        {
            // Passing a copy lets the other takes keep the run in registers.
            self.sample(&TakenRun { ..*run }, granter, clock());
        }
        taken
    }

    /// See [`LeaseReader::is_caught_up`].
    #[inline]
    pub(super) fn is_caught_up(&self) -> bool {
        self.reader.is_caught_up()
    }

    /// Returns whether the last take is a reason to notify the shard.
    #[inline(always)]
    pub(super) fn take_notice(&mut self) -> bool {
        self.reader.take_notice()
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
                    missed: 0,
                    still: None,
                });
            }
        }
    }
}
