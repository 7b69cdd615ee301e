//! A set of positions that takes at most a few bits for each.

use pelton_ordered::OrderedMap;

use crate::position::Position;
use crate::topic::bitmap::Bitmap;

/// No ledger is this long. Higher numbers in a damaged record would overflow a bitmap.
const ENTRY_END: u64 = 1 << 63;

/// A set of positions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Positions {
    /// None is empty.
    ledgers: OrderedMap<u64, Bitmap>,
}

impl Positions {
    /// Returns whether a position is a member.
    #[must_use]
    pub fn contains(&self, at: Position) -> bool {
        self.ledgers
            .get(&at.ledger)
            .is_some_and(|it| it.contains(at.entry))
    }

    /// Returns the members as ranges that do not touch, each a first position and a count.
    pub fn ranges(&self) -> impl Iterator<Item = (Position, u64)> {
        self.ranges_from(Position::default())
    }

    pub(crate) fn ranges_from(&self, from: Position) -> impl Iterator<Item = (Position, u64)> {
        self.ledgers
            .range(from.ledger..)
            .flat_map(move |(&ledger, entries)| {
                let first = entries.next_run(if ledger == from.ledger { from.entry } else { 0 });
                let runs = std::iter::successors(first, |run| entries.next_run(run.end));
                runs.map(move |run| {
                    (
                        Position {
                            ledger,
                            entry: run.start,
                        },
                        run.end - run.start,
                    )
                })
            })
    }

    pub(crate) fn insert(&mut self, first: Position, count: u64) {
        let entries = first.entry..first.nth(count).entry.min(ENTRY_END);
        if !entries.is_empty() {
            self.ledgers
                .entry(first.ledger)
                .or_default()
                .insert(entries);
        }
    }

    pub(crate) fn remove_through(&mut self, last: Position) {
        self.ledgers = self.ledgers.split_off(&last.ledger);
        if let Some(entries) = self.ledgers.get_mut(&last.ledger) {
            entries.remove(0..last.nth(1).entry);
            if entries.is_empty() {
                self.ledgers.remove(&last.ledger);
            }
        }
    }
}
