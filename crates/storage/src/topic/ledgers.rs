//! Maps a topic's ordinals to positions and back.

use std::collections::VecDeque;
use std::ops::Range;

use crate::position::Position;

/// Consecutive entries of one ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LedgerSpan {
    pub(crate) ledger: u64,
    pub(crate) epoch: u32,
    pub(crate) first_entry: u64,
    pub(crate) first_ordinal: u64,
}

impl LedgerSpan {
    pub(crate) fn position(&self, ordinal: u64) -> Position {
        let first = Position {
            ledger: self.ledger,
            entry: self.first_entry,
        };
        first.nth(ordinal - self.first_ordinal)
    }
}

/// The ledger spans of one topic, in increasing order of ordinal and position.
///
/// A span ends where the next begins. The caller passes the `end` of the last one, so that appends
/// need not update the list.
#[derive(Clone, Debug, Default)]
pub(crate) struct LedgerList {
    spans: VecDeque<LedgerSpan>,
    /// The last position of the removed spans.
    last_trimmed: Option<Position>,
}

impl LedgerList {
    /// Creates an empty list for a topic that had entries up to `last_trimmed`.
    pub(crate) fn after(last_trimmed: Option<Position>) -> LedgerList {
        LedgerList {
            spans: VecDeque::new(),
            last_trimmed,
        }
    }

    /// Returns the list without the spans from `end` on.
    pub(crate) fn below(&self, end: u64) -> LedgerList {
        let spans = self.spans.iter().take_while(|it| it.first_ordinal < end);
        LedgerList {
            spans: spans.copied().collect(),
            last_trimmed: self.last_trimmed,
        }
    }

    /// Returns the last position that is not live, given the first ordinal that is.
    pub(crate) fn trimmed(&self, first: u64) -> Option<Position> {
        self.before(first).max(self.last_trimmed)
    }

    /// Returns the last position that no span has, although a later entry of its ledger shows that it existed.
    ///
    /// Recovery gives no ordinals to most entries that were removed, so this is all that is left of their holes.
    pub(crate) fn last_missing(&self) -> Option<Position> {
        self.spans.iter().rev().find_map(|span| {
            let (ledger, entry) = (span.ledger, span.first_entry.checked_sub(1)?);
            Some(Position { ledger, entry })
                .filter(|&it| Some(it) != self.before(span.first_ordinal))
        })
    }

    /// Returns whether no entry of the same ledger follows the one at `ordinal`, among those before `end`.
    pub(crate) fn ends_ledger(&self, ordinal: u64, end: u64) -> bool {
        let ledger_of = |ordinal| self.span_of(ordinal).map(|it| it.ledger);
        ordinal + 1 >= end || ledger_of(ordinal) != ledger_of(ordinal + 1)
    }

    pub(crate) fn push(&mut self, span: LedgerSpan) {
        if let Some(last) = self.spans.back() {
            debug_assert!(
                last.first_ordinal < span.first_ordinal,
                "the previous span is empty"
            );
            debug_assert!((last.ledger, last.first_entry) < (span.ledger, span.first_entry));
        } else {
            // Most topics have one span, and a push would make room for four.
            self.spans.reserve_exact(1);
        }
        self.spans.push_back(span);
    }

    pub(crate) fn last(&self) -> Option<&LedgerSpan> {
        self.spans.back()
    }

    /// Returns the span of an ordinal, unless it was removed.
    pub(crate) fn span_of(&self, ordinal: u64) -> Option<&LedgerSpan> {
        self.spans.get(self.index_of(ordinal)?)
    }

    fn index_of(&self, ordinal: u64) -> Option<usize> {
        let after = self.spans.partition_point(|it| it.first_ordinal <= ordinal);
        after.checked_sub(1)
    }

    pub(crate) fn position(&self, ordinal: u64) -> Option<Position> {
        Some(self.span_of(ordinal)?.position(ordinal))
    }

    /// Returns the position before an ordinal, even if it is trimmed.
    pub(crate) fn before(&self, ordinal: u64) -> Option<Position> {
        let last = ordinal.checked_sub(1)?;
        self.position(last).or(self.last_trimmed)
    }

    /// Returns the ordinal of the entry at `at`.
    #[inline(always)]
    pub(crate) fn ordinal(&self, at: Position, end: u64) -> Option<u64> {
        // Nearly every ack is in the last span.
        let last = self.spans.back()?;
        if at.ledger != last.ledger || at.entry < last.first_entry {
            return self.ordinal_in_any_span(at, end);
        }
        let ordinal = last
            .first_ordinal
            .checked_add(at.entry - last.first_entry)?;
        (ordinal < end).then_some(ordinal)
    }

    fn ordinal_in_any_span(&self, at: Position, end: u64) -> Option<u64> {
        let index = self.index_at_or_before(at)?;
        let span = &self.spans[index];
        if span.ledger != at.ledger {
            return None;
        }
        let ordinal = span
            .first_ordinal
            .checked_add(at.entry - span.first_entry)?;
        (ordinal < self.span_end(index, end)).then_some(ordinal)
    }

    /// Returns a function from an entry number to its ordinal, in the ledger that has `ordinal`.
    ///
    /// An index page resolves a thousand entries, which are nearly always in one span. So that span
    /// is searched for only once.
    pub(crate) fn ordinals_beside(&self, ordinal: u64, end: u64) -> impl Fn(u64) -> Option<u64> {
        let found = (self.index_of(ordinal)).map(|at| (self.spans[at], self.span_end(at, end)));
        move |entry| {
            let (span, span_end) = found?;
            let offset = entry.checked_sub(span.first_entry);
            let guess = offset.and_then(|it| span.first_ordinal.checked_add(it));
            let ledger = span.ledger;
            (guess.filter(|&it| it < span_end))
                .or_else(|| self.ordinal(Position { ledger, entry }, end))
        }
    }

    /// Returns the first ordinal after `at`, which may be trimmed or in a gap.
    pub(crate) fn ordinal_after(&self, at: Position, first: u64, end: u64) -> u64 {
        let Some(index) = self.index_at_or_before(at) else {
            return first;
        };
        let span = &self.spans[index];
        let span_end = self.span_end(index, end);
        if span.ledger != at.ledger {
            return span_end;
        }
        span.first_ordinal
            .saturating_add(at.entry - span.first_entry)
            .saturating_add(1)
            .min(span_end)
    }

    /// Returns the first ordinal at or after `at`.
    pub(crate) fn ordinal_at_or_after(&self, at: Position, first: u64, end: u64) -> u64 {
        self.ordinal(at, end)
            .unwrap_or_else(|| self.ordinal_after(at, first, end))
            .max(first)
    }

    /// Returns the ordinals in `first..end` among `entries` consecutive entries of one ledger.
    pub(crate) fn ordinals(&self, at: Position, entries: u64, first: u64, end: u64) -> Range<u64> {
        let last = at.last_of(entries);
        let from = self.ordinal_at_or_after(at, first, end);
        from..self.ordinal_after(last, first, end).max(from)
    }

    /// Splits `from..to` into `(span, first ordinal, count)`.
    pub(crate) fn split(
        &self,
        from: u64,
        to: u64,
    ) -> impl Iterator<Item = (LedgerSpan, u64, u64)> + '_ {
        let start = self
            .spans
            .partition_point(|span| span.first_ordinal <= from)
            .saturating_sub(1);
        (start..self.spans.len())
            .map(move |index| {
                let first = self.spans[index].first_ordinal.max(from);
                let end = self.span_end(index, to).min(to);
                (self.spans[index], first, end.saturating_sub(first))
            })
            .take_while(move |&(span, _, _)| span.first_ordinal < to)
            .filter(|&(_, _, count)| count > 0)
    }

    /// Removes the spans below `before`, except the last, which may still be open.
    #[inline(always)]
    pub(crate) fn trim(&mut self, before: u64) {
        while self.spans.len() > 1 && self.spans[1].first_ordinal <= before {
            self.last_trimmed = self.position(self.spans[1].first_ordinal - 1);
            self.spans.pop_front();
        }
    }

    fn span_end(&self, index: usize, end: u64) -> u64 {
        self.spans
            .get(index + 1)
            .map_or(end, |next| next.first_ordinal)
    }

    fn index_at_or_before(&self, at: Position) -> Option<usize> {
        let key = (at.ledger, at.entry);
        self.spans
            .partition_point(|span| (span.ledger, span.first_entry) <= key)
            .checked_sub(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list() -> LedgerList {
        let mut list = LedgerList::default();
        for (ledger, first_entry, first_ordinal) in [(3, 0, 0), (3, 10, 4), (9, 0, 6)] {
            list.push(LedgerSpan {
                ledger,
                epoch: 1,
                first_entry,
                first_ordinal,
            });
        }
        list
    }

    #[test]
    fn the_position_before_a_trimmed_ledger_is_still_known() {
        let mut list = list();
        list.trim(6);
        let at = |ledger, entry| Some(Position { ledger, entry });
        assert_eq!(list.before(7), at(9, 0));
        assert_eq!(list.before(6), at(3, 11));
        assert_eq!(list.before(0), None);
    }

    #[test]
    fn a_span_that_does_not_continue_its_ledger_shows_what_was_removed() {
        let at = |ledger, entry| Some(Position { ledger, entry });
        let mut list = list();
        assert_eq!(list.last_missing(), at(3, 9));
        let ends = [3, 5, 6, 7].map(|it| list.ends_ledger(it, 8));
        assert_eq!(ends, [false, true, false, true]);
        list.trim(6);
        // A move can start a span in the middle of a ledger.
        list.push(LedgerSpan {
            ledger: 9,
            epoch: 2,
            first_entry: 2,
            first_ordinal: 8,
        });
        assert_eq!(list.last_missing(), None);
    }

    #[test]
    fn entries_beside_an_ordinal_resolve_in_every_span_of_its_ledger() {
        let list = list();
        let resolve = |beside| [0, 3, 4, 9, 10, 11, 12].map(list.ordinals_beside(beside, 8));
        let of_ledger_3 = [Some(0), Some(3), None, None, Some(4), Some(5), None];
        assert_eq!((resolve(1), resolve(5)), (of_ledger_3, of_ledger_3));
        assert_eq!(resolve(7), [Some(6), None, None, None, None, None, None]);
    }

    #[test]
    fn a_range_is_clamped_to_its_ledger_and_the_live_entries() {
        let list = list();
        let at = |ledger, entry| Position { ledger, entry };
        assert_eq!(list.ordinals(at(3, 1), 2, 0, 8), 1..3);
        assert_eq!(list.ordinals(at(3, 1), 100, 3, 8), 3..6);
        assert_eq!(list.ordinals(at(9, 1), u64::MAX, 0, 8), 7..8);
        assert!(list.ordinals(at(9, 2), 5, 0, 8).is_empty());
        assert!(list.ordinals(at(1 << 40, 0), u64::MAX, 0, 8).is_empty());
        assert!(list.ordinals(at(1, 0), u64::MAX, 0, 8).is_empty());
    }

    #[test]
    fn positions_and_ordinals_agree_across_gaps() {
        let list = list();
        for ordinal in 0..8 {
            let at = list.position(ordinal).unwrap();
            assert_eq!(list.ordinal(at, 8), Some(ordinal), "{at:?}");
        }
        assert_eq!(
            list.position(5),
            Some(Position {
                ledger: 3,
                entry: 11
            })
        );
        assert_eq!(
            list.ordinal(
                Position {
                    ledger: 3,
                    entry: 5
                },
                8
            ),
            None
        );
        assert_eq!(
            list.ordinal(
                Position {
                    ledger: 9,
                    entry: 2
                },
                8
            ),
            None
        );
    }

    #[test]
    fn a_position_in_a_gap_resolves_to_the_next_entry() {
        let list = list();
        let after = |ledger, entry| list.ordinal_after(Position { ledger, entry }, 0, 8);
        assert_eq!(after(1, 7), 0);
        assert_eq!(after(3, 3), 4);
        assert_eq!(after(3, 5), 4);
        assert_eq!(after(3, 11), 6);
        assert_eq!(after(3, u64::MAX), 6);
        assert_eq!(after(5, 0), 6);
        assert_eq!(after(9, 0), 7);
        assert_eq!(after(9, 99), 8);
        assert_eq!(after(10, 0), 8);
    }

    #[test]
    fn pieces_cover_a_range_of_ordinals_once() {
        let pieces: Vec<_> = list()
            .split(2, 7)
            .map(|(span, first, count)| (span.ledger, first, count))
            .collect();
        assert_eq!(pieces, [(3, 2, 2), (3, 4, 2), (9, 6, 1)]);
        assert_eq!(list().split(4, 4).count(), 0);
    }

    #[test]
    fn trimming_keeps_the_last_span() {
        let mut list = list();
        list.trim(100);
        assert_eq!(
            list.position(7),
            Some(Position {
                ledger: 9,
                entry: 1
            })
        );
        assert_eq!(list.position(3), None);
        // The last span is of another ledger and starts at a higher entry number than the query.
        list.push(LedgerSpan {
            ledger: 12,
            epoch: 1,
            first_entry: 50,
            first_ordinal: 9,
        });
        assert_eq!(
            list.ordinal(
                Position {
                    ledger: 13,
                    entry: 0
                },
                10
            ),
            None
        );
    }
}
