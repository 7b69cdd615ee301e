//! Reports on a running engine, and the control socket that serves them without a server.
//!
//! Each module imports only from those below it:
//!
//! | module | purpose |
//! |---|---|
//! | `client` | sends a request from another process |
//! | `listener` | the socket and its thread |
//! | `connection` | one request and its response, with the limits on a client |
//! | `answers` | the response to each request |
//! | `target` | requests to the engine's shards |
//! | `timer` | the deadlines of the thread |
//! | [`protocol`] | the bytes on the socket |
//! | [`report`] | the reports, which the admin API shares |
//! | [`letters`] | listing, returning and discarding dead letters |
//! | [`retry`] | ending the backoff of jobs |
//! | [`backlog`] | the unacked messages of a subscription, in pages |
#![forbid(unsafe_code)]

pub mod backlog;
pub mod letters;
pub mod protocol;
pub mod report;
pub mod retry;

mod answers;
mod client;
mod connection;
mod listener;
mod target;
mod timer;

pub use client::{Client, ClientError};
pub use listener::{Listener, Listening};
pub use target::{Failure, Target};

/// The name of the socket in a data directory. It is hidden, because earlier versions refuse a directory
/// with any other unknown file, and a crash leaves the socket behind.
pub const SOCKET_FILE: &str = ".control.sock";
