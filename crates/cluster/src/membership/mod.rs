//! Joining a cluster, and what a member knows about the other nodes and the logical shards.

pub(super) mod joining;
pub(super) mod role;
pub(super) mod session;
pub(super) mod view;
