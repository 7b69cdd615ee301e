//! Entries whose read failed: on Shared and KeyShared the others pass them (rule D38).
//!
//! They are owed and put aside, their keys with them. Whenever a read of the topic may be tried again
//! all of them are candidates once more, and a pass puts aside those that still have to wait.

use pelton_storage::{Log, TopicSlot};

use crate::dispatch::Offered;
use crate::keyed::hash_of;
use crate::selector::Selector;
use crate::subscription::Subscription;
use crate::window::State;
use crate::{Broker, Chunk};

/// More than a bad page holds. Beyond that it is the disk that fails, and the subscription waits.
const ASIDE_MAX: usize = 128;

impl Subscription {
    /// The candidate cannot go before a failed read is tried again.
    #[cold]
    pub(crate) fn wait_for_retry(&mut self, log: &Log, ordinal: u64, now_ns: u64) -> Offered {
        if self.kind.is_single() || self.unreadable.len() >= ASIDE_MAX {
            self.awaits_ns.get_or_insert(now_ns);
            return Offered::Awaited;
        }
        let messages = self.window.messages(ordinal);
        self.window.set(ordinal, State::Replay, messages);
        self.replay.remove(ordinal);
        self.unreadable.insert(ordinal);
        if let Selector::KeyShared(order) = &mut self.selector {
            order.insert_delayed(ordinal, hash_of(log, self.slot, ordinal));
        }
        Offered::PutAside
    }

    /// What could not be read may be an earlier chunk of the same message (rule D139).
    pub(crate) fn may_lack_a_chunk(&self, chunk: Chunk, ordinal: u64) -> bool {
        chunk.id > 0 && self.unreadable.range(..ordinal).next().is_some()
    }

    /// All that were put aside are candidates again.
    pub(crate) fn owe_unreadable(&mut self, log: &Log) {
        while let Some(ordinal) = self.unreadable.pop_first() {
            self.owe(log, ordinal);
        }
    }
}

impl Broker {
    /// The same for every subscription of a topic, if that is still here.
    pub(crate) fn owe_unreadable(&mut self, slot: TopicSlot) {
        let topic = self.by_slot.get(slot.0 as usize);
        let topic = topic.and_then(|&topic| self.topics.get(topic as usize)?.as_ref());
        for index in topic.into_iter().flat_map(|topic| &topic.subs) {
            let sub = self.subs[index.0 as usize].as_mut().expect("a topic's own");
            sub.owe_unreadable(&self.log);
        }
    }
}
