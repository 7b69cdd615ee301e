//! Starts and stops a server on a running engine.

mod engine;
mod error;
mod node;
mod options;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use pelton_shard::net::TcpListener;
use pelton_shard::text::make_absolute_unless_secret;
use pelton_shard::{Clock, ReplyFrom, Runtime, ShardHandle, ShutdownReport, log, nanos};

pub use engine::{engine_options, message_bytes_max};
pub use error::{SegmentTooSmall, StartError};
pub use node::ClusterServer;
pub use options::{ServerOptions, ShardPorts};

use crate::admin::{self, AdminHandle, MetricsDetail, NodeLink, Relayed};
use crate::advertised::{Advertised, Urls};
use crate::auth::{ConfigError, Security};
use crate::catalog::{Catalog, CatalogOptions, LinkGuard};
use crate::member::Member;
use crate::pulsar::{self, Relay};
use crate::registry::Registry;
use crate::state::{Counters, Shared};

/// How often a shutdown checks whether all connections have closed.
const DRAIN_POLL: Duration = Duration::from_millis(5);

/// How long a failed start waits for its ports and its store to close.
const UNDO_TIMEOUT: Duration = Duration::from_secs(2);

/// A running server.
///
/// Dropping it stops the admin API and compaction jobs. Pulsar clients are served until the engine stops.
#[derive(Debug)]
pub struct Server {
    shared: Arc<Shared>,
    urls: Urls,
    admin: Option<AdminHandle>,
    clock: Clock,
    /// Closes when the catalog has stopped, which waits for every owner of `shared`.
    stopped: ReplyFrom<()>,
}

/// A server that has its ports and keys but no engine yet. Clients wait in the listen backlog.
///
/// Bind before opening the engine: adding shards to a data directory cannot be undone, so a start that
/// is going to fail should fail first.
#[derive(Debug)]
pub struct BoundServer {
    options: ServerOptions,
    security: Arc<Security>,
    counters: Arc<Counters>,
    plain: Vec<TcpListener>,
    tls: Vec<TcpListener>,
    urls: Urls,
    advertised: Advertised,
    admin: Option<std::net::TcpListener>,
    metrics_detail: MetricsDetail,
    guard: Option<LinkGuard>,
    member: Option<Member>,
    node: Option<(NodeLink, Relayed)>,
    relay: Option<Relay>,
}

impl BoundServer {
    /// Loads the key files and binds the ports of the Pulsar protocol. Tokens expire by `clock`.
    ///
    /// # Errors
    /// A file is unusable, an address needs authentication or cannot be bound, or the advertised ones do
    /// not fit the shards.
    pub fn bind(mut options: ServerOptions, clock: Clock) -> Result<BoundServer, StartError> {
        let security = &mut options.security;
        let reloaded = [
            &mut security.tls_cert,
            &mut security.tls_key,
            &mut security.tls_client_ca,
            &mut security.token_secret,
            &mut security.token_public_key,
            &mut security.password_file,
        ];
        let paths = reloaded.into_iter().flatten();
        paths.for_each(make_absolute_unless_secret);
        let security = Security::start(options.security.clone(), clock)?;
        BoundServer::bind_with(options, Arc::new(security))
    }

    fn bind_with(
        options: ServerOptions,
        security: Arc<Security>,
    ) -> Result<BoundServer, StartError> {
        pelton_shard::raise_open_files();
        let listen = |scheme, addresses: &[SocketAddr]| -> Result<(Vec<_>, Vec<_>), StartError> {
            let bind = |&address| {
                security.check_address(address)?;
                let failed = |source| StartError::Listen { address, source };
                let listener = TcpListener::bind(address).map_err(failed)?;
                let bound = listener.local_addr().map_err(failed)?;
                Ok((options.advertised_url(scheme, bound), listener))
            };
            addresses.iter().map(bind).collect()
        };
        let (plain_urls, plain) = listen("pulsar", &options.addresses)?;
        let (tls_urls, tls) = match security.tls() {
            Some(_) => listen("pulsar+ssl", &options.tls_addresses)?,
            None => Default::default(),
        };
        let urls = Urls {
            plain: plain_urls,
            tls: tls_urls,
        };
        Ok(BoundServer {
            plain,
            tls,
            advertised: Advertised::new(&urls, &options.advertised)?,
            urls,
            admin: None,
            metrics_detail: MetricsDetail::default(),
            guard: None,
            member: None,
            node: None,
            relay: None,
            counters: Arc::default(),
            options,
            security,
        })
    }

    /// Enables the admin API, and returns the address it is bound to.
    ///
    /// # Errors
    /// The address needs authentication, or cannot be bound.
    pub fn bind_admin(&mut self, address: SocketAddr) -> Result<SocketAddr, StartError> {
        self.security.check_address(address)?;
        std::net::TcpListener::bind(address)
            .and_then(|listener| self.admin.insert(listener).local_addr())
            .map_err(|source| StartError::ListenAdmin { address, source })
    }

    /// Sets the level of detail of a scrape of `/metrics` that asks for none.
    pub fn set_metrics_detail(&mut self, detail: MetricsDetail) {
        self.metrics_detail = detail;
    }

    /// Returns whether clients will have to authenticate.
    #[must_use]
    pub fn requires_auth(&self) -> bool {
        self.security.requires_auth()
    }

    /// Shares the engine with the program that holds the [`Link`](crate::Link) of `guard`.
    pub fn embed(&mut self, guard: LinkGuard) {
        self.guard = Some(guard);
    }

    /// Warns of remotely reachable ports that undermine the authentication of the server.
    fn warn_of_insecure_ports(&self) {
        let address = |ports: &[TcpListener]| ports.first()?.local_addr().ok();
        let admin = self.admin.as_ref().and_then(|it| it.local_addr().ok());
        // With a certificate, the admin port requires TLS from remote clients.
        let has_tls = self.security.tls().is_some();
        let ports = [
            (address(&self.plain), false),
            (admin, has_tls),
            (address(&self.tls), true),
        ];
        for (address, is_encrypted) in ports {
            let Some(address) = address.filter(|it| !it.ip().is_loopback()) else {
                continue;
            };
            let risk = match (self.security.admits_anyone(), is_encrypted) {
                (true, false) => {
                    "admits anonymous clients, and accepts tokens and passwords without TLS"
                }
                (false, false) => "accepts tokens and passwords without TLS",
                (true, true) => "admits anonymous clients",
                (false, true) => continue,
            };
            log!(
                WARN,
                "insecure_listener",
                "{address} is reachable from other hosts and {risk}"
            );
        }
    }

    /// Opens the catalog and starts accepting clients.
    ///
    /// # Errors
    /// The catalog cannot be opened, or a thread or listener cannot be started.
    pub fn start(self, runtime: &Runtime) -> Result<Server, StartError> {
        if self.requires_auth() && self.member.as_ref().is_none_or(Member::is_front) {
            self.warn_of_insecure_ports();
        }
        let (options, is_embedded) = (self.options, self.guard.is_some());
        let registry = Arc::new(Registry::new(self.plain.len()));
        let catalog_options = CatalogOptions {
            durability: options.durability,
            require_namespaces: options.require_namespaces,
            registry: Arc::clone(&registry),
            member: self.member.clone(),
        };
        let (catalog, stopped) =
            Catalog::start(runtime, catalog_options, self.guard).map_err(StartError::Catalog)?;
        let shared = Arc::new(Shared {
            handles: runtime.handles().to_vec(),
            router: runtime.router(),
            backups: runtime.backups().clone(),
            scratch_dir: runtime.data_dir(),
            urls: self.advertised.urls().plain.clone(),
            advertised: self.advertised,
            security: self.security,
            durability: options.durability,
            limits: options.limits,
            catalog,
            registry,
            cluster: options.cluster_name,
            require_namespaces: options.require_namespaces,
            default_partitions: options.default_partitions,
            counters: self.counters,
            member: self.member,
            draining: AtomicBool::new(false),
            drop_at_ns: AtomicU64::new(u64::MAX),
            is_embedded,
            started_ms: runtime.clock().wall_ms(),
        });
        let frontends = pulsar::start(
            &shared,
            self.plain,
            self.tls,
            self.relay.as_ref(),
            runtime.clock(),
        )
        .map_err(|(shard, source)| StartError::Frontend { shard, source });
        // The logical shards of a cluster's node share the thread of its front server.
        let needs_thread = self.admin.is_some() || shared.member.is_none();
        let start_admin = || {
            admin::start(
                self.admin,
                Arc::clone(&shared),
                runtime.clock(),
                self.metrics_detail,
                self.node,
            )
            .map_err(StartError::Admin)
        };
        let admin = frontends.and_then(|()| needs_thread.then(start_admin).transpose());
        let mut server = Server {
            shared,
            urls: self.urls,
            admin: None,
            clock: runtime.clock(),
            stopped,
        };
        match admin {
            Ok(admin) => {
                server.admin = admin;
                Ok(server)
            }
            // The engine may go on, so the shards that have begun to listen must stop.
            Err(error) => {
                let _ = server.stop(Duration::ZERO).wait_timeout(UNDO_TIMEOUT);
                Err(error)
            }
        }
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

    /// Returns the URL of each shard: the advertised host, and the port on which it listens.
    #[must_use]
    pub fn urls(&self) -> &[String] {
        &self.urls.plain
    }

    /// Like [`Server::urls`], for TLS. Empty if that is disabled.
    #[must_use]
    pub fn tls_urls(&self) -> &[String] {
        &self.urls.tls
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

    /// Stops the server and leaves the engine running. Connections that have not drained after
    /// `timeout` are dropped. The returned channel closes once the ports and the store are closed.
    pub fn stop(self, timeout: Duration) -> ReplyFrom<()> {
        self.drop_connections_after(timeout);
        drop(self.admin);
        self.stopped
    }

    fn drop_connections_after(&self, timeout: Duration) {
        let drop_at_ns = self.clock.now_ns().saturating_add(nanos(timeout));
        self.shared
            .drop_at_ns
            .fetch_min(drop_at_ns, Ordering::Relaxed);
        self.drain();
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
