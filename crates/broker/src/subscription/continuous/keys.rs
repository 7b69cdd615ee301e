//! The last message of each key, and the messages that are due to leave the view.

use std::collections::VecDeque;

use pelton_ordered::OrderedSet;

use super::key_map::KeyMap;
use crate::api::KeyUpdate;

/// A message of the topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MessageAt {
    pub(super) ordinal: u64,
    pub(super) index: u32,
    /// The number of messages in its entry.
    pub(super) messages: u32,
}

/// The table may still list messages that have left the view, for example by expiry.
#[derive(Debug, Default)]
pub(super) struct KeyTable {
    last: KeyMap<MessageAt>,
    superseded: VecDeque<MessageAt>,
    tombstones: OrderedSet<MessageAt>,
    /// Whether an entry may set keys that could not be read. Later tombstones then stay like values.
    has_unknown: bool,
    /// The index at which pruning continues, and the number of keys that were added since it last ran.
    prune_from: usize,
    added: usize,
}

impl KeyTable {
    pub(super) fn update(&mut self, update: KeyUpdate<'_>, at: MessageAt) {
        if let Some(earlier) = self.last.insert(update.key, at) {
            self.tombstones.remove(&earlier);
            self.superseded.push_back(earlier);
        } else {
            self.added += 1;
        }
        if update.is_tombstone && !self.has_unknown {
            self.tombstones.insert(at);
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.last.memory_bytes() + self.superseded.capacity() * size_of::<MessageAt>()
    }

    pub(super) fn last(&self, key: &[u8]) -> Option<MessageAt> {
        self.last.get(key)
    }

    pub(super) fn keeps_tombstones(&self) -> bool {
        self.has_unknown
    }

    pub(super) fn note_unknown(&mut self) {
        self.has_unknown = true;
    }

    /// Passes the superseded messages to `remove`, until it refuses one. Returns whether none is left.
    pub(super) fn drain_superseded(&mut self, mut remove: impl FnMut(MessageAt) -> bool) -> bool {
        while self.superseded.pop_front_if(|it| remove(*it)).is_some() {}
        self.superseded.is_empty()
    }

    /// Passes the tombstones to `remove`, oldest first, until it refuses one.
    pub(super) fn drain_tombstones(&mut self, mut remove: impl FnMut(MessageAt) -> bool) {
        while self.tombstones.first().is_some_and(|&it| remove(it)) {
            self.tombstones.pop_first();
        }
    }

    pub(super) fn tombstones(&self) -> &OrderedSet<MessageAt> {
        &self.tombstones
    }

    /// Forgets some keys that have left the view. It examines several for each new one, so that the
    /// table does not grow while keys come and go.
    pub(super) fn prune(&mut self, is_gone: impl Fn(MessageAt) -> bool) {
        // The newest key takes the index of one that is removed, so a removal takes two looks.
        for _ in 0..8 * std::mem::take(&mut self.added) {
            let Some(index) = self.prune_from.checked_rem(self.last.len()) else {
                return;
            };
            self.prune_from = index;
            match is_gone(self.last.value_at(index)) {
                true => self.last.swap_remove(index),
                false => self.prune_from += 1,
            }
        }
    }
}
