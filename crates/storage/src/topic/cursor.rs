//! Ack state of subscriptions: mark-delete position and a bitmap of what is acked above it.

use std::ops::Range;

use pelton_ordered::OrderedMap;

use crate::entry::{SubKey, Ticket, TopicKey};
use crate::format::ack_set::{Fragment, RecoveredSet, merged};
use crate::format::attempts::Attempts;
use crate::position::Position;
use crate::topic::BatchSlot;
use crate::topic::attempts::{AttemptsMap, remove_range};
use crate::topic::bitmap::Bitmap;
use crate::topic::ledgers::LedgerList;
use crate::topic::positions::Positions;

/// A change of a subscription's ack state, as the broker reports it.
#[derive(Clone, Copy, Debug)]
pub enum AckDelta<'a> {
    /// Everything up to and including this position is acked. Never moves back.
    MarkDelete(Position),
    /// Individually acked ranges, each a first position and a count (at least 1) within one ledger.
    /// Entries that do not exist are ignored.
    Ranges(&'a [(Position, u64)]),
    /// Partly acked entries with their ack sets, in which a set bit is an unacked message and
    /// missing words are zero. Sets are intersected, and an empty result acks the entry. Unknown or
    /// acked entries are ignored, as are sets of more than 100,000 messages, whose entry is
    /// redelivered in full.
    Batch(&'a [(Position, &'a [u64])]),
    /// Seek: the state becomes "everything up to this position is acked, nothing above"; `None`
    /// means nothing at all is acked.
    Reset(Option<Position>),
    /// Replaces the attempts at an entry. It is ignored if the entry is unknown or acked.
    Attempts(Position, &'a Attempts),
}

/// Ack state of a subscription as recovered from the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CursorState {
    /// Topic it belongs to.
    pub topic: TopicKey,
    /// The subscription.
    pub sub: SubKey,
    /// Everything up to and including this is acked; `None` if nothing is.
    pub mark_delete: Option<Position>,
    /// Acked positions above it.
    pub acked: Positions,
    /// Partly acked entries above it, with ack sets as in [`AckDelta::Batch`].
    pub partial: Vec<(Position, Vec<u64>)>,
    /// The attempts at unacked entries.
    pub attempts: Vec<(Position, Attempts)>,
}

impl CursorState {
    /// Returns every position in the acked ranges, including those of removed entries.
    pub fn acked_positions(&self) -> impl Iterator<Item = Position> {
        self.acked
            .ranges()
            .flat_map(|(first, count)| (0..count).map(move |by| first.nth(by)))
    }
}

/// The cursors of one durable topic, sorted by key.
#[derive(Debug, Default)]
pub(crate) struct Cursors {
    list: Vec<Cursor>,
}

/// The log's copy of a subscription's ack state, so that checkpoints do not involve the broker.
///
/// Alternating acks cost one bit per entry, and a long run of them a constant.
#[derive(Debug)]
pub(crate) struct Cursor {
    key: SubKey,
    mark_at: Option<Position>,
    /// Ordinals below are acked.
    mark: u64,
    /// Acked ordinals above the mark. Those below it mean nothing.
    acked: Bitmap,
    /// Ack sets of partly acked entries, by ordinal.
    partial: OrderedMap<u64, Box<[u64]>>,
    attempts: AttemptsMap,
    /// Its mark-delete record in the open batch.
    batch_slot: BatchSlot,
    /// The commit with its latest change.
    ticket: Ticket,
    /// False for a recovered cursor until the broker opens it.
    opened: bool,
}

impl Cursors {
    pub(crate) fn get_mut(&mut self, key: SubKey) -> Option<&mut Cursor> {
        let index = self
            .list
            .binary_search_by_key(&key, |cursor| cursor.key)
            .ok()?;
        Some(&mut self.list[index])
    }

    pub(crate) fn get(&self, key: SubKey) -> Option<&Cursor> {
        let index = self
            .list
            .binary_search_by_key(&key, |cursor| cursor.key)
            .ok()?;
        Some(&self.list[index])
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = SubKey> {
        self.list.iter().map(Cursor::key)
    }

    /// Adds a cursor unless its key exists.
    pub(crate) fn insert(&mut self, cursor: Cursor) {
        if let Err(at) = self
            .list
            .binary_search_by_key(&cursor.key, |other| other.key)
        {
            self.list.insert(at, cursor);
        }
    }

    pub(crate) fn remove(&mut self, key: SubKey) {
        if let Ok(at) = self.list.binary_search_by_key(&key, |cursor| cursor.key) {
            self.list.remove(at);
        }
    }

    /// Advances every cursor past trimmed entries, while the last position `at` is still known.
    pub(crate) fn advance_to(&mut self, at: Position, mark: u64) {
        for cursor in &mut self.list {
            if mark > cursor.mark {
                cursor.mark = mark;
                cursor.mark_at = cursor.mark_at.max(Some(at));
                cursor.drop_below_mark();
            }
        }
    }

    /// Returns the first ordinals within `ordinals` that every cursor has acked, if there is a
    /// cursor.
    pub(crate) fn acked_by_all(&self, Range { mut start, end }: Range<u64>) -> Option<Range<u64>> {
        while start < end && !self.list.is_empty() {
            let mut common = start..end;
            for cursor in &self.list {
                let acked = cursor.acked_from(start)?;
                common = common.start.max(acked.start)..common.end.min(acked.end);
            }
            if !common.is_empty() {
                return Some(common);
            }
            start = common.start;
        }
        None
    }

    /// Returns an ordinal from `from` on before which no entry beyond the lowest mark is acked by
    /// every cursor, or `None` if there is no such entry at all.
    pub(crate) fn next_hole(&self, from: u64) -> Option<u64> {
        let from = from.max(self.list.iter().map(|it| it.mark).min()?);
        let mut starts = self.list.iter().map(|it| Some(it.acked_from(from)?.start));
        starts.try_fold(from, |latest, start| Some(latest.max(start?)))
    }

    /// Removes the recovered cursors that were not opened.
    pub(crate) fn retain_opened(&mut self) {
        self.list.retain(|cursor| cursor.opened);
    }

    /// Returns the cursor with the smallest key above `after`, or the first for `None`.
    pub(crate) fn next_after(&self, after: Option<SubKey>) -> Option<&Cursor> {
        let at = after.map_or(0, |after| {
            self.list.partition_point(|cursor| cursor.key <= after)
        });
        self.list.get(at)
    }
}

impl Cursor {
    pub(crate) fn new(key: SubKey, mark_at: Option<Position>, mark: u64) -> Cursor {
        Cursor {
            key,
            mark_at,
            mark,
            acked: Bitmap::default(),
            partial: OrderedMap::new(),
            attempts: AttemptsMap::default(),
            batch_slot: BatchSlot::default(),
            ticket: Ticket(0),
            opened: false,
        }
    }

    pub(crate) fn key(&self) -> SubKey {
        self.key
    }

    pub(crate) fn mark_position(&self) -> Option<Position> {
        self.mark_at
    }

    pub(crate) fn ticket(&self) -> Ticket {
        self.ticket
    }

    /// Protects the cursor from [`Cursors::retain_opened`].
    pub(super) fn open(&mut self) {
        self.opened = true;
    }

    /// Records the commit that carries the latest change.
    pub(crate) fn changed_in(&mut self, ticket: Ticket) {
        self.ticket = ticket;
    }

    pub(crate) fn batch_slot(&mut self) -> &mut BatchSlot {
        &mut self.batch_slot
    }

    /// Returns the ack state by position.
    pub(super) fn snapshot(&self, topic: TopicKey, ledgers: &LedgerList) -> CursorState {
        let (mut acked, mut next) = (Positions::default(), 0);
        while let Some((first, count)) = self.next_acked(next) {
            next = first + count;
            for (span, first, count) in ledgers.split(first, next) {
                acked.insert(span.position(first), count);
            }
        }
        CursorState {
            topic,
            sub: self.key,
            mark_delete: self.mark_at,
            attempts: self
                .attempts_from(0)
                .filter_map(|(at, it)| Some((ledgers.position(at)?, it)))
                .collect(),
            acked,
            partial: self
                .partial_from(0)
                .filter_map(|(at, words)| Some((ledgers.position(at)?, words.to_vec())))
                .collect(),
        }
    }

    /// Acks everything below `mark`. Returns false if nothing changes.
    pub(crate) fn mark_delete(&mut self, at: Position, mark: u64) -> bool {
        if self.mark_at.is_some_and(|old| old >= at) {
            return false;
        }
        self.mark_at = Some(at);
        if mark > self.mark {
            self.mark = mark;
            self.drop_below_mark();
        }
        true
    }

    pub(crate) fn reset(&mut self, mark_at: Option<Position>, mark: u64) {
        self.mark_at = mark_at;
        self.mark = mark;
        self.acked = Bitmap::default();
        self.partial.clear();
        self.attempts = AttemptsMap::default();
    }

    /// Acks part of an entry and returns its new ack set, or `None` if nothing changes. If the set
    /// is empty, the caller must ack the entry.
    pub(crate) fn ack_part(
        &mut self,
        ordinal: u64,
        given: &[u64],
        messages: u32,
    ) -> Option<&[u64]> {
        if self.is_acked(ordinal) {
            return None;
        }
        let kept = self.partial.get(&ordinal).map(|kept| &**kept);
        let words = merged(kept, given, messages)?;
        if kept == Some(&words[..]) {
            return None;
        }
        let kept = self.partial.entry(ordinal).or_default();
        *kept = words.into_boxed_slice();
        Some(kept)
    }

    fn is_acked(&self, ordinal: u64) -> bool {
        ordinal < self.mark || self.bits_at(ordinal) & 1 == 1
    }

    /// Replaces the attempts at an entry. Returns false if it is acked.
    pub(crate) fn set_attempts(&mut self, ordinal: u64, attempts: Attempts) -> bool {
        if self.is_acked(ordinal) {
            return false;
        }
        self.attempts.insert(ordinal, attempts);
        true
    }

    pub(crate) fn attempts_from(&self, from: u64) -> impl Iterator<Item = (u64, Attempts)> {
        self.attempts.iter_from(from)
    }

    /// Returns the partly acked entries from `from` on.
    pub(crate) fn partial_from(&self, from: u64) -> impl Iterator<Item = (u64, &[u64])> {
        let above = self.partial.range(from.max(self.mark)..);
        above.map(|(&ordinal, words)| (ordinal, &**words))
    }

    /// Acks the ordinals `from..to` and advances the mark to the first gap.
    pub(crate) fn ack(&mut self, from: u64, to: u64, ledgers: &LedgerList) {
        let from = from.max(self.mark);
        if from >= to {
            return;
        }
        remove_range(&mut self.partial, from, to);
        self.attempts.remove(from..to);
        self.acked.insert(from..to);
        let mark = self.acked.next_clear(self.mark);
        if mark > self.mark {
            self.mark = mark;
            self.mark_at = self.mark_at.max(ledgers.position(mark - 1));
            self.drop_below_mark();
        }
    }

    fn drop_below_mark(&mut self) {
        remove_range(&mut self.partial, 0, self.mark);
        self.attempts.remove(0..self.mark);
        if !self.acked.is_empty() {
            self.acked.forget_below(self.mark);
        }
    }

    /// Returns the start and length of the first acked range from `from` on, above the mark.
    pub(crate) fn next_acked(&self, from: u64) -> Option<(u64, u64)> {
        let first = self.acked.next_set(from.max(self.mark))?;
        Some((first, self.acked.next_clear(first) - first))
    }

    /// Like [`Cursor::next_acked`], including the ordinals below the mark.
    fn acked_from(&self, from: u64) -> Option<Range<u64>> {
        if from < self.mark {
            return Some(from..self.mark);
        }
        let (first, count) = self.next_acked(from)?;
        Some(first..first + count)
    }

    /// Returns the bits of 64 ordinals from `ordinal` on, which must not be below the mark.
    pub(crate) fn bits_at(&self, ordinal: u64) -> u64 {
        let (index, shift) = (ordinal / 64, (ordinal % 64) as u32);
        self.acked.word(index) >> shift | self.acked.word(index + 1).unbounded_shl(64 - shift)
    }

    pub(crate) fn bitmap_bytes(&self) -> usize {
        self.acked.bytes()
    }

    pub(crate) fn attempts_bytes(&self) -> usize {
        self.attempts.bytes()
    }
}

/// A cursor during recovery. It uses positions, because ordinals are not assigned yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RecoveredCursor {
    mark: Option<Position>,
    acked: Positions,
    /// Ack sets by `(ledger, entry)`.
    partial: OrderedMap<(u64, u64), RecoveredSet>,
    attempts: OrderedMap<(u64, u64), Attempts>,
}

impl RecoveredCursor {
    pub(crate) fn mark_position(&self) -> Option<Position> {
        self.mark
    }

    pub(crate) fn reset(&mut self, mark: Option<Position>) {
        self.mark = mark;
        self.acked = Positions::default();
        self.partial.clear();
        self.attempts.clear();
    }

    /// Merges a fragment of an ack set.
    pub(crate) fn ack_part(&mut self, fragment: &Fragment<'_>) {
        let Position { ledger, entry } = fragment.at;
        if self.is_acked(fragment.at) {
            return;
        }
        let set = self.partial.entry((ledger, entry));
        let set = set.or_insert_with(|| RecoveredSet::new(fragment));
        set.merge(fragment);
        if set.is_acked() {
            self.ack(fragment.at, 1);
        }
    }

    pub(crate) fn is_acked(&self, at: Position) -> bool {
        self.acked.contains(at) || self.mark >= Some(at)
    }

    pub(crate) fn set_attempts(&mut self, at: Position, attempts: Attempts) {
        if !self.is_acked(at) {
            self.attempts.insert((at.ledger, at.entry), attempts);
        }
    }

    pub(crate) fn attempts_from(
        &self,
        from: Position,
    ) -> impl Iterator<Item = (Position, Attempts)> {
        let all = self.attempts.range((from.ledger, from.entry)..);
        all.map(|(&(ledger, entry), &it)| (Position { ledger, entry }, it))
    }

    pub(crate) fn partly_acked(&self) -> impl Iterator<Item = Position> {
        (self.partial.keys()).map(|&(ledger, entry)| Position { ledger, entry })
    }

    /// Returns the ack sets from `(ledger, entry)` on. `messages` returns an entry's message count
    /// if it exists.
    pub(crate) fn partial_from(
        &self,
        from: (u64, u64),
        messages: impl Fn(Position) -> Option<u32>,
    ) -> impl Iterator<Item = (Position, Vec<u64>)> {
        self.partial
            .range(from..)
            .filter_map(move |(&(ledger, entry), set)| {
                let at = Position { ledger, entry };
                let words = set.finished(messages(at)?)?;
                Some((at, words))
            })
    }

    pub(crate) fn mark_delete(&mut self, at: Position) {
        if self.mark >= Some(at) {
            return;
        }
        self.mark = Some(at);
        let key = (at.ledger, at.entry.saturating_add(1));
        remove_range(&mut self.partial, (0, 0), key);
        remove_range(&mut self.attempts, (0, 0), key);
        self.acked.remove_through(at);
    }

    pub(crate) fn ack(&mut self, first: Position, count: u64) {
        let Position { ledger, mut entry } = first;
        let end = entry.saturating_add(count);
        if let Some(mark) = self.mark {
            if ledger < mark.ledger || (ledger == mark.ledger && end <= mark.entry + 1) {
                return;
            }
            if ledger == mark.ledger {
                entry = entry.max(mark.entry.saturating_add(1));
            }
        }
        if entry >= end {
            return;
        }
        remove_range(&mut self.partial, (ledger, entry), (ledger, end));
        remove_range(&mut self.attempts, (ledger, entry), (ledger, end));
        self.acked.insert(Position { ledger, entry }, end - entry);
    }

    pub(crate) fn acked_set(&self) -> &Positions {
        &self.acked
    }

    pub(crate) fn acked(&self) -> impl Iterator<Item = (Position, u64)> + '_ {
        self.acked_from((0, 0))
    }

    /// Returns the ranges from `(ledger, entry)` on.
    pub(crate) fn acked_from(
        &self,
        (ledger, entry): (u64, u64),
    ) -> impl Iterator<Item = (Position, u64)> + '_ {
        self.acked.ranges_from(Position { ledger, entry })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::topic::ledgers::LedgerSpan;

    fn ledgers() -> LedgerList {
        let mut list = LedgerList::default();
        list.push(LedgerSpan {
            ledger: 1,
            epoch: 1,
            first_entry: 0,
            first_ordinal: 0,
        });
        list
    }

    fn at(entry: u64) -> Position {
        Position { ledger: 1, entry }
    }

    #[test]
    fn alternating_acks_cost_a_bit_each_and_the_end_state_is_constant() {
        let ledgers = ledgers();
        let mut cursor = Cursor::new(SubKey(1), None, 0);
        let n = 1_000_000;
        for ordinal in (1..n).step_by(2) {
            cursor.ack(ordinal, ordinal + 1, &ledgers);
        }
        assert!(cursor.bitmap_bytes() <= (n as usize / 8).next_multiple_of(64));
        for ordinal in (0..n).step_by(2).collect::<Vec<_>>().into_iter().rev() {
            cursor.ack(ordinal, ordinal + 1, &ledgers);
        }
        assert_eq!(cursor.mark_at, Some(at(n - 1)));
        assert_eq!(cursor.bitmap_bytes(), 0);
    }

    proptest! {
        #[test]
        fn cursor_and_recovered_cursor_match_a_plain_set(
            ops in prop::collection::vec((0..3u8, 0..300u64, 1..70u64), 1..60),
        ) {
            let ledgers = ledgers();
            let (mut cursor, mut recovered) = (Cursor::new(SubKey(1), None, 0), RecoveredCursor::default());
            let mut model = [false; 400];
            for (kind, first, count) in ops {
                if kind == 0 {
                    cursor.mark_delete(at(first), first + 1);
                    recovered.mark_delete(at(first));
                    model[..=first as usize].fill(true);
                } else {
                    cursor.ack(first, first + count, &ledgers);
                    recovered.ack(at(first), count);
                    model[first as usize..(first + count) as usize].fill(true);
                }
                let mut from_sub = [false; 400];
                from_sub[..cursor.mark as usize].fill(true);
                let mut next = 0;
                while let Some((first, count)) = cursor.next_acked(next) {
                    from_sub[first as usize..(first + count) as usize].fill(true);
                    next = first + count;
                }
                prop_assert_eq!(&from_sub[..], &model[..]);
                let mut from_recovered = [false; 400];
                let mark = recovered.mark.map_or(0, |mark| mark.entry + 1);
                from_recovered[..mark as usize].fill(true);
                for (first, count) in recovered.acked() {
                    let (first, end) = (first.entry as usize, (first.entry + count) as usize);
                    prop_assert!(!from_recovered[first..end].contains(&true), "ranges overlap");
                    from_recovered[first..end].fill(true);
                }
                prop_assert_eq!(&from_recovered[..], &model[..]);
            }
        }
    }
}
