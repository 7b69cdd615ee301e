//! Reports the memory of all shards.

use std::future::poll_fn;
use std::task::Poll;

use super::Engine;
use super::stats::join_all;
use crate::MemoryStats;
use crate::error::StatsError;
use crate::pending::{Call, Pending};
use crate::port::{Control, ShardHandle, reply};

impl Engine {
    /// Returns the memory of each shard by use, and its share of the
    /// [limit](crate::Builder::memory_limit). Blocks until every shard has replied.
    ///
    /// # Errors
    /// Fails if the engine is closed or this thread runs a shard.
    pub fn memory(&self) -> Result<Vec<MemoryStats>, StatsError> {
        self.begin_memory().wait_or(StatsError::WouldBlock)
    }

    /// The non-blocking form of [`Engine::memory`].
    pub fn begin_memory(&self) -> Pending<Result<Vec<MemoryStats>, StatsError>> {
        let call = |handle: &ShardHandle| {
            let (to, from) = reply();
            let mut call = Call::new(handle.clone(), Control::Memory(to), from);
            poll_fn(move |task| {
                call.poll(Some(task.waker()))
                    .map_or(Poll::Pending, Poll::Ready)
            })
        };
        let calls = self.runtime.handles().iter().map(call).collect();
        Pending::of_future(self.wait_policy(), join_all(calls))
    }
}
