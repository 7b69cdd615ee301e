//! A message that is settled on its own, although it may share its entry with others.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use pelton_codec::native::Frame;

use super::acks::Acker;
use super::held::Held;
use super::tally::{
    ACK, DROP, NACK, NACK_AFTER, Outcome, POSTPONE, REJECT, RELEASE, Tally, UNSTARTED, retry_of,
};
use crate::Position;
use crate::consumer::{Delivery, Entry};
use crate::message::Message;
use crate::port::{AckSet, Data, Delay, DeliveryOp, Settlement};

/// One received message. Returned by [`Consumer::recv_message`](crate::Consumer::recv_message).
///
/// Settle it, from any thread, with [`ack`](ReceivedMessage::ack), [`nack`](ReceivedMessage::nack),
/// [`release`](ReceivedMessage::release) or [`reject`](ReceivedMessage::reject). Dropping it unsettled nacks
/// it by default; see [`OnDrop`](crate::OnDrop).
///
/// # Batches
/// An ack covers only this message, and takes effect at once. The other outcomes take effect when
/// every message of the batch is settled. The rejected messages then become a dead letter, and the others that
/// are unacknowledged come again together. If their outcomes differ, the order of precedence is nack, postpone,
/// release and drop. They wait for the longest delay that was asked for.
///
/// On an ordered subscription, the messages that have not been received yet follow the retry. They belong
/// to its entry, and so become a dead letter with it after the last attempt.
#[must_use = "a message that is dropped without an ack is redelivered by default"]
pub struct ReceivedMessage(
    /// `None` only within a method that consumes the message.
    Option<Unsettled>,
);

/// The contents of a [`ReceivedMessage`]. Like [`Held`], it has no padding, so that it can be moved
/// in registers.
#[derive(Clone)]
struct Unsettled {
    held: Held,
    /// Present if the entry has other messages.
    tally: Option<Arc<Tally>>,
    index: u32,
    /// Where its frame starts in the body.
    offset: u32,
}

/// Settles `messages` of an entry, and the entry itself if they are its last.
fn settle(held: Held, tally: Option<&Arc<Tally>>, outcome: Outcome, delay: Delay, messages: u32) {
    let Some(settled) = tally.map_or(Some(outcome), |it| it.record(outcome, delay, messages))
    else {
        if let Some(tally) = tally.filter(|_| ends_batch(outcome, held.acker())) {
            held.acker().retry_batch(held.id_and_key(), tally);
        }
        return;
    };
    match settled {
        // If every message was acked, the entry is acked as a whole too. That is not redundant: with
        // `acknowledgment_at_batch_index_level_enabled` off, the shard ignores acks of single messages.
        ACK => held.ack(),
        REJECT => held.reject(),
        UNSTARTED => {
            let messages = tally.map_or(messages, |it| it.unstarted());
            held.acker()
                .apply(held.id(), DeliveryOp::Unstarted(messages));
        }
        _ => match (retry_of(settled, delay, held.acker().op_of_drop()), tally) {
            (None, _) => held.abandon(),
            (Some(op), None) => held.retry(op),
            (Some(_), Some(tally)) => {
                tally.return_once(held.acker().op_of_drop(), |op| held.retry(op))
            }
        },
    }
}

/// Returns whether a message with this outcome comes again, and the rest of its batch has to follow it.
#[inline]
fn ends_batch(outcome: Outcome, acker: &Acker) -> bool {
    outcome >= DROP
        && acker.rewinds.is_enabled()
        && (outcome > DROP || acker.op_of_drop().is_some())
}

#[inline(never)]
fn ack_in_batch(held: Held, tally: Arc<Tally>, index: u32) {
    // Send the ack before counting it. Once it is counted, another thread may settle the last
    // message and nack the entry. If that nack reached the shard first, this message would be
    // redelivered.
    held.acker().ack_message(held.position(), index);
    settle(held, Some(&tally), ACK, Delay(0), 1);
}

impl ReceivedMessage {
    /// Wraps an entry of one message.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::consumer) fn single(held: Held) -> ReceivedMessage {
        ReceivedMessage(Some(Unsettled {
            held,
            tally: None,
            index: 0,
            offset: 0,
        }))
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn unsettled(&self) -> &Unsettled {
        self.0.as_ref().expect("it has not been consumed")
    }

    /// Returns the message: its payload, key, properties and event time.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # let mut consumer = topic.subscribe("billing").open()?;
    /// # let mut producer = topic.producer().open()?;
    /// use pelton::Message;
    ///
    /// producer.send_message(Message::from("order 1").key(b"ann").event_time_ms(1_000))?;
    ///
    /// let received = consumer.recv_message()?;
    /// let message = received.message();
    /// assert_eq!(message.payload, b"order 1");
    /// assert_eq!((message.key, message.event_time_ms), (Some(&b"ann"[..]), 1_000));
    /// received.ack();
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn message(&self) -> Message<'_> {
        let Unsettled { held, offset, .. } = self.unsettled();
        Message::first_of(&held.body()[*offset as usize..])
    }

    /// Returns the application's data. It starts at a multiple of 8 bytes if the library has sent the
    /// message alone, or as the first of a batch.
    ///
    /// The stored format has no padding, so other payloads may have any alignment, as may those
    /// that an early release stored. Two ways to read a struct always work, also for types with an
    /// alignment above 8: copy it with `zerocopy`'s `read_from_bytes`, or build it from
    /// `zerocopy::little_endian` fields.
    #[must_use]
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn payload(&self) -> &[u8] {
        self.message().payload
    }

    /// Returns the key.
    #[must_use]
    pub fn key(&self) -> Option<&[u8]> {
        self.message().key
    }

    /// Returns a property of the [entry](Entry::properties), such as the origin of a dead letter, or
    /// else of the message.
    #[must_use]
    pub fn property(&self, name: &str) -> Option<&str> {
        let of_entry = self.entry().properties().get(name);
        of_entry.or_else(|| self.message().properties.get(name))
    }

    /// See [`Entry::position`]. With the [index](ReceivedMessage::index), it is the id that Pulsar
    /// clients see.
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
        self.unsettled().held.acker().partition()
    }

    /// See [`Delivery::start_position`].
    #[must_use]
    pub fn start_position(&self) -> Position {
        self.unsettled().held.start_position()
    }

    /// Returns the message's zero-based index in its entry.
    #[must_use]
    pub fn index(&self) -> u32 {
        self.unsettled().index
    }

    /// See [`Entry::redelivery_count`].
    #[must_use]
    pub fn redelivery_count(&self) -> u32 {
        self.entry().redelivery_count()
    }

    /// See [`Entry::missed`]. In a batch, only the first message that is received has the count.
    #[must_use]
    #[inline]
    pub fn missed(&self) -> u64 {
        self.unsettled().held.missed.into()
    }

    /// See [`Delivery::extend_ack_timeout`]. The messages of a batch share one timeout.
    pub fn extend_ack_timeout(&self, time: Duration) {
        let held = &self.unsettled().held;
        held.acker().extend(held.id(), Some(time.into()));
    }

    /// Borrows the entry that contains the message, for its times and sequence number.
    #[must_use]
    #[inline]
    pub fn entry(&self) -> Entry<'_> {
        self.unsettled().held.entry(None)
    }

    /// Answers the message if it is a request. This does not acknowledge it. See [`Message::reply`].
    pub fn reply(&self, payload: impl AsRef<[u8]>) -> bool {
        self.message().reply(payload)
    }

    /// Returns whether its consumer has closed or the engine has shut down, so that an ack has no effect.
    #[must_use]
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn is_closed(&self) -> bool {
        self.unsettled().held.acker().refuses_acks()
    }

    /// Acknowledges this message. See [`Delivery::ack`].
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # let mut consumer = topic.subscribe("billing").open()?;
    /// # let mut producer = topic.producer().open()?;
    /// producer.send_batch(["a", "b"])?;
    /// consumer.recv_message()?.ack();
    /// consumer.close()?;
    ///
    /// // Only the other message of the batch is delivered again.
    /// let mut consumer = topic.subscribe("billing").open()?;
    /// assert_eq!(consumer.recv_message()?.payload(), b"b");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn ack(mut self) {
        let unsettled = self.0.take();
        // `self` is empty now, so its destructor has nothing to do. Skipping it lets the compiler
        // keep the value in registers, since a call to the destructor would need its address.
        std::mem::forget(self);
        let Unsettled {
            held, tally, index, ..
        } = unsettled.expect("it has not been consumed");
        match tally {
            None => held.ack(),
            Some(tally) => ack_in_batch(held, tally, index),
        }
    }

    /// Has this message redelivered. See [`Delivery::nack`].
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
    /// consumer.recv_message()?.nack();
    ///
    /// let again = consumer.recv_message()?;
    /// assert_eq!((again.payload(), again.redelivery_count()), (&b"order 1"[..], 1));
    /// again.ack();
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn nack(mut self) {
        self.settle(NACK, Delay(0));
    }

    /// Has this message redelivered after `delay`. See [`Delivery::nack_after`]. A batch uses its
    /// longest delay.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # let mut producer = topic.producer().open()?;
    /// use std::time::Duration;
    /// use pelton::SubscriptionKind;
    ///
    /// let mut consumer = topic.subscribe("workers").kind(SubscriptionKind::Shared).open()?;
    /// producer.send("order 1")?;
    /// producer.send("order 2")?;
    ///
    /// // The second message does not wait for the first.
    /// consumer.recv_message()?.nack_after(Duration::from_secs(3600));
    /// assert_eq!(consumer.recv_message()?.payload(), b"order 2");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn nack_after(mut self, delay: Duration) {
        self.settle(NACK_AFTER, delay.into());
    }

    /// Has this message redelivered after `delay`, without using an attempt. See [`Delivery::postpone`].
    /// A batch uses an attempt if another of its messages is nacked.
    pub fn postpone(mut self, delay: Duration) {
        self.settle(POSTPONE, delay.into());
    }

    /// Has this message redelivered without raising its redelivery count. See [`Delivery::release`].
    pub fn release(mut self) {
        self.settle(RELEASE, Delay(0));
    }

    /// Sends this message to the dead-letter topic. See [`Delivery::reject`].
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # let mut consumer = topic.subscribe("billing").open()?;
    /// # let mut producer = topic.producer().open()?;
    /// let mut dead = engine.topic("orders-billing-DLQ").open()?.subscribe("dlq").open()?;
    ///
    /// producer.send("not an order")?;
    /// consumer.recv_message()?.reject();
    /// assert_eq!(dead.recv_message()?.payload(), b"not an order");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn reject(mut self) {
        if self.is_in_batch() {
            // The batch may be retried for another message, and the shard then leaves this one out.
            let Unsettled { held, index, .. } = self.unsettled();
            (held.acker()).apply_again_if_moved(held.id(), DeliveryOp::RejectMessage(*index));
        }
        self.settle(REJECT, Delay(0));
    }

    fn settle(&mut self, outcome: Outcome, delay: Delay) {
        if let Some(Unsettled { held, tally, .. }) = self.0.take() {
            settle(held, tally.as_ref(), outcome, delay, 1);
        }
    }
}

/// For [workers](crate::workers), which settle a message on the application's behalf.
impl ReceivedMessage {
    /// Returns a second handle. One of the two must be [forgotten](ReceivedMessage::forget).
    pub(crate) fn duplicate(&self) -> ReceivedMessage {
        ReceivedMessage(self.0.clone())
    }

    pub(crate) fn is_in_batch(&self) -> bool {
        self.unsettled().tally.is_some()
    }

    /// Like [`ReceivedMessage::duplicate`], or `None` if the entry has other messages.
    pub(crate) fn duplicate_as_delivery(&self) -> Option<Delivery> {
        (!self.is_in_batch()).then(|| Delivery::new(self.unsettled().held.clone(), None))
    }

    /// Drops the handle without settling the message.
    pub(crate) fn forget(mut self) {
        self.0 = None;
    }

    /// Returns a message that the application has not seen, without counting an attempt.
    pub(crate) fn give_back(mut self) {
        self.settle(UNSTARTED, Delay(0));
    }

    /// See [`Settlement::NoteError`].
    pub(crate) fn note_error(&self, text: &str) {
        let held = &self.unsettled().held;
        let note = Settlement::NoteError(Box::new((held.id(), text.to_owned())));
        (held.acker()).push_again_if_moved(Data::new(held.acker().id(), note));
    }
}

impl Drop for ReceivedMessage {
    fn drop(&mut self) {
        self.settle(DROP, Delay(0));
    }
}

impl fmt::Debug for ReceivedMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReceivedMessage")
            .field("position", &self.position())
            .field("index", &self.index())
            .field("bytes", &self.payload().len())
            .finish()
    }
}

/// An iterator over the unacknowledged messages of a delivery. Returned by
/// [`Delivery::into_messages`].
///
/// Messages that it has not yielded when it is dropped count as dropped.
#[derive(Debug)]
#[must_use = "messages that are dropped without an ack are redelivered by default"]
pub(in crate::consumer) struct IntoMessages {
    /// `None` once `left` is 0.
    held: Option<Held>,
    tally: Option<Arc<Tally>>,
    /// The messages to yield; `None` yields all.
    wanted: Option<AckSet>,
    left: u32,
    /// The index and offset of the next frame.
    index: u32,
    offset: usize,
}

impl IntoMessages {
    /// Uses `spare` for a batch if nothing else refers to it, and otherwise replaces it.
    #[inline]
    pub(in crate::consumer) fn new(
        delivery: Delivery,
        spare: &mut Option<Arc<Tally>>,
    ) -> IntoMessages {
        let left = delivery.message_count();
        let (held, wanted) = delivery.into_parts();
        let mut tally = None;
        if held.batch_messages() > 1 {
            let fresh = Tally::new(left);
            match spare.as_mut().and_then(Arc::get_mut) {
                Some(unused) => *unused = fresh,
                None => *spare = Some(Arc::new(fresh)),
            }
            tally.clone_from(spare);
        }
        IntoMessages {
            held: (left > 0).then_some(held),
            tally,
            wanted,
            left,
            index: 0,
            offset: 0,
        }
    }

    /// Returns the messages that have not been yielded, without counting an attempt.
    pub(in crate::consumer) fn give_back(&mut self) {
        if let Some(held) = self.held.take() {
            settle(held, self.tally.as_ref(), UNSTARTED, Delay(0), self.left);
        }
    }

    /// Returns them if they would overtake the retry of an earlier entry, and reports whether it has.
    pub(in crate::consumer) fn yield_to_retry(&mut self) -> bool {
        let follows = |it: &mut Held| it.acker().rewinds.will_take(it.id_and_key().1);
        // Unlike `give_back`, this keeps later entries behind them.
        let postpone = |held| settle(held, self.tally.as_ref(), POSTPONE, Delay(0), self.left);
        self.held.take_if(follows).map(postpone).is_some()
    }

    /// Returns whether a message that it has yielded will be redelivered.
    pub(in crate::consumer) fn is_returning(&self) -> bool {
        (self.tally.as_ref()).is_some_and(|it| it.outcome() > REJECT)
    }

    /// Returns whether the remaining messages would overtake the retry of one on an ordered subscription.
    pub(in crate::consumer) fn awaits_retry(&self) -> bool {
        (self.tally.as_ref().zip(self.held.as_ref()))
            .is_some_and(|(it, held)| ends_batch(it.outcome(), held.acker()))
    }

    /// Returns the entry, unless all of its messages have been yielded.
    pub(in crate::consumer) fn held(&self) -> Option<&Held> {
        self.held.as_ref()
    }
}

impl Iterator for IntoMessages {
    type Item = ReceivedMessage;

    #[inline]
    fn next(&mut self) -> Option<ReceivedMessage> {
        let held = self.held.as_mut()?;
        let (mut index, mut offset) = (0, 0);
        if self.tally.is_some() {
            let body = held.body();
            loop {
                (index, offset) = (self.index, self.offset);
                let (_, rest) = Frame::split(&body[offset..])?;
                (self.index, self.offset) = (index + 1, body.len() - rest.len());
                if self.wanted.as_ref().is_none_or(|it| it.contains(index)) {
                    break;
                }
            }
        }
        if index > 0 && held.acker().has_timeout() {
            // Each message of a batch gets the whole time.
            held.acker().extend(held.id(), None);
        }
        self.left -= 1;
        let (held, tally) = match self.left {
            0 => (self.held.take()?, self.tally.take()),
            _ => {
                let own = held.clone();
                held.missed = 0;
                (own, self.tally.clone())
            }
        };
        Some(ReceivedMessage(Some(Unsettled {
            held,
            tally,
            index,
            offset: offset as u32,
        })))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (0, Some(self.left as usize))
    }
}

impl Drop for IntoMessages {
    #[inline]
    fn drop(&mut self) {
        if let Some(held) = self.held.take() {
            settle(held, self.tally.as_ref(), DROP, Delay(0), self.left);
        }
    }
}

impl Delivery {
    /// Splits the delivery into its unacknowledged messages, each of which is settled on its own.
    ///
    /// [`Consumer::messages`](crate::Consumer::messages) does this for you.
    pub fn into_messages(self) -> impl Iterator<Item = ReceivedMessage> {
        IntoMessages::new(self, &mut None)
    }
}
