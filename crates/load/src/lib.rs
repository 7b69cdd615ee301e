//! The load generator behind `pelton bench`.
//!
//! [`run`] executes a [`Scenario`] and returns a [`Report`]. [`flow()`] runs the flow control
//! checks. Printing and exit codes are left to the caller.
//!
//! - With a fixed rate, the load is open-loop: latency is measured from the intended send time, and
//!   generator lag is reported.
//! - Every message, including warm-up, is checked for loss, duplication, reordering and permit
//!   overruns.
//! - Results are compared with host baselines measured in alternating rounds. Ratios are medians
//!   over rounds, and noisy measurements are flagged.
#![forbid(unsafe_code)]

pub mod units;

mod baseline;
mod bench;
mod client;
mod error;
mod flow;
mod report;
mod runs;
mod scenario;
mod verify;
mod workdir;
mod workload;

pub use bench::Watch;
pub use error::LoadError;
pub use flow::{
    Expected, Figure as FlowFigure, FlowOptions, FlowReport, Scene, SceneClock, SceneResult, Value,
    flow,
};
pub use pelton_sys::text;
pub use report::compare::{Comparison, Figure, Round};
pub use report::hgrm::hgrm;
pub use report::html::escape;
pub use report::{Cpu, Limits, Moves, Part, Report};
pub use runs::runner::run;
pub use scenario::{DiskDriver, Options, Scenario};
pub use verify::Verdict;
pub use workload::events::Events;
pub use workload::schedule::Lag;

/// Significant digits of the histograms. At 216 KiB each, they are affordable outside the shards.
pub(crate) const DIGITS: u8 = 3;
