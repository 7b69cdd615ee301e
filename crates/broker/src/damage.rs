//! Damaged entries: passed over and shown until somebody acks them, or acked by policy (rule D6).

use pelton_storage::Position;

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
