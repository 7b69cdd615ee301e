//! Socket registration and readiness events.

use std::io;

use mio::event::Source;
use mio::{Interest, Registry, Token};

pub use mio::net::{TcpListener, TcpStream};

/// Lower tokens are reserved for the poller.
const FIRST_TOKEN: usize = 2;

/// Registers sockets with a poller. Events are edge-triggered: read and write until `WouldBlock`.
#[derive(Debug)]
pub struct Sockets {
    registry: Registry,
}

/// A socket readiness event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ready {
    /// The id the socket was registered with.
    pub id: usize,
    /// Data, a connection, EOF or an error may be pending.
    pub readable: bool,
    /// The socket may accept more data.
    pub writable: bool,
    /// EOF or an error follows the pending data, and no further event reports it.
    pub closed: bool,
}

impl Sockets {
    pub(crate) fn new(registry: Registry) -> Sockets {
        Sockets { registry }
    }

    /// Registers a socket for read and write events.
    ///
    /// # Errors
    /// The error of `epoll_ctl`, such as too many watches.
    pub fn add(&self, socket: &mut impl Source, id: usize) -> io::Result<()> {
        let both = Interest::READABLE | Interest::WRITABLE;
        self.registry
            .register(socket, Token(FIRST_TOKEN + id), both)
    }

    /// Deregisters a socket. Pending events may still refer to it.
    ///
    /// # Errors
    /// The error of `epoll_ctl`, for example if the socket is not registered.
    pub fn remove(&self, socket: &mut impl Source) -> io::Result<()> {
        self.registry.deregister(socket)
    }
}

/// Converts a socket event. Returns `None` for reserved tokens.
pub(crate) fn ready_of(event: &mio::event::Event) -> Option<Ready> {
    Some(Ready {
        id: event.token().0.checked_sub(FIRST_TOKEN)?,
        readable: event.is_readable() || event.is_read_closed() || event.is_error(),
        closed: event.is_read_closed() || event.is_error(),
        writable: event.is_writable() || event.is_write_closed() || event.is_error(),
    })
}
