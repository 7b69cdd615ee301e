//! The one deadline of all waits for the target.
//!
//! The end of a run waits for deliveries, receipts, moves and the acks of each subscription. With a
//! timeout for each of those, a frozen target would hold the run for their sum.

use std::time::Duration;

use pelton::{Clock, Pending};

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

    pub(super) fn from_now() -> Deadline {
        Deadline::after(Clock::new().now_ns())
    }

    pub(super) fn left(self) -> Duration {
        Duration::from_nanos(self.at_ns.saturating_sub(Clock::new().now_ns()))
    }

    pub(super) fn has_passed(self) -> bool {
        self.left().is_zero()
    }

    /// Waits for an embedded engine. Its answer is progress, and so renews the deadline.
    pub(super) fn wait<T, E: std::fmt::Display>(
        &mut self,
        mut request: Pending<Result<T, E>>,
    ) -> Result<T, LoadError> {
        let answer = request
            .wait_timeout(self.left())
            .ok_or(LoadError::Stalled)?;
        *self = Deadline::from_now();
        answer.map_err(LoadError::engine)
    }
}
