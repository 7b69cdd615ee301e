//! Detects dead peers with PING.
//!
//! A connection that is not being read, because of a rate or a full queue, is pinged at least every
//! second. If its client has closed the socket, the ping ends it and frees its producers and
//! consumers.

use crate::pulsar::close::CloseReason;

/// The time between the pings of a connection that waits for a rate limit.
const THROTTLED_PING_NS: u64 = 200_000_000;

/// When the client was last heard from and last pinged.
///
/// The timeout runs from the PING, so a shard that pings late closes no live connection. A client is
/// never considered silent while reading is paused. Its close is then behind unread input, perhaps
/// still in its own kernel, so only a write finds out: the peer resets the connection, and the next
/// write fails.
pub(super) struct KeepAlive {
    received_ns: u64,
    pinged_ns: u64,
    /// True if a poll found reading paused, and nothing was received since.
    is_stalled: bool,
}

impl KeepAlive {
    pub(super) fn new(now_ns: u64) -> KeepAlive {
        KeepAlive {
            received_ns: now_ns,
            pinged_ns: now_ns,
            is_stalled: false,
        }
    }

    pub(super) fn on_received(&mut self, now_ns: u64) {
        (self.received_ns, self.is_stalled) = (now_ns, false);
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    /// Returns `true` if a connection that waits for a rate limit is due for a PING.
    pub(super) fn is_due_if_throttled(&self, now_ns: u64) -> bool {
        now_ns >= self.pinged_ns.max(self.received_ns) + THROTTLED_PING_NS
    }

    pub(super) fn on_ping(&mut self, now_ns: u64) {
        self.pinged_ns = now_ns;
    }

    pub(super) fn last_heard_ns(&self, is_paused: bool, now_ns: u64) -> u64 {
        if is_paused { now_ns } else { self.received_ns }
    }

    /// Returns `true` if a PING is due.
    pub(super) fn poll(
        &mut self,
        interval_ns: u64,
        is_paused: bool,
        now_ns: u64,
    ) -> Result<bool, CloseReason> {
        let since = |then_ns: u64| now_ns.saturating_sub(then_ns);
        if is_paused {
            // The client's own pings go unanswered, so ours must also show that the server is alive.
            (self.received_ns, self.is_stalled) = (now_ns, true);
            return Ok(true);
        }
        if self.pinged_ns > self.received_ns && since(self.pinged_ns) > interval_ns {
            return Err(CloseReason::KeepAliveTimeout);
        }
        Ok(since(self.received_ns.max(self.pinged_ns)) > interval_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timeout_runs_from_the_ping() {
        let mut timer = KeepAlive::new(0);
        assert_eq!(
            [10, 100].map(|now| timer.poll(10, false, now).ok()),
            [Some(false), Some(true)]
        );
        timer.on_ping(100);
        assert_eq!(
            [110, 111].map(|now| timer.poll(10, false, now).ok()),
            [Some(false), None]
        );
    }

    #[test]
    fn a_paused_connection_is_always_pinged_and_never_times_out() {
        let mut timer = KeepAlive::new(0);
        timer.on_ping(1);
        assert_eq!(
            [6, 7, 100].map(|now| timer.poll(10, true, now).unwrap()),
            [true; 3]
        );
    }
}
