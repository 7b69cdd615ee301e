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
//! | `node` | [`Node`]: sends heartbeats, runs the logical shards that it owns, and reacts to failures |
//! | `placement` | assigns logical shards to nodes |
//! | `membership` | joins a cluster, and follows its heartbeats and the owners of its logical shards |
//! | `volume` | the files of a logical shard |
//! | `log` | the fenced, replicated log of changes to those files |
//! | `jetstream`, `objects` | access to NATS and to the object store |
//! | `holds` | delays writes for a backup or a full JetStream |
//! | `threads`, `task`, `options`, `sealed`, `error` | runtimes, tasks, configuration, checksummed values and errors |
#![forbid(unsafe_code)]

mod backup;
mod error;
mod holds;
mod import;
mod jetstream;
mod log;
mod membership;
mod node;
mod objects;
mod options;
mod placement;
mod sealed;
mod task;
mod threads;
mod volume;

pub use backup::{BackupReport, back_up};
pub use error::Error;
pub use import::{Import, restore};
pub use node::Node;
pub use options::{LOG_BYTES, Options, SEGMENT_BYTES, SHARDS_DEFAULT, SHARDS_MAX};
