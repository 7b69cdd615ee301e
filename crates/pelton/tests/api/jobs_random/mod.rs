//! Job queues and feeds on the partitions of a simulated two-shard engine, against a reference model.
//!
//! `PELTON_SIM_SEEDS=N` runs N seeds, and `PELTON_SIM_SEED=N` replays one.

mod feed;
mod ids;
mod killer;
mod model;
mod process;
mod scenario;
mod workers;

use crate::common::check_seeds;

#[test]
fn attempts_timeouts_ids_and_drops_follow_the_model() {
    check_seeds(scenario::run);
}

#[test]
fn only_the_job_that_kills_the_process_becomes_a_dead_letter() {
    check_seeds(|seed| killer::run(seed, false));
}

#[test]
fn a_pool_finds_the_job_that_kills_the_process_after_as_many_crashes() {
    check_seeds(|seed| killer::run(seed, true));
}
