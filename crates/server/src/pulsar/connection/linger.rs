//! Lingering close: a closing connection still delivers its outstanding receipts.
//!
//! It handles no more frames and its consumers detach at once. After the last receipt it shuts down
//! its sending side. Input is discarded throughout, because closing a socket with unread data resets
//! the connection and drops whatever the kernel has not sent yet.

use std::io;

use crate::pulsar::transport::{READS_PER_TURN, Transport};

const LINGER_MAX_NS: u64 = 30_000_000_000;

/// How long to wait for a quiet client to close its side, once everything is written.
const QUIET_NS: u64 = 500_000_000;

pub(super) struct Linger {
    until_ns: u64,
    /// Set when the sending side is shut down, and advanced by later input.
    quiet_since_ns: Option<u64>,
    is_at_eof: bool,
}

impl Linger {
    pub(super) fn new(now_ns: u64) -> Linger {
        Linger {
            until_ns: now_ns + LINGER_MAX_NS,
            quiet_since_ns: None,
            is_at_eof: false,
        }
    }

    pub(super) fn deadline_ns(&self) -> u64 {
        let quiet_ns = self.quiet_since_ns.map_or(u64::MAX, |ns| ns + QUIET_NS);
        self.until_ns.min(quiet_ns)
    }

    #[cold]
    pub(super) fn discard_input(
        &mut self,
        transport: &mut Transport,
        scratch: &mut [u8],
        now_ns: u64,
    ) -> io::Result<()> {
        for _ in 0..READS_PER_TURN {
            if !transport.is_readable() {
                break;
            }
            match transport.discard(scratch)? {
                Some(0) => self.is_at_eof = true,
                Some(_) => self.quiet_since_ns = self.quiet_since_ns.and(Some(now_ns)),
                None => {}
            }
        }
        Ok(())
    }

    /// Returns `true` when the connection can be dropped. `is_done` means that all receipts are written.
    #[cold]
    pub(super) fn poll(&mut self, is_done: bool, transport: &mut Transport, now_ns: u64) -> bool {
        if is_done && self.quiet_since_ns.is_none() {
            self.quiet_since_ns = Some(now_ns);
            transport.socket().close();
        }
        (is_done && self.is_at_eof) || now_ns >= self.deadline_ns()
    }
}
