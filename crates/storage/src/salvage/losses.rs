//! Works out which entries of a topic are lost, as the intact ones pass by in order.

use std::ops::Range;

use crate::position::Position;
use crate::topic::cursor::RecoveredCursor;

/// A first position and a number of entries in its ledger.
type Entries = (Position, u64);

#[derive(Debug)]
pub(super) struct Losses {
    /// Earlier positions are trimmed or have passed.
    next: Position,
    /// Entries from `next` on that were stored in damaged places, last first.
    suspects: Vec<Entries>,
    /// Suspects that did not pass.
    damaged: Vec<Entries>,
    /// Entry numbers that were skipped.
    gaps: Vec<Entries>,
}

impl Losses {
    pub(super) fn new(trimmed: Option<Position>, suspects: &[Entries]) -> Losses {
        let mut suspects = union(trimmed, suspects.iter().copied());
        suspects.reverse();
        Losses {
            next: trimmed.map(|last| last.nth(1)).unwrap_or_default(),
            suspects,
            damaged: Vec::new(),
            gaps: Vec::new(),
        }
    }

    /// Notes an intact entry. Returns false if it is trimmed or has passed already.
    pub(super) fn admit(&mut self, at: Position, gap_is_loss: bool) -> bool {
        if at < self.next {
            return false;
        }
        if gap_is_loss {
            self.note_gap_before(at);
        }
        self.next = at.nth(1);
        while let Some((first, count)) = self.suspects.pop_if(|(first, _)| *first <= at) {
            let end = first.nth(count);
            if first < at {
                self.damaged.push((first, end.min(at).entry - first.entry));
            }
            if end > self.next {
                self.suspects.push((self.next, end.entry - self.next.entry));
            }
        }
        true
    }

    /// Returns whether an entry that has not passed was stored in a damaged place.
    pub(super) fn is_suspect(&self, at: Position) -> bool {
        let later = self.suspects.partition_point(|(first, _)| *first > at);
        (self.suspects.get(later)).is_some_and(|&(first, count)| at < first.nth(count))
    }

    /// Notes that the entries of its ledger before `end` existed.
    pub(super) fn note_gap_before(&mut self, end: Position) {
        self.note_gap(self.next..end);
    }

    /// Notes that entries existed, as far as they are in the ledger of the end and have not passed.
    pub(super) fn note_gap(&mut self, Range { start, end }: Range<Position>) {
        let from = start.max(self.next).max(Position { entry: 0, ..end });
        if from < end {
            self.gaps.push((from, end.entry - from.entry));
        }
    }

    /// Returns the lost entries that some subscription has not acked, and the number of other
    /// damaged ones. A subscription without a cursor has acked nothing.
    pub(super) fn finish(mut self, cursors: &[Option<&RecoveredCursor>]) -> (Vec<Entries>, u64) {
        self.damaged.append(&mut self.suspects);
        let count = |all: &[Entries]| all.iter().map(|(_, count)| count).sum::<u64>();
        let (damaged, gaps) = (
            unacked(&self.damaged, cursors),
            unacked(&self.gaps, cursors),
        );
        let acked = count(&self.damaged) - count(&damaged);
        (union(None, damaged.into_iter().chain(gaps)), acked)
    }
}

/// Returns the ranges beyond `after`, joined and in order.
fn union(after: Option<Position>, ranges: impl Iterator<Item = Entries>) -> Vec<Entries> {
    let mut set = RecoveredCursor::default();
    set.reset(after);
    ranges.for_each(|(first, count)| set.ack(first, count));
    set.acked().collect()
}

fn unacked(ranges: &[Entries], cursors: &[Option<&RecoveredCursor>]) -> Vec<Entries> {
    if ranges.is_empty() || cursors.is_empty() || cursors.contains(&None) {
        return union(None, ranges.iter().copied());
    }
    let mut found = Vec::new();
    for cursor in cursors.iter().flatten() {
        let acked = Vec::from_iter(cursor.acked());
        for (mut from, count) in union(cursor.mark_position(), ranges.iter().copied()) {
            let end = from.nth(count);
            let passed = acked.partition_point(|&(first, count)| first.nth(count) <= from);
            for &(first, count) in acked[passed..].iter().take_while(|(first, _)| *first < end) {
                found.push((from, first.entry.saturating_sub(from.entry)));
                from = first.nth(count);
            }
            found.push((from, end.entry.saturating_sub(from.entry)));
        }
    }
    union(None, found.into_iter())
}
