//! Per-message ack state of a subscription, and how much of it is durable.

use std::collections::BTreeMap;

use crate::client::AckSet;
use crate::model::RECOVERED_ACK;
use crate::model::attempts::History;

/// Ack state since the last seek.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cursor {
    /// Ack number per entry, or 0 if unacked. Entries past the end are unacked.
    acked: Vec<u64>,
    /// History of partially acked entries: each ack number and the messages it left unacked.
    parts: BTreeMap<usize, Vec<(u64, AckSet)>>,
    /// The stored attempts at entries, stamped with ack numbers.
    pub(crate) attempts: BTreeMap<usize, History>,
    /// Acks up to this number are as durable as the topic.
    pub(crate) promised: u64,
}

/// Returns the ack set of a wholly unacked batch.
pub(crate) fn full_ack_set(messages: u32) -> AckSet {
    let word = |at: u32| match messages - 64 * at {
        64.. => u64::MAX,
        bits => (1 << bits) - 1,
    };
    (0..messages.div_ceil(64)).map(word).collect()
}

/// Intersects two ack sets. Missing words count as zero.
pub(crate) fn intersect(a: &[u64], b: &[u64]) -> AckSet {
    let word = |at: usize| a[at] & b.get(at).copied().unwrap_or(0);
    (0..a.len()).map(word).collect()
}

pub(crate) fn count(still: &[u64]) -> u32 {
    still.iter().map(|word| word.count_ones()).sum()
}

impl Cursor {
    pub(crate) fn promised(promised: u64) -> Cursor {
        Cursor {
            promised,
            ..Cursor::default()
        }
    }

    pub(crate) fn is_acked(&self, index: usize) -> bool {
        self.ack_of(index) != 0
    }

    pub(crate) fn ack_of(&self, index: usize) -> u64 {
        self.acked.get(index).copied().unwrap_or(0)
    }

    pub(crate) fn is_promised(&self, index: usize) -> bool {
        self.is_acked(index) && self.acked[index] <= self.promised
    }

    pub(crate) fn set_acked(&mut self, index: usize, ack: u64) {
        if self.acked.len() <= index {
            self.acked.resize(index + 1, 0);
        }
        self.acked[index] = ack;
    }

    /// Returns the ack set of a partially acked entry.
    pub(crate) fn part(&self, index: usize) -> Option<&AckSet> {
        let part = self.parts.get(&index).filter(|_| !self.is_acked(index))?;
        part.last().map(|(_, still)| still)
    }

    pub(crate) fn set_part(&mut self, index: usize, ack: u64, still: AckSet) {
        self.parts.entry(index).or_default().push((ack, still));
    }

    /// Returns the largest ack set allowed after a crash. `keeps` is true if the crash preserves
    /// confirmed acks.
    pub(crate) fn promised_part(&self, index: usize, keeps: bool) -> Option<&AckSet> {
        let through = if keeps { self.promised } else { RECOVERED_ACK };
        let mut acks = self.parts.get(&index)?.iter().rev();
        acks.find(|&&(ack, _)| ack <= through)
            .map(|(_, still)| still)
    }

    /// Returns the number of unacked messages in an entry.
    pub(crate) fn left(&self, index: usize, messages: u32) -> u32 {
        match self.part(index) {
            _ if self.is_acked(index) => 0,
            Some(still) => count(still),
            None => messages,
        }
    }

    pub(crate) fn lowest_unacked(&self, entries: usize) -> usize {
        (0..entries)
            .find(|&at| !self.is_acked(at))
            .unwrap_or(entries)
    }
}
