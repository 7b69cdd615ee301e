//! Message contents and send schedules.

pub(crate) mod events;
pub(crate) mod payload;
pub(crate) mod schedule;
