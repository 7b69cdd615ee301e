//! The progress of a consumer's application, as opposed to what the consumer has prefetched.

use pelton_flow::Received;

use super::Consumer;
use crate::api::Effect;

/// The receives of a consumer with an ack timeout, which reports each of them.
#[derive(Debug, Default)]
pub(super) struct Receives {
    timeout_ns: u64,
    /// The number and the time of the last delivery that the application has received.
    last: u64,
    last_ns: u64,
    /// When its empty queue last got an entry.
    filled_ns: u64,
    /// How long it may leave its queue untouched. That doubles with each stall, because a program that polls
    /// rarely would otherwise never find an entry.
    patience_ns: u64,
    /// None of its deliveries times out before this.
    excused_until_ns: u64,
    /// Whether the consumer has lost its keys or its place in an election because it hangs.
    is_suspended: bool,
}

impl Receives {
    pub(super) fn new(timeout_ms: u32) -> Option<Box<Receives>> {
        let timeout_ns = u64::from(timeout_ms) * 1_000_000;
        (timeout_ms > 0).then(|| {
            Box::new(Receives {
                timeout_ns,
                patience_ns: timeout_ns,
                ..Receives::default()
            })
        })
    }
}

impl Consumer {
    /// Starts the counts again, after a seek.
    pub(super) fn reset_demand(&mut self) {
        (self.awaits_demand, self.missed) = (false, 0);
        if let Some(receives) = &mut self.receives {
            receives.last = 0;
        }
    }

    /// Stops deliveries until the application has received the earlier ones and wants another. Only the
    /// library's handles can report that, so other consumers go on.
    pub(crate) fn await_demand(&mut self) -> Option<Effect> {
        (self.is_handle() && !self.awaits_demand).then(|| {
            (self.awaits_demand, self.open) = (true, false);
            self.account
                .notices()
                .await_demand(self.account.delivered());
            Effect::Wake { consumer: self.id }
        })
    }

    /// Ends [`Consumer::await_demand`] if the application has asked. Returns whether it did.
    #[inline(always)]
    pub(crate) fn take_demand(&mut self, is_paused: impl FnOnce() -> bool) -> bool {
        let has_asked = self.awaits_demand && self.account.notices().take_demand();
        if has_asked {
            (
                self.awaits_demand,
                self.prefetched_bytes,
                self.recorded_entries,
            ) = (false, 0, 0);
            self.set_paused(is_paused());
        }
        has_asked
    }

    /// Adds to the bytes that were delivered since the application last asked, and returns them.
    pub(crate) fn count_prefetched(&mut self, bytes: u64) -> u64 {
        self.prefetched_bytes += bytes;
        self.prefetched_bytes
    }

    /// Like [`Consumer::count_prefetched`], for the entries that probation has recorded.
    pub(crate) fn count_recorded(&mut self, entries: u32) -> u32 {
        self.recorded_entries = self.recorded_entries.saturating_add(entries);
        self.recorded_entries
    }

    /// Restores the high bits of a [`crate::DeliveryId::number`].
    pub(crate) fn delivery_number(&self, low: u32) -> u64 {
        let delivered = self.account.delivered();
        delivered.saturating_sub((delivered as u32).wrapping_sub(low).into())
    }

    pub(crate) fn has_ack_timeout(&self) -> bool {
        self.receives.is_some()
    }

    pub(crate) fn ack_timeout_ns(&self) -> Option<u64> {
        self.receives.as_ref().map(|it| it.timeout_ns)
    }

    /// Records how long a pool needed to take its last offers. Other consumers measure that themselves.
    pub(crate) fn report_busy(&self, now_ns: u64) {
        if self.awaits_demand {
            self.account
                .notices()
                .report_busy(now_ns.saturating_sub(self.sent_ns));
        }
    }

    /// Records that the application has received a delivery. Returns when that times out, unless it is
    /// stale or was reported before, as it can be during a move.
    pub(crate) fn on_received(&mut self, number: u64, now_ns: u64) -> Option<u64> {
        let stale = self.account.stale();
        let receives = self
            .receives
            .as_mut()
            .filter(|it| number > it.last.max(stale))?;
        (receives.last, receives.last_ns) = (number, now_ns);
        Some(now_ns + receives.timeout_ns)
    }

    /// Gives all of its deliveries a whole timeout from now on.
    pub(crate) fn excuse(&mut self, now_ns: u64) {
        if let Some(receives) = &mut self.receives {
            receives.excused_until_ns = now_ns + receives.timeout_ns;
        }
    }

    pub(crate) fn excused_until_ns(&self) -> u64 {
        self.receives.as_ref().map_or(0, |it| it.excused_until_ns)
    }

    /// Returns whether the application has stopped receiving, given that a delivery has timed out. One
    /// that runs many jobs at once goes on receiving when a single job hangs.
    pub(crate) fn seems_hung(&self, timed_out: u64, now_ns: u64) -> bool {
        let is_idle =
            |it: &Receives| it.last == timed_out || it.last_ns + it.timeout_ns / 2 <= now_ns;
        !self.is_pool && self.receives.as_deref().is_some_and(is_idle)
    }

    /// Follows the delivery of a run that comes after `before` other messages.
    pub(crate) fn on_prefetched(&mut self, before: u64, now_ns: u64) {
        if let Some(receives) = &mut self.receives
            && before <= receives.last.max(self.account.stale())
        {
            receives.filled_ns = now_ns;
        }
    }

    /// Returns when the consumer counts as hung if it receives none of its prefetched entries. It may have no
    /// delivery that could time out: its worker hangs in a job of another consumer, or the job was cancelled.
    pub(crate) fn stalls_at_ns(&self) -> Option<u64> {
        let receives = self.receives.as_deref()?;
        let has_queue = self.account.delivered() > receives.last.max(self.account.stale());
        let since_ns = receives.last_ns.max(receives.filled_ns);
        (has_queue && self.unacked() > 0).then(|| since_ns.saturating_add(receives.patience_ns))
    }

    pub(crate) fn on_stalled(&mut self) {
        if let Some(receives) = &mut self.receives {
            receives.patience_ns = receives.patience_ns.saturating_mul(2);
        }
    }

    /// Returns whether this changes anything.
    pub(crate) fn set_suspended(&mut self, is_suspended: bool) -> bool {
        let receives = self.receives.as_mut();
        receives
            .is_some_and(|it| std::mem::replace(&mut it.is_suspended, is_suspended) != is_suspended)
    }

    pub(crate) fn count_missed(&mut self, messages: u64) {
        self.missed += messages;
    }

    /// Returns what the application of a closing consumer has received. For a Pulsar client that is not
    /// known, and all deliveries count.
    pub(crate) fn received_at_close(&self) -> Received {
        let counts = self.account.notices().final_counts();
        counts.map_or(Received::ALL, |it| it.received)
    }

    /// Returns the missed messages that a closing consumer has not reported to its application. They
    /// include those that were removed while they waited in its queue.
    pub(crate) fn unreported_at_close(&self) -> u64 {
        let Some(counts) = self.account.notices().final_counts() else {
            return 0;
        };
        // The consumer has counted the removed messages in its queue by their notices. It cannot count those
        // whose notices came after it had closed, or those of a non-persistent topic, which get none. We
        // find these among the delivered messages that it has not accounted for and no longer holds. The
        // rest of those were taken back by a rewind, so the removals without a notice are the limit.
        let unaccounted = self.account.delivered().saturating_sub(counts.accounted);
        let removed = unaccounted
            .saturating_sub(self.unacked())
            .min(self.discarded_messages() - counts.noticed);
        self.missed.saturating_sub(counts.missed) + counts.unreported + removed
    }
}
