//! Chunked messages: on a Shared subscription all chunks of a message go to the consumer that got the
//! first one (rules D139 and D140).
//!
//! Which part of which message an entry is, its properties say, so it is known once the entry is in
//! memory. A later chunk whose consumer may get nothing now is put aside, and other entries pass. With
//! the next offer to that consumer the lowest chunk put aside for it is owed like any other entry, and
//! each one that it gets brings the next.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::ops::Range;

use pelton_storage::Block;

use crate::dispatch::Candidate;
use crate::properties::{Properties, push_property};
use crate::subscription::{Consumer, Subscription};
use crate::window::State;
use crate::{Chunk, SubscriptionKind};

/// Messages whose consumer is remembered; the oldest is forgotten first (rule D140).
const MESSAGES_MAX: usize = 10_000;

/// Name of the property. Its value: `message:id:count`, the first in hexadecimal.
const PROPERTY: &str = "PELTON_CHUNK";

impl Chunk {
    /// As it is stored with the entry.
    pub(crate) fn properties(self) -> Vec<u8> {
        let Chunk { message, id, count } = self;
        let mut properties = Vec::new();
        push_property(
            &mut properties,
            PROPERTY,
            &format!("{message:x}:{id}:{count}"),
        );
        properties
    }

    #[cold]
    fn read(properties: &[u8]) -> Option<Chunk> {
        let mut parts = Properties::of(properties).get(PROPERTY)?.split(':');
        Some(Chunk {
            message: u64::from_str_radix(parts.next()?, 16).ok()?,
            id: parts.next()?.parse().ok()?,
            count: parts.next()?.parse::<NonZeroU32>().ok()?,
        })
    }
}

/// Who gets the chunks of which message, and which of them wait for that.
#[derive(Debug, Default)]
pub(crate) struct Chunks {
    /// By message: the port slot of its consumer, and the ordinal of its first chunk.
    owners: BTreeMap<u64, (u32, u64)>,
    /// Messages by the ordinal of their first chunk.
    firsts: BTreeMap<u64, u64>,
    /// Owners of the entries put aside.
    aside: BTreeMap<u64, u32>,
    /// The same by owner.
    aside_of: BTreeSet<(u32, u64)>,
}

impl Chunks {
    /// Entries put aside.
    pub(crate) fn aside(&self) -> u64 {
        self.aside.len() as u64
    }

    fn own(&mut self, message: u64, slot: u32, first: u64) {
        self.disown(message);
        if self.owners.len() == MESSAGES_MAX
            && let Some((_, oldest)) = self.firsts.pop_first()
        {
            self.owners.remove(&oldest);
        }
        self.owners.insert(message, (slot, first));
        self.firsts.insert(first, message);
    }

    fn disown(&mut self, message: u64) {
        if let Some((_, first)) = self.owners.remove(&message) {
            self.firsts.remove(&first);
        }
    }

    fn put_aside(&mut self, ordinal: u64, owner: u32) {
        self.aside.insert(ordinal, owner);
        self.aside_of.insert((owner, ordinal));
    }

    /// The entry waits no longer, if it did.
    pub(crate) fn remove(&mut self, ordinal: u64) {
        if let Some(owner) = self.aside.remove(&ordinal) {
            self.aside_of.remove(&(owner, ordinal));
        }
    }

    /// The lowest entry that waits for a consumer.
    fn first_of(&self, owner: u32) -> Option<u64> {
        let all = (owner, 0)..=(owner, u64::MAX);
        self.aside_of.range(all).next().map(|&(_, ordinal)| ordinal)
    }
}

impl Subscription {
    /// Which part of a message an entry is, where that matters.
    #[inline]
    pub(crate) fn chunk_at(&self, block: &Block, slot: u32) -> Option<Chunk> {
        let has_properties = block.meta(slot).properties_bytes > 0;
        if !has_properties || self.kind != SubscriptionKind::Shared {
            return None;
        }
        Chunk::read(block.properties(slot))
    }

    /// Who has to get a chunk that is offered to the consumer of `port`, if that may not have it now.
    pub(crate) fn owner_of_chunk(&self, chunk: Chunk, ordinal: u64, port: u32) -> Option<u32> {
        if chunk.id == 0 {
            return None;
        }
        let &(owner, first) = self.chunks.owners.get(&chunk.message)?;
        if self.window.get(first) == State::Acked {
            return None; // acked or expired: what is left is as any other entry
        }
        (owner != port || self.is_behind_a_chunk(ordinal, owner)).then_some(owner)
    }

    /// Whether the owner of a chunk may have it now. If not, it is put aside.
    pub(crate) fn may_have_chunk(
        &mut self,
        Candidate { ordinal, state, .. }: Candidate,
        owner: u32,
        consumer: Option<&mut Consumer>,
    ) -> bool {
        if !self.is_behind_a_chunk(ordinal, owner) && consumer.is_some_and(Consumer::may_go) {
            return true;
        }
        match state {
            State::Replay => self.replay.remove(ordinal),
            _ => self.read = ordinal + 1,
        }
        let messages = self.window.messages(ordinal);
        self.window.set(ordinal, State::Replay, messages);
        self.chunks.put_aside(ordinal, owner);
        false
    }

    /// A grant may come while lower ones are put aside: they go first.
    fn is_behind_a_chunk(&self, ordinal: u64, owner: u32) -> bool {
        let first = self.chunks.first_of(owner);
        first.is_some_and(|first| first < ordinal)
    }

    /// A chunk was handed over.
    pub(crate) fn chunk_went(&mut self, chunk: Chunk, ordinal: u64, port: u32) {
        if chunk.id + 1 == chunk.count.get() {
            self.chunks.disown(chunk.message);
        } else if chunk.id == 0 {
            self.chunks.own(chunk.message, port, ordinal);
        }
        self.owe_next_chunk(port);
    }

    /// A chunked message counts once its last chunk is handed over.
    #[cold]
    pub(crate) fn count_chunked(
        &mut self,
        consumer: &mut Consumer,
        block: &Block,
        slots: Range<u32>,
    ) {
        let chunks = slots.filter_map(|slot| Chunk::read(block.properties(slot)));
        let messages = chunks
            .filter(|chunk| chunk.id == chunk.count.get() - 1)
            .count() as u64;
        self.history.chunked_messages += messages;
        consumer.activity.chunked_messages += messages;
    }

    /// The consumer may get entries again: so may the lowest one that waits for it.
    pub(crate) fn owe_next_chunk(&mut self, port: u32) {
        if let Some(ordinal) = self.chunks.first_of(port) {
            self.chunks.remove(ordinal);
            self.replay.insert(ordinal);
        }
    }

    /// The consumer has left: who gets the first chunk of a message next gets the others as well.
    pub(crate) fn free_chunks_of(&mut self, port: u32) {
        while self.chunks.first_of(port).is_some() {
            self.owe_next_chunk(port);
        }
        let owners = &mut self.chunks.owners;
        owners.retain(|_, &mut (owner, _)| owner != port);
        let firsts = &mut self.chunks.firsts;
        firsts.retain(|_, message| owners.contains_key(message));
    }
}
