//! Runs logical shards on several machines, with their logs in NATS JetStream and their packs in
//! object storage. This crate is internal: programs use the feature `cluster` of crate `pelton`.
//!
//! A fence in each log keeps two owners from writing it. Ownership leases only decide who should
//! try.
//!
//! Each module imports only from those below it.
//!
//! | module | contents |
//! |---|---|
//! | `import` | [`Import`]: creates a cluster that is filled before nodes join |
//! | `node` | [`Node`]: joins, sends heartbeats, coordinates and leaves |
//! | `owner` | takes, runs and releases one logical shard |
//! | `calls` | requests to the owner of a logical shard |
//! | `directives` | pins a logical shard to a node, or drains a node |
//! | `session` | the connections and mirrors that a node's tasks share |
//! | `joining` | creates a cluster, and checks that a node fits it |
//! | `placement` | assigns logical shards to nodes |
//! | `view` | leases and heartbeats |
//! | `volume` | the files of a logical shard |
//! | `log` | the fenced, replicated log of changes to those files |
//! | `bucket`, `servers`, `nats`, `objects` | key-value mirrors, connections to NATS and the object store |
//! | `security` | credentials and TLS for NATS |
//! | `threads`, `options`, `error` | runtimes, configuration and errors |
#![forbid(unsafe_code)]

mod bucket;
mod calls;
mod directives;
mod error;
mod import;
mod joining;
mod log;
mod nats;
mod node;
mod objects;
mod options;
mod owner;
mod placement;
mod probe;
mod security;
mod servers;
mod session;
mod task;
mod threads;
mod view;
mod volume;

pub use error::Error;
pub use import::Import;
pub use node::Node;
pub use options::{LOG_BYTES, Options, SEGMENT_BYTES, SHARDS_DEFAULT, SHARDS_MAX};
