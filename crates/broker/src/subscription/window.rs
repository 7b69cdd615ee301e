//! The state of each entry after a subscription's mark-delete position.
//!
//! Each entry takes eight bytes in one deque: its state and its message count, so an ack needs no
//! lookup. Nothing is allocated once the deque has grown to the range in flight.

use std::collections::VecDeque;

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
const HELD: u64 = 7;

impl State {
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
            held => State::Held(Port((held - HELD) as u32)),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Window {
    /// First entry that is not acked: one past the mark-delete.
    floor: u64,
    states: VecDeque<u64>,
    /// The number of acked entries after the floor, and of the ranges they form.
    acked: u64,
    ranges: u64,
}

impl Window {
    pub(crate) fn new(floor: u64) -> Self {
        Self {
            floor,
            states: VecDeque::new(),
            acked: 0,
            ranges: 0,
        }
    }

    pub(crate) fn floor(&self) -> u64 {
        self.floor
    }

    /// Returns the ordinal from which all entries are unread.
    pub(crate) fn end(&self) -> u64 {
        self.floor.wrapping_add(self.states.len() as u64)
    }

    pub(crate) fn acked_entries(&self) -> u64 {
        self.acked
    }

    pub(crate) fn acked_ranges(&self) -> u64 {
        self.ranges
    }

    pub(crate) fn get(&self, ordinal: u64) -> State {
        if ordinal < self.floor {
            return State::Acked;
        }
        self.word(ordinal).map_or(State::Unread, State::unpack)
    }

    /// Counts up to `most` consecutive entries in `state` from `ordinal`, which must not be below
    /// the floor.
    #[inline]
    pub(crate) fn run_of(&self, ordinal: u64, state: State, most: u32) -> u32 {
        let code = state.code();
        if ordinal >= self.end() {
            return if code == UNREAD { most } else { 0 };
        }
        let words = (ordinal..).map(|at| self.word(at).map_or(UNREAD, |word| word >> STATE_SHIFT));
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
        let offset = (ordinal - self.floor) as usize;
        if words.len() == 1
            && let Some(word) = words.next()
        {
            self.put(offset, word);
        } else if offset == self.states.len() {
            self.states.extend(words);
        } else {
            words
                .zip(offset..)
                .for_each(|(word, at)| self.put(at, word));
        }
    }

    #[inline]
    fn word(&self, ordinal: u64) -> Option<u64> {
        let offset = usize::try_from(ordinal.checked_sub(self.floor)?).ok()?;
        self.states.get(offset).copied()
    }

    /// Sets the state of an unacked entry. Use [`Window::ack`] to ack it.
    #[inline]
    pub(crate) fn set(&mut self, ordinal: u64, state: State, messages: u32) {
        debug_assert!(ordinal >= self.floor && state != State::Acked);
        self.put((ordinal - self.floor) as usize, state.pack(messages));
    }

    /// Returns the unacked messages of a held entry.
    pub(crate) fn messages(&self, ordinal: u64) -> u32 {
        self.word(ordinal).map_or(0, |word| word as u32)
    }

    /// Acks an entry and advances the floor. Returns its previous state and message count.
    #[inline]
    pub(crate) fn ack(&mut self, ordinal: u64) -> (State, u32) {
        if ordinal != self.floor {
            return self.ack_out_of_order(ordinal);
        }
        let word = self.states.pop_front().unwrap_or_default();
        self.floor += 1;
        self.pass_acked();
        (State::unpack(word), word as u32)
    }

    /// Acks from 1 to `most` entries from the floor on, as long as one consumer holds them. Returns that
    /// consumer, the number of entries and their messages.
    #[inline(always)]
    pub(crate) fn ack_held(&mut self, most: u64) -> Option<(Port, u64, u64)> {
        let first = *self.states.front()?;
        let code = first >> STATE_SHIFT;
        let port = Port(code.checked_sub(HELD)? as u32);
        let (entries, messages) = match most {
            1 => {
                self.states.pop_front();
                (1, (first as u32).into())
            }
            _ => self.pop_run(code, most),
        };
        self.floor = self.floor.wrapping_add(entries);
        self.pass_acked();
        Some((port, entries, messages))
    }

    /// Removes up to `most` leading entries whose state is `code`. Returns their number and messages.
    #[inline(never)]
    fn pop_run(&mut self, code: u64, most: u64) -> (u64, u64) {
        let (mut entries, mut messages) = (0_usize, 0_u64);
        for &word in self.states.range(..self.states.len().min(most as usize)) {
            if word >> STATE_SHIFT != code {
                break;
            }
            entries = entries.wrapping_add(1);
            messages = messages.wrapping_add((word as u32).into());
        }
        self.states.drain(..entries);
        (entries as u64, messages)
    }

    fn ack_out_of_order(&mut self, ordinal: u64) -> (State, u32) {
        let Some(offset) = ordinal.checked_sub(self.floor) else {
            return (State::Acked, 0);
        };
        let (offset, acked) = (offset as usize, State::Acked.pack(0));
        if offset >= self.states.len() {
            self.put(offset, State::Unread.pack(0));
        }
        let word = std::mem::replace(&mut self.states[offset], acked);
        if word != acked {
            let joins = |at| u64::from(self.states.get(at) == Some(&acked));
            self.ranges = self.ranges + 1 - joins(offset - 1) - joins(offset + 1);
            self.acked += 1;
        }
        (State::unpack(word), word as u32)
    }

    /// Advances the floor to at least `ordinal`.
    pub(crate) fn skip_to(&mut self, ordinal: u64) {
        while self.floor < ordinal {
            self.states.pop_front();
            self.floor += 1;
            self.pass_acked();
        }
    }

    #[inline]
    fn pass_acked(&mut self) {
        if self.acked > 0 && self.states.front() == Some(&State::Acked.pack(0)) {
            self.pass_range();
        }
    }

    #[inline(never)]
    fn pass_range(&mut self) {
        let first = self.floor;
        while self.states.front() == Some(&State::Acked.pack(0)) {
            self.states.pop_front();
            self.floor += 1;
        }
        self.acked -= self.floor - first;
        self.ranges -= 1;
    }

    #[inline(always)]
    fn put(&mut self, offset: usize, word: u64) {
        if offset == self.states.len() {
            self.states.push_back(word);
            return;
        }
        while self.states.len() <= offset {
            self.states.push_back(State::Unread.pack(0));
        }
        self.states[offset] = word;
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

    proptest! {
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
        fn matches_a_map(ops in prop::collection::vec((0u64..40, 0u8..4), 1..300)) {
            let (mut window, mut model) = (Window::new(0), BTreeMap::new());
            for (ordinal, op) in ops {
                if op == 0 {
                    let before = model.insert(ordinal, State::Acked).unwrap_or(State::Unread);
                    prop_assert_eq!(window.ack(ordinal).0, before);
                } else if model.get(&ordinal) != Some(&State::Acked) {
                    let state = [State::Unread, State::Replay, State::Held(Port(7))][op as usize - 1];
                    window.set(ordinal, state, 1);
                    model.insert(ordinal, state);
                }
                for ordinal in 0..41 {
                    let expected = model.get(&ordinal).copied().unwrap_or(State::Unread);
                    prop_assert_eq!(window.get(ordinal), expected);
                }
                prop_assert!(window.get(window.floor()) != State::Acked);
                let acked = (window.floor()..41).filter(|&at| window.get(at) == State::Acked);
                let firsts = acked.clone().filter(|&at| window.get(at - 1) != State::Acked);
                prop_assert_eq!(window.acked_entries(), acked.count() as u64);
                prop_assert_eq!(window.acked_ranges(), firsts.count() as u64);
            }
        }
    }
}
