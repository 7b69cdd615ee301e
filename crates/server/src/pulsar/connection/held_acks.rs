//! Detects a connection whose consumers cannot ack because one of its own sends waits.
//!
//! Commands are handled in order, so the acks behind a send that has no room are not read. If they are
//! what would make that room, the wait never ends. So the connection closes the producers that wait,
//! which drops their further sends unanswered, and reads on. The client resends those in order once
//! the earlier ones have their receipts. A client that never resends gets an error for each instead.

/// Long enough for a wait that others end, and well within the clients' send timeout of 30 s.
const WAIT_MAX_NS: u64 = 2_000_000_000;

#[derive(Debug, Default)]
pub(super) struct HeldAcks {
    /// When a poll first found the connection waiting, unless it has handled a frame since.
    since_ns: Option<u64>,
}

impl HeldAcks {
    #[inline]
    pub(super) fn on_frames(&mut self) {
        self.since_ns = None;
    }

    /// Returns whether the connection has waited for too long.
    pub(super) fn poll(&mut self, is_waiting: bool, now_ns: u64) -> bool {
        self.since_ns = is_waiting.then(|| self.since_ns.unwrap_or(now_ns));
        (self.since_ns.take_if(|it| now_ns >= *it + WAIT_MAX_NS)).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_wait_without_progress_is_reported() {
        let mut held = HeldAcks::default();
        assert!(!held.poll(true, 0));
        held.on_frames();
        assert!(!held.poll(true, WAIT_MAX_NS));
        assert!(held.poll(true, 2 * WAIT_MAX_NS));
        assert!(!held.poll(true, 3 * WAIT_MAX_NS));
        assert!(!held.poll(false, 4 * WAIT_MAX_NS));
    }
}
