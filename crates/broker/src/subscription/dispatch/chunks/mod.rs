//! Treats the chunks of a message as one message.
//!
//! - They go to one consumer. On a Shared subscription, a chunk whose consumer is not ready is parked
//!   and other entries overtake it. Waking that consumer unparks its oldest chunk, and each delivered
//!   chunk unparks the next. On a Key_Shared subscription, the key stays with that consumer.
//! - A client cannot ack a chunk before it has them all, so only the chunk that completes a message
//!   counts towards the unacked limits.
//! - They are returned together and share one redelivery count.
//!
//! A chunk is recognized by its properties, so only once it is in memory.

mod dead;
mod messages;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use pelton_metrics::Counter;
use pelton_storage::{EntryBuf, Log};

use self::messages::{Fate, INCOMPLETE_MAX, Messages};
use super::key_shared::hash_of;
use super::{Candidate, OfferOutcome};
use crate::api::{Chunk, SubscriptionKind};
use crate::consumer::Consumer;
use crate::context::Ctx;
use crate::ids::Port;
use crate::scheduler::DueQueue;
use crate::selector::Selector;
use crate::subscription::Subscription;
use crate::subscription::cursor::window::State;

/// The chunked messages of a subscription. `parked_by_owner` is the inverse of `parked`.
#[derive(Debug, Default)]
pub(crate) struct Chunks {
    pub(crate) messages: Messages,
    /// The consumer's port, by ordinal.
    parked: BTreeMap<u64, Port>,
    parked_by_owner: BTreeSet<(Port, u64)>,
    /// Dead letters that may still wait for chunks.
    rechecks: DueQueue,
}

impl Chunks {
    pub(crate) fn parked(&self) -> u64 {
        self.parked.len() as u64
    }

    pub(crate) fn next_due_ns(&self) -> Option<u64> {
        self.rechecks.next_due()
    }

    /// Returns how many gaps between acks may be chunks that cannot be acked until more is read.
    pub(crate) fn ack_gaps(&self) -> u64 {
        self.messages.unfinished_entries().min(INCOMPLETE_MAX)
    }

    /// Returns the entries of the message of which `ordinal` is a chunk.
    pub(crate) fn entries_with(&self, ordinal: u64) -> Option<Vec<u64>> {
        let message = self.messages.get(self.messages.key_at(ordinal)?)?;
        Some(message.entries().collect())
    }

    fn park(&mut self, ordinal: u64, owner: Port) {
        self.parked.insert(ordinal, owner);
        self.parked_by_owner.insert((owner, ordinal));
    }

    /// Removes an entry if it is parked.
    pub(crate) fn remove(&mut self, ordinal: u64) {
        if let Some(owner) = self.parked.remove(&ordinal) {
            self.parked_by_owner.remove(&(owner, ordinal));
        }
    }

    /// Returns a consumer's oldest parked entry.
    fn first_of(&self, owner: Port) -> Option<u64> {
        let all = (owner, 0)..=(owner, u64::MAX);
        self.parked_by_owner
            .range(all)
            .next()
            .map(|&(_, ordinal)| ordinal)
    }
}

impl Subscription {
    /// Returns the chunk that an entry is, if any.
    #[inline]
    pub(in crate::subscription) fn chunk_at(block: &EntryBuf, slot: u32) -> Option<Chunk> {
        let meta = block.meta(slot);
        if meta.properties_bytes == 0 || meta.messages != 1 {
            return None;
        }
        Chunk::read(block.properties(slot))
    }

    /// Returns why the consumer at `port` cannot have this chunk now.
    #[cold]
    #[inline(never)]
    pub(in crate::subscription) fn check_chunk(
        &mut self,
        chunk: Chunk,
        ordinal: u64,
        port: Port,
        cx: &mut Ctx,
    ) -> Option<OfferOutcome> {
        // An unreadable entry may be an earlier chunk of the same message.
        if chunk.id > 0 && self.reads.unreadable().range(..ordinal).next().is_some() {
            return Some(self.wait_for_retry(&cx.log, ordinal, cx.now.mono_ns));
        }
        let messages = &mut self.dispatcher.chunks.messages;
        let key = messages.find(chunk, ordinal)?;
        let message = messages.get(key)?;
        let (first, holder) = (message.entries().next()?, message.holder());
        let is_live = matches!(message.fate, Fate::Live);
        self.redeliveries.inherit(ordinal, first);
        if !is_live {
            messages.add(chunk, ordinal);
            self.withdraw(ordinal, cx);
            self.copy_if_final(key, cx);
            return Some(OfferOutcome::Parked);
        }
        if self.cursor.state(first) == State::RedeliveryDelay {
            messages.add(chunk, ordinal);
            self.join_redelivery_delay(ordinal, &cx.log);
            return Some(OfferOutcome::Parked);
        }
        let owner = holder.filter(|_| self.dispatcher.kind == SubscriptionKind::Shared)?;
        (owner != port || self.follows_parked_chunk(ordinal, owner))
            .then_some(OfferOutcome::ChunkOf(owner))
    }

    /// Returns whether a chunk's owner can have it now, and parks the chunk if not.
    #[cold]
    pub(in crate::subscription) fn route_chunk(
        &mut self,
        candidate: Candidate,
        owner: Port,
        cx: &mut Ctx,
    ) -> bool {
        if !self.follows_parked_chunk(candidate.ordinal, owner)
            && cx
                .consumers
                .get_mut(owner)
                .is_some_and(Consumer::poll_ready)
        {
            return true;
        }
        self.pass_over(candidate);
        self.cursor.set_state(candidate.ordinal, State::Replay);
        self.dispatcher.chunks.park(candidate.ordinal, owner);
        cx.metrics.count(Counter::PlanReturned);
        false
    }

    /// A grant can arrive while earlier chunks are parked. Those go first.
    fn follows_parked_chunk(&self, ordinal: u64, owner: Port) -> bool {
        let first = self.dispatcher.chunks.first_of(owner);
        first.is_some_and(|first| first < ordinal)
    }

    /// Records that `consumer` holds a chunk. Returns true if that is free of the unacked limits.
    #[cold]
    pub(in crate::subscription) fn on_chunk_delivered(
        &mut self,
        chunk: Chunk,
        ordinal: u64,
        consumer: &mut Consumer,
        log: &Log,
    ) -> bool {
        let messages = &mut self.dispatcher.chunks.messages;
        let (key, is_uncapped) = messages.hold(chunk, ordinal, consumer.port());
        if let Selector::KeyShared(order) = &mut self.dispatcher.selector
            && let Some(message) = messages.get_mut(key)
        {
            let hash = hash_of(log, self.info.topic.slot, ordinal);
            if message.is_incomplete() {
                order.pin(hash);
            }
            let pinned = message.is_incomplete().then_some(hash);
            if let Some(hash) = std::mem::replace(&mut message.pinned, pinned) {
                order.unpin(hash);
            }
        }
        if is_uncapped {
            self.backpressure.add_uncapped(consumer);
        }
        self.unpark_chunk(consumer.port());
        is_uncapped
    }

    /// Prepares the release of a held entry, if it is a chunk.
    #[cold]
    #[inline(never)]
    pub(in crate::subscription) fn on_chunk_released(
        &mut self,
        ordinal: u64,
        holder: &mut Consumer,
    ) {
        let messages = &mut self.dispatcher.chunks.messages;
        let Some((key, was_uncapped)) = messages.release(ordinal) else {
            return;
        };
        if was_uncapped {
            self.backpressure.recap(holder);
        }
        if let Some(hash) = messages.get_mut(key).and_then(|it| it.pinned.take())
            && let Selector::KeyShared(order) = &mut self.dispatcher.selector
        {
            order.unpin(hash);
            self.backpressure.request_pass();
        }
    }

    /// Counts the messages whose last chunk is in `slots`.
    #[cold]
    pub(in crate::subscription) fn count_chunked(
        &mut self,
        consumer: &mut Consumer,
        block: &EntryBuf,
        slots: Range<u32>,
    ) {
        let chunks = slots.filter_map(|slot| Chunk::read(block.properties(slot)));
        let messages = chunks.filter(|chunk| chunk.is_last()).count() as u64;
        self.stats.count_chunked(messages);
        consumer.count_chunked(messages);
    }

    pub(in crate::subscription) fn unpark_chunk(&mut self, port: Port) {
        if let Some(ordinal) = self.dispatcher.chunks.first_of(port) {
            self.dispatcher.chunks.remove(ordinal);
            self.replay.insert(ordinal);
        }
    }

    /// Unparks all chunks of a consumer that has closed or returned a chunk. They follow whichever
    /// consumer next receives the first chunk of their message.
    pub(in crate::subscription) fn release_chunks(&mut self, port: Port) {
        while self.dispatcher.chunks.first_of(port).is_some() {
            self.unpark_chunk(port);
        }
    }
}
