//! Detects a connection whose consumers cannot ack because one of its own sends waits.
//!
//! Commands are handled in order, so the acks behind a send that has no room are not read. If they are
//! what would make that room, the wait never ends, and the client sees only its sends time out.

use pelton_shard::STUCK_NS;

#[derive(Debug, Default)]
pub(super) struct HeldAcks {
    /// When a poll first found the connection waiting, unless it has handled a frame since.
    since_ns: Option<u64>,
    is_stuck: bool,
}

impl HeldAcks {
    #[inline]
    pub(super) fn on_frames(&mut self) {
        self.since_ns = None;
    }

    /// Returns whether the connection is stuck, if that has changed.
    pub(super) fn poll(&mut self, is_waiting: bool, now_ns: u64) -> Option<bool> {
        self.since_ns = is_waiting.then(|| self.since_ns.unwrap_or(now_ns));
        let is_stuck = self.since_ns.is_some_and(|it| now_ns >= it + STUCK_NS);
        (std::mem::replace(&mut self.is_stuck, is_stuck) != is_stuck).then_some(is_stuck)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_wait_without_progress_is_reported() {
        let mut held = HeldAcks::default();
        assert_eq!(held.poll(true, 0), None);
        held.on_frames();
        assert_eq!(held.poll(true, STUCK_NS), None);
        assert_eq!(held.poll(true, 2 * STUCK_NS), Some(true));
        assert_eq!(held.poll(true, 3 * STUCK_NS), None);
        assert_eq!(held.poll(false, 4 * STUCK_NS), Some(false));
    }
}
