//! The catalog's state of each topic, apart from its policies and permissions.
//!
//! Each file is one part of the worker. A part owns its fields, and gets the other parts that it reads
//! as arguments.

pub(super) mod creator;
pub(super) mod declared;
pub(super) mod expiry;
pub(super) mod intents;
pub(super) mod partitions;
pub(super) mod producers;
pub(super) mod properties;
pub(super) mod schemas;
pub(super) mod spread;
