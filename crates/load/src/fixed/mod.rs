//! The client of the fixed scenarios on an embedded engine.

pub(crate) mod embedded;
pub(crate) mod recorder;
mod scheduled;
pub(crate) mod sender;
mod waker;
