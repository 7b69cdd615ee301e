//! What the program has done or seen, as the history and the checkers learn it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pelton::consumers::{Entry, PeekedMessage};
use pelton::error::WriteError;
use pelton::pipeline::StoredWrite;
use pelton::{Cancellation, InitialPosition, Message, Position};

use super::label::Label;
use super::plan::{Limit, Rate};
use super::step::{Ending, Fate};
use crate::common::Wakes;

/// Entries, attempts and writes are named by their indices in the history.
#[derive(Debug)]
pub(super) enum Event {
    /// A send has its outcome.
    Outcome {
        entry: usize,
        outcome: Outcome,
    },
    /// The position of an entry has become known, from its receipt or from a delivery.
    Placed {
        entry: usize,
    },
    /// A named producer has opened, and reports the highest sequence number that is stored.
    Resumed {
        topic: usize,
        last: Option<u64>,
    },
    /// The program has received `seen`, which begins an attempt at `entry`.
    Started {
        attempt: usize,
        entry: usize,
        seen: Seen,
    },
    Settled {
        attempt: usize,
        how: How,
    },
    /// These members have closed, or with `is_nack` have called `redeliver_unacked`.
    TakenBack {
        sub: usize,
        members: Vec<usize>,
        is_nack: bool,
    },
    /// The `Stop` of these members has been given.
    Signalled {
        members: Vec<usize>,
    },
    /// All acks and nacks of the subscription's members are stored.
    Flushed {
        sub: usize,
    },
    /// A dead letter of the subscription has been read.
    Letter {
        sub: usize,
        seen: Seen,
    },
    /// A reader has opened at the earliest entry, and replaces the last one.
    ReaderOpened,
    /// It has read an entry, or else a read has failed with a gap.
    Read {
        topic: usize,
        position: Option<Position>,
    },
    ReturnBegun {
        sub: usize,
    },
    Committed {
        write: usize,
    },
    Written {
        write: usize,
        result: Result<StoredWrite, WriteError>,
    },
    Fenced,
    Cancelled {
        sub: usize,
        entry: usize,
        result: Cancellation,
    },
    /// Until the seek has ended, any delivery of the subscription may be void.
    SeekBegun {
        sub: usize,
    },
    /// The subscription has been moved to `to`, or with `is_new` created anew there. A rewind leaves the
    /// jobs before `to` as they are.
    Sought {
        sub: usize,
        to: InitialPosition,
        is_new: bool,
        is_rewind: bool,
    },
    /// A request has failed, and may have done anything to the subscription.
    Doubted {
        sub: usize,
    },
    Paused {
        sub: usize,
        is_paused: bool,
    },
    /// Unless it `is_done`, the call has failed on some partition.
    KeySet {
        sub: usize,
        key: u32,
        setting: KeySetting,
        is_done: bool,
    },
    /// `retry_now` was called, and the entries `backing_off` had been listed in that state.
    Retried {
        sub: usize,
        chosen: Chosen,
        backing_off: Vec<usize>,
    },
    /// With `is_new`, the subscription has delivered nothing in this run.
    RateSet {
        sub: usize,
        rate: Option<Rate>,
        is_new: bool,
    },
    Limited {
        topic: usize,
        limit: Limit,
    },
    Terminated {
        topic: usize,
    },
    Deleted {
        topic: usize,
    },
    ClockStepped {
        ms: i64,
    },
    /// A disk has a fault, or the engine is stopping.
    Broken,
    Stopped {
        ending: Ending,
        is_clean: bool,
        /// The topics with a partition on a shard whose disk has failed a sync in this run.
        failed_syncs: Vec<usize>,
    },
    /// After a restart, the backlog of each subscription has these entries.
    Found {
        backlogs: Vec<BTreeMap<usize, Seen>>,
    },
}

#[derive(Clone, Copy, Debug)]
pub(super) enum KeySetting {
    /// A wall time, which is 0 for no pause.
    PausedUntil(u64),
    Rate(Option<Rate>),
    Concurrency(Option<usize>),
}

/// Some jobs of a subscription.
#[derive(Clone, Copy, Debug)]
pub(super) enum Chosen {
    All,
    Key(u32),
    /// With its partition.
    At(usize, Position),
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Outcome {
    Pending,
    Stored(Position),
    /// With the position of the original.
    Duplicate(Position),
    Refused(Refusal),
    /// The engine has stopped or failed, and the entry may be stored.
    Hidden(String),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Refusal {
    /// The queue was full, or the write has failed.
    Unsent,
    DiskFull,
    MemoryFull,
    Unclaimed,
    UnreadLetters,
    Quota,
    Terminated,
    DelayTooLong,
    TooLarge,
}

/// How an attempt goes on or ends.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum How {
    Ack,
    /// A job has sent its copy and returned. It is acked at a time that the
    /// program cannot see, unless it fails or is taken back first.
    AckLater,
    /// The last unacked message of the delivery is acked.
    AckPart,
    /// With the subscription's backoff.
    Nack,
    NackAfter(Duration),
    Postpone(Duration),
    /// An error in `Workers`, after which the backoff is up to a half shorter.
    Error,
    /// Like [`How::Error`], after the engine has refused a send of the job. It uses no attempt.
    Refused,
    Release,
    Reject,
    Extend(Duration),
}

/// Who receives.
#[derive(Clone, Copy, Debug)]
pub(super) struct Receiver {
    pub(super) sub: usize,
    /// A number for the consumer, the handler or the whole pool.
    pub(super) member: usize,
    pub(super) is_pool: bool,
    /// See `SubPlan::is_individual`.
    pub(super) is_individual: bool,
    pub(super) timeout: Option<Duration>,
    /// The subscription that a biased select prefers to this one.
    pub(super) after: Option<usize>,
}

#[derive(Debug)]
pub(super) struct SeenMessage {
    pub(super) label: Label,
    pub(super) fate: Fate,
    pub(super) key: Option<Vec<u8>>,
    pub(super) payload: Payload,
}

/// It prints only its length.
pub(super) struct Payload(pub(super) Vec<u8>);

impl std::fmt::Debug for Payload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// A copy of a delivery, or of one message of it.
#[derive(Debug)]
pub(super) struct Seen {
    pub(super) position: Position,
    pub(super) messages: Vec<SeenMessage>,
    /// Whether it is one message of a larger batch.
    pub(super) is_part: bool,
    pub(super) redeliveries: u32,
    pub(super) missed: u64,
}

impl Seen {
    pub(super) fn entry(entry: &Entry<'_>) -> Seen {
        Seen::new(entry, entry.messages(), false)
    }

    pub(super) fn message(message: &pelton::ReceivedMessage) -> Seen {
        let entry = message.entry();
        Seen::new(&entry, [message.message()], entry.batch_messages() > 1)
    }

    /// Returns the listed messages of one entry. They need payloads, because a list has no event times.
    pub(super) fn listed(all: &[PeekedMessage]) -> Seen {
        let copy = |it: &PeekedMessage| {
            let (label, fate) = Label::of(&Message::new(&it.payload));
            SeenMessage {
                label,
                fate,
                key: it.key.clone(),
                payload: Payload(it.payload.clone()),
            }
        };
        Seen {
            position: all[0].position,
            messages: all.iter().map(copy).collect(),
            is_part: false,
            redeliveries: 0,
            missed: 0,
        }
    }

    fn new<'m>(
        entry: &Entry<'_>,
        all: impl IntoIterator<Item = Message<'m>>,
        is_part: bool,
    ) -> Seen {
        let copy = |message: Message<'_>| {
            let (label, fate) = Label::of(&message);
            SeenMessage {
                label,
                fate,
                key: message.key.map(Vec::from),
                payload: Payload(message.payload.into()),
            }
        };
        Seen {
            position: entry.position(),
            messages: all.into_iter().map(copy).collect(),
            is_part,
            redeliveries: entry.redelivery_count(),
            missed: entry.missed(),
        }
    }

    pub(super) fn serial(&self) -> usize {
        self.messages[0].label.serial
    }

    pub(super) fn labels(&self) -> impl Iterator<Item = Label> {
        self.messages.iter().map(|it| it.label)
    }
}

/// A point at which checkers may question the engine.
#[derive(Debug)]
pub(super) enum Moment {
    /// The engine has started, and no member has opened yet.
    Opened,
    /// Nothing has been received `since` then, although the pools `free` have a worker that waits.
    Rested {
        since: Duration,
        free: Vec<usize>,
        /// The wake-ups from now on of each receive that sleeps, with its subscription.
        sleepers: Vec<(usize, Arc<Wakes>)>,
    },
    /// The consumers have paused, and sends to the topics `waiting` have no outcome.
    Paused {
        waiting: Vec<usize>,
    },
    /// All that the program has done is stored, and all dead letters are read.
    Quiet,
    /// Two producers have competed for room, and stored so many entries.
    Competed([usize; 2]),
    /// A flood has stored so many bytes while a large message of another topic waited.
    Flooded {
        bytes: usize,
    },
    /// Settings were given the values that they had, and meanwhile the engine has written these keys of its metadata.
    SetAgain {
        keys: Vec<String>,
    },
    Peek {
        topic: usize,
    },
    /// All pages of the chosen jobs have been read.
    Listed {
        sub: usize,
        chosen: Chosen,
        jobs: Vec<PeekedMessage>,
    },
    /// All jobs were listed `before` and `after` a call of `retry_now`, which has returned `count`.
    Retried {
        chosen: Chosen,
        count: u64,
        before: Vec<PeekedMessage>,
        after: Vec<PeekedMessage>,
    },
    View {
        topic: usize,
    },
    /// The engine reports no backlog.
    Drained,
    /// A shutdown has refused this many sends and writes, whose receipts the program had not read by its end.
    ShutDown {
        report: pelton::threading::ShardReport,
        refused_sends: u64,
        refused_writes: u64,
    },
    /// The last round is over.
    Finished,
}
