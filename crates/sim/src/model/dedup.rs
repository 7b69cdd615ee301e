//! Model of deduplication by producer name and sequence id.

use std::collections::BTreeMap;

use pelton_broker::{Numbered, Outcome};

use crate::check::{Check, ensure};
use crate::client::names;
use crate::model::{Entry, Incarnation, PublishState};

/// Derives an entry's sequence ids from `seed`, usually continuing after `highest`.
pub(crate) fn numbered(highest: Option<u64>, seed: u64) -> Option<Numbered> {
    let next = highest.map_or(0, |highest| highest + 1);
    let first = match seed % 16 {
        0 => return None,
        1 | 2 => next.saturating_sub(1),
        3 => next.saturating_sub(4),
        4 => next + 7,
        _ => next,
    };
    let last = first + seed / 16 % 3;
    Some(Numbered::new(first, last))
}

/// What deduplication must make of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Novelty {
    /// None of its messages is stored.
    New,
    Duplicate,
    /// Only some are, so it must be refused. The ids above all stored ones then count as refused.
    Mixed(Option<Numbered>),
}

/// Compares `ids` with the highest stored id. `was_refused` tells the ids that were refused and not
/// stored since.
pub(crate) fn novelty(
    ids: Numbered,
    highest: Option<u64>,
    was_refused: impl Fn(u64) -> bool,
) -> Novelty {
    let is_stored = |id: &u64| Some(*id) <= highest && !was_refused(*id);
    let stored = (ids.first..=ids.last).filter(is_stored).count() as u64;
    match highest.filter(|_| stored > 0) {
        None => Novelty::New,
        Some(_) if stored > ids.last - ids.first => Novelty::Duplicate,
        Some(it) => Novelty::Mixed((ids.last > it).then(|| Numbered::new(it + 1, ids.last))),
    }
}

impl Entry {
    fn sequence_of(&self, name: &str) -> Option<u64> {
        let (of, sequence) = self.numbered.as_ref()?;
        (of == name).then_some(*sequence)
    }
}

impl Incarnation {
    /// Returns the highest accepted sequence id of a producer name.
    pub(crate) fn highest(&self, name: &str) -> Option<u64> {
        let of_entries = self
            .entries
            .iter()
            .filter_map(|entry| entry.sequence_of(name));
        of_entries.max().max(self.sequences.get(name).copied())
    }

    pub(crate) fn novelty(&self, name: &str, numbers: Numbered) -> Novelty {
        let was_refused = |it| self.refused.get(&(name.to_owned(), it)) == Some(&true);
        novelty(numbers, self.highest(name), was_refused)
    }

    /// Records the outcome of an entry that was no duplicate.
    pub(crate) fn set_refused(&mut self, name: &str, numbers: Numbered, refused: bool) {
        let sequences = numbers.first..=numbers.last;
        self.refused
            .extend(sequences.map(|it| ((name.to_owned(), it), refused)));
    }

    /// Checks that a duplicate is confirmed only once the original is durable.
    pub(crate) fn check_repeated(&self, name: &str, highest: u64, outcome: Outcome) -> Check {
        let stored = matches!(outcome, Outcome::Stored(_) | Outcome::Unstored);
        ensure("deduplication", !stored, || {
            format!("{name} {highest}: {outcome:?}")
        })?;
        let of = |entry: &&Entry| entry.sequence_of(name) == Some(highest);
        let known = self.entries.iter().find(of).map(|entry| entry.fate);
        let durable = matches!(
            known,
            None | Some(PublishState::Stored | PublishState::Found)
        );
        ensure(
            "duplicate durability",
            durable || outcome != Outcome::Duplicate,
            || format!("{name} {highest}: {known:?} when a duplicate was receipted"),
        )
    }

    /// Checks the recovered sequence ids. `keeps` is true if receipted entries had to survive.
    pub(crate) fn check_found(
        &self,
        found: &BTreeMap<String, u64>,
        present: &[usize],
        keeps: bool,
    ) -> Check {
        for name in names() {
            let stored = |(at, entry): (usize, &Entry)| {
                let promised = entry.fate == PublishState::Found
                    || entry.fate == PublishState::Stored && keeps;
                let there = promised || present.binary_search(&at).is_ok();
                entry.sequence_of(&name).filter(|_| there)
            };
            let least = self.entries.iter().enumerate().filter_map(stored).max();
            let least = least.max(self.sequences.get(&name).copied());
            let (found, most) = (found.get(&name).copied(), self.highest(&name));
            ensure(
                "recovered sequence id",
                least <= found && found <= most,
                || format!("{name}: found {found:?}, must be {least:?} to {most:?}"),
            )?;
        }
        Ok(())
    }
}
