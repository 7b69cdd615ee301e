//! Publishing.
//!
//! An entry reaches its topic in one of two ways. If the topic has an open shared tail, the
//! producer *appends* the entry there itself, and the receipt is complete at once; see [`tail`]. On a
//! durable topic it may have to wait for a [watermark](watermarked).
//! Otherwise it *queues* the entry in its ring, and the shard takes it from there and completes the
//! receipt later.
//!
//! Queueing needs *room*: a free slot in the ring and, for a body that does not fit in the slot,
//! memory from the shard's budget. The send methods differ mainly in how they wait for that.

mod appends;
mod asynchronous;
mod attributes;
mod batch;
mod builder;
mod by_key;
mod claim;
mod each;
mod forwarder;
mod job_outputs;
mod pending_reply;
mod receipt;
mod request;
mod sender;
mod tail;
mod timeout;
mod watermarked;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use self::attributes::{EntryAttributes, write_single};
use self::receipt::{ReceiptTracker, blame_fork};
use self::sender::Outcomes;
use self::watermarked::Watermarked;
use crate::context::{EntryLimit, TopicContext};
use crate::coop::Coop;
use crate::error::{ReceiptError, SendError, TrySendError};
use crate::job_sends;
use crate::message::{
    AsMessage, ID_BYTES_MAX, KEY_BYTES_MAX, Message, Timestamp, frame, frame_in_place, framed_bytes,
};
use crate::ownership::Loss;
use crate::port::{
    Body, Exemption, OpenedProducer, ProducerHandle, ProducerId, ProducerState, Source, stored_hash,
};
use crate::reply::Mailbox;
use crate::shards::Shards;
use crate::unsynced::WrittenTopic;
use crate::wait::{WaitPolicy, Waiter};
use crate::{Clock, Durability};

pub(crate) use attributes::Output;
pub use builder::{ProducerBuilder, QUEUE_ENTRIES_MAX};
pub use claim::Claim;
pub use forwarder::Forwarder;
pub(crate) use forwarder::{Destination, Offered, Outlet};
pub(crate) use job_outputs::{Collected, JobOutputs};
pub use pending_reply::PendingReply;
pub use receipt::Receipt;
pub(crate) use receipt::refusal_error;
pub use sender::{Sender, SenderBuilder};

/// Publishes entries to one topic, in order. Opened with
/// [`Topic::producer`](crate::Topic::producer).
///
/// A send copies the message into a bounded queue and returns a [`Receipt`] without waiting for
/// storage. On a memory topic it usually appends the message itself, and the receipt is complete. It also
/// does that on a busy durable topic, whose receipts still wait for the disk.
/// In steady state, sending a plain message does not allocate, and makes a system call only to wake
/// a parked thread. To publish from several threads or tasks, use a [`Sender`].
///
/// Entries that are still queued when the producer is dropped are published. An open that depends on
/// them (for exclusive access or [`Producer::last_sequence`]) and a deletion of the topic wait for
/// that, for up to 5 seconds if the topic has no room.
///
/// Off the fast path, a message is cheapest if its key and payload fit in a queue slot of 88 bytes.
///
/// # Examples
/// ```
/// # let engine = pelton::Engine::in_memory().open()?;
/// # let topic = engine.topic("orders").open()?;
/// # let mut consumer = topic.subscribe("billing").open()?;
/// let mut producer = topic.producer().name("shop").open()?;
///
/// // Wait for one entry...
/// let position = producer.send("order 1")?.wait()?;
///
/// // ...or send many and wait once, which lets them share a sync.
/// for number in 2..100 {
///     producer.send(format!("order {number}"))?;
/// }
/// producer.flush()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Producer {
    handle: ProducerHandle<Shards, ReceiptTracker>,
    opened: OpenedProducer,
    topic: Arc<TopicContext>,
    name: String,
    clock: Clock,
    /// The batch being encoded. Swapped with a slot's buffer of the same size to avoid a copy.
    batch: Vec<u8>,
    /// Whether a send has already waited for the queue to drain, and the queue has been long ever
    /// since. See [`Producer::drain_long_queue`].
    has_waited: bool,
    /// Whether it belongs to a [`Sender`].
    is_shared: bool,
    /// Set if it is shared, or has [stopped](Producer::refuse).
    refuses_sequences: AtomicBool,
    allows_mixed_keys: bool,
    /// Created by the first request.
    mailbox: Option<Box<Mailbox>>,
    /// The properties of the request being sent.
    properties: Vec<u8>,
    waiter: Waiter,
    /// How a thread waits for one of its receipts.
    receipt_wait: WaitPolicy,
    written_topic: WrittenTopic,
    /// Present if the handle has a tail with a watermark.
    watermarked: Option<Box<Watermarked>>,
    /// The largest entry that [`Producer::send`] appends inline. It is 0 beside a watermark, so that one
    /// comparison checks both.
    inline_bytes_max: usize,
    /// The flush state that other threads read, if a [`Sender`] owns this producer.
    outcomes: Option<Arc<Outcomes>>,
    coop: Coop,
}

impl Producer {
    /// Returns the topic's name.
    #[must_use]
    pub fn topic(&self) -> &str {
        &self.topic.name
    }

    /// Returns the producer's name, which may be empty.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the topic's epoch when this producer was opened, or `None` if no producer has had
    /// exclusive access.
    ///
    /// The epoch increases with each exclusive producer. See [`ProducerBuilder::topic_epoch`].
    #[must_use]
    pub fn topic_epoch(&self) -> Option<u64> {
        self.opened.topic_epoch
    }

    /// Returns the highest [`Message::sequence`] stored under this producer's name when it was
    /// opened.
    ///
    /// Use it to resume publishing after a restart. Returns `None` if there is none or
    /// deduplication is disabled. Without a name, it is the highest of all producers that had none.
    #[must_use]
    pub fn last_sequence(&self) -> Option<u64> {
        self.opened.last_sequence
    }

    /// Sends a [`Message`] or a payload as one entry. Blocks while the queue is full.
    ///
    /// # Errors
    /// Fails if the message or its key is too large, the producer is closed or the topic does not accept
    /// entries. The message is then not queued. Later failures are reported by the [`Receipt`].
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # let mut consumer = topic.subscribe("billing").open()?;
    /// # let mut producer = topic.producer().open()?;
    /// let position = producer.send("order 1")?.wait()?;
    ///
    /// let message = consumer.recv_message()?;
    /// assert_eq!((message.payload(), message.position()), (&b"order 1"[..], position));
    /// message.ack();
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn send<M: AsMessage>(&mut self, message: M) -> Result<Receipt, SendError> {
        match M::IS_PAYLOAD {
            true => self.send_payload(message.as_message().payload),
            false => self.send_message(message.as_message()),
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn send_payload(&mut self, payload: &[u8]) -> Result<Receipt, SendError> {
        if framed_bytes(None, payload.len()) <= self.inline_bytes_max
            && let Some(receipt) = self.append_stored(&Message::new(payload))
        {
            return Ok(receipt);
        }
        // This is not a tail call on purpose. `queue_payload` would then write to this function's
        // return slot, which forces that into memory, also on the fast path above.
        let receipt = self.queue_payload(payload)?;
        Ok(receipt)
    }

    #[inline(never)]
    fn queue_payload(&mut self, payload: &[u8]) -> Result<Receipt, SendError> {
        let message = Message::new(payload);
        self.check_message(&message)?;
        if self.watermarked.is_some()
            && let Some(receipt) = self.append_any(&message)
        {
            return Ok(receipt);
        }
        self.queue(&message)
    }

    /// [`Producer::send`] for a [`Message`] alone, so that `.into()` can make one.
    ///
    /// # Errors
    /// Same as [`Producer::send`].
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn send_message(&mut self, message: Message<'_>) -> Result<Receipt, SendError> {
        self.check_message(&message)?;
        if self.watermarked.is_none()
            && let Some(receipt) = self.append_stored(&message)
        {
            return Ok(receipt);
        }
        // Not a tail call, for the same reason as in `send_payload`.
        let receipt = self.queue(&message.for_slow_path())?;
        Ok(receipt)
    }

    /// Sends a checked message that [`Producer::append_stored`] has not taken. Blocks while the
    /// queue has no room.
    #[inline(never)]
    fn queue(&mut self, message: &Message<'_>) -> Result<Receipt, SendError> {
        if self.watermarked.is_some()
            && let Some(receipt) = self.append_or_wait(|this| this.append_out_of_line(message))
        {
            return Ok(receipt);
        }
        // The tail may be open, and refused only because earlier entries are still queued. If the
        // queue drains after a short wait, try the tail again. A message that no tail can take has
        // nothing to gain from that.
        while self.suits_tail(message)
            && self.drain_queue(message.sequence.is_some(), Some(message))
        {
            if let Some(receipt) = self.append_out_of_line(message) {
                return Ok(receipt);
            }
        }
        self.wait_for_room(message.framed_bytes())?;
        Ok(self.queue_reserved(message))
    }

    /// Queues a message for which room has been reserved, and notifies the shard.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn queue_reserved(&mut self, message: &Message<'_>) -> Receipt {
        self.push_one(message);
        match self.topic.durability {
            // While a sync is in flight, a new entry can only wait for the next one, so the shard
            // need not be woken for each.
            Durability::Synced => self.handle.notify_synced(message.framed_bytes()),
            _ => self.handle.notify(),
        }
        self.receipt()
    }

    /// Sends a message if the queue has room, without blocking.
    ///
    /// # Errors
    /// Returns [`TrySendError::Full`] if the queue is full, and otherwise fails like
    /// [`Producer::send`]. The error contains `message`.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # let mut consumer = topic.subscribe("billing").open()?;
    /// # let mut producer = topic.producer().open()?;
    /// use pelton::error::TrySendError;
    ///
    /// let receipt = match producer.try_send("order 1") {
    ///     Ok(receipt) => receipt,
    ///     // The error returns the payload, so it can be sent later or dropped.
    ///     Err(TrySendError::Full(payload)) => producer.send(payload)?,
    ///     Err(error) => return Err(error.into()),
    /// };
    /// assert_eq!(receipt.wait()?, consumer.recv_message()?.position());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn try_send<M: AsMessage>(&mut self, message: M) -> Result<Receipt, TrySendError<M>> {
        match self.try_send_borrowed(message.as_message()) {
            Ok(receipt) => Ok(receipt),
            Err(error) => Err(error.with(message)),
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn try_send_borrowed(&mut self, message: Message<'_>) -> Result<Receipt, TrySendError<()>> {
        let checked = self.check_message(&message);
        if checked.is_ok()
            && let Some(receipt) = self.append(&message)
        {
            return Ok(receipt);
        }
        let room = checked.and_then(|()| self.reserve(message.framed_bytes(), None));
        self.queue_if_reserved(&message.for_slow_path(), room)
    }

    /// Queues `message` if `room` was reserved for it, and otherwise returns the cause.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn queue_if_reserved(
        &mut self,
        message: &Message<'_>,
        room: Result<bool, SendError>,
    ) -> Result<Receipt, TrySendError<()>> {
        match room {
            Ok(true) => Ok(self.queue_reserved(message)),
            Ok(false) => {
                self.note_full();
                Err(TrySendError::Full(()))
            }
            Err(error) => Err(TrySendError::Failed { payload: (), error }),
        }
    }

    /// Waits until the queue has room, so that the next [`try_send`](Producer::try_send) does not
    /// return `Full`. A loop of such waits [yields](crate::threading#cooperative-yielding) to other tasks.
    ///
    /// This call cannot know the size of the next message. That message is therefore accepted even
    /// if it is larger than the room that is left within the memory limit.
    ///
    /// # Errors
    /// Fails if the producer is closed or the topic does not accept entries.
    ///
    /// # Cancel safety
    /// This method is cancel safe: it sends nothing and holds no memory.
    pub async fn ready(&mut self) -> Result<(), SendError> {
        self.cooperate(Producer::poll_ready).await
    }

    /// Polls for room in the queue. Only the waker of the most recent call is woken.
    ///
    /// This never yields, so `Pending` means that the queue is full.
    ///
    /// # Errors
    /// Same as [`Producer::ready`].
    pub fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), SendError>> {
        // Check without the waker first. Once registered, it is woken when the shard next takes an
        // entry, which is wasted if this call does not have to wait. The second check catches room
        // that appeared before the registration.
        if self.has_room()? && self.handle.poll_memory(None) {
            return Poll::Ready(Ok(()));
        }
        let waker = context.waker();
        self.wait_for_space(waker);
        match self.has_room()? && self.handle.poll_memory(Some(waker)) {
            true => Poll::Ready(Ok(())),
            false => Poll::Pending,
        }
    }

    /// Blocks until the receipts of all sent entries are complete. The calling thread
    /// [may write them](crate::threading#threads-that-write).
    ///
    /// # Errors
    /// Returns the first failure since the previous flush. Other entries may still have been
    /// stored; check their receipts. On a thread that runs a shard, returns `WouldBlock` instead of
    /// waiting; use [`Producer::flush_async`] there.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # topic.create_subscription("billing", pelton::InitialPosition::Earliest)?;
    /// # let mut producer = topic.producer().open()?;
    /// for number in 0..100 {
    ///     producer.send(format!("order {number}"))?;
    /// }
    /// producer.flush()?;
    /// assert_eq!(topic.subscriptions()?[0].backlog_messages, 100);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn flush(&mut self) -> Result<(), ReceiptError> {
        self.write_appended();
        if let Some(flushed) = self.try_flush(None) {
            return flushed;
        }
        if !self.waiter.may_block() {
            return Err(ReceiptError::WouldBlock);
        }
        let flushed = Waiter::wait_in(self, |it| &mut it.waiter, None, Self::try_flush);
        flushed.expect("a wait without a timeout returns a value")
    }

    /// Polls for the completion of all receipts. Only the waker of the most recent call is woken.
    ///
    /// # Errors
    /// Returns the first failure since the previous flush.
    pub fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<Result<(), ReceiptError>> {
        self.try_flush(Some(context.waker()))
            .map_or(Poll::Pending, Poll::Ready)
    }

    /// Returns the number of entries queued since the producer was opened.
    #[must_use]
    pub fn sent(&self) -> u64 {
        self.handle.sent() + self.handle.appended()
    }

    /// Flushes and closes the producer. To close it without waiting, drop it.
    ///
    /// # Errors
    /// Same as [`Producer::flush`]. The producer is closed in either case.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # let mut consumer = topic.subscribe("billing").open()?;
    /// # let mut producer = topic.producer().open()?;
    /// producer.send("order 1")?;
    /// producer.close()?;
    /// assert_eq!(consumer.recv_message()?.payload(), b"order 1");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn close(mut self) -> Result<(), ReceiptError> {
        self.flush()
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn check_message(&self, message: &Message<'_>) -> Result<(), SendError> {
        if message.sequence.is_some()
            && (self.refuses_sequences.load(Ordering::Relaxed) || !self.handle.may_deduplicate())
        {
            return Err(self.sequence_error());
        }
        if message.has_times() && self.topic.durability == Durability::NonPersistent {
            return Err(self.times_error());
        }
        if let Some(id) = message
            .id
            .filter(|it| !(1..=ID_BYTES_MAX).contains(&it.len()))
        {
            return Err(self.id_error(id.len()));
        }
        self.check(message.key, message.frame().content_bytes())
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn check(&self, key: Option<&[u8]>, payload_bytes: usize) -> Result<(), SendError> {
        let (bytes, key_bytes) = (framed_bytes(key, payload_bytes), key.map_or(0, <[u8]>::len));
        if self.fits(bytes, key_bytes) {
            return Ok(());
        }
        Err(self.size_error(bytes, key_bytes))
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn fits(&self, bytes: usize, key_bytes: usize) -> bool {
        bytes <= self.topic.entry_limit.bytes && key_bytes <= KEY_BYTES_MAX
    }

    /// Like [`Producer::check_message`], for a part of a batch.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn check_batched(&self, message: &Message<'_>) -> Result<(), SendError> {
        if message.id.is_some() {
            let topic = self.topic.name.clone();
            return Err(self.refuse(SendError::IdInBatch { topic }));
        }
        self.check_message(message)
    }

    pub(crate) fn id(&self) -> ProducerId {
        self.opened.id
    }

    /// Registers `waker` for room in the queue, or a change of the producer's state.
    fn wait_for_space(&self, waker: &Waker) {
        self.handle.signal().wait_for_space(waker);
        self.topic
            .wait_policy()
            .note_send_wait(self.handle.signal());
    }

    /// Passes on the error of a message that is not queued. If the topic deduplicates, no numbered message may
    /// follow it, because its resend would then be dropped as a duplicate. The caller may not have looked at
    /// the message yet, as with a batch, so this does not ask whether it has a number.
    #[cold]
    fn refuse(&self, error: SendError) -> SendError {
        if self.handle.may_deduplicate() {
            self.refuses_sequences.store(true, Ordering::Relaxed);
        }
        error
    }

    #[cold]
    fn id_error(&self, bytes: usize) -> SendError {
        let (topic, max) = (self.topic.name.clone(), ID_BYTES_MAX);
        self.refuse(SendError::InvalidId { topic, bytes, max })
    }

    #[cold]
    fn times_error(&self) -> SendError {
        let topic = self.topic.name.clone();
        self.refuse(SendError::NonPersistent { topic })
    }

    #[cold]
    fn sequence_error(&self) -> SendError {
        let topic = self.topic.name.clone();
        if self.is_shared {
            return SendError::SharedSequence { topic };
        }
        let has_stopped = self.refuses_sequences.swap(true, Ordering::Relaxed);
        match has_stopped && self.handle.may_deduplicate() {
            true => SendError::Closed { topic },
            false => SendError::NoDeduplication { topic },
        }
    }

    #[cold]
    fn size_error(&self, bytes: usize, key_bytes: usize) -> SendError {
        let EntryLimit { bytes: max, option } = self.topic.entry_limit;
        let topic = self.topic.name.clone();
        if key_bytes > KEY_BYTES_MAX {
            return self.refuse(SendError::KeyTooLong {
                topic,
                bytes: key_bytes,
                max: KEY_BYTES_MAX,
            });
        }
        self.refuse(SendError::TooLarge {
            topic,
            bytes,
            max,
            option,
        })
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn wait_for_room(&mut self, bytes: usize) -> Result<(), SendError> {
        match self.reserve(bytes, None)? {
            true => Ok(()),
            false => self.block_for_room(bytes, None).map(drop),
        }
    }

    /// Returns `false` after `timeout`.
    #[cold]
    fn block_for_room(
        &mut self,
        bytes: usize,
        timeout: Option<Duration>,
    ) -> Result<bool, SendError> {
        if !self.waiter.may_block() {
            return Err(SendError::WouldBlock {
                topic: self.topic.name.clone(),
            });
        }
        let attempt = |this: &mut Self, waker: Option<&Waker>| this.poll_room(bytes, waker);
        let room = Waiter::wait_in(self, |it| &mut it.waiter, timeout, attempt);
        Ok(room.transpose()?.is_some())
    }

    fn poll_room(&mut self, bytes: usize, waker: Option<&Waker>) -> Option<Result<(), SendError>> {
        if let Some(waker) = waker {
            self.wait_for_space(waker);
        }
        match self.reserve(bytes, waker) {
            Ok(true) => Some(Ok(())),
            Ok(false) => None,
            Err(error) => Some(Err(error)),
        }
    }

    /// Whether an entry of `bytes` can be pushed now. If so, its slot has a buffer for it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn reserve(&mut self, bytes: usize, waker: Option<&Waker>) -> Result<bool, SendError> {
        Ok(self.has_room()? && self.handle.reserve(bytes, waker))
    }

    /// Returns whether the ring has a free slot. Fails if the producer does not accept entries.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn has_room(&mut self) -> Result<bool, SendError> {
        // Read the state once. `DiskFull` can change back to `Open`, so a second read for the error
        // could find no cause.
        let state = self.handle.signal().state();
        if state != ProducerState::Open && !self.may_use_margin(state) {
            return Err(self.state_error(state));
        }
        if self.handle.is_closed() {
            return Err(self.state_error(self.handle.signal().state()));
        }
        Ok(self.handle.has_room())
    }

    /// Tells a job about a `Full`, unless it has merely outrun the shard.
    #[cold]
    fn note_full(&mut self) {
        if job_sends::is_in_job()
            && (self.handle.signal().obstacle().is_some() || self.handle.has_room())
        {
            job_sends::note_refusal(job_sends::Refusal::Full);
        }
    }

    #[cold]
    fn state_error(&self, state: ProducerState) -> SendError {
        let topic = self.topic.name.clone();
        if self.topic.wait_policy().is_forked() {
            return SendError::Forked { topic };
        }
        match self.topic.shards().ownership().loss() {
            Some(Loss::NotOwner) => return SendError::NotOwner { topic },
            Some(Loss::Fenced) => return SendError::Fenced { topic },
            None => {}
        }
        if let ProducerState::DiskFull | ProducerState::NoSegment | ProducerState::Poisoned = state
        {
            job_sends::note_refusal(job_sends::Refusal::Error);
        }
        self.refuse(match state {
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
        })
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn push_one(&mut self, message: &Message<'_>) {
        if let Some(sequence) = message.sequence {
            self.handle.note_id(sequence);
        }
        let mut fits_slot = !message.has_extras();
        let (is_in_job, exemption) = self.job_context();
        self.handle.prefetch();
        self.handle.push(
            self.arrival_ns(message.intended_ns),
            #[cfg_attr(not(debug_assertions), inline(always))]
            |slot| {
                match slot.body.inline(message.framed_bytes()) {
                    Some(body) if !message.frame().has_attributes() => {
                        frame_in_place(body, message.key).copy_from_slice(message.payload)
                    }
                    _ => {
                        fits_slot = false;
                        let (bytes, payload) = (message.framed_bytes(), message.payload);
                        let source = || Source {
                            start: (payload.as_ptr_range().end.addr()).wrapping_sub(bytes),
                            payload_offset: bytes - payload.len(),
                        };
                        frame(slot.body.begin(bytes, source), message);
                    }
                }
                (slot.messages, slot.key_hash) = (1, message.key.map_or(0, stored_hash));
                if message.has_extras() {
                    write_single(slot.extras_mut(), message, &self.clock);
                    // The shard measures a delay from the arrival, so that must not be earlier than
                    // the reading of the clock from which the delivery time was computed.
                    if matches!(message.deliver, Timestamp::After(_)) && message.intended_ns == 0 {
                        slot.arrived_ns = self.clock.now_ns();
                    }
                }
                if exemption != Exemption::None {
                    slot.set_exemption(exemption);
                }
            },
        );
        if is_in_job {
            self.record_for_job();
        }
        if !fits_slot {
            self.handle.prefetch_buffer();
        }
    }

    /// Queues an entry, for which there must be room. `fill` receives the batch buffer and the
    /// slot's body.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn push(&mut self, attributes: &EntryAttributes, fill: impl FnOnce(&mut Vec<u8>, &mut Body)) {
        let arrived_ns = self.arrival_ns(attributes.intended_ns);
        let extras = attributes.extras();
        if let Some(numbered) = extras.and_then(|it| it.numbered) {
            self.handle.note_id(numbered.last);
        }
        let (is_in_job, exemption) = self.job_context();
        self.handle.prefetch();
        self.handle.push(
            arrived_ns,
            #[cfg_attr(not(debug_assertions), inline(always))]
            |slot| {
                fill(&mut self.batch, &mut slot.body);
                slot.messages = attributes.messages;
                slot.key_hash = attributes.key_hash;
                if let Some(extras) = extras {
                    slot.set_extras(extras);
                }
                if exemption != Exemption::None {
                    slot.set_exemption(exemption);
                }
            },
        );
        if is_in_job {
            self.record_for_job();
        }
    }

    /// Returns whether a job runs on this thread, and the exemption of its next entry.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn job_context(&self) -> (bool, Exemption) {
        match job_sends::is_in_job() {
            true => (true, self.job_exemption()),
            false => (false, Exemption::None),
        }
    }

    /// Returns what the next entry of a job may pass, unless the shard can tell that from its producer.
    #[inline(never)]
    fn job_exemption(&self) -> Exemption {
        let signal = self.handle.signal();
        match job_sends::exemption(self.receipt_wait.engine_id(), &self.topic.name) {
            Exemption::None | Exemption::FollowUp if signal.passes_quota() => Exemption::None,
            // The mark takes an entry off the plain path, so it is set only where it matters.
            Exemption::None if signal.is_at_margin() => Exemption::Output,
            exemption => exemption,
        }
    }

    /// Returns whether `state` does not apply, because a job sends and the disk has its margin left.
    #[cold]
    fn may_use_margin(&self, state: ProducerState) -> bool {
        state == ProducerState::DiskFull
            && self.handle.signal().is_at_margin()
            && job_sends::is_in_job()
    }

    /// Makes the ack of the job on this thread wait for the entry pushed last.
    #[inline(never)]
    fn record_for_job(&mut self) {
        let sequence = self.handle.sent().wrapping_sub(1);
        let receipt = self.handle.pages().receipt(sequence, self.receipt_wait);
        job_outputs::record(&receipt, self);
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn arrival_ns(&self, intended_ns: u64) -> u64 {
        match intended_ns {
            0 => self.clock.now_ns(),
            _ => intended_ns,
        }
    }

    /// The receipt of the entry pushed last.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn receipt(&mut self) -> Receipt {
        if self.handle.has_unused_tail() {
            self.use_tail();
        }
        let sequence = self.handle.sent().wrapping_sub(1);
        self.handle.pages().receipt(sequence, self.receipt_wait)
    }

    fn try_flush(&mut self, waker: Option<&Waker>) -> Option<Result<(), ReceiptError>> {
        if let Some(waker) = waker {
            self.handle.signal().wait_for_progress(waker);
            self.topic
                .wait_policy()
                .note_send_wait(self.handle.signal());
        }
        let sent = self.handle.sent();
        let receipts = self.handle.pages();
        if !receipts.all_complete(sent) {
            return None;
        }
        let appended = (self.watermarked.as_mut()).map_or(Some(None), |it| it.try_flush(waker))?;
        let Some(error) = receipts.take_failure(sent).or(appended) else {
            return Some(Ok(()));
        };
        self.handle.signal().unseen.see(sent);
        job_outputs::forget_flushed(self.handle.signal());
        Some(Err(blame_fork(error, self.topic.wait_policy())))
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        let request = || self.handle.close_request();
        let shards = self.topic.shards();
        shards.detach(self.topic.id, || self.handle.shard(), request);
    }
}

impl fmt::Debug for Producer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Producer")
            .field("topic", &self.topic.name)
            .field("name", &self.name)
            .field("sent", &self.sent())
            .finish_non_exhaustive()
    }
}
