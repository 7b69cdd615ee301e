//! The harness of all comparisons in one process.
//!
//! A [`Row`] is one queue under one load, and [`measure`] runs rows in rounds. A [`Scene`] pairs a
//! row of Pelton with that of its *peer*: the simplest code that does the same job with crossbeam
//! channels. A peer has the same capacity and features as the topic, and waits in the same way.
//!
//! `topics` and `peers` open queues, and `measures` runs the same loops on either. To add a scene,
//! pair two queues under a [`Measure`] and add it to `list`.
//!
//! The other modules present rows. `table` prints scenes, `summary` fits the README's on one
//! screen below the lines of `mechanisms`, `scenario` and `overview` are parts of `pelton bench`,
//! and `tail` has the high percentiles of long rounds.

mod atomic;
mod blame;
mod callback;
mod checks;
mod durable;
mod features;
mod feed;
mod headline;
mod keyed;
mod list;
mod measures;
mod mechanisms;
#[cfg(feature = "scenarios")]
pub(crate) mod overview;
mod pace;
mod peers;
mod pools;
mod probe;
mod progress;
mod queue;
mod recipe;
#[cfg(feature = "scenarios")]
pub(crate) mod relay;
mod row;
mod runner;
#[cfg(feature = "scenarios")]
pub(crate) mod scenario;
mod scene;
mod senders;
mod sending;
mod setup;
mod summary;
mod table;
#[cfg(feature = "tail")]
pub mod tail;
mod topics;
mod work;

pub use callback::{Callback, Called, callback};
pub use checks::is_end_marker;
pub use list::scenes;
pub use measures::Measure;
pub use pace::Arrivals;
pub use peers::BACKLOG_BYTES;
pub use pelton_metrics::Histogram;
pub use queue::Sender;
pub use row::{CPU, CpuMeter, RATE, Reading, Round, Row};
pub use runner::{Measured, Plan, measure, verdict};
pub use scene::{Scene, select};
pub use sending::Length;
pub use setup::Setup;
pub use summary::summary;
pub use table::run;
pub use work::compute;

pub use crate::report::screen::host;
pub use crate::report::spread::Spread;
pub use crate::workload::busy::BusyThreads;

/// The result of a step of a scene, which calls both the engine and channels.
pub type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;
