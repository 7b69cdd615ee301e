//! The load generator behind `pelton bench`.
//!
//! [`run`] executes [`Workload`]s or another [`Scenario`], and returns a [`Report`]. [`sweep()`]
//! searches for the highest rate that holds an objective, [`Changes`] compares saved reports, and
//! [`flow()`] runs the flow control checks. Printing and exit codes are left to the caller.
//!
//! - With a fixed rate, the load is open-loop: latency is measured from the intended send time, and
//!   generator lag is reported.
//! - Every message, including warm-up, is checked for loss, duplication, reordering and permit
//!   overruns.
#![forbid(unsafe_code)]

pub mod parse;
pub mod render;
pub mod syntax;

mod bench;
mod driver;
mod error;
mod flow;
mod regression;
mod report;
mod runs;
mod scenario;
mod sweep;
mod timeline;
mod verify;
mod workload;

use pelton_measure::DIGITS;

pub use bench::Watch;
pub use error::LoadError;
pub use flow::{
    Expected, Figure as FlowFigure, FlowOptions, FlowReport, Scene, SceneResult, Value, flow,
};
pub use pelton_measure::units;
pub use pelton_sys::text;
pub use regression::Changes;
pub use report::hgrm::hgrm;
pub use report::hlog::IntervalLog;
pub use report::{Cpu, DiskTraffic, Moves, Part, Report};
pub use runs::runner::run;
pub use scenario::{DiskDriver, Options, Scenario, Server};
pub use sweep::{Objective, Sweep, sweep};
pub use timeline::{Interval, Point};
pub use verify::Verdict;
pub use workload::events::{Events, InputFormat, TimeUnit};
pub use workload::faults::Fault;
pub use workload::schedule::Lag;
pub use workload::sizes::{Size, Sizes};
pub use workload::spec::{Arrivals, Workload};
