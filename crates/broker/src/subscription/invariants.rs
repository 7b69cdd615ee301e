//! What holds for a subscription between turns. Only a debug build asserts it.

use std::ops::Range;
use std::sync::atomic::{Ordering, fence};

use pelton_flow::{Entries, Messages};

use super::cursor::window::State;
use super::observe::stats::Stats;
use super::{Pass, Subscription};
use crate::context::Ctx;

/// The states of a longer window are not counted, because that would make one turn slow.
const WINDOW_ENTRIES_MAX: u64 = 2_048;

/// The entries of a window, by their states.
#[derive(Debug, Default, PartialEq, Eq)]
struct Census {
    acked: u64,
    replay: u64,
    redelivery_delay: u64,
    delivery_delay: u64,
}

impl Pass {
    /// Asserts that it has charged the rate limits for the messages that were delivered since `before`.
    pub(crate) fn assert_charged(&self, stats: &Stats, before: (Entries, Messages)) {
        if let Some(allowance) = &self.allowance {
            let (entries, messages, _) = stats.delivered();
            let delivered = match allowance.is_per_entry() {
                true => entries.0.wrapping_sub(before.0.0),
                false => messages.0.wrapping_sub(before.1.0),
            };
            assert_eq!(
                allowance.spent_messages(),
                delivered,
                "a delivery is charged to the rate limits"
            );
        }
    }
}

impl Subscription {
    /// Returns the number of entries and consumers that it has examined. `acks` is scratch space.
    pub(crate) fn assert_invariants(&self, acks: &mut Vec<Range<u64>>, cx: &Ctx) -> u64 {
        let (mut debited, mut unacked) = (self.stats.debited(), 0);
        for &port in self.ports() {
            debited = debited.wrapping_add(cx.consumers[port].account().delivered());
            unacked += cx.consumers[port].unacked();
        }
        assert_eq!(
            (debited, unacked),
            (self.stats.delivered().1.0, self.backpressure.unacked()),
            "the permits and unacked messages of the consumers add up to those of {}",
            self.info.name
        );
        let entries = self.cursor.window().end() - self.floor();
        let (held_end, steps) = match entries {
            ..=WINDOW_ENTRIES_MAX => (self.assert_states(cx), entries),
            _ => (0, 0),
        };
        let taken = held_end.max(self.assert_acks_are_taken(acks, cx));
        cx.log.invariants().assert_taken(self.slot(), taken);
        steps + self.ports().len() as u64
    }

    /// Asserts that each entry is counted by the one part that its state names. Returns the end of the held ones.
    fn assert_states(&self, cx: &Ctx) -> u64 {
        let (window, name) = (self.cursor.window(), &self.info.name);
        let (mut found, mut held, mut held_end) = (Census::default(), 0, 0);
        for ordinal in window.floor()..window.end() {
            match window.get(ordinal) {
                State::Unread => assert!(
                    ordinal >= self.cursor.read(),
                    "each entry is in one state: {name} has read past {ordinal}"
                ),
                State::Acked => found.acked += 1,
                State::Replay => found.replay += 1,
                State::RedeliveryDelay => found.redelivery_delay += 1,
                State::DeliveryDelay => found.delivery_delay += 1,
                State::Held(port) => {
                    assert!(
                        (cx.consumers.get(port)).is_some_and(|it| it.sub() == self.info.id),
                        "each entry is in one state: no consumer of {name} holds {ordinal}"
                    );
                    (held, held_end) = (held + u64::from(window.messages(ordinal)), ordinal + 1);
                }
                State::DeadLettering | State::Committing | State::Damaged => {}
            }
        }
        let counted = Census {
            acked: window.acked_entries(),
            replay: self.replay_entries(),
            redelivery_delay: self.per_entry.history.delayed_entries(),
            delivery_delay: self.delayed.entries(),
        };
        assert_eq!(found, counted, "each entry is in one state in {name}");
        assert_eq!(
            held,
            self.backpressure.unacked(),
            "the held messages of {name} are its unacked ones"
        );
        held_end
    }

    /// Asserts `acked <= taken` for each lessee, which keeps running meanwhile. Returns the end of the takes that are
    /// not reconciled.
    fn assert_acks_are_taken(&self, acks: &mut Vec<Range<u64>>, cx: &Ctx) -> u64 {
        let mut taken_end = 0;
        for (port, lease, reconciled) in self.lease_state.cursors() {
            acks.clear();
            cx.consumers[port].account().peek_acks(acks);
            let acked =
                (acks.iter().filter(|it| !it.is_empty())).fold(0, |end, it| it.end.max(end));
            // The acks were read with relaxed loads.
            fence(Ordering::Acquire);
            let cursor = lease.taken();
            // It may also hold entries that passes have delivered.
            let taken = cursor.max(self.cursor.window().end());
            assert!(acked <= taken, "acked {acked} <= taken {taken}");
            // A lease can start above the watermark, after entries that were skipped.
            if cursor > reconciled {
                taken_end = taken_end.max(cursor);
            }
        }
        taken_end
    }
}
