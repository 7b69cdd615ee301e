//! The non-blocking connection of one producer or consumer. It reconnects with a backoff.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use pelton_wire::commands::{Command, Connect, Pong};
use pelton_wire::{Split, encode, split};

pub(super) const JAVA: &str = "Pulsar-Java-v4.0.0";
pub(super) const CPP: &str = "Pulsar-CPP-v3.7.0";

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum State {
    #[default]
    Closed,
    /// CONNECT, PRODUCER or SUBSCRIBE has no answer yet.
    Opening,
    Ready,
}

#[derive(Default)]
pub(super) struct Connection {
    stream: Option<TcpStream>,
    state: State,
    input: Vec<u8>,
    output: Vec<u8>,
    /// The address that the server named for the next connection.
    redirect: Option<String>,
    retry_at: Option<Instant>,
    backoff_ms: u64,
    last_error: String,
}

impl Connection {
    pub(super) fn state(&self) -> State {
        self.state
    }

    pub(super) fn set_state(&mut self, state: State) {
        self.state = state;
    }

    pub(super) fn last_error(&self) -> &str {
        &self.last_error
    }

    /// Connects, unless it is connected or backing off.
    pub(super) fn connect(&mut self, address: &str, client_version: &str) {
        if self.stream.is_some() || self.is_backing_off() {
            return;
        }
        let stream = TcpStream::connect(self.redirect.take().as_deref().unwrap_or(address));
        let stream = stream.expect("the server listens");
        stream.set_nonblocking(true).unwrap();
        stream.set_nodelay(true).unwrap();
        (self.stream, self.state) = (Some(stream), State::Opening);
        self.send(Connect {
            client_version,
            protocol_version: Some(20),
            ..Connect::default()
        });
    }

    /// Closes the socket. Whatever was not yet read or written is lost.
    pub(super) fn close(&mut self) {
        *self = Connection::default();
    }

    pub(super) fn redirect(&mut self, url: Option<&str>) {
        self.close();
        self.redirect = url.map(|url| url.replace("pulsar://", ""));
    }

    /// Closes the socket and delays the next attempt.
    pub(super) fn fail(&mut self, error: &str) {
        *self = Connection {
            backoff_ms: self.backoff_ms,
            ..Connection::default()
        };
        self.back_off(error);
    }

    pub(super) fn back_off(&mut self, error: &str) {
        self.backoff_ms = (self.backoff_ms * 2).clamp(2, 128);
        self.retry_at = Some(Instant::now() + Duration::from_millis(self.backoff_ms));
        self.last_error = error.to_owned();
    }

    pub(super) fn is_backing_off(&self) -> bool {
        self.retry_at.is_some_and(|at| Instant::now() < at)
    }

    pub(super) fn send<'a>(&mut self, command: impl Into<Command<'a>>) {
        encode(command, &mut self.output);
    }

    pub(super) fn send_frame(&mut self, frame: &[u8]) {
        self.output.extend_from_slice(frame);
    }

    pub(super) fn flush(&mut self) {
        if let Some(stream) = self.stream.as_mut().filter(|_| !self.output.is_empty()) {
            // The next read reports a broken connection.
            let written = stream.write(&self.output).unwrap_or(0);
            self.output.drain(..written);
        }
    }

    /// Passes every frame that has arrived to `handle`, until that closes the connection.
    pub(super) fn receive(&mut self, mut handle: impl FnMut(&mut Connection, Command<'_>, &[u8])) {
        let Some(stream) = &mut self.stream else {
            return;
        };
        let mut input = std::mem::take(&mut self.input);
        let is_open = stream
            .read_to_end(&mut input)
            .is_err_and(|it| it.kind() == ErrorKind::WouldBlock);
        let mut offset = 0;
        while let Split::Complete { frame, bytes } = split(&input[offset..], u32::MAX).unwrap() {
            offset += bytes;
            match frame.command {
                Command::Ping(_) => self.send(Pong {}),
                Command::Error(error) => self.fail(error.message),
                command => handle(self, command, frame.content),
            }
            if self.stream.is_none() {
                return;
            }
        }
        input.drain(..offset);
        self.input = input;
        if !is_open {
            self.fail("closed by the server");
        }
    }
}
