//! Per-shard counters and HDR histograms, mergeable snapshots, and Prometheus output.
//!
//! Subscriptions keep their own rate limit counters; [`Throttled`] exports them.
//!
//! A shard owns one [`ShardMetrics`] and writes to it without atomics or locks; readers get
//! copies. Recording takes a few nanoseconds and allocates nothing. Each [`Histogram`] is an
//! [`hdrhistogram::Histogram`] of nanoseconds.
//!
//! There is no global registry and no clock: callers pass durations in nanoseconds. Compute rates
//! from two snapshots with [`ShardMetrics::since`].
#![forbid(unsafe_code)]

mod counter;
mod histogram;
mod recorder;
mod snapshot;
mod stage;
mod text;
mod throttled;
mod warning;

pub use hdrhistogram;

pub use counter::{Counter, Counters, Unit};
pub use histogram::{Histogram, MAX_NS, Summary};
pub use recorder::Recorder;
pub use snapshot::{Lapse, SHARD_DIGITS, ShardMetrics};
pub use stage::{Stage, StageRecorder, StageTimes, Stages};
pub use text::{Kind, Page, shard_page};
pub use throttled::{
    Field, THROTTLED_FAMILIES, Throttled, ThrottledRow, ThrottledSeries, throttled_page,
};
pub use warning::Warning;
