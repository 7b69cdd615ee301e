//! Statistics that a shard reports about its event loop, and the spans of its flight recorder.
//!
//! These are plain values that cross threads. `observe` measures them.

mod spans;

pub use spans::{Activity, DiskOperation, Span};
pub(crate) use spans::{RECENT_SPANS, SLOW_SPANS};

use pelton_balance::{ShardSample, UnitId};

/// Turns longer than this (5 ms) are counted and recorded.
pub const LONG_TURN_NS: u64 = 5_000_000;

/// The work done in one turn.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TurnWork {
    /// Disk and metadata completions.
    pub completions: u32,
    /// Items of the control lane.
    pub control: u32,
    /// Items of the data lane, entries included.
    pub data: u32,
    /// Entries published; included in `data`.
    pub published: u32,
    /// Effects applied: receipts, deliveries, replies, disk and metadata operations.
    pub effects: u32,
    /// Entries delivered to handlers on the shard's thread.
    pub handled: u32,
    /// Forwards, dead letters and their replies that the shard sent to itself; included in `data`.
    pub to_itself: u32,
    /// Items processed by the frontend, such as a server's connections.
    pub resident: u32,
    /// Bytes written to segments inline.
    pub written_bytes: u64,
}

impl TurnWork {
    /// Returns the total number of items; 0 if the turn found no work.
    #[must_use]
    pub fn items(&self) -> u32 {
        let others = [self.control, self.data, self.effects, self.resident];
        others.into_iter().fold(self.completions, u32::wrapping_add)
    }
}

/// The record of one long turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LongTurn {
    /// Start time, in monotonic nanoseconds of the engine's clock.
    pub started_ns: u64,
    /// Duration in nanoseconds.
    pub took_ns: u64,
    /// Lane credit at its start, 0 to 32.
    pub credit: u32,
    /// The work done.
    pub work: TurnWork,
}

/// A snapshot of a shard's input queues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LaneLevels {
    /// Items in the control lane, including fenced ones.
    pub control: usize,
    /// Control items waiting for data that was sent before them.
    pub fenced: usize,
    /// Items in the data lane, excluding publishes.
    pub data: usize,
    /// Capacities of the control and data lanes.
    pub capacity: (usize, usize),
    /// Entries waiting in producer rings.
    pub entries: u64,
    /// Age of the oldest waiting entry, in nanoseconds.
    pub oldest_entry_ns: u64,
    /// Control items that may be served before a data item must be, 0 to 32.
    pub credit: u32,
    /// How long an unfinished push has been blocking a lane, in nanoseconds.
    pub stalled_ns: u64,
}

/// A shard's load since the previous sample.
#[derive(Clone, Debug, PartialEq)]
pub struct ShardLoad {
    /// The sample. Its units are the topics that were active.
    pub sample: ShardSample,
    /// The topic name of each unit.
    pub topics: Vec<(UnitId, String)>,
    /// Whether a memory topic has messages, or has had some since the last sample.
    pub has_memory_messages: bool,
}
