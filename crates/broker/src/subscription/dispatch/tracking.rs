//! Holds a subscription whose unacked entries take too much memory.
//!
//! The memory is estimated from counts after a pass, so nothing is done for each message. Only entries
//! that consumers can ack lead to a hold, and those are still redelivered.

use pelton_metrics::Warning;

use super::usage::Usage;
use crate::api::Policy;
use crate::context::Ctx;
use crate::selector::Selector;
use crate::subscription::Subscription;
use crate::subscription::redelivery::delayed_index::LISTED_BYTES;
use crate::tracking::Charge;

/// A subscription keeps room for this many entries, so that light traffic never allocates.
const KEPT_ENTRIES: u64 = 64;

/// A subscription's part of the shard's [`crate::tracking::Tracking`].
#[derive(Debug, Default)]
pub(crate) struct Tracked {
    charge: Charge,
    /// A shorter window needs no estimate. It is 0 while there is a charge.
    window_min: u64,
    /// The entries that had been delivered at the last [`Subscription::take_deliveries`].
    delivered: u64,
}

impl Tracked {
    fn set(&mut self, charge: Charge, cx: &mut Ctx) {
        cx.replace_charge(std::mem::replace(&mut self.charge, charge), charge);
        self.window_min = match charge == Charge::default() {
            true => cx.tracking.free_entries(),
            false => 0,
        };
    }

    /// Returns how far the count of delivered entries has grown since the last call.
    fn advance_delivered(&mut self, delivered: u64) -> u64 {
        delivered.saturating_sub(std::mem::replace(&mut self.delivered, delivered))
    }

    /// Returns the charge to the shard. The next pass estimates it again.
    pub(crate) fn refund(&mut self, cx: &mut Ctx) {
        self.set(Charge::default(), cx);
        self.invalidate();
    }

    /// Makes the next check estimate the charge, however short the window is.
    pub(super) fn invalidate(&mut self) {
        self.window_min = 0;
    }

    pub(super) fn charge(&self) -> Charge {
        self.charge
    }

    /// Returns how many delivery times may be kept in memory.
    pub(in crate::subscription) fn listed_max(&self, policy: &Policy, cx: &Ctx) -> u64 {
        let entries = cx.tracking.listed_max(self.charge) / LISTED_BYTES;
        let limit = policy.delayed_delivery_max_entries_per_subscription;
        entries.max(cx.tracking.free_entries()).min(limit)
    }
}

impl Subscription {
    /// Updates the estimate if the window is long enough to matter. Call this after anything that
    /// can add unacked entries.
    #[inline(always)]
    pub(in crate::subscription) fn check_tracking(&mut self, cx: &mut Ctx) {
        if self.cursor.window().end().wrapping_sub(self.floor()) >= self.tracked.window_min {
            self.update_tracking(cx);
        }
    }

    /// Updates the estimate if the subscription has a charge. Call this after anything that can
    /// remove unacked entries.
    #[inline(always)]
    pub(in crate::subscription) fn update_charged_tracking(&mut self, cx: &mut Ctx) {
        if self.tracked.window_min == 0 {
            self.update_tracking(cx);
        }
    }

    #[cold]
    #[inline(never)]
    fn update_tracking(&mut self, cx: &mut Ctx) {
        self.cursor.shrink(u64::MAX);
        let queues = self.selector.keyed_pool().map_or(0, |it| it.queues.bytes());
        let charge = Charge {
            active: Some(self.usage().active_bytes(&cx.log))
                .filter(|&it| it > cx.tracking.free_bytes())
                .unwrap_or(0),
            listed: self.delayed.listed_entries() * LISTED_BYTES
                + cx.tracking
                    .charge_of_queues(queues + self.cursor.window().spread_bytes()),
            overrides: 0,
        };
        self.tracked.set(charge, cx);
        // The backlog of a memory topic limits what a lessee can hold, so it is not blocked.
        let is_exempt = self.is_leased() && !self.info.is_stored();
        let held = !is_exempt && !cx.tracking.admit(charge, self.slot());
        if held && !self.backpressure.has_memory_hold() {
            cx.warn(Warning::TrackingFull, 1, self.info.names());
            if self.usage().waiting_in_excess(&cx.log).is_some() {
                cx.warn(Warning::RetriesFull, 1, self.info.names());
            }
        }
        if self.backpressure.set_memory_hold(held, cx.now.mono_ns) {
            self.schedule(cx);
        }
    }

    /// Returns the number of entries that were delivered since the last call.
    pub(crate) fn take_deliveries(&mut self) -> u64 {
        let (entries, ..) = self.stats.delivered();
        self.tracked.advance_delivered(entries.0)
    }

    /// Frees the capacity that a burst has left behind, if it is far more than `expected` entries in
    /// flight need.
    pub(crate) fn shrink(&mut self, expected: u64) {
        let expected = expected.max(KEPT_ENTRIES);
        self.cursor.shrink(expected);
        match &mut self.selector {
            Selector::KeyShared(order) => order.shrink(expected as usize),
            Selector::KeyedPool(pool) => pool.queues.shrink(expected as usize),
            _ => {}
        }
    }

    pub(crate) fn usage(&self) -> Usage<'_> {
        let window = self.cursor.window();
        let unacked = window.end() - window.floor() - window.acked_entries();
        let delayed = self.delayed.entries() + self.per_entry.history.delayed_entries();
        let queued = self.replay_entries();
        Usage {
            // Both are upper bounds. The first is too high for batches, since it counts messages. The
            // second is too high if there are unread entries between acked ones.
            active: (self.backpressure.unacked() + queued).min(unacked.saturating_sub(delayed)),
            queued,
            is_timed: self.is_timed,
            info: &self.info,
            cursor: &self.cursor,
            per_entry: &self.per_entry,
            selector: &self.selector,
            delayed: &self.delayed,
            charge: self.tracked.charge,
        }
    }

    pub(crate) fn key_table_bytes(&self) -> usize {
        match &self.selector {
            Selector::KeyShared(order) => order.table_bytes(),
            _ => self.compactor().map_or(0, |it| it.key_table_bytes()),
        }
    }
}
