//! Readiness polling and cross-thread wake-ups.

pub(crate) mod flag;
pub(crate) mod notify;
pub(crate) mod poller;
pub(crate) mod sockets;
