//! Statistics and metrics of an engine, its topics and its subscriptions.
//!
//! | Call | Returns | Use |
//! |---|---|---|
//! | [`Engine::metrics`] | [`EngineMetrics`] | Totals since the engine was opened, also in Prometheus format |
//! | [`Engine::topics`] | [`TopicSummary`] | A list of the topics |
//! | [`Topic::subscriptions`] | [`SubscriptionStats`] | The backlog and the consumers of a topic's subscriptions |
//! | [`Engine::memory`] | [`MemoryStats`] | Each shard's use of memory |
//! | [`Engine::storage_stats`] | [`StorageStats`] | Each shard's use of the disk |
//!
//! [`ShardMetrics`] has the [`Counters`] and the [`Histogram`]s of a shard. To find the cause of a stall, see [`diagnostics`].

// For the links in the documentation above.
#[cfg(doc)]
use crate::*;

pub use crate::engine::{EngineMetrics, PROMETHEUS_CONTENT_TYPE};

#[doc(inline)]
pub use pelton_shard::broker::{
    ConsumerStats, KeyStats, KeyedPoolStats, StorageStats, SubscriptionLatency, SubscriptionStats,
    Timestamps, TopicStats, TopicSummary, Waited, WriteCounts,
};
#[doc(inline)]
pub use pelton_shard::metrics::{
    Counter, Counters, Histogram, ShardMetrics, Stage, Stages, Summary, Throttled,
};
#[doc(inline)]
pub use pelton_shard::port::memory::MemoryStats;
