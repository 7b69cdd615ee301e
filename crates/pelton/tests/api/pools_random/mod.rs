//! Pools on a simulated two-shard engine, compared with a model at each receive.
//!
//! The workers are tasks, which are polled only when they are woken. So a lost wake-up shows as a worker
//! that sleeps beside a job. The search for a job that crashes the process is tested in `jobs_random`.
//!
//! `PELTON_SIM_SEEDS=N` runs N seeds, and `PELTON_SIM_SEED=N` replays one.

mod kills;
mod model;
mod plan;
mod process;
mod scenario;
mod worker;

use self::plan::Plan;
use crate::common::check_seeds;

#[test]
fn every_receive_follows_the_model_and_no_worker_sleeps_beside_a_job() {
    check_seeds(|seed| (0..3).for_each(|it| scenario::run(3 * seed + it, Plan::draw)));
}

#[test]
fn every_receive_follows_the_model_while_leases_come_and_go() {
    check_seeds(|seed| scenario::run(seed, Plan::draw_for_leases));
}

/// There are 50 jobs for each kill, and `PELTON_POOL_KILLS` sets the kills of a seed.
#[test]
fn keyed_jobs_keep_their_order_through_failures_timeouts_and_kills() {
    check_seeds(|seed| {
        let kills = std::env::var("PELTON_POOL_KILLS").map_or(4, |it| it.parse().unwrap());
        kills::run(seed, kills);
    });
}
