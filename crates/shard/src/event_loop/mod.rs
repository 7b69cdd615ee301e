//! State of the event loop itself. `turn` drives these parts.

pub(crate) mod frontend;
pub(crate) mod idle;
pub(crate) mod inbox;
mod lanes;
pub(crate) mod requests;
pub(crate) mod shutdown;
