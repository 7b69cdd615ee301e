//! `pelton serve` against raw sockets: hostile bytes, limits, floods, names that are in use, and its end.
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
mod chunks;
mod client;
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
mod failure_reports;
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
mod scrapes;
mod security;
mod seeks;
mod server;
mod shared_catalog;
mod shutdown;
#[path = "../../../../tests/skip.rs"]
mod skip;
mod startup;
mod stats;
mod termination;
mod topics;
mod watchers;

/// The binary under test. `PELTON` selects another build, such as an earlier release.
fn binary() -> &'static str {
    static OTHER: std::sync::LazyLock<Option<String>> =
        std::sync::LazyLock::new(|| std::env::var("PELTON").ok());
    OTHER.as_deref().unwrap_or(env!("CARGO_BIN_EXE_pelton"))
}
