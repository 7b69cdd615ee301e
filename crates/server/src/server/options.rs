//! Server options.

use std::net::SocketAddr;

use pelton_shard::broker::storage::Durability;
use pelton_shard::host_name;

use crate::advertised::AdvertisedOptions;
use crate::auth::SecurityOptions;
use crate::cluster::ClusterName;
use crate::state::Limits;

/// The configuration of a server.
#[derive(Clone, Debug)]
pub struct ServerOptions {
    /// The listen address of each shard, or none for the admin API alone. Port 0 selects a free port.
    pub addresses: Vec<SocketAddr>,
    /// The TLS listen address of each shard. Ignored without a certificate.
    pub tls_addresses: Vec<SocketAddr>,
    /// TLS and access control.
    pub security: SecurityOptions,
    /// The host that lookups return, in place of the listen address.
    pub advertised_host: Option<String>,
    /// Other ports and URLs under which clients reach the server.
    pub advertised: AdvertisedOptions,
    /// The durability of new persistent topics.
    pub durability: Durability,
    /// Size, time and connection limits.
    pub limits: Limits,
    /// The partition count of automatically created topics; 0 leaves them unpartitioned.
    pub default_partitions: u32,
    /// The name of the cluster in the admin API and in metrics.
    pub cluster_name: ClusterName,
    /// Whether a namespace must be created before clients use it.
    pub require_namespaces: bool,
}

impl ServerOptions {
    /// Clients cannot connect to a wildcard address, so the host name replaces it.
    pub(super) fn advertised_url(&self, scheme: &str, address: SocketAddr) -> String {
        let port = address.port();
        match &self.advertised_host {
            Some(host) => format!("{scheme}://{host}:{port}"),
            None if address.ip().is_unspecified() => format!("{scheme}://{}:{port}", host_name()),
            None => format!("{scheme}://{address}"),
        }
    }
}

/// The offset of a shard's TLS port from its plain port.
const TLS_PORT_OFFSET: u16 = 100;

/// Assigns ports to the shards after the first.
#[derive(Clone, Copy, Debug)]
pub struct ShardPorts {
    /// The number of shards.
    pub shards: usize,
    /// Shard N listens on this port plus N; 0 selects free ports.
    pub base: u16,
}

impl ShardPorts {
    /// Returns each shard's address, given that of the first.
    #[must_use]
    pub fn plain(self, first: SocketAddr) -> Vec<SocketAddr> {
        self.addresses(first, 0)
    }

    /// Returns each shard's TLS address, given that of the first.
    #[must_use]
    pub fn tls(self, first: SocketAddr) -> Vec<SocketAddr> {
        self.addresses(first, TLS_PORT_OFFSET)
    }

    /// Returns the plain and the TLS port of a logical shard. A node's well-known ports belong to none.
    pub(super) fn logical(self, shard: u32) -> [u16; 2] {
        [0, TLS_PORT_OFFSET.max(self.shards as u16)].map(|offset| self.port(shard as usize, offset))
    }

    fn port(self, shard: usize, offset: u16) -> u16 {
        match self.base {
            0 => 0,
            base => base.saturating_add(offset).saturating_add(shard as u16),
        }
    }

    fn addresses(self, first: SocketAddr, offset: u16) -> Vec<SocketAddr> {
        let address = |shard: usize| match shard {
            0 => first,
            _ => SocketAddr::new(first.ip(), self.port(shard, offset)),
        };
        (0..self.shards).map(address).collect()
    }
}
