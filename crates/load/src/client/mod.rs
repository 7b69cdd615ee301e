//! Load-generating clients for an embedded engine and for a server.

mod connection;
pub(crate) mod embedded;
pub(crate) mod recorder;
pub(crate) mod remote;
mod scheduled;
pub(crate) mod sender;
mod waker;
