//! Ack sets of partly acked entries. A set bit is an unacked message, and missing words are zero.

use crate::format::{Reader, SECTION_HEADER_BYTES, section};
use crate::position::Position;

/// The longest set that is stored. An entry with a longer one is redelivered in full.
pub(crate) const WORDS_MAX: usize = 100_000_usize.div_ceil(64);

/// Bytes of a record without its words.
pub(crate) const PARTIAL_HEAD_BYTES: usize = SECTION_HEADER_BYTES + 40;

/// Intersects two sets for an entry of `messages`, ignoring excess bits. Trailing zero words are
/// removed, so an empty result means fully acked. Returns `None` if the result is too long to
/// store.
pub(crate) fn merged(kept: Option<&[u64]>, given: &[u64], messages: u32) -> Option<Vec<u64>> {
    let in_entry = messages.div_ceil(64) as usize;
    let mut words = given[..given.len().min(in_entry)].to_vec();
    if words.len() == in_entry
        && let Some(last) = words.last_mut()
    {
        *last &= u64::MAX >> (in_entry as u32 * 64 - messages);
    }
    if let Some(kept) = kept {
        words.truncate(kept.len());
        words
            .iter_mut()
            .zip(kept)
            .for_each(|(word, kept)| *word &= kept);
    }
    trim(&mut words);
    (words.len() <= WORDS_MAX).then_some(words)
}

fn trim(words: &mut Vec<u64>) {
    while words.last() == Some(&0) {
        words.pop();
    }
}

/// A stored part of a set. Records only ever clear bits, so the fragments of an incomplete
/// checkpoint are harmless.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fragment<'a> {
    pub(crate) topic: u64,
    pub(crate) sub: u64,
    pub(crate) at: Position,
    /// Index of its first word in the set.
    first: usize,
    /// Length of the whole set in words.
    total: usize,
    /// Little endian.
    words: &'a [u8],
}

/// Decodes a record. Returns `None` if it is malformed.
pub(crate) fn decode_fragment(payload: &[u8]) -> Option<Fragment<'_>> {
    let mut r = Reader::new(payload);
    let (topic, sub) = (r.u64()?, r.u64()?);
    let at = r.position()?;
    let (first, total) = (r.u32()? as usize, r.u32()? as usize);
    let words = r.rest.len() / 8;
    let good =
        r.rest.len().is_multiple_of(8) && words > 0 && total <= WORDS_MAX && first + words <= total;
    good.then_some(Fragment {
        topic,
        sub,
        at,
        first,
        total,
        words: r.rest,
    })
}

/// Appends a record of at most `room` bytes with the words from `first` on. Returns the number of
/// words written.
pub(crate) fn push_fragment(
    out: &mut Vec<u8>,
    (topic, sub): (u64, u64),
    at: Position,
    set: &[u64],
    first: usize,
    room: usize,
) -> usize {
    let count = (room.saturating_sub(PARTIAL_HEAD_BYTES) / 8).min(set.len() - first);
    if count == 0 {
        return 0;
    }
    let payload = PARTIAL_HEAD_BYTES - SECTION_HEADER_BYTES + count * 8;
    out.extend_from_slice(&section::PARTIAL.to_le_bytes());
    out.extend_from_slice(&(payload as u32).to_le_bytes());
    for word in [topic, sub, at.ledger, at.entry] {
        out.extend_from_slice(&word.to_le_bytes());
    }
    out.extend_from_slice(&(first as u32).to_le_bytes());
    out.extend_from_slice(&(set.len() as u32).to_le_bytes());
    for word in &set[first..first + count] {
        out.extend_from_slice(&word.to_le_bytes());
    }
    count
}

/// A set that recovery assembles from fragments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RecoveredSet {
    words: Vec<u64>,
    total: usize,
}

impl RecoveredSet {
    pub(crate) fn new(fragment: &Fragment<'_>) -> RecoveredSet {
        let total = fragment.total;
        let words = Vec::new();
        RecoveredSet { words, total }
    }

    pub(crate) fn merge(&mut self, fragment: &Fragment<'_>) {
        self.total = self.total.min(fragment.total);
        let words = (fragment.words.as_chunks().0.iter()).map(|word| u64::from_le_bytes(*word));
        for (at, word) in (fragment.first..).zip(words) {
            if at < self.words.len() {
                self.words[at] &= word;
            } else if at == self.words.len() {
                self.words.push(word);
            }
            // Otherwise earlier words are missing, and the set stays incomplete.
        }
        self.words.truncate(self.total);
    }

    /// Returns whether the set is complete and empty.
    pub(crate) fn is_acked(&self) -> bool {
        self.is_complete() && self.words.iter().all(|&word| word == 0)
    }

    fn is_complete(&self) -> bool {
        self.words.len() == self.total
    }

    /// Returns the set for an entry of `messages`, if it is complete.
    pub(crate) fn finished(&self, messages: u32) -> Option<Vec<u64>> {
        if self.is_complete() {
            merged(None, &self.words, messages)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn ack_set_words_are_intersected() {
        let first = merged(None, &[u64::MAX], 130).unwrap();
        let left = merged(Some(&first), &[u64::MAX - 1, u64::MAX, 3], 130).unwrap();
        assert_eq!(left, [u64::MAX - 1], "indexes 1 to 63 of 130");
        assert_eq!(
            merged(None, &[i64::MAX as u64], 64).unwrap(),
            [u64::MAX >> 1]
        );
        assert_eq!(merged(None, &[u64::MAX], 64).unwrap(), [u64::MAX]);
        assert_eq!(merged(None, &[0xFE0, 7, 7, 7], 12).unwrap(), [0xFE0]);
        assert_eq!(
            merged(None, &[!0xFFF, 7], 12).unwrap(),
            [0; 0],
            "extra bits do not count"
        );
        assert_eq!(merged(None, &[0, 0], 130).unwrap(), [0; 0]);
        assert_eq!(merged(None, &[], 1).unwrap(), [0; 0]);
        let longest = vec![u64::MAX; WORDS_MAX];
        assert_eq!(
            merged(None, &longest, 100_000).map(|words| words.len()),
            Some(WORDS_MAX)
        );
        assert_eq!(merged(None, &vec![1; WORDS_MAX + 1], u32::MAX), None);
    }

    proptest! {
        #[test]
        fn fragments_of_any_size_reassemble_even_when_repeated(
            set in prop::collection::vec(any::<u64>(), 1..50),
            rooms in prop::collection::vec(0..200usize, 1..30),
            repeats in 1..3,
        ) {
            let (mut set, at) = (set, Position { ledger: 3, entry: 4 });
            set.push(1);
            let mut recovered: Option<RecoveredSet> = None;
            for _ in 0..repeats {
                let (mut first, mut rooms) = (0, rooms.iter().cycle());
                while first < set.len() {
                    let room = *rooms.next().unwrap() + PARTIAL_HEAD_BYTES + 8;
                    let mut out = Vec::new();
                    let count = push_fragment(&mut out, (1, 2), at, &set, first, room);
                    prop_assert!(count > 0 && out.len() <= room);
                    let fragment = decode_fragment(&out[SECTION_HEADER_BYTES..]).unwrap();
                    prop_assert_eq!((fragment.topic, fragment.sub, fragment.at, fragment.first), (1, 2, at, first));
                    recovered.get_or_insert_with(|| RecoveredSet::new(&fragment)).merge(&fragment);
                    first += count;
                }
            }
            let messages = set.len() as u32 * 64;
            prop_assert_eq!(recovered.unwrap().finished(messages), Some(set));
        }

        #[test]
        fn any_payload_is_read_without_a_panic(payload in prop::collection::vec(any::<u8>(), 0..100)) {
            let mut payload = payload;
            if payload.len() > 40 {
                payload[32..40].copy_from_slice(&[1, 0, 0, 0, 9, 0, 0, 0]);
            }
            if let Some(fragment) = decode_fragment(&payload) {
                let mut recovered = RecoveredSet::new(&fragment);
                recovered.merge(&fragment);
                prop_assert_eq!(recovered.finished(64), None);
            }
        }
    }
}
