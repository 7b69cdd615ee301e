//! The reports that the admin API and the control socket both give, and that the commands print.

pub mod explain;
pub mod letters;
pub mod overview;
pub mod peek;
pub mod stats;
pub mod total;

mod activity;
mod backup;
mod collector;
mod latencies;
mod listing;
mod measured;

pub use activity::{Activity, Snapshots};
pub use backup::Backup;
pub use collector::{Collector, Timing};
pub use listing::{Selection, Totals};
pub use measured::{Measured, RATE_NS_MIN};
