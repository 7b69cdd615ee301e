//! A consumer's takes under a read lease, which bypass its ring.

use std::sync::Arc;

use pelton_broker::Run;
use pelton_broker::flow::{Granter, Picker, Stretch};
use pelton_broker::storage::{LeaseReader, Taken, TakenRun};
use pelton_sys::Clock;

use super::timing::sample_taken;
use crate::wall_clock::WallClock;

#[derive(Debug)]
pub(super) struct LeaseHolder {
    reader: LeaseReader,
    picker: Picker,
    /// Created by the first take that needs the time.
    wall_clock: Option<WallClock>,
}

impl LeaseHolder {
    pub(super) fn new(reader: LeaseReader) -> LeaseHolder {
        LeaseHolder {
            reader,
            picker: Picker::default(),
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
            && let at_ns = self.reader.block().meta(run.first_slot).appended_ns
            && !self.picker.skips(run.messages.into(), at_ns)
        {
            // Passing a copy lets the other takes keep the run in registers.
            self.sample(&TakenRun { ..*run }, at_ns, granter, clock());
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

    #[cold]
    fn sample(&mut self, run: &TakenRun, at_ns: u64, granter: &Granter, clock: &Clock) {
        let taken = Stretch {
            first: run.first_ordinal,
            entries: run.count.into(),
            messages: run.messages.into(),
            at_ns,
        };
        let place = (&**self.reader.block(), run.first_slot);
        let (interval_ns, mut notifies) = (self.reader.lease().sample_interval_ns(), false);
        sample_taken(&mut self.picker, place, taken, interval_ns, clock, |it| {
            granter.timings().start(it, || notifies = true)
        });
        if notifies {
            self.reader.raise_notice();
        }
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
                    max_lag_ms: self.reader.lease().rules().max_lag_ms,
                });
            }
        }
    }
}
