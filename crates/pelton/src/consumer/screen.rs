//! The slow path of a receive, which examines each prefetched entry before the application gets it.
//!
//! It skips the entries that the shard has taken back, dropped or cancelled since their dispatch. It also
//! reports missed messages and starts ack timeouts. A receive comes here only while the attention flag
//! of the consumer's notices is set, so none of this costs other consumers anything.

use std::collections::BTreeSet;

use super::{Consumer, Delivery, Next};
use crate::Durability;
use crate::port::{Data, DeliveryOp, FinalCounts, Settlement};

/// The state of the slow path. A seek resets it.
#[derive(Debug, Default)]
pub(super) struct Screen {
    /// The missed messages that runs have brought, and those that the next delivery reports.
    missed: u64,
    unreported: u64,
    /// The cancelled ordinals, and the number of received messages after which none of them can come.
    cancelled: BTreeSet<u64>,
    cancelled_until: u64,
    /// Whether dropped entries were skipped since the last delivery.
    has_skipped: bool,
    /// How many entries are delivered even if they have been dropped.
    ///
    /// After skipping its whole queue, a consumer has to wait for newer entries. In a fast stream those
    /// could be dropped in turn before it wakes, and it would never receive anything.
    spared: u32,
    /// The messages that had been received at the last [`Settlement::AskIfDrained`].
    asked_at: Option<u64>,
}

impl Screen {
    pub(super) fn count_missed(&mut self, messages: u64) {
        self.missed += messages;
        self.unreported += messages;
    }

    /// Records that a receive has returned nothing instead of waiting. The application may be back
    /// only much later, so it gets the whole `window` that replaces the skipped entries.
    #[inline(always)]
    pub(super) fn on_empty_poll(&mut self, window: u32) {
        if self.has_skipped {
            self.spared = window;
        }
    }

    pub(super) fn final_counts(&self, received: u64) -> FinalCounts {
        FinalCounts {
            received,
            missed: self.missed,
            unreported: self.unreported,
        }
    }

    /// Returns the missed messages that a delivery reports.
    fn on_delivery(&mut self) -> u32 {
        (self.has_skipped, self.spared) = (false, self.spared.saturating_sub(1));
        let missed = u32::try_from(self.unreported).unwrap_or(u32::MAX);
        self.unreported -= u64::from(missed);
        missed
    }
}

impl Consumer {
    /// Like [`Consumer::next_queued`], while the consumer needs attention.
    #[cold]
    #[inline(never)]
    pub(super) fn next_screened(&mut self) -> Option<Next> {
        if !self.acker.has_timeout() {
            self.handle.notices().clear_attention();
        }
        let (next, awaits_rewind) = loop {
            // A seek replaces the attachment, and its rewinds with it.
            if !self.handle.is_reset_pending() && self.acker.awaits_rewind(self.handle.granter()) {
                break (None, true);
            }
            match self.next_queued::<false>() {
                Some(Next::Failure) => break (Some(Next::Failure), false),
                Some(next) if self.skip_if_void(next) => {}
                Some(_) => break (Some(Next::Screened), false),
                None => {
                    let screen = &mut self.screen;
                    screen.spared = if screen.has_skipped {
                        screen.spared.max(1)
                    } else {
                        0
                    };
                    self.handle.report_demand();
                    break (None, false);
                }
            }
        };
        self.collect_cancelled();
        let (screen, notices) = (&self.screen, self.handle.notices());
        let is_needed = awaits_rewind
            || self.handle.granter().is_next_stale()
            || notices.awaits_demand()
            || screen.unreported > 0
            || screen.spared > 0
            || !screen.cancelled.is_empty();
        if is_needed {
            notices.raise_attention();
        }
        next
    }

    /// Returns whether the subscription has nothing ready for this consumer, which has just found no
    /// entry. If that is not known, asks the shard, whose answer wakes the consumer.
    pub(super) fn is_drained(&mut self) -> bool {
        let received = self.handle.granter().received_total();
        let is_drained = self.topic.durability == Durability::NonPersistent
            || self.handle.is_lease_caught_up()
            || self.handle.notices().is_drained(received);
        if !is_drained && self.screen.asked_at.replace(received) != Some(received) {
            self.acker.push(Data::new(
                self.acker.id(),
                Settlement::AskIfDrained(received),
            ));
        }
        is_drained
    }

    fn collect_cancelled(&mut self) {
        let screen = &mut self.screen;
        while let Some(entry) = self.handle.notices().pop_cancelled() {
            screen.cancelled.insert(entry.ordinal);
            screen.cancelled_until = entry.delivered;
        }
        if self.handle.granter().received_total() >= screen.cancelled_until {
            screen.cancelled.clear();
        }
    }

    /// Discards the next entry if the application must not receive it. Returns whether it did.
    fn skip_if_void(&mut self, next: Next) -> bool {
        self.collect_cancelled();
        let ordinal = match (next, &self.current) {
            (Next::Run, Some(run)) => run.first_ordinal + u64::from(self.taken),
            _ => self.converter.next_ordinal().unwrap_or(u64::MAX),
        };
        let is_withdrawn =
            self.handle.granter().is_next_stale() || self.screen.cancelled.contains(&ordinal);
        let is_dropped = ordinal < self.handle.notices().dropped_end() && self.screen.spared == 0;
        let Some(delivery) = (is_withdrawn || is_dropped)
            .then(|| self.take_queued())
            .flatten()
        else {
            return false;
        };
        if !is_withdrawn {
            self.screen.unreported += u64::from(delivery.message_count());
            self.screen.has_skipped = true;
        }
        // The application's permits are for messages that it receives.
        if self.window.is_manual() {
            self.handle.grant(delivery.message_count());
        }
        // Unlike the delivery, its parts settle nothing when they are dropped.
        drop(delivery.into_parts());
        true
    }

    /// Removes the entry that [`Consumer::next_queued`] has found.
    fn take_queued(&mut self) -> Option<Delivery> {
        match self.converter.has_ready() {
            true => self.take_converted(),
            false => Some(self.take_from_run()),
        }
    }

    /// Removes what [`Next::Screened`] or [`Next::Converted`] refers to.
    #[inline(never)]
    pub(super) fn take_screened(&mut self) -> Option<Delivery> {
        let (mut held, part) = self.take_queued()?.into_parts();
        held.missed = self.screen.on_delivery();
        if self.acker.has_timeout() {
            self.acker
                .apply_again_if_moved(held.id(), DeliveryOp::Start);
        }
        Some(Delivery::new(held, part))
    }
}
