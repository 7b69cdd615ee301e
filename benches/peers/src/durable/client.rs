//! The two workloads, for any blocking client.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::workload::{Checker, Due, Histogram, Schedule, histogram, message};

pub const BYTES: usize = 256;

/// Messages awaiting a receipt while throughput is measured.
pub const IN_FLIGHT: u64 = 1_000;

/// The sending half of a protocol.
pub trait Producer {
    /// Appends a message to the output buffer.
    fn push(&mut self, sequence: u64, message: &[u8]);

    /// Writes the buffer, blocks until there is input, and returns the number of receipts in it.
    fn receipts(&mut self) -> Result<u64>;
}

/// A protocol that can also read messages back.
pub trait Client: Producer {
    /// Passes the next `count` stored messages to `checker`, and lets the server delete them.
    fn read(&mut self, count: u64, checker: &mut Checker<BYTES>) -> Result<()>;
}

/// The messages sent and receipted so far.
#[derive(Default)]
pub struct Sequence {
    sent: u64,
    receipted: u64,
}

impl Sequence {
    pub fn sent(&self) -> u64 {
        self.sent
    }

    /// Sends whatever is due and blocks for the receipts. A server that keeps up has one message
    /// in flight.
    pub fn latency(
        &mut self,
        producer: &mut dyn Producer,
        duration: Duration,
    ) -> Result<Histogram> {
        let (mut schedule, mut latency) = (Schedule::new(duration), histogram());
        let mut group = Vec::new();
        while schedule.wait() {
            while group.len() < IN_FLIGHT as usize
                && let Some(Due(due)) = schedule.take()
            {
                self.push(producer);
                group.push(due);
            }
            while !group.is_empty() {
                let (receipts, now) = (self.receipts(producer)?, Instant::now());
                for due in group.drain(..receipts as usize).flatten() {
                    latency.saturating_record((now - due).as_nanos() as u64);
                }
            }
        }
        Ok(latency)
    }

    /// Keeps `in_flight` messages in flight and returns the receipts per second.
    pub fn throughput(
        &mut self,
        producer: &mut dyn Producer,
        in_flight: u64,
        duration: Duration,
    ) -> Result<f64> {
        let (start, before) = (Instant::now(), self.sent);
        while start.elapsed() < duration {
            while self.sent - self.receipted < in_flight {
                self.push(producer);
            }
            self.receipts(producer)?;
        }
        while self.receipted < self.sent {
            self.receipts(producer)?;
        }
        Ok((self.sent - before) as f64 / start.elapsed().as_secs_f64())
    }

    fn push(&mut self, producer: &mut dyn Producer) {
        producer.push(self.sent, &message::<BYTES>(self.sent));
        self.sent += 1;
    }

    fn receipts(&mut self, producer: &mut dyn Producer) -> Result<u64> {
        let receipts = producer.receipts()?;
        self.receipted += receipts;
        ensure!(
            self.receipted <= self.sent,
            "there are more receipts than messages"
        );
        Ok(receipts)
    }
}
