//! A job's record of a message, and the removals that follow from it.

use pelton_shard::broker::AckSet;
use pelton_shard::broker::storage::Position;

use super::updates::Digest;

pub(super) const RECORD_BYTES: usize = 48;

/// A message with a key, or one of its chunks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) key: Digest,
    /// Counts the messages in the order of the topic. The chunks of one have the same number.
    pub(super) serial: u64,
    pub(super) position: Position,
    /// Its place in its entry.
    pub(super) index: u32,
    /// The size of that entry.
    pub(super) messages: u32,
    pub(super) is_tombstone: bool,
}

impl Record {
    /// Sorts by key, and the last message of each first.
    pub(super) fn by_key(&self) -> (u128, u64) {
        (self.key, !self.serial)
    }

    pub(super) fn by_serial(&self) -> (u128, u64) {
        (0, self.serial)
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let Position { ledger, entry } = self.position;
        let place = u64::from(self.messages) << 32 | u64::from(self.index);
        let serial = self.serial << 1 | u64::from(self.is_tombstone);
        for word in [
            (self.key >> 64) as u64,
            self.key as u64,
            serial,
            ledger,
            entry,
            place,
        ] {
            out.extend_from_slice(&word.to_le_bytes());
        }
    }

    pub(super) fn decode(bytes: &[u8; RECORD_BYTES]) -> Record {
        let words = bytes.as_chunks().0;
        let word = |at: usize| u64::from_le_bytes(words[at]);
        Record {
            key: u128::from(word(0)) << 64 | u128::from(word(1)),
            serial: word(2) >> 1,
            is_tombstone: word(2) & 1 == 1,
            position: Position {
                ledger: word(3),
                entry: word(4),
            },
            messages: (word(5) >> 32) as u32,
            index: word(5) as u32,
        }
    }
}

/// Returns the entries of `records`, each with its other messages.
pub(super) fn remainders(records: &[Record]) -> Vec<(Position, Box<[u64]>)> {
    let remainder = |entry: &[Record]| {
        let mut rest = AckSet::full(entry[0].messages);
        for record in entry {
            rest.ack(record.index);
        }
        (entry[0].position, rest.words().into())
    };
    let entries = records.chunk_by(|a, b| a.position == b.position);
    entries.map(remainder).collect()
}
