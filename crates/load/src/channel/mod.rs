//! The harness that compares a topic with a *peer*: the simplest code that does the same job with
//! bounded crossbeam channels.
//!
//! `topics` and `peers` open queues, and `measures` runs the same loops on either. `list` pairs them
//! into named scenes, which `table` runs. `scenario` and `overview` report a stream and round trips
//! as parts of `pelton bench`. [`tail`] runs the same loops for longer, to compare high percentiles.

mod atomic;
mod checks;
mod feed;
mod list;
mod measures;
#[cfg(feature = "scenarios")]
pub(crate) mod overview;
mod pace;
mod peers;
mod pools;
mod probe;
mod queue;
mod recipe;
mod row;
#[cfg(feature = "scenarios")]
pub(crate) mod scenario;
mod senders;
mod setup;
mod table;
pub mod tail;
mod topics;

pub use list::rows;
pub use row::{Reading, Row, select};
pub use setup::Setup;
pub use table::{Plan, run};

/// The result of a step of a scene, which calls both the engine and channels.
pub type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;
