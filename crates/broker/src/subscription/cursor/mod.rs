//! The position and ack state of a subscription, and its records in the log.

mod acks;
mod backlog;
mod inputs;
pub(super) mod moves;
pub(super) mod pages;
mod runs;
mod skip;
pub(super) mod window;

use std::ops::Range;

use pelton_flow::{Bytes, Messages};
use pelton_ordered::OrderedMap;
use pelton_storage::{AckDelta, Attempts, CursorState, Log, Position, SubKey, Ticket, TopicSlot};

use self::backlog::Backlog;
use self::moves::LaterAcks;
use self::window::{State, Window};
use crate::api::AckSet;
use crate::ids::Port;
use crate::subscription::Subscription;

/// The state of every entry from the mark-delete position on.
///
/// No entry before `read` is unread. `partial` holds only unacked entries. Every ack after the floor
/// is in `journal` until the end of the turn.
#[derive(Debug)]
pub(crate) struct Cursor {
    window: Window,
    read: u64,
    /// The unacked messages of partially acked batches.
    partial: OrderedMap<u64, AckSet>,
    /// Cumulative acks have visited the entries before this ordinal.
    cumulative_end: u64,
    /// The delivery-lag sweep has visited the entries before this ordinal.
    swept: u64,
    backlog: Backlog,
    journal: Journal,
}

/// Acks that are not yet in the log, and the state of those that are.
#[derive(Debug, Default)]
struct Journal {
    /// Runs of acked entries, as first ordinal and count.
    acks: Vec<(u64, u64)>,
    partial: Vec<u64>,
    /// Scratch space for `acks` as positions.
    ranges: Vec<(Position, u64)>,
    floor: u64,
    /// The commit that contains the latest record.
    ticket: Option<Ticket>,
    /// See [`SubscriptionRecord::starts_after`].
    starts_after: Option<(u64, u64)>,
}

impl Cursor {
    pub(crate) fn new(floor: u64) -> Self {
        Self {
            window: Window::new(floor),
            read: floor,
            partial: OrderedMap::new(),
            cumulative_end: 0,
            swept: floor,
            backlog: Backlog::default(),
            journal: Journal {
                floor,
                ..Journal::default()
            },
        }
    }

    pub(crate) fn window(&self) -> &Window {
        &self.window
    }

    pub(crate) fn read(&self) -> u64 {
        self.read
    }

    pub(crate) fn starts_after(&self) -> Option<(u64, u64)> {
        self.journal.starts_after
    }

    #[inline]
    pub(crate) fn state(&self, ordinal: u64) -> State {
        self.window.get(ordinal)
    }

    /// Changes the state of an unacked entry that no consumer will hold.
    #[inline]
    pub(crate) fn set_state(&mut self, ordinal: u64, state: State) {
        self.window.set(ordinal, state, 0);
    }

    /// See [`Window::set_spread`].
    pub(crate) fn set_spread(&mut self, entries: u64) {
        self.window.set_spread(entries);
    }

    /// Makes an entry unread again. No consumer may hold it.
    pub(crate) fn mark_unread(&mut self, ordinal: u64) {
        self.set_state(ordinal, State::Unread);
        self.read = self.read.min(ordinal);
    }

    /// Makes a held entry wait for its atomic write. Returns its unacked messages.
    fn begin_commit(&mut self, ordinal: u64) -> u32 {
        let messages = self.window.messages(ordinal);
        self.window.set(ordinal, State::Committing, messages);
        messages
    }

    /// Makes an entry that no consumer holds wait for a time. See [`Window::delay`].
    pub(crate) fn delay(&mut self, ordinal: u64, state: State) {
        self.window.delay(ordinal, state);
    }

    /// Frees the capacity that a burst has left behind, if it is far more than `expected` entries in
    /// flight need.
    pub(crate) fn shrink(&mut self, expected: u64) {
        fn shrink<T>(list: &mut Vec<T>, expected: usize) {
            if list.capacity() / 4 > expected.max(list.len()) {
                list.shrink_to(expected);
            }
        }
        self.window.shrink(expected);
        shrink(&mut self.journal.acks, expected as usize);
        shrink(&mut self.journal.partial, expected as usize);
        self.journal.ranges.clear();
        shrink(&mut self.journal.ranges, expected as usize);
    }

    /// Marks consecutive entries as held by the consumer at `port`.
    #[inline(always)]
    pub(crate) fn hold(
        &mut self,
        first: u64,
        port: Port,
        messages: impl ExactSizeIterator<Item = u32>,
    ) {
        self.window.hold(first, port, messages);
    }

    #[inline]
    pub(crate) fn read_to(&mut self, ordinal: u64) {
        self.read = ordinal;
    }

    /// Moves the read position past entries that are no longer unread, if it is at their start. A
    /// keyed pool takes entries out of order, and earlier ones may still be unread.
    #[inline(always)]
    pub(crate) fn read_past(&mut self, ordinals: Range<u64>) {
        if self.read == ordinals.start {
            self.read = ordinals.end;
        }
    }

    /// Advances the read position to the first unread entry before `ready_end` and returns it.
    #[inline(always)]
    pub(crate) fn next_unread(&mut self, ready_end: u64) -> Option<u64> {
        self.read = self.read.max(self.window.floor());
        if self.read < self.window.end() {
            self.read = self.first_unread().min(ready_end.max(self.read));
        }
        (self.read < ready_end).then_some(self.read)
    }

    /// Returns the first unread ordinal, which may not exist yet.
    pub(crate) fn first_unread(&self) -> u64 {
        self.first_unread_from(self.read)
    }

    pub(crate) fn first_unread_from(&self, ordinal: u64) -> u64 {
        let found = self
            .window
            .find(ordinal..u64::MAX, |it| it == State::Unread);
        found.expect("all entries after the window are unread")
    }

    /// Returns the first entry among `ordinals` that has been read and is not acked.
    pub(crate) fn first_pending(&self, ordinals: Range<u64>) -> Option<u64> {
        self.window.find(ordinals, State::is_pending)
    }

    /// Like [`Cursor::first_pending`], without the delayed entries.
    pub(crate) fn first_active(&self, ordinals: Range<u64>) -> Option<u64> {
        self.window.find(ordinals, State::is_active)
    }

    /// Returns the entries among `ordinals` whose index records are needed to handle acks and returns.
    pub(crate) fn pinned(&self, ordinals: Range<u64>) -> impl Iterator<Item = Range<u64>> {
        let partial = self
            .partial
            .range(ordinals.clone())
            .map(|(&at, _)| at..at + 1);
        partial.chain(self.window.runs(ordinals, State::is_in_progress))
    }

    pub(crate) fn partial_entries(&self) -> u64 {
        self.partial.len() as u64
    }

    #[inline]
    pub(crate) fn has_partial(&self) -> bool {
        !self.partial.is_empty()
    }

    #[inline(always)]
    pub(crate) fn partial(&self, ordinal: u64) -> Option<&AckSet> {
        self.partial.get(&ordinal)
    }

    /// Returns the partially acked batches from `ordinal` on.
    pub(crate) fn partials_from(&self, ordinal: u64) -> impl Iterator<Item = (u64, &AckSet)> {
        self.partial.range(ordinal..).map(|(&at, set)| (at, set))
    }

    /// Forgets the messages that are not in `kept` of an unacked batch that no consumer holds,
    /// without recording acks. Returns how many remain; if none, the entry must be forgotten.
    pub(crate) fn narrow(&mut self, ordinal: u64, kept: &AckSet) -> u32 {
        let set = self.partial.entry(ordinal).or_insert_with(|| kept.clone());
        set.merge(kept.words());
        set.left()
    }

    /// Returns the number of acked ranges and partially acked batches. Each needs a stored record.
    pub(crate) fn ack_ranges(&self) -> u64 {
        self.window.acked_ranges() + self.partial.len() as u64
    }

    /// Returns whether an unread entry precedes an ack, as it can after a restart.
    pub(crate) fn has_unread_holes(&self) -> bool {
        let partial_end = self
            .partial
            .last_key_value()
            .map_or(0, |(last, _)| last + 1);
        self.first_unread() < self.window.end().max(partial_end)
    }

    /// Counts the unacked entries of a topic that ends at `end`, up to `most`.
    pub(crate) fn backlog_entries(&self, end: u64, most: u64) -> u64 {
        let unacked = end.saturating_sub(self.window.floor()) - self.window.acked_entries();
        unacked.min(most)
    }

    /// Counts the unacked messages.
    pub(crate) fn backlog_messages(&self, slot: TopicSlot, log: &Log) -> u64 {
        self.unacked_before(log.end(slot), slot, log)
    }

    fn unacked_before(&self, end: u64, slot: TopicSlot, log: &Log) -> u64 {
        let entries = self.window.unacked(end);
        let whole: u64 = entries.map(|run| log.messages_in(slot, run)).sum();
        let acked_in = |(&ordinal, set): (&u64, &AckSet)| {
            let messages = log.messages(slot, ordinal).unwrap_or(0);
            u64::from(messages.saturating_sub(set.left()))
        };
        whole - self.partial.range(..end).map(acked_in).sum::<u64>()
    }

    /// Marks an entry acked. Returns its previous state and, if it was held, its messages. Unless
    /// it was acked already, [`Cursor::finish_ack`] must follow.
    #[inline(always)]
    pub(crate) fn begin_ack(&mut self, ordinal: u64) -> (State, u32) {
        self.window.ack(ordinal)
    }

    #[inline(always)]
    pub(crate) fn finish_ack(&mut self, ordinal: u64) {
        if !self.partial.is_empty() {
            self.partial.remove(&ordinal);
        }
        self.backlog.on_acked(ordinal, 1);
        self.journal_acks(ordinal, 1);
    }

    #[inline(always)]
    fn journal_acks(&mut self, ordinal: u64, entries: u64) {
        match self.journal.acks.last_mut() {
            Some((first, count)) if *first + *count == ordinal => *count += entries,
            _ => self.journal.acks.push((ordinal, entries)),
        }
    }

    /// Handles an ack of entries that count as acked. Holes do so without a record, and a restart
    /// can bring their entries back, so their acks have to be written.
    pub(crate) fn ack_again(&mut self, ordinals: Range<u64>, slot: TopicSlot, log: &Log) {
        let start = ordinals.start.max(self.window.floor());
        let mut holes = log.holes(slot, start);
        if start < ordinals.end && holes.next().is_some_and(|it| it.start < ordinals.end) {
            self.journal_acks(start, ordinals.end - start);
        }
    }

    /// Acks unread entries.
    pub(crate) fn ack_unread(&mut self, ordinals: Range<u64>) {
        let count = ordinals.end - ordinals.start;
        self.journal.acks.push((ordinals.start, count));
        self.backlog.forget_size();
        self.window.ack_range(ordinals);
    }

    /// See [`Window::ack_held`]. It acks nothing while a batch is partly acked. The floor records these
    /// acks, so the journal need not.
    #[inline(always)]
    pub(crate) fn ack_held(&mut self, most: u64) -> Option<(Port, u64, u64)> {
        if self.backlog.tracks_acks() || self.has_partial() {
            return None;
        }
        self.window.ack_held(most)
    }

    /// See [`Window::ack_held_ahead`]. It acks nothing while a batch is partly acked.
    pub(crate) fn ack_held_ahead(&mut self, ordinals: Range<u64>) -> Option<(Port, u64, u64)> {
        let first = (!self.has_partial()).then_some(ordinals.start)?;
        let acked = self.window.ack_held_ahead(ordinals);
        acked.inspect(|&(_, entries, _)| {
            self.backlog.on_acked(first, entries);
            self.journal_acks(first, entries);
        })
    }

    /// Records that only the messages in `unacked` remain of a batch.
    pub(crate) fn ack_partially(&mut self, ordinal: u64, unacked: AckSet) {
        if let state @ (State::Held(_) | State::Committing) = self.state(ordinal) {
            self.window.set(ordinal, state, unacked.left());
        }
        self.partial.insert(ordinal, unacked);
        self.journal.partial.push(ordinal);
    }

    /// Removes the set of a partially acked batch, which must then be put back or acked.
    pub(crate) fn take_partial(&mut self, ordinal: u64) -> Option<AckSet> {
        self.partial.remove(&ordinal)
    }

    /// Returns the ordinals before `end` that no earlier call has returned.
    pub(crate) fn advance_cumulative(&mut self, end: u64) -> Range<u64> {
        let first = self.window.floor().max(self.cumulative_end);
        self.cumulative_end = first.max(end);
        first..end
    }

    /// Makes the next cumulative ack visit the entries that earlier ones have left out.
    pub(crate) fn restart_cumulative(&mut self) {
        self.cumulative_end = 0;
    }

    pub(crate) fn swept(&self) -> u64 {
        self.swept.max(self.window.floor())
    }

    pub(crate) fn sweep_from(&mut self, ordinal: u64) {
        self.swept = ordinal;
    }

    /// Forgets entries without recording acks.
    pub(crate) fn forget(&mut self, ordinals: Range<u64>) {
        while let Some((&first, _)) = self.partial.range(ordinals.clone()).next() {
            self.partial.remove(&first);
        }
        self.backlog.forget_size();
        self.window.ack_range(ordinals);
    }

    /// Forgets the entries that the log has removed, after the cursor was placed.
    pub(crate) fn skip_holes(&mut self, slot: TopicSlot, log: &Log) {
        for hole in log.holes(slot, self.window.floor()) {
            self.window.ack_range(hole);
        }
    }

    /// Forgets the messages that thinned batches have lost, after the holes. The backlog would otherwise
    /// count them until their batches are dispatched.
    pub(crate) fn skip_placeholders(&mut self, slot: TopicSlot, log: &mut Log) {
        let mut next = self.window.floor();
        while Some(next) <= log.last_thinned(slot)
            && let Some((block, first, count)) = log.run(slot, next, u32::MAX)
        {
            for (ordinal, at) in (next..).zip(first..first + count) {
                if let Some(kept) = AckSet::of_letter(block.messages(at), block.properties(at))
                    && self.state(ordinal) == State::Unread
                    && self.narrow(ordinal, &kept) == 0
                {
                    self.forget(ordinal..ordinal + 1);
                }
            }
            next = self.window.next_unacked(next + u64::from(count));
        }
    }

    /// Writes the starting point to the log. Otherwise a crash could move it back to trimmed
    /// entries that recovery finds again.
    pub(crate) fn open(&mut self, slot: TopicSlot, key: SubKey, log: &mut Log) {
        let floor = self.window.floor();
        let before = log.position_before(slot, floor);
        self.journal.ticket = Some(log.open_sub(slot, key, before));
        self.journal.starts_after = Self::durable_predecessor(log, slot, floor);
    }

    /// Returns the last position before `ordinal` that a crash cannot reassign to another entry. Even
    /// if a power cut loses a ready entry, those after the restart get a new ledger.
    pub(crate) fn durable_predecessor(
        log: &Log,
        slot: TopicSlot,
        ordinal: u64,
    ) -> Option<(u64, u64)> {
        let ordinal = ordinal.min(log.ready_end(slot));
        let Position { ledger, entry } = log.position_before(slot, ordinal)?;
        Some((ledger, entry))
    }

    /// Applies a recovered cursor to a new one.
    pub(crate) fn restore(&mut self, cursor: &CursorState, slot: TopicSlot, log: &Log) {
        if let Some(mark_delete) = cursor.mark_delete {
            self.window
                .ack_range(0..log.ordinal_after(slot, mark_delete));
        }
        for (first, entries) in cursor.acked.ranges() {
            self.window.ack_range(log.ordinals(slot, first, entries));
        }
        for (position, words) in &cursor.partial {
            let Some(ordinal) = log.ordinal(slot, *position) else {
                continue;
            };
            let messages = log.messages(slot, ordinal).unwrap_or(0);
            let set = AckSet::of(messages, words);
            if self.window.get(ordinal) != State::Acked && set.left() > 0 {
                self.partial.insert(ordinal, set);
            }
        }
        self.read = self.window.floor();
        self.journal.floor = self.window.floor();
    }

    /// Like [`Cursor::restore`], from the metadata, if a crash came before the first cursor record.
    pub(crate) fn restore_start(
        &mut self,
        after: Position,
        slot: TopicSlot,
        key: SubKey,
        log: &mut Log,
    ) {
        let start = log.ordinal_after(slot, after);
        self.write_reset(start, &LaterAcks::default(), slot, key, log);
        self.journal.starts_after = Self::durable_predecessor(log, slot, start);
        if let Some(state) = log.cursor(slot, key) {
            self.restore(&state, slot, log);
        }
    }

    /// Writes the attempts at an entry to the log, so that a flush of the acks covers them.
    pub(crate) fn write_attempts(
        &mut self,
        ordinal: u64,
        attempts: &Attempts,
        slot: TopicSlot,
        key: SubKey,
        log: &mut Log,
    ) {
        if let Some(position) = log.position(slot, ordinal) {
            self.journal.ticket =
                Some(log.ack_record(slot, key, AckDelta::Attempts(position, attempts)));
        }
    }

    #[inline(never)]
    pub(crate) fn write_journal(&mut self, slot: TopicSlot, key: SubKey, log: &mut Log) {
        let journal = &mut self.journal;
        let floor = self.window.floor();
        if floor > journal.floor
            && let Some(last) = log.position(slot, floor - 1)
        {
            journal.ticket = Some(log.ack_record(slot, key, AckDelta::MarkDelete(last)));
            journal.floor = floor;
        }
        journal.ranges.clear();
        for &(first, count) in &journal.acks {
            let (mut at, end) = (first.max(floor), first + count);
            while at < end {
                let Some(position) = log.position(slot, at) else {
                    at += 1;
                    continue;
                };
                // A rewind writes runs of any length, so they are not walked. A range has one ledger.
                let is_range = |count: u64| {
                    let last = log.position(slot, at + count - 1);
                    last.is_some_and(|it| it.is_behind(position, count - 1))
                };
                let mut count = end - at;
                while count > 1 && !is_range(count) {
                    count /= 2;
                }
                match journal.ranges.last_mut() {
                    Some((start, entries)) if position.is_behind(*start, *entries) => {
                        *entries += count
                    }
                    _ => journal.ranges.push((position, count)),
                }
                at += count;
            }
        }
        if !journal.ranges.is_empty() {
            journal.ticket = Some(log.ack_record(slot, key, AckDelta::Ranges(&journal.ranges)));
        }
        journal.partial.dedup();
        // Batches that have since been fully acked are in the ranges.
        let sets = journal.partial.iter().filter_map(|&ordinal| {
            let set = self.partial.get(&ordinal)?;
            Some((log.position(slot, ordinal)?, set.words()))
        });
        let sets: Vec<_> = sets.collect();
        if !sets.is_empty() {
            journal.ticket = Some(log.ack_record(slot, key, AckDelta::Batch(&sets)));
        }
    }

    #[inline]
    pub(crate) fn clear_journal(&mut self) {
        self.journal.acks.clear();
        self.journal.partial.clear();
    }

    /// Returns the commit that contains the latest record.
    pub(crate) fn ticket(&self) -> Option<Ticket> {
        self.journal.ticket
    }

    fn clear_ticket(&mut self) {
        self.journal.ticket = None;
    }

    /// Returns the number of unacked messages in an entry that is not fully acked.
    #[inline]
    pub(crate) fn unacked_in(&self, ordinal: u64, slot: TopicSlot, log: &Log) -> Option<u32> {
        let partial = self.partial(ordinal).map(AckSet::left);
        partial.or_else(|| log.messages(slot, ordinal))
    }

    /// Returns the cost of delivering an entry, from the index.
    pub(crate) fn cost(&self, ordinal: u64, slot: TopicSlot, log: &Log) -> (Messages, Bytes) {
        let (all, bytes) = log.size(slot, ordinal).unwrap_or((1, 0));
        let messages = self.partial(ordinal).map_or(all, AckSet::left);
        (Messages(messages.into()), Bytes(bytes.into()))
    }

    /// Returns the first unacked ordinal after a position.
    pub(crate) fn unacked_after(&self, after: Option<Position>, slot: TopicSlot, log: &Log) -> u64 {
        let from = after.map_or(0, |after| log.ordinal_after(slot, after));
        self.window.next_unacked(from)
    }

    /// Returns whether a missing entry may have been acked. Entries trimmed before a restart leave
    /// no trace.
    fn is_before_floor(&self, position: Position, slot: TopicSlot, log: &Log) -> bool {
        let floor = self.window.floor();
        match log.position_before(slot, floor) {
            Some(mark_delete) => position <= mark_delete,
            None => log
                .position(slot, floor)
                .is_none_or(|first| position < first),
        }
    }

    /// Returns whether one of these entries is unread, at or after the read position.
    pub(crate) fn has_unread(&self, ordinals: Range<u64>) -> bool {
        let ordinals = ordinals.start.max(self.read())..ordinals.end;
        self.window
            .find(ordinals, |it| it == State::Unread)
            .is_some()
    }
}

impl Subscription {
    /// Forgets the ticket once the cursor is synced to another log.
    pub(crate) fn clear_ack_ticket(&mut self) {
        self.cursor.clear_ticket();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_ack_replaces_a_partial_one_and_a_reset_forgets_both() {
        let mut cursor = Cursor::new(0);
        cursor.ack_partially(2, AckSet::of(4, &[0b1100]));
        assert!(cursor.has_unread_holes());
        for ordinal in [2, 3, 5] {
            cursor.begin_ack(ordinal);
            cursor.finish_ack(ordinal);
        }
        assert_eq!(cursor.journal.acks, [(2, 2), (5, 1)]);
        assert_eq!((cursor.ack_ranges(), cursor.has_partial()), (2, false));
        cursor.reset(3, &LaterAcks::default());
        assert_eq!((cursor.ack_ranges(), cursor.first_unread()), (0, 3));
        assert!(cursor.journal.acks.is_empty());
    }
}
