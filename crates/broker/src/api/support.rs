//! Which options of a subscription take effect on which consumers.

use crate::api::SubscriptionKind;

/// An option or a policy that some consumers do not honour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SubscribeOption {
    /// A limit that makes the subscription lossy.
    KeepNewest,
    /// Reading the compacted view.
    ReadCompacted,
    /// A time after which a delivery is nacked.
    AckTimeout,
    /// A consumer's own limit on attempts.
    Attempts,
    /// A consumer's own redelivery delays.
    RedeliveryBackoff,
    /// The key hashes that a consumer gets.
    KeyRanges,
    /// Moving a key without waiting for its acks.
    OutOfOrder,
    /// A consumer's precedence over others.
    PriorityLevel,
    /// Grants by the application.
    ManualPermits,
    /// The name [`crate::COMPACTION_SUBSCRIPTION`], which makes a durable subscription the view.
    ViewName,
    /// The action that `on_drop` sets for a dropped delivery.
    OnDrop,
    /// A first redelivery delay that is longer than the longest.
    LongFirstDelay,
    /// The delivery time or the deadline of a message.
    MessageTimes,
    /// Latency histograms for the subscription.
    LatencyHistograms,
}

/// The properties of a consumer that determine which options it supports.
#[derive(Clone, Copy, Debug)]
pub struct Subscriber {
    /// The type of the subscription.
    pub kind: SubscriptionKind,
    /// Whether the subscription is durable.
    pub is_durable: bool,
    /// False on a non-persistent topic.
    pub has_backlog: bool,
    /// Whether the consumer runs on the shard.
    pub is_handler: bool,
    /// Whether the consumer is an exactly-once stage.
    pub is_stage: bool,
    /// Whether the consumer is a pool.
    pub is_pool: bool,
}

/// A consumer's level of support for an option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    /// It takes effect.
    Honoured,
    /// It has no effect, and gets its [warning](SubscribeOption::warning). Released programs may set it.
    Warned,
    /// The consumer does not open, for this reason.
    Refused(&'static str),
}

impl SubscribeOption {
    /// Returns what the option does for a consumer.
    #[must_use]
    pub fn support(self, of: Subscriber) -> Support {
        use SubscriptionKind::{Exclusive, Failover, KeyShared, Shared};
        let is_honoured = match self {
            Self::KeepNewest if !of.has_backlog => {
                return Support::Refused(
                    "a non-persistent topic has no backlog for keep_newest; use a memory topic",
                );
            }
            Self::ReadCompacted if !of.has_backlog => {
                return Support::Refused(
                    "a non-persistent topic keeps no values for read_compacted; use a memory topic",
                );
            }
            Self::ReadCompacted if !of.kind.is_single() => {
                return Support::Refused(
                    "read_compacted needs an Exclusive or Failover subscription",
                );
            }
            Self::AckTimeout if !of.has_backlog => {
                return Support::Refused(
                    "a non-persistent topic redelivers nothing after an ack_timeout; use a memory topic",
                );
            }
            Self::Attempts if !of.has_backlog => {
                return Support::Refused(
                    "a non-persistent topic makes no further attempts; use a memory topic",
                );
            }
            Self::AckTimeout if of.is_handler => {
                return Support::Refused(
                    "a handler cannot have an ack_timeout, because its shard waits for it; use a consumer",
                );
            }
            Self::ManualPermits if of.is_pool => {
                return Support::Refused(
                    "a pool cannot have manual_permits; its workers take a message when they are free",
                );
            }
            Self::OutOfOrder if of.is_pool => {
                return Support::Refused(
                    "a pool cannot have allow_out_of_order_delivery; subscribe as Shared if order does not matter",
                );
            }
            Self::KeyRanges if of.is_pool => {
                return Support::Refused(
                    "a pool cannot have key_ranges, because any of its workers takes any key",
                );
            }
            Self::KeepNewest | Self::ReadCompacted | Self::AckTimeout | Self::Attempts => true,
            Self::RedeliveryBackoff | Self::MessageTimes => of.has_backlog,
            Self::LatencyHistograms => of.has_backlog,
            Self::LongFirstDelay => false,
            Self::KeyRanges => of.kind == KeyShared || (of.kind == Exclusive && !of.is_durable),
            Self::OutOfOrder => of.kind == KeyShared,
            Self::PriorityLevel => matches!(of.kind, Shared | Failover),
            Self::ManualPermits | Self::OnDrop => !of.is_handler && !of.is_stage,
            Self::ViewName => !of.is_durable,
        };
        match is_honoured {
            true => Support::Honoured,
            false => Support::Warned,
        }
    }

    /// Returns the name by which a program sets it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::KeepNewest => "keep_newest",
            Self::ReadCompacted => "read_compacted",
            Self::AckTimeout => "ack_timeout",
            Self::Attempts => "attempts",
            Self::RedeliveryBackoff | Self::LongFirstDelay => "redelivery_backoff",
            Self::KeyRanges => "key_ranges",
            Self::OutOfOrder => "allow_out_of_order_delivery",
            Self::PriorityLevel => "priority_level",
            Self::ManualPermits => "manual_permits",
            Self::ViewName => "subscription",
            Self::OnDrop => "on_drop",
            Self::MessageTimes => "deliver_at",
            Self::LatencyHistograms => "latency_histograms",
        }
    }

    /// Returns what a subscription does instead, with the remedy.
    #[must_use]
    pub fn warning(self) -> &'static str {
        match self {
            Self::KeepNewest | Self::ReadCompacted | Self::AckTimeout | Self::Attempts => {
                "ignores an option"
            }
            Self::RedeliveryBackoff => {
                "ignores redelivery_backoff, because a non-persistent topic redelivers nothing; use a \
                 memory topic"
            }
            Self::KeyRanges => {
                "ignores key_ranges; subscribe as KeyShared, or as Exclusive and non_durable"
            }
            Self::OutOfOrder => "ignores allow_out_of_order_delivery; subscribe as KeyShared",
            Self::PriorityLevel => "ignores priority_level; subscribe as Shared or Failover",
            Self::ManualPermits => {
                "ignores manual_permits for a handler or a stage; use a consumer"
            }
            Self::OnDrop => "ignores on_drop for a handler or a stage; use a consumer",
            Self::LongFirstDelay => {
                "has a backoff whose first delay is longer than its maximum, so it always waits for the \
                 maximum; swap the two arguments"
            }
            Self::MessageTimes => {
                "ignores the delivery times and deadlines of messages, because it is non-persistent; use a \
                 memory topic"
            }
            Self::LatencyHistograms => {
                "ignores latency_histograms, because a non-persistent topic has no acks to time; use a \
                 memory topic"
            }
            Self::ViewName => {
                "is taken for the topic's compacted view, so it cannot seek, and quotas and expiry ignore \
                 it; use another name"
            }
        }
    }
}
