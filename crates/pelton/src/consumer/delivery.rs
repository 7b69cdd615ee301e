//! A received entry and the ways to settle it.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::acks::Acker;
use super::convert::Converted;
use super::entry::{Entry, Meta};
use crate::Position;
use crate::message::Messages;
use crate::port::{AckSet, EntryBuf, Loan};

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
    batch_messages: u32,
    redeliveries: u32,
    settled: bool,
    /// The unacknowledged messages of a partly acknowledged batch.
    part: Option<AckSet>,
}

/// Where a delivery's entry is.
#[derive(Clone)]
pub(super) struct Storage {
    /// The consumer's acker, and the entry's block unless it is converted.
    pub(super) loan: Loan<Acker, EntryBuf>,
    pub(super) converted: Option<Arc<Converted>>,
    pub(super) slot: u32,
    /// It has no meaning for a chunked message.
    pub(super) ordinal: u64,
}

impl Delivery {
    #[inline(always)]
    pub(super) fn new(
        storage: Storage,
        batch_messages: u32,
        redeliveries: u32,
        part: Option<AckSet>,
    ) -> Delivery {
        Delivery {
            storage,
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
    #[inline(always)]
    pub fn ack(mut self) {
        self.ack_in_place();
    }

    #[inline(always)]
    pub(super) fn ack_in_place(&mut self) {
        self.settled = true;
        match self.storage.loan.item() {
            Some(block) => {
                let (ordinal, slot) = (self.storage.ordinal, self.storage.slot);
                (self.acker()).ack_received(ordinal, 1, move |_| block.position(slot));
            }
            None => self.ack_converted(),
        }
    }

    #[inline(never)]
    fn ack_converted(&self) {
        let (acker, entry) = (self.acker(), &self.converted().entry);
        match &*entry.chunks {
            [] => acker.ack_received(self.storage.ordinal, 1, |_| entry.meta.position),
            chunks => chunks.iter().for_each(|&chunk| acker.ack(chunk)),
        }
    }

    /// Negatively acknowledges the entry, so that it is redelivered.
    ///
    /// A Shared or KeyShared subscription redelivers this entry, possibly to another consumer, and
    /// increments its [`Entry::redelivery_count`]. An Exclusive or Failover subscription preserves
    /// order by rewinding, unless it has a [backoff](crate::SubscribeBuilder::redelivery_backoff):
    /// the next entry received is its first unacknowledged one, and the others follow. Entries that
    /// are acknowledged before the next receive do not return. A nack returns no permits.
    pub fn nack(mut self) {
        self.nack_in_place(None);
    }

    pub(super) fn nack_in_place(&mut self, delay_ms: Option<u32>) {
        self.settled = true;
        self.with_positions(|it| self.acker().nack(it, delay_ms, self.is_alone()));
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
            return self.acker().ack_message(self.position(), index);
        }
        self.settled = true;
        self.with_positions(|all| all.iter().for_each(|&it| self.acker().ack(it)));
    }

    /// Like [`Delivery::nack`], but redelivers after `delay` instead of the delay in the topic's
    /// policy.
    ///
    /// The delay is rounded up to milliseconds and capped at about 49 days. A subscription that
    /// rewinds ignores it.
    pub fn nack_after(mut self, delay: Duration) {
        self.nack_in_place(Some(delay_ms(delay)));
    }

    /// Returns the entry for redelivery without incrementing its [`Entry::redelivery_count`].
    ///
    /// On a subscription that [rewinds](Delivery::nack), it comes next if the program holds no other
    /// delivery. Otherwise prefetched entries overtake it, and a cumulative ack of those covers it.
    pub fn release(mut self) {
        self.settled = true;
        self.with_positions(|it| self.acker().release(it, self.is_alone()));
    }

    /// Sends the entry to the [dead-letter topic](crate#dead-letters).
    ///
    /// Without a dead-letter policy, the entry is dropped and counted in
    /// [`rejected_messages`](crate::SubscriptionStats::rejected_messages).
    pub fn reject(mut self) {
        self.reject_in_place();
    }

    pub(super) fn reject_in_place(&mut self) {
        self.settled = true;
        self.with_positions(|it| self.acker().reject(it));
    }

    /// Frees the delivery but leaves the entry unacknowledged, regardless of
    /// [`OnDrop`](crate::OnDrop).
    ///
    /// The consumer holds the entry until it closes or calls
    /// [`ack_position`](crate::Consumer::ack_position).
    pub fn keep(mut self) {
        self.settled = true;
        self.acker().rewinds.record_kept();
    }

    /// Borrows the entry.
    #[must_use]
    #[inline(always)]
    pub fn entry(&self) -> Entry<'_> {
        let meta = match self.storage.loan.item() {
            Some(block) => Meta::InBlock(block, self.storage.slot),
            None => {
                let entry = &self.converted().entry;
                Meta::Own(&entry.meta, &entry.annotations)
            }
        };
        let unacked = self.part.as_ref().map(AckSet::words);
        Entry::new(
            self.body(),
            meta,
            self.batch_messages,
            self.redeliveries,
            unacked,
        )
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

    #[inline(always)]
    pub(super) fn acker(&self) -> &Acker {
        self.storage.loan.value()
    }

    #[inline(always)]
    pub(super) fn body(&self) -> &[u8] {
        match self.storage.loan.item() {
            Some(block) => block.body(self.storage.slot),
            None => &self.converted().entry.body,
        }
    }

    #[inline(always)]
    fn converted(&self) -> &Converted {
        let converted = self.storage.converted.as_ref();
        converted.expect("an entry without a block is converted")
    }

    /// Returns whether the application holds no other delivery of the consumer.
    fn is_alone(&self) -> bool {
        self.storage.loan.loans() <= 1
    }

    /// Calls `f` with the entries of the log that it stands for: several for a chunked message.
    fn with_positions<T>(&self, f: impl FnOnce(&[Position]) -> T) -> T {
        match &self.storage.converted {
            Some(it) if !it.entry.chunks.is_empty() => f(&it.entry.chunks),
            _ => f(&[self.position()]),
        }
    }

    #[inline(never)]
    fn on_dropped(&self) {
        self.with_positions(|it| self.acker().dropped(it, self.is_alone()));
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
            batch_messages: self.batch_messages,
            redeliveries: self.redeliveries,
            settled: true,
            part: None,
        }
    }

    /// Has the [`OnDrop`](crate::OnDrop) action applied when it is dropped.
    pub(super) fn unsettle(&mut self) {
        self.settled = false;
    }
}

/// Rounds a redelivery delay up to milliseconds, saturating.
pub(super) fn delay_ms(delay: Duration) -> u32 {
    u32::try_from(delay.as_nanos().div_ceil(1_000_000)).unwrap_or(u32::MAX)
}

impl Drop for Delivery {
    #[inline(always)]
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
