//! What a topic records about its own traffic, for statistics and for the balancer.

pub(super) mod load;
pub(super) mod write_stats;
