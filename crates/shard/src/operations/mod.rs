//! Operations that take several requests, possibly to several shards.
//!
//! They run in the caller's task, not on a shard. The library and the server share them.

pub(crate) mod deletion;
pub mod returns;
