//! Reading the statistics resets nothing, so no counter falls while an engine runs.

use super::Checker;
use crate::rig::event::{Event, Moment};
use crate::rig::history::History;
use crate::rig::process::Process;

#[derive(Default)]
pub(super) struct Counters {
    /// The values at the last look.
    last: Vec<u64>,
}

impl Checker for Counters {
    fn check(&mut self, event: &Event, _: &History<'_>) {
        if let Event::Stopped { .. } = event {
            self.last.clear();
        }
    }

    fn probe(&mut self, moment: &Moment, history: &History<'_>, process: &mut Process<'_>) {
        if !matches!(moment, Moment::Peek { .. } | Moment::Drained) || history.is_broken {
            return;
        }
        let of_stats = process.stats().merged();
        let of_metrics = process.wait(process.engine.begin_metrics()).unwrap();
        for metrics in [of_stats, of_metrics.merged()] {
            for ((counter, value), &last) in metrics.counters.iter().zip(&self.last) {
                assert!(value >= last, "{counter:?} falls from {last} to {value}");
            }
            self.last = metrics.counters.iter().map(|it| it.1).collect();
        }
    }
}
