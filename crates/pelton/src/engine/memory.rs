//! Reports the memory of all shards.

use super::Engine;
use super::stats::{ask_shards, join_all};
use crate::MemoryStats;
use crate::error::StatsError;
use crate::pending::Pending;
use crate::port::ShardHandle;

impl Engine {
    /// Returns the memory of each shard by use, and its share of the
    /// [limit](crate::Builder::memory_limit). Blocks until every shard has replied.
    ///
    /// A shard with many topics visits them over several turns, so the figures are not from one instant.
    ///
    /// # Errors
    /// Fails if the engine is closed or this thread runs a shard.
    pub fn memory(&self) -> Result<Vec<MemoryStats>, StatsError> {
        self.wait_policy()
            .call(StatsError::WouldBlock, || self.begin_memory())
    }

    /// The non-blocking form of [`Engine::memory`].
    pub fn begin_memory(&self) -> Pending<Result<Vec<MemoryStats>, StatsError>> {
        let calls = self.runtime.handles().iter();
        let calls = calls.map(ShardHandle::memory_stats).collect();
        ask_shards(self.wait_policy(), join_all(calls))
    }
}
