//! Asserts the invariants of the core after each turn of a debug build, so that a seed fails near its fault.
//!
//! The subscriptions are checked in rotation, and each turn pays for a fixed amount of that work. A few small ones are
//! thus checked in every turn. A count that is wrong stays wrong, so the rotation also finds it among many.

use std::ops::Range;

use super::Broker;
use crate::api::{Effect, Outcome};
use crate::context::Ctx;
use crate::subscription::Subscriptions;

/// The most subscriptions that a turn checks.
const SUBS_PER_TURN: u32 = 8;
/// The entries and consumers that a turn checks on average.
const STEPS_PER_TURN: u64 = 64;

#[derive(Debug, Default)]
pub(super) struct Rotation {
    next: u32,
    /// The steps that later turns have yet to pay for.
    debt: u64,
    /// Kept between turns, because the tests that count allocations run in debug builds.
    acks: Vec<Range<u64>>,
}

impl Rotation {
    pub(super) fn assert_next(&mut self, subs: &mut Subscriptions, cx: &Ctx) {
        let places = subs.capacity();
        self.debt = self.debt.saturating_sub(STEPS_PER_TURN);
        for _ in 0..places.min(SUBS_PER_TURN) {
            if self.debt >= STEPS_PER_TURN {
                break;
            }
            self.next = (self.next + 1) % places;
            if let Some(sub) = subs.at(self.next) {
                self.debt += sub.assert_invariants(&mut self.acks, cx);
            }
        }
    }
}

impl Broker {
    /// Asserts that the next effect reports no entry as stored too early.
    pub(super) fn assert_receipts(&self) {
        if let Some(Effect::Receipts(receipts)) = self.cx.effects.front()
            && let Outcome::Stored(first) = receipts.outcome
            && let Some(id) = self.producers.topic_at(receipts.producer.slot)
            && let Some(topic) = self.topics.get(id)
        {
            let last = first.nth(u64::from(receipts.count).saturating_sub(1));
            self.cx
                .log
                .invariants()
                .assert_stored(topic.info().slot, last);
        }
    }
}
