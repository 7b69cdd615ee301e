//! Producers: entries in, receipts out.

mod builder;
mod forwarder;
mod receipt;

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use self::receipt::ReceiptTracker;
use crate::Clock;
use crate::context::{EntryLimit, TopicContext};
use crate::error::{ReceiptError, SendError, TrySendError};
use crate::message::{KEY_BYTES_MAX, Message, frame, key_hash};
use crate::port::{
    MESSAGES_PER_ENTRY_MAX, Numbered, OpenedProducer, ProducerHandle, ProducerSignal,
    ProducerState, PublishExtras,
};
use crate::shards::Shards;
use crate::wait::Waiter;

pub use builder::{ProducerBuilder, QUEUE_ENTRIES_MAX};
pub(crate) use forwarder::ForwardFn;
pub use forwarder::Forwarder;
pub use receipt::Receipt;

/// Publishes entries to one topic, in order. One thread at a time uses it (`&mut self`); several
/// producers of a topic are independent of each other.
///
/// A send copies the message into a slot shared with the shard: no allocation, no system call unless
/// the shard sleeps. What is sent before it is dropped or closed is published.
pub struct Producer {
    handle: ProducerHandle<Shards, ReceiptTracker>,
    opened: OpenedProducer,
    topic: Arc<TopicContext>,
    name: String,
    clock: Clock,
    /// The batch being encoded. Swapped with a slot's buffer to avoid a copy.
    batch: Vec<u8>,
    waiter: Waiter,
}

impl Producer {
    /// Name of the topic.
    #[must_use]
    pub fn topic(&self) -> &str {
        &self.topic.name
    }

    /// Its name, as given; may be empty.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// How often the topic had been given to a producer for itself alone when this one was attached;
    /// `None`: never. Whoever attaches again gives it: [`ProducerBuilder::topic_epoch`].
    #[must_use]
    pub fn topic_epoch(&self) -> Option<u64> {
        self.opened.topic_epoch
    }

    /// The highest [`Message::sequence`] that the topic had of producers of this name when this one
    /// was attached: to go on behind it. `None` if there is none, or the topic's policy does not have
    /// sequences count.
    #[must_use]
    pub fn last_sequence(&self) -> Option<u64> {
        self.opened.last_sequence
    }

    /// Sends a message without a key, as an entry of its own. Blocks while the queue is full.
    ///
    /// # Errors
    /// [`SendError`]: it was not sent and never will be.
    pub fn send(&mut self, payload: impl AsRef<[u8]>) -> Result<Receipt, SendError> {
        self.send_message(Message::new(payload.as_ref()))
    }

    /// Sends a message, as an entry of its own. Blocks while the queue is full.
    ///
    /// # Errors
    /// [`SendError`]: it was not sent and never will be.
    pub fn send_message(&mut self, message: Message<'_>) -> Result<Receipt, SendError> {
        self.check(&message)?;
        self.wait_for_room()?;
        self.push_one(&message);
        self.handle.notify();
        Ok(self.receipt())
    }

    /// Sends without blocking, or gives the payload back.
    ///
    /// # Errors
    /// [`TrySendError::Full`] while the queue is full, else why it cannot be sent; both hold `payload`.
    pub fn try_send<P: AsRef<[u8]>>(&mut self, payload: P) -> Result<Receipt, TrySendError<P>> {
        match self.try_send_message(Message::new(payload.as_ref())) {
            Ok(receipt) => Ok(receipt),
            Err(TrySendError::Full(_)) => Err(TrySendError::Full(payload)),
            Err(TrySendError::Failed { error, .. }) => Err(TrySendError::Failed { payload, error }),
        }
    }

    /// As [`Producer::try_send`] for a message, which is borrowed anyway.
    ///
    /// # Errors
    /// As [`Producer::try_send`].
    #[expect(clippy::result_large_err, reason = "returns the unsent message")]
    pub fn try_send_message<'m>(
        &mut self,
        message: Message<'m>,
    ) -> Result<Receipt, TrySendError<Message<'m>>> {
        let checked = self.check(&message).and_then(|()| self.has_room());
        match checked {
            Ok(true) => {
                self.push_one(&message);
                self.handle.notify();
                Ok(self.receipt())
            }
            Ok(false) => Err(TrySendError::Full(message)),
            Err(error) => Err(TrySendError::Failed {
                payload: message,
                error,
            }),
        }
    }

    /// Sends each message as an entry of its own while the queue has room, and tells the shard once
    /// for all of them. Gives how many it took and the receipt of the last, which comes after those
    /// before it. Takes a message from the iterator only when there is room for it; never blocks.
    ///
    /// # Errors
    /// [`SendError`] of the first message that cannot be sent; those before it were:
    /// [`Producer::sent`] counts them.
    pub fn try_send_each<'m, M: Into<Message<'m>>>(
        &mut self,
        messages: &mut impl Iterator<Item = M>,
    ) -> Result<(usize, Option<Receipt>), SendError> {
        /// Tells the shard whatever ends the loop: an iterator may panic.
        struct NotifyOnDrop<'p>(&'p mut Producer, usize);
        impl Drop for NotifyOnDrop<'_> {
            fn drop(&mut self) {
                if self.1 > 0 {
                    self.0.handle.notify();
                }
            }
        }
        let mut room = self.has_room()?;
        let mut pushed = NotifyOnDrop(self, 0);
        while room && let Some(message) = messages.next() {
            let message = message.into();
            pushed.0.check(&message)?;
            pushed.0.push_one(&message);
            pushed.1 += 1;
            room = pushed.0.handle.has_room();
        }
        let sent = pushed.1;
        drop(pushed);
        Ok((sent, (sent > 0).then(|| self.receipt())))
    }

    /// Sends messages as one entry: stored, delivered and acked as a whole. Blocks while the queue is
    /// full. The entry is stored under the key of its first message.
    ///
    /// # Errors
    /// [`SendError`]: none of them was sent and none will be.
    pub fn send_batch<'m, M: Into<Message<'m>>>(
        &mut self,
        messages: impl IntoIterator<Item = M>,
    ) -> Result<Receipt, SendError> {
        let mut batch = std::mem::take(&mut self.batch);
        batch.clear();
        let attributes = self.frame_batch(&mut batch, messages.into_iter().map(Into::into));
        self.batch = batch;
        let attributes = attributes?;
        self.wait_for_room()?;
        self.push(&attributes, std::mem::swap);
        self.handle.notify();
        Ok(self.receipt())
    }

    /// Waits until an entry has room in the queue: a following `try_send` is not refused as full. A
    /// future that needs no runtime; cancel safe, it takes nothing.
    ///
    /// # Errors
    /// [`SendError::Closed`] and the like: there will be no room any more.
    pub async fn ready(&mut self) -> Result<(), SendError> {
        poll_fn(|context| self.poll_ready(context)).await
    }

    /// As [`Producer::ready`], for those who write their own futures. The last waker is woken.
    ///
    /// # Errors
    /// As [`Producer::ready`].
    pub fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), SendError>> {
        self.poll_room(Some(context.waker()))
            .map_or(Poll::Pending, Poll::Ready)
    }

    /// Blocks until everything sent is as durable as the topic: no receipt is pending.
    ///
    /// # Errors
    /// The first [`ReceiptError`] of an entry sent since the last flush. The others may have failed or
    /// not: their own receipts tell. `WouldBlock` on a thread that runs the shard: use
    /// [`Producer::poll_flush`] with [`crate::Driver::run_until`].
    pub fn flush(&mut self) -> Result<(), ReceiptError> {
        if let Some(flushed) = self.try_flush(None) {
            return flushed;
        }
        if !self.waiter.may_block() {
            return Err(ReceiptError::WouldBlock);
        }
        let mut waiter = self.waiter.clone();
        let flushed = waiter.wait(None, |waker| self.try_flush(waker));
        self.waiter = waiter;
        flushed.expect("a wait without a timeout returns a value")
    }

    /// As [`Producer::flush`], for futures. The last waker is woken. Cancel safe.
    ///
    /// # Errors
    /// As [`Producer::flush`], without `WouldBlock`.
    pub fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<Result<(), ReceiptError>> {
        self.try_flush(Some(context.waker()))
            .map_or(Poll::Pending, Poll::Ready)
    }

    /// Entries sent so far.
    #[must_use]
    pub fn sent(&self) -> u64 {
        self.handle.sent()
    }

    /// Flushes, then detaches. Dropping a producer detaches it without waiting: what it sent is
    /// published all the same.
    ///
    /// # Errors
    /// As [`Producer::flush`]; the producer is detached all the same.
    pub fn close(mut self) -> Result<(), ReceiptError> {
        self.flush()
    }

    fn check(&self, message: &Message<'_>) -> Result<(), SendError> {
        let EntryLimit { bytes: max, option } = self.topic.entry_limit;
        let bytes = message.framed_bytes();
        let key_bytes = message.key.map_or(0, <[u8]>::len);
        if bytes <= max && key_bytes <= KEY_BYTES_MAX {
            return Ok(());
        }
        let topic = self.topic.name.clone();
        if key_bytes > KEY_BYTES_MAX {
            return Err(SendError::KeyTooLong {
                topic,
                bytes: key_bytes,
                max: KEY_BYTES_MAX,
            });
        }
        Err(SendError::TooLarge {
            topic,
            bytes,
            max,
            option,
        })
    }

    fn frame_batch<'m>(
        &self,
        body: &mut Vec<u8>,
        messages: impl Iterator<Item = Message<'m>>,
    ) -> Result<EntryAttributes, SendError> {
        let topic = || self.topic.name.clone();
        let EntryLimit { bytes: max, option } = self.topic.entry_limit;
        let mut attributes = EntryAttributes::default();
        for message in messages {
            self.check(&message)?;
            attributes.messages += 1;
            attributes.add(&message, &self.clock);
            if attributes.messages > MESSAGES_PER_ENTRY_MAX {
                let (messages, max) = (attributes.messages, MESSAGES_PER_ENTRY_MAX);
                return Err(SendError::BatchSize {
                    topic: topic(),
                    messages,
                    max,
                });
            }
            let bytes = body.len() + message.framed_bytes();
            if bytes > max {
                return Err(SendError::TooLarge {
                    topic: topic(),
                    bytes,
                    max,
                    option,
                });
            }
            if attributes.messages == 1 {
                attributes.key_hash = message.key.map_or(0, key_hash);
            }
            let earliest =
                attributes.intended_ns == 0 || message.intended_ns < attributes.intended_ns;
            if message.intended_ns != 0 && earliest {
                attributes.intended_ns = message.intended_ns;
            }
            frame(body, &message);
        }
        if attributes.messages == 0 {
            let max = MESSAGES_PER_ENTRY_MAX;
            return Err(SendError::BatchSize {
                topic: topic(),
                messages: 0,
                max,
            });
        }
        Ok(attributes)
    }

    fn wait_for_room(&mut self) -> Result<(), SendError> {
        if self.has_room()? {
            return Ok(());
        }
        if !self.waiter.may_block() {
            return Err(SendError::WouldBlock {
                topic: self.topic.name.clone(),
            });
        }
        let mut waiter = self.waiter.clone();
        let room = waiter.wait(None, |waker| self.poll_room(waker));
        self.waiter = waiter;
        room.expect("a wait without a timeout returns a value")
    }

    fn poll_room(&mut self, waker: Option<&Waker>) -> Option<Result<(), SendError>> {
        if let Some(waker) = waker {
            self.handle.signal().wait_for_space(waker);
        }
        match self.has_room() {
            Ok(true) => Some(Ok(())),
            Ok(false) => None,
            Err(error) => Some(Err(error)),
        }
    }

    /// Whether a push would succeed now.
    fn has_room(&mut self) -> Result<bool, SendError> {
        // Read once: a disk that is full now may have room at a second look.
        let state = self.handle.signal().state();
        if state != ProducerState::Open {
            return Err(self.state_error(state));
        }
        if self.handle.is_closed() {
            return Err(self.state_error(self.handle.signal().state()));
        }
        Ok(self.handle.has_room())
    }

    #[cold]
    fn state_error(&self, state: ProducerState) -> SendError {
        self.handle.signal().report_failure(self.handle.sent());
        let topic = self.topic.name.clone();
        match state {
            ProducerState::DiskFull => SendError::DiskFull {
                topic,
                dir: self.topic.engine.dir.to_path_buf(),
            },
            ProducerState::NoSegment => SendError::NoSegment { topic },
            ProducerState::Poisoned => SendError::Poisoned {
                topic,
                error: self
                    .handle
                    .signal()
                    .reason()
                    .unwrap_or("a write or sync failed")
                    .to_owned(),
            },
            ProducerState::Terminated => SendError::Terminated { topic },
            ProducerState::Fenced => SendError::ProducerFenced { topic },
            _ => SendError::Closed { topic },
        }
    }

    fn push_one(&mut self, message: &Message<'_>) {
        let mut attributes = EntryAttributes {
            messages: 1,
            key_hash: message.key.map_or(0, key_hash),
            intended_ns: message.intended_ns,
            extras: PublishExtras::default(),
        };
        attributes.add(message, &self.clock);
        self.push(&attributes, |_, body| frame(body, message));
    }

    /// Publishes an entry for which there is room; `fill` writes its body.
    fn push(
        &mut self,
        attributes: &EntryAttributes,
        fill: impl FnOnce(&mut Vec<u8>, &mut Vec<u8>),
    ) {
        let arrived_ns = match attributes.intended_ns {
            0 => self.clock.now_ns(),
            intended_ns => intended_ns,
        };
        let extras = attributes.boxed_extras(self.handle.signal());
        self.handle.prefetch();
        self.handle.push(arrived_ns, |slot| {
            fill(&mut self.batch, &mut slot.body);
            slot.messages = attributes.messages;
            slot.key_hash = attributes.key_hash;
            slot.extras = extras;
        });
    }

    /// The receipt of the entry pushed last.
    fn receipt(&mut self) -> Receipt {
        let sequence = self.sent() - 1;
        self.handle
            .pages()
            .receipt(sequence, self.topic.shards().wait_policy())
    }

    fn try_flush(&mut self, waker: Option<&Waker>) -> Option<Result<(), ReceiptError>> {
        if let Some(waker) = waker {
            self.handle.signal().wait_for_progress(waker);
        }
        let sent = self.sent();
        let receipts = self.handle.pages();
        if !receipts.all_complete(sent) {
            return None;
        }
        let Some(error) = receipts.take_failure(sent) else {
            return Some(Ok(()));
        };
        self.handle.signal().report_failure(sent);
        Some(Err(error))
    }
}

/// What is known of an entry besides its body.
#[derive(Default)]
struct EntryAttributes {
    messages: u32,
    key_hash: u32,
    intended_ns: u64,
    extras: PublishExtras,
}

impl EntryAttributes {
    fn add(&mut self, message: &Message<'_>, clock: &Clock) {
        if !message.has_extras() {
            self.extras.deadline_ms = 0;
            return;
        }
        self.add_times(message, clock);
        if let Some(sequence) = message.sequence {
            let all = self
                .extras
                .numbered
                .get_or_insert(Numbered::new(sequence, sequence));
            all.first = all.first.min(sequence);
            all.last = all.last.max(sequence);
        }
    }

    /// Of a batch the latest times count (rule D130): no message is delivered early, and none is
    /// dropped that another one of its entry would have been delivered with.
    fn add_times(&mut self, message: &Message<'_>, clock: &Clock) {
        let (deliver_at_ms, deadline_ms) = (
            message.deliver.unix_ms(clock),
            message.deadline.unix_ms(clock),
        );
        let times = &mut self.extras;
        times.deliver_at_ms = times.deliver_at_ms.max(deliver_at_ms);
        let none = deadline_ms == 0 || (self.messages > 1 && times.deadline_ms == 0);
        times.deadline_ms = if none {
            0
        } else {
            times.deadline_ms.max(deadline_ms)
        };
    }

    fn boxed_extras(&self, signal: &ProducerSignal) -> Option<Box<PublishExtras>> {
        (self.extras != PublishExtras::default()).then(|| {
            let mut extras = Box::new(self.extras);
            if let Some(numbered) = &mut extras.numbered {
                numbered.failures_seen = signal.failures_seen();
            }
            extras
        })
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        let request = self.handle.close_request();
        self.topic.shards().detach(self.handle.shard(), request);
    }
}

impl fmt::Debug for Producer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Producer")
            .field("topic", &self.topic.name)
            .field("name", &self.name)
            .field("sent", &self.handle.sent())
            .finish_non_exhaustive()
    }
}
