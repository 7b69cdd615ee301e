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
//! | `import` | [`Import`] and [`restore`]: create a cluster that is filled before nodes join |
//! | `backup` | [`back_up`]: copies a running cluster to a directory |
//! | `node` | [`Node`]: joins, sends heartbeats, coordinates and leaves |
//! | `probe`, `space` | react to a failing object store, and to a full JetStream |
//! | `owner` | takes, runs and releases one logical shard |
//! | `calls` | requests to the owner of a logical shard |
//! | `directives` | pins a logical shard to a node, or drains a node |
//! | `session` | the connections and mirrors that a node's tasks share |
//! | `joining`, `role` | creates a cluster, and checks that a node fits it |
//! | `placement` | assigns logical shards to nodes |
//! | `view` | leases and heartbeats |
//! | `volume` | the files of a logical shard |
//! | `log` | the fenced, replicated log of changes to those files |
//! | `reserve` | space that is given up when JetStream is full |
//! | `bucket`, `servers`, `nats`, `objects` | key-value mirrors, connections to NATS and the object store |
//! | `elections` | announces the new leaders of streams |
//! | `holds` | delays writes for a backup or a full JetStream |
//! | `security`, `aws_variables` | credentials and TLS for NATS; the settings of the object store |
//! | `threads`, `options`, `sealed`, `error` | runtimes, configuration, checksummed values and errors |
#![forbid(unsafe_code)]

mod aws_variables;
mod backup;
mod bucket;
mod calls;
mod directives;
mod elections;
mod error;
mod holds;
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
mod reserve;
mod role;
mod sealed;
mod security;
mod servers;
mod session;
mod space;
mod task;
mod threads;
mod upgrade;
mod view;
mod volume;

pub use backup::{BackupReport, back_up};
pub use error::Error;
pub use import::{Import, restore};
pub use node::Node;
pub use options::{LOG_BYTES, Options, SEGMENT_BYTES, SHARDS_DEFAULT, SHARDS_MAX};
