//! The reports of a subscription: counters, latencies, wait times, explanations and warnings.

pub(super) mod explain;
mod keys;
mod latency;
pub(super) mod running;
pub(super) mod slow;
pub(super) mod stages;
pub(super) mod stats;
pub(super) mod waits;
pub(super) mod warnings;
