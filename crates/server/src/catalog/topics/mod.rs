//! What the catalog knows about each topic, apart from its policies and permissions.

pub(super) mod declared;
pub(super) mod intents;
pub(super) mod partitions;
pub(super) mod producers;
pub(super) mod properties;
pub(super) mod schemas;
