//! The deterministic core of one shard: topics, subscriptions, cursors and dispatch.
//!
//! The core does no I/O and reads no clock or random source, so the same code runs in the shard's
//! event loop and in the simulator. Pass each [`Event`] to [`Broker::handle`], then call
//! [`Broker::poll_effect`] until it returns `None`. [`Event::Tick`] ends a turn.
//!
//! Each module imports only from the rows below its own:
//!
//! | module | owns |
//! |---|---|
//! | `broker` | event routing, and requests that span several parts |
//! | `rebuild` | the metadata that matches a set of logs, for repair |
//! | `watchdog`, `scan` | detection of stuck subscriptions; requests that read entry bodies |
//! | `rate_limit`, `unacked_limit` | limits shared by subscriptions and shards |
//! | `topic` | producers, publishing, retention, backlog quota, expiry |
//! | `subscription` | cursor, acks, redelivery, delayed delivery, dispatch, seeks |
//! | `metadata`, `selector`, `warning` | metadata transactions; the choice of the next consumer; likely mistakes |
//! | `context` | the log, clock and output queues that the parts above work with |
//! | `consumer`, `dead_letter`, `id_room`, `metrics` | permits; the dead-letter outbox; the room for message ids; shard counters |
//! | `scheduler`, `ids` | work lists and timers; typed indices |
//! | [`fake`] | the in-memory metadata store of simulations and tests |
//! | `api` | events, requests, policies and statistics |
//! | [`probes`] | USDT probes, with the feature `usdt` |
//! | [`keys`] | Key_Shared hash ownership and ordering; the fair queue of keyed pools, and the overrides of their keys |
//! | `pause` | the pause of a subscription or a key |
#![forbid(unsafe_code)]

mod api;
mod broker;
mod consumer;
mod context;
mod dead_letter;
mod deferred_acks;
pub mod fake;
mod id_room;
mod ids;
mod isolation;
pub mod keys;
mod metadata;
mod metrics;
mod pause;
pub mod probes;
mod rate_limit;
mod rebuild;
mod sampling;
mod scan;
mod scheduler;
mod selector;
mod subscription;
mod topic;
mod tracking;
mod unacked_limit;
mod unread_letters;
mod update;
mod warning;
mod watchdog;

#[cfg(test)]
mod tests;

pub use pelton_flow as flow;
pub use pelton_storage as storage;

pub use api::*;
pub use broker::{Broker, DetachedTopic, QueueWait};
pub use isolation::Isolation;
pub use metadata::LostSubscription;
pub use rebuild::RebuiltMetadata;
pub use sampling::Sampler;
pub use topic::{HotTopic, TopicLoad};
pub use watchdog::Faults;
