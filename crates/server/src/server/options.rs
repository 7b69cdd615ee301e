//! Server options.

use std::net::SocketAddr;

use pelton_shard::broker::storage::Durability;

use crate::auth::SecurityOptions;
use crate::state::Limits;

/// The configuration of a server.
#[derive(Clone, Debug)]
pub struct ServerOptions {
    /// The listen address of each shard. Port 0 selects a free port.
    pub addresses: Vec<SocketAddr>,
    /// The TLS listen address of each shard. Ignored without a certificate.
    pub tls_addresses: Vec<SocketAddr>,
    /// TLS and access control.
    pub security: SecurityOptions,
    /// The host that lookups return, in place of the listen address.
    pub advertised_host: Option<String>,
    /// The durability of new persistent topics.
    pub durability: Durability,
    /// Size, time and connection limits.
    pub limits: Limits,
    /// The partition count of automatically created topics; 0 leaves them unpartitioned.
    pub default_partitions: u32,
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

fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    match name.trim() {
        "" => "localhost".to_owned(),
        name => name.to_owned(),
    }
}
