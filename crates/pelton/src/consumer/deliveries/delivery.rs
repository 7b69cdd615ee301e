//! A received entry.

use std::fmt;
use std::time::Duration;

use super::acks::Acker;
use super::entry::Entry;
use super::held::Held;
use crate::Position;
use crate::message::Messages;
use crate::port::{AckSet, ConsumerId, DeliveryId, TopicId};
use crate::shards::Shards;

/// An entry received by a consumer: one message, or a whole batch.
///
/// Settle it, from any thread, with [`ack`](Delivery::ack), [`nack`](Delivery::nack),
/// [`release`](Delivery::release) or [`reject`](Delivery::reject). Dropping it unsettled nacks it
/// by default; see [`OnDrop`](crate::OnDrop).
///
/// A delivery may keep a shared block of memory alive, typically 64 KiB, or 256 KiB if it was read
/// from disk. Once such blocks take much of the engine's memory, small entries are copied as they
/// are received, so holding a delivery for long holds up no others.
#[must_use = "a delivery that is dropped without an ack is redelivered by default"]
pub struct Delivery {
    /// `None` only within a method that consumes the delivery.
    held: Option<Held>,
    /// The unacknowledged messages of a partly acknowledged batch.
    part: Option<AckSet>,
}

impl Delivery {
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::consumer) fn new(held: Held, part: Option<AckSet>) -> Delivery {
        let held = Some(held);
        Delivery { held, part }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn held(&self) -> &Held {
        self.held.as_ref().expect("it has not been consumed")
    }

    /// See [`DeliveryId::number`].
    pub(in crate::consumer) fn number(&self) -> u32 {
        self.held().number
    }

    /// Returns the entry and its unacknowledged messages, without settling anything.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::consumer) fn into_parts(mut self) -> (Held, Option<AckSet>) {
        let held = self.held.take().expect("it has not been consumed");
        let part = self.part.take();
        // `self` is empty now, so its destructor has nothing to do. Skipping it lets the compiler
        // keep the value in registers, since a call to the destructor would need its address.
        std::mem::forget(self);
        (held, part)
    }

    /// Acknowledges the entry with **all of its messages**, so that this subscription does not
    /// deliver it again.
    ///
    /// The ack becomes durable with a later commit;
    /// [`Consumer::flush_acks`](crate::Consumer::flush_acks) waits for that. This call blocks
    /// briefly if the shard's queue is full, except on a thread that runs a shard.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # let mut consumer = topic.subscribe("billing").open()?;
    /// # let mut producer = topic.producer().open()?;
    /// producer.send_batch(["a", "b"])?;
    ///
    /// let delivery = consumer.recv()?;
    /// for message in delivery.messages() {
    ///     println!("{:?}", message.payload);
    /// }
    /// delivery.ack();
    ///
    /// consumer.flush_acks()?;
    /// assert_eq!(topic.subscriptions()?[0].backlog_messages, 0);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn ack(self) {
        self.into_parts().0.ack();
    }

    /// Negatively acknowledges the entry, so that it is redelivered.
    ///
    /// The first retry is immediate, and later ones wait for a
    /// [backoff](crate::SubscribeBuilder::redelivery_backoff). Each increments
    /// [`Entry::redelivery_count`]. A nack returns no permits.
    ///
    /// A Shared subscription delivers other entries meanwhile. An Exclusive or Failover one waits for
    /// the retry, and *rewinds*: the next entry received is its first unacknowledged one, and the others
    /// follow. A KeyShared one does the same for the entry's key. So an entry that always fails holds
    /// up the later ones until it is [rejected](Delivery::reject) or has used its
    /// [attempts](crate::SubscribeBuilder::attempts).
    ///
    /// If the program still holds other deliveries, the rewind starts only with its next receive, so
    /// those that it acknowledges until then do not return. A `try_recv` finds nothing until the shard
    /// has carried it out.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # let mut producer = topic.producer().open()?;
    /// use pelton::SubscriptionKind;
    ///
    /// let mut consumer = topic.subscribe("workers").kind(SubscriptionKind::Shared).open()?;
    /// producer.send_batch(["a", "b"])?;
    /// consumer.recv()?.nack();
    ///
    /// let again = consumer.recv()?;
    /// assert_eq!((again.message_count(), again.redelivery_count()), (2, 1));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn nack(self) {
        self.into_parts().0.nack(None);
    }

    /// Acknowledges the message at [batch index](Messages::index) `index`.
    ///
    /// The entry is acknowledged once all of its messages are. A redelivery contains only the
    /// remaining ones. An index that is out of range or already acknowledged is ignored.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # let mut producer = topic.producer().open()?;
    /// use pelton::SubscriptionKind;
    ///
    /// let mut consumer = topic.subscribe("workers").kind(SubscriptionKind::Shared).open()?;
    /// producer.send_batch(["a", "b", "c"])?;
    ///
    /// let mut delivery = consumer.recv()?;
    /// delivery.ack_message(1);
    /// delivery.nack();
    ///
    /// let again = consumer.recv()?;
    /// let payloads: Vec<_> = again.messages().map(|message| message.payload).collect();
    /// assert_eq!(payloads, [b"a", b"c"]);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn ack_message(&mut self, index: u32) {
        let batch_messages = self.batch_messages();
        let part = self
            .part
            .get_or_insert_with(|| AckSet::full(batch_messages));
        if !part.ack(index) {
            return;
        }
        if part.left() > 0 {
            return self.acker().ack_message(self.position(), index);
        }
        self.held().ack_by_position();
    }

    /// Like [`Delivery::nack`], but redelivers after `delay` instead of the backoff.
    ///
    /// The delay is rounded up to milliseconds, or beyond 24 days to seconds. On a durable topic it is
    /// stored like an ack, and so survives a restart.
    pub fn nack_after(self, delay: Duration) {
        self.into_parts().0.nack(Some(delay.into()));
    }

    /// Like [`Delivery::nack_after`], but uses no attempt: the entry's redelivery count stays as it is,
    /// and it cannot become a dead letter by this.
    ///
    /// The entry keeps its position, so it needs no room in a backlog quota. As after a nack,
    /// an ordered subscription or its key waits for it. It is not delivered early, also after a restart
    /// once the delay is stored, but a TTL or a deadline still ends it.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # let mut producer = topic.producer().open()?;
    /// let mut pool = topic.subscribe("workers").open_shared()?;
    /// producer.send("order 1")?;
    /// pool.recv()?.postpone(std::time::Duration::from_millis(10));
    ///
    /// assert_eq!(pool.recv()?.redelivery_count(), 0);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn postpone(self, delay: Duration) {
        self.into_parts().0.postpone(delay.into());
    }

    /// Returns the entry for redelivery without incrementing its [`Entry::redelivery_count`].
    ///
    /// The first release of an entry has no delay, and later ones wait for the
    /// [backoff](crate::SubscribeBuilder::redelivery_backoff). An ordered subscription [rewinds](Delivery::nack).
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # let mut producer = topic.producer().open()?;
    /// use pelton::SubscriptionKind;
    ///
    /// let mut consumer = topic.subscribe("workers").kind(SubscriptionKind::Shared).open()?;
    /// producer.send("order 1")?;
    /// consumer.recv()?.release();
    ///
    /// assert_eq!(consumer.recv()?.redelivery_count(), 0);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn release(self) {
        self.into_parts().0.release();
    }

    /// Sends the entry to the [dead-letter topic](crate::policy#dead-letters).
    pub fn reject(self) {
        self.into_parts().0.reject();
    }

    /// Frees the delivery but leaves the entry unacknowledged, regardless of
    /// [`OnDrop`](crate::OnDrop).
    ///
    /// The consumer holds the entry until it closes or calls
    /// [`ack_position`](crate::Consumer::ack_position).
    pub fn keep(self) {
        self.into_parts().0.acker().rewinds.record_kept();
    }

    /// Keeps the delivery from [timing out](crate::SubscribeBuilder::ack_timeout) for `time` from now.
    /// A long job can call this whenever it makes progress.
    ///
    /// It never shortens the timeout, and does nothing if that has passed or the consumer has none. The
    /// time is rounded up like the delay of [`Delivery::nack_after`].
    pub fn extend_ack_timeout(&self, time: Duration) {
        self.acker().extend(self.held().id(), Some(time.into()));
    }

    /// See [`Entry::missed`].
    #[must_use]
    #[inline]
    pub fn missed(&self) -> u64 {
        self.held().missed.into()
    }

    /// Borrows the entry.
    #[must_use]
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn entry(&self) -> Entry<'_> {
        self.held().entry(self.part.as_ref().map(AckSet::words))
    }

    /// See [`Entry::position`].
    #[must_use]
    pub fn position(&self) -> Position {
        self.entry().position()
    }

    /// Returns the `n` of the partition `<name>-partition-<n>` to which its position belongs, or 0 on a plain topic.
    ///
    /// That is its index in the [`partitions`](crate::Consumer::partitions) of a consumer of the whole topic.
    /// The handle of one partition lists only itself, and a `Topic` lists none that were added after it was opened.
    #[must_use]
    pub fn partition(&self) -> usize {
        self.held().acker().partition()
    }

    /// Returns the position from which a seek or a reader receives this entry again. It differs from
    /// [`Delivery::position`] only for a chunked message, which has the position of its last chunk.
    #[must_use]
    pub fn start_position(&self) -> Position {
        self.held().start_position()
    }

    /// See [`Entry::message_count`].
    #[must_use]
    pub fn message_count(&self) -> u32 {
        self.entry().message_count()
    }

    /// See [`Entry::batch_messages`].
    #[must_use]
    #[inline]
    pub(in crate::consumer) fn batch_messages(&self) -> u32 {
        self.held().batch_messages()
    }

    /// See [`Entry::messages`].
    #[must_use]
    pub fn messages(&self) -> Messages<'_> {
        self.entry().messages()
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

    /// See [`Entry::sequence`].
    #[must_use]
    pub fn sequence(&self) -> u64 {
        self.entry().sequence()
    }

    /// See [`Entry::redelivery_count`].
    #[must_use]
    pub fn redelivery_count(&self) -> u32 {
        self.held().redeliveries
    }

    /// Returns its engine and its topic, if an atomic write can ack it.
    pub(crate) fn source(&self) -> Option<(&Shards, TopicId)> {
        self.acker().source()
    }

    /// Returns the number of its chunks, or 1.
    pub(crate) fn stored_entries(&self) -> usize {
        self.held().with_positions(<[_]>::len)
    }

    /// Identifies it to an atomic write.
    pub(crate) fn as_input(&self) -> (ConsumerId, DeliveryId) {
        (self.acker().id(), self.held().id())
    }

    /// Leaves the settling of `inputs` to the atomic write that has just been submitted.
    ///
    /// A write that fails rewinds the keys of its inputs. If the application had begun its next write by then,
    /// that would have stale and new inputs, and so fail and rewind in turn, without end. So after a write with
    /// several inputs, an ordered consumer receives nothing until the shard has seen the write.
    pub(crate) fn leave_to_write(inputs: &mut Vec<Delivery>) {
        let (are_several, mut asked) = (inputs.len() > 1, None);
        for (held, _) in inputs.drain(..).map(Delivery::into_parts) {
            let acker = held.acker();
            if are_several
                && acker.rewinds.is_enabled()
                && asked.replace(acker.id()) != Some(acker.id())
            {
                acker.rewind(crate::port::Settlement::Rewind);
            }
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::consumer) fn acker(&self) -> &Acker {
        self.held().acker()
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        let is_acked = self.part.as_ref().is_some_and(|it| it.left() == 0);
        if let Some(held) = self.held.take().filter(|_| !is_acked) {
            held.abandon();
        }
    }
}

impl fmt::Debug for Delivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Delivery").field(&self.entry()).finish()
    }
}
