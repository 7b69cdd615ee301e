//! The socket of a connection: bytes as they are, or inside TLS.

use std::io::{self, IoSlice, Read as _, Write};
use std::net::Shutdown;
use std::sync::Arc;

use pelton_shard::net::TcpStream;
use rustls::{ServerConfig, ServerConnection};

use crate::auth::common_name;

/// Sealed bytes taken from a socket at once: a record and a little. What they open to, and what was left
/// of a record before them, has room where a connection reads to.
const SEALED_BYTES: usize = 17 * 1024;

/// Never blocks. What was written may wait for the peer to take it: at most 64 KiB, in TLS alone.
#[derive(Debug)]
pub(crate) enum Socket {
    Plain(TcpStream),
    Tls(Box<Tls>),
}

#[derive(Debug)]
pub(crate) struct Tls {
    stream: TcpStream,
    session: ServerConnection,
    /// The peer has said that nothing more comes.
    is_closed: bool,
}

impl Socket {
    /// With TLS on it if there is a configuration.
    ///
    /// # Errors
    /// The configuration allows nothing.
    pub(crate) fn new(stream: TcpStream, tls: Option<Arc<ServerConfig>>) -> io::Result<Socket> {
        let Some(config) = tls else {
            return Ok(Socket::Plain(stream));
        };
        let session = ServerConnection::new(config).map_err(io::Error::other)?;
        Ok(Socket::Tls(Box::new(Tls {
            stream,
            session,
            is_closed: false,
        })))
    }

    /// What the kernel knows it as.
    pub(crate) fn stream(&mut self) -> &mut TcpStream {
        match self {
            Socket::Plain(stream) => stream,
            Socket::Tls(tls) => &mut tls.stream,
        }
    }

    /// Reads what came; 0 at the end.
    ///
    /// # Errors
    /// `Interrupted` too if what came is not for the reader, but of TLS itself.
    pub(crate) fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            Socket::Plain(stream) => stream.read(into),
            Socket::Tls(tls) => tls.read(into),
        }
    }

    /// Whether the peer is still to take something that was written.
    pub(crate) fn owes(&self) -> bool {
        match self {
            Socket::Plain(_) => false,
            Socket::Tls(tls) => tls.session.wants_write(),
        }
    }

    /// The common name in the certificate of the peer, if it showed one.
    pub(crate) fn certified_name(&self) -> Option<String> {
        match self {
            Socket::Plain(_) => None,
            Socket::Tls(tls) => common_name(tls.session.peer_certificates()),
        }
    }

    /// Says that nothing more comes, as far as the peer takes it now.
    pub(crate) fn close(&mut self) {
        if let Socket::Tls(tls) = self {
            tls.session.send_close_notify();
            let _ = tls.flush();
        }
        let _ = self.stream().shutdown(Shutdown::Write);
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match self {
            Socket::Plain(stream) => stream.write_vectored(slices),
            Socket::Tls(tls) => tls.write_vectored(slices),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Socket::Plain(_) => Ok(()),
            Socket::Tls(tls) => tls.flush(),
        }
    }
}

impl Tls {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.is_closed {
            return Ok(0);
        }
        let mut sealed = [0; SEALED_BYTES];
        let came = self.stream.read(&mut sealed)?;
        let (mut rest, mut opened) = (&sealed[..came], 0);
        // Taken in pieces by the session: each is opened and read before the next one.
        while !rest.is_empty() && !self.is_closed {
            self.session.read_tls(&mut rest)?;
            let state = self.session.process_new_packets().map_err(|error| {
                let _ = self.flush(); // says why
                io::Error::other(error)
            })?;
            let mut left = state.plaintext_bytes_to_read();
            while left > 0 {
                let read = self.session.reader().read(&mut into[opened..])?;
                (opened, left) = (opened + read, left - read);
            }
            self.is_closed = state.peer_has_closed();
        }
        match opened {
            0 if came > 0 && !self.is_closed => Err(io::ErrorKind::Interrupted.into()),
            opened => Ok(opened),
        }
    }

    /// Seals as much as may wait, once all that was sealed before is written.
    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.flush()?;
        self.session.writer().write_vectored(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        while self.session.wants_write() {
            if self.session.write_tls(&mut self.stream)? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }
}
