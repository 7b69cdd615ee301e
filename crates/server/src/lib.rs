//! The Pulsar-compatible server and the `pelton` command line.
//!
//! [`run`] is the whole binary. To embed a server, open an engine with [`engine_options`] and pass it to
//! [`Server::start`], or use [`BoundServer`] to add the admin API.
//!
//! Each module imports only from those below it.
//!
//! | module | contents |
//! |---|---|
//! | `cli` | arguments, configuration file and subcommands |
//! | `server` | startup and shutdown |
//! | `admin` | the HTTP admin API |
//! | `pulsar` | the binary protocol, served on the shard threads |
//! | `state` | state shared by the admin API and all connections |
//! | `catalog` | partitions, schemas, policies and permissions |
//! | `registry` | the producers and consumers of all connections |
//! | `auth` | TLS, authentication and authorization |
//! | `topic`, `error` | topic names and request errors |
#![forbid(unsafe_code)]

mod admin;
mod auth;
mod catalog;
mod cli;
mod error;
mod pulsar;
mod registry;
mod server;
mod state;
mod topic;

pub use crate::admin::MetricsDetail;
pub use crate::auth::{ConfigError, FileError, SecurityOptions};
pub use crate::catalog::PARTITIONS_MAX;
pub use crate::cli::run;
pub use crate::server::{
    BoundServer, SegmentTooSmall, Server, ServerOptions, StartError, engine_options,
};
pub use crate::state::Limits;
