//! The result of checking an invariant.

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Name of the invariant.
    pub rule: &'static str,
    /// The observed behavior.
    pub what: String,
}

pub(crate) type Check = Result<(), Violation>;

pub(crate) fn violation(rule: &'static str, what: String) -> Violation {
    Violation { rule, what }
}

pub(crate) fn ensure(rule: &'static str, holds: bool, what: impl FnOnce() -> String) -> Check {
    if holds {
        return Ok(());
    }
    Err(violation(rule, what()))
}
