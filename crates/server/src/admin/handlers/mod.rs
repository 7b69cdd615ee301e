//! Request handlers, by resource.

pub(super) mod backup;
pub(super) mod cluster;
pub(super) mod delete;
pub(super) mod explain;
pub(super) mod health;
pub(super) mod metrics;
pub(super) mod namespaces;
pub(super) mod overview;
pub(super) mod partitions;
pub(super) mod policies;
mod position;
pub(super) mod rates;
pub(super) mod schemas;
pub(super) mod stats;
pub(super) mod subscriptions;
pub(super) mod topics;
pub(super) mod trace;
