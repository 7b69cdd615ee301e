//! What a consumer receives: an entry, and the duty to say what became of it.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::acks::Acker;
use super::entry::Entry;
use crate::Position;
use crate::message::Messages;
use crate::port::{AckSet, Block, Data};

/// One entry, handed over to a consumer. Say [`Delivery::ack`] or [`Delivery::nack`]; from any thread.
///
/// It holds on to memory of its shard, shared with its neighbours: keep it as long as the work takes,
/// not longer. Dropped without a word it is nacked ([`OnDrop`]).
#[must_use = "a delivery that is dropped without an ack is redelivered by default"]
pub struct Delivery {
    block: Arc<Block>,
    acker: Arc<Acker>,
    slot: u32,
    redeliveries: u32,
    settled: bool,
    /// What of it is not acked, once that is not all of it.
    part: Option<AckSet>,
}

impl Delivery {
    pub(super) fn new(
        block: Arc<Block>,
        slot: u32,
        redeliveries: u32,
        part: Option<AckSet>,
        acker: Arc<Acker>,
    ) -> Delivery {
        Delivery {
            block,
            acker,
            slot,
            redeliveries,
            settled: false,
            part,
        }
    }

    /// It is done: never delivered to this subscription again. The ack is on its way when this
    /// returns; it is durable with one of the next commits ([`crate::Consumer::flush_acks`] waits for
    /// that). Waits, shortly, only if the shard's data lane is full; never inside a handler.
    pub fn ack(mut self) {
        self.settled = true;
        self.acker.ack(self.position());
    }

    /// It could not be handled: deliver it again, to this consumer or another one of the
    /// subscription. Its [`Entry::redelivery_count`] rises. An Exclusive or Failover subscription, whose
    /// entries go in order, starts again at its first unacked entry instead, and counts nothing: what
    /// is on its way to the consumer comes twice. Grants nothing: see [`crate::Consumer::grant`].
    pub fn nack(mut self) {
        self.settled = true;
        self.acker.push(Data::Nack {
            consumer: self.acker.id(),
            position: self.position(),
        });
    }

    /// One message of it is done: the one at this place in its batch ([`Messages::index`]). Ack the
    /// last one, and the whole entry is; nack it, and the rest comes again. A place that is acked
    /// already, or that the batch does not have, changes nothing.
    pub fn ack_message(&mut self, index: u32) {
        let batch_messages = self.block.meta(self.slot).messages;
        let part = self
            .part
            .get_or_insert_with(|| AckSet::full(batch_messages));
        if !part.contains(index) {
            return;
        }
        let mut unacked: Box<[u64]> = part.words().into();
        unacked[index as usize / 64] &= !(1 << (index % 64));
        part.merge(&unacked);
        self.settled = part.left() == 0;
        self.acker.ack_part(self.position(), unacked, false);
    }

    /// As [`Delivery::nack`], but not before `delay` from now, whatever the topic's policy says; in
    /// milliseconds, rounded up, 49 days at most. Exclusive and Failover know no delay.
    pub fn nack_after(mut self, delay: Duration) {
        self.settled = true;
        self.acker.push(Data::NackLater {
            consumer: self.acker.id(),
            position: self.position(),
            delay_ms: u32::try_from(delay.as_nanos().div_ceil(1_000_000)).unwrap_or(u32::MAX),
        });
    }

    /// It goes back as if it had not been received: its [`Entry::redelivery_count`] stays.
    pub fn release(mut self) {
        self.settled = true;
        self.acker.push(Data::Release {
            consumer: self.acker.id(),
            position: self.position(),
        });
    }

    /// It cannot be handled: it goes to the dead-letter topic of the topic's policy
    /// ([`crate::DeadLetter`]) and is acked once a copy is durable there. Without such a policy it is
    /// dropped and counted ([`crate::SubscriptionStats::rejected_messages`]).
    pub fn reject(mut self) {
        self.settled = true;
        self.acker.push(Data::Reject {
            consumer: self.acker.id(),
            position: self.position(),
        });
    }

    /// Neither: it stays with the consumer until that is closed, whatever its [`OnDrop`].
    pub fn keep(mut self) {
        self.settled = true;
    }

    /// The entry itself.
    #[must_use]
    pub fn entry(&self) -> Entry<'_> {
        Entry::new(
            self.block.properties(self.slot),
            self.block.body(self.slot),
            self.block.meta(self.slot),
            self.redeliveries,
            self.part.as_ref().map(AckSet::words),
        )
    }

    /// See [`Entry::position`].
    #[must_use]
    pub fn position(&self) -> Position {
        self.block.meta(self.slot).position
    }

    /// See [`Entry::message_count`].
    #[must_use]
    pub fn message_count(&self) -> u32 {
        self.entry().message_count()
    }

    /// See [`Entry::batch_messages`].
    #[must_use]
    pub fn batch_messages(&self) -> u32 {
        self.block.meta(self.slot).messages
    }

    /// See [`Entry::messages`].
    #[must_use]
    pub fn messages(&self) -> Messages<'_> {
        self.entry().messages()
    }

    /// See [`Entry::payload`].
    #[must_use]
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
}

impl Drop for Delivery {
    fn drop(&mut self) {
        if !self.settled {
            self.acker.dropped(self.position());
        }
    }
}

impl fmt::Debug for Delivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Delivery").field(&self.entry()).finish()
    }
}
