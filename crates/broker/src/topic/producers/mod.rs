//! A topic's producer state: names, deduplication, and the order of waiting producers.

pub(super) mod dedup;
pub(super) mod ids;
pub(super) mod names;
pub(super) mod producer;
pub(super) mod refusals;
pub(super) mod turns;
mod waiting;
