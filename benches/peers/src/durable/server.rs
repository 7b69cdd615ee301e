//! A server and its client as a peer.

use std::time::Duration;

use anyhow::{Context as _, Result};
use nix::sys::signal::Signal;

use super::client::{BYTES, Client, IN_FLIGHT, Sequence};
use super::process::Process;
use crate::workload::{Checker, Histogram, Peer};

/// Messages read back at once.
const READ_MESSAGES: u64 = 10_000;

/// Runs only during its own turns, so that its background work does not slow the other peers.
pub struct Server {
    label: String,
    process: Process,
    client: Box<dyn Client>,
    sequence: Sequence,
    checker: Checker<BYTES>,
}

impl Server {
    /// Warms the server up with both workloads for `warm_up` in all, and pauses it.
    pub fn new(
        label: String,
        process: Process,
        client: impl Client + 'static,
        warm_up: Duration,
    ) -> Result<Server> {
        let mut server = Server {
            label,
            process,
            client: Box::new(client),
            sequence: Sequence::default(),
            checker: Checker::default(),
        };
        for in_flight in [IN_FLIGHT, 1] {
            server.turn(|sequence, client| sequence.throughput(client, in_flight, warm_up / 3))?;
        }
        server.latency(warm_up / 3)?;
        Ok(server)
    }

    /// Resumes the server for `measure`, then reads back and checks what was sent.
    fn turn<T>(
        &mut self,
        measure: impl FnOnce(&mut Sequence, &mut dyn Client) -> Result<T>,
    ) -> Result<T> {
        self.process.signal(Signal::SIGCONT)?;
        let result = measure(&mut self.sequence, &mut *self.client)?;
        let sent = self.sequence.sent();
        while let unread @ 1.. = sent.saturating_sub(self.checker.received()) {
            let read = self
                .client
                .read(unread.min(READ_MESSAGES), &mut self.checker);
            read.with_context(|| format!("reading back the last {unread} messages"))?;
        }
        self.checker.verdict(sent)?;
        self.process.signal(Signal::SIGSTOP)?;
        // Otherwise the kernel would write this server's dirty pages during another's turn.
        nix::unistd::sync();
        Ok(result)
    }
}

impl Peer for Server {
    fn label(&self) -> String {
        self.label.clone()
    }

    fn latency(&mut self, duration: Duration) -> Result<Histogram> {
        self.turn(|sequence, client| sequence.latency(client, duration))
    }

    fn throughput(&mut self, duration: Duration) -> Result<f64> {
        self.turn(|sequence, client| sequence.throughput(client, IN_FLIGHT, duration))
    }
}
