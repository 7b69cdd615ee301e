//! Deterministic simulation of the broker.
//!
//! Real brokers run on one thread with a fake clock, faulty disks and misbehaving clients, and may
//! crash at any step. A run is a list of steps generated from a seed. After each step, a model that
//! sees only the broker's inputs and outputs checks for a [`Violation`]. A [`Failure`] prints the
//! command that reproduces it, and [`Failure::shrink`] minimizes its steps.
//!
//! Six scenarios interpret the same steps:
//!
//! - [`run_seed`]: dispatch, acks, metadata changes and recovery.
//! - [`run_times`]: delayed delivery, expiry and dead letters, with a looser model of ordering.
//! - [`run_moves`]: migration of a topic between shards.
//! - [`run_packs`]: collection, the paged index, and migration of packed topics.
//! - [`run_tails`]: direct appends to a memory topic, and read leases under every kind of limit.
//! - [`run_stored_tails`]: the same on a durable topic, with watermarks, mapped tails and crashes.
//!
//! To simulate a new operation, add a variant in `steps`, execute it in `scenario`, translate it
//! for the broker in `driver`, and describe its expected result in `model`.
#![forbid(unsafe_code)]

mod check;
mod client;
mod driver;
mod model;
mod run;
mod scenario;
mod shrink;
mod steps;

pub use check::Violation;
pub use run::{
    Failure, run_bytes, run_moves, run_packs, run_seed, run_stored_tails, run_tails, run_times,
};
pub use scenario::Totals;
