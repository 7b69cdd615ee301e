//! Reports on the running server: statistics, metrics, health, explanations and the status page.

pub(in crate::admin) mod explain;
pub(in crate::admin) mod health;
pub(in crate::admin) mod metrics;
pub(in crate::admin) mod overview;
pub(in crate::admin) mod reports;
pub(in crate::admin) mod stats;
pub(in crate::admin) mod trace;
