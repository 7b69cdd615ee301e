//! The HTTP admin API, served on its own thread.
//!
//! [`http`] accepts a request, [`routes`] matches it, [`access`] authorizes it, and one of the
//! [`handlers`] runs it. Handlers reach the shards through their control lanes like any other client, so
//! a slow HTTP client never delays a shard.

mod access;
mod call;
mod compaction;
mod context;
mod detail;
mod forward;
mod handlers;
mod hosted;
mod hosts;
mod http;
mod node;
mod path;
mod reader;
mod request;
mod response;
mod route;
mod routes;
mod stream;
mod target;
mod visit;

pub use detail::MetricsDetail;
pub(crate) use hosted::ShardServers;
pub(crate) use http::{AdminHandle, Relayed, start};
pub(crate) use node::{IncomingCall, NodeLink};
