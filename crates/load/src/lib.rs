//! Load for an engine, and the truth about how it took it: named scenarios, an open-loop schedule, a
//! verifier that notices what was lost, doubled, reordered or sent without permits, and the machine's
//! own limits measured in the same run.
//!
//! [`run`] does one scenario and gives a [`Report`]; the binary `pelton bench` is a thin layer above
//! it. Reading order: `scenario.rs` (what can be asked for), `bench.rs` (what all scenarios share),
//! `embedded.rs` (the client loop), `runs/` (one file per kind of load), `report.rs`. [`flow`] shows what
//! no load does: that flow control is exact, scene by scene.
//!
//! Three rules:
//!
//! - Where a rate is given the loop is open: latency counts from the intended send time, and the
//!   report says when the generator itself was late.
//! - Every message carries producer and sequence and is checked when it arrives, warm-up included.
//! - A figure stands beside what the machine can do, measured in turns with it; ratios are medians
//!   over rounds, and noise is said.
//!
//! Deliberately absent: printing, exit codes, colours decided by a terminal; those are the binary's.
#![forbid(unsafe_code)]

pub mod text;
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
    Figure as FlowFigure, FlowOptions, FlowReport, Must, Scene, SceneClock, Shown, Value, flow,
};
pub use report::compare::{Comparison, Figure, Round};
pub use report::hgrm::hgrm;
pub use report::html::escape;
pub use report::{Cpu, Limits, Moves, Part, Report};
pub use runs::runner::run;
pub use scenario::{DiskDriver, Options, Scenario};
pub use verify::Verdict;
pub use workload::events::Events;
pub use workload::schedule::Lag;

/// Digits of the generator's histograms: it is off the shards, so 216 KiB each do not matter.
pub(crate) const DIGITS: u8 = 3;
