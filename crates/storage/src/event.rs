//! Results and notifications that the log returns to its caller.

use std::collections::VecDeque;

use crate::entry::{Ticket, TopicSlot};
use crate::op::{DiskError, SegmentId};
use crate::position::Position;

/// Events that have not been polled yet.
pub(crate) type Events = VecDeque<LogEvent>;

/// The result of a successful append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// Dense number of the entry in its topic, in memory only.
    pub ordinal: u64,
    /// Durable address of the entry.
    pub position: Position,
    /// Completes when the entry has the topic's durability. 0 for memory topics.
    pub ticket: Ticket,
}

impl Appended {
    /// Describes an entry of a memory topic, which needs no commit.
    #[inline(always)]
    pub(crate) fn unstored((ordinal, position): (u64, Position)) -> Appended {
        Appended {
            ordinal,
            position,
            ticket: Ticket(0),
        }
    }
}

/// The reason an append was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// Longer than `entry_bytes_max`, or than a segment can hold.
    #[error("the entry exceeds the log's size limit")]
    TooLarge,
    /// The disk is full, or only its margin is left. [`LogEvent::DiskFull`] or [`LogEvent::AtMargin`] reports when space is available again.
    #[error("the disk is full")]
    DiskFull,
    /// A write or sync failed. Appends are refused until the log is reopened.
    #[error("a write or sync failed: the log refuses appends until it is reopened")]
    Poisoned,
    /// A memory limit is reached. Retry after [`LogEvent::Room`].
    #[error("the log's memory limit is reached")]
    NoMemory,
    /// A durable topic in a log without a disk.
    #[error("an in-memory log cannot store a durable topic")]
    NoDisk,
}

/// The result of [`crate::Log::fetch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fetch {
    /// Reads were planned: [`LogEvent::Fetched`] follows for each.
    Started,
    /// No read buffer is free, or too many reads are in flight. Retry after [`LogEvent::Room`].
    NoBuffer,
    /// The topic has its share of the reads in flight. [`LogEvent::Fetched`] and [`LogEvent::Room`] follow.
    TopicBusy,
    /// The entry is being read.
    AlreadyReading,
    /// The entry is in memory, absent, in backoff or damaged.
    NotNeeded,
}

impl Fetch {
    /// Returns whether the read has to be asked for again.
    #[must_use]
    pub fn is_refused(self) -> bool {
        matches!(self, Fetch::NoBuffer | Fetch::TopicBusy)
    }
}

/// A change in the log that the broker must handle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogEvent {
    /// `ready_end` of a durable topic advanced. Memory topics advance without an event.
    Ready(TopicSlot),
    /// Entries of a mapped tail or of spools, which were ready already, are now written to the log.
    Written(TopicSlot),
    /// The disk has no room for another segment. The tails of durable topics have to close, while the log still
    /// has the space that their entries need.
    NoRoomForTails,
    /// A read of this topic completed or failed. Call `locate` again.
    Fetched(TopicSlot),
    /// The entry with this ordinal could not be read. Call [`crate::Log::plan_retry`].
    ReadFailed(TopicSlot, u64),
    /// A write or sync failed. Nothing more is written.
    Poisoned {
        /// The failure.
        error: DiskError,
    },
    /// The disk became full (`true`) or has space again (`false`).
    DiskFull(bool),
    /// Appends began (`true`) or ceased (`false`) to be refused unless the margin is
    /// [lent](crate::Log::lend_margin). [`LogEvent::DiskFull`] overrides this, so it may be repeated after one.
    AtMargin(bool),
    /// A call refused with `NoMemory` or `NoBuffer` can be retried.
    Room,
    /// A roll found no spare, so a segment is allocated without zeroing.
    SegmentAllocated(SegmentId),
    /// A segment has damaged entries. The rest is still served, but it is never reused.
    Quarantined(SegmentId),
}
