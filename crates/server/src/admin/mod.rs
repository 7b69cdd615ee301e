//! The admin interface: HTTP for operators and their tools, on a thread of its own.
//!
//! A request is matched (`route.rs`), asks the shards through their control lanes (`ask.rs`) as any
//! client would, and is answered. Shards know nothing of it: a slow or hostile client holds a place
//! here, for as long as [`REQUEST_MAX`], and nothing else.

mod access;
mod answer;
mod ask;
mod collector;
mod contract;
mod delete;
mod explain;
mod health;
mod hosts;
mod metrics;
mod overview;
mod partitions;
mod policies;
mod position;
mod rates;
mod route;
mod schemas;
mod stats;
mod topics;
mod visibility;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header::{HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE};
use hyper::rt::{Read, Write};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use pelton_shard::broker::flow::{Admission, CONTROL_BURST, ControlQuota};
use pelton_shard::{Clock, DescriptorBudget, spawn_named};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::LocalSet;
use tokio::time;
use tokio_rustls::TlsAcceptor;

use crate::auth::common_name;
use crate::state::Shared;

use access::Peer;
use answer::{Answer, Failure};
use collector::Collector;

/// From accept to the last byte of the answer.
const REQUEST_MAX: Duration = Duration::from_secs(30);

/// From accept to the last byte of the head, and from there to the last one of the body.
const HEAD_MAX: Duration = Duration::from_secs(5);

/// What a connection with TLS begins with, and none without. Source: RFC 8446, 5.1.
const TLS_HANDSHAKE: u8 = 22;

/// Of a request; the largest one is a policy.
const BODY_BYTES_MAX: usize = 64 << 10;
const HEAD_BYTES_MAX: usize = 16 << 10;

/// Until an accept that failed is tried again: there may be no file handle left.
const ACCEPT_AGAIN: Duration = Duration::from_millis(100);

/// Addresses whose quota is kept; beyond that, those with a full one are forgotten.
const SOURCES_MAX: usize = 1_024;

/// The context of a request. Clones share everything except `restricted_to`.
#[derive(Clone, Debug)]
struct State {
    shared: Arc<Shared>,
    clock: Clock,
    collector: Rc<RefCell<Collector>>,
    /// What callers may still ask, by address: a call is a request to one shard or to each.
    quotas: Rc<RefCell<BTreeMap<IpAddr, Admission>>>,
    hosts: Rc<hosts::HostPolicy>,
    /// The role whose permissions limit which topics this request sees; `None` sees all.
    restricted_to: Option<String>,
}

/// Takes its port; gives the address too.
///
/// # Errors
/// One line: which address was taken.
pub(crate) fn bind(listen: SocketAddr) -> Result<(SocketAddr, std::net::TcpListener), String> {
    let bound = std::net::TcpListener::bind(listen).and_then(|listener| {
        listener.set_nonblocking(true)?;
        Ok((listener.local_addr()?, listener))
    });
    bound.map_err(|error| {
        format!(
            "listening on {listen} failed: {error}; end what uses it, or name another with --admin"
        )
    })
}

/// Answers until the process ends.
///
/// # Errors
/// One line: the kernel gives no thread.
pub(crate) fn start(
    listener: std::net::TcpListener,
    shared: &Arc<Shared>,
    clock: Clock,
) -> Result<(), String> {
    let shared = Arc::clone(shared);
    let thread = move || {
        let state = State {
            shared: Arc::clone(&shared),
            clock,
            collector: Rc::new(RefCell::new(Collector::new(shared.handles.len()))),
            quotas: Rc::default(),
            hosts: Rc::new(hosts::HostPolicy::new(&listener, &shared)),
            restricted_to: None,
        };
        if let Err(error) = run(listener, state) {
            pelton_shard::log!(ERROR, "admin_failed", "the admin interface ended: {error}");
        }
    };
    spawn_named("pelton-admin", thread)
        .map_err(|error| format!("starting the admin interface failed: {error}"))?;
    Ok(())
}

fn run(listener: std::net::TcpListener, state: State) -> io::Result<()> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_io().enable_time().build()?;
    LocalSet::new().block_on(&runtime, async {
        accept(TcpListener::from_std(listener)?, Rc::new(state)).await
    })
}

async fn accept(listener: TcpListener, state: Rc<State>) -> io::Result<()> {
    // Further connections wait in the backlog of the socket.
    let budget = DescriptorBudget::new(state.shared.handles.len());
    let places = Arc::new(Semaphore::new(budget.admin_connections()));
    loop {
        let place = Arc::clone(&places).acquire_owned().await;
        let place = place.map_err(io::Error::other)?;
        let Ok((socket, address)) = listener.accept().await else {
            time::sleep(ACCEPT_AGAIN).await;
            continue;
        };
        let state = Rc::clone(&state);
        tokio::task::spawn_local(async move {
            let _place = place;
            // Whoever does not ask or take the answer in time is left alone; that is all.
            let _ = time::timeout(REQUEST_MAX, attend(&state, socket, address)).await;
        });
    }
}

/// With TLS if there is a certificate and the client begins it.
async fn attend(state: &State, socket: TcpStream, address: SocketAddr) {
    let mut peer = Peer {
        address,
        is_tls: false,
        common_name: None,
    };
    let Some(config) = state.shared.security.tls() else {
        return converse(state, TokioIo::new(socket), &peer).await;
    };
    let sealed = time::timeout(HEAD_MAX, async {
        let mut first = [0];
        socket.peek(&mut first).await?;
        match first {
            [TLS_HANDSHAKE] => TlsAcceptor::from(config).accept(socket).await.map(Ok),
            _ => Ok(Err(socket)),
        }
    });
    match sealed.await {
        Ok(Ok(Ok(socket))) => {
            peer.is_tls = true;
            peer.common_name = common_name(socket.get_ref().1.peer_certificates());
            converse(state, TokioIo::new(socket), &peer).await;
        }
        Ok(Ok(Err(socket))) => converse(state, TokioIo::new(socket), &peer).await,
        Ok(Err(_)) | Err(_) => {}
    }
}

async fn converse(state: &State, socket: impl Read + Write + Unpin, peer: &Peer) {
    let service = service_fn(|request| handle(state, request, peer));
    // One request each: some clients send a body nobody asked for behind a DELETE.
    let mut http = http1::Builder::new();
    let connection = http
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_MAX)
        .max_buf_size(HEAD_BYTES_MAX)
        .keep_alive(false)
        // Otherwise a client that disconnects cancels its request between two steps.
        .half_close(true)
        .serve_connection(socket, service);
    let _ = connection.await;
}

async fn handle(
    state: &State,
    request: Request<Incoming>,
    peer: &Peer,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let (head, body) = request.into_parts();
    if let Err(refused) = state.hosts.check(&head, peer.is_tls) {
        return Ok(Answer::from(refused).into());
    }
    if let Err(quota) = state.admit(peer.address.ip()) {
        let seconds = quota.retry_after.as_secs() + 1;
        let mut response = Response::from(Answer::from(Failure::too_many(quota)));
        let headers = response.headers_mut();
        headers.insert(RETRY_AFTER, HeaderValue::from(seconds));
        return Ok(response);
    }
    let state = &match access::authorize(state, &head, peer).await {
        Ok(restricted_to) => State {
            restricted_to,
            ..state.clone()
        },
        Err(refused) => return Ok(refuse(state, refused)),
    };
    let body = Limited::new(body, BODY_BYTES_MAX).collect();
    let answered = match time::timeout(HEAD_MAX, body).await {
        Ok(Ok(body)) => route::answer(state, &head, &body.to_bytes()).await,
        Ok(Err(error)) => Err(Failure::bad(format!(
            "the body did not come whole, or is larger than {BODY_BYTES_MAX} bytes: {error}"
        ))),
        Err(_) => Err(Failure::bad("the body did not come in time")),
    };
    Ok(answered.unwrap_or_else(Answer::from).into())
}

/// Says what would be taken, if nobody knows who asked: a browser then asks whoever sits there.
fn refuse(state: &State, refused: Failure) -> Response<Full<Bytes>> {
    let mut response = Response::from(Answer::from(refused));
    if response.status() == StatusCode::UNAUTHORIZED {
        let taken = match state.shared.security.accepts_passwords() {
            true => "Basic realm=\"pelton\"",
            false => "Bearer",
        };
        let taken = HeaderValue::from_static(taken);
        response.headers_mut().insert(WWW_AUTHENTICATE, taken);
    }
    response
}

impl State {
    fn admit(&self, from: IpAddr) -> Result<(), ControlQuota> {
        let mut quotas = self.quotas.borrow_mut();
        if quotas.len() >= SOURCES_MAX {
            let now_ns = self.clock.now_ns();
            quotas.retain(|_, quota| quota.tokens(now_ns) < CONTROL_BURST.cast_signed());
        }
        self.shared.handles[0].admit(quotas.entry(from).or_default(), 1)
    }
}
