//! All features at once on a simulated two-shard engine, with small limits, crashes and clock steps.
//!
//! The other seeded tests follow a few features with an exact model. This one lets each topic draw its
//! features independently, so that they meet in combinations that nobody has thought of, and checks what
//! holds in all of them:
//!
//! - **Progress.** No shard fails, and every request is answered. While the consumers pause, a send
//!   waits only if a lossless subscription can end the wait, and `explain` names it. Once they resume,
//!   every send, write and job ends. Producers that compete for room share it.
//! - **Safety.** A lossless subscription gets every stored message, a lossy one gets the newest, and a
//!   compacted view has the last value of each key and no other. Only a job that the program has received
//!   uses an attempt, and only its own subscription gets a returned dead letter.
//!
//! A new feature joins as a field in `plan.rs`, or as a step in `scenario.rs`.
//!
//! `PELTON_SIM_SEEDS=N` runs N seeds, and `PELTON_SIM_SEED=N` replays one.

mod ledger;
mod peek;
mod plan;
mod process;
mod scenario;
mod workers;

use crate::common::check_seeds;

#[test]
fn every_send_and_job_ends_or_waits_for_the_program() {
    check_seeds(scenario::run);
}
