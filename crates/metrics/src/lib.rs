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

#[doc(hidden)]
pub use counter::ShardCounter;
pub use counter::{Counter, Counters, Unit};
pub use histogram::{Histogram, MAX_NS, Summary};
pub use snapshot::{Lapse, SHARD_DIGITS, ShardMetrics};
pub use stage::{Stage, StageTimes, Stages};
pub use throttled::{Field, Throttled};
pub use warning::Warning;

// For Pelton's own crates. They are hidden because crate `pelton` re-exports this one whole.
#[doc(hidden)]
pub use {
    recorder::Recorder,
    stage::StageRecorder,
    text::{Kind, Page, shard_page},
    throttled::{THROTTLED_FAMILIES, ThrottledRow, ThrottledSeries, throttled_page},
};
