//! A consumer's record of the entries that left the subscription while they were in its queue.
//!
//! Such an entry is missed only if the application never gets it: if a rewind makes it stale, or if the
//! consumer closes first. The shard does not know how far the application has got, so the consumer does
//! the counting. Handles and handlers both use this module for that.
//!
//! A place in the queue is given as the number of messages that were delivered before it.

use std::collections::{BTreeMap, VecDeque};

use crate::notices::{Fate, FinalCounts, Received, Removed};
use crate::permits::Granter;

/// The removed entries that a consumer may still have in its queue.
#[derive(Debug, Default)]
pub struct Removals {
    /// By their first ordinal. An entry is removed only once, so they do not overlap.
    ranges: BTreeMap<u64, Removed>,
    /// The keys of `ranges` in the order of their notices, which is the order in which they are passed.
    order: VecDeque<u64>,
    /// For each entry that was recalled, the place before which its copies are stale.
    recalled: BTreeMap<u64, u64>,
    /// The same, in the order of the notices.
    recalls: VecDeque<(u64, u64)>,
    /// No cancelled or recalled entry is at or after this place.
    cancelled_end: u64,
    /// The messages in all notices that have been read.
    noticed: u64,
}

impl Removals {
    /// Reads the shard's new notices, and forgets those that the consumer has passed.
    pub fn update(&mut self, granter: &Granter) {
        self.read(granter, |_| {});
    }

    /// Like [`Removals::update`], and returns whether the entry that the consumer has received last
    /// was cancelled or recalled. `update` keeps no notice of that entry, because it is no longer in the queue.
    pub fn update_within(&mut self, granter: &Granter, ordinal: u64) -> bool {
        let mut is_cancelled = self.is_cancelled(ordinal);
        self.read(granter, |it| {
            is_cancelled |= it.fate != Fate::Lost && (it.first..it.end).contains(&ordinal);
        });
        is_cancelled
    }

    fn read(&mut self, granter: &Granter, mut on_notice: impl FnMut(&Removed)) {
        let received = granter.received_total();
        while let Some(first) =
            (self.order).pop_front_if(|it| self.ranges[it].delivered <= received)
        {
            self.ranges.remove(&first);
        }
        while let Some((ordinal, end)) = self.recalls.pop_front_if(|it| it.1 <= received) {
            if self.recalled.get(&ordinal) == Some(&end) {
                self.recalled.remove(&ordinal);
            }
        }
        while let Some(removed) = granter.notices().pop_removed() {
            on_notice(&removed);
            self.noticed += removed.messages;
            if removed.fate != Fate::Lost {
                self.cancelled_end = removed.delivered;
            }
            if removed.fate == Fate::Recalled {
                self.recalled.insert(removed.first, removed.delivered);
                self.recalls.push_back((removed.first, removed.delivered));
            } else if removed.delivered > received
                && self.ranges.insert(removed.first, removed).is_none()
            {
                self.order.push_back(removed.first);
            }
        }
    }

    fn find(&self, ordinal: u64) -> Option<&Removed> {
        let (_, removed) = self.ranges.range(..=ordinal).next_back()?;
        (ordinal < removed.end).then_some(removed)
    }

    /// Returns whether an entry was cancelled.
    #[must_use]
    pub fn is_cancelled(&self, ordinal: u64) -> bool {
        self.find(ordinal)
            .is_some_and(|it| it.fate == Fate::Cancelled)
    }

    /// Returns whether the copy of an entry at `place` was recalled.
    #[must_use]
    pub fn is_recalled(&self, ordinal: u64, place: u64) -> bool {
        self.recalled.get(&ordinal).is_some_and(|&end| place < end)
    }

    /// Returns whether a cancelled or recalled entry may be at or after `place`.
    #[must_use]
    pub fn has_cancelled_from(&self, place: u64) -> bool {
        place < self.cancelled_end
    }

    /// Returns whether the entry at `place` is missed if the consumer skips it.
    ///
    /// After a rewind, the queue can have an entry twice. Only the copy that was not yet stale when the
    /// entry was removed counts.
    #[must_use]
    pub fn is_lost(&self, ordinal: u64, place: u64) -> bool {
        (self.find(ordinal)).is_some_and(|it| it.fate == Fate::Lost && it.stale <= place)
            && !self.is_recalled(ordinal, place)
    }

    /// Starts to examine the queue of a closing consumer, whose first entry is at `place`. Notices that
    /// arrive from now on are left to the shard.
    #[must_use]
    pub fn close(mut self, granter: &Granter, place: u64) -> Unreceived {
        // Read first, so that the notices include every removal from before an entry became stale.
        let stale = granter.stale();
        self.update(granter);
        Unreceived {
            end: (self.order.back()).map_or(0, |it| self.ranges[it].delivered),
            removals: self,
            stale: stale.max(place),
            place,
            lost: 0,
            removed: 0,
        }
    }
}

/// Counts the removed entries in the queue of a closing consumer.
#[derive(Debug)]
pub struct Unreceived {
    removals: Removals,
    /// The place of the first entry that is not stale.
    stale: u64,
    /// The place of the next entry.
    place: u64,
    /// No removed entry is at or after this place.
    end: u64,
    /// The messages that are missed.
    lost: u64,
    /// The messages that are missed or cancelled, and not stale.
    removed: u64,
}

impl Unreceived {
    /// Returns whether the rest of the queue may have a removed entry.
    #[must_use]
    pub fn needs_more(&self) -> bool {
        self.place < self.end
    }

    /// Counts the next entry of the queue.
    pub fn add(&mut self, ordinal: u64, messages: u32) {
        let messages = u64::from(messages);
        let is_lost = self.removals.is_lost(ordinal, self.place);
        if is_lost {
            self.lost += messages;
        }
        if self.place >= self.stale && (is_lost || self.removals.is_cancelled(ordinal)) {
            self.removed += messages;
        }
        self.place += messages;
    }

    /// Returns the counts for the shard. The arguments are as in [`FinalCounts`], and the entries that
    /// were found lost are added to `unreported`.
    #[must_use]
    pub fn finish(self, received: Received, missed: u64, unreported: u64) -> FinalCounts {
        // A notice can overtake its entries. Those that have not arrived are left to the shard.
        let ranges = self.removals.ranges.values();
        let ahead = ranges.filter(|it| it.delivered > self.place);
        let stale = match self.needs_more() {
            true => self.stale.min(self.place),
            false => self.stale,
        };
        FinalCounts {
            received,
            missed,
            unreported: unreported + self.lost,
            accounted: stale + self.removed,
            noticed: self.removals.noticed - ahead.map(|it| it.messages).sum::<u64>(),
        }
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use crate::Messages;
    use crate::notices::UNREAD_MAX;

    #[test]
    fn cancelled_entries_are_forgotten_once_the_consumer_has_passed_them() {
        const WINDOW: u64 = 8;
        // Redeliveries and delays can put entries in any order.
        for ordinal_at in [|place| place, |place| u64::MAX - 1 - place] as [fn(u64) -> u64; 2] {
            let (mut granter, mut account) = Granter::pair();
            account.accept_leases();
            let mut removals = Removals::default();
            for place in 0..10_000 + WINDOW {
                if place < 10_000 {
                    account.spend(Messages(1));
                    account.report_cancelled(ordinal_at(place));
                }
                removals.update(&granter);
                assert!(removals.ranges.len() as u64 <= WINDOW + 1);
                if let Some(next) = place.checked_sub(WINDOW) {
                    assert!(removals.has_cancelled_from(next));
                    assert!(removals.is_cancelled(ordinal_at(next)));
                    granter.received(1);
                }
            }
            removals.update(&granter);
            assert!(removals.ranges.is_empty() && removals.order.is_empty());
            assert!(!removals.has_cancelled_from(granter.received_total()));
        }
    }

    #[test]
    fn removals_interrupt_a_consumer_only_when_their_notices_pile_up() {
        let (granter, mut account) = Granter::pair();
        account.accept_removals();
        for ordinal in 0..UNREAD_MAX as u64 {
            assert!(!granter.notices().needs_attention());
            account.spend(Messages(1));
            account.report_removed(ordinal..ordinal + 1, 1);
        }
        assert!(granter.notices().needs_attention());
    }
}
