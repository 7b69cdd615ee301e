//! The load generator behind `pelton bench`.
//!
//! [`run`] executes a [`Scenario`] or a user's [`Workload`] and returns a [`Report`]. [`sweep()`]
//! searches for the highest rate that holds an objective, [`Changes`] compares saved reports, and
//! [`flow()`] runs the flow control checks. Printing and exit codes are left to the caller.
//!
//! - With a fixed rate, the load is open-loop: latency is measured from the intended send time, and
//!   generator lag is reported.
//! - Every message, including warm-up, is checked for loss, duplication, reordering and permit
//!   overruns.
//! - Results are compared with host baselines measured in alternating rounds. Ratios are medians
//!   over all rounds, and noisy measurements are flagged.
//!
//! Without the default feature `scenarios`, the crate can only run the scenes
//! of [`channel`]. That leaves out most of its code, the Pulsar client and TLS, so that a first look
//! at Pelton is quick to build.
#![forbid(unsafe_code)]
#![cfg_attr(
    not(feature = "scenarios"),
    expect(
        dead_code,
        unreachable_pub,
        reason = "the overview needs only a part of the shared code"
    )
)]

pub mod channel;
#[cfg(feature = "scenarios")]
pub mod parse;
pub mod render;
#[cfg(feature = "scenarios")]
pub mod syntax;
pub mod units;

mod baseline;
mod bench;
#[cfg(feature = "scenarios")]
mod driver;
mod error;
#[cfg(feature = "scenarios")]
mod flow;
#[cfg(feature = "scenarios")]
mod regression;
mod report;
#[cfg(feature = "scenarios")]
mod runs;
mod scenario;
#[cfg(feature = "scenarios")]
mod sweep;
mod timeline;
mod verify;
mod workdir;
mod workload;

pub use bench::Watch;
pub use error::LoadError;
#[cfg(feature = "scenarios")]
pub use flow::{
    Expected, Figure as FlowFigure, FlowOptions, FlowReport, Scene, SceneClock, SceneResult, Value,
    flow,
};
pub use pelton_sys::text;
#[cfg(feature = "scenarios")]
pub use regression::Changes;
#[cfg(feature = "scenarios")]
pub use report::compare::{Comparison, Figure, Round};
#[cfg(feature = "scenarios")]
pub use report::hgrm::hgrm;
#[cfg(feature = "scenarios")]
pub use report::hlog::IntervalLog;
#[cfg(feature = "scenarios")]
pub use report::{Cpu, Limits, Moves, Part, Report};
#[cfg(feature = "scenarios")]
pub use runs::runner::run;
#[cfg(feature = "scenarios")]
pub use scenario::{DiskDriver, Options, Scenario, Server};
#[cfg(feature = "scenarios")]
pub use sweep::{Objective, Sweep, sweep};
pub use timeline::{Interval, Point};
#[cfg(feature = "scenarios")]
pub use verify::Verdict;
#[cfg(feature = "scenarios")]
pub use workload::events::{Events, InputFormat, TimeUnit};
#[cfg(feature = "scenarios")]
pub use workload::faults::Fault;
#[cfg(feature = "scenarios")]
pub use workload::schedule::Lag;
#[cfg(feature = "scenarios")]
pub use workload::spec::{Arrivals, Workload};

/// Significant digits of the histograms. At 216 KiB each, they are affordable outside the shards.
pub(crate) const DIGITS: u8 = 3;
