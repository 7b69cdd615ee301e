//! Tests of the library's public API.
#![expect(
    clippy::disallowed_methods,
    reason = "tests start threads of their own"
)]

mod common;
mod fixture;
#[path = "../../../../tests/skip.rs"]
mod skip;

mod async_sends;
mod asynchronous;
mod backup;
mod balance;
mod batches;
mod claims;
mod cpus;
mod dead_letters;
mod delays_and_expiry;
mod driven;
mod durable;
mod errors;
mod event_loop;
mod explain;
mod flight_recorder;
mod footprint;
mod forwarding;
mod handlers;
mod lone_messages;
mod many_topics;
mod memory;
mod messages;
mod monitoring;
mod moves;
mod moves_random;
mod moves_staged;
mod names;
mod partitions;
mod partitions_added;
mod partitions_async;
mod partitions_deleted;
mod permits;
mod policies;
mod positions;
mod producer_names;
mod producers;
mod rates;
mod redelivery;
mod reopening;
mod requests;
mod retention;
mod rewinds;
mod select;
mod shared_producers;
mod shared_tail;
mod shrink;
mod shutdown;
mod simulated;
mod stages;
mod stages_random;
mod stalled_consumers;
mod subscription_types;
mod warnings;
mod yielding;
