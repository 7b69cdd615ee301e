//! The ordering constraints of requests.

use pelton_storage::Position;

use super::{InitialPosition, SeekTo, SkipTo};

/// The treatment of a request on its way to execution.
#[derive(Clone, Copy, Debug)]
pub struct Handling<'a> {
    /// The earlier input that the request must not overtake, although control overtakes data.
    pub fence: Fence,
    /// Whether it decides what becomes of later entries, so that sends must not overtake it.
    pub precedes_sends: bool,
    /// Whether it opens a topic, a producer or a consumer, or prepares a deletion. A shard that is
    /// stopping refuses those.
    pub opens: bool,
    /// Its effect on the topic's name.
    pub name_change: Option<NameChange>,
    /// Whether it queues behind a write of its topic's record, or else of the engine's.
    pub(crate) awaits_metadata: bool,
    pub(crate) tail: Needs,
    pub(crate) lookup: Option<Lookup<'a>>,
}

/// The earlier input that a request waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fence {
    /// Nothing.
    None,
    /// The acks and nacks in the data lane.
    Data,
    /// The requests that are waiting for [`Fence::Data`].
    Fenced,
    /// The entries of the producer that it addresses.
    Entries,
}

/// A change to the set of topic names. Only the shard to which a name routes may make one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameChange {
    /// The request may create the topic.
    Take,
    /// The request may delete the topic.
    Free,
}

/// The preconditions of a request on a topic with an open shared tail. Each but the first
/// implies [`Needs::Counts`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Needs {
    Nothing,
    /// Every append, take and ack is counted. The fast path goes on.
    Counts,
    /// The subscription that it addresses has no read lease, so that its consumers can change.
    OwnLeases,
    /// Every entry is counted, and delivered as far as permits allow.
    Deliveries,
    /// No read lease is left, so that cursors and consumers can change.
    NoLeases,
    /// The shared tail is closed, so that the conditions of a publish can change.
    Closed,
}

/// The entries that a request refers to. A scan first loads what it needs of them.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Lookup<'a> {
    /// The start of a new subscription.
    Start {
        initial: InitialPosition,
        unless_exists: Option<&'a str>,
    },
    Seek(&'a SeekTo),
    /// Both ends of a skip.
    Skip {
        subscription: &'a str,
        to: SkipTo,
        after: Option<Position>,
    },
    /// The first unacked entry from a position on.
    Backlog {
        subscription: &'a str,
        from: Option<Position>,
    },
    /// The last entry that this subscription can be given.
    Last(&'a str),
    /// Entries, each with its unacked messages.
    Acks(&'a [(Position, Box<[u64]>)]),
    /// The body of the first unacked entry from a position on, perhaps of one key.
    Unacked {
        key_hash: Option<u32>,
        subscription: &'a str,
        from: Option<Position>,
    },
}

impl<'a> Handling<'a> {
    /// For a request that does not depend on the outcome of a metadata write.
    pub(super) fn immediate(tail: Needs) -> Self {
        Handling {
            fence: Fence::None,
            precedes_sends: false,
            opens: false,
            name_change: None,
            awaits_metadata: false,
            tail,
            lookup: None,
        }
    }

    /// For a request that must see the changes that were requested before it.
    pub(super) fn ordered(tail: Needs) -> Self {
        Handling {
            awaits_metadata: true,
            ..Handling::immediate(tail)
        }
    }

    /// Like [`Handling::ordered`], for a request that later sends must not overtake.
    pub(super) fn changes(tail: Needs) -> Self {
        Handling::ordered(tail).before_sends()
    }

    pub(super) fn before_sends(mut self) -> Self {
        self.precedes_sends = true;
        self
    }

    pub(super) fn behind(mut self, fence: Fence) -> Self {
        self.fence = fence;
        self
    }

    pub(super) fn opens(mut self) -> Self {
        self.opens = true;
        self
    }

    pub(super) fn changes_name(mut self, change: NameChange) -> Self {
        self.name_change = Some(change);
        self
    }

    pub(super) fn looks_up(mut self, lookup: Lookup<'a>) -> Self {
        self.lookup = Some(lookup);
        self
    }
}
