//! Request handlers, by resource.

pub(super) mod backup;
pub(super) mod cluster;
pub(super) mod messages;
pub(super) mod monitoring;
pub(super) mod namespaces;
pub(super) mod settings;
pub(super) mod subscriptions;
pub(super) mod tenants;
pub(super) mod topics;
pub(super) mod unsupported;
