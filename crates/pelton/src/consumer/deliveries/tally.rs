//! The outcome of a batch whose messages are settled one by one.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use crate::port::{Delay, DeliveryOp};

/// How a message was settled, in rising precedence.
pub(super) type Outcome = u32;
pub(super) const ACK: Outcome = 0;
pub(super) const REJECT: Outcome = 1;
pub(super) const UNSTARTED: Outcome = 2;
pub(super) const DROP: Outcome = 3;
pub(super) const RELEASE: Outcome = 4;
pub(super) const POSTPONE: Outcome = 5;
pub(super) const NACK: Outcome = 6;
pub(super) const NACK_AFTER: Outcome = 7;

/// Combines the outcomes of a batch. A nack for each message would redeliver those that are still
/// being processed, and raise the redelivery count several times.
#[derive(Debug, Default)]
pub(in crate::consumer) struct Tally {
    unsettled: AtomicU32,
    outcome: AtomicU32,
    /// The bits of the longest [`Delay`] of a postponement or a nack.
    delay: AtomicU32,
    /// The messages that were returned before the application saw them.
    unstarted: AtomicU32,
    /// Whether the entry was given back for a retry.
    is_returned: AtomicBool,
}

impl Tally {
    #[inline]
    pub(super) fn new(messages: u32) -> Tally {
        Tally {
            unsettled: messages.into(),
            ..Tally::default()
        }
    }

    /// Returns the outcome of the messages that are settled so far.
    pub(super) fn outcome(&self) -> Outcome {
        self.outcome.load(Ordering::Relaxed)
    }

    pub(super) fn unstarted(&self) -> u32 {
        self.unstarted.load(Ordering::Relaxed)
    }

    /// Returns the outcome of the batch if these were its last `messages`.
    pub(super) fn record(&self, outcome: Outcome, delay: Delay, messages: u32) -> Option<Outcome> {
        if outcome != ACK {
            self.outcome.fetch_max(outcome, Ordering::Relaxed);
            self.delay.fetch_max(delay.0, Ordering::Relaxed);
            if outcome == UNSTARTED {
                self.unstarted.fetch_add(messages, Ordering::Relaxed);
            }
        }
        let is_last = self.unsettled.fetch_sub(messages, Ordering::AcqRel) == messages;
        is_last.then(|| self.outcome())
    }

    /// Calls `give_back` with the retry that the messages have asked for so far, unless that has been done.
    ///
    /// A receive must not go on while another thread is still giving the entry back. So both do it, and the
    /// shard ignores the second.
    pub(super) fn return_once(
        &self,
        on_drop: Option<DeliveryOp>,
        give_back: impl FnOnce(DeliveryOp),
    ) {
        let delay = Delay(self.delay.load(Ordering::Relaxed));
        if let Some(op) = retry_of(self.outcome(), delay, on_drop)
            && !self.is_returned.load(Ordering::Acquire)
        {
            give_back(op);
            self.is_returned.store(true, Ordering::Release);
        }
    }
}

/// Returns how an entry with this outcome comes again, if it has failed. `on_drop` is that of a dropped one.
#[inline]
pub(super) fn retry_of(
    outcome: Outcome,
    delay: Delay,
    on_drop: Option<DeliveryOp>,
) -> Option<DeliveryOp> {
    match (outcome, delay) {
        (ACK | REJECT | UNSTARTED, _) => None,
        (DROP, _) => on_drop,
        (RELEASE, _) => Some(DeliveryOp::Release),
        (POSTPONE, _) => Some(DeliveryOp::Postpone(delay)),
        (NACK, Delay(0)) => Some(DeliveryOp::Nack),
        _ => Some(DeliveryOp::NackLater(delay)),
    }
}
