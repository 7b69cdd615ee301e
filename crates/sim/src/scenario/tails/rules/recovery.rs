//! What a durable topic must have after a restart.
//!
//! An entry is *promised* once it has a receipt or was delivered, and so are all before it. Recovery must find those
//! that some subscription needs, and may lose others only from the end. The next process numbers the entries
//! anew, so it gets a new model.

use std::collections::BTreeMap;

use pelton_broker::Reply;
use pelton_broker::storage::Position;

use super::{Entry, Model, State, Sub};
use crate::check::{Violation, ensure, violation};
use crate::driver::Found;
use crate::model::recovery::is_acked;

/// What recovery has found.
#[derive(Debug)]
pub(in super::super) struct Survivors<'a> {
    pub(in super::super) found: &'a Found,
    /// The highest sequence id of each producer name.
    pub(in super::super) sequences: &'a [(&'static str, Option<u64>)],
    /// Whether the topic's durability covers the way in which the process has ended.
    pub(in super::super) keeps_receipts: bool,
}

impl Survivors<'_> {
    /// Returns the new ordinal and the position of each entry.
    fn entries(&self) -> impl Iterator<Item = (usize, Position)> {
        (self.found.ordinals.iter().copied()).zip(self.found.positions.iter().copied())
    }
}

/// The number of a subscription, and the ordinal of an entry that it has acked.
pub(in super::super) type Ack = (usize, usize);

impl Model {
    /// Promises an entry.
    pub(in super::super) fn note_stored(&mut self, ordinal: usize) {
        self.stored_end = self.stored_end.max(ordinal + 1);
    }

    /// Returns the acks so far, without the entries that precede the start of their subscription.
    pub(in super::super) fn acks(&self) -> Vec<Ack> {
        let mut acks = Vec::new();
        for (at, sub) in self.subs.iter().enumerate() {
            let states = (sub.iter()).flat_map(|it| it.states.iter().enumerate().skip(it.first));
            acks.extend(
                states
                    .filter(|it| *it.1 == State::Acked)
                    .map(|it| (at, it.0)),
            );
        }
        acks
    }

    /// Promises acks.
    pub(in super::super) fn note_acks_stored(&mut self, acks: Vec<Ack>) {
        for (sub, ordinal) in acks {
            self.sub(sub).stored_acks.insert(ordinal);
        }
    }

    /// Checks what has survived, and returns the model of the next process.
    pub(in super::super) fn recover(&self, survivors: &Survivors<'_>) -> Result<Model, Violation> {
        let (found, policy) = (survivors.found, self.policy.clone());
        let present = self.place(&found.positions)?;
        let kept = self.check_entries(&present, survivors.keeps_receipts)?;
        let mut next = Model {
            now: self.now,
            life: self.life + 1,
            stored_end: found.end,
            recovered_end: found.end,
            // The ordinals without an entry remain holes.
            entries: vec![Entry::default(); found.end],
            holes: (0..found.end).collect(),
            sequences: self.recover_sequences(survivors.sequences, kept)?,
            ..Model::default()
        };
        for (&old, (ordinal, position)) in present.iter().zip(survivors.entries()) {
            let entry = self.entries[old];
            if next.position(ordinal) != Some(position) {
                next.ledgers.insert(ordinal, Some(position));
            }
            next.message_ids.extend(entry.id.map(|id| (id, ordinal)));
            next.holes.remove(&ordinal);
            next.entries[ordinal] = Entry {
                sent_as: entry.sent_as.or(Some(old)),
                ..entry
            };
        }
        next.end_ledger();
        for (at, sub) in self.subs.iter().enumerate() {
            let name = at.to_string();
            let record = (found.record.subscriptions.iter()).find(|it| it.name == name);
            let is_same = record.map(|it| it.paused) == sub.as_ref().map(|it| it.is_paused);
            ensure("subscription", is_same, || format!("{name} is {record:?}"))?;
            if let Some((sub, record)) = sub.as_ref().zip(record) {
                next.subs[at] = Some(self.recover_sub(sub, record.key, &present, survivors)?);
            }
        }
        let stored = found.record.policy.clone().unwrap_or_default();
        ensure("policy", stored == policy, || format!("found {stored:?}"))?;
        next.set_policy(policy);
        Ok(next)
    }

    /// Returns the ordinals of the entries at these positions.
    fn place(&self, positions: &[Position]) -> Result<Vec<usize>, Violation> {
        let known = (0..self.entries.len())
            .filter(|it| !self.holes.contains(it))
            .filter_map(|it| Some((self.position(it)?, it)));
        let known = BTreeMap::from_iter(known);
        let ordinal = |at| known.get(at).copied();
        (positions.iter())
            .map(|at| ordinal(at).ok_or_else(|| violation("phantom", format!("found {at:?}"))))
            .collect()
    }

    /// Returns the end of the entries that have certainly survived, and the first that certainly has not. Those in
    /// between were consumed, and may have been trimmed.
    fn check_entries(&self, present: &[usize], keeps: bool) -> Result<[usize; 2], Violation> {
        let promised_end = if keeps {
            self.stored_end
        } else {
            self.recovered_end
        };
        let kept_end = promised_end.max(present.last().map_or(0, |last| last + 1));
        let is_lost = |ordinal: &usize| {
            let is_needed = |sub: &Sub| self.is_live(sub.states[*ordinal], *ordinal);
            present.binary_search(ordinal).is_err() && self.subs.iter().flatten().any(is_needed)
        };
        let lost = (0..self.entries.len()).find(is_lost);
        let lost = lost.unwrap_or(self.entries.len());
        ensure("lost", lost >= kept_end, || {
            format!("entry {lost}, although those before {kept_end} are stored")
        })?;
        Ok([kept_end, lost])
    }

    fn recover_sub(
        &self,
        old: &Sub,
        key: u64,
        present: &[usize],
        survivors: &Survivors<'_>,
    ) -> Result<Sub, Violation> {
        let found = survivors.found;
        let cursor = found.cursors.iter().find(|it| it.0 == key);
        let mut sub = Sub::new(old.kind, found.end);
        sub.states.fill(State::Acked);
        sub.is_paused = old.is_paused;
        for (&before, (ordinal, position)) in present.iter().zip(survivors.entries()) {
            let state = old.states[before];
            let what = || format!("entry {before} at {position:?}, which was {state:?}");
            if cursor.is_some_and(|it| is_acked(&it.1, position)) {
                ensure("never acked", !self.is_live(state, before), what)?;
                sub.stored_acks.insert(ordinal);
            } else {
                // The model also counts an expired entry as acked.
                let is_promised = survivors.keeps_receipts && old.stored_acks.contains(&before);
                ensure(
                    "ack lost",
                    !is_promised || !self.is_live(State::Unread, before),
                    what,
                )?;
                sub.states[ordinal] = State::Unread;
            }
        }
        Ok(sub)
    }

    /// Takes the statistics of a topic that has just been recovered as the start of its counts.
    pub(in super::super) fn start_counting(&mut self, reply: &Reply) {
        if let Reply::TopicStats { stats, .. } = reply {
            self.counted_before = [stats.messages, stats.published_bytes];
        }
    }
}
