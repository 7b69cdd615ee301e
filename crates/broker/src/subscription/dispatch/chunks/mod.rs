//! Treats the chunks of a message as one message.
//!
//! - They go to one consumer. On a Shared subscription, a chunk whose consumer is not ready is parked
//!   and other entries overtake it. Waking that consumer unparks its oldest chunk, and each delivered
//!   chunk unparks the next. On a Key_Shared subscription, the key stays with that consumer.
//! - A client cannot ack a chunk before it has them all, so only the chunk that completes a message
//!   counts towards the unacked limits.
//! - They are returned together and share one redelivery count.
//! - In the search after a crash, the first chunk stands for the message.
//!
//! A chunk is recognized by its properties, so only once it is in memory.

mod dead;
mod messages;

use pelton_metrics::{Counter, Warning};
use pelton_ordered::{OrderedMap, OrderedSet};
use pelton_storage::Running;

use self::messages::{Fate, INCOMPLETE_MAX, Message, MessageKey, Messages};
use super::backpressure::Backpressure;
use super::{Candidate, OfferOutcome};
use crate::api::{Chunk, SubscriptionKind};
use crate::consumer::Consumer;
use crate::context::Ctx;
use crate::ids::Port;
use crate::scheduler::DueQueue;
use crate::selector::Selector;
use crate::subscription::cursor::window::{State, Window};
use crate::subscription::redelivery::Redeliveries;
use crate::subscription::redelivery::replay::Replay;
use crate::subscription::{SubInfo, Subscription};

/// The chunked messages of a subscription. `parked_by_owner` is the inverse of `parked`.
#[derive(Debug, Default)]
pub(crate) struct Chunks {
    messages: Messages,
    /// The consumer's port, by ordinal.
    parked: OrderedMap<u64, Port>,
    parked_by_owner: OrderedSet<(Port, u64)>,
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

    /// Retries are not queued in the order of the topic, but a message's chunks have to be delivered in
    /// it. Returns the first queued chunk of the candidate's message, or else that one entry.
    #[cold]
    pub(super) fn in_order(&self, candidate: Candidate, window: &Window) -> Candidate {
        let is_queued =
            |it: &u64| window.get(*it) == State::Replay && !self.parked.contains_key(it);
        let chunks = self.entries_with(candidate.ordinal).unwrap_or_default();
        let (ordinal, state) = match chunks.into_iter().find(is_queued) {
            Some(first) => (first, State::Replay),
            None => (candidate.ordinal, candidate.state),
        };
        Candidate {
            ordinal,
            end: ordinal + 1,
            state,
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

    /// Returns whether `owner` has a parked chunk before `ordinal`. A grant can make a consumer
    /// ready while its earlier chunks are still parked, and those have to go first.
    fn follows_parked(&self, ordinal: u64, owner: Port) -> bool {
        self.first_of(owner).is_some_and(|first| first < ordinal)
    }

    /// Moves a consumer's oldest parked entry to the replay set.
    pub(crate) fn unpark_first(&mut self, port: Port, replay: &mut Replay) {
        if let Some(ordinal) = self.first_of(port) {
            self.remove(ordinal);
            replay.insert(ordinal);
        }
    }

    /// Unparks all chunks of a consumer that has closed or returned a chunk. They follow whichever
    /// consumer next receives the first chunk of their message.
    pub(crate) fn unpark_all(&mut self, port: Port, replay: &mut Replay) {
        while self.first_of(port).is_some() {
            self.unpark_first(port, replay);
        }
    }

    /// Returns `true` if no chunk is tracked.
    #[inline(always)]
    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Returns the message of which the entry at `ordinal` is known to be a chunk.
    pub(crate) fn message_of(&self, ordinal: u64) -> Option<MessageKey> {
        self.messages.key_at(ordinal)
    }

    /// Returns whether the last chunk of a message has been read.
    pub(crate) fn has_last(&self, message: MessageKey) -> bool {
        self.messages.get(message).is_some_and(Message::has_last)
    }

    /// Returns whether an entry is a chunk of a message whose last one has not been read.
    pub(crate) fn lacks_last(&self, ordinal: u64) -> bool {
        let message = self
            .message_of(ordinal)
            .and_then(|it| self.messages.get(it));
        message.is_some_and(|it| !it.has_last())
    }

    /// Returns whether an entry is a chunk of a message that a consumer holds only in part.
    pub(crate) fn is_incomplete(&self, ordinal: u64) -> bool {
        let message = self.message_of(ordinal);
        (message.and_then(|it| self.messages.get(it))).is_some_and(Message::is_incomplete)
    }

    /// Returns whether the search after a crash has to decide on a chunk.
    ///
    /// It decides on the first, because a consumer gives up a message whose other chunks stay away for long. The
    /// last is asked for as well, unless the first is recorded as running. It then has the crashes of the first.
    pub(super) fn needs_clearance(
        &self,
        chunk: Chunk,
        ordinal: u64,
        window: &Window,
        history: &mut Redeliveries,
    ) -> bool {
        if chunk.id == 0 || !chunk.is_last() {
            return chunk.id == 0;
        }
        let Some(first) = self
            .find(chunk, ordinal)
            .and_then(|it| it.1.entries().next())
        else {
            return true;
        };
        history.inherit(ordinal, first);
        first == ordinal
            || matches!(window.get(first), State::Held(_))
                && history.attempts(first).running == Running::Unrecorded
    }

    /// Returns whether an entry is a held chunk that counts towards no limit, because it completes no
    /// message.
    #[inline]
    pub(crate) fn is_part(&self, ordinal: u64) -> bool {
        !self.is_empty() && self.messages.is_uncapped(ordinal)
    }

    /// Returns the message that a chunk starts or continues, if any of its chunks is tracked.
    fn find(&self, chunk: Chunk, ordinal: u64) -> Option<(MessageKey, &Message)> {
        let key = self.messages.find(chunk, ordinal)?;
        Some((key, self.messages.get(key)?))
    }

    /// Tracks a chunk, and returns its message.
    pub(crate) fn add(&mut self, chunk: Chunk, ordinal: u64) -> MessageKey {
        self.messages.add(chunk, ordinal)
    }

    /// Removes an entry that no consumer holds, if it is a chunk.
    #[inline(always)]
    pub(crate) fn forget(&mut self, ordinal: u64) {
        self.messages.forget(ordinal);
    }

    /// Records a delivery. On a Key_Shared subscription, the chunk's hash stays with the consumer
    /// until the message is complete. Returns whether the chunk is free of the unacked limits.
    #[cold]
    pub(super) fn hold(
        &mut self,
        chunk: Chunk,
        ordinal: u64,
        port: Port,
        selector: &mut Selector,
        hash: impl FnOnce() -> u16,
    ) -> bool {
        let (key, is_uncapped) = self.messages.hold(chunk, ordinal, port);
        if let Selector::KeyShared(order) = selector
            && let Some(message) = self.messages.get_mut(key)
        {
            let bound_hash = message.is_incomplete().then(hash);
            if let Some(hash) = bound_hash {
                order.bind(hash);
            }
            if let Some(hash) = std::mem::replace(&mut message.bound_hash, bound_hash) {
                order.unbind(hash);
            }
        }
        is_uncapped
    }

    /// Undoes [`Self::hold`], if the entry is a chunk.
    #[cold]
    #[inline(never)]
    pub(super) fn release(
        &mut self,
        ordinal: u64,
        holder: &mut Consumer,
        selector: &mut Selector,
        backpressure: &mut Backpressure,
    ) {
        let Some((key, was_uncapped)) = self.messages.release(ordinal) else {
            return;
        };
        if was_uncapped {
            backpressure.recap(holder);
        }
        if let Some(hash) = (self.messages.get_mut(key)).and_then(|it| it.bound_hash.take())
            && let Selector::KeyShared(order) = selector
        {
            // The hash may now go to another consumer.
            order.unbind(hash);
            backpressure.request_pass();
        }
    }

    /// Warns if all that is left of a terminated topic are messages that lack their last chunk.
    pub(crate) fn warn_if_missing(&self, window: &Window, info: &SubInfo, cx: &mut Ctx) {
        let (chunks, end) = (
            self.messages.unfinished_entries(),
            cx.log.end(info.topic.slot),
        );
        if chunks > 0 && window.unacked(end).flatten().nth(chunks as usize).is_none() {
            cx.warn(Warning::ChunksMissing, 1, info.names());
        }
    }
}

impl Subscription {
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
        if !chunk.is_last() {
            // If the rest of the message is missing, no ack follows. The check for the end of a
            // terminated topic, which reports that, runs when acks are recorded.
            self.wakeup.queue_acks(self.info.id, &mut cx.scheduler);
        }
        // An unreadable entry may be an earlier chunk of the same message.
        if chunk.id > 0 && self.reads.first_unreadable().is_some_and(|it| it < ordinal) {
            return Some(self.wait_for_retry(&cx.log, ordinal, cx.now.mono_ns));
        }
        let (key, message) = self.per_entry.chunks.find(chunk, ordinal)?;
        let (first, holder) = (message.entries().next()?, message.holder());
        let is_live = matches!(message.fate, Fate::Live);
        self.per_entry.history.inherit(ordinal, first);
        if !is_live {
            self.per_entry.chunks.add(chunk, ordinal);
            self.withdraw(ordinal, cx);
            self.per_entry
                .chunks
                .copy_if_final(key, &self.info, self.cursor.window(), cx);
            return Some(OfferOutcome::Parked);
        }
        if self.cursor.state(first) == State::RedeliveryDelay {
            self.per_entry.chunks.add(chunk, ordinal);
            self.unlist(&cx.log, ordinal, self.cursor.state(ordinal));
            self.await_redelivery(ordinal, cx);
            return Some(OfferOutcome::Parked);
        }
        let owner = holder.filter(|_| self.members.kind() == SubscriptionKind::Shared)?;
        (owner != port || self.per_entry.chunks.follows_parked(ordinal, owner))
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
        if !self
            .per_entry
            .chunks
            .follows_parked(candidate.ordinal, owner)
            && cx
                .consumers
                .get_mut(owner)
                .is_some_and(Consumer::poll_ready)
        {
            return true;
        }
        candidate.pass_over(&mut self.cursor, &mut self.replay);
        self.cursor.set_state(candidate.ordinal, State::Replay);
        self.per_entry.chunks.park(candidate.ordinal, owner);
        cx.metrics.count(Counter::PlanReturned);
        false
    }
}
