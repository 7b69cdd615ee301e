//! A shard's memory by use.

use std::sync::atomic::Ordering::Relaxed;

use pelton_broker::{Broker, Paged, TopicMemory};

use super::client::ClientMemory;

/// The memory of one shard by use, in bytes.
///
/// A buffer counts with its whole size, except for the pages of a memory topic's blocks that were
/// never written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemoryStats {
    /// Index of the shard.
    pub shard: u32,
    /// The shard's share of the memory limit.
    pub limit: u64,
    /// The queues of busy producers, and the buffers that stay in them for reuse.
    pub producer_slots: u64,
    /// Other entries in the queues of producers.
    pub producer_queues: u64,
    /// Large frames being received, and sends that wait for a producer's queue. Only in the server.
    pub socket_input: u64,
    /// Output that sockets have not accepted. Large bodies also count where they are stored. Only
    /// in the server.
    pub socket_output: u64,
    /// Entries of memory topics.
    pub backlog: u64,
    /// Entries that are not synced yet, and the buffers in which they are written.
    pub writes: u64,
    /// The cache of recent entries of durable topics.
    pub tail: u64,
    /// Disk reads, in flight or cached. It includes entries that were copied out of them, which are
    /// outside the limit.
    pub reads: u64,
    /// Entries of durable topics that have left the caches and that consumers still hold, and the copies
    /// that consumers have prefetched while memory was short.
    pub deliveries: u64,
    /// The index of durable topics, and the buffer for writing packs.
    pub index: u64,
    /// Subscription state for unacked and delayed entries with their index records, and for the acks
    /// between them. It includes the ids of idempotent sends.
    pub tracking: u64,
    /// Empty buffers that are kept for reuse, and the lists of latency samples that subscriptions borrow.
    pub free: u64,
    /// An estimate of the state of topics and subscriptions. It is outside the limit.
    pub topics: u64,
    /// An estimate of the state of producers and consumers, with their queues and receipts. It is
    /// outside the limit.
    pub handles: u64,
}

impl MemoryStats {
    /// Returns the shard's totals with the first few topics. [`MemoryStats::include`] takes the others.
    pub(crate) fn first_page(
        shard: u32,
        clients: &ClientMemory,
        broker: &mut Broker,
        (handles, spare_slots): (u64, u64),
    ) -> Paged<MemoryStats> {
        let log = broker.log_memory();
        let socket_input = clients.input.load(Relaxed);
        let mut content = MemoryStats {
            shard,
            limit: clients.budget().limit,
            producer_slots: clients.slots.load(Relaxed),
            producer_queues: clients.reserved().saturating_sub(socket_input),
            socket_input,
            socket_output: clients.output().load(Relaxed),
            backlog: log.backlog,
            writes: log.writes,
            tail: log.tail,
            reads: log.reads,
            deliveries: log.deliveries,
            index: log.index,
            tracking: 0,
            topics: 0,
            handles,
            free: log.free + clients.pool.bytes() + spare_slots,
        };
        let Paged {
            content: topics,
            next,
        } = broker.memory_page("");
        content.include(&topics);
        Paged { content, next }
    }

    /// Adds the state of some topics, and subtracts what the totals have counted too much for them.
    pub(crate) fn include(&mut self, topics: &TopicMemory) {
        self.topics += topics.state;
        self.tracking += topics.tracking;
        // These topics may have grown since the totals were taken.
        self.index = self.index.saturating_sub(topics.tracked_index);
        self.backlog = self.backlog.saturating_sub(topics.untouched_backlog);
    }

    /// Returns each use with its name, which is that of its field and of its metric's label.
    pub fn uses(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        [
            ("producer_slots", self.producer_slots),
            ("producer_queues", self.producer_queues),
            ("socket_input", self.socket_input),
            ("socket_output", self.socket_output),
            ("backlog", self.backlog),
            ("writes", self.writes),
            ("tail", self.tail),
            ("reads", self.reads),
            ("deliveries", self.deliveries),
            ("index", self.index),
            ("free", self.free),
            ("tracking", self.tracking),
            ("topics", self.topics),
            ("handles", self.handles),
        ]
        .into_iter()
    }

    /// Returns the sum of all uses, including those outside the limit.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.uses().map(|(_, bytes)| bytes).sum()
    }
}
