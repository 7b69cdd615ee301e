//! The highest sequence of each producer, for deduplication.
//!
//! Every entry stores its producer and sequence. A checkpoint covers the blocks before it and
//! recovery scans those after it, so a sequence survives a crash exactly if its entry was stored,
//! even if it has been trimmed since.

use pelton_ordered::OrderedMap;

use crate::topic::TopicState;

/// In a `sequences` section, the pair `(FORGET, producer)` erases that producer's sequence.
pub(crate) const FORGET: u64 = u64::from_le_bytes(*b"\0forget\0");

/// The highest sequences of one topic, by producer id.
#[derive(Debug, Default)]
pub(crate) struct Sequences {
    highest: OrderedMap<u64, Highest>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Highest {
    appended: u64,
    /// The highest sequence in a block. Only this one may be checkpointed.
    stored: Option<u64>,
}

impl Sequences {
    pub(crate) fn is_empty(&self) -> bool {
        self.highest.is_empty()
    }

    /// Returns each producer with its highest sequence.
    pub(crate) fn all(&self) -> impl Iterator<Item = (u64, u64)> {
        let highest = self.highest.iter();
        highest.map(|(&producer, highest)| (producer, highest.appended))
    }

    pub(crate) fn appended(&mut self, producer: u64, sequence: u64) {
        let highest = self.highest.entry(producer).or_default();
        highest.appended = highest.appended.max(sequence);
    }

    /// Applies a pair that was recovered, copied or recorded without an entry.
    pub(crate) fn restore(&mut self, producer: u64, sequence: u64) {
        if producer == FORGET {
            self.highest.remove(&sequence);
            return;
        }
        self.appended(producer, sequence);
        self.stored(producer, sequence);
    }

    pub(super) fn stored(&mut self, producer: u64, sequence: u64) {
        let highest = self.highest.entry(producer).or_default();
        highest.stored = highest.stored.max(Some(sequence));
    }

    pub(crate) fn last(&self, producer: u64) -> Option<u64> {
        Some(self.highest.get(&producer)?.appended)
    }

    /// Returns the producers from `from` on, each with the highest sequence that is in a block.
    pub(crate) fn stored_from(&self, from: u64) -> impl Iterator<Item = (u64, u64)> {
        self.highest
            .range(from..)
            .filter_map(|(&producer, highest)| Some((producer, highest.stored?)))
    }
}

impl TopicState {
    pub(crate) fn sequences_mut(&mut self) -> &mut Sequences {
        &mut self.sequences
    }
}
