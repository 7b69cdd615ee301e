//! The state of each entry after a subscription's mark-delete position.
//!
//! A recent entry takes eight bytes in one deque: its state and its message count, so an ack needs
//! no lookup. Nothing is allocated once the deque has grown to the range in flight.
//!
//! Entries that acks have left far behind move to a map of runs, where acked ones take no space. One
//! old entry therefore does not make the window grow with all that follow it. Entries that wait
//! for a time move there too, and take at most a few bits each.

use std::collections::VecDeque;
use std::ops::Range;

use super::runs::Runs;
use crate::ids::Port;

/// The state of an entry in one subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Unread,
    Acked,
    /// Queued for delivery ahead of unread entries.
    Replay,
    /// Nacked and waiting for its delay. Blocks its key.
    RedeliveryDelay,
    /// Waiting for the delivery time set by its producer.
    DeliveryDelay,
    /// Being copied to the dead-letter topic.
    DeadLettering,
    /// The input of an atomic write that is not synced yet. Like a held entry, it has its message count.
    Committing,
    /// Failed verification and was skipped.
    Damaged,
    /// Delivered to the consumer at this port, and not acked.
    Held(Port),
}

/// Each word has the state in its high half and, for held entries, the message count in its low
/// half.
const STATE_SHIFT: u32 = 32;
const UNREAD: u64 = 0;
const ACKED: u64 = 1;
const REPLAY: u64 = 2;
const REDELIVERY_DELAY: u64 = 3;
const DELIVERY_DELAY: u64 = 4;
const DEAD_LETTERING: u64 = 5;
const DAMAGED: u64 = 6;
const COMMITTING: u64 = 7;
const HELD: u64 = 8;

/// An ack or a delay this far from the start of the deque moves a quarter of it to the runs.
const RECENT_MAX: u64 = if cfg!(test) { 16 } else { 1 << 15 };

impl State {
    /// Returns whether the entry has been read and is not acked.
    pub(crate) fn is_pending(self) -> bool {
        !matches!(self, State::Unread | State::Acked)
    }

    /// Returns whether the entry is acked as soon as something else is durable, and not before.
    pub(crate) fn is_leaving(self) -> bool {
        matches!(self, State::DeadLettering | State::Committing)
    }

    /// Returns whether the entry is pending, and does not wait for its delivery time.
    pub(crate) fn is_active(self) -> bool {
        self.is_pending() && self != State::DeliveryDelay
    }

    /// Returns whether the entry is pending and waits for no time. Only such an entry keeps its
    /// index record in memory.
    pub(crate) fn is_in_progress(self) -> bool {
        self.is_active() && self != State::RedeliveryDelay
    }

    #[inline]
    fn pack(self, messages: u32) -> u64 {
        self.code() << STATE_SHIFT | u64::from(messages)
    }

    #[inline]
    fn code(self) -> u64 {
        match self {
            State::Unread => UNREAD,
            State::Acked => ACKED,
            State::Replay => REPLAY,
            State::RedeliveryDelay => REDELIVERY_DELAY,
            State::DeliveryDelay => DELIVERY_DELAY,
            State::DeadLettering => DEAD_LETTERING,
            State::Damaged => DAMAGED,
            State::Committing => COMMITTING,
            State::Held(Port(slot)) => HELD + u64::from(slot),
        }
    }

    fn unpack(word: u64) -> Self {
        match word >> STATE_SHIFT {
            UNREAD => State::Unread,
            ACKED => State::Acked,
            REPLAY => State::Replay,
            REDELIVERY_DELAY => State::RedeliveryDelay,
            DELIVERY_DELAY => State::DeliveryDelay,
            DEAD_LETTERING => State::DeadLettering,
            DAMAGED => State::Damaged,
            COMMITTING => State::Committing,
            held => State::Held(Port((held - HELD) as u32)),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Window {
    /// First entry that is not acked: one past the mark-delete.
    floor: u64,
    /// The unacked entries of `floor..base`.
    old: Runs<UNREAD, { DELIVERY_DELAY << STATE_SHIFT }, { REDELIVERY_DELAY << STATE_SHIFT }>,
    /// The ordinal of the first of `states`. It is usually the floor.
    base: u64,
    states: VecDeque<u64>,
    /// [`RECENT_MAX`], unless it was [widened](Window::set_spread).
    recent_max: u64,
    /// The number of acked entries after the floor, and of the ranges they form.
    acked: u64,
    ranges: u64,
}

impl Window {
    pub(crate) fn new(floor: u64) -> Self {
        Self {
            floor,
            old: Runs::default(),
            base: floor,
            states: VecDeque::new(),
            recent_max: RECENT_MAX,
            acked: 0,
            ranges: 0,
        }
    }

    pub(crate) fn floor(&self) -> u64 {
        self.floor
    }

    /// Returns the ordinal from which all entries are unread.
    pub(crate) fn end(&self) -> u64 {
        self.base.wrapping_add(self.states.len() as u64)
    }

    pub(crate) fn acked_entries(&self) -> u64 {
        self.acked
    }

    pub(crate) fn acked_ranges(&self) -> u64 {
        self.ranges
    }

    /// Returns the number of runs of entries in progress that have left the deque.
    pub(crate) fn old_runs(&self) -> u64 {
        self.old.len() as u64
    }

    pub(crate) fn bytes(&self) -> u64 {
        (self.states.capacity() * size_of::<u64>() + self.old.bytes()) as u64
    }

    /// Lets the deque cover at least `entries`, for deliveries that are spread that far. Each would
    /// otherwise take several searches of the runs.
    pub(crate) fn set_spread(&mut self, entries: u64) {
        self.recent_max = entries.max(RECENT_MAX);
    }

    /// Returns the memory that [`Window::set_spread`] has added to the deque.
    pub(crate) fn spread_bytes(&self) -> u64 {
        let entries = self.recent_max.min(self.states.len() as u64);
        entries.saturating_sub(RECENT_MAX) * size_of::<u64>() as u64
    }

    /// Frees the capacity that many unacked entries have left behind, if it is far more than `expected`
    /// entries need.
    pub(crate) fn shrink(&mut self, expected: u64) {
        let needed = 2 * self.states.len().max(expected.min(RECENT_MAX) as usize);
        if self.states.capacity() > 2 * needed {
            self.states.shrink_to(needed);
        }
    }

    #[inline]
    pub(crate) fn get(&self, ordinal: u64) -> State {
        State::unpack(self.word(ordinal))
    }

    /// Returns the first unacked entry among `ordinals` whose state is selected.
    #[inline(never)]
    pub(crate) fn find(
        &self,
        ordinals: Range<u64>,
        selects: impl Fn(State) -> bool,
    ) -> Option<u64> {
        let selects = |word| word != State::Acked.pack(0) && selects(State::unpack(word));
        let Range { start, end } = ordinals;
        if start < self.base
            && let Some(run) = self.old.find(start..end, selects)
        {
            return Some(run.start);
        }
        // The first entry after the deque stands for all that follow.
        let from = start.max(self.base);
        (from..end.min(from.max(self.end()) + 1)).find(|&at| selects(self.word(at)))
    }

    /// Returns the unacked entries among `ordinals` and before [`Window::end`] whose state is selected,
    /// as ranges that may touch.
    pub(crate) fn runs(
        &self,
        Range { start, end }: Range<u64>,
        selects: impl Fn(State) -> bool + Copy,
    ) -> impl Iterator<Item = Range<u64>> {
        let end = end.min(self.end());
        let selects = move |word| word != State::Acked.pack(0) && selects(State::unpack(word));
        let next = move |from: u64| {
            self.old.find(from..end, selects).or_else(|| {
                let first = (from.max(self.base)..end).find(|&at| selects(self.word(at)))?;
                Some(
                    first
                        ..(first..end)
                            .find(|&at| !selects(self.word(at)))
                            .unwrap_or(end),
                )
            })
        };
        std::iter::successors(next(start), move |run| next(run.end))
    }

    /// Returns the first unacked ordinal from `ordinal` on, which may not exist yet.
    pub(crate) fn next_unacked(&self, ordinal: u64) -> u64 {
        let found = self.find(ordinal..u64::MAX, |_| true);
        found.expect("all entries after the end are unread")
    }

    /// Returns the last unacked ordinal before `end`.
    pub(crate) fn last_unacked(&self, end: u64) -> Option<u64> {
        let recent = (self.base..end).rfind(|&at| self.get(at) != State::Acked);
        recent.or_else(|| self.old.last_before(end))
    }

    /// Returns the unacked entries before `end`, as ranges that may touch.
    pub(crate) fn unacked(&self, end: u64) -> impl Iterator<Item = Range<u64>> {
        let unread = (self.end() < end).then(|| self.end()..end);
        self.runs(0..end, |_| true).chain(unread)
    }

    /// Counts up to `most` consecutive entries in `state` from `ordinal`, which must not be below
    /// the floor.
    #[inline]
    pub(crate) fn run_of(&self, ordinal: u64, state: State, most: u32) -> u32 {
        let code = state.code();
        if ordinal >= self.end() {
            return if code == UNREAD { most } else { 0 };
        }
        let words = (ordinal..).map(|at| self.word(at) >> STATE_SHIFT);
        let same = words.take(most as usize).take_while(|&found| found == code);
        same.count() as u32
    }

    /// Marks consecutive entries as held. `messages` yields the count of each.
    #[inline(always)]
    pub(crate) fn hold(
        &mut self,
        ordinal: u64,
        port: Port,
        messages: impl ExactSizeIterator<Item = u32>,
    ) {
        let held = State::Held(port).code() << STATE_SHIFT;
        let mut words = messages.map(|count| held | u64::from(count));
        if words.len() == 1
            && let Some(word) = words.next()
        {
            self.put(ordinal, word);
        } else if ordinal == self.end() {
            self.states.extend(words);
        } else {
            words
                .zip(ordinal..)
                .for_each(|(word, at)| self.put(at, word));
        }
    }

    #[inline]
    fn word(&self, ordinal: u64) -> u64 {
        match ordinal.checked_sub(self.base) {
            Some(offset) => self
                .states
                .get(offset as usize)
                .copied()
                .unwrap_or_default(),
            None => self.old_word(ordinal),
        }
    }

    #[cold]
    fn old_word(&self, ordinal: u64) -> u64 {
        self.old.get(ordinal).unwrap_or(State::Acked.pack(0))
    }

    /// Sets the state of an unacked entry. Use [`Window::ack`] to ack it.
    #[inline]
    pub(crate) fn set(&mut self, ordinal: u64, state: State, messages: u32) {
        debug_assert!(ordinal >= self.floor && state != State::Acked);
        self.put(ordinal, state.pack(messages));
    }

    /// Puts an unacked entry in [`State::DeliveryDelay`] or [`State::RedeliveryDelay`].
    pub(crate) fn delay(&mut self, ordinal: u64, state: State) {
        self.set(ordinal, state, 0);
        self.spill_behind(ordinal.max(self.base));
    }

    /// Returns the unacked messages of a held entry.
    pub(crate) fn messages(&self, ordinal: u64) -> u32 {
        self.word(ordinal) as u32
    }

    /// Acks an entry and advances the floor. Returns its previous state and message count.
    #[inline]
    pub(crate) fn ack(&mut self, ordinal: u64) -> (State, u32) {
        let word = if ordinal == self.floor && ordinal == self.base {
            let word = self.states.pop_front().unwrap_or_default();
            self.advance(1);
            word
        } else {
            self.ack_out_of_order(ordinal)
        };
        (State::unpack(word), word as u32)
    }

    /// Acks from 1 to `most` entries from the floor on, as long as one consumer holds them. Returns that
    /// consumer, the number of entries and their messages.
    #[inline(always)]
    pub(crate) fn ack_held(&mut self, most: u64) -> Option<(Port, u64, u64)> {
        let first = *self.states.front().filter(|_| self.floor == self.base)?;
        let code = first >> STATE_SHIFT;
        let port = Port(code.checked_sub(HELD)? as u32);
        let (entries, messages) = match most {
            1 => {
                self.states.pop_front();
                (1, (first as u32).into())
            }
            _ => self.pop_run(code, most),
        };
        self.advance(entries);
        Some((port, entries, messages))
    }

    /// Like [`Window::ack_held`], for the first of `ordinals` that lie after an unacked entry.
    pub(crate) fn ack_held_ahead(&mut self, ordinals: Range<u64>) -> Option<(Port, u64, u64)> {
        let Range { start, end } = ordinals;
        let offset = start
            .checked_sub(self.base)
            .filter(|_| start > self.floor)? as usize;
        let code = self.states.get(offset)? >> STATE_SHIFT;
        let port = Port(code.checked_sub(HELD)? as u32);
        let (mut entries, mut messages) = (0_u64, 0_u64);
        let words = self.states.range_mut(offset..).take((end - start) as usize);
        for word in words.take_while(|word| **word >> STATE_SHIFT == code) {
            entries = entries.wrapping_add(1);
            messages = messages.wrapping_add((*word as u32).into());
            *word = State::Acked.pack(0);
        }
        self.count_acked(start..start + entries);
        self.spill_behind(start + entries - 1);
        Some((port, entries, messages))
    }

    /// Removes up to `most` leading entries whose state is `code`. Returns their number and messages.
    #[inline(never)]
    fn pop_run(&mut self, code: u64, most: u64) -> (u64, u64) {
        let (mut entries, mut messages) = (0_usize, 0_u64);
        let end = self.states.len().min(most as usize);
        // Most runs are of equal entries, which can be compared many at a time.
        let (front, _) = self.states.as_slices();
        if let Some(&first) = front.first().filter(|&it| it >> STATE_SHIFT == code) {
            let (chunks, _) = front[..end.min(front.len())].as_chunks::<16>();
            let is_equal = |it: &&[u64; 16]| it.iter().fold(0, |all, word| all | word ^ first) == 0;
            entries = 16 * chunks.iter().take_while(is_equal).count();
            messages = entries as u64 * u64::from(first as u32);
        }
        for &word in self.states.range(entries..end) {
            if word >> STATE_SHIFT != code {
                break;
            }
            entries = entries.wrapping_add(1);
            messages = messages.wrapping_add((word as u32).into());
        }
        self.states.drain(..entries);
        (entries as u64, messages)
    }

    /// Returns the entry's previous word.
    fn ack_out_of_order(&mut self, ordinal: u64) -> u64 {
        let (word, acked) = (self.word(ordinal), State::Acked.pack(0));
        if word == acked {
            return word;
        }
        if ordinal < self.base {
            self.ack_old(ordinal..ordinal + 1);
            return word;
        }

        self.put(ordinal, acked);
        self.count_acked(ordinal..ordinal + 1);
        self.spill_behind(ordinal);
        word
    }

    /// Shortens the deque if `ordinal` is far from its start.
    #[inline(always)]
    fn spill_behind(&mut self, ordinal: u64) {
        if ordinal - self.base >= self.recent_max {
            self.spill(ordinal - (self.recent_max - RECENT_MAX / 4));
        }
    }

    /// Acks entries in any state, in time that does not depend on the number of unread ones.
    pub(crate) fn ack_range(&mut self, Range { mut start, end }: Range<u64>) {
        while start < end {
            start = self.next_unacked(start).min(end);
            let length = end - start;
            if start >= self.base && length > 0 {
                if self.states.is_empty() && start == self.floor {
                    return self.advance(length);
                }
                if start < self.end() || length < RECENT_MAX.min(256) / 4 {
                    self.ack(start);
                    continue;
                }
                self.spill(end);
            }
            if let Some(run) = self.old.find(start..end, |_| true) {
                self.ack_old(run);
            }
        }
    }

    /// Acks entries of one run.
    #[cold]
    fn ack_old(&mut self, ordinals: Range<u64>) {
        self.old.remove(ordinals.clone());
        self.count_acked(ordinals.clone());
        if ordinals.start == self.floor {
            self.pass_range();
        }
    }

    /// Accounts for entries that have just been acked.
    #[inline]
    fn count_acked(&mut self, Range { start, end }: Range<u64>) {
        let joins = |at| u64::from(self.word(at) == State::Acked.pack(0));
        let joined = if start > self.floor {
            joins(start - 1)
        } else {
            0
        } + joins(end);
        self.ranges = self.ranges + 1 - joined;
        self.acked += end - start;
    }

    /// Moves the floor past entries that have left the deque.
    #[inline(always)]
    fn advance(&mut self, entries: u64) {
        self.floor = self.floor.wrapping_add(entries);
        self.base = self.floor;
        if self.acked > 0 && self.states.front() == Some(&State::Acked.pack(0)) {
            self.pass_range();
        }
    }

    /// Moves the floor past the acked range that starts there.
    #[inline(never)]
    fn pass_range(&mut self) {
        let old = (self.floor < self.base).then(|| self.old.find(0..self.base, |_| true));
        let floor = old.flatten().map(|run| run.start).unwrap_or_else(|| {
            while self.states.front() == Some(&State::Acked.pack(0)) {
                self.states.pop_front();
                self.base += 1;
            }
            self.base
        });
        self.acked -= floor - self.floor;
        self.ranges -= 1;
        self.floor = floor;
    }

    /// Moves the entries before `base` out of the deque.
    #[cold]
    fn spill(&mut self, base: u64) {
        while self.base < base {
            let word = self.states.front().copied();
            let words = self.states.iter().take((base - self.base) as usize);
            let same = words.take_while(|&&other| Some(other) == word).count();
            let end = word.map_or(base, |_| self.base + same as u64);
            if word != Some(State::Acked.pack(0)) {
                self.old.insert(self.base..end, word.unwrap_or_default());
            }
            self.states.drain(..same);
            self.base = end;
        }
    }

    #[inline(always)]
    fn put(&mut self, ordinal: u64, word: u64) {
        let offset = ordinal.wrapping_sub(self.base) as usize;
        if offset == self.states.len() {
            self.states.push_back(word);
        } else if let Some(state) = self.states.get_mut(offset) {
            *state = word;
        } else {
            self.put_outside(ordinal, word);
        }
    }

    #[cold]
    fn put_outside(&mut self, ordinal: u64, word: u64) {
        if ordinal < self.base {
            self.old.remove(ordinal..ordinal + 1);
            return self.old.insert(ordinal..ordinal + 1, word);
        }
        if ordinal - self.end() > self.recent_max {
            self.spill(ordinal);
        }
        let offset = (ordinal - self.base) as usize;
        self.states.resize(offset, State::Unread.pack(0));
        self.states.push_back(word);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    #[test]
    fn the_floor_moves_when_the_gap_is_filled() {
        let mut window = Window::new(1);
        for ordinal in 1..=5 {
            window.set(ordinal, State::Held(Port(0)), 7);
        }
        for ordinal in [2, 3, 5] {
            assert_eq!(window.ack(ordinal), (State::Held(Port(0)), 7));
        }
        assert_eq!(window.floor(), 1);
        window.ack(1);
        assert_eq!(window.floor(), 4);
        window.ack(4);
        assert_eq!((window.floor(), window.end()), (6, 6));
        assert_eq!(window.ack(3), (State::Acked, 0));
    }

    #[test]
    fn a_million_holes_filled_in_reverse_end_in_constant_size() {
        let mut window = Window::new(0);
        for ordinal in (1..1_000_000).step_by(2) {
            window.ack(ordinal);
        }
        for half in (0..500_000).rev() {
            window.ack(2 * half);
        }
        assert_eq!((window.floor(), window.end()), (1_000_000, 1_000_000));
    }

    #[test]
    fn an_old_entry_does_not_keep_the_acked_ones_after_it() {
        let mut window = Window::new(0);
        window.set(0, State::DeliveryDelay, 0);
        for ordinal in 1..10_000 {
            window.set(ordinal, State::Held(Port(0)), 1);
            window.ack(ordinal);
        }
        window.ack_range(1 << 40..1 << 41);
        assert_eq!(
            (window.unacked(1 << 41).count(), window.acked_ranges()),
            (2, 2)
        );
        assert!(window.old.bytes() < 512);
        assert!(window.states.capacity() as u64 <= 2 * RECENT_MAX);
        assert_eq!(window.ack(0).0, State::DeliveryDelay);
        assert_eq!(window.floor(), 10_000);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(crate::tests::volume::volume(32, 256)))]
        #[test]
        fn runs_are_held_and_found_as_one_by_one(
            held in prop::collection::vec((0u64..40, 1u32..5, 0u32..9), 0..20),
        ) {
            let (mut window, mut single) = (Window::new(0), Window::new(0));
            for (first, count, slot) in held {
                window.hold(first, Port(slot), vec![slot + 1; count as usize].into_iter());
                for ordinal in first..first + u64::from(count) {
                    single.set(ordinal, State::Held(Port(slot)), slot + 1);
                }
                for ordinal in 0..50 {
                    prop_assert_eq!(window.get(ordinal), single.get(ordinal));
                    prop_assert_eq!(window.messages(ordinal), single.messages(ordinal));
                    let state = single.get(ordinal);
                    let run = (ordinal..ordinal + 7).take_while(|&o| single.get(o) == state).count();
                    prop_assert_eq!(window.run_of(ordinal, state, 7), run as u32);
                }
            }
        }

        #[test]
        fn matches_a_map(ops in prop::collection::vec((0u64..40, 0u8..9), 1..300)) {
            let (mut window, mut model) = (Window::new(0), BTreeMap::new());
            for (ordinal, op) in ops {
                if op == 0 {
                    let before = model.insert(ordinal, State::Acked).unwrap_or(State::Unread);
                    prop_assert_eq!(window.ack(ordinal).0, before);
                } else if op == 4 {
                    let range = ordinal..(ordinal + ordinal % 11).min(40);
                    model.extend(range.clone().map(|at| (at, State::Acked)));
                    window.ack_range(range);
                } else if op == 5 {
                    let range = ordinal..(ordinal + 1 + ordinal % 5).min(40);
                    let is_held = |at: &u64| model.get(at) == Some(&State::Held(Port(7)));
                    let held = range.clone().take_while(is_held).count() as u64;
                    let is_ahead = ordinal > window.floor() && ordinal >= window.base;
                    let expected = (is_ahead && held > 0).then_some((Port(7), held, held));
                    prop_assert_eq!(window.ack_held_ahead(range), expected);
                    let acked = expected.map_or(0, |_| held);
                    model.extend((ordinal..ordinal + acked).map(|at| (at, State::Acked)));
                } else if op >= 7 {
                    if model.get(&ordinal) != Some(&State::Acked) {
                        let state = [State::DeliveryDelay, State::RedeliveryDelay][op as usize - 7];
                        window.delay(ordinal, state);
                        model.insert(ordinal, state);
                    }
                } else if op == 6 {
                    for at in ordinal..(ordinal + 4).min(40) {
                        if model.get(&at) != Some(&State::Acked) {
                            window.set(at, State::Held(Port(7)), 1);
                            model.insert(at, State::Held(Port(7)));
                        }
                    }
                } else if model.get(&ordinal) != Some(&State::Acked) {
                    let state = [State::Unread, State::Replay, State::Held(Port(7))][op as usize - 1];
                    window.set(ordinal, state, 1);
                    model.insert(ordinal, state);
                }
                for ordinal in 0..41 {
                    let expected = model.get(&ordinal).copied().unwrap_or(State::Unread);
                    prop_assert_eq!(window.get(ordinal), expected);
                    let last = (0..ordinal).rfind(|&at| window.get(at) != State::Acked);
                    prop_assert_eq!(window.last_unacked(ordinal), last);
                    let pending = (ordinal..30).find(|&at| window.get(at).is_pending());
                    prop_assert_eq!(window.find(ordinal..30, State::is_pending), pending);
                }
                prop_assert!(window.get(window.floor()) != State::Acked);
                let acked = (window.floor()..41).filter(|&at| window.get(at) == State::Acked);
                let firsts = acked.clone().filter(|&at| window.get(at - 1) != State::Acked);
                prop_assert_eq!(window.acked_entries(), acked.count() as u64);
                prop_assert_eq!(window.acked_ranges(), firsts.count() as u64);
                let unacked = (0..35).filter(|&at| window.get(at) != State::Acked);
                prop_assert!(window.unacked(35).flatten().eq(unacked));
            }
        }
    }
}
