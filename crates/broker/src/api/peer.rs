//! Messages between the cores of different shards.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use pelton_flow::{Allotment, AllotmentRequest, DispatchRate, Limits, Refund, ScopeKind, Unit};
use pelton_storage::{Durability, Encoding};

use super::{AckSet, LetterSource, Properties, push_property};

/// Dead letters of one subscription, which travel to their topic together and share a reply.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Letters {
    /// The dead-letter topic, created if necessary.
    pub topic: String,
    /// Present if `topic` is the default name for this source, which then has to own it. If another does,
    /// the reply is that no letter was stored.
    pub required_owner: Option<LetterSource>,
    /// The source topic's durability, used if the topic is created.
    pub durability: Durability,
    /// A subscription created at the earliest position before the append, so that the letters are
    /// retained.
    pub initial_subscription: String,
    /// Absent if they come from another engine.
    pub source: Option<SourceGate>,
    /// The letters in their order. There is at least one.
    pub all: Vec<Letter>,
    /// How many of them were appended before the others had to wait for the log.
    pub appended: usize,
}

/// A copy of an entry for a dead-letter topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Letter {
    /// Messages in `body`, including those that [`ACK_SET_PROPERTY`] shows to be acked.
    pub messages: u32,
    /// Hash of the entry's key, 0 without one.
    pub key_hash: u32,
    /// The entry's properties, plus its origin and the reason. See [`crate::Properties`].
    pub properties: Vec<u8>,
    /// The original body.
    pub body: Vec<u8>,
    /// The format of `body`.
    pub encoding: Encoding,
}

/// Lets the shard of a dead-letter topic make a subscription's topic refuse sends, while too many of its
/// letters are unread.
#[derive(Clone, Debug, Default)]
pub struct SourceGate(Arc<AtomicBool>);

impl SourceGate {
    pub(crate) fn is_closed(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn set_closed(&self, is_closed: bool) {
        self.0.store(is_closed, Ordering::Relaxed);
    }

    /// Returns false if this is the last reference.
    pub(crate) fn has_source(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

impl PartialEq for SourceGate {
    fn eq(&self, other: &SourceGate) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for SourceGate {}

/// The property of a letter that lists the unacked messages of its batch, if others are acked. A
/// thinned batch of a compacted view lists the messages that it still has in the same way. The
/// value is the words of an [`AckSet`] in hexadecimal, separated by commas.
pub const ACK_SET_PROPERTY: &str = "PELTON_ACK_SET";

/// The property of a dead letter that has the first 1,024 bytes of its job's last error.
///
/// The error is kept in memory until the letter is stored, so a restart in between loses it.
///
/// A subscription keeps up to 16 MiB of errors, and beyond 1 MiB only those of last attempts. All
/// added properties are left out, with the warning `origin_dropped`, if the entry fills the largest
/// buffer of a memory topic.
pub const ERROR_PROPERTY: &str = "PELTON_ERROR";

/// The failed deliveries of a dead letter, unless they are one more than its redelivery count.
pub const ATTEMPTS_PROPERTY: &str = "PELTON_ATTEMPTS";

/// The longest value of an [`ERROR_PROPERTY`].
pub const ERROR_BYTES_MAX: usize = 1 << 10;

impl AckSet {
    /// Reads the [`ACK_SET_PROPERTY`] of an entry with this many messages.
    #[must_use]
    pub fn of_letter(messages: u32, properties: &[u8]) -> Option<AckSet> {
        let words = Properties::of(properties).get(ACK_SET_PROPERTY)?.split(',');
        let words = words.map(|word| u64::from_str_radix(word, 16).ok());
        Some(AckSet::of(messages, &words.collect::<Option<Vec<_>>>()?))
    }

    /// Appends the set as an [`ACK_SET_PROPERTY`].
    pub fn push_to(&self, properties: &mut Vec<u8>) {
        let words = Vec::from_iter(self.words().iter().map(|word| format!("{word:016x}")));
        push_property(properties, ACK_SET_PROPERTY, &words.join(","));
    }
}

/// A message between shards about a limit, delivered in order. Without a [`LimitKey`] it refers to
/// the engine's limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LimitMessage {
    /// From shard 0: the engine's new rate.
    Rate(DispatchRate),
    /// To shard 0: the strictest rate of the sender's partitions, or `None` if it has none left.
    Parts(Arc<LimitKey>, Option<Box<Limits>>),
    /// To shard 0: the token level of a partition that previously had its own bucket.
    Level(Arc<LimitKey>, Unit, i64),
    /// To shard 0: requests or returns tokens.
    AllotmentRequest(Option<Arc<LimitKey>>, Unit, AllotmentRequest),
    /// From shard 0: the reply to `AllotmentRequest`.
    Allotment(Option<Arc<LimitKey>>, Unit, Allotment),
    /// To shard 0: the tokens of jobs that a pool was offered and never started.
    Refund(Option<Arc<LimitKey>>, Refund),
    /// To all other shards: the sender's share of the engine's unacked messages.
    Unacked(i64),
}

/// Identifies a rate limit shared by all partitions of a topic.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LimitKey {
    /// The topic name without `-partition-N`.
    topic: Box<str>,
    /// `None` for the limit on all subscriptions together.
    subscription: Option<Box<str>>,
}

impl LimitKey {
    pub(crate) fn new(topic: &str, subscription: Option<&str>) -> Self {
        Self {
            topic: topic.into(),
            subscription: subscription.map(Box::from),
        }
    }

    pub(crate) fn kind(&self) -> ScopeKind {
        match self.subscription {
            Some(_) => ScopeKind::Subscription,
            None => ScopeKind::Topic,
        }
    }
}
