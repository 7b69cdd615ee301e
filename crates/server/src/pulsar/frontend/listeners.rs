//! A shard's listening sockets.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;

use pelton_shard::net::{Sockets, TcpListener, TcpStream};

/// Poller tokens below this belong to listeners.
pub(super) const LISTENER_TOKENS: usize = 2;
const TLS_TOKEN: usize = 1;

/// The pause after a failed accept, for example when file descriptors run out.
const RETRY_NS: u64 = 100_000_000;

/// The plain listener and the optional TLS one. They take turns, so neither can starve the other.
pub(super) struct Listeners {
    sockets: Vec<TcpListener>,
    last: usize,
    /// When to accept next; `None` until the poller reports a connection.
    ready_ns: Option<u64>,
}

pub(super) struct Accepted {
    pub(super) stream: TcpStream,
    pub(super) peer: SocketAddr,
    pub(super) is_tls: bool,
}

impl Listeners {
    pub(super) fn new(mut sockets: Vec<TcpListener>, poller: &Sockets) -> io::Result<Listeners> {
        for (token, socket) in sockets.iter_mut().enumerate() {
            poller.add(socket, token)?;
        }
        Ok(Listeners {
            sockets,
            last: 0,
            ready_ns: Some(0),
        })
    }

    pub(super) fn on_ready(&mut self) {
        self.ready_ns = Some(0);
    }

    pub(super) fn deadline_ns(&self) -> Option<u64> {
        self.ready_ns
    }

    pub(super) fn accept(&mut self, now_ns: u64) -> io::Result<Option<Accepted>> {
        if self.ready_ns.is_none_or(|ready_ns| now_ns < ready_ns) {
            return Ok(None);
        }
        let mut empty = 0;
        while empty < self.sockets.len() {
            self.last = (self.last + 1) % self.sockets.len();
            match self.sockets[self.last].accept() {
                Ok((stream, peer)) => {
                    return Ok(Some(Accepted {
                        stream,
                        peer,
                        is_tls: self.last == TLS_TOKEN,
                    }));
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => empty += 1,
                Err(error) if error.kind() == ErrorKind::Interrupted => empty = 0,
                Err(error) => {
                    self.ready_ns = Some(now_ns + RETRY_NS);
                    return Err(error);
                }
            }
        }
        self.ready_ns = None;
        Ok(None)
    }

    pub(super) fn close(&mut self, poller: &Sockets) {
        for mut socket in self.sockets.drain(..) {
            let _ = poller.remove(&mut socket);
        }
        self.ready_ns = None;
    }
}
