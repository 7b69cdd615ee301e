//! Changes producer sequences without an entry.

use crate::entry::{Ticket, TopicSlot};
use crate::log::Log;
use crate::topic::dedup::FORGET;

impl Log {
    /// Returns every producer of a topic with its [`Log::last_sequence`].
    pub fn sequences(&self, slot: TopicSlot) -> impl Iterator<Item = (u64, u64)> {
        let topic = self.topics.get(slot).into_iter();
        topic.flat_map(|it| it.sequences().all())
    }

    /// Raises the sequences of producers, no later than the next entry is stored. On a full disk
    /// that is left to the next checkpoint.
    pub fn raise_sequences(&mut self, slot: TopicSlot, pairs: &[(u64, u64)]) {
        let sequences = self.topics.get_or_default(slot).sequences_mut();
        for &(producer, sequence) in pairs {
            sequences.restore(producer, sequence);
        }
        if self.topics.durability(slot).is_stored()
            && self.can_record()
            && let Some(store) = &mut self.store
        {
            let key = self.topics.key(slot);
            let ticket = store.writer_mut().record_sequences(key, pairs);
            if pairs.iter().any(|it| it.0 == FORGET) {
                self.last_erasure = ticket;
            }
        }
    }

    /// Erases the sequences of producers, whose entries must all be [written](Log::written_end).
    /// Does nothing and returns false if that cannot be recorded: after a restart, an old sequence
    /// would hide new entries.
    pub fn forget_sequences(&mut self, slot: TopicSlot, producers: &[u64]) -> bool {
        if self.topics.durability(slot).is_stored() && !self.can_record() {
            return false;
        }
        let pairs = Vec::from_iter(producers.iter().map(|&it| (FORGET, it)));
        self.raise_sequences(slot, &pairs);
        true
    }

    /// Erases all sequences of a recovered topic if the end of the log is lost, which may have erased
    /// any of them.
    pub fn forget_sequences_if_cut(&mut self, slot: TopicSlot) {
        if self.is_cut {
            let pairs = Vec::from_iter(self.sequences(slot).map(|it| (FORGET, it.0)));
            self.raise_sequences(slot, &pairs);
            self.commit_soon();
        }
    }

    /// Returns the commit after which no crash brings an erased sequence back.
    #[must_use]
    pub fn last_erasure(&self) -> Ticket {
        self.last_erasure
    }

    /// The last pages of a full disk are for the acks that free it.
    pub(super) fn can_record(&self) -> bool {
        self.is_writable() && self.stats().disk_full == 0
    }
}
