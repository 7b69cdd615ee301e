//! A non-blocking socket, with or without TLS, and its buffers.
#![expect(clippy::disallowed_types, reason = "a client does not run on a shard")]

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::time::Duration;

use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use pelton_wire::{Frame, Split, split};
use rustls::ClientConnection;

use crate::address::Address;
use crate::error::ClientError;
use crate::security::Security;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REFUSED_RETRIES: u32 = 40;
const REFUSED_DELAY: Duration = Duration::from_millis(50);

/// Bytes read at once.
const READ_BYTES: usize = 256 << 10;

/// Far above any server's message limit. It stops a wrong port from exhausting memory.
const FRAME_BYTES_MAX: u32 = 256 << 20;

/// A frame, its bytes, and the buffer for replies.
type Incoming<'a> = (Frame<'a>, &'a [u8], &'a mut Vec<u8>);

#[derive(Debug)]
pub(crate) struct Connection {
    stream: TcpStream,
    tls: Option<Box<ClientConnection>>,
    /// Received bytes, of which `start..end` are not yet parsed.
    input: Vec<u8>,
    start: usize,
    end: usize,
    /// Encoded frames, of which the first `written` bytes have been sent.
    output: Vec<u8>,
    written: usize,
    /// Whether a read may return data. Readiness events are edge-triggered.
    may_read: bool,
}

impl Connection {
    pub(crate) fn open(
        address: &Address,
        security: &Security,
        (registry, token): (&Registry, Token),
        is_first: bool,
        timeout: Duration,
    ) -> Result<Connection, ClientError> {
        let tls = security.tls(address)?;
        let open = || {
            // A later connection is retried by the loop that attaches its producer or consumer again.
            let connect = if is_first { connect } else { connect_once };
            let mut stream = TcpStream::from_std(connect(address, timeout)?);
            stream.set_nodelay(true)?;
            registry.register(&mut stream, token, Interest::READABLE | Interest::WRITABLE)?;
            let tls = tls.map(|(config, name)| ClientConnection::new(config, name));
            io::Result::Ok((stream, tls.transpose().map_err(io::Error::other)?))
        };
        let (stream, tls) = open().map_err(|error| ClientError::connection(address, error))?;
        Ok(Connection {
            stream,
            tls: tls.map(Box::new),
            input: Vec::new(),
            start: 0,
            end: 0,
            output: Vec::new(),
            written: 0,
            may_read: false,
        })
    }

    pub(crate) fn peer(&self) -> Option<SocketAddr> {
        self.stream.peer_addr().ok()
    }

    /// Returns the buffer to append frames to.
    pub(crate) fn output(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    /// Writes until nothing is left or the socket would block.
    pub(crate) fn write(&mut self) -> io::Result<()> {
        loop {
            let rest = &self.output[self.written..];
            let result = match &mut self.tls {
                Some(tls) => {
                    self.written += tls.writer().write(rest)?;
                    match tls.wants_write() {
                        true => tls.write_tls(&mut self.stream).map(drop),
                        false => break,
                    }
                }
                None if rest.is_empty() => break,
                None => self.stream.write(rest).map(|bytes| self.written += bytes),
            };
            match result {
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                result => result?,
            }
        }
        // Waiting for half keeps the copying linear when the socket is always full.
        if self.written * 2 >= self.output.len() {
            self.output.drain(..self.written);
            self.written = 0;
        }
        Ok(())
    }

    pub(crate) fn set_readable(&mut self) {
        self.may_read = true;
    }

    pub(crate) fn may_read(&self) -> bool {
        self.may_read
    }

    /// Reads once, if the socket may have data.
    pub(crate) fn read(&mut self) -> io::Result<()> {
        if !self.may_read {
            return Ok(());
        }
        if self.start > 0 {
            self.input.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
        }
        if self.input.len() < self.end + READ_BYTES {
            self.input.resize(self.end + READ_BYTES, 0);
        }
        let room = &mut self.input[self.end..];
        let result = match &mut self.tls {
            Some(tls) => read_tls(tls, &mut self.stream, room),
            None => self.stream.read(room),
        };
        match result {
            Ok(0) => return Err(io::Error::other("it closed the connection")),
            Ok(bytes) => self.end += bytes,
            Err(error) if error.kind() == ErrorKind::WouldBlock => self.may_read = false,
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Returns the next complete frame.
    pub(crate) fn next_frame(&mut self) -> io::Result<Option<Incoming<'_>>> {
        let rest = &self.input[self.start..self.end];
        match split(rest, FRAME_BYTES_MAX) {
            Ok(Split::Complete { frame, bytes }) => {
                self.start += bytes;
                Ok(Some((frame, &rest[..bytes], &mut self.output)))
            }
            Ok(Split::Partial { .. }) => Ok(None),
            Err(error) => Err(io::Error::other(format!(
                "the response is not in the Pulsar protocol ({error}); check the port and the scheme"
            ))),
        }
    }
}

/// Returns a non-blocking socket. A refusal is retried briefly, since a script may have only just
/// started the server.
#[expect(
    clippy::disallowed_methods,
    reason = "a client does not run on a shard"
)]
pub(crate) fn connect(address: &Address, timeout: Duration) -> io::Result<std::net::TcpStream> {
    for _ in 0..REFUSED_RETRIES {
        match connect_once(address, timeout) {
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => {
                std::thread::sleep(REFUSED_DELAY);
            }
            result => return result,
        }
    }
    connect_once(address, timeout)
}

fn connect_once(address: &Address, timeout: Duration) -> io::Result<std::net::TcpStream> {
    let timeout = timeout.clamp(Duration::from_millis(1), CONNECT_TIMEOUT);
    let mut result = Err(io::Error::other("its name has no address"));
    for socket in address.socket().to_socket_addrs()? {
        result = result.or_else(|_| std::net::TcpStream::connect_timeout(&socket, timeout));
    }
    let stream = result?;
    stream.set_nonblocking(true)?;
    Ok(stream)
}

/// Decrypts into `room`. Returns `WouldBlock` only if the socket is drained.
fn read_tls(
    tls: &mut ClientConnection,
    stream: &mut TcpStream,
    room: &mut [u8],
) -> io::Result<usize> {
    loop {
        match tls.reader().read(room) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            result => return result,
        }
        if tls.read_tls(stream)? == 0 {
            return Ok(0);
        }
        tls.process_new_packets().map_err(io::Error::other)?;
    }
}
