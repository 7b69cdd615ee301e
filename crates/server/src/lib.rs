//! The Pulsar-compatible server. This crate is internal: programs use the feature `server` of crate
//! `pelton`.
//!
//! `pelton serve` and `pelton::server` both start it with [`BoundServer`].
//!
//! Each module imports only from those below it.
//!
//! | module | contents |
//! |---|---|
//! | `server` | startup and shutdown |
//! | `admin` | the HTTP admin API |
//! | `pulsar` | the binary protocol, served on the shard threads |
//! | `state` | state shared by the admin API and all connections |
//! | `catalog` | partitions, schemas, policies and permissions |
//! | `member`, `call` | a server's place in a cluster, and its calls to other nodes |
//! | `peers` | the connections over which nodes relay clients |
//! | `registry` | the producers and consumers of all connections |
//! | `auth` | TLS, authentication and authorization |
//! | `advertised`, `cluster`, `topic`, `properties`, `error` | the URLs that lookups return, cluster and topic names, users' properties and request errors |
#![forbid(unsafe_code)]

mod admin;
mod advertised;
mod auth;
mod call;
mod catalog;
mod cluster;
mod error;
mod listing;
mod member;
mod peers;
mod properties;
mod pulsar;
mod registry;
mod server;
mod state;
mod topic;

pub use crate::admin::MetricsDetail;
pub use crate::advertised::{AddressCountError, AdvertisedOptions, ListenerUrl, url_host};
pub use crate::auth::{ConfigError, FileError, NewToken, SecurityOptions, read_secret};
pub use crate::catalog::{Link, LinkGuard, topic_of_record};
pub use crate::cluster::ClusterName;
pub use crate::server::{
    BoundServer, ClusterServer, SegmentTooSmall, Server, ServerOptions, ShardPorts, StartError,
    engine_options, message_bytes_max,
};
pub use crate::state::Limits;
