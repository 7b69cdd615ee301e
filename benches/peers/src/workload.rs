//! The schedule, messages and verification that the servers share.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};

/// Latencies in nanoseconds.
pub type Histogram = hdrhistogram::Histogram<u64>;

/// The start of each latency round is not timed, while caches fill again.
const UNTIMED: Duration = Duration::from_millis(50);

/// A peer that is silent for this long has lost a message.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// A server, or the disk. Both measurements fail unless every message arrives once and in order.
pub trait Peer {
    /// The name in the table.
    fn label(&self) -> String;

    /// Sends on a [`Schedule`] and returns the latencies.
    fn latency(&mut self, duration: Duration) -> Result<Histogram>;

    /// Sends as fast as possible and returns the messages per second.
    fn throughput(&mut self, duration: Duration) -> Result<f64>;
}

/// Returns a histogram that never allocates while recording.
pub fn histogram() -> Histogram {
    Histogram::new_with_max(600_000_000_000, 3).expect("valid bounds")
}

/// The time between two sends of a [`Schedule`].
const INTERVAL: Duration = Duration::from_millis(1);

/// Send times fixed in advance, so that a stall delays later messages instead of omitting them.
pub struct Schedule {
    start: Instant,
    /// The end of the last sleep. Oversleeping is the sender's delay, not the peer's.
    awake: Instant,
    next: u32,
    first_timed: u32,
    end: u32,
}

/// A scheduled send, with the time from which its latency counts if it is timed.
pub struct Due(pub Option<Instant>);

impl Schedule {
    pub fn new(duration: Duration) -> Schedule {
        let sends = |span: Duration| span.div_duration_f64(INTERVAL).ceil() as u32;
        Schedule {
            start: Instant::now(),
            awake: Instant::now(),
            next: 0,
            first_timed: sends(UNTIMED),
            end: sends(UNTIMED) + sends(duration),
        }
    }

    /// Waits until a send is due. Returns false at the end.
    pub fn wait(&mut self) -> bool {
        if self.next == self.end {
            return false;
        }
        let due = self.start + INTERVAL * self.next;
        if let Some(left) = due.checked_duration_since(Instant::now()) {
            thread::sleep(left);
            self.awake = Instant::now();
        }
        true
    }

    /// Takes the next send if it is due.
    pub fn take(&mut self) -> Option<Due> {
        let due = self.start + INTERVAL * self.next;
        (self.next < self.end && due <= Instant::now()).then(|| {
            self.next += 1;
            Due((self.next > self.first_timed).then_some(due.max(self.awake)))
        })
    }
}

const FILL: u8 = 0xA5;

/// Returns a message that starts with its sequence number.
pub fn message<const BYTES: usize>(sequence: u64) -> [u8; BYTES] {
    let mut message = [FILL; BYTES];
    message[..8].copy_from_slice(&sequence.to_le_bytes());
    message
}

/// Checks that messages of `BYTES` bytes arrive once each and in order.
#[derive(Default)]
pub struct Checker<const BYTES: usize> {
    received: u64,
    first_wrong: Option<u64>,
}

impl<const BYTES: usize> Checker<BYTES> {
    pub fn check(&mut self, message: &[u8]) {
        let intact = message.len() == BYTES && message[BYTES - 1] == FILL;
        if !intact || message[..8] != self.received.to_le_bytes() {
            self.first_wrong.get_or_insert(self.received);
        }
        self.received += 1;
    }

    pub fn received(&self) -> u64 {
        self.received
    }

    pub fn verdict(&self, sent: u64) -> Result<()> {
        if let Some(sequence) = self.first_wrong {
            bail!("message {sequence} is missing, damaged or out of order");
        }
        ensure!(
            self.received == sent,
            "{} of {sent} messages arrived",
            self.received
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_sequence_passes() {
        let passes = |sequences: &[u64]| {
            let mut checker = Checker::<64>::default();
            for &sequence in sequences {
                checker.check(&message::<64>(sequence));
            }
            checker.verdict(3).is_ok()
        };
        assert!(passes(&[0, 1, 2]));
        for wrong in [&[0, 1][..], &[0, 2, 1], &[0, 1, 1], &[0, 1, 2, 3]] {
            assert!(!passes(wrong), "{wrong:?}");
        }
    }
}
