//! Threads and CPUs: affinity, priorities, signals, reservations, cgroup quotas and the spin policy.

pub(crate) mod affinity;
pub(crate) mod cgroup;
pub(crate) mod list;
pub(crate) mod priority;
pub(crate) mod process;
pub(crate) mod reservation;
mod signals;
pub(crate) mod spawn;
pub(crate) mod spin;
pub(crate) mod times;
