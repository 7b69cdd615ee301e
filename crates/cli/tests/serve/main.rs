//! `pelton serve` and the embedded server over real sockets.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "tests talk to a process of their own, and wait for it"
)]

mod acks;
mod admin;
mod attachments;
mod backup;
mod bench;
#[path = "../../../../tests/block_segments.rs"]
mod block_segments;
mod chunks;
mod command_fields;
mod commands;
mod compaction;
mod compat;
mod connections;
mod conversion;
mod cpus;
mod deduplication;
mod descriptors;
mod driven_shard;
mod embedded;
mod end_to_end;
#[path = "../../../../tests/failed.rs"]
mod failed;
mod failure_reports;
#[path = "../../../../tests/first_message.rs"]
mod first_message;
mod library_compaction;
mod limits;
mod malformed_input;
mod memory;
mod metadata;
mod moves;
mod name_conflicts;
mod overview;
mod pipelining;
mod policies;
mod port_mapping;
mod rate_limits;
mod receipts;
mod reply_priority;
mod returns;
mod scrapes;
mod security;
mod seeks;
mod shared_catalog;
mod shutdown;
#[path = "../../../../tests/skip.rs"]
mod skip;
#[path = "../../../../tests/snapshot.rs"]
mod snapshot;
#[path = "../../../../tests/spooling.rs"]
mod spooling;
mod startup;
mod stats;
mod termination;
mod topics;
#[path = "../../../../tests/volume.rs"]
mod volume;
mod warnings;
mod watchers;
