//! Detects resent chunks, across restarts and topic moves.
//!
//! After a reconnect a client resends every chunk that has no receipt. Some consumers discard a
//! message in which a chunk repeats, so resends are dropped even when deduplication is off.
//!
//! The log keeps the highest sequence of each producer number, atomically with the entries. A chunk
//! is therefore stored under a number derived from its producer's, with a [`Progress`] as its
//! sequence. Each producer has two such records, so that resending a complete message does not
//! overwrite the progress of the incomplete one behind it.

use super::{Chunk, fnv1a};

const SERIAL_BITS: u32 = 10;
const NAME_BITS: u32 = 20;
const DIGEST_BITS: u32 = 20;
const ID_BITS: u32 = 13;
const SERIAL_MAX: u64 = (1 << SERIAL_BITS) - 1;

/// Bytes of a first chunk that are hashed. A Pulsar entry starts with a checksum of all of it,
/// including its publish time.
const DIGEST_INPUT_BYTES: usize = 256;

/// How much of a chunked message is stored. The encoded value grows with every chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Progress {
    /// Counts the producer's chunked messages. At its maximum a new pair of records starts.
    serial: u64,
    /// Hash of the first chunk: a restarted producer may reuse a message's name for other content.
    digest: u64,
    /// Hash of the message's name.
    name: u64,
    /// The last stored chunk. Messages with more chunks than it can count are not tracked.
    id: u64,
    is_complete: bool,
}

impl Progress {
    fn encode(self) -> u64 {
        let message = (self.serial << DIGEST_BITS | self.digest) << NAME_BITS | self.name;
        (message << ID_BITS | self.id) << 1 | u64::from(self.is_complete)
    }

    fn decode(mut value: u64) -> Progress {
        let mut take = |bits: u32| {
            let field = value % (1 << bits);
            value >>= bits;
            field
        };
        Progress {
            is_complete: take(1) == 1,
            id: take(ID_BITS),
            name: take(NAME_BITS),
            digest: take(DIGEST_BITS),
            serial: take(SERIAL_BITS),
        }
    }
}

/// The action for a published chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChunkAction {
    /// It is already stored.
    Duplicate,
    /// Store it as a numbered entry with this producer number and sequence.
    Track { producer: u64, sequence: u64 },
    /// Store it as it is: it does not continue a known message.
    Store,
}

/// The progress of a producer's last two chunked messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecentChunks {
    producer: u64,
    /// The pair of records in use.
    pair: u64,
    /// Encoded; 0 if unused.
    records: [u64; 2],
}

impl RecentChunks {
    /// `last_sequence` looks up a producer number in the topic's log.
    pub(crate) fn load(producer: u64, last_sequence: impl Fn(u64) -> Option<u64>) -> RecentChunks {
        let read = |pair, side| last_sequence(record_key(producer, pair, side));
        // Pairs are used without gaps, so a binary search finds the last.
        let pair = (0..u32::BITS).rev().fold(0, |pair, bit| {
            let higher = pair | 1 << bit;
            read(higher, 0).map_or(pair, |_| higher)
        });
        let records = [0, 1].map(|side| read(pair, side).unwrap_or(0));
        RecentChunks {
            producer,
            pair,
            records,
        }
    }

    /// Returns the producer numbers of all records that the producer has used.
    pub(crate) fn keys(self) -> impl Iterator<Item = u64> {
        let pairs = 0..self.pair + u64::from(self.records != [0; 2]);
        pairs.flat_map(move |pair| [0, 1].map(|side| record_key(self.producer, pair, side)))
    }

    /// Whether `chunk` has the name of one of these messages.
    #[must_use]
    pub fn contains(&self, chunk: Chunk) -> bool {
        self.find(chunk).is_some()
    }

    /// Whether `chunk` starts a message under the name of an incomplete one with other content.
    #[must_use]
    pub fn conflicts(&self, chunk: Chunk, body: &[u8]) -> bool {
        let found = self.find(chunk).filter(|_| chunk.id == 0);
        found.is_some_and(|(_, it)| !it.is_complete && it.digest != digest_of(body))
    }

    pub(crate) fn classify(&self, chunk: Chunk, body: &[u8]) -> ChunkAction {
        let (id, count) = (u64::from(chunk.id), u64::from(chunk.count.get()));
        let track = |(pair, side, serial), digest| {
            let progress = Progress {
                serial,
                digest,
                name: name_of(chunk),
                id,
                is_complete: id + 1 == count,
            };
            ChunkAction::Track {
                producer: record_key(self.producer, pair, side),
                sequence: progress.encode(),
            }
        };
        match (id, self.find(chunk)) {
            _ if count > 1 << ID_BITS => ChunkAction::Store,
            // Whether a complete message is stored twice is up to the topic's deduplication policy.
            (0, Some((_, it))) if !it.is_complete && it.digest == digest_of(body) => {
                ChunkAction::Duplicate
            }
            (0, _) => track(self.next_record(), digest_of(body)),
            (_, Some((_, it))) if id <= it.id => ChunkAction::Duplicate,
            (_, Some((side, it))) if id == it.id + 1 => {
                track((self.pair, side, it.serial), it.digest)
            }
            _ => ChunkAction::Store,
        }
    }

    /// The records in use and their sides, the older first.
    fn used(&self) -> impl Iterator<Item = (usize, Progress)> {
        let older = usize::from(self.records[1] < self.records[0]);
        let sides = [older, 1 - older].into_iter();
        sides
            .map(|side| (side, Progress::decode(self.records[side])))
            .filter(|(_, it)| it.serial > 0)
    }

    fn find(&self, chunk: Chunk) -> Option<(usize, Progress)> {
        self.used()
            .filter(|(_, it)| it.name == name_of(chunk))
            .last()
    }

    /// Pair, side and serial for a new message. It replaces a complete message if there is one.
    fn next_record(&self) -> (u64, usize, u64) {
        let serial = self.used().last().map_or(0, |(_, it)| it.serial);
        if serial == SERIAL_MAX {
            return (self.pair + 1, 0, 1);
        }
        let unused = self.records.iter().position(|&record| record == 0);
        let replaced = self.used().min_by_key(|(_, it)| !it.is_complete);
        let side = unused.or(replaced.map(|(side, _)| side));
        (self.pair, side.unwrap_or(0), serial + 1)
    }
}

fn name_of(chunk: Chunk) -> u64 {
    chunk.message % (1 << NAME_BITS)
}

fn digest_of(body: &[u8]) -> u64 {
    fnv1a(&body[..body.len().min(DIGEST_INPUT_BYTES)]) % (1 << DIGEST_BITS)
}

fn record_key(producer: u64, pair: u64, side: usize) -> u64 {
    fnv1a(
        [producer, pair, side as u64]
            .map(u64::to_le_bytes)
            .as_flattened(),
    )
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::num::NonZeroU32;

    use super::*;

    /// Returns whether a chunk of a three-chunk message is stored.
    fn publish(log: &mut BTreeMap<u64, u64>, message: u64, id: u32, body: &[u8]) -> bool {
        let count = NonZeroU32::new(3).unwrap();
        let chunk = Chunk { message, id, count };
        let action = RecentChunks::load(1, |key| log.get(&key).copied()).classify(chunk, body);
        if let ChunkAction::Track { producer, sequence } = action {
            assert!(log.insert(producer, sequence) < Some(sequence));
        }
        action != ChunkAction::Duplicate
    }

    #[test]
    fn a_reused_name_with_other_content_starts_a_new_message() {
        let log = &mut BTreeMap::new();
        assert!((0..2).all(|id| publish(log, 7, id, b"old")));
        assert!((0..3).all(|id| publish(log, 7, id, b"new")));
    }

    #[test]
    fn resending_complete_messages_keeps_the_progress_of_the_next() {
        let log = &mut BTreeMap::new();
        for is_resend in [false, true] {
            for message in 0..5 {
                assert!((0..3).all(|id| publish(log, message, id, b"")));
            }
            assert!((0..2).all(|id| publish(log, 5, id, b"") != is_resend));
        }
        assert!(publish(log, 5, 2, b"") && !publish(log, 5, 2, b""));
    }

    #[test]
    fn tracking_continues_when_the_serial_runs_out() {
        let log = &mut BTreeMap::new();
        for message in 0..2 * SERIAL_MAX + 2 {
            for id in 0..3 {
                assert!(publish(log, message, id, b"") && !publish(log, message, id, b""));
            }
        }
        assert_eq!(log.len(), 6);
    }
}
