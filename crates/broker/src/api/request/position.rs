//! The ways in which a request names a place in a topic.

use pelton_storage::Position;

/// Where a new subscription starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InitialPosition {
    /// After the last entry.
    Latest,
    /// At the first entry that still exists.
    Earliest,
    /// At this entry, or the next one that exists.
    At(Position),
    /// At the first entry published at this Unix millisecond or later.
    Since(u64),
}

/// The target of a seek.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SeekTo {
    /// The position at which a new subscription would start.
    Start(InitialPosition),
    /// At this message of an entry, counted from 0.
    Message {
        /// The entry.
        position: Position,
        /// The first message to deliver.
        index: u32,
    },
    /// At the messages of this entry that are in `still`.
    Part {
        /// The entry.
        position: Position,
        /// A bit set of the messages to deliver. Missing words are 0.
        still: Box<[u64]>,
    },
}

impl From<InitialPosition> for SeekTo {
    fn from(start: InitialPosition) -> Self {
        SeekTo::Start(start)
    }
}

/// The end of a skip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SkipTo {
    /// Everything that can be delivered now.
    End,
    /// This many unacked messages, rounded up to whole entries.
    Messages(u64),
    /// Up to and including this entry.
    Through(Position),
    /// To the first entry that was published then or later.
    PublishedAt {
        /// Unix milliseconds.
        unix_ms: u64,
    },
}
