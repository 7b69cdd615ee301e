//! A consumer from which any number of workers take messages.

pub(crate) mod parts;
mod receive;
mod taker;

use std::fmt;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use self::parts::{Owner, Parts};
use self::taker::Taker;
use super::deliveries::messages::{MessageStream, iterate};
use super::deliveries::tally::Tally;
use super::position::Cursor;
use super::receive::key_check::KeyCheck;
use super::receive::pacer::Pacer;
use super::{Delivery, IntoMessages, ReceivedMessage};
use crate::SeekTo;
use crate::coop::Coop;
use crate::error::{Action, Error, RecvError};
use crate::pending::Pending;
use crate::port::{ConsumerOp, HeldOwner, JobWatch, Request, WakerSeat, WorkerSeat, WorkerSet};
use crate::wait::{WaitPolicy, Waiter};

/// A pool: one consumer from which any number of threads or tasks receive. Opened with
/// [`SubscribeBuilder::open_shared`](crate::SubscribeBuilder::open_shared), and cloned for each worker.
///
/// A message goes to a worker when that worker is free. A clone prefetches nothing, so a slow job holds up
/// no other. Messages start in the order of their dispatch, and a retry waits behind at most one
/// [window](crate::SubscribeBuilder::window). A batch goes whole to one worker.
///
/// Limits apply when a message is received:
///
/// - A receive does not get a message that has expired or was cancelled, or one from before a pause or a
///   seek. Each pool exceeds a rate limit by at most 20 ms of its rate and one entry, on each partition.
/// - Only a message that was received has an attempt or an
///   [ack timeout](crate::SubscribeBuilder::ack_timeout). That is never early, and is late by at most an
///   eighth of its time, from 1 to 100 ms. The exception is the suspect of a crash: another crash counts
///   against it once a worker could have received it.
/// - After [`stop`](SharedConsumer::stop) or a shutdown of the engine, no message starts.
///
/// The pool closes with its last clone, and its unacknowledged messages are then redelivered.
///
/// While a retry of a pool without keys is read from disk, new messages can overtake it. If a
/// message wakes an async receive that is no longer polled, as across a `select!`, another worker
/// gets it after about 2 ms. A pool has no `poll_recv`.
///
/// # Keyed pools
/// A pool is *keyed* if it has a [`key_concurrency`](crate::SubscribeBuilder::key_concurrency) or
/// the kind [`KeyShared`](crate::SubscriptionKind::KeyShared). Keys then take turns, so the backlog
/// of one does not hold up the others. Each can also have a [rate](crate::SubscribeBuilder::key_rate).
///
/// With a limit of 1, the default, a key's message first starts only after the previous one is
/// acknowledged or a dead letter, also across retries. An attempt that has timed out or was cancelled
/// can overlap the next, and a restart repeats a key's last messages in order. With a higher limit, a
/// message in backoff gives up its place, and a key with 100 of those starts only retries. A
/// message that has timed out or was cancelled keeps its place until its thread receives again.
///
/// A delayed message joins its key when it is due. All consumers of the subscription must be pools with
/// the same limits.
///
/// Messages without a key share one key, so with a limit of 1 those of a partition run in order. With a
/// higher one, that key has no limits. Once its retries take half of the memory that the subscription may
/// use, it starts only retries.
///
/// A worker that hangs counts towards its key's limit only in
/// [`Workers::run`](crate::workers::Workers::run), or if the pool's own blocking receives are used.
///
/// # Examples
/// ```
/// # let engine = pelton::Engine::in_memory().open()?;
/// # let jobs = engine.topic("jobs").open()?;
/// # let sender = jobs.sender().open()?;
/// let pool = jobs.subscribe("workers").open_shared()?;
/// sender.store("job 1")?;
/// jobs.terminate()?;
///
/// std::thread::scope(|scope| {
///     for mut worker in vec![pool.clone(); 4] {
///         scope.spawn(move || {
///             for job in worker.messages() {
///                 let job = job.expect("the pool is open");
///                 println!("{:?}", job.payload());
///                 job.ack();
///             }
///         });
///     }
/// });
/// pool.close()?;
/// assert_eq!(jobs.subscriptions()?[0].backlog_messages, 0);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct SharedConsumer {
    /// The rest of the batch that this clone is in the middle of.
    batch: Option<IntoMessages>,
    /// Kept for the next batch, to save an allocation.
    tally: Option<Arc<Tally>>,
    /// One for each partition, from the first receive on.
    takers: Vec<Taker>,
    /// The partition of the last entry.
    last: usize,
    /// The other partitions that the last look has found empty, and not retired.
    empty: Vec<usize>,
    /// Present while it waits to hear whether the pool is drained.
    asker: Option<WakerSeat>,
    /// See [`SharedConsumer::take_has_woken_others`].
    has_woken_others: bool,
    /// See [`SharedConsumer::set_ranked`].
    is_ranked: bool,
    seat: WorkerSeat,
    /// The entries that this clone has taken, wrapping.
    pub(super) taken: u32,
    /// The value of `taken` at the last call of `is_drained`.
    taken_at_question: u32,
    /// The value of `taken` when it last found the shared tail empty.
    taken_at_end: u32,
    pacer: Pacer,
    is_waiting: bool,
    /// Whether it has been used for a blocking receive.
    is_blocking: bool,
    /// Whether that wait has a waker. A clone that sleeps keeps no block in memory.
    will_sleep: bool,
    key_check: KeyCheck,
    pub(super) waiter: Waiter,
    pub(super) coop: Coop,
    parts: Arc<Parts>,
    owner: Owner,
}

impl SharedConsumer {
    pub(crate) fn new(parts: Arc<Parts>, owner: Owner) -> SharedConsumer {
        let topic = &parts.first().topic;
        SharedConsumer {
            batch: None,
            tally: None,
            takers: Vec::new(),
            last: 0,
            empty: Vec::new(),
            asker: None,
            has_woken_others: false,
            is_ranked: false,
            seat: parts.workers.join(),
            taken: 0,
            taken_at_question: 0,
            taken_at_end: 0,
            pacer: Pacer::new(),
            is_waiting: false,
            is_blocking: false,
            will_sleep: false,
            key_check: KeyCheck::new(parts.kind),
            waiter: Waiter::new(topic.wait_policy()),
            coop: Coop::new(&topic.engine.clock),
            parts,
            owner,
        }
    }

    /// Returns the pool's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.parts.name
    }

    /// Returns the topic's name.
    #[must_use]
    pub fn topic(&self) -> &str {
        &self.parts.topic
    }

    /// Returns the subscription's name.
    #[must_use]
    pub fn subscription(&self) -> &str {
        &self.parts.subscription
    }

    /// Like [`Consumer::messages`](crate::Consumer::messages), for this worker. After
    /// [`stop`](SharedConsumer::stop), its last item is [`RecvError::Closed`].
    #[inline]
    pub fn messages(&mut self) -> impl Iterator<Item = Result<ReceivedMessage, RecvError>> {
        iterate(|| self.recv_message())
    }

    /// The async form of [`SharedConsumer::messages`].
    pub fn into_message_stream(self) -> MessageStream<SharedConsumer> {
        MessageStream::new(self)
    }

    /// Receives the next message, blocking until one is available.
    ///
    /// The rest of a batch waits for this clone's next call of this family of methods, so do not mix them
    /// with those that receive whole entries.
    ///
    /// # Errors
    /// - [`RecvError::Stopped`] once its [signal](crate::SubscribeBuilder::stop_on) is given.
    /// - [`RecvError::Closed`] after [`SharedConsumer::stop`], or if the engine has shut down.
    /// - [`RecvError::EndOfTopic`] if the topic is terminated and fully acknowledged.
    /// - [`RecvError::Undecodable`] if the next entry cannot be decoded. It becomes a dead letter, or stays
    ///   unacknowledged on a subscription that would drop it. Later ones can still be received.
    /// - [`RecvError::NewPartition`] if the pool cannot attach to an added partition, which stops it.
    /// - [`RecvError::WouldBlock`] if no message is available and this thread runs a shard.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn recv_message(&mut self) -> Result<ReceivedMessage, RecvError> {
        match self.take_plain() {
            Some(held) => Ok(ReceivedMessage::single(held)),
            None => self
                .wait(None, Self::take_message)
                .expect("a wait without a timeout returns a value"),
        }
    }

    /// Like [`SharedConsumer::recv_message`], but returns `Ok(None)` after `timeout`.
    ///
    /// # Errors
    /// Same as [`SharedConsumer::recv_message`].
    pub fn recv_message_timeout(
        &mut self,
        timeout: Duration,
    ) -> Result<Option<ReceivedMessage>, RecvError> {
        self.wait(Some(timeout), Self::take_message).transpose()
    }

    /// Returns the next message if one is available, without blocking.
    ///
    /// # Errors
    /// Same as [`SharedConsumer::recv_message`], except for `WouldBlock`.
    pub fn try_recv_message(&mut self) -> Result<Option<ReceivedMessage>, RecvError> {
        self.take_message().transpose()
    }

    /// Receives the next message asynchronously, on any executor.
    ///
    /// # Errors
    /// Same as [`SharedConsumer::recv_message`], except for `WouldBlock`.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If the future is dropped, another worker gets the message. If it is
    /// kept but not polled, as across a `select!`, another worker gets the message after about 2 ms.
    pub async fn recv_message_async(&mut self) -> Result<ReceivedMessage, RecvError> {
        self.expect_unpolled();
        self.wait_async(Self::take_message).await
    }

    /// Receives the next entry, blocking until one is available. It may be a batch, and an ack covers all of
    /// its [messages](Delivery::messages).
    ///
    /// # Errors
    /// Same as [`SharedConsumer::recv_message`].
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn recv(&mut self) -> Result<Delivery, RecvError> {
        match self.take_plain() {
            Some(held) => Ok(Delivery::new(held, None)),
            None => self
                .wait(None, Self::take)
                .expect("a wait without a timeout returns a value"),
        }
    }

    /// Like [`SharedConsumer::recv`], but returns `Ok(None)` after `timeout`.
    ///
    /// # Errors
    /// Same as [`SharedConsumer::recv_message`].
    pub fn recv_timeout(&mut self, timeout: Duration) -> Result<Option<Delivery>, RecvError> {
        self.wait(Some(timeout), Self::take).transpose()
    }

    /// Returns the next entry if one is available, without blocking.
    ///
    /// # Errors
    /// Same as [`SharedConsumer::recv_message`], except for `WouldBlock`.
    pub fn try_recv(&mut self) -> Result<Option<Delivery>, RecvError> {
        self.take().transpose()
    }

    /// Receives the next entry asynchronously, on any executor.
    ///
    /// # Errors
    /// Same as [`SharedConsumer::recv_message`], except for `WouldBlock`.
    ///
    /// # Cancel safety
    /// Same as [`SharedConsumer::recv_message_async`].
    pub async fn recv_async(&mut self) -> Result<Delivery, RecvError> {
        self.expect_unpolled();
        self.wait_async(Self::take).await
    }

    /// Blocks until all acks of the pool that happened before this call have reached the topic's durability.
    ///
    /// # Errors
    /// Fails if the engine is closed or the log has failed. Some entries may then be redelivered.
    pub fn flush_acks(&self) -> Result<(), Error> {
        let (topic, subscription) = self.parts.names();
        let action = Action::FlushAcks(topic, subscription);
        self.wait_policy().call(action, || self.begin_flush_acks())
    }

    /// The non-blocking form of [`SharedConsumer::flush_acks`].
    pub fn begin_flush_acks(&self) -> Pending<Result<(), Error>> {
        let flushes = self.parts.iter().filter_map(|part| {
            let request = Request::Consumer(part.port.attachment()?.id, ConsumerOp::FlushAcks);
            let (topic, subscription) = self.parts.names();
            let to_error = |failure| Action::FlushAcks(topic, subscription).failed(failure);
            let owner = HeldOwner::new(|| part.shard());
            Some(part.topic.shards().command(&owner, request, to_error))
        });
        Pending::all(self.wait_policy(), flushes.collect())
    }

    /// Moves the pool's subscription, on each partition.
    ///
    /// # Errors
    /// Same as [`Topic::seek`](crate::Topic::seek), which also describes the effects. If one partition fails,
    /// the others have still moved.
    pub fn seek(&self, to: impl Into<SeekTo>) -> Result<(), Error> {
        Cursor::new(self.parts.whole.clone(), self.subscription()).wait(|it| it.seek(to.into()))
    }

    /// The non-blocking form of [`SharedConsumer::seek`].
    pub fn begin_seek(&self, to: impl Into<SeekTo>) -> Pending<Result<(), Error>> {
        Cursor::new(self.parts.whole.clone(), self.subscription()).seek(to.into())
    }

    /// Stops the whole pool: the receives of all clones return [`RecvError::Closed`] from now on. Messages
    /// that workers hold can still be settled, and the others stay in the backlog. Never blocks.
    ///
    /// To finish the backlog first, [terminate](crate::Topic::terminate) the topic instead.
    pub fn stop(&self) {
        if !self.wait_policy().is_forked() {
            self.parts.stop();
        }
    }

    /// Flushes the pool's acks and drops this clone.
    ///
    /// # Errors
    /// Same as [`SharedConsumer::flush_acks`]. The clone is dropped in either case.
    pub fn close(self) -> Result<(), Error> {
        self.flush_acks()
    }

    /// The async form of [`SharedConsumer::close`].
    ///
    /// # Errors
    /// Same as [`SharedConsumer::close`].
    pub async fn close_async(self) -> Result<(), Error> {
        self.begin_flush_acks().await
    }

    /// Returns a view of the entry that this clone has received last, until its next receive.
    pub(crate) fn watch(&self) -> JobWatch {
        self.seat.watch(&self.parts.workers)
    }

    /// Returns the number of the attempt at that entry, from 1.
    #[inline]
    pub(crate) fn last_attempt(&self) -> u32 {
        self.takers[self.last].used_attempts().saturating_add(1)
    }

    /// Returns whether a receive has woken another worker since the last call.
    pub(crate) fn take_has_woken_others(&mut self) -> bool {
        std::mem::take(&mut self.has_woken_others)
    }

    /// Returns the partition of that entry.
    #[inline]
    pub(crate) fn last_partition(&self) -> usize {
        self.last
    }

    /// Returns the name of one of its partitions, or that of its topic if that has none.
    pub(crate) fn partition_name(&self, index: usize) -> &str {
        (self.parts.iter().nth(index)).map_or(self.topic(), |it| &it.topic.name)
    }

    /// Returns the durability of its topic, which all partitions share.
    pub(crate) fn durability(&self) -> crate::Durability {
        self.parts.first().topic.durability
    }

    /// See [`WorkerSet::link`].
    pub(crate) fn link(pools: &[SharedConsumer]) {
        WorkerSet::link(&Vec::from_iter(pools.iter().map(|it| &it.parts.workers)));
    }

    /// Makes this clone one of several that a worker chooses from. It then counts as a worker before
    /// its first receive, and treats a topic at its end as an empty one.
    pub(super) fn set_ranked(&mut self) {
        self.is_ranked = true;
        self.seat.set_receiving();
    }

    /// Returns the topic, or each of its partitions.
    pub(crate) fn sources(&self) -> impl Iterator<Item = &Arc<crate::context::TopicContext>> {
        self.parts.iter().map(|it| &it.topic)
    }

    /// Returns a clone that does not keep the pool open. Neither do its own clones.
    pub(crate) fn weak_clone(&self) -> SharedConsumer {
        SharedConsumer::new(Arc::clone(&self.parts), Arc::new(()))
    }

    /// Returns the error of all receives if the pool has stopped, after registering `waker` for that.
    pub(crate) fn poll_stopped(&self, waker: Option<&Waker>) -> Option<RecvError> {
        waker.inspect(|it| self.parts.workers.wake_on_stop(it));
        self.parts.workers.is_stopped().then(|| self.parts.closed())
    }

    /// Rejects the messages of its batch that this clone has not received.
    pub(crate) fn reject_rest_of_batch(&mut self) {
        self.batch
            .take()
            .into_iter()
            .flatten()
            .for_each(ReceivedMessage::reject);
    }

    fn wait_policy(&self) -> WaitPolicy {
        self.parts.first().topic.wait_policy()
    }
}

impl Clone for SharedConsumer {
    /// Adds a worker, without a request to the engine.
    fn clone(&self) -> SharedConsumer {
        SharedConsumer::new(Arc::clone(&self.parts), Arc::clone(&self.owner))
    }
}

impl Drop for SharedConsumer {
    fn drop(&mut self) {
        // The pool may stay open, and `OnDrop` is not meant for messages that were never received.
        self.batch.iter_mut().for_each(IntoMessages::give_back);
        // A future that was leaked has not ended its wait.
        self.end_wait();
    }
}

impl fmt::Debug for SharedConsumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedConsumer")
            .field("topic", &self.topic())
            .field("subscription", &self.subscription())
            .field("name", &self.name())
            .finish_non_exhaustive()
    }
}
