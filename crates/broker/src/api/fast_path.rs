//! Whether sends and receives bypass the shard, and if not, why.

use std::fmt;

use pelton_metrics::Counter;
use serde::{Serialize, Serializer};

/// Whether a topic's messages go from senders to receivers without the shard.
///
/// It describes one instant. A cause that lasts for a few messages is rarely seen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct FastPath {
    /// The topic's name.
    pub topic: String,
    /// Why sends go through the shard, or `None` if they bypass it.
    pub send_fallback: Option<SendFallback>,
    /// One per subscription.
    pub subscriptions: Vec<SubscriptionPath>,
}

/// Whether a subscription's consumers take their messages without the shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct SubscriptionPath {
    /// The subscription's name.
    pub name: String,
    /// Why the shard dispatches its messages, or `None` if its consumers take them.
    pub receive_fallback: Option<ReceiveFallback>,
}

impl FastPath {
    /// Returns the path of the subscription with this name.
    #[must_use]
    pub fn subscription(&self, name: &str) -> Option<&SubscriptionPath> {
        self.subscriptions.iter().find(|it| it.name == name)
    }
}

impl fmt::Display for FastPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.send_fallback {
            None => write!(f, "{:?}: sends are on the fast path", self.topic)?,
            Some(why) => write!(f, "{:?}: sends go through the shard: {why}", self.topic)?,
        }
        for sub in &self.subscriptions {
            match sub.receive_fallback {
                None => write!(f, "\n  {:?}: receives are on the fast path", sub.name)?,
                Some(why) => write!(
                    f,
                    "\n  {:?}: receives go through the shard: {why}",
                    sub.name
                )?,
            }
        }
        Ok(())
    }
}

/// Defines an enum of causes. Each has a name for metrics and JSON, and a text that is both its
/// documentation and its `Display`.
macro_rules! fallbacks {
    ($(#[$doc:meta])* $type:ident { $($variant:ident = $name:literal $text:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum $type {
            $(#[doc = concat!("`", $name, "`: ", $text, ".")] $variant,)+
        }

        impl $type {
            /// Returns its name in JSON and in the `fallback` label of metrics.
            #[must_use]
            pub fn name(self) -> &'static str {
                [$($name),+][self as usize]
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str([$($text),+][*self as usize])
            }
        }

        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(self.name())
            }
        }
    };
}

fallbacks! {
    /// Why the sends to a topic go through the shard instead of straight into its shared tail.
    ///
    /// A durable topic is busy from about its 32nd message until a pause of one second. A shard has
    /// room for up to 64 such topics, and more if 32 of their messages share a write.
    ///
    /// `entry` also covers outputs from a durable topic to a `Written` one, and its 16 KiB include
    /// the header. On an idle topic, the entry can be old. A duplicate interrupts only its own
    /// producer, and is not counted.
    SendFallback {
        Durability = "durability"
            "a durable topic without a mapped tail has a fast path only while it is busy with plain messages, \
             and a non-persistent one has none",
        Disabled = "disabled"
            "the engine runs in an event loop of the program or in a cluster, or is stopping",
        Access = "access"
            "the topic is terminated or moving, or has a producer that is fenced or stopped",
        Limit = "limit"
            "the backlog is near its quota",
        Entry = "entry"
            "a recent entry was above 16 KiB, delayed, held, refused, a duplicate, the first with a \
             deadline, a dead letter, an exactly-once output or from a Pulsar client, or had an id that \
             only the shard could check",
        Sequence = "sequence"
            "the shard compares the sequence ids, because they do not rise or their producer has no \
             name of its own",
        Memory = "memory"
            "the shard is short of memory or, for a durable topic, of free blocks or log space",
        Pending = "pending"
            "nothing prevents the fast path, and one of the next 256 sends starts it",
        Blocks = "blocks"
            "the shard has not replaced the used blocks in time, or has not answered a request that the \
             sends follow",
        Request = "request" "a request has changed the topic, such as a new policy or a move",
    }
}

fallbacks! {
    /// Why the shard dispatches a subscription's entries instead of letting its consumers take them.
    ///
    /// Receives can use the fast path only under these conditions:
    ///
    /// - The subscription is durable or lossy, and no consumer is a handler or a reader.
    /// - A topic has at most 32 consumers on the fast path, over all its subscriptions.
    /// - A KeyShared subscription has at most 8 consumers. A Shared one has at most 16, of which at
    ///   most 8 have the highest priority.
    /// - If a Shared subscription has several consumers, each has at least 16 permits. A window
    ///   below 32 often leaves fewer.
    /// - A pool is its subscription's only consumer, and has no rate limit.
    /// - No rate limit is relative to the publish rate, is shared by shards or partitions, or
    ///   exempts consumers that have caught up.
    ReceiveFallback {
        Sends = "sends"
            "the topic's sends go through the shard",
        Consumer = "consumer"
            "the subscription has no consumer, more than 8, a handler, a reader or a Pulsar client, or a \
             pool beside other consumers, or 32 other consumers of the topic are on the fast path",
        Order = "order"
            "something else comes first: a backlog, a redelivery, a seek, a change of the active \
             consumer, or a key that drains or has no owner",
        Limit = "limit"
            "the subscription is paused, is near a limit, has several Shared consumers with few \
             permits, has a pool and a rate, or has a rate that is relative, is shared by shards or \
             partitions, or exempts caught-up consumers",
        Pending = "pending"
            "the fast path has ended early several times or for an atomic write, and is tried again \
             within 256 deliveries",
        Request = "request"
            "a request has changed the subscription, or has had its waiting messages dispatched",
        Stalled = "stalled" "a consumer has left its messages waiting for 100 ms",
        KeyedPool = "keyed_pool" "the subscription has a keyed pool, whose next job the shard chooses",
        Expiry = "expiry"
            "the subscription has a pool, and its topic has a TTL or a maximum delivery lag, or gets \
             messages with deadlines",
    }
}

/// The counter of each cause that ends the fast path of sends.
pub const SEND_FALLBACK_COUNTERS: [(SendFallback, Counter); 5] = [
    (SendFallback::Blocks, Counter::SendFallbackBlocks),
    (SendFallback::Entry, Counter::SendFallbackEntry),
    (SendFallback::Request, Counter::SendFallbackRequest),
    (SendFallback::Limit, Counter::SendFallbackLimit),
    (SendFallback::Memory, Counter::SendFallbackMemory),
];

/// The counter of each cause that ends the fast path of receives alone.
pub const RECEIVE_FALLBACK_COUNTERS: [(ReceiveFallback, Counter); 5] = [
    (ReceiveFallback::Request, Counter::ReceiveFallbackRequest),
    (ReceiveFallback::Stalled, Counter::ReceiveFallbackStalled),
    (ReceiveFallback::Order, Counter::ReceiveFallbackOrder),
    (ReceiveFallback::Limit, Counter::ReceiveFallbackLimit),
    (ReceiveFallback::Consumer, Counter::ReceiveFallbackConsumer),
];
