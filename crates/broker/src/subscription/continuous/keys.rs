//! The last message of each key, and the messages that are due to leave the view.

use std::collections::VecDeque;

use pelton_ordered::{OrderedMap, OrderedSet};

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
    /// Unlike a hash table, it never pauses to rehash, and keys cannot be chosen to collide.
    last: OrderedMap<Box<[u8]>, MessageAt>,
    superseded: VecDeque<MessageAt>,
    tombstones: OrderedSet<MessageAt>,
    /// Whether an entry may set keys that could not be read. Later tombstones then stay like values.
    has_unknown: bool,
    /// The key at which pruning continues, and the number of keys that were added since it last ran.
    prune_from: Box<[u8]>,
    added: usize,
}

impl KeyTable {
    pub(super) fn update(&mut self, update: KeyUpdate<'_>, at: MessageAt) {
        if let Some(last) = self.last.get_mut(update.key) {
            let earlier = std::mem::replace(last, at);
            self.tombstones.remove(&earlier);
            self.superseded.push_back(earlier);
        } else {
            self.last.insert(update.key.into(), at);
            self.added += 1;
        }
        if update.is_tombstone && !self.has_unknown {
            self.tombstones.insert(at);
        }
    }

    pub(super) fn last(&self, key: &[u8]) -> Option<MessageAt> {
        self.last.get(key).copied()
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
        let count = 4 * std::mem::take(&mut self.added);
        if count == 0 {
            return;
        }
        let mut rest = self.last.range(std::mem::take(&mut self.prune_from)..);
        let gone = rest.by_ref().take(count).filter(|(_, at)| is_gone(**at));
        let gone = Vec::from_iter(gone.map(|(key, _)| key.clone()));
        self.prune_from = rest.next().map(|it| it.0.clone()).unwrap_or_default();
        for key in gone {
            self.last.remove(&key);
        }
    }
}
