//! Instruction counts of the hot path, checked against `baseline.rs`.
//!
//! Counts ignore cache contention and kernel time, but are reproducible under load and can
//! therefore gate CI. Creating a benchmark's input and dropping its result are not counted.
#![expect(unreachable_pub, reason = "triggered by gungraun's macros")]

mod baseline;
#[path = "../disk.rs"]
mod disk;
mod dispatch;
mod engine;
mod growth;
mod histogram;
#[path = "../latencies.rs"]
mod latencies;
mod limits;
mod rings;
mod storage;
mod wire;
#[path = "../world.rs"]
mod world;

use gungraun::prelude::*;

use crate::{
    dispatch::dispatch_group, engine::engine_group, growth::growth_group,
    histogram::histogram_group, limits::limit_group, rings::ring_group, storage::storage_group,
    wire::wire_group,
};

main!(
    library_benchmark_groups = [
        ring_group,
        dispatch_group,
        engine_group,
        growth_group,
        histogram_group,
        limit_group,
        storage_group,
        wire_group
    ]
);
