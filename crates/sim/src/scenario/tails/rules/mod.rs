//! The model of one topic. It does not know whether an entry took the tail or a ring.

pub(super) mod admission;
pub(super) mod order;
pub(super) mod recovery;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use pelton_broker::storage::{IdHash, Position};
use pelton_broker::{Now, Policy, SubscriptionKind};

use self::admission::Sequences;
use self::order::Member;
use super::CONSUMERS;
use super::entry::Entry;
use super::pace::Pace;
use crate::check::{Check, Violation, ensure};
use crate::driver::Delivery;
use crate::model::key_shared::Keys;

pub(super) const SUBS: usize = 6;

/// The state of an entry in a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Unread,
    /// Delivered to the consumer in this slot.
    Held(usize),
    /// Nacked, and not due again yet.
    Delayed,
    Returned,
    Acked,
}

impl State {
    pub(super) fn waits(self) -> bool {
        matches!(self, State::Unread | State::Returned)
    }
}

#[derive(Debug)]
pub(super) struct Sub {
    pub(super) kind: SubscriptionKind,
    pub(super) states: Vec<State>,
    /// All entries before this one are acked, so searches start here.
    acked_end: usize,
    /// The entry at which it was created, or that it has last sought.
    first: usize,
    /// The entries whose acks are as durable as the topic.
    stored_acks: BTreeSet<usize>,
    /// When each delayed entry is due, in monotonic nanoseconds, and its ordinal.
    pub(super) delays: VecDeque<(u64, usize)>,
    pub(super) is_paused: bool,
    pub(super) pace: Pace,
    /// The owners of the hashes, while a Key_Shared subscription has consumers.
    pub(super) keys: Option<Keys>,
    /// Set from when as many entries wait as the look-ahead limit allows, until none does.
    pub(super) is_at_look_ahead: bool,
    /// One past the last entry that the consumer in each slot has got.
    pub(super) fronts: [usize; CONSUMERS],
    /// The entries before this one may have lost the permit that was set aside for them.
    pub(super) reassigned_end: usize,
    /// The entries before this one had a permit when the latest consumer joined.
    pub(super) permitted_end: usize,
    /// When entries last came back, or the limits on their age may have changed.
    pub(super) changed_ms: u64,
}

impl Sub {
    fn new(kind: SubscriptionKind, end: usize) -> Sub {
        Sub {
            kind,
            states: vec![State::Unread; end],
            acked_end: 0,
            first: 0,
            stored_acks: BTreeSet::new(),
            delays: VecDeque::new(),
            is_paused: false,
            pace: Pace::default(),
            keys: None,
            is_at_look_ahead: false,
            fronts: [0; _],
            reassigned_end: 0,
            permitted_end: 0,
            changed_ms: 0,
        }
    }

    /// Returns the ordinals and states of the entries that are not acked. Some may have expired.
    pub(super) fn unacked(&self) -> impl Iterator<Item = (usize, State)> {
        let states = self.states[self.acked_end..].iter().copied();
        (self.acked_end..)
            .zip(states)
            .filter(|it| it.1 != State::Acked)
    }

    /// Returns one past the last entry that any consumer has got.
    pub(super) fn front(&self) -> usize {
        self.fronts.into_iter().max().unwrap_or(0)
    }

    pub(super) fn owner(&self, hash: u16) -> Option<usize> {
        self.keys.as_ref()?.owner(hash)
    }

    fn start_at(&mut self, first: usize, holes: &BTreeSet<usize>, now: Now) {
        self.states[..first].fill(State::Acked);
        self.states[first..].fill(State::Unread);
        (holes.iter()).for_each(|&at| self.states[at] = State::Acked);
        self.delays.clear();
        self.stored_acks.clear();
        self.first = first;
        (self.acked_end, self.fronts) = (first, [0; _]);
        (self.reassigned_end, self.permitted_end) = (0, 0);
        self.is_at_look_ahead = true;
        self.changed_ms = now.wall_ms;
    }

    /// Records a redelivery, the end of a consumer or a new policy. Each can take a permit or the
    /// unacked headroom from an entry that was overtaken.
    pub(super) fn reassign(&mut self, now: Now) {
        self.reassigned_end = self.reassigned_end.max(self.front());
        (self.is_at_look_ahead, self.changed_ms) = (true, now.wall_ms);
    }

    /// Returns the delayed entries that are due. The broker does so at the start of a turn.
    pub(super) fn end_delays(&mut self, now: Now) {
        while let Some((_, ordinal)) = self.delays.pop_front_if(|it| it.0 <= now.mono_ns) {
            if self.states[ordinal] == State::Delayed {
                self.states[ordinal] = State::Returned;
                self.reassign(now);
            }
        }
    }

    pub(super) fn return_all(&mut self, slot: usize, now: Now) {
        let held = (self.states.iter_mut()).filter(|it| **it == State::Held(slot));
        held.for_each(|it| *it = State::Returned);
        self.reassign(now);
    }
}

#[derive(Debug, Default)]
pub(super) struct Model {
    pub(super) now: Now,
    /// By ordinal.
    pub(super) entries: Vec<Entry>,
    /// The ordinal and the position of the first entry of each ledger.
    ledgers: BTreeMap<usize, Option<Position>>,
    /// The entries that were freed from the middle of the topic.
    holes: BTreeSet<usize>,
    pub(super) subs: [Option<Sub>; SUBS],
    pub(super) policy: Policy,
    pub(super) pace: Pace,
    pub(super) sequences: Sequences,
    /// The ordinal of the last entry with each id.
    message_ids: BTreeMap<IdHash, usize>,
    /// A request does not run the passes of a subscription that has had rate limits.
    pub(super) was_rate_limited: bool,
    pub(super) is_terminated: bool,
    /// The number of restarts so far.
    pub(super) life: u64,
    /// The end of the [promised](recovery) entries, and of those that earlier processes have left.
    pub(super) stored_end: usize,
    pub(super) recovered_end: usize,
    /// The messages and bytes that the statistics had counted after the last restart.
    pub(super) counted_before: [u64; 2],
}

impl Model {
    pub(super) fn sub(&mut self, sub: usize) -> &mut Sub {
        self.subs[sub].as_mut().expect("it has a consumer")
    }

    /// Creates a subscription that starts at `first`, unless it exists.
    pub(super) fn subscribe(&mut self, sub: usize, kind: SubscriptionKind, first: usize) {
        if self.subs[sub].is_none() {
            let new = self.subs[sub].insert(Sub::new(kind, self.entries.len()));
            new.start_at(first, &self.holes, self.now);
            self.set_time(self.now);
        }
    }

    pub(super) fn seek(&mut self, sub: usize, first: usize) {
        let sub = self.subs[sub].as_mut().expect("it exists");
        sub.start_at(first, &self.holes, self.now);
    }

    /// Checks that no subscription needs an entry that the broker has freed. Returns whether that is news.
    pub(super) fn note_hole(&mut self, ordinal: usize) -> Result<bool, Violation> {
        if !self.holes.insert(ordinal) {
            return Ok(false);
        }
        let mut states = self.subs.iter().flatten().map(|it| it.states[ordinal]);
        let needed = states.find(|&it| it != State::Acked && self.is_live(it, ordinal));
        ensure("freed", needed.is_none(), || {
            format!("entry {ordinal} is {needed:?}")
        })?;
        Ok(true)
    }

    /// Moves the clock, and refills the token buckets.
    pub(super) fn set_time(&mut self, now: Now) {
        self.now = now;
        self.pace.set(&self.policy.dispatch_rate, now.mono_ns);
        for sub in self.subs.iter_mut().flatten() {
            (sub.pace).set(&self.policy.subscription_dispatch_rate, now.mono_ns);
        }
    }

    pub(super) fn set_policy(&mut self, policy: Policy) {
        let rates = [policy.dispatch_rate, policy.subscription_dispatch_rate];
        self.was_rate_limited |= rates.iter().any(|it| it.messages > 0 || it.bytes > 0);
        self.policy = policy;
        self.set_time(self.now);
        (self.subs.iter_mut().flatten()).for_each(|it| it.reassign(self.now));
    }

    pub(super) fn append(&mut self, entry: Entry) {
        self.entries.push(entry);
        let look_ahead = self.look_ahead();
        for sub in self.subs.iter_mut().flatten() {
            if sub.kind == SubscriptionKind::KeyShared {
                let waiting = sub.unacked().filter(|it| it.1.waits()).take(look_ahead);
                let waiting = waiting.count();
                sub.is_at_look_ahead &= waiting > 0;
                sub.is_at_look_ahead |= waiting + 1 >= look_ahead;
            }
            sub.states.push(State::Unread);
        }
    }

    /// Expects the next entry to start a ledger.
    pub(super) fn end_ledger(&mut self) {
        self.ledgers.insert(self.entries.len(), None);
    }

    /// Returns `None` before the first receipt of its ledger.
    pub(super) fn position(&self, ordinal: usize) -> Option<Position> {
        let (start, first) = self.ledgers.range(..=ordinal).next_back()?;
        Some((*first)?.nth((ordinal - start) as u64))
    }

    pub(super) fn check_position(&mut self, ordinal: usize, found: Position) -> Check {
        let previous = ordinal.checked_sub(1).and_then(|it| self.position(it));
        if let Some(first) = self.ledgers.get_mut(&ordinal) {
            first.get_or_insert(found);
        }
        let expected = self.position(ordinal);
        let is_next = Some(found) == expected && previous < expected;
        ensure("positions in order", is_next, || {
            format!("entry {ordinal} is at {found:?}, after {previous:?}")
        })
    }

    /// Returns the messages of those `entries` whose state `counts`.
    pub(super) fn messages(
        &self,
        entries: impl Iterator<Item = (usize, State)>,
        counts: impl Fn(State) -> bool,
    ) -> u64 {
        let counted = entries.filter(|(_, state)| counts(*state));
        counted
            .map(|it| u64::from(self.entries[it.0].messages))
            .sum()
    }

    /// Returns the unacked limits that apply: that of the consumer in a slot, and that of all.
    fn caps(&self, sub: &Sub, slot: usize) -> impl Iterator<Item = (Option<usize>, u64)> {
        let caps = [
            (Some(slot), self.policy.max_unacked_messages_per_consumer),
            (None, self.policy.max_unacked_messages_per_subscription),
        ];
        let applies = !sub.kind.is_single();
        caps.into_iter().filter(move |it| applies && it.1 > 0)
    }

    /// Returns whether no unacked limit can be blocking the consumer in `slot`.
    pub(super) fn has_room(&self, sub: &Sub, slot: usize) -> bool {
        (self.caps(sub, slot))
            .all(|(holder, limit)| self.messages(sub.unacked(), held_by(holder)) <= limit / 2)
    }

    /// Checks a run from a pass or a lease. `members` are the subscription's consumers before it.
    pub(super) fn deliver(&mut self, sub: usize, run: &Delivery, members: &[Member]) -> Check {
        let (slot, first) = (run.consumer.slot as usize, run.first_ordinal as usize);
        let what = || format!("{} entries from {first} to {slot}", run.entries.len());
        let to = members.iter().find(|it| it.slot == slot);
        let to = to.expect("it is a member");
        let mut sum = 0;
        for (ordinal, found) in (first..).zip(&run.entries) {
            self.check_position(ordinal, found.position)?;
            let is_same = self.entries.get(ordinal).is_some_and(|entry| {
                (found.messages, found.key_hash) == (entry.messages, entry.key_hash)
                    && found.publish_ms == entry.publish_ms
                    && found.body == entry.body(ordinal)
            });
            ensure("entries unchanged", is_same, what)?;
            sum += found.messages;
        }
        ensure("message count", sum == run.messages, what)?;
        // Only the last entry may exceed a limit.
        let before_last = sum - run.entries.last().map_or(0, |it| it.messages);
        ensure("permits", i64::from(before_last) < to.permits, what)?;
        let state = self.subs[sub].as_ref().expect("it has a consumer");
        let is_within = self.caps(state, slot).all(|(holder, limit)| {
            self.messages(self.live(state), held_by(holder)) + u64::from(before_last) < limit
        });
        ensure("unacked limit", is_within, what)?;
        ensure("paused", !state.is_paused, what)?;
        for ordinal in first..first + run.entries.len() {
            let state = self.subs[sub].as_ref().expect("it has a consumer");
            let before = state.states[ordinal];
            let what = || format!("{}: {ordinal} is {before:?}", what());
            ensure("delivered once", before.waits(), what)?;
            ensure("not expired", self.is_live(before, ordinal), what)?;
            // The rest of a run overtakes no more entries than its first, but can have other keys.
            if ordinal == first || state.keys.is_some() {
                self.check_order(state, ordinal, to, members)?;
            }
            ensure("rate", self.take_tokens(sub, ordinal), what)?;
            self.note_stored(ordinal);
            let state = self.sub(sub);
            state.states[ordinal] = State::Held(slot);
            state.fronts[slot] = state.fronts[slot].max(ordinal + 1);
        }
        let state = self.sub(sub);
        let acked_end = state.unacked().next().map_or(0, |(ordinal, _)| ordinal);
        state.acked_end = acked_end;
        Ok(())
    }

    /// Debits a delivery, and returns whether the rate limits allowed it.
    fn take_tokens(&mut self, sub: usize, ordinal: usize) -> bool {
        let entry = self.entries[ordinal];
        let messages = match self.policy.dispatch_throttling_on_batch_message_enabled {
            true => 1,
            false => entry.messages,
        };
        self.pace.take(messages, entry.bytes) & self.sub(sub).pace.take(messages, entry.bytes)
    }
}

/// Selects the entries that the consumer in a slot holds, or any consumer for `None`.
pub(super) fn held_by(holder: Option<usize>) -> impl Fn(State) -> bool + Copy {
    move |state| matches!(state, State::Held(slot) if holder.is_none_or(|it| it == slot))
}
