//! The HTTP server: connections, TLS, timeouts and rate limiting.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt as _, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::http::request::Parts;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use pelton_shard::broker::flow::{Admission, CONTROL_BURST};
use pelton_shard::{Clock, DescriptorBudget, reply, spawn_named};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, oneshot};
use tokio::task::{self, LocalSet};
use tokio::time;
use tokio_rustls::TlsAcceptor;

use super::access::{self, Logins, Peer};
use super::compaction::Compactor;
use super::context::{Admin, Context};
use super::detail::MetricsDetail;
use super::forward;
use super::hosts::HostPolicy;
use super::node::{Node, NodeLink};
use super::path::segments;
use super::request::Request;
use super::response::{HttpError, Result};
use super::routes;
use crate::auth::{common_name, log_refused_certificate};
use crate::peers::{self, Identity};
use crate::pulsar::Relay;
use crate::state::Shared;

/// The time from accept to the last byte of the response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The time for each of the TLS handshake, the head and the body.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The first byte of a TLS connection (RFC 8446, section 5.1).
const TLS_HANDSHAKE: u8 = 22;

const BODY_BYTES_MAX: usize = 64 << 10;
const HEAD_BYTES_MAX: usize = 16 << 10;

/// The delay after a failed accept, which usually means that file descriptors ran out.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Once this many addresses are tracked, those with a full quota are dropped.
const ADDRESSES_MAX: usize = 1_024;

/// Stops the admin thread when dropped.
#[derive(Debug)]
pub(crate) struct AdminHandle {
    _stop: oneshot::Sender<Infallible>,
}

/// The keys and the relay with which a node accepts relayed clients.
#[derive(Debug)]
pub(crate) struct Relayed {
    pub(crate) identity: Identity,
    pub(crate) relay: Relay,
}

/// Starts the admin thread. Without a listener, it only compacts the topics that have a threshold.
pub(crate) fn start(
    listener: Option<std::net::TcpListener>,
    shared: Arc<Shared>,
    clock: Clock,
    metrics_detail: MetricsDetail,
    node: Option<(NodeLink, Relayed)>,
) -> io::Result<AdminHandle> {
    let (node, relayed) = node.unzip();
    let hosts = HostPolicy::new(&shared);
    (listener.iter()).try_for_each(|it| it.set_nonblocking(true))?;
    let (stop, stopped) = oneshot::channel();
    let (start, started) = reply();
    spawn_named("pelton-admin", move || {
        // Built here, because the caller may be in a runtime, where dropping another one panics.
        let runtime = match tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
        {
            Ok(runtime) => runtime,
            Err(error) => return start.send(Err(error)),
        };
        start.send(Ok(()));
        let tasks = LocalSet::new();
        tasks.spawn_local(async move {
            let compactor = Compactor::new(Arc::clone(&shared), Rc::default());
            task::spawn_local(Rc::clone(&compactor).enforce_thresholds(clock.clone()));
            let Some(listener) = listener else { return };
            let start_node =
                |link| Node::start(link, Arc::clone(&shared), clock.clone(), metrics_detail);
            let connections = DescriptorBudget::new(shared.handles.len()).admin_connections();
            let service = Rc::new(Service {
                admin: Rc::new(Admin::new(metrics_detail, compactor)),
                node: node.map(start_node),
                relayed,
                forwards: Semaphore::new(connections / 2),
                quotas: RefCell::default(),
                logins: Logins::new(clock.clone()),
                shared,
                clock,
                hosts,
            });
            let Err(error) = service.accept(listener, connections).await;
            pelton_shard::log!(ERROR, "admin_failed", "the admin API stopped: {error}");
        });
        let _ = tasks.block_on(&runtime, stopped);
    })?;
    started.wait().map_err(io::Error::other)??;
    Ok(AdminHandle { _stop: stop })
}

/// State shared by all requests.
struct Service {
    shared: Arc<Shared>,
    clock: Clock,
    hosts: HostPolicy,
    admin: Rc<Admin>,
    /// Present in a cluster.
    node: Option<Rc<Node>>,
    relayed: Option<Relayed>,
    /// A forwarded request holds a connection here while it needs one at the owner. If they could take
    /// all, two nodes would wait for each other.
    forwards: Semaphore,
    /// Request quotas by client address, because each request takes time on the shards.
    quotas: RefCell<BTreeMap<IpAddr, Admission>>,
    logins: Logins,
}

impl Service {
    async fn accept(
        self: Rc<Self>,
        listener: std::net::TcpListener,
        connections: usize,
    ) -> io::Result<Infallible> {
        let listener = TcpListener::from_std(listener)?;
        // Further connections wait in the listen backlog.
        let permits = Arc::new(Semaphore::new(connections));
        loop {
            let permit = Arc::clone(&permits).acquire_owned().await;
            let permit = permit.map_err(io::Error::other)?;
            let Ok((socket, address)) = listener.accept().await else {
                time::sleep(ACCEPT_BACKOFF).await;
                continue;
            };
            let service = Rc::clone(&self);
            task::spawn_local(async move {
                // A connection that fails or times out is simply closed.
                let is_untimed = Cell::new(false);
                let mut serving = pin!(service.negotiate(socket, address, &is_untimed));
                if time::timeout(REQUEST_TIMEOUT, &mut serving).await.is_err() && is_untimed.get() {
                    let _ = serving.await;
                }
                drop(permit);
            });
        }
    }

    /// Serves a connection, over TLS if that is configured and the client starts a handshake.
    async fn negotiate(
        &self,
        socket: TcpStream,
        address: SocketAddr,
        is_untimed: &Cell<bool>,
    ) -> io::Result<()> {
        let mut peer = Peer {
            address,
            is_tls: false,
            is_relayed: false,
            common_name: None,
        };
        let deadline = time::Instant::now() + READ_TIMEOUT;
        let mut first = [0];
        time::timeout_at(deadline, socket.peek(&mut first)).await??;
        if let Some(relayed) = self
            .relayed
            .as_ref()
            .filter(|_| first == [peers::FIRST_BYTE])
        {
            return self.serve_relayed(relayed, socket, is_untimed).await;
        }
        if let Some(config) = self
            .shared
            .security
            .tls()
            .filter(|_| first == [TLS_HANDSHAKE])
        {
            let handshake = TlsAcceptor::from(config).accept(socket);
            let socket = time::timeout_at(deadline, handshake).await?;
            let socket = socket.inspect_err(|error| log_refused_certificate(error, address))?;
            peer.is_tls = true;
            peer.common_name = common_name(socket.get_ref().1.peer_certificates());
            return self.serve(socket, &peer, is_untimed).await;
        }
        self.serve(socket, &peer, is_untimed).await
    }

    async fn serve_relayed(
        &self,
        Relayed { identity, relay }: &Relayed,
        socket: TcpStream,
        is_untimed: &Cell<bool>,
    ) -> io::Result<()> {
        let (stream, ticket) = identity.accept(socket).await?;
        if let Some(shard) = ticket.shard {
            return relay.receive(shard, stream, ticket, &self.shared);
        }
        let peer = Peer {
            address: ticket.address,
            is_tls: ticket.is_tls,
            is_relayed: true,
            common_name: ticket.common_name,
        };
        self.serve(stream, &peer, is_untimed).await
    }

    async fn serve(
        &self,
        socket: impl AsyncRead + AsyncWrite + Unpin,
        peer: &Peer,
        is_untimed: &Cell<bool>,
    ) -> io::Result<()> {
        let service = service_fn(|request| async {
            let result = self.handle(request, peer, is_untimed).await;
            Ok::<_, Infallible>(result.unwrap_or_else(HttpError::into_response))
        });
        http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(READ_TIMEOUT)
            .max_buf_size(HEAD_BYTES_MAX)
            // Some clients send an unannounced body after a DELETE.
            .keep_alive(false)
            // Otherwise a client that disconnects cancels its request between two steps.
            .half_close(true)
            .serve_connection(TokioIo::new(socket), service)
            .await
            .map_err(io::Error::other)
    }

    async fn handle(
        &self,
        request: hyper::Request<Incoming>,
        peer: &Peer,
        is_untimed: &Cell<bool>,
    ) -> Result {
        let (head, body) = request.into_parts();
        // The host of a relayed request is that of the node that has checked it.
        if !peer.is_relayed {
            self.hosts.check(&head, peer.is_tls)?;
        }
        self.admit(peer.address.ip())?;
        access::check_transport(&self.shared.security, peer)?;
        let path = segments(&head)?;
        let path = Vec::from_iter(path.iter().map(|it| &**it));
        let route = routes::find(&path);
        let required = route.access(&head.method);
        let restricted_to =
            access::authorize(&self.shared, &self.logins, required, &head, peer).await?;
        let body = read_body(body).await?;
        let request = Request::new(&head, body.clone());
        let (shared, admin) = (Arc::clone(&self.shared), Rc::clone(&self.admin));
        let cx = match &self.node {
            Some(node) => {
                node.context(&head, &path, &route, request, peer.is_tls, restricted_to)
                    .await
            }
            None => Ok(Context::new(
                shared,
                self.clock.clone(),
                admin,
                request,
                restricted_to,
            )),
        };
        is_untimed.set(route.is_untimed());
        let cx = match cx {
            Ok(cx) => cx,
            Err(error) => return self.forward_redirect(error, peer, &head, body).await,
        };
        route.call(&head.method, &cx).await
    }

    /// Asks the owner in place of redirecting to it, if clients have only one port.
    async fn forward_redirect(
        &self,
        error: HttpError,
        peer: &Peer,
        head: &Parts,
        body: Bytes,
    ) -> Result {
        match error.redirected_shard().zip(self.shared.member.as_ref()) {
            Some((shard, _)) if peer.is_relayed => Err(HttpError::unavailable(format!(
                "logical shard {shard} is changing its owner"
            ))),
            Some((shard, member)) if self.shared.advertised.relays_to(&*member.cluster, shard) => {
                let _permit = self
                    .forwards
                    .try_acquire()
                    .map_err(|_| HttpError::unavailable("too many requests are being forwarded"))?;
                forward::to_owner(&*member.cluster, shard, peer, head.clone(), body).await
            }
            _ => Err(error),
        }
    }

    fn admit(&self, address: IpAddr) -> Result<()> {
        let mut quotas = self.quotas.borrow_mut();
        if quotas.len() >= ADDRESSES_MAX {
            let now_ns = self.clock.now_ns();
            quotas.retain(|_, quota| quota.tokens(now_ns) < CONTROL_BURST.cast_signed());
        }
        Ok(self.shared.handles[0].admit(quotas.entry(address).or_default(), 1, Duration::ZERO)?)
    }
}

async fn read_body(body: Incoming) -> Result<Bytes> {
    match time::timeout(READ_TIMEOUT, Limited::new(body, BODY_BYTES_MAX).collect()).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(error)) => Err(HttpError::invalid(format!(
            "the body is incomplete or larger than {BODY_BYTES_MAX} bytes: {error}"
        ))),
        Err(_) => Err(HttpError::invalid("timed out reading the body")),
    }
}
