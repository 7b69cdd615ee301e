//! The two kinds of target, and what missing each one means for the run.

use std::fmt;

/// The highest value that meets a target.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Bound {
    /// Wall-clock or CPU time, or a figure derived from them. These depend on the host and its
    /// load, so a miss is only printed.
    Timing(f64),
    /// Memory, disk space, bytes read or written, or a count. A miss fails the run.
    Resource(f64),
}

impl Bound {
    pub(crate) fn max(self) -> f64 {
        let (Bound::Timing(max) | Bound::Resource(max)) = self;
        max
    }

    /// Compares `value` with the bound. NaN misses every bound.
    pub(crate) fn judge(self, value: f64) -> Verdict {
        match self {
            _ if value <= self.max() => Verdict::Met,
            Bound::Timing(_) => Verdict::MissedTiming,
            Bound::Resource(_) => Verdict::MissedResource,
        }
    }
}

/// The result of a target or a row, ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verdict {
    Met,
    MissedTiming,
    MissedResource,
    StepFailed,
}

impl Verdict {
    pub(crate) fn fails_run(self) -> bool {
        self >= Verdict::MissedResource
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Verdict::Met => "met",
            Verdict::MissedTiming => "missed (timing)",
            Verdict::MissedResource => "MISSED",
            Verdict::StepFailed => "MISSED: a step failed",
        })
    }
}
