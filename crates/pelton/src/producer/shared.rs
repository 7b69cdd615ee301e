//! A producer for several threads or tasks.
//!
//! Each clone sends through a [`Producer`] of its own. In one queue for all, a sender that is
//! preempted after taking its place would hold up those behind it.

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use super::timeout::flush_within;
use super::{Producer, ProducerBuilder, Receipt};
use crate::Clock;
use crate::error::{Action, Error, ReceiptError, ReplyError, SendError, TrySendError};
use crate::message::Message;
use crate::pending::Pending;
use crate::port::Queue;
use crate::reply::Reply;
use crate::wait::Waiter;

/// A producer that can be cloned for other threads and tasks. Opened with
/// [`ProducerBuilder::open_shared`].
///
/// It keeps a queue for each clone that is in use at the same time. Prefer a [`Sender`](crate::Sender), which
/// keeps one for each thread, unless the clones need batches, claims or requests.
///
/// Cloning is cheap. A clone's first send takes over the queue of a dropped clone, or else waits
/// for the shard to open one. From then on it is as fast as a [`Producer`], and never waits for
/// another clone. Queues are closed when the last clone is dropped; with many clones, choose a small
/// [queue](ProducerBuilder::queue).
///
/// - **Order.** The messages of one clone are stored in order. Those of different clones are
///   ordered only if one is sent after the other's receipt is complete.
/// - **Names.** All clones have the builder's name. Statistics count a producer for each queue.
/// - **Deduplication** needs one order, so a message with a [sequence id](Message::sequence) is
///   refused.
/// - **Access** cannot be exclusive.
///
/// # Examples
/// ```
/// # let engine = pelton::Engine::in_memory().open()?;
/// # let topic = engine.topic("orders").open()?;
/// # let mut consumer = topic.subscribe("billing").open()?;
/// let mut producer = topic.producer().open_shared()?;
/// std::thread::scope(|scope| {
///     for order in ["order 1", "order 2"] {
///         let mut producer = producer.clone();
///         scope.spawn(move || producer.send(order));
///     }
/// });
/// producer.flush()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct SharedProducer {
    pool: Arc<Pool>,
    own: Option<Box<Producer>>,
    /// The first failure that an unfinished flush has found.
    failure: Option<ReceiptError>,
}

/// A producer that no clone has, which may still be opening.
type Spare = Pending<Result<Producer, Error>>;

struct Pool {
    options: ProducerBuilder,
    spares: Queue<Spare>,
}

impl Pool {
    fn take(&self) -> Spare {
        let open = || self.options.clone().begin();
        self.spares.pop().unwrap_or_else(open)
    }

    fn put(&self, spare: Spare) {
        self.spares.push(spare);
    }
}

impl ProducerBuilder {
    /// Opens a producer that can be cloned. Blocks until it is attached.
    ///
    /// # Errors
    /// Fails like [`ProducerBuilder::open`], and if the access mode is exclusive.
    pub fn open_shared(self) -> Result<SharedProducer, Error> {
        let (topic, wait) = (self.topic().name.clone(), self.topic().wait_policy());
        wait.call(Action::OpenProducer(topic), || self.begin_shared())
    }

    /// The non-blocking form of [`ProducerBuilder::open_shared`].
    pub fn begin_shared(self) -> Pending<Result<SharedProducer, Error>> {
        Pending::of_future(self.topic().wait_policy(), async {
            let options = self.for_clones()?;
            let own = Some(Box::new(options.clone().begin().await?));
            let pool = Arc::new(Pool {
                options: options.over_quota(),
                spares: Queue::default(),
            });
            let failure = None;
            Ok(SharedProducer { pool, own, failure })
        })
    }
}

impl SharedProducer {
    /// Returns the topic's name.
    #[must_use]
    pub fn topic(&self) -> &str {
        &self.pool.options.topic().name
    }

    /// Returns this clone's producer, for batches, claims and its other methods. Blocks while the
    /// queue is being opened.
    ///
    /// # Errors
    /// Fails if the queue cannot be opened, or with `WouldBlock` if this thread runs a shard.
    #[inline]
    pub fn producer(&mut self) -> Result<&mut Producer, SendError> {
        if self.own.is_none() && self.open_within(Duration::MAX)?.is_none() {
            let topic = self.topic().to_owned();
            return Err(SendError::WouldBlock { topic });
        }
        Ok(self.opened())
    }

    /// Like [`SharedProducer::producer`], but waits asynchronously. It is cancel safe.
    ///
    /// # Errors
    /// Fails if the queue cannot be opened.
    pub async fn producer_async(&mut self) -> Result<&mut Producer, SendError> {
        if self.own.is_none() {
            let opened = self.pool.take().await;
            self.own = Some(Box::new(
                opened.map_err(|it| SendError::not_opened(self.topic(), it))?,
            ));
        }
        Ok(self.opened())
    }

    /// See [`Producer::send`].
    ///
    /// # Errors
    /// Fails like that, and like [`SharedProducer::producer`], as do the other sends.
    #[inline]
    pub fn send(&mut self, payload: impl AsRef<[u8]>) -> Result<Receipt, SendError> {
        self.producer()?.send(payload)
    }

    /// See [`Producer::send_message`].
    ///
    /// # Errors
    /// Fails like that, and if the message has a sequence id.
    #[inline]
    pub fn send_message(&mut self, message: Message<'_>) -> Result<Receipt, SendError> {
        self.producer()?.send_message(message)
    }

    /// See [`Producer::try_send`].
    ///
    /// # Errors
    /// Also returns [`TrySendError::Full`] while this clone's queue is being opened. Call
    /// [`SharedProducer::producer`] once to wait for that.
    pub fn try_send<P: AsRef<[u8]>>(&mut self, payload: P) -> Result<Receipt, TrySendError<P>> {
        match self.open_within(Duration::ZERO) {
            Ok(Some(_)) => self.opened().try_send(payload),
            Ok(None) => Err(TrySendError::Full(payload)),
            Err(error) => Err(TrySendError::Failed { payload, error }),
        }
    }

    /// See [`Producer::send_timeout`].
    ///
    /// # Errors
    /// Same as that.
    pub fn send_timeout<P: AsRef<[u8]>>(
        &mut self,
        payload: P,
        timeout: Duration,
    ) -> Result<Receipt, TrySendError<P>> {
        match self.open_within(timeout) {
            Ok(Some(left)) => self.opened().send_timeout(payload, left),
            Ok(None) => Err(TrySendError::Full(payload)),
            Err(error) => Err(TrySendError::Failed { payload, error }),
        }
    }

    /// See [`Producer::send_async`].
    ///
    /// # Errors
    /// Same as that.
    pub async fn send_async(&mut self, payload: impl AsRef<[u8]>) -> Result<Receipt, SendError> {
        self.producer_async().await?.send_async(payload).await
    }

    /// See [`Producer::send_message_async`].
    ///
    /// # Errors
    /// Same as [`SharedProducer::send_message`].
    pub async fn send_message_async(&mut self, message: Message<'_>) -> Result<Receipt, SendError> {
        let producer = self.producer_async().await?;
        producer.send_message_async(message).await
    }

    /// See [`Producer::request`].
    ///
    /// # Errors
    /// Same as that.
    pub fn request<'m>(
        &mut self,
        message: impl Into<Message<'m>>,
        timeout: Duration,
    ) -> Result<Reply, ReplyError> {
        if !self.pool.options.topic().wait_policy().may_block() {
            let topic = self.topic().to_owned();
            return Err(ReplyError::WouldBlock { topic });
        }
        let left = self.open_within(timeout)?.ok_or(ReplyError::Full)?;
        self.opened().request(message, left)
    }

    /// See [`Producer::request_async`].
    ///
    /// # Errors
    /// Same as that.
    pub async fn request_async<'m>(
        &mut self,
        message: impl Into<Message<'m>>,
        timeout: Duration,
    ) -> Result<Reply, ReplyError> {
        let producer = self.producer_async().await?;
        producer.request_async(message, timeout).await
    }

    /// Blocks until the receipts of this clone's sends are complete. If all other clones have been
    /// dropped, it waits for their sends too.
    ///
    /// # Errors
    /// Same as [`Producer::flush`]. The failure may be one that a dropped clone has not flushed.
    pub fn flush(&mut self) -> Result<(), ReceiptError> {
        self.flush_timeout(Duration::MAX).map(drop)
    }

    /// Like [`SharedProducer::flush`], but returns `Ok(false)` after `timeout`. The call can be repeated.
    ///
    /// # Errors
    /// Same as [`SharedProducer::flush`].
    pub fn flush_timeout(&mut self, timeout: Duration) -> Result<bool, ReceiptError> {
        let mut waiter = Waiter::new(self.pool.options.topic().wait_policy());
        flush_within(&mut waiter, timeout, |waker| self.try_flush(waker))
    }

    /// Like [`SharedProducer::flush`], but waits asynchronously. It is cancel safe.
    ///
    /// # Errors
    /// Same as [`SharedProducer::flush`], except for `WouldBlock`.
    pub async fn flush_async(&mut self) -> Result<(), ReceiptError> {
        poll_fn(|context| {
            let flushed = self.try_flush(Some(context.waker()));
            flushed.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    #[inline]
    fn opened(&mut self) -> &mut Producer {
        self.own.as_mut().expect("the clone has a queue")
    }

    /// Gives this clone a queue, and returns the rest of `timeout`. Returns `None` if the queue is not
    /// open by then, or this thread must not wait for it.
    fn open_within(&mut self, timeout: Duration) -> Result<Option<Duration>, SendError> {
        if self.own.is_some() {
            return Ok(Some(timeout));
        }
        let (clock, mut spare) = (Clock::new(), self.pool.take());
        let start_ns = clock.now_ns();
        let Some(opened) = spare.wait_timeout(timeout) else {
            self.pool.put(spare);
            return Ok(None);
        };
        self.own = Some(Box::new(
            opened.map_err(|it| SendError::not_opened(self.topic(), it))?,
        ));
        let waited = Duration::from_nanos(clock.now_ns() - start_ns);
        Ok(Some(timeout.saturating_sub(waited)))
    }

    fn try_flush(&mut self, waker: Option<&Waker>) -> Option<Result<(), ReceiptError>> {
        let mut is_complete = true;
        let mut flush = |producer: &mut Producer| match producer.try_flush(waker) {
            Some(flushed) => self.failure = self.failure.take().or(flushed.err()),
            None => is_complete = false,
        };
        if let Some(own) = self.own.as_deref_mut() {
            flush(own);
        }
        if let Some(pool) = Arc::get_mut(&mut self.pool) {
            for mut spare in std::iter::from_fn(|| pool.spares.pop()).take(pool.spares.len()) {
                if let Some(mut opened) = spare.try_take() {
                    opened.iter_mut().for_each(&mut flush);
                    spare = Pending::ready(opened);
                }
                pool.put(spare);
            }
        }
        is_complete.then(|| self.failure.take().map_or(Ok(()), Err))
    }
}

impl Clone for SharedProducer {
    fn clone(&self) -> SharedProducer {
        SharedProducer {
            pool: Arc::clone(&self.pool),
            own: None,
            failure: None,
        }
    }
}

impl Drop for SharedProducer {
    fn drop(&mut self) {
        if let Some(own) = self.own.take() {
            self.pool.put(Pending::ready(Ok(*own)));
        }
    }
}

impl fmt::Debug for SharedProducer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedProducer")
            .field("topic", &self.topic())
            .finish_non_exhaustive()
    }
}
