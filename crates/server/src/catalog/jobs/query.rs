//! The queries from a topic's home to the shards that hold its partitions.

use serde::{Deserialize, Serialize};

/// A question about the partitions that a shard holds. Each answer is a list.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Query {
    /// The durable subscriptions of each partition below this number.
    Subscriptions(u32),
    /// The settings of subscriptions that all have in common.
    SubscriptionSettings,
    /// The reasons for which their limits forbid a new subscription of this name.
    SubscriptionRefusals(String),
    /// Whether this partition, or with `None` any, has a producer or has had a message.
    IsWritten(Option<i32>),
    /// Whether each is due for deletion.
    IsInactive,
    /// Fails if a client is attached behind the fence.
    CheckUnused,
    /// The targets of a skip to a publish time, or to the end.
    PlanSkip {
        subscriptions: Vec<String>,
        unix_ms: Option<u64>,
    },
}
