//! The numbers and the ack timeouts of held entries.
//!
//! A delivery's *number* counts the messages that its consumer has been given, up to and including
//! the entry. Most deliveries need none, so a number is kept only for an entry that has been
//! delivered before or whose timeout runs, and only while it is held.

use std::ops::Range;

use pelton_ordered::OrderedMap;

use crate::ids::has_key_in;
use crate::scheduler::DueQueue;

#[derive(Debug, Default)]
pub(super) struct Numbers {
    by_ordinal: OrderedMap<u64, Numbered>,
    timeouts: DueQueue,
}

#[derive(Clone, Copy, Debug, Default)]
struct Numbered {
    number: u64,
    /// When it times out, if its timeout has started.
    due_ns: Option<u64>,
}

impl Numbers {
    #[inline(always)]
    pub(super) fn len(&self) -> u64 {
        self.by_ordinal.len() as u64
    }

    #[inline(always)]
    pub(super) fn has_any_in(&self, ordinals: &Range<u64>) -> bool {
        !self.by_ordinal.is_empty() && has_key_in(&self.by_ordinal, ordinals)
    }

    pub(super) fn get(&self, ordinal: u64) -> Option<u64> {
        Some(self.by_ordinal.get(&ordinal)?.number)
    }

    pub(super) fn set(&mut self, ordinal: u64, number: u64) {
        self.by_ordinal.entry(ordinal).or_default().number = number;
    }

    /// Returns whether the entry had a number.
    #[inline(never)]
    pub(super) fn remove(&mut self, ordinal: u64) -> bool {
        let removed = self.by_ordinal.remove(&ordinal);
        if let Some(due_ns) = removed.and_then(|it| it.due_ns) {
            self.timeouts.disarm(due_ns, ordinal);
        }
        removed.is_some()
    }

    /// Returns whether `number` is that of a held entry's present delivery, given that an entry
    /// without a number has had no other.
    pub(super) fn is_latest(&self, ordinal: u64, number: u64) -> bool {
        self.get(ordinal).is_none_or(|it| it == number)
    }

    /// Returns the number of the delivery whose timeout has started.
    pub(super) fn timed(&self, ordinal: u64) -> Option<u64> {
        let numbered = self.by_ordinal.get(&ordinal)?;
        numbered.due_ns.map(|_| numbered.number)
    }

    /// Starts the timeout of a held entry, or moves it to a later time.
    pub(super) fn set_timeout(&mut self, ordinal: u64, number: u64, mut due_ns: u64) {
        let numbered = self.by_ordinal.entry(ordinal).or_default();
        if let Some(old_ns) = numbered.due_ns {
            self.timeouts.disarm(old_ns, ordinal);
            due_ns = due_ns.max(old_ns);
        }
        (numbered.number, numbered.due_ns) = (number, Some(due_ns));
        self.timeouts.arm(due_ns, ordinal);
    }

    pub(super) fn next_timeout_ns(&self) -> Option<u64> {
        self.timeouts.next_due()
    }

    /// Returns the entry and the number of a delivery whose timeout has passed.
    pub(super) fn pop_timed_out(&mut self, now_ns: u64) -> Option<(u64, u64)> {
        let ordinal = self.timeouts.pop_due(now_ns)?;
        Some((ordinal, self.by_ordinal[&ordinal].number))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_only_moves_to_a_later_time_and_ends_with_its_delivery() {
        let mut numbers = Numbers::default();
        numbers.set(7, 3);
        assert!(numbers.is_latest(7, 3) && !numbers.is_latest(7, 2) && numbers.is_latest(8, 2));
        assert_eq!(numbers.timed(7), None);
        for due_ns in [20, 30, 10] {
            numbers.set_timeout(7, 3, due_ns);
        }
        numbers.set_timeout(8, 4, 25);
        assert!(numbers.remove(8) && !numbers.remove(8));
        assert_eq!(numbers.pop_timed_out(29), None);
        assert_eq!(numbers.pop_timed_out(30), Some((7, 3)));
        assert_eq!((numbers.timed(7), numbers.len()), (Some(3), 1));
    }
}
