//! Startup errors.

use std::io;
use std::net::SocketAddr;

use pelton_shard::SERVER_FILE;

use crate::advertised::AddressCountError;
use crate::auth::ConfigError;

/// A server could not be started.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The security configuration is unusable.
    #[error(transparent)]
    Security(#[from] ConfigError),
    /// The advertised addresses do not fit the shards.
    #[error(transparent)]
    Advertised(#[from] AddressCountError),
    /// A port of the Pulsar protocol could not be bound.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// The requested address.
        address: SocketAddr,
        /// The cause.
        source: io::Error,
    },
    /// The admin port could not be bound.
    #[error("cannot listen on {address}: {source}")]
    ListenAdmin {
        /// The requested address.
        address: SocketAddr,
        /// The cause.
        source: io::Error,
    },
    /// The catalog could not be opened.
    #[error("cannot open {SERVER_FILE} (partitions, rights, policies, schemas): {0}")]
    Catalog(#[source] io::Error),
    /// A shard could not take over its listeners.
    #[error("cannot start the listeners of shard {shard}: {source}")]
    Frontend {
        /// The shard's index.
        shard: u32,
        /// The cause.
        source: io::Error,
    },
    /// The thread or the keys for relaying clients in a cluster could not be made.
    #[error("cannot start the relay to other nodes: {0}")]
    Relay(#[source] io::Error),
    /// The admin thread could not be started.
    #[error("cannot start the admin API: {0}")]
    Admin(#[source] io::Error),
}

/// A log segment could not hold the largest message.
#[derive(Debug, thiserror::Error)]
#[error("segments must be at least {min_bytes} bytes to hold the largest message")]
pub struct SegmentTooSmall {
    /// The smallest segment size that would.
    pub min_bytes: u64,
}
