//! A received entry and the ways to settle it.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::acks::Acker;
use super::convert::Converted;
use super::entry::{Entry, Meta};
use crate::Position;
use crate::message::Messages;
use crate::port::{AckSet, EntryBuf};

/// An entry received by a consumer: one message, or a whole batch.
///
/// Settle it, from any thread, with [`ack`](Delivery::ack), [`nack`](Delivery::nack),
/// [`release`](Delivery::release) or [`reject`](Delivery::reject). Dropping it unsettled nacks it
/// by default; see [`OnDrop`](crate::OnDrop).
///
/// A delivery may keep a shared block of memory alive, typically 64 KiB, or 256 KiB if it was read
/// from disk. Copy the payload if you need it for long.
#[must_use = "a delivery that is dropped without an ack is redelivered by default"]
pub struct Delivery {
    storage: Storage,
    acker: Arc<Acker>,
    batch_messages: u32,
    redeliveries: u32,
    settled: bool,
    /// The unacknowledged messages of a partly acknowledged batch.
    part: Option<AckSet>,
}

/// Where a delivery's entry is.
#[derive(Clone)]
pub(super) enum Storage {
    Shared {
        block: Arc<EntryBuf>,
        slot: u32,
        ordinal: u64,
    },
    Converted(Arc<Converted>),
}

impl Delivery {
    #[inline(always)]
    pub(super) fn new(
        storage: Storage,
        batch_messages: u32,
        redeliveries: u32,
        part: Option<AckSet>,
        acker: Arc<Acker>,
    ) -> Delivery {
        Delivery {
            storage,
            acker,
            batch_messages,
            redeliveries,
            settled: false,
            part,
        }
    }

    /// Acknowledges the entry with **all of its messages**, so that this subscription does not
    /// deliver it again.
    ///
    /// The ack becomes durable with a later commit;
    /// [`Consumer::flush_acks`](crate::Consumer::flush_acks) waits for that. This call blocks
    /// briefly if the shard's queue is full, except on a thread that runs a shard.
    #[inline]
    pub fn ack(mut self) {
        self.settled = true;
        let ordinal = match &self.storage {
            Storage::Shared { ordinal, .. } => *ordinal,
            Storage::Converted(it) if it.entry.chunks.is_empty() => it.ordinal,
            Storage::Converted(it) => return ack_chunks(it, &self.acker),
        };
        self.acker.ack_received(ordinal, 1, |_| self.position());
    }

    /// Negatively acknowledges the entry, so that it is redelivered.
    ///
    /// A Shared or KeyShared subscription redelivers this entry, possibly to another consumer, and
    /// increments its [`Entry::redelivery_count`]. An Exclusive or Failover subscription preserves
    /// order by rewinding, unless it has a [backoff](crate::SubscribeBuilder::redelivery_backoff):
    /// the next entry received is its first unacknowledged one, and the others follow. Entries that
    /// are acknowledged before the next receive do not return. A nack returns no permits.
    pub fn nack(mut self) {
        self.settled = true;
        self.with_positions(|it| self.acker.nack(it, None));
    }

    /// Acknowledges the message at [batch index](Messages::index) `index`.
    ///
    /// The entry is acknowledged once all of its messages are. A redelivery contains only the
    /// remaining ones. An index that is out of range or already acknowledged is ignored.
    pub fn ack_message(&mut self, index: u32) {
        let batch_messages = self.batch_messages;
        let part = self
            .part
            .get_or_insert_with(|| AckSet::full(batch_messages));
        if !part.ack(index) {
            return;
        }
        if part.left() > 0 {
            return self.acker.ack_message(self.position(), index);
        }
        self.settled = true;
        self.with_positions(|all| all.iter().for_each(|&it| self.acker.ack(it)));
    }

    /// Like [`Delivery::nack`], but redelivers after `delay` instead of the delay in the topic's
    /// policy.
    ///
    /// The delay is rounded up to milliseconds and capped at about 49 days. A subscription that
    /// rewinds ignores it.
    pub fn nack_after(mut self, delay: Duration) {
        self.settled = true;
        self.with_positions(|it| self.acker.nack(it, Some(delay_ms(delay))));
    }

    /// Returns the entry for redelivery without incrementing its [`Entry::redelivery_count`].
    ///
    /// On a subscription that [rewinds](Delivery::nack), it comes next if the program holds no other
    /// delivery. Otherwise prefetched entries overtake it, and a cumulative ack of those covers it.
    pub fn release(mut self) {
        self.settled = true;
        self.with_positions(|it| self.acker.release(it));
    }

    /// Sends the entry to the [dead-letter topic](crate#dead-letters).
    ///
    /// Without a dead-letter policy, the entry is dropped and counted in
    /// [`rejected_messages`](crate::SubscriptionStats::rejected_messages).
    pub fn reject(mut self) {
        self.settled = true;
        self.with_positions(|it| self.acker.reject(it));
    }

    /// Frees the delivery but leaves the entry unacknowledged, regardless of
    /// [`OnDrop`](crate::OnDrop).
    ///
    /// The consumer holds the entry until it closes or calls
    /// [`ack_position`](crate::Consumer::ack_position).
    pub fn keep(mut self) {
        self.settled = true;
        self.acker.rewinds.record_kept();
    }

    /// Borrows the entry.
    #[must_use]
    #[inline]
    pub fn entry(&self) -> Entry<'_> {
        let (meta, body) = match &self.storage {
            Storage::Shared { block, slot, .. } => (Meta::InBlock(block, *slot), block.body(*slot)),
            Storage::Converted(it) => (
                Meta::Own(&it.entry.meta, &it.entry.annotations),
                &*it.entry.body,
            ),
        };
        let unacked = self.part.as_ref().map(AckSet::words);
        Entry::new(body, meta, self.batch_messages, self.redeliveries, unacked)
    }

    /// See [`Entry::position`].
    #[must_use]
    pub fn position(&self) -> Position {
        self.entry().position()
    }

    /// Returns the position from which a seek or a reader receives this entry again. It differs from
    /// [`Delivery::position`] only for a chunked message, which has the position of its last chunk.
    #[must_use]
    pub fn start_position(&self) -> Position {
        self.with_positions(|it| it[0])
    }

    /// See [`Entry::message_count`].
    #[must_use]
    pub fn message_count(&self) -> u32 {
        self.entry().message_count()
    }

    /// See [`Entry::batch_messages`].
    #[must_use]
    #[inline]
    pub fn batch_messages(&self) -> u32 {
        self.batch_messages
    }

    /// See [`Entry::messages`].
    #[must_use]
    pub fn messages(&self) -> Messages<'_> {
        self.entry().messages()
    }

    /// See [`Entry::payload`].
    #[must_use]
    #[inline]
    pub fn payload(&self) -> &[u8] {
        self.entry().payload()
    }

    /// See [`Entry::key`].
    #[must_use]
    pub fn key(&self) -> Option<&[u8]> {
        self.entry().key()
    }

    /// See [`Entry::key_hash`].
    #[must_use]
    pub fn key_hash(&self) -> u32 {
        self.entry().key_hash()
    }

    /// See [`Entry::publish_time_ms`].
    #[must_use]
    pub fn publish_time_ms(&self) -> u64 {
        self.entry().publish_time_ms()
    }

    /// See [`Entry::arrived_ns`].
    #[must_use]
    pub fn arrived_ns(&self) -> u64 {
        self.entry().arrived_ns()
    }

    /// See [`Entry::appended_ns`].
    #[must_use]
    pub fn appended_ns(&self) -> u64 {
        self.entry().appended_ns()
    }

    /// See [`Entry::sequence`].
    #[must_use]
    pub fn sequence(&self) -> u64 {
        self.entry().sequence()
    }

    /// See [`Entry::redelivery_count`].
    #[must_use]
    pub fn redelivery_count(&self) -> u32 {
        self.redeliveries
    }

    pub(super) fn acker(&self) -> &Arc<Acker> {
        &self.acker
    }

    /// Calls `f` with the entries of the log that it stands for: several for a chunked message.
    fn with_positions<T>(&self, f: impl FnOnce(&[Position]) -> T) -> T {
        match &self.storage {
            Storage::Converted(it) if !it.entry.chunks.is_empty() => f(&it.entry.chunks),
            _ => f(&[self.position()]),
        }
    }

    #[inline(never)]
    fn on_dropped(&self) {
        self.with_positions(|it| self.acker.dropped(it));
    }

    /// Returns its set of unacknowledged messages, and makes it do nothing when it is dropped.
    pub(super) fn take_part(&mut self) -> Option<AckSet> {
        self.settled = true;
        self.part.take()
    }

    /// Returns another handle to the entry, which does nothing when it is dropped.
    #[inline]
    pub(super) fn share(&self) -> Delivery {
        Delivery {
            storage: self.storage.clone(),
            acker: Arc::clone(&self.acker),
            batch_messages: self.batch_messages,
            redeliveries: self.redeliveries,
            settled: true,
            part: None,
        }
    }

    /// Applies the [`OnDrop`](crate::OnDrop) action, even if dropping it would do nothing.
    pub(super) fn drop_unsettled(mut self) {
        self.settled = false;
    }
}

#[cold]
fn ack_chunks(converted: &Converted, acker: &Acker) {
    (converted.entry.chunks.iter()).for_each(|&chunk| acker.ack(chunk));
}

/// Rounds a redelivery delay up to milliseconds, saturating.
pub(super) fn delay_ms(delay: Duration) -> u32 {
    u32::try_from(delay.as_nanos().div_ceil(1_000_000)).unwrap_or(u32::MAX)
}

impl Drop for Delivery {
    #[inline]
    fn drop(&mut self) {
        if !self.settled {
            self.on_dropped();
        }
    }
}

impl fmt::Debug for Delivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Delivery").field(&self.entry()).finish()
    }
}
