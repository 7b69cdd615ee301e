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
//! | `retries` | the requests that keep failing, which make a node unhealthy |
//! | `holds` | delays writes for a backup or a full JetStream |
//! | `threads`, `task`, `options`, `sealed`, `error` | runtimes, tasks, configuration, checksummed values and errors |
//!
//! # Sizing 100 nodes: an estimate
//!
//! Nothing this large has been run. The estimate assumes 400 logical shards and 100 MB/s of
//! messages per NATS server.
//!
//! NATS would be the first limit, and in particular the rate at which its disks can sync.
//!
//! - Streams: 402 Raft groups of three replicas. With 15 NATS servers, each has 80 replicas.
//! - Log traffic: Every byte is written three times, so 15 servers carry 500 MB/s of messages.
//! - Syncs: A busy logical shard makes one append per round trip. At 2 ms, 400 of them ask each of
//!   the 15 servers for 40,000 syncs a second, which is more than most disks do. Commits then grow
//!   and latency rises.
//! - JetStream storage: 400 logs of up to 48 MiB, three times: 56 GiB.
//! - Leases: 200 heartbeats a second in one stream. Each goes to every node: 20,000 messages a
//!   second.
//! - Connections: Each node has one to each NATS server and two more: 1,700.
//! - Listing topics: 400 calls. A pattern watcher repeats them up to once a second on its node.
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
mod retries;
mod sealed;
mod task;
#[cfg(test)]
#[path = "../../../tests/volume.rs"]
mod test_volume;
mod threads;
mod volume;

pub use backup::{BackupReport, back_up};
pub use error::Error;
pub use import::{Import, restore};
pub use node::Node;
pub use options::{LOG_BYTES, Options, SEGMENT_BYTES, SHARDS_DEFAULT, SHARDS_MAX};
