//! Lingering close: a connection that ends still delivers the receipts it is owed.
//!
//! It handles no more frames and its consumers detach at once. After the last receipt it shuts down
//! its sending side. Input is discarded throughout, because closing a socket with unread data resets
//! the connection and drops whatever the kernel has not sent yet.

use std::io::{ErrorKind, Read as _};

use super::{Closing, Connection, Context, End, Opening, READS_PER_TURN};

/// The longest that a connection lingers.
const LINGER_NS: u64 = 30_000_000_000;

/// How long to wait for a quiet client to close its side, once everything is written.
const QUIET_NS: u64 = 500_000_000;

#[derive(Debug)]
pub(super) struct Linger {
    until_ns: u64,
    /// Set when the sending side is shut down, and moved on by later input.
    quiet_since_ns: Option<u64>,
    is_at_eof: bool,
}

impl Linger {
    pub(super) fn deadline_ns(&self) -> u64 {
        let quiet_ns = self.quiet_since_ns.map_or(u64::MAX, |ns| ns + QUIET_NS);
        self.until_ns.min(quiet_ns)
    }
}

impl Connection {
    pub(crate) fn is_lingering(&self) -> bool {
        self.linger.is_some()
    }

    /// Starts a lingering close. Returns false if the connection is to be closed now.
    pub(crate) fn start_linger(&mut self, end: &End, cx: &mut Context) -> bool {
        let may_lose_receipts = match end {
            End::Io(_) | End::Aborted(_) => false,
            End::Gone => self.owed > 0 || !self.is_flushed(),
            End::Protocol(_) | End::Rule(_) | End::Unproven(_) => true,
        };
        if !may_lose_receipts || !self.has_produced {
            return false;
        }
        let mut producers = std::mem::take(&mut self.producers);
        self.abandon(cx);
        for producer in producers.values_mut() {
            producer.closing.get_or_insert(Closing::Quiet);
        }
        self.producers = producers;
        self.opening = Opening::default();
        self.received = Vec::new();
        self.blocked = None;
        self.linger = Some(Linger {
            until_ns: cx.now.mono_ns + LINGER_NS,
            quiet_since_ns: None,
            is_at_eof: false,
        });
        true
    }

    #[cold]
    pub(super) fn discard_input(&mut self, scratch: &mut [u8], now_ns: u64) -> Result<(), End> {
        let Some(linger) = &mut self.linger else {
            return Ok(());
        };
        for _ in 0..READS_PER_TURN {
            if !self.readable {
                break;
            }
            match self.socket.stream().read(scratch) {
                Ok(0) => (linger.is_at_eof, self.readable) = (true, false),
                Ok(_) => linger.quiet_since_ns = linger.quiet_since_ns.and(Some(now_ns)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.readable = false,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(End::Io(error)),
            }
        }
        Ok(())
    }

    /// Advances a lingering close after a write. Returns true when it is over.
    #[cold]
    pub(super) fn poll_linger(&mut self, now_ns: u64) -> bool {
        let is_done = self.owed == 0 && self.waiting.is_empty() && self.is_flushed();
        let Some(linger) = &mut self.linger else {
            return false;
        };
        if is_done && linger.quiet_since_ns.is_none() {
            linger.quiet_since_ns = Some(now_ns);
            self.socket.close();
        }
        (is_done && linger.is_at_eof) || now_ns >= linger.deadline_ns()
    }

    fn is_flushed(&self) -> bool {
        self.out.is_empty() && !self.socket.owes()
    }
}
