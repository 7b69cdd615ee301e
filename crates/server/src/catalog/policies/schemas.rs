//! The policies on what clients may do with a topic's schema.
//!
//! The current and the deprecated strategy are set and unset independently, with one exception. If
//! a namespace was created with only the deprecated one in its policies, the route of the current
//! one reads, replaces and deletes that value too, until either strategy is changed.

use serde_json::{Value, json};

use crate::catalog::compatibility::{Strategy, UNDEFINED};

pub(crate) const VALIDATION_POLICY: &str = "schemaValidationEnforced";
pub(in crate::catalog) const AUTO_UPDATE_POLICY: &str = "isAllowAutoUpdateSchema";

/// Pulsar's deprecated form of the strategy, which applies where the current one is undefined.
pub(crate) const OLD_STRATEGY_POLICY: &str = "schemaAutoUpdateCompatibilityStrategy";

const OLD_STRATEGIES: [(&str, Strategy); 8] = [
    ("AutoUpdateDisabled", Strategy::AlwaysIncompatible),
    ("AlwaysCompatible", Strategy::AlwaysCompatible),
    ("Backward", Strategy::Backward),
    ("Forward", Strategy::Forward),
    ("Full", Strategy::Full),
    ("BackwardTransitive", Strategy::BackwardTransitive),
    ("ForwardTransitive", Strategy::ForwardTransitive),
    ("FullTransitive", Strategy::FullTransitive),
];

/// Returns the strategy that a value of the deprecated policy stands for.
pub(crate) fn old_strategy(value: &Value) -> Option<Strategy> {
    let found = OLD_STRATEGIES.into_iter().find(|it| *value == it.0);
    found.map(|(_, strategy)| strategy)
}

/// Also accepts the current names, in any case.
pub(super) fn normalize_old_strategy(value: Value) -> Result<Value, String> {
    let upper = value.as_str().unwrap_or_default().to_uppercase();
    let is_named = |it: &(&str, Strategy)| value == it.0 || json!(it.1) == upper;
    match OLD_STRATEGIES.into_iter().find(is_named) {
        Some((name, _)) => Ok(json!(name)),
        None if upper == UNDEFINED => Ok(Value::Null),
        None => Err(format!(
            "expected one of {:?}",
            OLD_STRATEGIES.map(|it| it.0)
        )),
    }
}
