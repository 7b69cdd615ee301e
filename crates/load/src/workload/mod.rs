//! Message contents and send schedules.

pub(crate) mod busy;
pub(crate) mod events;
pub(crate) mod payload;
pub(crate) mod schedule;
pub(crate) mod wait;
