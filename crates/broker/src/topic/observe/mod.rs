//! A topic's traffic statistics, which reports and the balancer use.

pub(super) mod load;
pub(super) mod write_stats;
