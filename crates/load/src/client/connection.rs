//! A Pulsar client connection with blocking requests and non-blocking frame I/O.
#![expect(
    clippy::disallowed_types,
    reason = "the benchmark client does not run on a shard"
)]

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use pelton_wire::commands::{Command, Connect, Lookup};
use pelton_wire::{Frame, MESSAGE_BYTES_MAX, Split, encode, frame_bytes_max, split};

use crate::error::LoadError;

/// Bytes read at once.
const READ_BYTES: usize = 256 << 10;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The id used for the only producer, the only consumer and all requests.
pub(crate) const ID: u64 = 1;

#[derive(Debug)]
pub(crate) struct Connection {
    /// The server's `HOST:PORT`.
    address: String,
    stream: TcpStream,
    pub(crate) received: ReadBuffer,
    /// Encoded frames, of which the first `written` bytes have been sent.
    pub(crate) out: Vec<u8>,
    written: usize,
}

/// Received bytes; `start..end` is not yet parsed.
#[derive(Debug, Default)]
pub(crate) struct ReadBuffer {
    bytes: Vec<u8>,
    start: usize,
    end: usize,
}

impl ReadBuffer {
    fn fill(&mut self, stream: &mut TcpStream) -> io::Result<()> {
        self.bytes.copy_within(self.start..self.end, 0);
        (self.start, self.end) = (0, self.end - self.start);
        if self.bytes.len() < self.end + READ_BYTES {
            self.bytes.resize(self.end + READ_BYTES, 0);
        }
        match stream.read(&mut self.bytes[self.end..])? {
            0 => Err(ErrorKind::UnexpectedEof.into()),
            read => {
                self.end += read;
                Ok(())
            }
        }
    }

    /// Returns the next complete frame, or an error if it is malformed.
    pub(crate) fn next_frame(&mut self) -> Result<Option<Frame<'_>>, String> {
        let rest = &self.bytes[self.start..self.end];
        match split(rest, frame_bytes_max(MESSAGE_BYTES_MAX)) {
            Ok(Split::Complete { frame, bytes }) => {
                self.start += bytes;
                Ok(Some(frame))
            }
            Ok(Split::Partial { .. }) => Ok(None),
            Err(error) => Err(error.to_string()),
        }
    }
}

impl Connection {
    /// Looks up `topic` on `server` and connects to its owner.
    pub(crate) fn to_owner_of(topic: &str, server: &str) -> Result<Connection, LoadError> {
        let mut connection = Connection::open(address_of(server))?;
        let owner = connection.look_up(topic)?;
        match owner == connection.address {
            true => Ok(connection),
            false => Connection::open(&owner),
        }
    }

    fn open(address: &str) -> Result<Connection, LoadError> {
        let connected = TcpStream::connect(address).and_then(|stream| {
            stream.set_nodelay(true)?;
            stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
            Ok(stream)
        });
        let mut connection = Connection {
            address: address.to_owned(),
            stream: connected.map_err(|error| failed(address, &error.to_string()))?,
            received: ReadBuffer::default(),
            out: Vec::new(),
            written: 0,
        };
        let connect = Connect {
            client_version: concat!("pelton-bench ", env!("CARGO_PKG_VERSION")),
            protocol_version: Some(20),
            ..Connect::default()
        };
        connection.request(connect, |command| match command {
            Command::Connected(_) => Some(()),
            _ => None,
        })?;
        Ok(connection)
    }

    pub(crate) fn peer(&self) -> Option<SocketAddr> {
        self.stream.peer_addr().ok()
    }

    pub(crate) fn set_blocking(&mut self, blocking: bool) -> Result<(), LoadError> {
        let set = self.stream.set_nonblocking(!blocking);
        set.map_err(|e| self.io_error(&e))
    }

    fn look_up(&mut self, topic: &str) -> Result<String, LoadError> {
        let lookup = Lookup {
            topic,
            request_id: ID,
            ..Lookup::default()
        };
        let found = self.request(lookup, |command| match command {
            Command::LookupResponse(found) => Some(found.broker_service_url.map(str::to_owned)),
            _ => None,
        })?;
        let url = found.ok_or_else(|| self.error("the lookup response has no broker URL"))?;
        Ok(address_of(&url).to_owned())
    }

    /// Sends a request and waits for a response that `extract` accepts. Requires blocking mode.
    pub(crate) fn request<'a, T>(
        &mut self,
        request: impl Into<Command<'a>>,
        extract: impl Fn(Command<'_>) -> Option<T>,
    ) -> Result<T, LoadError> {
        encode(request, &mut self.out);
        self.write()?;
        loop {
            match self.received.next_frame() {
                Ok(Some(frame)) => {
                    if let Command::Error(error) = frame.command {
                        let why = format!("{:?}: {}", error.error, error.message);
                        return Err(self.error(&why));
                    }
                    if let Some(response) = extract(frame.command) {
                        return Ok(response);
                    }
                }
                Ok(None) => self.read_blocking()?,
                Err(why) => return Err(self.error(&why)),
            }
        }
    }

    /// Waits for more bytes. Requires blocking mode.
    pub(crate) fn read_blocking(&mut self) -> Result<(), LoadError> {
        match self.received.fill(&mut self.stream) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                Err(self.error(&format!("no response within {RESPONSE_TIMEOUT:?}")))
            }
            // A socket with a timeout is interrupted even by a signal that restarts other calls.
            Err(error) if error.kind() == ErrorKind::Interrupted => Ok(()),
            filled => filled.map_err(|error| self.io_error(&error)),
        }
    }

    /// Reads available bytes and returns whether there were any.
    pub(crate) fn read(&mut self) -> Result<bool, LoadError> {
        match self.received.fill(&mut self.stream) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
            Err(error) => Err(self.io_error(&error)),
        }
    }

    /// Writes `out` until it is empty or the socket would block.
    pub(crate) fn write(&mut self) -> Result<(), LoadError> {
        while self.written < self.out.len() {
            match self.stream.write(&self.out[self.written..]) {
                Ok(written) => self.written += written,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(self.io_error(&error)),
            }
        }
        self.out.clear();
        self.written = 0;
        Ok(())
    }

    fn io_error(&self, error: &io::Error) -> LoadError {
        self.error(&error.to_string())
    }

    /// Creates an error that names this server.
    pub(crate) fn error(&self, why: &str) -> LoadError {
        failed(&self.address, why)
    }
}

fn failed(address: &str, why: &str) -> LoadError {
    let (server, why) = (address.to_owned(), why.to_owned());
    LoadError::Server { server, why }
}

/// Extracts `HOST:PORT` from `pulsar://HOST:PORT`.
fn address_of(url: &str) -> &str {
    url.trim_start_matches("pulsar://").trim_end_matches('/')
}
