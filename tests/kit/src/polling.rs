//! A non-blocking Pulsar client, so that one thread can drive many.

use std::io::{ErrorKind, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use pelton_wire::commands::{Command, Connect, Pong};
use pelton_wire::encode;

use crate::frames::FrameReader;

/// The progress of a [`PollingClient`].
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum State {
    /// There is no socket.
    #[default]
    Closed,
    /// CONNECT, PRODUCER or SUBSCRIBE has no answer yet.
    Opening,
    /// The producer or consumer is open.
    Ready,
}

/// The connection of one producer or consumer. It answers PING, and reconnects with a backoff.
#[derive(Debug, Default)]
pub struct PollingClient {
    stream: Option<TcpStream>,
    state: State,
    frames: FrameReader,
    output: Vec<u8>,
    /// The address that the server named for the next connection.
    redirect: Option<String>,
    retry_at: Option<Instant>,
    backoff_ms: u64,
    last_error: String,
}

impl PollingClient {
    /// Returns the state.
    pub fn state(&self) -> State {
        self.state
    }

    /// Records the progress of the caller's producer or consumer.
    pub fn set_state(&mut self, state: State) {
        self.state = state;
    }

    /// Returns the reason for the latest backoff.
    pub fn last_error(&self) -> &str {
        &self.last_error
    }

    /// Connects, unless it is connected or backing off.
    pub fn connect(&mut self, address: &str, client_version: &str) {
        if self.stream.is_some() || self.is_backing_off() {
            return;
        }
        let stream = TcpStream::connect(self.redirect.take().as_deref().unwrap_or(address));
        let stream = stream.expect("the server listens");
        stream.set_nonblocking(true).unwrap();
        stream.set_nodelay(true).unwrap();
        self.stream = Some(stream);
        self.state = State::Opening;
        self.send(Connect {
            client_version,
            protocol_version: Some(20),
            ..Connect::default()
        });
    }

    /// Closes the socket. Whatever was not yet read or written is lost.
    pub fn close(&mut self) {
        *self = PollingClient::default();
    }

    /// Closes the socket. The next connection goes to `url`, if there is one.
    pub fn redirect(&mut self, url: Option<&str>) {
        self.close();
        self.redirect = url.map(|url| url.replace("pulsar://", ""));
    }

    /// Closes the socket and delays the next attempt.
    pub fn fail(&mut self, error: &str) {
        *self = PollingClient {
            backoff_ms: self.backoff_ms,
            ..PollingClient::default()
        };
        self.back_off(error);
    }

    /// Delays the next attempt, twice as long as the last time.
    pub fn back_off(&mut self, error: &str) {
        self.backoff_ms = (self.backoff_ms * 2).clamp(2, 128);
        self.retry_at = Some(Instant::now() + Duration::from_millis(self.backoff_ms));
        self.last_error = error.to_owned();
    }

    /// Returns `true` while the next attempt is delayed.
    pub fn is_backing_off(&self) -> bool {
        self.retry_at.is_some_and(|at| Instant::now() < at)
    }

    /// Queues a command.
    pub fn send<'a>(&mut self, command: impl Into<Command<'a>>) {
        encode(command, &mut self.output);
    }

    /// Queues an encoded frame.
    pub fn send_frame(&mut self, frame: &[u8]) {
        self.output.extend_from_slice(frame);
    }

    /// Writes as much of the queue as the socket takes.
    pub fn flush(&mut self) {
        if let Some(stream) = self.stream.as_mut().filter(|_| !self.output.is_empty()) {
            // The next read reports a broken connection.
            let written = stream.write(&self.output).unwrap_or(0);
            self.output.drain(..written);
        }
    }

    /// Passes every frame that has arrived to `handle`, until that closes the connection.
    pub fn receive(&mut self, mut handle: impl FnMut(&mut PollingClient, Command<'_>, &[u8])) {
        let Some(stream) = &mut self.stream else {
            return;
        };
        let mut frames = std::mem::take(&mut self.frames);
        let is_open = loop {
            match frames.fill(stream) {
                Ok(true) => {}
                Ok(false) => break false,
                Err(error) => break error.kind() == ErrorKind::WouldBlock,
            }
        };
        while let Some((command, content)) = frames.next_frame() {
            match command {
                Command::Ping(_) => self.send(Pong {}),
                Command::Error(error) => self.fail(error.message),
                command => handle(self, command, content),
            }
            if self.stream.is_none() {
                return;
            }
        }
        self.frames = frames;
        if !is_open {
            self.fail("closed by the server");
        }
    }
}
