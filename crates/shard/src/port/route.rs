//! Selects the shard that a handle sends to.

use super::ShardHandle;

/// The path from a producer or consumer handle to its topic.
pub trait Route {
    /// Returns the shard to send to. `home` returns the index of the topic's current owner.
    fn shard(&self, home: impl FnOnce() -> u32) -> &ShardHandle;
}

/// A fixed route. After a migration, this shard forwards to the new owner.
impl Route for ShardHandle {
    #[inline]
    fn shard(&self, _home: impl FnOnce() -> u32) -> &ShardHandle {
        self
    }
}
