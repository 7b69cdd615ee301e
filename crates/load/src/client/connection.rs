//! A connection to a server that speaks Pulsar's protocol, as a client has it: questions that wait for
//! their answer, and frames that wait for nothing.
#![expect(
    clippy::disallowed_types,
    reason = "a client has a socket of its own; no shard is near it"
)]

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use pelton_wire::commands::{Command, Connect, Lookup};
use pelton_wire::{Frame, MESSAGE_BYTES_MAX, Split, encode, frame_bytes_max, split};

use crate::error::LoadError;

/// Bytes read at once.
const READ_BYTES: usize = 256 << 10;

/// How long a server may take for an answer.
const ANSWER: Duration = Duration::from_secs(10);

/// The ids that this client gives.
pub(crate) const ID: u64 = 1;

/// The connection.
#[derive(Debug)]
pub(crate) struct Link {
    /// The port that serves the topic.
    address: String,
    stream: TcpStream,
    pub(crate) received: Received,
    /// Frames to write, and how many bytes of them are written.
    pub(crate) out: Vec<u8>,
    written: usize,
}

/// Bytes that have arrived: those from `taken` to `end` are still to be looked at.
#[derive(Debug, Default)]
pub(crate) struct Received {
    bytes: Vec<u8>,
    taken: usize,
    end: usize,
}

impl Received {
    fn fill(&mut self, stream: &mut TcpStream) -> io::Result<()> {
        self.bytes.copy_within(self.taken..self.end, 0);
        (self.taken, self.end) = (0, self.end - self.taken);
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

    /// The next frame that is there as a whole; or why the bytes are none.
    pub(crate) fn next_frame(&mut self) -> Result<Option<Frame<'_>>, String> {
        let rest = &self.bytes[self.taken..self.end];
        match split(rest, frame_bytes_max(MESSAGE_BYTES_MAX)) {
            Ok(Split::Whole { frame, bytes }) => {
                self.taken += bytes;
                Ok(Some(frame))
            }
            Ok(Split::Partial { .. }) => Ok(None),
            Err(error) => Err(error.to_string()),
        }
    }
}

impl Link {
    /// Connects to whoever serves `topic`, as `server` tells.
    pub(crate) fn to_owner_of(topic: &str, server: &str) -> Result<Link, LoadError> {
        let mut link = Link::open(address_of(server))?;
        let owner = link.look_up(topic)?;
        match owner == link.address {
            true => Ok(link),
            false => Link::open(&owner),
        }
    }

    fn open(address: &str) -> Result<Link, LoadError> {
        let connected = TcpStream::connect(address).and_then(|stream| {
            stream.set_nodelay(true)?;
            stream.set_read_timeout(Some(ANSWER))?;
            Ok(stream)
        });
        let mut link = Link {
            address: address.to_owned(),
            stream: connected.map_err(|error| failed(address, &error.to_string()))?,
            received: Received::default(),
            out: Vec::new(),
            written: 0,
        };
        let connect = Connect {
            client_version: concat!("pelton-bench ", env!("CARGO_PKG_VERSION")),
            protocol_version: Some(20),
            ..Connect::default()
        };
        link.ask(connect, |command| match command {
            Command::Connected(_) => Some(()),
            _ => None,
        })?;
        Ok(link)
    }

    /// Who it is connected to.
    pub(crate) fn peer(&self) -> Option<SocketAddr> {
        self.stream.peer_addr().ok()
    }

    /// Whether reads and writes wait for the other side.
    pub(crate) fn set_waiting(&mut self, waits: bool) -> Result<(), LoadError> {
        let set = self.stream.set_nonblocking(!waits);
        set.map_err(|e| self.broken(&e))
    }

    fn look_up(&mut self, topic: &str) -> Result<String, LoadError> {
        let lookup = Lookup {
            topic,
            request_id: ID,
            ..Lookup::default()
        };
        let found = self.ask(lookup, |command| match command {
            Command::LookupResponse(found) => Some(found.broker_service_url.map(str::to_owned)),
            _ => None,
        })?;
        let url = found.ok_or_else(|| self.refused("LOOKUP names nobody who serves the topic"))?;
        Ok(address_of(&url).to_owned())
    }

    /// Sends a request, and waits for the answer that `wanted` knows; the link must be waiting.
    pub(crate) fn ask<'a, T>(
        &mut self,
        request: impl Into<Command<'a>>,
        wanted: impl Fn(Command<'_>) -> Option<T>,
    ) -> Result<T, LoadError> {
        encode(request, &mut self.out);
        self.write()?;
        loop {
            match self.received.next_frame() {
                Ok(Some(frame)) => {
                    if let Command::Error(error) = frame.command {
                        let why = format!("{:?}: {}", error.error, error.message);
                        return Err(self.refused(&why));
                    }
                    if let Some(answer) = wanted(frame.command) {
                        return Ok(answer);
                    }
                }
                Ok(None) => {
                    let filled = self.received.fill(&mut self.stream);
                    filled.map_err(|e| self.broken(&e))?;
                }
                Err(why) => return Err(self.refused(&why)),
            }
        }
    }

    /// Reads what is there; whether anything was.
    pub(crate) fn read(&mut self) -> Result<bool, LoadError> {
        match self.received.fill(&mut self.stream) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
            Err(error) => Err(self.broken(&error)),
        }
    }

    /// Writes what the other side takes of `out`.
    pub(crate) fn write(&mut self) -> Result<(), LoadError> {
        while self.written < self.out.len() {
            match self.stream.write(&self.out[self.written..]) {
                Ok(written) => self.written += written,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(self.broken(&error)),
            }
        }
        self.out.clear();
        self.written = 0;
        Ok(())
    }

    fn broken(&self, error: &io::Error) -> LoadError {
        self.refused(&error.to_string())
    }

    /// The other side did what it should not.
    pub(crate) fn refused(&self, why: &str) -> LoadError {
        failed(&self.address, why)
    }
}

fn failed(address: &str, why: &str) -> LoadError {
    let (server, why) = (address.to_owned(), why.to_owned());
    LoadError::Server { server, why }
}

/// `HOST:PORT` of `pulsar://HOST:PORT`.
fn address_of(url: &str) -> &str {
    url.trim_start_matches("pulsar://").trim_end_matches('/')
}
