//! `pelton serve` against raw sockets: hostile bytes, limits, floods, names that are in use, and its end.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "tests talk to a process of their own, and wait for it"
)]

#[path = "serve/acks.rs"]
mod acks;
#[path = "serve/attachments.rs"]
mod attachments;
#[path = "serve/cases.rs"]
mod cases;
#[path = "serve/chunks.rs"]
mod chunks;
#[path = "serve/client.rs"]
mod client;
#[path = "serve/driven.rs"]
mod driven;
#[path = "serve/faults.rs"]
mod faults;
#[path = "serve/hostile.rs"]
mod hostile;
#[path = "serve/limits.rs"]
mod limits;
#[path = "serve/moves.rs"]
mod moves;
#[path = "serve/names.rs"]
mod names;
#[path = "serve/order.rs"]
mod order;
#[path = "serve/policies.rs"]
mod policies;
#[path = "serve/rates.rs"]
mod rates;
#[path = "serve/security.rs"]
mod security;
#[path = "serve/sequences.rs"]
mod sequences;
#[path = "serve/server.rs"]
mod server;
#[path = "serve/starts.rs"]
mod starts;
#[path = "serve/stats.rs"]
mod stats;
#[path = "serve/topics.rs"]
mod topics;
#[path = "serve/turns.rs"]
mod turns;
