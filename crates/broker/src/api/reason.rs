//! The reasons for which a subscription gets nothing, and how each is said (section 19 of the dispatch
//! specification). `explain.rs` finds those that hold.

use std::fmt;

use pelton_flow::{ScopeKind, Unit};
use pelton_storage::Position;
use serde::{Serialize, Serializer};

use crate::throttled::name_of;
use crate::{ConsumerId, SubscriptionKind};

/// A subscription that is not moving, or of which a consumer is not, and why.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Explanation {
    /// Topic name.
    pub topic: String,
    /// Subscription name.
    pub subscription: String,
    /// How its consumers share its entries.
    #[serde(rename = "type")]
    pub kind: SubscriptionKind,
    /// All that holds, what stops the subscription as a whole first.
    pub reasons: Vec<Reason>,
}

/// One thing that holds entries up.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Reason {
    /// Since when without a break, Unix milliseconds.
    #[serde(rename = "sinceUnixMs")]
    pub since_unix_ms: u64,
    /// The consumer that it holds up, if not all: [`crate::ConsumerStats::id`].
    #[serde(skip)]
    pub consumer: Option<ConsumerId>,
    /// What it is.
    #[serde(flatten)]
    pub why: Why,
}

/// What holds entries up. The list is that of section 19 of the dispatch specification; each has a
/// wake that ends it.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(
    tag = "kind",
    rename_all = "snake_case",
    rename_all_fields = "camelCase"
)]
#[non_exhaustive]
pub enum Why {
    /// Everything that is durable was handed over. Ends with the next durable entry.
    CaughtUp {
        /// The last entry that can be delivered, if one is known.
        #[serde(serialize_with = "as_text")]
        position: Option<Position>,
    },
    /// Nobody is attached.
    NoConsumer,
    /// It is paused. Ends when it is resumed.
    Paused {
        /// The operator, if both have.
        by: PausedBy,
    },
    /// The consumer has not taken what it was given. Ends when its ring or socket has room.
    Unwritable {
        /// Its name.
        consumer: String,
        /// Bytes that wait for its socket, if it has one; a handle's ring is full by its places.
        queued_bytes: Option<u64>,
        /// From so many on its connection takes no more.
        high_water_mark: Option<u64>,
    },
    /// The consumer has asked for no more than it got. Ends with its next grant.
    NoPermits {
        /// Its name.
        consumer: String,
        /// Permits in messages; below zero is debt.
        available: i64,
        /// All it ever asked for, messages.
        granted: u64,
        /// All it ever got, messages.
        delivered: u64,
        /// Messages it must ask for before it gets an entry.
        owed: i64,
        /// Since its last grant, milliseconds; none if it never made one.
        last_flow_ago_ms: Option<u64>,
    },
    /// Too much is not acked. Ends with acks, or with a change of the limit.
    UnackedCap {
        /// Whose cap it is.
        scope: CapScope,
        /// Messages handed over and not acked.
        unacked: u64,
        /// The cap, messages.
        limit: u64,
        /// It goes on once so many are left.
        resume_at: u64,
    },
    /// A rate limit has no token for the next entry, or it is the turn of others that want some.
    /// Ends by itself, or with a change of the limit.
    RateLimited {
        /// Whose limit it is.
        scope: ScopeKind,
        /// What it counts.
        unit: Unit,
        /// Whole tokens in hand; below zero is debt.
        level: i64,
        /// Tokens a second.
        rate: f64,
        /// When the entry may go, if nobody else wants tokens; microseconds from now.
        next_token_in_us: u64,
    },
    /// A limit spans shards, and this one waits for its next tokens.
    LeaseWait {
        /// What the limit counts.
        unit: Unit,
        /// Dispatchers of this shard that want tokens.
        asked: u32,
        /// Since shard 0 was asked, microseconds.
        waited_us: u64,
    },
    /// The key has moved to another consumer, and the old one still holds messages of it.
    KeyDraining {
        /// The key's hash.
        hash: u16,
        /// Who holds them.
        old_owner: String,
        /// Who waits, if anybody owns the key.
        new_owner: Option<String>,
        /// Messages held.
        left: u64,
    },
    /// The owner of the key may not get entries, for reasons of its own.
    KeyBlocked {
        /// The key's hash.
        hash: u16,
        /// The entry that waits.
        #[serde(serialize_with = "as_text")]
        position: Option<Position>,
        /// The owner.
        owner: String,
        /// `no_permits`, `unacked_cap` or `unwritable`: listed for the owner as well.
        owner_reason: &'static str,
    },
    /// So many entries were put aside for keys that may not go that no further ones are looked at.
    KeyLookAheadFull {
        /// Entries put aside.
        in_replay: u64,
        /// How many may be.
        limit: u64,
        /// The hash with most of them.
        hottest_hash: Option<u16>,
        /// Its part of them, 0 to 1.
        hottest_share: f64,
    },
    /// No consumer has asked for this key (sticky ranges). Ends when one attaches.
    KeyNoOwner {
        /// The key's hash.
        hash: u16,
    },
    /// The new active consumer waits for what the old one holds.
    FailoverWait {
        /// The old one, if it is still attached.
        old: Option<String>,
        /// The new one.
        new: String,
        /// When the wait ends at the latest, Unix milliseconds.
        until_unix_ms: u64,
        /// Messages the old one holds.
        old_unacked: u64,
    },
    /// The next entry has not the topic's durability yet. Ends with a commit.
    AwaitDurable {
        /// The entry.
        #[serde(serialize_with = "as_text")]
        position: Option<Position>,
        /// Since it was appended, microseconds.
        age_us: u64,
    },
    /// The next entry is being read.
    AwaitDisk {
        /// The entry.
        #[serde(serialize_with = "as_text")]
        position: Option<Position>,
        /// Since it is waited for, microseconds.
        age_us: u64,
        /// Reads of the topic in flight.
        reads: u32,
    },
    /// The disk refused to read an entry. Ends when a later attempt succeeds, or the entry is acked.
    ReadFailed {
        /// The entry.
        #[serde(serialize_with = "as_text")]
        position: Option<Position>,
        /// What the disk said.
        error: String,
        /// Failures in a row.
        attempt: u32,
        /// Until the next attempt, milliseconds.
        retry_in_ms: u64,
    },
    /// The next entry was written by the server and is read by the library, or the reverse. Ends with a
    /// skip or a seek.
    ForeignEntry {
        /// The entry.
        #[serde(serialize_with = "as_text")]
        position: Option<Position>,
    },
    /// The dead-letter topic did not take a copy. Ends when a later attempt succeeds.
    DeadLetterBlocked {
        /// That topic.
        topic: String,
        /// Why not, the last time.
        error: String,
        /// Failures in a row.
        attempt: u32,
        /// Until the next attempt, milliseconds.
        retry_in_ms: u64,
    },
    /// The next entry must be read, and no read buffer is free.
    ReadMemoryFull {
        /// Bytes of the shard's read buffers in use.
        in_flight_bytes: u64,
        /// How many there may be.
        limit: u64,
    },
    /// Entries that cannot be read were passed over; they stay unacked. Ends with their acks, a skip
    /// or a seek.
    Damaged {
        /// The first one.
        #[serde(serialize_with = "as_text")]
        position: Option<Position>,
        /// How many.
        entries: u64,
    },
    /// All that is left is to be delivered later, as its publisher said.
    Delayed {
        /// Entries that wait.
        entries: u64,
        /// When the first one is due, Unix milliseconds.
        next_due_unix_ms: u64,
    },
    /// All that is left was nacked and waits for its delay to pass.
    RedeliveryDelay {
        /// Entries that wait.
        entries: u64,
        /// When the first one is due, Unix milliseconds.
        next_due_unix_ms: u64,
    },
    /// So many entries wait for their time that the next one cannot. Ends when one is due or acked.
    DelayedIndexFull {
        /// Entries that wait.
        entries: u64,
        /// How many may.
        limit: u64,
    },
    /// There are too many holes between the acks. Ends with acks that fill some.
    AckRangesFull {
        /// Runs of acked entries behind the first one that is not.
        ranges: u64,
        /// How many there may be.
        limit: u64,
    },
    /// The topic is on its way to another shard.
    Moving {
        /// That shard.
        to: u32,
        /// `asking`, `copying`, `draining`, or `storing`, in which nothing is handed over.
        phase: &'static str,
        /// Since the move was asked for, microseconds.
        age_us: u64,
    },
    /// The last turn of the shard was long, and publishes or acks wait in its lanes.
    ShardBehind {
        /// That turn, microseconds.
        turn_us: u64,
        /// Items that wait.
        lane_depth: u64,
    },
    /// The topic alone keeps its shard busy, and no move to another shard helps. Ends when it has less
    /// to do, or is split.
    HotTopic {
        /// Its load in percent of one shard.
        load: f64,
        /// By how much its shard is over the least busy one, in the same unit.
        gap: f64,
    },
    /// A seek is not durable yet.
    Seeking {
        /// The entry that it will go on with; none: the end.
        #[serde(serialize_with = "as_text")]
        target: Option<Position>,
    },
    /// The log has failed. Ends when the engine is opened again.
    LogPoisoned {
        /// The first failure.
        error: String,
    },
}

/// Who has paused a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum PausedBy {
    /// [`crate::Policy::dispatch_paused`] of its topic.
    Policy,
    /// A request for this subscription.
    Operator,
}

/// Whose cap on unacked messages it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CapScope {
    /// That of the consumer of this name.
    Consumer(String),
    /// That of the subscription.
    Subscription,
    /// That of the engine, of which the subscription holds a large part.
    Broker,
}

impl Explanation {
    /// The first reason: what stops the subscription as a whole, if it is stopped.
    #[must_use]
    pub fn first(&self) -> Option<&Reason> {
        self.reasons.first()
    }
}

/// One line: which subscription, and each reason.
impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{} ({:?})", self.topic, self.subscription, self.kind)?;
        for (reason, sign) in self
            .reasons
            .iter()
            .zip([": "].into_iter().chain(std::iter::repeat("; ")))
        {
            write!(f, "{sign}{}", reason.why)?;
        }
        Ok(())
    }
}

/// What it is and what ends it, without the time.
impl fmt::Display for Why {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Why::CaughtUp { .. } => f.write_str("everything was handed over"),
            Why::NoConsumer => f.write_str("no consumer is attached"),
            Why::NoPermits { consumer, owed, .. } => {
                write!(
                    f,
                    "consumer {consumer} must ask for {owed} more messages to get any"
                )
            }
            Why::UnackedCap {
                scope,
                unacked,
                limit,
                resume_at,
            } => {
                match scope {
                    CapScope::Consumer(name) => write!(f, "consumer {name} holds")?,
                    CapScope::Broker => f.write_str("the consumers of the engine hold")?,
                    CapScope::Subscription => f.write_str("its consumers hold")?,
                }
                write!(
                    f,
                    " {unacked} unacked messages of at most {limit}, and goes on at {resume_at}"
                )
            }
            Why::RateLimited {
                scope,
                unit,
                next_token_in_us,
                ..
            } => {
                let whose = match scope {
                    ScopeKind::Broker => "engine",
                    ScopeKind::Topic => "topic",
                    ScopeKind::Subscription => "subscription",
                };
                write!(
                    f,
                    "the rate limit of the {whose} on {} gives the next token in {:.3} s",
                    name_of(*unit),
                    *next_token_in_us as f64 / 1e6
                )
            }
            Why::LeaseWait {
                unit, waited_us, ..
            } => {
                write!(
                    f,
                    "a rate limit on {} that spans shards has had no tokens for this one for {waited_us} us",
                    name_of(*unit)
                )
            }
            Why::KeyDraining {
                hash,
                old_owner,
                left,
                ..
            } => {
                write!(
                    f,
                    "key hash {hash} has moved, and {old_owner} still holds {left} messages of it"
                )
            }
            Why::KeyBlocked {
                hash,
                owner,
                owner_reason,
                ..
            } => {
                write!(
                    f,
                    "key hash {hash} waits for its owner {owner} ({owner_reason})"
                )
            }
            Why::KeyLookAheadFull {
                in_replay, limit, ..
            } => {
                write!(
                    f,
                    "{in_replay} entries wait for their keys, and at most {limit} may"
                )
            }
            Why::KeyNoOwner { hash } => write!(f, "nobody has asked for key hash {hash}"),
            Why::FailoverWait {
                new, old_unacked, ..
            } => {
                write!(
                    f,
                    "{new} takes over, once the old consumer's {old_unacked} messages are acked"
                )
            }
            Why::AwaitDurable { .. } => f.write_str("the next entry is not durable yet"),
            Why::AwaitDisk { .. } => f.write_str("the next entry is being read"),
            Why::ReadMemoryFull { .. } => f.write_str("no read buffer is free"),
            Why::Damaged { entries, .. } => {
                write!(f, "{entries} entries cannot be read and were passed over")
            }
            Why::RedeliveryDelay { entries, .. } => {
                write!(f, "{entries} nacked entries wait for their delay to pass")
            }
            Why::Delayed { entries, .. } => {
                write!(f, "{entries} entries are to be delivered later")
            }
            Why::HotTopic { load, gap } => {
                write!(
                    f,
                    "the topic takes {load:.0} % of its shard, which is {gap:.0} points over the least busy one, \
                     and no move helps: split it, or give it a shard of its own"
                )
            }
            Why::Paused { by } => f.write_str(match by {
                PausedBy::Policy => "it is paused by the policy of its topic",
                PausedBy::Operator => "it is paused",
            }),
            Why::Unwritable { consumer, .. } => {
                write!(f, "consumer {consumer} has not taken what it was given")
            }
            Why::ReadFailed {
                error, retry_in_ms, ..
            } => {
                write!(
                    f,
                    "a read failed and is tried again in {retry_in_ms} ms: {error}"
                )
            }
            Why::ForeignEntry { .. } => f.write_str(
                "the next entry is in another format: the library and the server cannot read each other's messages",
            ),
            Why::DeadLetterBlocked {
                topic,
                error,
                retry_in_ms,
                ..
            } => {
                write!(
                    f,
                    "{topic} refused a dead letter, which is sent again in {retry_in_ms} ms: {error}"
                )
            }
            Why::DelayedIndexFull { entries, limit } => {
                write!(
                    f,
                    "{entries} entries wait for their time, and at most {limit} may"
                )
            }
            Why::AckRangesFull { ranges, limit } => {
                write!(
                    f,
                    "its acks have {ranges} holes, and it goes on below {limit}"
                )
            }
            Why::Moving { to, phase, .. } => write!(f, "the topic moves to shard {to} ({phase})"),
            Why::ShardBehind {
                turn_us,
                lane_depth,
            } => {
                write!(
                    f,
                    "the shard's last turn took {turn_us} us, and {lane_depth} items wait"
                )
            }
            Why::Seeking { .. } => f.write_str("a seek is not durable yet"),
            Why::LogPoisoned { error } => {
                write!(f, "the log has failed, open the engine again: {error}")
            }
        }
    }
}

/// `ledger:entry`, as operators write it.
fn as_text<S: Serializer>(position: &Option<Position>, serializer: S) -> Result<S::Ok, S::Error> {
    match position {
        Some(position) => {
            serializer.collect_str(&format_args!("{}:{}", position.ledger, position.entry))
        }
        None => serializer.serialize_none(),
    }
}
