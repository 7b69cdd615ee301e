//! Operations on a shard.

use pelton_flow::DispatchRate;

use super::{Handling, NameChange, Needs};
use crate::api::{CopyEnd, CopyHead, CopyId, Letters};

/// The operation of a [`crate::Request::Shard`].
#[derive(Debug)]
pub enum ShardOp {
    /// Changes the rate limit for all subscriptions of all shards together. Send it to shard 0,
    /// which notifies the others.
    SetDispatchRate(DispatchRate),
    /// Changes [`crate::Options::max_unacked_messages`] for this run. Send it to every shard.
    SetUnackedLimit {
        /// 0 means unlimited.
        messages: u64,
    },
    /// Replies at a time of the monotonic clock. It is the timer of futures, which have no runtime.
    Sleep {
        /// In nanoseconds.
        until_ns: u64,
    },
    /// Appends dead letters until one is refused, creating the topic if necessary. Replies with
    /// [`crate::Reply::Letters`] once they are stored, and synced if both topics are durable, or fails if it
    /// took none. The sender finds the topic's shard.
    DeadLetter(Box<Letters>),
    /// Removes the [records](crate::FoundTopic::record_keys) of some topics in one write, which commits their
    /// deletion. They may belong to any shard, and must be [prepared](crate::NamedOp::PrepareDelete).
    DeleteRecords(Vec<String>),
    /// Prepares to receive a copy of another shard's durable topic.
    BeginCopy(Box<CopyHead>),
    /// Completes a copy. Replies once the metadata assigns the topic to this shard.
    EndCopy(CopyId, Box<CopyEnd>),
    /// Returns the statistics of every topic at one instant, for tests and the simulator. The work
    /// is unbounded; a running engine uses [`ShardOp::StatsPage`].
    Stats,
    /// Returns the statistics of the next few topics.
    StatsPage {
        /// From [`crate::Paged::next`]; empty for the first page.
        after: String,
        /// Whether it leaves the read leases alone. Otherwise the entries that lessees have not taken
        /// are dispatched first, as far as their permits allow.
        is_scrape: bool,
    },
    /// Returns the log's disk use and collection work.
    StorageStats,
    /// Returns the memory of the next few topics.
    MemoryPage {
        /// From [`crate::Paged::next`]; empty for the first page.
        after: String,
    },
    /// Returns the names of the next few topics.
    NamesPage {
        /// From [`crate::Paged::next`]; empty for the first page.
        after: String,
    },
    /// Like [`ShardOp::NamesPage`], with what is needed to open each topic.
    SummariesPage {
        /// From [`crate::Paged::next`]; empty for the first page.
        after: String,
    },
    /// Explains all stalled subscriptions, which is as unbounded as [`ShardOp::Stats`].
    Explain,
    /// Explains the stalled subscriptions of the next few topics.
    ExplainPage {
        /// From [`crate::Paged::next`]; empty for the first page.
        after: String,
    },
}

impl ShardOp {
    /// Those that need the shared tails of topics to be up to date see to that when they are executed.
    pub(super) fn handling(&self) -> Handling<'_> {
        match self {
            Self::SetDispatchRate(_) => Handling::changes(Needs::Nothing),
            Self::DeadLetter(_) => Handling::ordered(Needs::Nothing).changes_name(NameChange::Take),
            Self::DeleteRecords(_) => Handling::ordered(Needs::Nothing),
            Self::SetUnackedLimit { .. }
            | Self::Sleep { .. }
            | Self::BeginCopy(_)
            | Self::EndCopy(..)
            | Self::Stats
            | Self::StatsPage { .. }
            | Self::StorageStats
            | Self::MemoryPage { .. }
            | Self::NamesPage { .. }
            | Self::SummariesPage { .. }
            | Self::Explain
            | Self::ExplainPage { .. } => Handling::immediate(Needs::Nothing),
        }
    }
}
