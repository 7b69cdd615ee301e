//! Per-shard counters and HDR histograms, mergeable snapshots, and Prometheus output.
//!
//! Subscriptions keep their own rate limit counters; [`Throttled`] exports them.
//!
//! A shard owns one [`ShardMetrics`] and writes to it without atomics or locks; a collector gets a
//! filled set by exchange, merges it and reads it. Recording takes a few nanoseconds and allocates
//! nothing.
//!
//! There is no global registry and no clock: callers pass durations in nanoseconds. Compute rates
//! from two snapshots with [`Counters::since`].
#![forbid(unsafe_code)]

mod counter;
mod histogram;
mod snapshot;
mod stage;
mod text;
mod throttled;

pub use counter::{Counter, Counters, Unit};
pub use histogram::{Histogram, MAX_NS, Summary};
pub use snapshot::{Lapse, SHARD_DIGITS, ShardMetrics};
pub use stage::{Stage, StageTimes, Stages};
pub use text::{Kind, Page, shard_page};
pub use throttled::{
    Field, THROTTLED_FAMILIES, Throttled, ThrottledRow, ThrottledSeries, throttled_page,
};
