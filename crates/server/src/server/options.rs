//! Server options.

use std::net::SocketAddr;

use pelton_shard::broker::storage::Durability;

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

    fn addresses(self, first: SocketAddr, offset: u16) -> Vec<SocketAddr> {
        let port = |shard: usize| match self.base {
            0 => 0,
            base => base.saturating_add(offset).saturating_add(shard as u16),
        };
        let address = |shard: usize| match shard {
            0 => first,
            _ => SocketAddr::new(first.ip(), port(shard)),
        };
        (0..self.shards).map(address).collect()
    }
}

fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    match name.trim() {
        "" => "localhost".to_owned(),
        name => name.to_owned(),
    }
}
