//! The chunked messages of which a subscription has read, but not acked, at least one entry.

use std::sync::Arc;

use pelton_ordered::{OrderedMap, OrderedSet};

use crate::api::{Chunk, Policy};
use crate::dead_letter::DeadReason;
use crate::ids::Port;

/// The incomplete messages that consumers may hold free of the unacked limits. Each further one
/// counts as a message, so that abandoned ones cannot pile up without bound.
pub(super) const INCOMPLETE_MAX: u64 = if cfg!(test) { 32 } else { 10_000 };

/// Names a message by the first of its entries that was added.
pub(crate) type MessageKey = u64;

/// `parts` and `by_name` list exactly the entries of `messages`.
#[derive(Debug, Default)]
pub(crate) struct Messages {
    messages: OrderedMap<MessageKey, Message>,
    parts: OrderedMap<u64, Part>,
    /// Name and ordinal. Several messages can have one name.
    by_name: OrderedSet<(u64, u64)>,
    /// The messages for which [`Message::is_incomplete`] holds.
    incomplete: u64,
    /// The sum of [`Message::unfinished_entries`].
    unfinished_entries: u64,
}

#[derive(Clone, Copy, Debug)]
struct Part {
    message: MessageKey,
    chunk: Chunk,
    /// True while it is held and does not count towards the unacked limits.
    is_uncapped: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Message {
    entries: OrderedSet<u64>,
    has_last: bool,
    holder: Option<Port>,
    held: u32,
    /// True while the holder has every chunk.
    is_whole: bool,
    /// The Key_Shared hash that stays with the holder for this message.
    pub(crate) bound_hash: Option<u16>,
    pub(crate) fate: Fate,
}

/// Whether a message is a dead letter. If so, all of its entries are being dead-lettered.
#[derive(Debug, Default)]
pub(crate) enum Fate {
    #[default]
    Live,
    /// The copy waits for the remaining chunks.
    Dead {
        reason: DeadReason,
        policy: Arc<Policy>,
        since_ns: u64,
    },
    /// This many chunks have yet to be copied.
    Copying(usize),
}

impl Message {
    /// Returns the ordinals in ascending order. There is at least one.
    pub(crate) fn entries(&self) -> impl DoubleEndedIterator<Item = u64> {
        self.entries.iter().copied()
    }

    /// Returns whether the last chunk has been read, so that no other will follow.
    pub(crate) fn has_last(&self) -> bool {
        self.has_last
    }

    pub(super) fn holder(&self) -> Option<Port> {
        self.holder
    }

    /// Returns whether a consumer holds chunks that it cannot reassemble yet.
    pub(super) fn is_incomplete(&self) -> bool {
        self.held > 0 && !self.is_whole
    }

    fn unfinished_entries(&self) -> u64 {
        match self.has_last {
            true => 0,
            false => self.entries.len() as u64,
        }
    }
}

impl Messages {
    #[inline(always)]
    pub(crate) fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// Counts the entries of the messages whose last chunk has not been read.
    pub(super) fn unfinished_entries(&self) -> u64 {
        self.unfinished_entries
    }

    pub(crate) fn get(&self, key: MessageKey) -> Option<&Message> {
        self.messages.get(&key)
    }

    pub(crate) fn get_mut(&mut self, key: MessageKey) -> Option<&mut Message> {
        self.messages.get_mut(&key)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Message> {
        self.messages.values()
    }

    pub(super) fn is_uncapped(&self, ordinal: u64) -> bool {
        self.parts.get(&ordinal).is_some_and(|it| it.is_uncapped)
    }

    pub(crate) fn key_at(&self, ordinal: u64) -> Option<MessageKey> {
        Some(self.parts.get(&ordinal)?.message)
    }

    /// Returns the message to which a chunk belongs. Chunks can be added in any order.
    pub(super) fn find(&self, chunk: Chunk, ordinal: u64) -> Option<MessageKey> {
        let name = chunk.message;
        let part = |&(_, ordinal): &(u64, u64)| self.parts[&ordinal];
        let neighbor = || {
            let before = self.by_name.range((name, 0)..(name, ordinal)).next_back();
            let after = self
                .by_name
                .range((name, ordinal)..=(name, u64::MAX))
                .next();
            let before = before.map(part);
            (before.filter(|it| chunk.id > 0 && !it.chunk.is_last()))
                .or(after.map(part).filter(|it| it.chunk.id > chunk.id))
                .map(|it| it.message)
                .filter(|key| !matches!(self.messages[key].fate, Fate::Copying(_)))
        };
        self.key_at(ordinal).or_else(neighbor)
    }

    /// Adds a chunk unless it is known, and returns its message.
    pub(crate) fn add(&mut self, chunk: Chunk, ordinal: u64) -> MessageKey {
        let key = self.find(chunk, ordinal).unwrap_or(ordinal);
        self.parts.entry(ordinal).or_insert(Part {
            message: key,
            chunk,
            is_uncapped: false,
        });
        self.by_name.insert((chunk.message, ordinal));
        self.change(key, |message| {
            message.entries.insert(ordinal);
            message.has_last |= chunk.is_last();
        });
        key
    }

    /// Removes an entry that no consumer holds, if it is a chunk.
    #[inline(always)]
    pub(crate) fn forget(&mut self, ordinal: u64) {
        if !self.is_empty() {
            self.remove(ordinal);
        }
    }

    #[cold]
    fn remove(&mut self, ordinal: u64) {
        if let Some(part) = self.parts.remove(&ordinal) {
            self.by_name.remove(&(part.chunk.message, ordinal));
            self.change(part.message, |message| {
                message.entries.remove(&ordinal);
            });
        }
    }

    /// Records a delivery. Returns the message, and whether the chunk is free of the unacked limits.
    pub(super) fn hold(&mut self, chunk: Chunk, ordinal: u64, port: Port) -> (MessageKey, bool) {
        let key = self.add(chunk, ordinal);
        let has_room = self.incomplete < INCOMPLETE_MAX;
        let is_uncapped = self.change(key, |message| {
            let is_first = message.held == 0;
            (message.holder, message.held) = (Some(port), message.held + 1);
            message.is_whole = chunk.is_last() && message.held >= chunk.count.get();
            !message.is_whole && (has_room || !is_first)
        });
        if let Some(part) = self.parts.get_mut(&ordinal) {
            part.is_uncapped = is_uncapped;
        }
        (key, is_uncapped)
    }

    /// Undoes [`Self::hold`] and returns what that did, if the entry is a chunk.
    pub(super) fn release(&mut self, ordinal: u64) -> Option<(MessageKey, bool)> {
        let part = self.parts.get_mut(&ordinal)?;
        let (key, was_uncapped) = (part.message, std::mem::take(&mut part.is_uncapped));
        self.change(key, |message| {
            (message.held, message.is_whole) = (message.held - 1, false);
            message.holder = message.holder.filter(|_| message.held > 0);
        });
        Some((key, was_uncapped))
    }

    /// Keeps the totals, and drops a message that has no entries left.
    fn change<T>(&mut self, key: MessageKey, change: impl FnOnce(&mut Message) -> T) -> T {
        let message = self.messages.entry(key).or_default();
        self.incomplete -= u64::from(message.is_incomplete());
        self.unfinished_entries -= message.unfinished_entries();
        let result = change(message);
        self.incomplete += u64::from(message.is_incomplete());
        self.unfinished_entries += message.unfinished_entries();
        if message.entries.is_empty() {
            self.messages.remove(&key);
        }
        result
    }
}
