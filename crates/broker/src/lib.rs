//! The deterministic core of one shard: topics, subscriptions, cursors, dispatchers.
//!
//! It takes an [`Event`] and the time and gives [`Effect`]s; it never touches a file, socket, thread,
//! clock or random source, so the same core runs under the shard's turn loop and under a simulator.
//! Call [`Broker::handle`], then [`Broker::poll_effect`] until `None`; [`Event::Tick`] ends a turn.
//!
//! Read `event.rs` and `request.rs` first (the contract), then `broker.rs` (routes), then `dispatch.rs`.
#![forbid(unsafe_code)]

mod event;
mod request;

mod access;
mod ack_set;
mod acked_tail;
mod acks;
mod activity;
mod alarms;
mod broker;
mod carry;
mod change;
mod chunk_progress;
mod chunks;
mod copy;
mod damage;
mod dead_letter;
mod dispatch;
mod election;
mod entry_format;
mod expiry;
mod explain;
mod fetch;
mod holds;
mod keyed;
pub mod keys;
mod leases;
mod letters;
mod limits;
mod load;
mod meta;
mod name;
mod non_durable;
mod non_persistent;
mod operate;
mod policy;
mod producers;
mod properties;
mod quota;
mod receipts;
mod redelivery;
mod refusals;
mod replay;
mod retention;
mod rotation;
mod scan;
mod seek;
mod selector;
mod stages;
mod stats;
mod subscription;
mod tally;
mod terminate;
mod throttled;
mod time_index;
mod timers;
mod times;
mod topic;
mod unacked;
mod unreadable;
mod waits;
mod watchdog;
mod whole;
mod why;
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
