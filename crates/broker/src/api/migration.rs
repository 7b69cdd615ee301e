//! Messages that move a topic between shards.

use std::sync::Arc;

use pelton_storage::{CopyStart, CopyState, Durability, EntryBuf};

use super::TopicRecord;

/// The resources that migrate with a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicResources {
    /// Port slots of its consumers.
    pub consumers: Vec<u32>,
    /// Port slots of its producers.
    pub producers: Vec<u32>,
    /// The memory used by its entries; 0 for a durable topic.
    pub memory_bytes: u64,
}

/// Why a topic cannot be released.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReleaseError {
    /// There is no topic of that name here.
    #[error("there is no such topic")]
    NotFound,
    /// An operation is in progress. Retry in a later turn.
    #[error("{0}")]
    Busy(&'static str),
}

/// Describes the topic at the start of a copy.
#[derive(Clone, Debug)]
pub struct CopyHead {
    pub(crate) name: String,
    pub(crate) durability: Durability,
    pub(crate) start: CopyStart,
}

impl CopyHead {
    /// Returns the ordinal of the first entry.
    #[must_use]
    pub fn first(&self) -> u64 {
        self.start.first
    }

    /// Returns the size of the packs that the target has to link.
    #[must_use]
    pub fn pack_bytes(&self) -> u64 {
        self.start.pack_bytes()
    }
}

/// The metadata and cursors that complete a copy.
#[derive(Clone, Debug)]
pub struct CopyEnd {
    pub(crate) record: TopicRecord,
    pub(crate) state: CopyState,
}

/// The next step of a copy.
#[derive(Debug)]
pub enum CopyStep {
    /// Consecutive entries.
    Run {
        /// The block that has the entries.
        block: Arc<EntryBuf>,
        /// The slot of the first entry in the block.
        first: u32,
        /// The number of entries.
        count: u32,
        /// The ordinal after the topic's last durable entry.
        topic_end: u64,
    },
    /// The entries are being read. Retry in a later turn.
    Later,
    /// All durable entries have been copied.
    Nothing,
    /// An entry is damaged or temporarily unreadable.
    Damaged,
}
