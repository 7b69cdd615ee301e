//! Tests of the library's public API.
#![expect(
    clippy::disallowed_methods,
    reason = "tests start threads of their own"
)]

mod ack_timeouts;
mod atomic;
mod attempts;
#[path = "../../../../tests/block_segments.rs"]
mod block_segments;
mod cancel;
mod common;
#[path = "../../../../tests/failed.rs"]
mod failed;
#[path = "../../../../tests/first_message.rs"]
mod first_message;
mod fixture;
mod letters_by_source;
mod lossy;
mod lowered_limits;
#[path = "../../../../tests/mappable.rs"]
mod mappable;
mod message_ids;
mod message_loops;
#[path = "../../../../tests/skip.rs"]
mod skip;
#[path = "../../../../tests/snapshot.rs"]
mod snapshot;
#[path = "../../../../tests/volume.rs"]
mod volume;

mod async_sends;
mod asynchronous;
mod backup;
mod balance;
mod batches;
mod bursts;
mod claims;
mod clock_steps;
mod compaction;
mod copy_before_ack;
mod cpus;
mod crash_search;
mod credit;
mod dead_letters;
mod defaults;
mod delays_and_expiry;
mod driven;
mod durable;
mod engine_clones;
mod errors;
mod event_loop;
mod explain;
mod fair_pools;
mod fast_path;
mod flight_recorder;
mod footprint;
mod forwarding;
mod handlers;
mod held_syncs;
mod large_messages;
mod latency;
mod lease_terms;
mod log_room;
mod lone_messages;
mod many_threads;
mod many_topics;
mod mapped_tail;
mod memory;
mod messages;
mod monitoring;
mod moved_files;
mod moves;
mod moves_staged;
mod names;
mod partitions;
mod partitions_added;
mod partitions_alike;
mod partitions_async;
mod partitions_deleted;
mod partitions_operated;
mod permits;
mod policies;
mod pool_refunds;
mod pool_watermark;
mod pools;
mod positions;
mod precedence;
mod prefetched_jobs;
mod producer_names;
mod producers;
mod rates;
mod redelivery;
mod reopening;
mod replays;
mod requests;
mod reserves;
mod retention;
mod returns;
mod rewinds;
mod rig;
mod select;
mod send_forms;
mod senders;
mod series;
mod shared_tail;
mod shedding;
mod shrink;
mod shutdown;
mod silent_losses;
mod simulated;
mod slow_jobs;
#[path = "../../../../tests/spooling.rs"]
mod spooling;
mod spools;
mod spools_offline;
mod spools_operated;
mod stages;
mod stages_memory;
mod stalled_consumers;
mod stalls;
mod stops;
mod stress_random;
mod subscription_latency;
mod subscription_types;
mod turn_quota;
mod unchanged_settings;
mod view_memory;
mod waits;
mod warnings;
mod watermark;
mod workers;
mod yielding;
