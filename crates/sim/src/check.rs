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

pub(crate) fn ensure(rule: &'static str, holds: bool, what: impl FnOnce() -> String) -> Check {
    if holds {
        return Ok(());
    }
    let what = what();
    Err(Violation { rule, what })
}
