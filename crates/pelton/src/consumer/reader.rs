//! Reading a topic without a durable subscription.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use super::deliveries::messages::{MessageStream, Received, Sealed, iterate, to_item};
use super::position::{Cursor, End, LastPosition};
use super::{Consumer, Delivery, OnDrop, ReceivedMessage, SubscribeBuilder};
use crate::error::{Error, RecvError};
use crate::partitions::Partitions;
use crate::pending::Pending;
use crate::stop::Stop;
use crate::{InitialPosition, Position, SeekTo, SubscriptionKind};

/// Configures and opens a [`Reader`]. Created by [`Topic::reader`](crate::Topic::reader).
#[derive(Debug)]
#[must_use = "a builder does nothing until it is opened"]
pub struct ReaderBuilder {
    subscribe: SubscribeBuilder,
}

impl ReaderBuilder {
    pub(crate) fn new(topic: Partitions, start: InitialPosition) -> ReaderBuilder {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        let name = format!("reader-{}", NEXT.fetch_add(1, Ordering::Relaxed));
        let subscribe = SubscribeBuilder::new(topic, name)
            .kind(SubscriptionKind::Exclusive)
            .initial(start)
            .on_drop(OnDrop::Keep)
            .ignore_delays()
            .non_durable();
        ReaderBuilder { subscribe }
    }

    /// Sets the reader's name in statistics. It is empty by default.
    pub fn name(mut self, name: impl Into<String>) -> ReaderBuilder {
        self.subscribe = self.subscribe.name(name);
        self
    }

    /// Sets the number of messages to prefetch. See [`SubscribeBuilder::window`].
    pub fn window(mut self, messages: u32) -> ReaderBuilder {
        self.subscribe = self.subscribe.window(messages);
        self
    }

    /// Lets `stop` end the reads. See [`SubscribeBuilder::stop_on`].
    pub fn stop_on(mut self, stop: &Stop) -> ReaderBuilder {
        self.subscribe = self.subscribe.stop_on(stop);
        self
    }

    /// Skips the messages that are superseded when the reader opens or seeks. From
    /// [`InitialPosition::Earliest`], it gets the latest value of each key and then the later messages.
    /// See [`SubscribeBuilder::read_compacted`].
    ///
    /// A reader that falls behind can skip further superseded values, but gets the latest of each key.
    pub fn read_compacted(mut self) -> ReaderBuilder {
        self.subscribe = self.subscribe.read_compacted();
        self
    }

    /// Opens the reader. Blocks until it is attached.
    ///
    /// # Errors
    /// Same as [`SubscribeBuilder::open`].
    pub fn open(self) -> Result<Reader, Error> {
        let (wait, action) = (
            self.subscribe.whole().wait_policy(),
            self.subscribe.action(),
        );
        wait.call(action, || self.begin())
    }

    /// The non-blocking form of [`ReaderBuilder::open`].
    pub fn begin(self) -> Pending<Result<Reader, Error>> {
        self.subscribe.begin_as("a reader", Reader::new)
    }
}

/// Reads a topic in order from a chosen position. Opened with
/// [`Topic::reader`](crate::Topic::reader).
///
/// A reader is the only consumer of a [non-durable](SubscribeBuilder::non_durable) subscription,
/// and acknowledges automatically. On a topic with neither a durable subscription nor a retention, that
/// releases the entries. They can be read again for ten minutes, unless more are sent or their room is needed.
///
/// A reader skips nothing silently. If its entries were removed before it got them, the open or seek fails with
/// [`ErrorKind::Gap`](crate::error::ErrorKind::Gap), or one read with [`RecvError::Gap`].
///
/// # Examples
/// ```
/// # let engine = pelton::Engine::in_memory().open()?;
/// # let topic = engine.topic("orders").open()?;
/// # let mut consumer = topic.subscribe("billing").open()?;
/// # let mut producer = topic.producer().open()?;
/// # producer.send("order 1")?;
/// # producer.flush()?;
/// let mut reader = topic.reader(pelton::InitialPosition::Earliest).open()?;
/// let mut payloads = Vec::new();
/// while reader.has_message_available()? {
///     // An entry may be a batch.
///     for message in reader.read()?.messages() {
///         payloads.push(message.payload.to_vec());
///     }
/// }
/// assert_eq!(payloads, [b"order 1"]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Reader {
    consumer: Consumer,
    /// The last entry returned, and the seek count at that time.
    read: Option<Position>,
    resets: u32,
}

impl Reader {
    fn new(mut consumer: Consumer) -> Reader {
        consumer.is_reader = true;
        Reader {
            consumer,
            read: None,
            resets: 0,
        }
    }

    /// Returns the topic's name.
    #[must_use]
    pub fn topic(&self) -> &str {
        self.consumer.topic()
    }

    /// Returns the generated name of the reader's subscription.
    #[must_use]
    pub fn subscription(&self) -> &str {
        self.consumer.subscription()
    }

    /// Like [`Consumer::messages`]. The messages need no ack.
    ///
    /// The rest of a batch waits for the next iterator or stream, so do not mix them with the methods that
    /// read whole entries.
    #[inline]
    pub fn messages(&mut self) -> impl Iterator<Item = Result<ReceivedMessage, RecvError>> {
        iterate(|| {
            let received = self.consumer.recv_message();
            self.mark_message_read(received)
        })
    }

    /// The async form of [`Reader::messages`].
    pub fn into_message_stream(self) -> MessageStream<Reader> {
        MessageStream::new(self)
    }

    /// Reads the next entry, blocking until one is available.
    ///
    /// # Errors
    /// Same as [`Consumer::recv`].
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # topic.create_subscription("billing", pelton::InitialPosition::Earliest)?;
    /// # let mut producer = topic.producer().open()?;
    /// use pelton::InitialPosition;
    ///
    /// producer.send("a")?;
    /// let position = producer.send_batch(["b", "c"])?.wait()?;
    ///
    /// let mut reader = topic.reader(InitialPosition::At(position)).open()?;
    /// let entry = reader.read()?;
    /// let payloads: Vec<_> = entry.messages().map(|message| message.payload).collect();
    /// assert_eq!(payloads, [b"b", b"c"]);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn read(&mut self) -> Result<Delivery, RecvError> {
        let result = self.consumer.recv();
        self.mark_read(result)
    }

    /// Returns the next entry if one is available, without blocking.
    ///
    /// # Errors
    /// Same as [`Consumer::try_recv`].
    pub fn try_read(&mut self) -> Result<Option<Delivery>, RecvError> {
        let result = self.consumer.try_recv().transpose();
        result.map(|it| self.mark_read(it)).transpose()
    }

    /// Like [`Reader::read`], but returns `Ok(None)` after `timeout`.
    ///
    /// # Errors
    /// Same as [`Consumer::recv`].
    pub fn read_timeout(&mut self, timeout: Duration) -> Result<Option<Delivery>, RecvError> {
        let result = self.consumer.recv_timeout(timeout).transpose();
        result.map(|it| self.mark_read(it)).transpose()
    }

    /// Reads the next entry asynchronously. It is cancel safe, like [`Consumer::recv_async`].
    ///
    /// # Errors
    /// Same as [`Consumer::try_recv`].
    pub async fn read_async(&mut self) -> Result<Delivery, RecvError> {
        let result = self.consumer.recv_async().await;
        self.mark_read(result)
    }

    /// Returns `true` if the topic has an entry after the last one read, or the next read reports a
    /// [gap](RecvError::Gap) or a [new partition](RecvError::NewPartition).
    ///
    /// Blocks for the shard's reply if no entry is prefetched.
    ///
    /// # Errors
    /// Fails if the engine is closed or this thread runs a shard.
    pub fn has_message_available(&mut self) -> Result<bool, Error> {
        if self.has_prefetched() {
            return Ok(true);
        }
        let end = self
            .cursor()
            .wait(|it| it.last_position(End::Deliverable))?;
        Ok(self.is_before(end))
    }

    /// The async form of [`Reader::has_message_available`]. It is cancel safe.
    ///
    /// # Errors
    /// Fails if the engine is closed.
    pub async fn has_message_available_async(&mut self) -> Result<bool, Error> {
        if self.has_prefetched() {
            return Ok(true);
        }
        let end = self.cursor().last_position(End::Deliverable).await?;
        Ok(self.is_before(end))
    }

    fn has_prefetched(&mut self) -> bool {
        self.consumer.open_batch().is_some() || self.consumer.has_entry()
    }

    fn cursor(&self) -> Cursor<'_> {
        self.consumer.cursor()
    }

    /// Returns whether there is more to read, given the end that the shard has just reported.
    fn is_before(&mut self, LastPosition { last, mark_delete }: LastPosition) -> bool {
        // The shard's `mark_delete` may lag, because the reader's acks may not have reached it yet.
        // So also use the last position that was read, unless a seek has happened since.
        let read = self.read.filter(|_| self.resets == self.consumer.seeks());
        // Look at the queue again. During the request, an entry may have been dispatched to it and
        // then removed from the topic, so that `last` does not show it.
        let has_entry = self.consumer.has_entry() || self.consumer.has_omission();
        // If the topic ends with the first chunks of a message, the rest may never come. Count
        // those as read, or the caller would block in `read`.
        let chunk = self.consumer.converter.last_waiting();
        has_entry || last > mark_delete.max(read).max(chunk)
    }

    /// Moves the reader, so that the next entry comes from the new position.
    ///
    /// # Errors
    /// Same as [`Topic::seek`](crate::Topic::seek).
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # topic.create_subscription("billing", pelton::InitialPosition::Earliest)?;
    /// # let mut producer = topic.producer().open()?;
    /// use pelton::InitialPosition;
    ///
    /// let first = producer.send("order 1")?.wait()?;
    /// let mut reader = topic.reader(InitialPosition::Latest).open()?;
    ///
    /// reader.seek(InitialPosition::Earliest)?;
    /// assert_eq!(reader.read()?.position(), first);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn seek(&mut self, to: impl Into<SeekTo>) -> Result<(), Error> {
        self.consumer.seek(to)
    }

    /// The non-blocking form of [`Reader::seek`].
    pub fn begin_seek(&mut self, to: impl Into<SeekTo>) -> Pending<Result<(), Error>> {
        self.consumer.begin_seek(to)
    }

    /// Returns `true` if the topic is terminated and every entry has been read.
    pub fn reached_end(&mut self) -> bool {
        self.consumer.reached_end() && self.consumer.open_batch().is_none()
    }

    fn mark_read(&mut self, result: Result<Delivery, RecvError>) -> Result<Delivery, RecvError> {
        self.mark(result, Delivery::position)
    }

    /// An entry is read with its last message.
    fn mark_message_read(&mut self, result: Received) -> Received {
        match self.consumer.open_batch() {
            Some(_) => result,
            None => self.mark(result, ReceivedMessage::position),
        }
    }

    /// An entry that cannot be decoded counts as read too.
    fn mark<T>(
        &mut self,
        result: Result<T, RecvError>,
        position_of: impl Fn(&T) -> Position,
    ) -> Result<T, RecvError> {
        let position = match &result {
            Ok(item) => position_of(item),
            Err(RecvError::Undecodable { position, .. }) => *position,
            Err(_) => return result,
        };
        self.consumer.ack_own(position);
        let resets = self.consumer.resets();
        // Keep the highest position since the last seek. An incomplete chunked message is reported
        // only when the decoder gives up on it, which can be after later entries.
        let earlier = self.read.filter(|_| self.resets == resets);
        (self.read, self.resets) = (earlier.max(Some(position)), resets);
        result
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reader")
            .field("topic", &self.topic())
            .field("read", &self.read)
            .finish_non_exhaustive()
    }
}

impl Sealed for Reader {
    type Item = Received;

    fn poll_item(
        &mut self,
        context: &mut Context<'_>,
        is_over: &mut bool,
    ) -> Poll<Option<Received>> {
        let polled = self.consumer.poll_recv_message(context);
        polled.map(|it| to_item(self.mark_message_read(it), is_over))
    }
}
