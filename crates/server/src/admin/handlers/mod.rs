//! Request handlers, by resource.

pub(super) mod backup;
pub(super) mod cluster;
pub(super) mod compaction;
pub(super) mod delete;
mod entry;
pub(super) mod explain;
pub(super) mod health;
pub(super) mod messages;
pub(super) mod metrics;
mod namespace_policies;
pub(super) mod namespaces;
pub(super) mod overview;
pub(super) mod ownership;
pub(super) mod partitions;
pub(super) mod permissions;
pub(super) mod policies;
mod position;
pub(super) mod properties;
pub(super) mod rates;
pub(super) mod reports;
pub(super) mod schemas;
pub(super) mod stats;
pub(super) mod subscription_properties;
pub(super) mod subscriptions;
pub(super) mod tenants;
pub(super) mod topics;
pub(super) mod trace;
