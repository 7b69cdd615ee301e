//! Assembles a server: binds its ports, opens the catalog and starts a frontend on each shard.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use pelton_shard::broker::storage::Durability;
use pelton_shard::net::TcpListener;
use pelton_shard::{Clock, Runtime, SERVER_FILE};

use crate::auth::{Security, SecurityOptions};
use crate::catalog::Catalog;
use crate::pulsar;
use crate::registry::Registry;
use crate::state::{Counters, Limits, Shared};

/// What a server is to do.
#[derive(Clone, Debug)]
pub struct Serving {
    /// One for each shard; 0 as a port takes any.
    pub addresses: Vec<SocketAddr>,
    /// The same for TLS, if there is a certificate.
    pub tls_addresses: Vec<SocketAddr>,
    /// Who may come in, and how.
    pub security: SecurityOptions,
    /// What clients are told in place of the host they are listened to on.
    pub advertised_host: Option<String>,
    /// Of new topics.
    pub durability: Durability,
    /// What clients may take.
    pub limits: Limits,
    /// Partitions of topics that clients make by asking how many they have; 0: such topics have none.
    pub default_partitions: u32,
}

/// A server that listens.
#[derive(Debug)]
pub struct Server {
    shared: Arc<Shared>,
}

/// Ports and keys of a server that has no engine yet. Who connects waits.
#[derive(Debug)]
pub(crate) struct Entrances {
    security: Security,
    plain: (Vec<String>, Vec<TcpListener>),
    tls: (Vec<String>, Vec<TcpListener>),
}

impl Entrances {
    /// # Errors
    /// One line: which address was taken, or which file cannot be used.
    pub(crate) fn take(serving: &Serving, clock: Clock) -> Result<Entrances, String> {
        let security =
            Security::start(serving.security.clone(), clock).map_err(|error| error.to_string())?;
        let plain = serving.listen("pulsar", &serving.addresses)?;
        let tls = match security.tls() {
            Some(_) => serving.listen("pulsar+ssl", &serving.tls_addresses)?,
            None => Default::default(),
        };
        Ok(Entrances {
            security,
            plain,
            tls,
        })
    }
}

impl Server {
    /// Listens, and lets clients in.
    ///
    /// # Errors
    /// One line: which address was taken, or what else was not to be had.
    pub fn start(runtime: &Runtime, serving: &Serving) -> Result<Server, String> {
        let entrances = Entrances::take(serving, runtime.clock())?;
        Server::start_at(entrances, runtime, serving)
    }

    /// The same with ports that were taken before.
    pub(crate) fn start_at(
        entrances: Entrances,
        runtime: &Runtime,
        serving: &Serving,
    ) -> Result<Server, String> {
        let Entrances {
            security,
            plain: (urls, plain),
            tls: (tls_urls, tls),
        } = entrances;
        let catalog =
            Catalog::start(runtime, serving.durability).map_err(|error| no_records(&error))?;
        let shared = Arc::new(Shared {
            handles: runtime.handles().to_vec(),
            router: runtime.router(),
            urls,
            tls_urls,
            security,
            durability: serving.durability,
            limits: serving.limits,
            catalog,
            registry: Registry::new(plain.len()),
            default_partitions: serving.default_partitions,
            counters: Counters::default(),
            draining: AtomicBool::new(false),
            started_ms: runtime.clock().wall_ms(),
        });
        let mut tls = tls.into_iter();
        for (shard, listener) in (0..).zip(plain) {
            let listeners = [listener].into_iter().chain(tls.next());
            pulsar::start(&shared, shard, listeners.collect()).map_err(|error| {
                format!("starting the network of shard {shard} failed: {error}")
            })?;
        }
        Ok(Server { shared })
    }

    /// What all connections share.
    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// Where clients may connect to, the first shard's port first.
    #[must_use]
    pub fn urls(&self) -> &[String] {
        &self.shared.urls
    }

    /// The same with TLS; empty without a certificate.
    #[must_use]
    pub fn tls_urls(&self) -> &[String] {
        &self.shared.tls_urls
    }

    /// Reads certificates, keys and passwords again. Who is connected stays.
    ///
    /// # Errors
    /// One line: which file cannot be used, and why. Then what was in force stays so.
    pub fn reload(&self) -> Result<(), String> {
        self.shared
            .security
            .reload()
            .map_err(|error| error.to_string())
    }

    /// Whether clients have to prove who they are.
    #[must_use]
    pub fn asks(&self) -> bool {
        self.shared.security.requires_auth()
    }

    /// Lets nobody new in, and closes each connection once it is owed nothing.
    pub fn drain(&self) {
        self.shared.draining.store(true, Ordering::Release);
        self.shared
            .handles
            .iter()
            .for_each(pelton_shard::ShardHandle::wake);
    }

    /// Connections that are open.
    #[must_use]
    pub fn open(&self) -> u64 {
        self.shared.counters.open.load(Ordering::Relaxed)
    }
}

impl Serving {
    /// Takes the addresses; the URLs that clients are told, and the sockets.
    fn listen(
        &self,
        scheme: &str,
        addresses: &[SocketAddr],
    ) -> Result<(Vec<String>, Vec<TcpListener>), String> {
        let taken = addresses.iter().map(|&address| {
            let bound = TcpListener::bind(address)
                .and_then(|listener| Ok((listener.local_addr()?, listener)));
            let (address, listener) = bound.map_err(|error| {
                format!("listening on {address} failed: {error}; end what uses it, or name another with --listen, --listen-tls or --shard-port-base")
            })?;
            Ok((format!("{scheme}://{}", self.advertised(address)), listener))
        });
        taken.collect()
    }

    /// The address that clients are told: nobody can connect to a wildcard.
    fn advertised(&self, address: SocketAddr) -> String {
        let port = address.port();
        match &self.advertised_host {
            Some(host) => format!("{host}:{port}"),
            None if address.ip().is_unspecified() => format!("{}:{port}", host_name()),
            None => address.to_string(),
        }
    }
}

/// As the kernel says it; others may know the host by another name.
fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    match name.trim() {
        "" => "localhost".to_owned(),
        name => name.to_owned(),
    }
}

fn no_records(error: &io::Error) -> String {
    let remedy = match error.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
            "put it back from a copy, or move it away and set those again: it holds no messages"
        }
        _ => "make sure that the disk has space, and that the file can be read and written",
    };
    format!(
        "opening {SERVER_FILE} (partitions, rights, policies, schemas) failed: {error}; {remedy}"
    )
}
