//! Reports the memory of all shards.

use super::Engine;
use super::stats::{ask_shards, join_all};
use crate::MemoryStats;
use crate::error::{Action, Error};
use crate::pending::Pending;
use crate::port::ShardHandle;

impl Engine {
    /// Returns the memory of each shard by use, and its share of the
    /// [limit](crate::Builder::memory_limit). Blocks until every shard has replied.
    ///
    /// A shard with many topics visits them over several turns, so the figures are not from one instant.
    ///
    /// A topic that moves meanwhile may be missed or counted twice.
    ///
    /// # Inside the limit
    /// - A buffer counts with its whole size. Off the fast path, a message that is delivered alone
    ///   takes one of at least 1 KiB.
    /// - Memory that a memory topic has taken but never written counts, but is not reported.
    /// - A message that stays in a memory topic after later ones were freed counts about 200 bytes
    ///   beside its own size.
    /// - A delivery shares a buffer of up to 256 KiB with its neighbours, and keeps all of it in
    ///   memory. Once such buffers take an eighth of the backlog's part (a quarter without a
    ///   directory), each small entry is copied as the program receives it, so that long jobs hold
    ///   up no others. That begins sooner for a subscription whose unacked messages are scattered
    ///   over a backlog that is half full. An Exclusive or Failover consumer that acks in order
    ///   needs no copies.
    /// - While deliveries fill their part, a consumer prefetches only 2 to 64 KiB of small entries,
    ///   as a copy, and gets more when it has received those.
    /// - A producer's queue counts 512 bytes for each slot, once it has more than 16 or overflows.
    /// - While hundreds of keys of a pool have long queues, the state of recent entries takes up to
    ///   3 MiB more.
    /// - Subscriptions and topics keep the memory that a burst has needed. They free it when the
    ///   last consumer closes or the traffic has fallen, but not while their shard sleeps.
    ///
    /// # Outside the limit
    /// - `tracking` includes, for each subscription, 128 bytes per 1,024 delayed entries, and two
    ///   bits per entry where acked ones are scattered among delayed or unread ones. It also
    ///   includes the subscriptions that are too small to wait, so it can be higher than the figure
    ///   that `explain` compares with the limit.
    /// - `topics` includes, for a KeyShared subscription without pools, 128 KiB from its first
    ///   message on, 256 KiB more once it has over 8 consumers, and 64 bytes for each key hash with
    ///   unacked messages.
    /// - `topics` also includes the keys of a topic with continuous compaction.
    /// - `handles` includes receipts, a producer's queue while it has up to 16 slots, and a
    ///   consumer's queue, which by default reaches 56 KiB if it keeps overflowing. A `Sender` has a
    ///   queue for each thread and partition.
    ///
    /// # Errors
    /// Fails if the engine is closed or this thread runs a shard.
    pub fn memory(&self) -> Result<Vec<MemoryStats>, Error> {
        self.wait_policy()
            .call(Action::ReadStats, || self.begin_memory())
    }

    /// The non-blocking form of [`Engine::memory`].
    pub fn begin_memory(&self) -> Pending<Result<Vec<MemoryStats>, Error>> {
        let calls = self.runtime.handles().iter();
        let calls = calls.map(ShardHandle::memory_stats).collect();
        ask_shards(self.wait_policy(), join_all(calls))
    }
}
