//! Finding out why an engine is stalled, slow or unhealthy.
//!
//! | Question | Call | Returns |
//! |---|---|---|
//! | Why does a consumer receive nothing? | [`Engine::explain`] | [`Explanation`] |
//! | Has a shard or its disk failed? | [`Engine::health`] | [`ShardHealth`] |
//! | What did the shards do during a latency spike? | [`Engine::trace`] | [`Trace`] |
//! | Which messages were slow, and why? | [`Trace::slow_messages`] | [`SlowMessage`] |
//! | Do a topic's messages bypass the shard, and if not, why? | [`Engine::explain_fast_path`] | [`FastPath`] |
//! | Is this host set up well? | [`host_report`] | [`HostReport`] |
//!
//! With [`Builder::control`], the `pelton` command asks such questions from a terminal.
//!
//! # Warnings
//!
//! The engine counts likely mistakes in its [metrics](Engine::metrics), and logs each through
//! `tracing` at most once a minute per topic or subscription.
//!
//! | Warning | Remedy |
//! |---|---|
//! | [`Warning::NewestDropped`], [`Warning::ViewFull`] | [`Builder::memory_backlog_bytes`] |
//! | [`Warning::WaitCycle`] | [`Job::send_follow_up`](workers::Job::send_follow_up), or remove the limit of one topic that [`Why::WaitCycle`] names |
//! | [`Warning::StaleAck`] | [`Write::ack`] |
//!
//! The other kinds of [`Warning`] are rare, and their log lines give the remedy.

// For the links in the documentation above.
#[cfg(doc)]
use crate::*;

pub use crate::engine::ControlSocket;
#[doc(inline)]
pub use pelton_shard::broker::flow::{ScopeKind as LimitScope, Unit as LimitUnit};
#[doc(inline)]
pub use pelton_shard::broker::{
    CapScope, Explanation, FastPath, MemoryPart, Obstacle, PausedBy, Reason, ReceiveFallback,
    SendFallback, SlowMessage, SubscriptionPath, SuspectJob, Why,
};
#[doc(inline)]
pub use pelton_shard::metrics::Warning;
#[doc(inline)]
pub use pelton_shard::{
    Activity, DiskOperation, Fact, FactVerdict, FailureKind, HostReport, ShardHealth, Span, Trace,
    Unhealthy, host_report,
};
