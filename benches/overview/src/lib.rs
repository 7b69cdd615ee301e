//! The harness of all comparisons in one process.
//!
//! A [`Row`] is one queue under one load, and [`measure`] runs rows in rounds. A [`Scene`] pairs a
//! row of Pelton with that of its *peer*: the simplest code that does the same job with crossbeam
//! channels. A peer has the same capacity and features as the topic, and waits in the same way.
//!
//! `topics` and `peers` open queues, and `measures` runs the same loops on either. To add a scene,
//! pair two queues under a [`Measure`] and add it to `list`.
//!
//! The other modules present rows. `table` prints scenes, and `summary` prints the rows of `jobs`
//! below the lines of `mechanisms`. `benches/peers` builds further rows from the public items.
#![forbid(unsafe_code)]

mod backlog;
mod callback;
mod checks;
mod durable;
mod error;
mod features;
mod headline;
mod host;
pub mod jobs;
mod keyed;
mod list;
mod measures;
mod mechanisms;
mod pace;
pub mod peers;
mod pools;
mod probe;
mod progress;
mod queue;
mod raw_log;
pub mod recipe;
mod row;
mod runner;
mod scene;
mod sending;
mod setup;
mod sizes;
mod summary;
mod table;
mod topics;
mod watch;
mod work;

pub use callback::{Callback, Called, callback};
pub use checks::{Check, InOrder, OnceEach, Record, is_end_marker, message};
pub use error::RunError;
pub use host::host;
pub use list::scenes;
pub use measures::{Ends, Measure, Outcome, ends, paced, stream};
pub use pace::{Arrivals, Pace};
pub use peers::BACKLOG_BYTES;
pub use pelton_measure::compare::Figure;
pub use pelton_measure::{BusyThreads, Spread};
pub use pelton_metrics::Histogram;
pub use probe::{History, OffCpu, Stall, Step, Totals};
pub use queue::{Padded, Queue, Receivers, Sender, Task, beside};
pub use row::{CPU, CpuMeter, PERCENTILES, RATE, Reading, Round, Row, STREAM_CPU};
pub use runner::{Measured, Plan, measure, verdict};
pub use scene::{Scene, select};
pub use sending::Length;
pub use setup::{Setup, watched};
pub use summary::summary;
pub use table::run;
pub use topics::{Feature, SUBSCRIPTION};
pub use watch::Watch;
pub use work::{NO_WORK, compute};

/// The result of a step of a scene, which calls both the engine and channels.
pub type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;
