//! Utilities shared by the load generator and the comparisons in `benches`: work directories, the CPU
//! use of other processes, the statistics of rounds, and tables and units.
//!
//! The README's first command compiles this crate, so it stays small and has no large dependency.
#![forbid(unsafe_code)]

pub mod compare;
pub mod style;
pub mod units;

mod busy;
mod neighbours;
mod spread;
mod table;
mod workdir;

pub use busy::{BusyError, BusyThreads};
pub use neighbours::{Neighbours, process_ticks};
pub use spread::Spread;
pub use table::{Table, table};
pub use workdir::{DirectoryError, WorkDir};

/// Significant digits of the histograms. At 216 KiB each, they are affordable outside the shards.
pub const DIGITS: u8 = 3;

/// The usual number of rounds.
pub const ROUNDS: u64 = 5;

/// Outstanding messages count as lost after this long without progress.
pub const STALL_NS: u64 = 10_000_000_000;
