//! The one deadline of all waits for the target.
//!
//! The end of a run waits for deliveries, receipts, moves and the acks of each subscription. With a
//! timeout for each of those, a frozen target would hold the run for their sum.

use std::time::Duration;

use pelton::Pending;
use pelton::threading::Clock;

use crate::error::LoadError;
use crate::workload::wait::STALL_NS;

/// The time at which the target counts as stalled, unless it makes progress first.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline {
    pub(super) at_ns: u64,
}

impl Deadline {
    /// Returns the deadline of a target that has last made progress at `progress_ns`.
    pub(super) fn after(progress_ns: u64) -> Deadline {
        Deadline {
            at_ns: progress_ns.saturating_add(STALL_NS),
        }
    }

    pub(crate) fn from_now() -> Deadline {
        Deadline::after(Clock::new().now_ns())
    }

    pub(super) fn left(self) -> Duration {
        Duration::from_nanos(self.at_ns.saturating_sub(Clock::new().now_ns()))
    }

    pub(super) fn has_passed(self) -> bool {
        self.left().is_zero()
    }

    /// Waits for an embedded engine. Its answer is progress, and so renews the deadline.
    pub(crate) fn wait<T, E: std::fmt::Display>(
        &mut self,
        mut request: Pending<Result<T, E>>,
    ) -> Result<T, LoadError> {
        let answer = request
            .wait_timeout(self.left())
            .ok_or(LoadError::Stalled)?;
        // While the load runs, the deadline counts from its end, and a later fault still needs it.
        self.at_ns = self.at_ns.max(Deadline::from_now().at_ns);
        answer.map_err(LoadError::engine)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_never_brings_the_deadline_forward() {
        let engine = pelton::Engine::in_memory().open().unwrap();
        let at_ns = Deadline::from_now().at_ns + 100 * STALL_NS;
        let mut deadline = Deadline { at_ns };
        deadline.wait(engine.begin_metrics()).unwrap();
        assert_eq!(deadline.at_ns, at_ns);
    }

    #[test]
    fn an_engine_that_never_answers_has_stalled() {
        let (engine, _driver) = pelton::Engine::in_memory().open_driven().unwrap();
        let answer = Deadline { at_ns: 0 }.wait(engine.begin_metrics());
        assert!(matches!(answer, Err(LoadError::Stalled)));
    }
}
