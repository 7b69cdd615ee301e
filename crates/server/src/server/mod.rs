//! Starts and stops a server on a running engine.

mod engine;
mod error;
mod options;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use pelton_shard::net::TcpListener;
use pelton_shard::{Clock, Runtime, ShardHandle, ShutdownReport, nanos};

pub use engine::engine_options;
pub use error::{SegmentTooSmall, StartError};
pub use options::ServerOptions;

use crate::admin::{self, AdminHandle, MetricsDetail};
use crate::auth::{ConfigError, Security};
use crate::catalog::Catalog;
use crate::pulsar;
use crate::registry::Registry;
use crate::state::{Counters, Shared};

/// How often a shutdown checks whether all connections have closed.
const DRAIN_POLL: Duration = Duration::from_millis(5);

/// A running server.
///
/// Dropping it stops the admin API. Pulsar clients are served until the engine stops.
#[derive(Debug)]
pub struct Server {
    shared: Arc<Shared>,
    _admin: Option<AdminHandle>,
}

/// A server that has its ports and keys but no engine yet. Clients wait in the listen backlog.
///
/// Bind before opening the engine: adding shards to a data directory cannot be undone, so a start that
/// is going to fail should fail first.
#[derive(Debug)]
pub struct BoundServer {
    options: ServerOptions,
    security: Security,
    plain: Vec<(String, TcpListener)>,
    tls: Vec<(String, TcpListener)>,
    admin: Option<std::net::TcpListener>,
    metrics_detail: MetricsDetail,
}

impl BoundServer {
    /// Loads the key files and binds the ports of the Pulsar protocol. Tokens expire by `clock`.
    ///
    /// # Errors
    /// A file is unusable or an address cannot be bound.
    pub fn bind(options: ServerOptions, clock: Clock) -> Result<BoundServer, StartError> {
        let security = Security::start(options.security.clone(), clock)?;
        let listen = |scheme, addresses: &[SocketAddr]| -> Result<Vec<_>, StartError> {
            let bind = |&address| {
                let failed = |source| StartError::Listen { address, source };
                let listener = TcpListener::bind(address).map_err(failed)?;
                let bound = listener.local_addr().map_err(failed)?;
                Ok((options.advertised_url(scheme, bound), listener))
            };
            addresses.iter().map(bind).collect()
        };
        Ok(BoundServer {
            plain: listen("pulsar", &options.addresses)?,
            tls: match security.tls() {
                Some(_) => listen("pulsar+ssl", &options.tls_addresses)?,
                None => Vec::new(),
            },
            admin: None,
            metrics_detail: MetricsDetail::default(),
            options,
            security,
        })
    }

    /// Enables the admin API, and returns the address it is bound to.
    ///
    /// # Errors
    /// The address cannot be bound.
    pub fn bind_admin(&mut self, address: SocketAddr) -> Result<SocketAddr, StartError> {
        std::net::TcpListener::bind(address)
            .and_then(|listener| self.admin.insert(listener).local_addr())
            .map_err(|source| StartError::ListenAdmin { address, source })
    }

    /// Sets the level of detail of a scrape of `/metrics` that asks for none.
    pub fn set_metrics_detail(&mut self, detail: MetricsDetail) {
        self.metrics_detail = detail;
    }

    /// Opens the catalog and starts accepting clients.
    ///
    /// # Errors
    /// The catalog cannot be opened, or a thread or listener cannot be started.
    pub fn start(self, runtime: &Runtime) -> Result<Server, StartError> {
        let options = self.options;
        let (urls, plain): (_, Vec<_>) = self.plain.into_iter().unzip();
        let (tls_urls, tls): (_, Vec<_>) = self.tls.into_iter().unzip();
        let shared = Arc::new(Shared {
            handles: runtime.handles().to_vec(),
            router: runtime.router(),
            backups: runtime.backups().clone(),
            urls,
            tls_urls,
            security: self.security,
            durability: options.durability,
            limits: options.limits,
            catalog: Catalog::start(runtime, options.durability).map_err(StartError::Catalog)?,
            registry: Registry::new(plain.len()),
            default_partitions: options.default_partitions,
            counters: Counters::default(),
            draining: AtomicBool::new(false),
            started_ms: runtime.clock().wall_ms(),
        });
        let mut tls = tls.into_iter();
        for (shard, listener) in (0..).zip(plain) {
            let listeners = [listener].into_iter().chain(tls.next());
            pulsar::start(&shared, shard, listeners.collect())
                .map_err(|source| StartError::Frontend { shard, source })?;
        }
        let admin = self.admin.map(|listener| {
            admin::start(
                listener,
                Arc::clone(&shared),
                runtime.clock(),
                self.metrics_detail,
            )
        });
        Ok(Server {
            shared,
            _admin: admin.transpose().map_err(StartError::Admin)?,
        })
    }
}

impl Server {
    /// Binds and starts a server without the admin API.
    ///
    /// # Errors
    /// See [`BoundServer::bind`] and [`BoundServer::start`].
    pub fn start(runtime: &Runtime, options: &ServerOptions) -> Result<Server, StartError> {
        BoundServer::bind(options.clone(), runtime.clock())?.start(runtime)
    }

    #[cfg(test)]
    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// Returns the advertised URL of each shard.
    #[must_use]
    pub fn urls(&self) -> &[String] {
        &self.shared.urls
    }

    /// Returns the advertised TLS URL of each shard, or nothing if TLS is disabled.
    #[must_use]
    pub fn tls_urls(&self) -> &[String] {
        &self.shared.tls_urls
    }

    /// Returns whether clients must authenticate.
    #[must_use]
    pub fn requires_auth(&self) -> bool {
        self.shared.security.requires_auth()
    }

    /// Returns the number of open client connections.
    #[must_use]
    pub fn open_connections(&self) -> u64 {
        self.shared.counters.open.load(Ordering::Relaxed)
    }

    /// Reloads certificates, keys and passwords without affecting open connections.
    ///
    /// # Errors
    /// A file is unusable. The previous configuration then stays in effect.
    pub fn reload(&self) -> Result<(), ConfigError> {
        self.shared.security.reload()
    }

    /// Stops accepting clients, and closes each connection once its pending responses are sent.
    pub fn drain(&self) {
        self.shared.draining.store(true, Ordering::Release);
        self.shared.handles.iter().for_each(ShardHandle::wake);
    }

    /// Drains the connections and then stops the engine, waiting up to `timeout` for each.
    pub fn shutdown(self, runtime: &Runtime, timeout: Duration) -> ShutdownReport {
        self.drain();
        let clock = runtime.clock();
        let deadline_ns = clock.now_ns().saturating_add(nanos(timeout));
        while self.open_connections() > 0 && clock.now_ns() < deadline_ns {
            std::thread::park_timeout(DRAIN_POLL);
        }
        runtime.shutdown(timeout, false)
    }
}
