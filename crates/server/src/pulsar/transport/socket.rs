//! A TCP socket with optional TLS.

use std::io::{self, IoSlice, Read as _, Write as _};
use std::net::Shutdown;
use std::sync::Arc;

use pelton_shard::net::{self, SendLimit, TcpStream};
use rustls::{ServerConfig, ServerConnection};

use super::outbox::Sink;
use crate::auth::{common_name, explain_tls_error};

/// Ciphertext per read: a little more than one record. Its plaintext, plus the rest of an earlier
/// record, must fit the caller's buffer.
const CIPHERTEXT_BYTES: usize = 17 * 1024;

/// A non-blocking socket. With TLS it buffers up to 64 KiB of output.
#[derive(Debug)]
pub(crate) enum Socket {
    Plain(TcpStream, SendLimit),
    Tls(Box<Tls>),
}

#[derive(Debug)]
pub(crate) struct Tls {
    stream: TcpStream,
    limit: SendLimit,
    session: ServerConnection,
    /// The common name of a client's certificate, if the peer is a node that has verified it.
    relayed_name: Option<String>,
    /// True once the peer has sent `close_notify`.
    is_closed: bool,
    was_read_short: bool,
}

impl Socket {
    /// Wraps a stream, with TLS if a configuration is given.
    ///
    /// Fails if the configuration is invalid.
    pub(crate) fn new(stream: TcpStream, tls: Option<Arc<ServerConfig>>) -> io::Result<Socket> {
        let Some(config) = tls else {
            let limit = SendLimit::new(&stream);
            return Ok(Socket::Plain(stream, limit));
        };
        let session = ServerConnection::new(config).map_err(io::Error::other)?;
        Ok(Socket::with_session(stream, session, None))
    }

    /// Wraps a stream whose TLS session has no buffered input.
    pub(crate) fn with_session(
        stream: TcpStream,
        session: ServerConnection,
        relayed_name: Option<String>,
    ) -> Socket {
        Socket::Tls(Box::new(Tls {
            limit: SendLimit::new(&stream),
            stream,
            session,
            relayed_name,
            is_closed: false,
            was_read_short: false,
        }))
    }

    pub(crate) fn stream(&mut self) -> &mut TcpStream {
        match self {
            Socket::Plain(stream, _) => stream,
            Socket::Tls(tls) => &mut tls.stream,
        }
    }

    /// Reads plaintext. Returns 0 at the end of the stream.
    ///
    /// Fails with `Interrupted` if the TLS data read contained no plaintext.
    pub(crate) fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            Socket::Plain(stream, _) => stream.read(into),
            Socket::Tls(tls) => tls.read(into),
        }
    }

    /// Returns `true` if the last read, of `read` bytes into a buffer of `room`, left no input.
    pub(crate) fn is_drained_by(&self, read: usize, room: usize) -> bool {
        match self {
            Socket::Plain(..) => read < room,
            Socket::Tls(tls) => tls.was_read_short && !tls.is_closed,
        }
    }

    /// Returns `true` if TLS output is buffered.
    pub(crate) fn wants_write(&self) -> bool {
        match self {
            Socket::Plain(..) => false,
            Socket::Tls(tls) => tls.session.wants_write(),
        }
    }

    /// Returns the common name of the client certificate, if there is one.
    pub(crate) fn certified_name(&self) -> Option<String> {
        match self {
            Socket::Plain(..) => None,
            Socket::Tls(tls) => {
                common_name(tls.session.peer_certificates()).or_else(|| tls.relayed_name.clone())
            }
        }
    }

    /// Shuts down the sending side, without waiting for the peer.
    pub(crate) fn close(&mut self) {
        if let Socket::Tls(tls) = self {
            tls.session.send_close_notify();
            let _ = tls.flush();
        }
        let _ = self.stream().shutdown(Shutdown::Write);
    }

    /// Writes and flushes `bytes`. After `WouldBlock`, call it again with what it has left of them.
    pub(crate) fn write_all(&mut self, bytes: &mut &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            self.flush()?;
            *bytes = &bytes[self.send(&[IoSlice::new(bytes)], false)?..];
        }
        self.flush()
    }

    /// Writes buffered TLS output.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        match self {
            Socket::Plain(..) => Ok(()),
            Socket::Tls(tls) => tls.flush(),
        }
    }
}

impl Sink for Socket {
    fn prepare(&mut self, batch_bytes: usize) -> io::Result<usize> {
        match self {
            Socket::Plain(stream, limit) => Ok(limit.update(stream, batch_bytes)),
            Socket::Tls(tls) => {
                tls.flush()?;
                let room = tls.limit.update(&tls.stream, batch_bytes);
                if batch_bytes > 0 {
                    // Nothing overtakes an encrypted record, so a batch must not wait in that form.
                    net::check_writable(&tls.stream)?;
                }
                Ok(room)
            }
        }
    }

    fn send(&mut self, slices: &[IoSlice<'_>], ends_batch: bool) -> io::Result<usize> {
        match self {
            Socket::Plain(stream, _) => net::send(stream, slices, ends_batch),
            Socket::Tls(tls) => tls.session.writer().write_vectored(slices),
        }
    }
}

impl Tls {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.is_closed {
            return Ok(0);
        }
        let mut ciphertext = [0; CIPHERTEXT_BYTES];
        let received = self.stream.read(&mut ciphertext)?;
        self.was_read_short = received < CIPHERTEXT_BYTES;
        let (mut rest, mut decrypted) = (&ciphertext[..received], 0);
        // rustls accepts limited input, so its plaintext is drained after each piece.
        while !rest.is_empty() && !self.is_closed {
            self.session.read_tls(&mut rest)?;
            let state = self.session.process_new_packets().map_err(|error| {
                let _ = self.flush(); // Sends the alert.
                explain_tls_error(error)
            })?;
            let mut left = state.plaintext_bytes_to_read();
            while left > 0 {
                let read = self.session.reader().read(&mut into[decrypted..])?;
                (decrypted, left) = (decrypted + read, left - read);
            }
            self.is_closed = state.peer_has_closed();
        }
        match decrypted {
            0 if received > 0 && !self.is_closed => Err(io::ErrorKind::Interrupted.into()),
            decrypted => Ok(decrypted),
        }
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
