//! The reasons why a subscription or consumer receives nothing.

use std::fmt;

use pelton_flow::{ScopeKind, Unit};
use pelton_storage::Position;
use serde::{Serialize, Serializer};

use super::{ConsumerId, Now, Obstacle, SubscriptionKind};

/// Why a subscription, or one of its consumers, is stalled.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Explanation {
    /// Topic name.
    pub topic: String,
    /// Subscription name.
    pub subscription: String,
    /// The subscription type.
    #[serde(rename = "type")]
    pub kind: SubscriptionKind,
    /// Every reason that applies, those for the whole subscription first.
    pub reasons: Vec<Reason>,
}

/// A cause of a stall, with its start time.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Reason {
    /// Since when it has applied continuously.
    #[serde(rename = "sinceUnixMs")]
    pub since_unix_ms: u64,
    /// The [`crate::ConsumerStats::id`] of the affected consumer, or `None` if it affects all.
    #[serde(skip)]
    pub consumer: Option<ConsumerId>,
    /// The cause.
    #[serde(flatten)]
    pub why: Why,
}

/// A cause of a stall. Each has an event or timer that ends it.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(
    tag = "kind",
    rename_all = "snake_case",
    rename_all_fields = "camelCase"
)]
#[non_exhaustive]
pub enum Why {
    /// Everything that is durable was delivered. Ends with the next durable entry.
    CaughtUp {
        /// The last entry that can be delivered, if one is known.
        #[serde(serialize_with = "as_text")]
        position: Option<Position>,
    },
    /// No consumer is attached.
    NoConsumer,
    /// The subscription is paused.
    Paused {
        /// The source of the pause. The operator takes precedence.
        by: PausedBy,
    },
    /// An operator has paused the subscription for a time.
    #[non_exhaustive]
    PausedUntil {
        /// The end of the pause.
        until_unix_ms: u64,
        /// The time until then.
        left_ms: u64,
    },
    /// The consumer's ring or socket is full.
    Unwritable {
        /// The consumer's name.
        consumer: String,
        /// Bytes queued for its socket. `None` for library consumers, whose rings are limited by
        /// slots.
        queued_bytes: Option<u64>,
        /// The queue size at which the connection becomes unwritable.
        high_water_mark: Option<u64>,
    },
    /// A consumer that grants its own permits, or a Pulsar client, has none. Ends with its next
    /// grant.
    NoPermits {
        /// The consumer's name.
        consumer: String,
        /// Permits in messages; below zero is debt.
        available: i64,
        /// Total permits granted.
        granted: u64,
        /// Total messages delivered.
        delivered: u64,
        /// Permits needed before the next delivery.
        owed: i64,
        /// The time since the last grant, if there was one.
        last_flow_ago_ms: Option<u64>,
    },
    /// An unacked-message cap is reached. Ends with acks or a higher limit.
    UnackedCap {
        /// The scope of the cap.
        scope: CapScope,
        /// Messages delivered and not acked.
        unacked: u64,
        /// The cap in messages.
        limit: u64,
        /// The count at which dispatch resumes.
        resume_at: u64,
    },
    /// A rate limit has no tokens, or other subscriptions are ahead in its queue.
    RateLimited {
        /// The scope of the limit.
        scope: ScopeKind,
        /// The unit of the limit.
        unit: Unit,
        /// Whole tokens available; negative for debt.
        level: i64,
        /// Tokens per second.
        rate: f64,
        /// The time until the next token, ignoring other subscriptions.
        next_token_in_us: u64,
    },
    /// The shard waits for a token lease on a limit that spans shards.
    LeaseWait {
        /// The unit of the limit.
        unit: Unit,
        /// Subscriptions on this shard that need tokens.
        asked: u32,
        /// The time since the request to shard 0.
        waited_us: u64,
    },
    /// The key has moved to another consumer, and the old one still holds messages of it.
    KeyDraining {
        /// The key's hash.
        hash: u16,
        /// The consumer that holds them.
        old_owner: String,
        /// The key's current owner, if any.
        new_owner: Option<String>,
        /// Messages held.
        left: u64,
    },
    /// The key's owner is blocked.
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
    /// Reading has stopped because too many entries wait for blocked keys. In a keyed pool, their
    /// queues have filled their memory, and the reasons that follow name the keys.
    KeyLookAheadFull {
        /// Entries waiting in replay.
        in_replay: u64,
        /// The limit.
        limit: u64,
        /// The hash with the most waiting entries.
        hottest_hash: Option<u16>,
        /// Its share of them, from 0 to 1.
        hottest_share: f64,
    },
    /// No consumer's sticky ranges cover this key.
    KeyNoOwner {
        /// The key's hash.
        hash: u16,
    },
    /// The new active consumer waits for the previous one's acks.
    FailoverWait {
        /// The previous active consumer, if still attached.
        old: Option<String>,
        /// The new active consumer.
        new: String,
        /// When the wait ends at the latest, Unix milliseconds.
        until_unix_ms: u64,
        /// The previous consumer's unacked messages.
        old_unacked: u64,
    },
    /// The next entry is not durable yet. Ends with a commit.
    AwaitDurable {
        /// The entry.
        #[serde(serialize_with = "as_text")]
        position: Option<Position>,
        /// The time since the append.
        age_us: u64,
    },
    /// The next entry is being read.
    AwaitDisk {
        /// The entry.
        #[serde(serialize_with = "as_text")]
        position: Option<Position>,
        /// The time waited so far.
        age_us: u64,
        /// Reads of the topic in flight.
        reads: u32,
    },
    /// A read failed. Ends when a retry succeeds or the entry is acked.
    ReadFailed {
        /// The entry.
        #[serde(serialize_with = "as_text")]
        position: Option<Position>,
        /// The I/O error.
        error: String,
        /// Consecutive failures.
        attempt: u32,
        /// The time until the next attempt.
        retry_in_ms: u64,
    },
    /// The dead-letter topic refused a copy. Ends when a retry succeeds.
    DeadLetterBlocked {
        /// The dead-letter topic.
        topic: String,
        /// The latest error.
        error: String,
        /// Consecutive failures.
        attempt: u32,
        /// The time until the next attempt.
        retry_in_ms: u64,
    },
    /// The next entry must be read, and no read buffer is free.
    ReadMemoryFull {
        /// Bytes of the shard's read buffers in use.
        in_flight_bytes: u64,
        /// The limit.
        limit: u64,
    },
    /// Damaged entries were skipped and remain unacked. Ends with their acks, a skip or a seek.
    Damaged {
        /// The first damaged entry.
        #[serde(serialize_with = "as_text")]
        position: Option<Position>,
        /// The number of damaged entries.
        entries: u64,
    },
    /// Entries wait for their delivery time.
    Delayed {
        /// Entries that wait.
        entries: u64,
        /// When the first one is due, Unix milliseconds.
        next_due_unix_ms: u64,
    },
    /// Nacked entries wait for their redelivery delay. On an Exclusive or Failover subscription, so do
    /// all later ones.
    RedeliveryDelay {
        /// Entries that wait.
        entries: u64,
        /// The oldest of them.
        #[serde(serialize_with = "as_text")]
        position: Option<Position>,
        /// When the first one is due, Unix milliseconds.
        next_due_unix_ms: u64,
    },
    /// There are too many holes between the acks. Ends with acks that fill some.
    AckRangesFull {
        /// Acked ranges after the first unacked entry.
        ranges: u64,
        /// The limit.
        limit: u64,
    },
    /// The topic is migrating to another shard.
    Moving {
        /// The target shard.
        to: u32,
        /// `asking`, `copying`, `draining`, or `storing`, in which nothing is delivered.
        phase: &'static str,
        /// The time since the migration was requested.
        age_us: u64,
    },
    /// The last turn of the shard was long, and publishes or acks wait in its lanes.
    ShardBehind {
        /// The duration of that turn.
        turn_us: u64,
        /// Items that wait.
        lane_depth: u64,
    },
    /// The topic saturates its shard, so migrating it would not help. Ends when its load falls or
    /// it is partitioned.
    HotTopic {
        /// Its load in percent of one shard.
        load: f64,
        /// The shard's load minus that of the least busy shard, in percentage points.
        gap: f64,
    },
    /// A seek is not durable yet.
    Seeking {
        /// The target entry, or `None` for the end of the topic.
        #[serde(serialize_with = "as_text")]
        target: Option<Position>,
    },
    /// The log has failed. Ends when the engine is opened again.
    LogPoisoned {
        /// The first failure.
        error: String,
    },
    /// A part of the shard's memory budget has no room for this topic. Ends when the entries that
    /// fill it are stored, read or acked.
    #[non_exhaustive]
    MemoryFull {
        /// The part, which also tells what waits.
        part: MemoryPart,
        /// Bytes of the part in use.
        used_bytes: u64,
        /// Its limit. The last of it is reserved for topics that hold little.
        limit: u64,
        /// The topic that holds the most of it, if that is known.
        held_by_topic: Option<String>,
        /// The subscription of that topic that is furthest behind, for [`MemoryPart::Backlog`].
        held_by_subscription: Option<String>,
    },
    /// The consumer gets nothing until it has emptied its window and receives again. An entry that it
    /// held has timed out or was dropped, or the subscription is [recovering](Why::CrashRecovery).
    #[non_exhaustive]
    NotReceiving {
        /// The consumer's name.
        consumer: String,
    },
    /// The engine has crashed, so attempts are recorded before they are made, and entries that were
    /// running at a crash are delivered one at a time.
    #[non_exhaustive]
    CrashRecovery {
        /// The entry of this subscription that is running alone, if any.
        #[serde(serialize_with = "as_text")]
        suspect: Option<Position>,
        /// The job that is running alone, if suspects of this subscription wait for it.
        waits_for: Option<Box<SuspectJob>>,
    },
    /// A topic that the consumer forwards to does not take its output.
    #[non_exhaustive]
    DestinationBlocked {
        /// The consumer's name.
        consumer: String,
        /// The destination. Empty if the caller may not see it.
        topic: String,
        /// Why it takes nothing.
        cause: Obstacle,
    },
    /// A handler has postponed its next entry. Ends when it is woken, or its time is up.
    #[non_exhaustive]
    Postponed {
        /// The handler's name.
        consumer: String,
        /// The time until it is called again at the latest.
        retry_in_ms: u64,
    },
    /// The next entries were removed or are damaged. Ends when a receive has reported that.
    Gap,
    /// The subscription's backlog has reached the topic's quota, and sends wait. Ends with its acks.
    BacklogQuota,
    /// The consumer's outputs wait for a topic whose own consumers wait, in the end, for this one. Ends
    /// only if something else makes room: another consumer, a skip or a higher limit.
    /// It is reported once the topics have had no room for 5 seconds.
    #[non_exhaustive]
    WaitCycle {
        /// The consumer's name.
        consumer: String,
        /// The topics from its destination to its own. A name is empty if the caller may not see it.
        topics: Vec<String>,
        /// Whether the consumer is a pool whose own topic is at its backlog quota. Its jobs should
        /// then send with `Job::send_follow_up`.
        needs_follow_ups: bool,
    },
    /// Messages are ready for a pool, but none of its workers is free.
    #[non_exhaustive]
    WorkersBusy {
        /// The pool's name.
        consumer: String,
        /// The messages that a worker could start at once. The backlog may have more.
        offered: u64,
        /// The messages that workers have received and not settled.
        running: u64,
    },
    /// Workers of a pool have not asked for another message since theirs timed out or was cancelled.
    #[non_exhaustive]
    WorkersHung {
        /// The pool's name.
        consumer: String,
        /// The number of such workers.
        workers: u32,
    },
    /// Workers of a pool have jobs that are not acked yet.
    #[non_exhaustive]
    JobRunning {
        /// The pool's name.
        consumer: String,
        /// The entry of the oldest job.
        #[serde(serialize_with = "as_text")]
        position: Option<Position>,
        /// How long that has run. It is unknown if its worker has received another job since.
        age_ms: Option<u64>,
        /// The messages that are running.
        running: u64,
    },
    /// A pool has been stopped, and is not closed yet.
    #[non_exhaustive]
    WorkersStopped {
        /// The pool's name.
        consumer: String,
    },
    /// In a keyed pool, entries wait for earlier ones with their key.
    #[non_exhaustive]
    KeyBusy {
        /// The hash of the key.
        hash: u16,
        /// The first 64 bytes of the key, if it is known. They are escaped unless they are UTF-8.
        key: Option<String>,
        /// The oldest entry that is running, or waits for a worker or for its retry.
        #[serde(serialize_with = "as_text")]
        position: Option<Position>,
        /// The number of entries that are known to wait for it.
        waiting: u32,
        /// The key's entries that are running or wait for a worker. With a limit above 1, each
        /// thread that is still in a job which has timed out or was cancelled counts too.
        running: u32,
        /// The key's entries that wait for their retry.
        backing_off: u32,
        /// The key's own concurrency, if that overrides the pool's.
        #[serde(skip_serializing_if = "Option::is_none")]
        own_concurrency: Option<u32>,
    },
    /// In a keyed pool, a key is paused.
    #[non_exhaustive]
    KeyPaused {
        /// The hash of the key.
        hash: u16,
        /// The key, as in [`Why::KeyBusy`].
        key: Option<String>,
        /// The key's next entry.
        #[serde(serialize_with = "as_text")]
        position: Option<Position>,
        /// The number of its entries that are known to wait.
        waiting: u32,
        /// The end of the pause, if it has one.
        until_unix_ms: Option<u64>,
        /// The time until then.
        left_ms: Option<u64>,
    },
    /// In a keyed pool, a key has used up its rate. Ends with its next token.
    #[non_exhaustive]
    KeyRateLimited {
        /// The hash of the key.
        hash: u16,
        /// The key, as in [`Why::KeyBusy`].
        key: Option<String>,
        /// The key's next entry.
        #[serde(serialize_with = "as_text")]
        position: Option<Position>,
        /// The number of its entries that are known to wait.
        waiting: u32,
        /// The time until the next token.
        next_token_in_us: u64,
        /// Whether the rate is the key's own, which overrides the pool's.
        has_own_rate: bool,
    },
    /// In a keyed pool, a key is within its limits and waits for its turn. An earlier reason says
    /// why the whole pool is blocked.
    #[non_exhaustive]
    KeyQueued {
        /// The hash of the key, or 0 for the entries that have none.
        hash: u16,
        /// The key, as in [`Why::KeyBusy`].
        key: Option<String>,
        /// The key's next entry.
        #[serde(serialize_with = "as_text")]
        position: Option<Position>,
        /// The number of its entries that are known to wait.
        waiting: u32,
    },
    /// A Shared consumer of the library holds several entries, while others have none. A pool would give each
    /// entry to a worker that is free.
    #[non_exhaustive]
    BacklogHeld {
        /// The consumer that holds the most messages.
        consumer: String,
        /// The messages that it has prefetched or is working on.
        unacked: u64,
        /// The number of consumers that could take a message and hold none.
        idle: u32,
    },
    /// Sends to the shard's durable topics wait for its disk: for a sync, a new segment or collection.
    /// Ends when the disk has caught up.
    #[non_exhaustive]
    DiskBehind {
        /// The bytes of the shard's entries that are not synced.
        unsynced_bytes: u64,
    },
    /// Entries that wait for a retry have filled the memory for tracking, so only retries are delivered.
    #[non_exhaustive]
    RetriesFull {
        /// The number of those entries.
        entries: u64,
    },
    /// The keys of a keyed pool have filled their memory, so later jobs wait in the topic.
    #[non_exhaustive]
    KeyQueuesFull {
        /// The jobs in the keys' queues.
        jobs: u64,
        /// The keys without a job, which are remembered until the burst of their `key_rate` is full again.
        resting_keys: u64,
    },
    /// The consumer has messages left to work on, so neither permits nor a higher rate limit would
    /// help. Ends when it catches up.
    #[non_exhaustive]
    ConsumerSlow {
        /// The consumer's name.
        consumer: String,
        /// Messages delivered to it and not acked.
        unacked: u64,
        /// The size of its automatic window, if that is full. Otherwise it acks less than a rate
        /// limit lets through.
        full_window: Option<u32>,
    },
}

/// A part of the memory budget that can make a topic wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum MemoryPart {
    /// Unacked entries of memory topics. Sends wait.
    Backlog,
    /// Entries on their way from producers to the log. Sends wait.
    Queues,
    /// Entries that consumers have been given and have not read. Large deliveries wait.
    Deliveries,
    /// The state of entries that are delivered and unacked, or wait for redelivery. A subscription
    /// with many of them gets only redeliveries.
    Tracking,
}

impl MemoryPart {
    /// Returns the reason for a wait. `held_by` names a topic and one of its subscriptions.
    pub(crate) fn full(
        self,
        (used_bytes, limit): (u64, u64),
        held_by: (Option<String>, Option<String>),
    ) -> Why {
        Why::MemoryFull {
            part: self,
            used_bytes,
            limit,
            held_by_topic: held_by.0,
            held_by_subscription: held_by.1,
        }
    }
}

/// The source of a pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum PausedBy {
    /// [`crate::Policy::dispatch_paused`] of its topic.
    Policy,
    /// A request for this subscription.
    Operator,
}

/// The scope of an unacked-message cap.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CapScope {
    /// The consumer with this name.
    Consumer(String),
    /// The subscription.
    Subscription,
    /// The engine. The subscription holds a large share of its limit.
    Broker,
}

impl Why {
    /// Removes the names that belong to a topic for which `is_visible` returns false.
    #[doc(hidden)]
    pub fn hide_topics(&mut self, is_visible: impl Fn(&str) -> bool) {
        match self {
            Why::MemoryFull {
                held_by_topic,
                held_by_subscription,
                ..
            } if held_by_topic.as_deref().is_some_and(|it| !is_visible(it)) => {
                (*held_by_topic, *held_by_subscription) = (None, None);
            }
            Why::DestinationBlocked { topic, .. } if !is_visible(topic) => topic.clear(),
            Why::WaitCycle { topics, .. } => {
                (topics.iter_mut().filter(|it| !is_visible(it))).for_each(String::clear);
            }
            _ => {}
        }
    }
}

impl Explanation {
    /// Returns the first reason, which concerns the whole subscription if any does.
    #[must_use]
    pub fn first(&self) -> Option<&Reason> {
        self.reasons.first()
    }
}

/// Formats the subscription and all reasons on one line.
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

impl fmt::Display for Why {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Why::CaughtUp { .. } => f.write_str("all messages were delivered"),
            Why::NoConsumer => f.write_str("no consumer is attached"),
            Why::ConsumerSlow {
                consumer,
                unacked,
                full_window,
            } => {
                write!(f, "{} is slow: ", named("consumer", consumer))?;
                match full_window {
                    Some(window) => write!(f, "its window of {window} is full"),
                    None => write!(
                        f,
                        "it acks less than the rate limit lets through, and holds {unacked} messages"
                    ),
                }
            }
            Why::NoPermits { consumer, owed, .. } => {
                write!(
                    f,
                    "{} must ask for {owed} more messages before dispatch resumes",
                    named("consumer", consumer)
                )
            }
            Why::UnackedCap {
                scope,
                unacked,
                limit,
                resume_at,
            } => {
                match scope {
                    CapScope::Consumer(name) => write!(f, "{} holds", named("consumer", name))?,
                    CapScope::Broker => f.write_str("the consumers of the engine hold")?,
                    CapScope::Subscription => f.write_str("its consumers hold")?,
                }
                write!(
                    f,
                    " {unacked} unacked messages (limit {limit}); dispatch resumes at {resume_at}"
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
                    "the {whose} rate limit on {} has its next token in {:.3} s",
                    name_of(*unit),
                    *next_token_in_us as f64 / 1e6
                )
            }
            Why::LeaseWait {
                unit, waited_us, ..
            } => {
                write!(
                    f,
                    "the shard has waited {waited_us} us for a lease on a shared rate limit on {}",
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
                    "key hash {hash} has moved, and {old_owner} still holds {left} of its messages"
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
                    "{in_replay} entries wait for their keys (look-ahead limit {limit})"
                )
            }
            Why::KeyNoOwner { hash } => write!(f, "no consumer owns key hash {hash}"),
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
                write!(f, "{entries} entries cannot be read and were skipped")
            }
            Why::RedeliveryDelay {
                entries, position, ..
            } => {
                write!(
                    f,
                    "{entries} nacked entries wait for their redelivery delay"
                )?;
                position.map_or(Ok(()), |it| write!(f, ", the oldest at {it}"))
            }
            Why::Delayed { entries, .. } => {
                write!(f, "{entries} entries are scheduled for delayed delivery")
            }
            Why::HotTopic { load, gap } => {
                write!(
                    f,
                    "the topic takes {load:.0} % of its shard, which is {gap:.0} points over the least busy one, \
                     and no move helps: split it, or give it a shard of its own"
                )
            }
            Why::Paused { by } => f.write_str(match by {
                PausedBy::Policy => "paused by the topic's policy",
                PausedBy::Operator => "paused by an operator",
            }),
            Why::PausedUntil { left_ms, .. } => {
                write!(f, "paused by an operator for another {} s", left_ms.div_ceil(1_000))
            }
            Why::Unwritable { consumer, .. } => {
                write!(
                    f,
                    "{} is not reading its messages",
                    named("consumer", consumer)
                )
            }
            Why::ReadFailed {
                error, retry_in_ms, ..
            } => {
                write!(
                    f,
                    "a read failed and will be retried in {retry_in_ms} ms: {error}"
                )
            }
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
            Why::AckRangesFull { ranges, limit } => {
                write!(
                    f,
                    "its acks have {ranges} holes; dispatch resumes below {limit}"
                )
            }
            Why::Moving { to, phase, .. } => {
                write!(f, "the topic is moving to shard {to} ({phase})")
            }
            Why::ShardBehind {
                turn_us,
                lane_depth,
            } => {
                write!(
                    f,
                    "the shard's last turn took {turn_us} us, and {lane_depth} items wait"
                )
            }
            Why::DestinationBlocked {
                consumer,
                topic,
                cause,
            } => {
                write!(
                    f,
                    "{} cannot forward to {topic}: {cause}",
                    named("consumer", consumer)
                )
            }
            Why::BacklogQuota => {
                f.write_str("sends wait: its backlog has reached the topic's quota")
            }
            Why::WaitCycle {
                consumer,
                topics,
                needs_follow_ups,
            } => {
                let topics = topics.join(", which waits for ");
                write!(
                    f,
                    "{} is in a cycle: it waits for {topics}",
                    named("consumer", consumer)
                )?;
                f.write_str(match needs_follow_ups {
                    true => {
                        ", whose sends wait for the quota that these jobs would free; send \
                         follow-ups with Job::send_follow_up"
                    }
                    false => "",
                })
            }
            Why::Postponed {
                consumer,
                retry_in_ms,
            } => {
                write!(
                    f,
                    "{} has postponed its next entry for up to {retry_in_ms} ms",
                    named("handler", consumer)
                )
            }
            Why::Gap => {
                f.write_str("entries were removed or are damaged; its next receive, or the error() of its handler, reports that")
            }
            Why::NotReceiving { consumer } => {
                write!(
                    f,
                    "{} gets more when it next receives",
                    named("consumer", consumer)
                )
            }
            Why::CrashRecovery {
                waits_for: Some(job),
                ..
            } => write!(f, "suspects of a crash wait for {job}, which runs alone"),
            Why::CrashRecovery { suspect: Some(at), .. } => {
                write!(f, "entry {at} may have caused a crash, and runs alone")
            }
            Why::CrashRecovery { .. } => {
                f.write_str("after a crash, attempts are recorded before they are made")
            }
            Why::WorkersBusy {
                consumer,
                offered,
                running,
            } => write!(
                f,
                "pool {consumer:?} has no free worker: {running} message(s) are running and {offered} are ready"
            ),
            Why::WorkersHung { consumer, workers } => write!(
                f,
                "{workers} worker(s) of pool {consumer:?} have not returned from a job that has timed out or was cancelled"
            ),
            Why::RetriesFull { entries } => write!(
                f,
                "{entries} entries that are postponed or in backoff fill the memory for tracking, so no new one starts; send long waits as delayed messages, or raise the memory limit"
            ),
            Why::KeyQueuesFull { jobs, resting_keys } => write!(
                f,
                "{jobs} queued jobs, and {resting_keys} keys that still have to regain their key_rate, fill the memory for keys, so later jobs wait in the topic; add partitions on other shards, or raise the memory limit"
            ),
            Why::WorkersStopped { consumer } => write!(f, "pool {consumer:?} is stopped"),
            Why::JobRunning {
                position,
                age_ms,
                running,
                ..
            } => {
                write!(f, "{running} job(s) are running")?;
                if let Some(position) = position {
                    write!(f, ", and the oldest is entry {position}")?;
                }
                age_ms.map_or(Ok(()), |ms| write!(f, ", which started {ms} ms ago"))
            }
            Why::KeyBusy {
                hash,
                key,
                position,
                waiting,
                running,
                backing_off,
                own_concurrency,
            } => {
                write!(
                    f,
                    "{waiting} later job(s) {} wait for ",
                    with_key(*hash, key)
                )?;
                match position {
                    Some(at) => write!(
                        f,
                        "entry {at} ({running} running or ready, {backing_off} in backoff)"
                    ),
                    None => write!(f, "an earlier one ({running} running or ready)"),
                }?;
                own_concurrency.map_or(Ok(()), |it| write!(f, "; its concurrency is overridden to {it}"))
            }
            Why::KeyPaused { hash, key, waiting, left_ms, .. } => {
                write!(f, "{waiting} job(s) {} wait, because it is paused", with_key(*hash, key))?;
                left_ms.map_or(Ok(()), |it| write!(f, " for another {} s", it.div_ceil(1_000)))
            }
            Why::KeyRateLimited {
                hash,
                key,
                waiting,
                next_token_in_us,
                has_own_rate,
                ..
            } => write!(
                f,
                "{waiting} job(s) {} wait for its {}rate, which has its next token in {:.3} s",
                with_key(*hash, key),
                if *has_own_rate { "overridden " } else { "" },
                *next_token_in_us as f64 / 1e6
            ),
            Why::KeyQueued {
                hash, key, waiting, ..
            } => {
                write!(
                    f,
                    "{waiting} job(s) {} wait for their turn",
                    with_key(*hash, key)
                )
            }
            Why::BacklogHeld {
                consumer,
                unacked,
                idle,
            } => write!(
                f,
                "consumer {consumer:?} holds {unacked} messages while {idle} other consumer(s) are idle; \
                 a pool (open_shared) gives each message to a worker that is free"
            ),
            Why::DiskBehind { unsynced_bytes } => write!(
                f,
                "sends wait for the disk: {unsynced_bytes} bytes are not synced"
            ),
            Why::Seeking { .. } => f.write_str("a seek is not durable yet"),
            Why::LogPoisoned { error } => {
                write!(f, "the log has failed, open the engine again: {error}")
            }
            Why::MemoryFull {
                part,
                used_bytes,
                limit,
                held_by_topic,
                held_by_subscription,
            } => {
                f.write_str(match part {
                    MemoryPart::Backlog => {
                        "sends wait for memory: the backlog of memory topics takes"
                    }
                    MemoryPart::Queues => "sends wait for memory: the queues of producers take",
                    MemoryPart::Tracking => {
                        "new entries wait for acks: the tracking of unacked ones takes"
                    }
                    MemoryPart::Deliveries => {
                        "large entries wait for memory: unread deliveries take"
                    }
                })?;
                write!(f, " {used_bytes} of {limit} bytes")?;
                if let Some(topic) = held_by_topic {
                    write!(f, ", the most in topic {topic}")?;
                }
                if let Some(subscription) = held_by_subscription {
                    write!(f, ", which keeps them for subscription {subscription}")?;
                }
                Ok(())
            }
        }
    }
}

/// Names a consumer or a handler. Those of the library have no name unless they are given one.
fn named(kind: &str, name: &str) -> String {
    match name {
        "" => format!("the {kind}"),
        _ => format!("{kind} {}", name.escape_debug()),
    }
}

/// Names the key of some jobs. A key is the user's text, so it is quoted and escaped.
fn with_key(hash: u16, key: &Option<String>) -> String {
    match (key, hash) {
        (Some(key), _) => format!("with key {key:?}"),
        (None, 0) => "without a key".to_owned(),
        (None, _) => format!("with key hash {hash}"),
    }
}

/// A job that may have crashed the process. See [`Why::CrashRecovery`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SuspectJob {
    /// Topic name.
    pub topic: String,
    /// Subscription name.
    pub subscription: String,
    /// The position of its entry.
    #[serde(serialize_with = "as_text")]
    pub position: Option<Position>,
}

impl fmt::Display for SuspectJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.position {
            Some(at) => write!(f, "entry {at}")?,
            None => f.write_str("an entry")?,
        }
        let (subscription, topic) = (&self.subscription, &self.topic);
        write!(f, " of subscription {subscription:?} of topic {topic:?}")
    }
}

/// Serializes as `ledger:entry`.
fn as_text<S: Serializer>(position: &Option<Position>, serializer: S) -> Result<S::Ok, S::Error> {
    match position {
        Some(position) => serializer.collect_str(&position),
        None => serializer.serialize_none(),
    }
}

fn name_of(unit: Unit) -> &'static str {
    match unit {
        Unit::Messages => "messages",
        Unit::Bytes => "bytes",
    }
}

impl Now {
    /// Returns a reason that has applied since `mono_ns`.
    pub(crate) fn reason(self, mono_ns: u64, why: Why) -> Reason {
        Reason {
            since_unix_ms: self.wall_ms_at(mono_ns),
            consumer: None,
            why,
        }
    }
}
