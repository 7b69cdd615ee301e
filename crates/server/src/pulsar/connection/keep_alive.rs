//! Detects dead peers with PING.

use crate::pulsar::close::CloseReason;

/// When the client was last heard from and last pinged.
///
/// The timeout runs from the PING, so a shard that pings late closes no live connection. A client is
/// never considered silent while reading is paused.
pub(super) struct KeepAlive {
    received_ns: u64,
    pinged_ns: u64,
}

impl KeepAlive {
    pub(super) fn new(now_ns: u64) -> KeepAlive {
        KeepAlive {
            received_ns: now_ns,
            pinged_ns: now_ns,
        }
    }

    pub(super) fn on_received(&mut self, now_ns: u64) {
        self.received_ns = now_ns;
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
            // The client's own pings go unanswered, so ours must show that the server is alive.
            self.received_ns = now_ns;
            return Ok(since(self.pinged_ns).saturating_mul(2) > interval_ns);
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
    fn a_paused_connection_is_pinged_early_and_never_times_out() {
        let mut timer = KeepAlive::new(0);
        timer.on_ping(1);
        assert_eq!(
            [6, 7, 100].map(|now| timer.poll(10, true, now).unwrap()),
            [false, true, true]
        );
    }
}
