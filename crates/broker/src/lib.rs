//! The deterministic core of one shard: topics, subscriptions, cursors, dispatchers.
//!
//! It takes an [`Event`] and the time and gives [`Effect`]s; it never touches a file, socket, thread,
//! clock or random source, so the same core runs under the shard's turn loop and under a simulator.
//! Call [`Broker::handle`], then [`Broker::poll_effect`] until `None`; [`Event::Tick`] ends a turn.
//!
//! Read `event.rs` and `request.rs` first (the contract), then `broker.rs` (routes), then `dispatch.rs`.
#![forbid(unsafe_code)]

#[path = "api/event.rs"]
mod event;
#[path = "api/request.rs"]
mod request;

#[path = "topic/access.rs"]
mod access;
#[path = "api/ack_set.rs"]
mod ack_set;
mod acked_tail;
#[path = "subscription/acks.rs"]
mod acks;
mod activity;
mod alarms;
#[path = "broker/mod.rs"]
mod broker;
#[path = "broker/migration.rs"]
mod carry;
mod change;
#[path = "api/chunk_progress.rs"]
mod chunk_progress;
#[path = "subscription/chunks.rs"]
mod chunks;
mod copy;
mod damage;
mod dead_letter;
#[path = "subscription/dispatch.rs"]
mod dispatch;
mod election;
mod entry_format;
#[path = "topic/expiry.rs"]
mod expiry;
#[path = "subscription/explain.rs"]
mod explain;
#[path = "subscription/fetch.rs"]
mod fetch;
mod holds;
#[path = "subscription/key_shared.rs"]
mod keyed;
pub mod keys;
#[path = "rate_limit/shared.rs"]
mod leases;
mod letters;
#[path = "rate_limit/mod.rs"]
mod limits;
#[path = "topic/load.rs"]
mod load;
#[path = "api/records.rs"]
mod meta;
#[path = "api/name.rs"]
mod name;
mod non_durable;
#[path = "subscription/non_persistent.rs"]
mod non_persistent;
mod operate;
#[path = "api/policy.rs"]
mod policy;
#[path = "topic/publish.rs"]
mod producers;
#[path = "api/properties.rs"]
mod properties;
#[path = "topic/quota.rs"]
mod quota;
#[path = "topic/receipts.rs"]
mod receipts;
#[path = "subscription/redelivery.rs"]
mod redelivery;
#[path = "topic/refusals.rs"]
mod refusals;
#[path = "subscription/replay.rs"]
mod replay;
#[path = "topic/retention.rs"]
mod retention;
#[path = "selector/rotation.rs"]
mod rotation;
mod scan;
#[path = "subscription/seek.rs"]
mod seek;
#[path = "selector/mod.rs"]
mod selector;
#[path = "subscription/stages.rs"]
mod stages;
#[path = "api/stats.rs"]
mod stats;
#[path = "subscription/mod.rs"]
mod subscription;
mod tally;
mod terminate;
mod throttled;
#[path = "topic/time_index.rs"]
mod time_index;
#[path = "scheduler/due_queue.rs"]
mod timers;
mod times;
#[path = "topic/mod.rs"]
mod topic;
mod unacked;
mod unreadable;
#[path = "subscription/waits.rs"]
mod waits;
mod watchdog;
mod whole;
#[path = "api/reason.rs"]
mod why;
#[path = "subscription/window.rs"]
mod window;

#[cfg(test)]
mod tests;

pub use pelton_flow as flow;
pub use pelton_storage as storage;

pub use ack_set::AckSet;
pub use broker::{Broker, Options};
pub use carry::{CarriedTopic, Leaves, Stays};
pub use chunk_progress::RecentChunks;
pub use copy::{CopyEnd, CopyHead, CopyId, ToCopy};
pub use dead_letter::Letter;
pub use entry_format::{EntryFormat, PublishTimeFn};
pub use event::*;
pub use leases::LimitNews;
pub use load::{HotTopic, TopicLoad};
pub use meta::{RestoreError, SubscriptionRecord, TOPIC_PREFIX, TopicRecord};
pub use name::check_name;
pub use operate::FoundTopic;
pub use policy::{
    BacklogPolicy, BacklogQuota, Backoff, DeadLetter, DeadlineAction, Policy, Retention,
};
pub use producers::producer_number;
pub use properties::{Properties, push_property};
pub use request::*;
pub use stats::{
    BrokerStats, ConsumerStats, KeyStats, SubscriptionStats, Timestamps, Tokens, TopicStats,
};
pub use waits::Waited;
pub use watchdog::Faults;
pub use whole::Whole;
pub use why::{CapScope, Explanation, PausedBy, Reason, Why};
