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
mod cases;
mod chunks;
mod client;
mod commands;
mod compaction;
mod compat;
mod conversion;
mod cpus;
mod descriptors;
mod driven;
mod embedded;
mod end_to_end;
mod failures;
mod faults;
mod fields;
mod hostile;
mod limits;
mod memory;
mod metadata;
mod moves;
mod names;
mod one_catalog;
mod order;
mod overtaking;
mod overview;
mod policies;
mod port_mapping;
mod rates;
mod receipts;
mod scrapes;
mod security;
mod seeks;
mod sequences;
mod server;
#[path = "../../../../tests/skip.rs"]
mod skip;
mod starts;
mod stats;
mod termination;
mod topics;
mod turns;
mod watchers;
mod workloads;

/// The binary under test. `PELTON` selects another build, such as an earlier release.
fn binary() -> &'static str {
    static OTHER: std::sync::LazyLock<Option<String>> =
        std::sync::LazyLock::new(|| std::env::var("PELTON").ok());
    OTHER.as_deref().unwrap_or(env!("CARGO_BIN_EXE_pelton"))
}
