//! The connections of a client: handshakes, lookups, blocking requests and polling.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use mio::{Events, Poll, Token, Waker};
use pelton_sys::{Clock, nanos};
use pelton_wire::commands::{
    AuthData, AuthResponse, Command, Connect, Lookup, LookupOutcome, Pong,
};
use pelton_wire::{Frame, MESSAGE_BYTES_MAX, NO_ID, Secret, ServerError, Split, encode, split};

use crate::address::Address;
use crate::connection::Connection;
use crate::error::ClientError;
use crate::security::Security;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const REDIRECTS_MAX: usize = 20;
const CLIENT_VERSION: &str = concat!("pelton ", env!("CARGO_PKG_VERSION"));
const PROTOCOL_VERSION: i32 = 20;
const WAKER: Token = Token(usize::MAX);

/// Identifies a connection. Ids are not reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LinkId(usize);

/// The key of a connection in the pool.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Route {
    address: Address,
    /// The broker behind `address`, if that is a proxy.
    broker: Option<String>,
    /// Which of the connections to this broker.
    lane: usize,
}

#[derive(Debug)]
struct Link {
    id: LinkId,
    route: Route,
    connection: Connection,
}

/// An event from [`Pool::poll`].
pub(crate) enum Input<'a> {
    Frame(LinkId, &'a Frame<'a>),
    Lost(LinkId),
}

/// Input that arrived during a request.
#[derive(Debug)]
enum Deferred {
    Frame(LinkId, Vec<u8>),
    Lost(LinkId),
}

/// The server's version, size limit and address, from the handshake.
#[derive(Debug, Default)]
pub(crate) struct ServerInfo {
    pub(crate) version: String,
    pub(crate) message_bytes_max: usize,
    pub(crate) peer: Option<SocketAddr>,
}

#[derive(Debug)]
pub(crate) struct Pool {
    /// The servers of the service URL, starting with the one in use.
    services: VecDeque<Address>,
    security: Security,
    poll: Poll,
    events: Events,
    clock: Clock,
    links: Vec<Link>,
    deferred: VecDeque<Deferred>,
    /// The last id given to a connection or request.
    serial: usize,
    server: ServerInfo,
    /// The time beyond which no call waits.
    deadline_ns: u64,
}

impl Pool {
    pub(crate) fn connect(service: Address, security: Security) -> Result<Pool, ClientError> {
        let mut pool = Pool {
            poll: Poll::new().map_err(|error| ClientError::connection(&service, error))?,
            services: service.servers(),
            security,
            events: Events::with_capacity(256),
            clock: Clock::new(),
            links: Vec::new(),
            deferred: VecDeque::new(),
            serial: 0,
            server: ServerInfo::default(),
            deadline_ns: u64::MAX,
        };
        pool.service_link()?;
        Ok(pool)
    }

    pub(crate) fn server(&self) -> &ServerInfo {
        &self.server
    }

    pub(crate) fn clock(&self) -> &Clock {
        &self.clock
    }

    pub(crate) fn set_deadline(&mut self, deadline_ns: u64) {
        self.deadline_ns = deadline_ns;
    }

    /// Returns `limit`, or the time until the deadline if that is shorter.
    pub(crate) fn timeout(&self, limit: Duration) -> Duration {
        let left_ns = self.deadline_ns.saturating_sub(self.clock.now_ns());
        limit.min(Duration::from_nanos(left_ns))
    }

    pub(crate) fn waker(&self) -> Result<Waker, ClientError> {
        Waker::new(self.poll.registry(), WAKER).map_err(|error| self.failed(error))
    }

    pub(crate) fn failed(&self, why: impl ToString) -> ClientError {
        ClientError::connection(&self.services[0], why)
    }

    pub(crate) fn refused(&self, code: ServerError, message: &str) -> ClientError {
        let (url, message) = (self.services[0].to_string(), message.to_owned());
        ClientError::Refused { url, code, message }
    }

    /// Returns the output buffer of a connection, unless it has been lost.
    pub(crate) fn output(&mut self, id: LinkId) -> Option<&mut Vec<u8>> {
        let index = self.links.binary_search_by_key(&id.0, |link| link.id.0);
        Some(self.links[index.ok()?].connection.output())
    }

    /// Returns a connection to the service URL.
    pub(crate) fn service_link(&mut self) -> Result<LinkId, ClientError> {
        let mut untried = self.services.len();
        loop {
            let address = self.services[0].clone();
            let linked = self.link(Route {
                address,
                broker: None,
                lane: 0,
            });
            untried -= 1;
            if linked.is_ok() || untried == 0 {
                return linked;
            }
            self.services.rotate_left(1);
        }
    }

    /// Returns connection number `lane` to the broker that owns `topic`.
    pub(crate) fn owner_link(&mut self, topic: &str, lane: usize) -> Result<LinkId, ClientError> {
        let (mut link, mut authoritative) = (self.service_link()?, None);
        let is_tls = self.services[0].is_tls();
        for _ in 0..REDIRECTS_MAX {
            let lookup = |request_id| Lookup {
                topic,
                request_id,
                authoritative,
                ..Lookup::default()
            };
            let (url, outcome, is_proxied, is_authoritative) =
                self.request(link, lookup, |reply| {
                    let Command::LookupResponse(found) = reply else {
                        return None;
                    };
                    // A client that was asked for TLS never falls back to a plain port.
                    let url = if is_tls {
                        found.broker_service_url_tls
                    } else {
                        found.broker_service_url
                    };
                    let is_proxied = found.proxy_through_service_url();
                    Some((
                        url?.to_owned(),
                        found.response,
                        is_proxied,
                        found.authoritative,
                    ))
                })?;
            let owner = Address::pulsar(&url)
                .ok()
                .filter(|it| it.is_tls() == is_tls);
            let owner = owner.ok_or_else(|| self.failed(format!("a lookup returned {url:?}")))?;
            let (address, broker) = match is_proxied {
                true => (self.services[0].clone(), Some(owner.authority())),
                false => (owner, None),
            };
            link = self.link(Route {
                address,
                broker,
                lane,
            })?;
            if outcome != Some(LookupOutcome::Redirect) {
                return Ok(link);
            }
            authoritative = is_authoritative;
        }
        Err(self.failed("a lookup was redirected too often"))
    }

    fn link(&mut self, route: Route) -> Result<LinkId, ClientError> {
        if let Some(link) = self.links.iter().find(|link| link.route == route) {
            return Ok(link.id);
        }
        let is_first = self.serial == 0;
        self.serial += 1;
        let (id, registration) = (
            LinkId(self.serial),
            (self.poll.registry(), Token(self.serial)),
        );
        let timeout = self.timeout(RESPONSE_TIMEOUT);
        let mut connection = Connection::open(
            &route.address,
            &self.security,
            registration,
            is_first,
            timeout,
        )?;
        let authentication = self.security.authentication();
        let connect = Connect {
            client_version: CLIENT_VERSION,
            protocol_version: Some(PROTOCOL_VERSION),
            auth_method_name: authentication.map(|(method, _)| method),
            auth_data: authentication.map(|(_, data)| Secret(data)),
            proxy_to_broker_url: route.broker.as_deref(),
            ..Connect::default()
        };
        encode(connect, connection.output());
        let peer = connection.peer();
        self.links.push(Link {
            id,
            route,
            connection,
        });
        let connected = self.response(id, NO_ID, |reply| match reply {
            Command::Connected(connected) => Some(ServerInfo {
                version: connected.server_version.to_owned(),
                message_bytes_max: connected
                    .max_message_size
                    .map_or(MESSAGE_BYTES_MAX, i32::cast_unsigned)
                    as usize,
                peer,
            }),
            _ => None,
        });
        self.server = connected.inspect_err(|_| self.links.retain(|link| link.id != id))?;
        Ok(id)
    }

    /// Sends the request that `build` makes for an id, and waits for its response. Other input is
    /// kept for the next [`Pool::poll`].
    pub(crate) fn request<'a, C: Into<Command<'a>>, T>(
        &mut self,
        link: LinkId,
        build: impl FnOnce(u64) -> C,
        extract: impl Fn(&Command<'_>) -> Option<T>,
    ) -> Result<T, ClientError> {
        self.serial += 1;
        let request_id = self.serial as u64;
        match self.output(link) {
            Some(output) => encode(build(request_id), output),
            None => return Err(self.failed("the connection was lost")),
        }
        self.response(link, request_id, extract)
    }

    fn response<T>(
        &mut self,
        link: LinkId,
        request_id: u64,
        extract: impl Fn(&Command<'_>) -> Option<T>,
    ) -> Result<T, ClientError> {
        let timeout = self.timeout(RESPONSE_TIMEOUT);
        let deadline_ns = self.clock.now_ns() + nanos(timeout);
        let (mut response, mut deferred) = (None, std::mem::take(&mut self.deferred));
        let mut lost = None;
        while response.is_none() && lost.is_none() {
            let left = Duration::from_nanos(deadline_ns.saturating_sub(self.clock.now_ns()));
            if left.is_zero() {
                let seconds = timeout.as_secs();
                lost = Some(self.failed(format!("no response within {seconds} s")));
                break;
            }
            let failures = self.exchange(left, |from, frame, bytes| {
                match reply_to(&frame.command).filter(|(id, _)| (from, *id) == (link, request_id)) {
                    Some((_, Some((code, text)))) => response = Some(Err((code, text.to_owned()))),
                    Some((_, None)) => response = Some(Ok(extract(&frame.command))),
                    None => deferred.push_back(Deferred::Frame(from, bytes.to_vec())),
                }
            });
            for (id, error) in failures {
                deferred.push_back(Deferred::Lost(id));
                lost = lost.or((id == link).then_some(error));
            }
        }
        self.deferred = deferred;
        match (response, lost) {
            (Some(Ok(Some(value))), _) => Ok(value),
            (Some(Err((code, message))), _) => Err(self.refused(code, &message)),
            (None, Some(error)) => Err(error),
            _ => Err(self.failed("it sent an unexpected response")),
        }
    }

    /// Writes what is queued, waits up to `timeout` for input, and passes that to `handle`.
    pub(crate) fn poll(&mut self, mut timeout: Duration, mut handle: impl FnMut(Input<'_>)) {
        for deferred in self.deferred.drain(..) {
            timeout = Duration::ZERO;
            match deferred {
                Deferred::Lost(link) => handle(Input::Lost(link)),
                Deferred::Frame(link, bytes) => {
                    if let Ok(Split::Complete { frame, .. }) = split(&bytes, u32::MAX) {
                        handle(Input::Frame(link, &frame));
                    }
                }
            }
        }
        let failures = self.exchange(timeout, |link, frame, _| handle(Input::Frame(link, frame)));
        failures
            .into_iter()
            .for_each(|(link, _)| handle(Input::Lost(link)));
    }

    /// Sleeps for up to `timeout`, unless there is input. The next [`Pool::poll`] reads it.
    pub(crate) fn wait(&mut self, mut timeout: Duration) {
        for link in &mut self.links {
            // After a failed write, the next read reports the cause.
            if link.connection.write().is_err() {
                link.connection.set_readable();
            }
            if link.connection.may_read() || !self.deferred.is_empty() {
                timeout = Duration::ZERO;
            }
        }
        match self.poll.poll(&mut self.events, Some(timeout)) {
            Err(error) if error.kind() != ErrorKind::Interrupted => panic!("epoll failed: {error}"),
            _ => {}
        }
        for event in &self.events {
            if let Ok(index) = self
                .links
                .binary_search_by_key(&event.token().0, |it| it.id.0)
            {
                self.links[index].connection.set_readable();
            }
        }
    }

    /// Performs one round of I/O, answering pings and challenges itself. Removes the connections
    /// that failed and returns why.
    fn exchange(
        &mut self,
        timeout: Duration,
        mut handle: impl FnMut(LinkId, &Frame<'_>, &[u8]),
    ) -> Vec<(LinkId, ClientError)> {
        self.wait(timeout);
        let mut failures = Vec::new();
        self.links.retain_mut(|link| {
            let mut receive = || {
                link.connection.read()?;
                while let Some((frame, bytes, output)) = link.connection.next_frame()? {
                    match frame.command {
                        Command::Ping(_) => encode(Pong {}, output),
                        Command::AuthChallenge(_) => encode(credentials(&self.security), output),
                        _ => handle(link.id, &frame, bytes),
                    }
                }
                io::Result::Ok(())
            };
            let error = receive().err();
            let error = error.map(|error| ClientError::connection(&link.route.address, error));
            error.map(|error| failures.push((link.id, error))).is_none()
        });
        failures
    }
}

fn credentials(security: &Security) -> AuthResponse<'_> {
    AuthResponse {
        client_version: Some(CLIENT_VERSION),
        response: security.authentication().map(|(method, data)| AuthData {
            auth_method_name: Some(method),
            auth_data: Some(Secret(data)),
        }),
        protocol_version: Some(PROTOCOL_VERSION),
    }
}

/// Returns the id of the request that `command` answers, and its error if it failed.
fn reply_to<'a>(command: &Command<'a>) -> Option<(u64, Option<(ServerError, &'a str)>)> {
    let failure = |code: Option<_>, text: Option<&'a str>| Some((code?, text.unwrap_or_default()));
    Some(match *command {
        Command::Connected(_) => (NO_ID, None),
        Command::GetLastMessageIdResponse(it) => (it.request_id, None),
        Command::Success(it) => (it.request_id, None),
        Command::ProducerSuccess(it) => (it.request_id, None),
        Command::Error(it) => (it.request_id, Some((it.error, it.message))),
        Command::LookupResponse(it) => (it.request_id, failure(it.error, it.message)),
        Command::PartitionedMetadataResponse(it) => (it.request_id, failure(it.error, it.message)),
        _ => return None,
    })
}
