//! Routes all chunks of a message to the Shared consumer that received the first.
//!
//! A chunk is recognized by its properties, so only once it is in memory. If its consumer is not
//! ready, it is parked and other entries overtake it. Waking that consumer unparks its oldest
//! chunk, and each delivered chunk unparks the next.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use pelton_metrics::Counter;
use pelton_storage::{EntryBuf, Log};

use super::Subscription;
use super::dispatch::{Candidate, OfferOutcome};
use super::window::State;
use crate::api::{Chunk, SubscriptionKind};
use crate::consumer::Consumer;
use crate::context::Ctx;
use crate::ids::Port;

/// The number of messages whose consumer is remembered. The oldest is evicted first.
const MESSAGES_MAX: usize = 10_000;

/// The consumers of chunked messages. `firsts` is the inverse of `owners`, and `parked_by_owner` of
/// `parked`.
#[derive(Debug, Default)]
pub(super) struct Chunks {
    /// The consumer's port and the first chunk's ordinal, by message.
    owners: BTreeMap<u64, (Port, u64)>,
    firsts: BTreeMap<u64, u64>,
    /// The consumer's port, by ordinal.
    parked: BTreeMap<u64, Port>,
    parked_by_owner: BTreeSet<(Port, u64)>,
}

impl Chunks {
    pub(crate) fn parked(&self) -> u64 {
        self.parked.len() as u64
    }

    fn own(&mut self, message: u64, port: Port, first: u64) {
        self.disown(message);
        if self.owners.len() == MESSAGES_MAX
            && let Some((_, oldest)) = self.firsts.pop_first()
        {
            self.owners.remove(&oldest);
        }
        self.owners.insert(message, (port, first));
        self.firsts.insert(first, message);
    }

    fn disown(&mut self, message: u64) {
        if let Some((_, first)) = self.owners.remove(&message) {
            self.firsts.remove(&first);
        }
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
    /// Returns an entry's chunk information, if it affects routing.
    #[inline]
    pub(super) fn chunk_at(&self, block: &EntryBuf, slot: u32) -> Option<Chunk> {
        let has_properties = block.meta(slot).properties_bytes > 0;
        if !has_properties || self.dispatcher.kind != SubscriptionKind::Shared {
            return None;
        }
        Chunk::read(block.properties(slot))
    }

    /// Returns why the consumer at `port` cannot have this chunk now.
    #[cold]
    #[inline(never)]
    pub(super) fn check_chunk(
        &mut self,
        log: &Log,
        chunk: Chunk,
        ordinal: u64,
        port: Port,
        now_ns: u64,
    ) -> Option<OfferOutcome> {
        if chunk.id == 0 {
            return None;
        }
        // An unreadable entry may be an earlier chunk of the same message.
        if self.reads.unreadable().range(..ordinal).next().is_some() {
            return Some(self.wait_for_retry(log, ordinal, now_ns));
        }
        let &(owner, first) = self.dispatcher.chunks.owners.get(&chunk.message)?;
        // Once the first chunk is acked or has expired, the rest are ordinary entries.
        if self.cursor.state(first) == State::Acked {
            return None;
        }
        (owner != port || self.follows_parked_chunk(ordinal, owner))
            .then_some(OfferOutcome::ChunkOf(owner))
    }

    /// Returns whether a chunk's owner can have it now, and parks the chunk if not.
    #[cold]
    pub(super) fn route_chunk(&mut self, candidate: Candidate, owner: Port, cx: &mut Ctx) -> bool {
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

    #[cold]
    pub(super) fn on_chunk_delivered(&mut self, chunk: Chunk, ordinal: u64, port: Port) {
        if chunk.id + 1 == chunk.count.get() {
            self.dispatcher.chunks.disown(chunk.message);
        } else if chunk.id == 0 {
            self.dispatcher.chunks.own(chunk.message, port, ordinal);
        }
        self.unpark_chunk(port);
    }

    /// Counts the messages whose last chunk is in `slots`.
    #[cold]
    pub(super) fn count_chunked(
        &mut self,
        consumer: &mut Consumer,
        block: &EntryBuf,
        slots: Range<u32>,
    ) {
        let chunks = slots.filter_map(|slot| Chunk::read(block.properties(slot)));
        let messages = chunks
            .filter(|chunk| chunk.id == chunk.count.get() - 1)
            .count() as u64;
        self.stats.count_chunked(messages);
        consumer.count_chunked(messages);
    }

    pub(super) fn unpark_chunk(&mut self, port: Port) {
        if let Some(ordinal) = self.dispatcher.chunks.first_of(port) {
            self.dispatcher.chunks.remove(ordinal);
            self.replay.insert(ordinal);
        }
    }

    /// Releases the messages of a closed consumer to whichever consumer next receives their first
    /// chunk.
    pub(super) fn release_chunks(&mut self, port: Port) {
        while self.dispatcher.chunks.first_of(port).is_some() {
            self.unpark_chunk(port);
        }
        let owners = &mut self.dispatcher.chunks.owners;
        owners.retain(|_, &mut (owner, _)| owner != port);
        let firsts = &mut self.dispatcher.chunks.firsts;
        firsts.retain(|_, message| owners.contains_key(message));
    }
}
