//! The last message of each key, in bounded memory.

use std::collections::BTreeMap;

use pelton_shard::broker::storage::Position;

use super::updates::Digest;

/// An entry, and the index of a message in it.
pub(super) type MessageId = (Position, u32);

/// Covers the keys of one pass: as many of the lowest digests from `first` on as fit.
pub(super) struct KeyTable {
    latest: BTreeMap<Digest, MessageId>,
    capacity: usize,
    first: Digest,
    /// The lowest digest that did not fit.
    end: Option<Digest>,
}

impl KeyTable {
    pub(super) fn new(capacity: usize) -> KeyTable {
        KeyTable {
            latest: BTreeMap::new(),
            capacity,
            first: 0,
            end: None,
        }
    }

    /// Messages must be recorded in order.
    pub(super) fn record(&mut self, key: Digest, id: MessageId) {
        if key < self.first || self.end.is_some_and(|end| key >= end) {
            return;
        }
        self.latest.insert(key, id);
        if self.latest.len() > self.capacity {
            self.end = self.latest.pop_last().map(|(key, _)| key);
        }
    }

    /// Returns `None` for the keys of other passes.
    pub(super) fn latest(&self, key: Digest) -> Option<MessageId> {
        self.latest.get(&key).copied()
    }

    /// Returns an empty table for the keys that did not fit, if there were any.
    pub(super) fn next_pass(self) -> Option<KeyTable> {
        Some(KeyTable {
            first: self.end?,
            ..KeyTable::new(self.capacity)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_is_in_exactly_one_pass_with_its_last_message() {
        let mut random = fastrand::Rng::with_seed(1);
        let id = |entry| (Position { ledger: 1, entry }, 0);
        let messages = Vec::from_iter((0..2_000).map(|entry| (random.u128(..100), id(entry))));
        let (mut next, mut found, mut passes) = (Some(KeyTable::new(7)), Vec::new(), 0);
        while let Some(mut table) = next {
            for &(key, id) in &messages {
                table.record(key, id);
                assert!(table.latest.len() <= 7);
            }
            found.extend((0..100).filter_map(|key| Some((key, table.latest(key)?))));
            (next, passes) = (table.next_pass(), passes + 1);
        }
        assert_eq!(found, Vec::from_iter(BTreeMap::from_iter(messages)));
        assert_eq!(passes, 15);
    }
}
