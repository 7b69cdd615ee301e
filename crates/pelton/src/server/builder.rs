//! Server configuration.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::PathBuf;

use pelton_server::{
    AdvertisedOptions, BoundServer, ClusterName, Limits, ListenerUrl, SecurityOptions,
    ServerOptions, ShardPorts, message_bytes_max,
};

use super::{Server, error};
use crate::error::{Error, ErrorKind};
use crate::{Durability, Engine};

/// Configures and starts a [`Server`]. Created by [`Server::builder`].
///
/// An address is a [`SocketAddr`] or a string such as `"127.0.0.1:6650"`. Port 0 selects a free
/// port. Every client has full access unless a token key or a password file is set. So an address
/// other than loopback needs one of those, or [`no_authentication`](Self::no_authentication).
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until it is started"]
pub struct ServerBuilder {
    pulsar: Option<String>,
    pulsar_tls: Option<String>,
    admin: Option<String>,
    shard_port_base: u16,
    advertised_host: Option<String>,
    advertised: AdvertisedOptions,
    /// Names and URLs, which are checked at the start.
    listeners: Vec<(String, String)>,
    security: SecurityOptions,
    cluster_name: Option<String>,
    require_namespaces: bool,
}

impl ServerBuilder {
    pub(super) fn new() -> ServerBuilder {
        ServerBuilder {
            pulsar: None,
            pulsar_tls: None,
            admin: None,
            shard_port_base: 0,
            advertised_host: None,
            advertised: AdvertisedOptions::default(),
            listeners: Vec::new(),
            security: SecurityOptions::default(),
            cluster_name: None,
            require_namespaces: false,
        }
    }

    /// Serves Pulsar clients at `address`. Their usual port is 6650.
    pub fn pulsar(mut self, address: impl ToString) -> ServerBuilder {
        self.pulsar = Some(address.to_string());
        self
    }

    /// Also serves Pulsar clients over TLS at `address`. This needs [`pulsar`](Self::pulsar) and
    /// [`tls`](Self::tls).
    pub fn pulsar_tls(mut self, address: impl ToString) -> ServerBuilder {
        self.pulsar_tls = Some(address.to_string());
        self
    }

    /// Serves the admin API, `/metrics` and the status page at `address`.
    pub fn admin(mut self, address: impl ToString) -> ServerBuilder {
        self.admin = Some(address.to_string());
        self
    }

    /// Fixes the Pulsar ports of the shards after the first: shard N listens on `port + N`, and on
    /// `port + 100 + N` with TLS. By default they get free ports.
    ///
    /// Only clients that connect to shards directly need these ports: those that look topics up
    /// over HTTP, and all if [`advertised_ports`](Self::advertised_ports) names each shard.
    pub fn shard_port_base(mut self, port: u16) -> ServerBuilder {
        self.shard_port_base = port;
        self
    }

    /// Sets the host name or IP address, without a port, that lookups return to Pulsar clients.
    ///
    /// The default is the address of the Pulsar port, or the machine's name if that is a wildcard.
    pub fn advertised_host(mut self, host: impl Into<String>) -> ServerBuilder {
        self.advertised_host = Some(host.into());
        self
    }

    /// Sets the ports that lookups return in place of those on which the shards listen.
    ///
    /// Give one for all shards, or one for each, to which clients then connect directly. Clients with a
    /// `pulsar://` URL need neither: by default, they make all connections to that URL.
    pub fn advertised_ports(mut self, ports: impl IntoIterator<Item = u16>) -> ServerBuilder {
        self.advertised.ports = ports.into_iter().collect();
        self
    }

    /// Like [`advertised_ports`](Self::advertised_ports), for TLS.
    pub fn advertised_tls_ports(mut self, ports: impl IntoIterator<Item = u16>) -> ServerBuilder {
        self.advertised.tls_ports = ports.into_iter().collect();
        self
    }

    /// Adds a URL such as `pulsar://example.com:16650` for clients that set this listener name.
    ///
    /// A listener has one URL for all shards or one for each, in their order, and likewise for
    /// `pulsar+ssl://`.
    pub fn advertised_listener(
        mut self,
        name: impl Into<String>,
        url: impl Into<String>,
    ) -> ServerBuilder {
        self.listeners.push((name.into(), url.into()));
        self
    }

    /// Sets the names by which the admin port may be requested, besides `localhost`, IP addresses
    /// and the advertised host. `*` allows any.
    ///
    /// Without this list, only a port that needs no credentials refuses other names.
    pub fn allowed_hosts(mut self, hosts: impl IntoIterator<Item: Into<String>>) -> ServerBuilder {
        self.security.allowed_hosts = hosts.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the name of the cluster in the admin API and in metrics. The default is `pelton`.
    pub fn cluster_name(mut self, name: impl Into<String>) -> ServerBuilder {
        self.cluster_name = Some(name.into());
        self
    }

    /// Sets whether clients are refused in a namespace that has not been created through the admin
    /// API. The default is `false`. The program's own topics always create their namespaces.
    pub fn require_namespaces(mut self, require: bool) -> ServerBuilder {
        self.require_namespaces = require;
        self
    }

    /// Sets the PEM files of the certificate chain and its private key.
    ///
    /// The admin port then accepts HTTPS, and plain HTTP from this host only.
    pub fn tls(
        mut self,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> ServerBuilder {
        self.security.tls_cert = Some(certificate.into());
        self.security.tls_key = Some(key.into());
        self
    }

    /// Authenticates clients by JWTs that are signed with the HMAC secret in `file`.
    pub fn token_secret(mut self, file: impl Into<PathBuf>) -> ServerBuilder {
        self.security.token_secret = Some(file.into());
        self
    }

    /// Authenticates clients by JWTs that the RSA or P-256 public key in `file` verifies.
    pub fn token_public_key(mut self, file: impl Into<PathBuf>) -> ServerBuilder {
        self.security.token_public_key = Some(file.into());
        self
    }

    /// Accepts only JWTs whose audience (`aud`) contains this value. By default, only those that
    /// name no audience are accepted.
    pub fn token_audience(mut self, audience: impl Into<String>) -> ServerBuilder {
        self.security.token_audience = Some(audience.into());
        self
    }

    /// Sets whether the server may listen on addresses other than loopback without authentication,
    /// which gives every client full access. The default is `false`.
    pub fn no_authentication(mut self, allow: bool) -> ServerBuilder {
        self.security.no_authentication = allow;
        self
    }

    /// Authenticates clients by the `user:hash` lines in `file`, as `htpasswd -B` writes them.
    pub fn password_file(mut self, file: impl Into<PathBuf>) -> ServerBuilder {
        self.security.password_file = Some(file.into());
        self
    }

    /// Gives this role to clients that present no credentials, instead of refusing them. It needs a
    /// token key or a password file for the others.
    pub fn anonymous_role(mut self, role: impl Into<String>) -> ServerBuilder {
        self.security.anonymous_role = Some(role.into());
        self
    }

    /// Sets the roles that have every right; `*` matches any but the anonymous one. Authentication
    /// needs at least one. Other roles get their permissions through the admin API.
    pub fn superuser_roles(
        mut self,
        roles: impl IntoIterator<Item: Into<String>>,
    ) -> ServerBuilder {
        self.security.superuser_roles = roles.into_iter().map(Into::into).collect();
        self
    }

    /// Binds the ports and starts to serve `engine`. Blocks until clients can connect.
    ///
    /// Topics that clients create get the same default durability as those of the program. The size
    /// of their messages is limited by [`Builder::entry_bytes_max`](crate::Builder::entry_bytes_max).
    ///
    /// # Errors
    /// Fails if no port is set, an address needs authentication or cannot be bound, a file is
    /// unusable, or the engine is closed or has a server. Nothing is then left listening.
    pub fn start(self, engine: &Engine) -> Result<Server, Error> {
        let (runtime, context) = engine.parts();
        let wait = context.shards.wait_policy();
        self.check()?;
        if engine.is_closed() {
            return Err(Error::new(
                ErrorKind::Closed,
                "cannot start the server: the engine is closed",
            ));
        }
        if !wait.may_block() {
            let text =
                "cannot start the server on a thread that runs a shard; start it on another thread";
            return Err(Error::new(ErrorKind::WouldBlock, text));
        }
        let guard = context.link.acquire().ok_or_else(|| {
            let text =
                "the engine already has a server; give that one both ports, or shut it down first";
            Error::new(ErrorKind::Busy, text)
        })?;
        let ports = ShardPorts {
            shards: engine.shards(),
            base: self.shard_port_base,
        };
        let admin = resolve(self.admin)?;
        let options = ServerOptions {
            addresses: resolve(self.pulsar)?.map_or(Vec::new(), |first| ports.plain(first)),
            tls_addresses: resolve(self.pulsar_tls)?.map_or(Vec::new(), |first| ports.tls(first)),
            security: self.security,
            advertised_host: self.advertised_host.as_deref().map(url_host).transpose()?,
            advertised: AdvertisedOptions {
                listeners: self
                    .listeners
                    .iter()
                    .map(listener_url)
                    .collect::<Result<_, _>>()?,
                ..self.advertised
            },
            durability: match runtime.durable() {
                true => Durability::Synced,
                false => Durability::Memory,
            },
            limits: Limits {
                message_bytes_max: message_bytes_max(&context.log, runtime.durable()),
                ..Limits::default()
            },
            default_partitions: 0,
            cluster_name: cluster_name(self.cluster_name)?,
            require_namespaces: self.require_namespaces,
        };
        let helpers = runtime.helpers();
        let bound = helpers.scope(|| BoundServer::bind(options, engine.clock()));
        let mut bound = bound.map_err(error::start)?;
        let admin = admin.map(|address| bound.bind_admin(address)).transpose();
        let admin = admin.map_err(error::start)?;
        bound.embed(guard);
        let running = helpers.scope(|| bound.start(runtime));
        let running = Some(running.map_err(error::start)?);
        Ok(Server {
            running,
            admin,
            wait,
        })
    }

    fn ignored(&self) -> crate::ignored::Checks<3> {
        let hosts = &self.security.allowed_hosts;
        let is_host = |text: &str| text == "*" || !text.contains(['/', '*', ' ']);
        [
            (
                self.pulsar.is_none()
                    && (self.shard_port_base != 0 || self.advertised_host.is_some()),
                "shard_port_base and advertised_host need pulsar",
            ),
            (
                self.admin.is_none() && !hosts.is_empty(),
                "allowed_hosts needs admin",
            ),
            (
                !hosts.iter().all(|it| is_host(it)),
                "no request can match one of the allowed_hosts; give HOST, HOST:PORT or *",
            ),
        ]
    }

    fn check(&self) -> Result<(), Error> {
        let lacks_tls_part = self.pulsar.is_none() || self.security.tls_cert.is_none();
        let ports = [&self.advertised.ports[..], &self.advertised.tls_ports].concat();
        let why = if self.pulsar_tls.is_some() && lacks_tls_part {
            "pulsar_tls needs both pulsar and tls"
        } else if self.pulsar.is_none() && self.admin.is_none() {
            "there is no port; set pulsar, admin or both"
        } else if self.pulsar.is_none() && !(ports.is_empty() && self.listeners.is_empty()) {
            "advertised ports and listeners need pulsar"
        } else if self.security.anonymous_role.as_deref() == Some("") {
            "anonymous_role is empty"
        } else if ports.contains(&0) {
            "an advertised port cannot be 0"
        } else if let Err(why) = crate::ignored::check(&self.ignored()) {
            why
        } else {
            return Ok(());
        };
        Err(error::options(why))
    }
}

fn url_host(host: &str) -> Result<String, Error> {
    pelton_server::url_host(host)
        .map_err(|why| error::options(format!("advertised_host is {host:?}: {why}")))
}

fn cluster_name(name: Option<String>) -> Result<ClusterName, Error> {
    let Some(name) = name else {
        return Ok(ClusterName::default());
    };
    ClusterName::parse(&name)
        .map_err(|why| error::options(format!("cluster_name is {name:?}: {why}")))
}

fn listener_url((name, url): &(String, String)) -> Result<ListenerUrl, Error> {
    ListenerUrl::new(name, url)
        .map_err(|why| error::options(format!("advertised_listener is {name:?}, {url:?}: {why}")))
}

fn resolve(address: Option<String>) -> Result<Option<SocketAddr>, Error> {
    let Some(address) = address else {
        return Ok(None);
    };
    let first = address
        .to_socket_addrs()
        .and_then(|mut all| all.next().ok_or(io::ErrorKind::AddrNotAvailable.into()));
    first
        .map(Some)
        .map_err(|source| error::listen(address, source))
}
