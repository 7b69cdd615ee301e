//! Damaged entries: passed over and shown until somebody acks them, or acked by policy (rule D6).

use pelton_storage::{Position, SegmentId};

use crate::Broker;
use crate::broker::SubIndex;
use crate::subscription::Subscription;
use crate::window::State;

impl Subscription {
    #[cold]
    pub(crate) fn mark_damaged(&mut self, ordinal: u64, now_ns: u64) {
        if self.damaged.is_empty() {
            self.damaged_ns = now_ns;
        }
        self.damaged.insert(ordinal);
        self.window.set(ordinal, State::Damaged, 0);
    }

    /// It is acked, or gone.
    #[cold]
    pub(crate) fn end_damage(&mut self, ordinal: u64) {
        self.damaged.remove(&ordinal);
    }
}

impl Broker {
    /// Returns the topic name, file and byte offset of the next entry that failed verification.
    /// Call it after each [`crate::Event::Disk`].
    pub fn poll_damage(&mut self) -> Option<(&str, SegmentId, u32)> {
        let (slot, segment, offset) = self.log.poll_damage()?;
        let index = self.by_slot.get(slot.0 as usize);
        let topic = index.and_then(|&index| self.topics.get(index as usize)?.as_ref());
        Some((topic.map_or("", |topic| &topic.name), segment, offset))
    }

    /// Acks the damaged entries of a subscription, if its policy says so.
    #[cold]
    pub(crate) fn skip_damaged(&mut self, index: SubIndex) {
        let policy = &self.topic_at(self.sub(index).topic).policy;
        if policy.auto_skip_non_recoverable_data {
            while let Some(ordinal) = self.sub_mut(index).damaged.pop_first() {
                self.remove(index, ordinal..ordinal + 1, |gone| &mut gone.damaged);
            }
        }
    }

    pub(crate) fn first_damaged(&self, sub: &Subscription) -> Option<Position> {
        self.log.position(sub.slot, *sub.damaged.first()?)
    }
}
