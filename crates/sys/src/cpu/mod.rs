//! Threads and CPUs: affinity, cgroup quotas and the spin policy.

pub(crate) mod affinity;
pub(crate) mod cgroup;
pub(crate) mod spawn;
pub(crate) mod spin;
