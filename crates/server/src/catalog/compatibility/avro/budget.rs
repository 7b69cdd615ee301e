//! The limits on the work of a compatibility check.

/// The limit for parsing one definition, and for comparing one pair of them in one direction.
const TASK_STEPS_MAX: usize = 1_000_000;

/// The limit for a whole check. A transitive strategy parses and compares every earlier version.
const TOTAL_STEPS_MAX: usize = 4_000_000;

/// Counts the steps of one check. A step is a small, constant amount of work, such as visiting or
/// copying a field.
#[derive(Debug, Default)]
pub(in crate::catalog::compatibility) struct Budget {
    task: &'static str,
    task_steps: usize,
    total_steps: usize,
}

impl Budget {
    /// Starts a task, which an error names, with a new allowance of its own.
    pub(in crate::catalog::compatibility) fn begin(&mut self, task: &'static str) {
        (self.task, self.task_steps) = (task, 0);
    }

    /// Adds steps, and fails as [`Budget::check`] does.
    pub(in crate::catalog::compatibility) fn spend(&mut self, steps: usize) -> Result<(), String> {
        self.task_steps = self.task_steps.saturating_add(steps);
        self.total_steps = self.total_steps.saturating_add(steps);
        self.check()
    }

    /// Fails if a limit has been exceeded.
    pub(in crate::catalog::compatibility) fn check(&self) -> Result<(), String> {
        if self.task_steps > TASK_STEPS_MAX {
            Err(format!("{} exceeds {TASK_STEPS_MAX} steps", self.task))
        } else if self.total_steps > TOTAL_STEPS_MAX {
            Err(format!(
                "comparing it with the earlier versions exceeds {TOTAL_STEPS_MAX} steps; \
                 use a strategy that is not transitive"
            ))
        } else {
            Ok(())
        }
    }
}
