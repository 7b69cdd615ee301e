//! What a topic knows about its producers: their names, what they have sent, and whose turn it is.

pub(super) mod dedup;
pub(super) mod ids;
pub(super) mod names;
pub(super) mod producer;
pub(super) mod refusals;
pub(super) mod turns;
mod waiting;
