//! Workloads: their topology, message contents, send schedules and faults.

pub(crate) mod events;
pub(crate) mod faults;
mod limits;
pub(crate) mod payload;
pub(crate) mod schedule;
pub(crate) mod sizes;
pub(crate) mod spec;
pub(crate) mod wait;
