//! Non-blocking socket I/O.

mod batch;
mod outbox;
mod socket;

use std::io::{self, ErrorKind, Read as _};

use pelton_shard::net::Ready;

pub(crate) use outbox::{HIGH_WATER_BYTES, Outbox};
pub(crate) use socket::Socket;

/// Reads of one connection per turn, so that it cannot starve the others.
pub(crate) const READS_PER_TURN: u32 = 4;

/// The most that one read returns.
pub(crate) const READ_BYTES: usize = 64 * 1024;

/// A socket and its readiness.
///
/// Events are edge-triggered, so a direction stays ready until an operation would block, or
/// until a read leaves nothing behind.
pub(crate) struct Transport {
    socket: Socket,
    is_readable: bool,
    is_writable: bool,
    /// True once an event has reported the end of the input, which only a read confirms.
    is_input_closed: bool,
    /// True from such an event until [`Transport::take_close_event`].
    has_close_event: bool,
    /// When writes stopped making progress.
    stalled_ns: Option<u64>,
}

impl Transport {
    pub(crate) fn new(socket: Socket) -> Transport {
        Transport {
            socket,
            is_readable: true,
            is_writable: true,
            is_input_closed: false,
            has_close_event: false,
            stalled_ns: None,
        }
    }

    pub(crate) fn socket(&mut self) -> &mut Socket {
        &mut self.socket
    }

    pub(crate) fn into_socket(self) -> Socket {
        self.socket
    }

    pub(crate) fn on_ready(&mut self, ready: &Ready) {
        self.is_readable |= ready.readable;
        self.is_writable |= ready.writable;
        self.is_input_closed |= ready.closed;
        self.has_close_event |= ready.closed;
    }

    /// Returns `true` if an event has reported the end of the input or an error since the last call.
    pub(crate) fn take_close_event(&mut self) -> bool {
        std::mem::take(&mut self.has_close_event)
    }

    pub(crate) fn is_readable(&self) -> bool {
        self.is_readable
    }

    /// Reads once. Returns `None` if there was no data, and `Some(0)` at the end of the stream.
    pub(crate) fn read(&mut self, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        let result = self.socket.read(buffer);
        // This saves the read that would block, which would delay the response.
        let is_drained =
            matches!(result, Ok(read) if self.socket.is_drained_by(read, buffer.len()));
        self.is_readable &= self.is_input_closed || !is_drained;
        self.on_read(result)
    }

    /// Like [`Transport::read`], but bypasses TLS, and clears readiness at the end of the stream.
    pub(crate) fn discard(&mut self, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        let result = self.socket.stream().read(buffer);
        self.is_readable &= !matches!(result, Ok(0));
        self.on_read(result)
    }

    /// Writes as much of `out` as the kernel accepts.
    pub(crate) fn write(&mut self, out: &mut Outbox, now_ns: u64) -> io::Result<()> {
        if !self.is_writable || self.has_flushed(out) {
            return Ok(());
        }
        let before = out.len();
        let result = out.write_to(&mut self.socket);
        let result = result.and_then(|()| self.socket.flush());
        if out.len() < before || result.is_ok() {
            self.stalled_ns = None;
        }
        match result {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                self.is_writable = false;
                self.stalled_ns.get_or_insert(now_ns);
                Ok(())
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => Ok(()),
            result => result,
        }
    }

    /// Returns `true` if the kernel has accepted all output.
    pub(crate) fn has_flushed(&self, out: &Outbox) -> bool {
        out.is_empty() && !self.socket.wants_write()
    }

    pub(crate) fn has_stalled_for(&self, timeout_ns: u64, now_ns: u64) -> bool {
        self.stalled_ns
            .is_some_and(|since_ns| now_ns > since_ns + timeout_ns)
    }

    fn on_read(&mut self, result: io::Result<usize>) -> io::Result<Option<usize>> {
        match result {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                self.is_readable = false;
                Ok(None)
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => Ok(None),
            result => result.map(Some),
        }
    }
}
