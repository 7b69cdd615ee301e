//! The model of one memory topic. It does not know whether an entry took the tail or a ring.

use std::collections::BTreeMap;

use pelton_broker::storage::Position;
use pelton_broker::{Policy, SubscriptionKind, TopicStats};

use crate::check::{Check, ensure};
use crate::driver::Delivery;

/// More than a topic has leases.
pub(super) const SUBS: usize = 6;

/// The state of an entry in a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Unread,
    /// Delivered to the consumer in this slot.
    Held(usize),
    Returned,
    Acked,
}

#[derive(Debug)]
pub(super) struct Sub {
    pub(super) kind: SubscriptionKind,
    pub(super) states: Vec<State>,
    pub(super) is_paused: bool,
}

impl Sub {
    /// Returns the first entry that is not acked, which therefore still exists.
    pub(super) fn floor(&self) -> usize {
        let acked = self.states.iter().take_while(|&&it| it == State::Acked);
        acked.count()
    }

    pub(super) fn start_at(&mut self, first: usize) {
        self.states[..first].fill(State::Acked);
        self.states[first..].fill(State::Unread);
    }

    pub(super) fn return_all(&mut self, slot: usize) {
        let held = (self.states.iter_mut()).filter(|it| **it == State::Held(slot));
        held.for_each(|it| *it = State::Returned);
    }
}

#[derive(Debug, Default)]
pub(super) struct Model {
    /// The messages and bytes of each entry, by ordinal.
    pub(super) entries: Vec<(u32, usize)>,
    /// The ordinal and the position of the first entry of each ledger.
    ledgers: BTreeMap<usize, Option<Position>>,
    pub(super) subs: [Option<Sub>; SUBS],
    pub(super) policy: Policy,
    /// A subscription keeps the passes for rate limits after its limits are lifted.
    pub(super) was_rate_limited: bool,
    pub(super) is_terminated: bool,
}

/// Returns the body of an entry, which differs from that of its neighbours in every word.
pub(super) fn body(ordinal: usize, bytes: usize) -> Vec<u8> {
    let mut body = (ordinal as u32).to_le_bytes().repeat(bytes.div_ceil(4));
    body.truncate(bytes);
    body
}

impl Model {
    pub(super) fn sub(&mut self, sub: usize) -> &mut Sub {
        self.subs[sub].as_mut().expect("it has a consumer")
    }

    pub(super) fn append(&mut self, messages: u32, bytes: usize) {
        self.entries.push((messages, bytes));
        (self.subs.iter_mut().flatten()).for_each(|it| it.states.push(State::Unread));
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

    pub(super) fn is_rate_limited(&self) -> bool {
        self.policy.dispatch_rate.messages > 0
            || self.policy.subscription_dispatch_rate.messages > 0
    }

    /// Returns whether every publish has to be checked by the shard.
    pub(super) fn forbids_appends(&self) -> bool {
        self.is_terminated || self.policy.deduplication_enabled
    }

    fn messages(&self, sub: &Sub, counts: impl Fn(State) -> bool) -> u64 {
        let entries = sub.states.iter().zip(&self.entries);
        let counted = entries.filter(|(state, _)| counts(**state));
        counted.map(|(_, entry)| u64::from(entry.0)).sum()
    }

    /// Returns the unacked messages of a consumer and of its subscription, each with its limit.
    fn caps(&self, sub: &Sub, slot: usize) -> [(u64, u64); 2] {
        let limit = |limit| match limit == 0 || sub.kind.is_single() {
            true => u64::MAX,
            false => limit,
        };
        let own = self.messages(sub, |it| it == State::Held(slot));
        let all = self.messages(sub, |it| matches!(it, State::Held(_)));
        let policy = &self.policy;
        [
            (own, limit(policy.max_unacked_messages_per_consumer)),
            (all, limit(policy.max_unacked_messages_per_subscription)),
        ]
    }

    /// Returns whether entries wait that no limit can be keeping from the consumer in `slot`.
    pub(super) fn owes(&self, sub: usize, slot: usize) -> bool {
        let sub = self.subs[sub].as_ref().expect("it has a consumer");
        let waits = |it: &State| matches!(it, State::Unread | State::Returned);
        sub.states.iter().any(waits)
            && !sub.is_paused
            && !self.is_rate_limited()
            && (self.caps(sub, slot).iter()).all(|(unacked, limit)| *unacked <= limit / 2)
    }

    /// Checks a run from a pass or a lease, for a consumer that had `permits` before it.
    pub(super) fn deliver(&mut self, sub: usize, run: &Delivery, permits: i64) -> Check {
        let (slot, first) = (run.consumer.slot as usize, run.first_ordinal as usize);
        let what = || format!("{} entries from {first} to {slot}", run.entries.len());
        let mut sum = 0;
        for (ordinal, entry) in (first..).zip(&run.entries) {
            self.check_position(ordinal, entry.position)?;
            let is_same = self.entries.get(ordinal).is_some_and(|&(messages, bytes)| {
                entry.messages == messages && entry.body == body(ordinal, bytes)
            });
            ensure("entries unchanged", is_same, what)?;
            sum += entry.messages;
        }
        ensure("message count", sum == run.messages, what)?;
        // Only the last entry may exceed a limit.
        let before_last = sum - run.entries.last().map_or(0, |it| it.messages);
        ensure("permits", i64::from(before_last) < permits, what)?;
        let state = self.subs[sub].as_ref().expect("it has a consumer");
        let fits = |(unacked, limit): (u64, u64)| unacked + u64::from(before_last) < limit;
        let is_within = self.caps(state, slot).into_iter().all(fits);
        ensure("unacked limit", is_within, what)?;
        let state = self.sub(sub);
        ensure("paused", !state.is_paused, what)?;
        let is_next = (state.states[..first].iter()).all(|it| match it {
            State::Unread | State::Returned => false,
            State::Held(_) | State::Acked => true,
        });
        ensure("delivered in order", is_next, what)?;
        for state in &mut state.states[first..][..run.entries.len()] {
            let before = std::mem::replace(state, State::Held(slot));
            let is_due = matches!(before, State::Unread | State::Returned);
            ensure("delivered once", is_due, || {
                format!("{}: one is {before:?}", what())
            })?;
        }
        Ok(())
    }

    /// `permits` returns those of the consumer in a slot.
    pub(super) fn check_stats(&self, stats: &TopicStats, permits: impl Fn(usize) -> i64) -> Check {
        let same = |what: &str, found: u64, expected: u64| {
            ensure("statistics", found == expected, || {
                format!("{what} is {found}, not {expected}")
            })
        };
        let messages = self.entries.iter().map(|it| u64::from(it.0)).sum();
        same("messages", stats.messages, messages)?;
        let bytes = self.entries.iter().map(|it| it.1 as u64).sum();
        same("published bytes", stats.published_bytes, bytes)?;
        let subs = self.subs.iter().flatten().count() as u64;
        same("subscriptions", stats.subscriptions.len() as u64, subs)?;
        for (found, sub) in stats.subscriptions.iter().filter_map(|found| {
            Some((
                found,
                self.subs[found.name.parse::<usize>().ok()?].as_ref()?,
            ))
        }) {
            let entries = sub.states.iter().filter(|&&it| it != State::Acked).count();
            same("backlog entries", found.backlog_entries, entries as u64)?;
            let backlog = self.messages(sub, |it| it != State::Acked);
            same("backlog messages", found.backlog_messages, backlog)?;
            for consumer in &found.consumers {
                let slot = consumer.id.slot as usize;
                let [(own, _), (all, _)] = self.caps(sub, slot);
                same("unacked of a consumer", consumer.unacked_messages, own)?;
                same("unacked", found.unacked_messages, all)?;
                let available = consumer.available_permits.cast_unsigned();
                same("permits", available, permits(slot).cast_unsigned())?;
            }
        }
        Ok(())
    }
}
