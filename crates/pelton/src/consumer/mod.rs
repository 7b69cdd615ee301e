//! Consuming.

mod builder;
pub(crate) mod deliveries;
pub(crate) mod position;
mod reader;
mod receive;
mod select;
pub(crate) mod shared;
mod stages;

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use self::deliveries::acks::Acker;
use self::position::Cursor;
use self::receive::Next;
use self::receive::by_message::OpenBatch;
use self::receive::convert::Converter;
use self::receive::key_check::KeyCheck;
use self::receive::pacer::Pacer;
use self::receive::round_robin::{IfEmpty, RoundRobin};
use self::receive::screen::Screen;
use self::receive::stop_link::StopLink;
use self::receive::take::PREFETCH_ENTRIES;
use self::receive::ticket::Ticket;
use self::receive::window::{Window, count_received};
use crate::context::TopicContext;
use crate::coop::Coop;
use crate::error::{Action, Error, ErrorKind, RecvError};
use crate::partitions::{Partitions, needs_one_partition, parent_of};
use crate::pending::Pending;
use crate::port::{
    AckSet, ConsumerHandle, ConsumerOp, Data, EntryBuf, HeldOwner, Lender, Request, Run, Settlement,
};
use crate::shards::Shards;
use crate::wait::Waiter;
use crate::{Durability, Position, SeekTo};

pub use builder::{SubscribeBuilder, WINDOW_MESSAGES_MAX};
pub use deliveries::acks::OnDrop;
pub use deliveries::delivery::Delivery;
pub use deliveries::entry::Entry;
pub use deliveries::messages::{MessageSource, MessageStream};
use deliveries::received::IntoMessages;
pub use deliveries::received::ReceivedMessage;
pub use position::LastPosition;
pub use reader::{Reader, ReaderBuilder};
pub use select::Select;
pub(crate) use select::ranked::RankedPools;
pub use select::selectable::Selectable;
pub use select::selected::SelectedMessages;
pub use shared::SharedConsumer;
pub use stages::handler::{HandlerDelivery, HandlerGuard};
pub use stages::stage::{Stage, StageDelivery};
pub use stages::stage_builder::StageBuilder;

/// Receives entries from a subscription. Opened with [`Topic::subscribe`](crate::Topic::subscribe).
///
/// [`messages`](Consumer::messages) and [`recv_message`](Consumer::recv_message) return one message at a time.
/// [`recv`](Consumer::recv) returns a whole entry, which is faster but may be a batch.
///
/// The consumer prefetches up to one [window](SubscribeBuilder::window) of messages; see [flow
/// control](crate::consumers#flow-control). To process entries in parallel, use a [pool](SharedConsumer).
///
/// When a consumer is closed or dropped, its unacknowledged entries are redelivered. To end its
/// loop from another thread, open it with [`stop_on`](SubscribeBuilder::stop_on).
///
/// On a [partitioned topic](crate::Topic#partitions), it receives from the partitions in turn, and ends with
/// the last of them. It follows added partitions from their first message, or fails with
/// [`NewPartition`](RecvError::NewPartition).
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
///
/// // The first attempt fails, so the message is delivered again.
/// consumer.recv_message()?.nack();
///
/// let message = consumer.recv_message()?;
/// assert_eq!(message.payload(), b"order 1");
/// assert_eq!(message.redelivery_count(), 1);
/// message.ack();
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Consumer {
    handle: ConsumerHandle<Shards>,
    acker: Lender<Acker, EntryBuf>,
    window: Window,
    /// The last run, until all of its entries are taken and no lease can continue it.
    current: Option<Run>,
    /// The number of entries taken from `current`.
    taken: u32,
    /// The entries of `current` from `taken` up to this index are known to be single messages in
    /// the library's format, so `recv_message` can return them without further checks.
    singles_end: u32,
    converter: Converter,
    screen: Screen,
    batch: OpenBatch,
    key_check: KeyCheck,
    waiter: Waiter,
    pacer: Pacer,
    coop: Coop,
    /// Set by a [`Select`] that has registered a waker, and cleared by whatever may replace that.
    ticket: Ticket,
    /// Present if it has a [`SubscribeBuilder::stop_on`], or is a reader or a stage that a new partition would stop.
    stop_link: Option<Arc<StopLink>>,
    topic: Arc<TopicContext>,
    subscription: String,
    /// Whether no entry overtakes another, which cumulative acks rely on.
    is_ordered: bool,
    is_reader: bool,
    name: String,
    /// Present if the topic is partitioned. The consumer's own queue then stays empty, and has no shard.
    partitions: Option<Box<RoundRobin>>,
}

impl Consumer {
    /// Returns the consumer's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the topic's name.
    #[must_use]
    pub fn topic(&self) -> &str {
        &self.topic.name
    }

    /// Returns the subscription's name.
    #[must_use]
    pub fn subscription(&self) -> &str {
        &self.subscription
    }

    /// Returns the consumer of each [partition](crate::Topic#partitions), for grants and for calls with a
    /// position. The slice grows when partitions are added. On a plain topic, it holds this consumer.
    pub fn partitions(&mut self) -> &mut [Consumer] {
        match self.partitions {
            Some(ref mut all) => {
                self.ticket = Ticket::NONE;
                all.lend()
            }
            None => std::slice::from_mut(self),
        }
    }

    /// Like [`Consumer::partitions`], without those that have been added since the last receive.
    fn attached(&self) -> &[Consumer] {
        (self.partitions.as_ref()).map_or(std::slice::from_ref(self), |it| &it.consumers)
    }

    fn whole(&self) -> Partitions {
        let plain = || Partitions::Plain(Arc::clone(&self.topic));
        (self.partitions.as_ref()).map_or_else(plain, |it| it.topic().clone())
    }

    /// Returns the consumer for a `call` that needs one partition, and may concern the entry at `position`.
    #[inline]
    fn only(&mut self, call: &str, position: Option<Position>) -> Result<&mut Consumer, Error> {
        match self.partitions {
            Some(ref mut all) => {
                self.ticket = Ticket::NONE;
                all.only(call, position)
            }
            None => Ok(self),
        }
    }

    fn cursor(&self) -> Cursor<'_> {
        Cursor::new(self.whole(), &self.subscription)
    }

    /// Receives the next entry, blocking until one is available.
    ///
    /// The entry may be a batch, and an ack covers all of it, so read all of its
    /// [messages](Delivery::messages). [`Consumer::recv_message`] returns them one at a time instead.
    ///
    /// # Errors
    /// - [`RecvError::Stopped`] once its [stop](SubscribeBuilder::stop_on) is given.
    /// - [`RecvError::Closed`] if the engine has shut down and no queued entries remain.
    /// - [`RecvError::EndOfTopic`] if the topic is terminated and fully acknowledged.
    /// - [`RecvError::Undecodable`] if the next entry cannot be decoded, or [`RecvError::Gap`] if it was
    ///   removed or is damaged. Later ones can still be received.
    /// - [`RecvError::WouldBlock`] if no entry is available and this thread runs a shard.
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
    /// let payloads: Vec<_> = delivery.messages().map(|message| message.payload).collect();
    /// assert_eq!(payloads, [b"a", b"b"]);
    /// delivery.ack();
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[inline]
    pub fn recv(&mut self) -> Result<Delivery, RecvError> {
        self.pace();
        if let Some(delivery) = self.take() {
            return Ok(delivery);
        }
        Ok(self
            .recv_at_most(None)?
            .expect("a wait without a timeout returns a value"))
    }

    /// Returns the next entry if one is available, without blocking.
    ///
    /// # Errors
    /// Same as [`Consumer::recv`], except for `WouldBlock`.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # let mut consumer = topic.subscribe("billing").open()?;
    /// // Nothing has been sent.
    /// assert!(consumer.try_recv()?.is_none());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn try_recv(&mut self) -> Result<Option<Delivery>, RecvError> {
        match self.take() {
            Some(delivery) => Ok(Some(delivery)),
            None if self.partitions.is_some() => self.entry_of_partitions(IfEmpty::Return),
            None => self.check_end().map(|()| None),
        }
    }

    /// Like [`Consumer::recv`], but returns `Ok(None)` after `timeout`.
    ///
    /// # Errors
    /// Same as [`Consumer::recv`].
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # let mut consumer = topic.subscribe("billing").open()?;
    /// # let mut producer = topic.producer().open()?;
    /// use std::time::Duration;
    ///
    /// assert!(consumer.recv_timeout(Duration::from_millis(1))?.is_none());
    ///
    /// producer.send_batch(["a", "b"])?;
    /// let delivery = consumer.recv_timeout(Duration::from_secs(60))?.ok_or("timed out")?;
    /// assert_eq!(delivery.messages().count(), 2);
    /// delivery.ack();
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn recv_timeout(&mut self, timeout: Duration) -> Result<Option<Delivery>, RecvError> {
        self.pace();
        match self.take() {
            None => self.recv_at_most(Some(timeout)),
            found => Ok(found),
        }
    }

    /// Stops timing the last entry for the flight recorder. After a receive of several, the time
    /// would be that of all of them.
    #[doc(hidden)]
    #[inline]
    pub fn forget_job(&mut self) {
        let timings = self.handle.granter().timings();
        if let Some(timer) = timings.job_timer() {
            timings.end_job(timer, |_| true);
        }
    }

    /// Receives the next entry asynchronously, on any executor.
    ///
    /// A loop over a backlog [yields](crate::threading#cooperative-yielding) to other tasks.
    ///
    /// # Errors
    /// Same as [`Consumer::try_recv`].
    ///
    /// # Cancel safety
    /// This method is cancel safe: an entry is removed only by the poll that returns it.
    ///
    /// # Examples
    /// ```
    /// # let (engine, mut driver) = pelton::Engine::in_memory().open_driven()?;
    /// # driver.run_until(async {
    /// # let topic = engine.topic("orders").begin().await?;
    /// # let mut producer = topic.producer().begin().await?;
    /// let mut consumer = topic.subscribe("billing").begin().await?;
    /// producer.send_batch_async(["a", "b"]).await?;
    ///
    /// let delivery = consumer.recv_async().await?;
    /// assert_eq!(delivery.messages().count(), 2);
    /// delivery.ack();
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # })?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn recv_async(&mut self) -> impl Future<Output = Result<Delivery, RecvError>> + Unpin {
        poll_fn(|context| self.poll_recv(context))
    }

    /// Polls for the next entry. Only the waker of the most recent call is woken.
    ///
    /// To [yield](crate::threading#cooperative-yielding), this may wake the task and return `Pending` although
    /// an entry is available. [`Consumer::try_recv`] never does.
    ///
    /// # Errors
    /// Same as [`Consumer::try_recv`].
    pub fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Result<Delivery, RecvError>> {
        ready!(self.coop.poll_proceed(context));
        let found = self
            .take_or_end(None)
            .or_else(|| self.take_or_end(Some(context.waker())));
        let polled = found.map_or(Poll::Pending, Poll::Ready);
        self.coop.record(context, polled)
    }

    /// Grants permits for `n` messages, in addition to any automatic grants. Never blocks.
    ///
    /// Every dispatched message uses a permit, including redeliveries; acks and nacks return none.
    /// A batch needs only one permit, and later grants repay the overshoot.
    ///
    /// # Errors
    /// Fails, granting nothing, if the outstanding permits would exceed the window, or there are several
    /// [partitions](Consumer::partitions).
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # let mut producer = topic.producer().open()?;
    /// let mut consumer = topic.subscribe("billing").manual_permits().open()?;
    /// producer.send_batch(["a", "b", "c"])?;
    ///
    /// consumer.grant(1)?;
    /// let delivery = consumer.recv()?;
    /// assert_eq!(delivery.messages().count(), 3);
    /// delivery.ack();
    /// assert_eq!(consumer.permits(), -2);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn grant(&mut self, n: u32) -> Result<(), Error> {
        self.only("grant", None)?.grant_own(n)
    }

    fn grant_own(&mut self, n: u32) -> Result<(), Error> {
        let seeks = self.seeks();
        self.window.check_grant(self.permits_after(seeks), n)?;
        if seeks == self.handle.resets() {
            self.handle.grant(n);
            self.handle.wake_if_leased();
        } else {
            // A seek has happened, but its reset is not popped yet. The handle's permits still
            // belong to the time before the seek, and the reset would discard this grant with them.
            // Keep it until then.
            self.window.defer_grant(seeks, n);
            self.skip_to_reset();
        }
        Ok(())
    }

    /// Returns the number of messages granted and not yet received, on all partitions. It is negative
    /// after an overshoot.
    ///
    /// [`Topic::subscriptions`](crate::Topic::subscriptions) can show fewer, because the shard deducts permits at
    /// dispatch.
    #[must_use]
    pub fn permits(&self) -> i64 {
        self.attached()
            .iter()
            .map(|it| it.permits_after(it.seeks()))
            .sum()
    }

    /// Returns the outstanding permits, ignoring those that a pending reset revokes.
    fn permits_after(&self, seeks: u32) -> i64 {
        if seeks == self.handle.resets() {
            self.handle.permits()
        } else {
            i64::from(self.window.initial_permits(seeks))
        }
    }

    /// Returns the number of seeks, including those whose reset is still pending.
    fn seeks(&self) -> u32 {
        self.handle.signal().resets()
    }

    /// Returns `false` if a seek has revoked the entries that were received with `acker`.
    #[inline]
    fn is_current(&self, acker: &Acker) -> bool {
        std::ptr::eq(acker, &*self.acker) && !self.handle.is_reset_pending()
    }

    /// Returns the number of seeks that this consumer has observed, summed over its partitions.
    ///
    /// A seek resets permits and invalidates earlier deliveries, whose acks are ignored. Compare
    /// this value between receives to discard your own state about those deliveries.
    #[must_use]
    pub fn resets(&self) -> u32 {
        (self.attached().iter()).fold(0, |sum, it| sum.wrapping_add(it.handle.resets()))
    }

    /// Returns `true` if the topic is [terminated](crate::Topic::terminate) and the subscription
    /// has acknowledged every entry.
    pub fn reached_end(&mut self) -> bool {
        let is_at_end = |it: &mut Consumer| {
            it.handle.signal().at_end() && !it.has_omission() && !it.has_entry()
        };
        self.partitions().iter_mut().all(is_at_end)
            && !self.partitions.as_ref().is_some_and(|it| it.is_attaching())
    }

    /// Acknowledges `delivery` and all entries of its partition that were delivered before it. A delayed entry
    /// that it has overtaken is not among them.
    ///
    /// The deliveries covered can then be dropped or acknowledged with no further effect. A batch of
    /// which [`Consumer::recv_message`] has returned only a part is left out.
    ///
    /// # Errors
    /// Fails unless the subscription is Exclusive or Failover, the consumer has no
    /// [ack timeout](SubscribeBuilder::ack_timeout), and `delivery` came from it.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # let mut consumer = topic.subscribe("billing").open()?;
    /// # let mut producer = topic.producer().open()?;
    /// producer.send("order 1")?;
    /// producer.send("order 2")?;
    ///
    /// let (first, second) = (consumer.recv()?, consumer.recv()?);
    /// // This acknowledges `first` too.
    /// consumer.ack_cumulative(&second)?;
    /// consumer.flush_acks()?;
    /// assert_eq!(topic.subscriptions()?[0].backlog_messages, 0);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn ack_cumulative(&mut self, delivery: &Delivery) -> Result<(), Error> {
        if let Some(from) = self.check_cumulative(delivery)? {
            from.send_cumulative(delivery, &[]);
        }
        Ok(())
    }

    /// Validates a cumulative ack. Returns the consumer of the delivery's partition, unless a seek has
    /// invalidated the delivery.
    fn check_cumulative(&self, delivery: &Delivery) -> Result<Option<&Consumer>, Error> {
        if !self.is_ordered {
            let why = "it is Shared or KeyShared, or has an ack_timeout; ack each delivery, or \
                subscribe as Exclusive without one";
            return Err(
                Action::AckCumulatively(self.topic().into(), self.subscription().into())
                    .error(ErrorKind::Unsupported, why),
            );
        }
        let is_source = |it: &&Consumer| delivery.acker().is_same_consumer(&it.acker);
        let Some(from) = self.attached().iter().find(is_source) else {
            let why = "the delivery came from another consumer; ack it there";
            return Err(Action::Ack(self.topic().into(), self.subscription().into())
                .error(ErrorKind::Invalid, why));
        };
        Ok(std::ptr::eq(delivery.acker(), &*from.acker).then_some(from))
    }

    /// Like [`Consumer::ack_cumulative`], but only up to and including the message at [batch
    /// index](crate::Messages::index) `index`.
    ///
    /// # Errors
    /// Same as [`Consumer::ack_cumulative`].
    pub fn ack_cumulative_to(&mut self, delivery: &Delivery, index: u32) -> Result<(), Error> {
        let mut set = AckSet::full(delivery.batch_messages());
        set.ack_through(index);
        if set.left() == 0 {
            return self.ack_cumulative(delivery);
        }
        if let Some(from) = self.check_cumulative(delivery)? {
            from.send_cumulative(delivery, set.words());
        }
        Ok(())
    }

    /// Redelivers all of this consumer's unacknowledged entries, as if each were
    /// [nacked](Delivery::nack). Those that it has only prefetched come again without counting towards the
    /// limit on attempts.
    ///
    /// The deliveries that you still hold become stale. Acknowledging one still completes its entry, but a
    /// nack, a reject or a drop has no effect on the next attempt.
    pub fn redeliver_unacked(&mut self) {
        for it in self.partitions() {
            if it.topic.durability != Durability::NonPersistent {
                it.acker.rewind(Settlement::Redeliver(it.received()));
                // The rest of a batch will come again.
                it.batch = OpenBatch::default();
            }
        }
    }

    /// Returns `true` if this is the active consumer of a Failover subscription, on any partition.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.attached()
            .iter()
            .any(|it| it.handle.signal().is_active())
    }

    /// Acknowledges an entry by position, typically after [`Delivery::keep`].
    ///
    /// Unknown and already acknowledged positions are ignored.
    ///
    /// # Errors
    /// Fails if there are several [partitions](Consumer::partitions), except for the entry that was last
    /// reported as [undecodable](RecvError::Undecodable).
    pub fn ack_position(&mut self, position: Position) -> Result<(), Error> {
        self.only("ack_position", Some(position))?.ack_own(position);
        Ok(())
    }

    fn ack_own(&mut self, position: Position) {
        let entries = self.converter.entries_of(&position);
        entries.iter().for_each(|&entry| self.acker.ack(entry));
    }

    /// Blocks until all acks that happened before this call have reached the topic's durability.
    ///
    /// # Errors
    /// Fails if the engine is closed or the log has failed. Some entries may then be redelivered.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # let mut consumer = topic.subscribe("billing").open()?;
    /// # let mut producer = topic.producer().open()?;
    /// producer.send("order 1")?;
    /// consumer.recv_message()?.ack();
    ///
    /// consumer.flush_acks()?;
    /// assert_eq!(topic.subscriptions()?[0].backlog_messages, 0);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn flush_acks(&mut self) -> Result<(), Error> {
        let (topic, subscription) = (self.topic.name.clone(), self.subscription.clone());
        self.topic
            .wait_policy()
            .call(Action::FlushAcks(topic, subscription), || {
                self.begin_flush_acks()
            })
    }

    /// The non-blocking form of [`Consumer::flush_acks`].
    pub fn begin_flush_acks(&mut self) -> Pending<Result<(), Error>> {
        let flush = |it: &Consumer| {
            let (topic, subscription) = (it.topic.name.clone(), it.subscription.clone());
            let request = Request::Consumer(it.handle.id(), ConsumerOp::FlushAcks);
            let to_error = |failure| Action::FlushAcks(topic, subscription).failed(failure);
            let owner = HeldOwner::new(|| it.handle.shard());
            it.topic.shards().command(&owner, request, to_error)
        };
        Pending::all(
            self.topic.wait_policy(),
            self.attached().iter().map(flush).collect(),
        )
    }

    /// Moves this consumer's subscription, so that the next delivery comes from the new position.
    ///
    /// # Errors
    /// Same as [`Topic::seek`](crate::Topic::seek), which also describes the effects.
    pub fn seek(&mut self, to: impl Into<SeekTo>) -> Result<(), Error> {
        self.cursor().wait(|it| it.seek(to.into()))
    }

    /// The non-blocking form of [`Consumer::seek`].
    pub fn begin_seek(&mut self, to: impl Into<SeekTo>) -> Pending<Result<(), Error>> {
        self.cursor().seek(to.into())
    }

    /// Flushes acks and closes the consumer. To close it without waiting, drop it.
    ///
    /// Unacknowledged entries are redelivered. A delivery that you still hold can be settled until
    /// another consumer receives it.
    ///
    /// # Errors
    /// Same as [`Consumer::flush_acks`]. The consumer is closed in either case.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # let mut consumer = topic.subscribe("billing").open()?;
    /// # let mut producer = topic.producer().open()?;
    /// producer.send("order 1")?;
    /// producer.send("order 2")?;
    /// consumer.recv_message()?.ack();
    /// consumer.close()?;
    ///
    /// // The next consumer continues with the first unacknowledged message.
    /// let mut consumer = topic.subscribe("billing").open()?;
    /// assert_eq!(consumer.recv_message()?.payload(), b"order 2");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn close(mut self) -> Result<(), Error> {
        self.flush_acks()
    }

    /// The async form of [`Consumer::close`]. Dropping the future closes the consumer too.
    ///
    /// # Errors
    /// Same as [`Consumer::close`].
    pub async fn close_async(mut self) -> Result<(), Error> {
        self.begin_flush_acks().await
    }

    /// Continues a blocking receive that has found the consumer's own queue empty.
    fn recv_at_most(&mut self, timeout: Option<Duration>) -> Result<Option<Delivery>, RecvError> {
        match self.partitions {
            Some(_) => self.entry_of_partitions(IfEmpty::Block(timeout)),
            None => self.wait_for_own(timeout),
        }
    }

    /// Like [`Consumer::recv_timeout`], but leaves the partitions to the caller.
    #[inline]
    fn recv_own(&mut self, timeout: Option<Duration>) -> Result<Option<Delivery>, RecvError> {
        self.pace();
        match self.take() {
            None => self.wait_for_own(timeout),
            found => Ok(found),
        }
    }

    fn wait_for_own(&mut self, timeout: Option<Duration>) -> Result<Option<Delivery>, RecvError> {
        // A seek from another thread can revoke the entry that ended the wait.
        loop {
            if let Some(delivery) = self.take() {
                return Ok(Some(delivery));
            }
            if !self.wait_for_entry(timeout)? {
                return Ok(None);
            }
        }
    }

    /// Blocks until its own queue has an entry. Returns `false` on timeout, and at once if the entries
    /// come from partitions.
    fn wait_for_entry(&mut self, timeout: Option<Duration>) -> Result<bool, RecvError> {
        if self.has_entry() {
            return self.take_failure().map(|()| true);
        }
        if self.partitions.is_some() {
            return Ok(false);
        }
        if !self.waiter.may_block() {
            self.check_end()?;
            return Err(self.would_block());
        }
        (self.waiter).note_received(self.handle.granter().received_total() as u32);
        let arrived = Waiter::wait_in(self, |it| &mut it.waiter, timeout, Self::find_or_end);
        self.take_failure()?;
        Ok(arrived.transpose()?.is_some())
    }

    /// Returns `Ok` if an entry or a failure is next, or the reason there will be none, after registering `waker`.
    #[inline]
    fn find_or_end(&mut self, waker: Option<&Waker>) -> Option<Result<(), RecvError>> {
        if let Some(waker) = waker {
            self.ticket = Ticket::NONE;
            self.handle.wait_for_delivery(waker);
        }
        // The shard pushes its last entries and then signals the end. Read them in the opposite
        // order, or an entry that arrives between the two checks would be lost behind the error.
        let end = self.end();
        if self.has_entry() {
            return Some(Ok(()));
        }
        end.map(|it| Err(self.report(it)))
    }

    /// Returns the next entry or the reason there will be none, after registering `waker`.
    pub(crate) fn take_or_end(
        &mut self,
        waker: Option<&Waker>,
    ) -> Option<Result<Delivery, RecvError>> {
        self.take_own_or(waker, |it| match it.partitions {
            Some(_) => it.entry_of_partitions(IfEmpty::Register(waker)).transpose(),
            None => it.last_look(),
        })
    }

    /// Registers `waker`, and returns the next entry of its own queue, or else the result of `if_empty`.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn take_own_or(
        &mut self,
        waker: Option<&Waker>,
        if_empty: impl FnOnce(&mut Consumer) -> Option<Result<Delivery, RecvError>>,
    ) -> Option<Result<Delivery, RecvError>> {
        if let Some(waker) = waker {
            self.ticket = Ticket::NONE;
            self.handle.wait_for_delivery(waker);
        }
        match self.take() {
            Some(delivery) => Some(Ok(delivery)),
            None => if_empty(self),
        }
    }

    /// Returns the reason why no entry will follow, or one that has arrived since the queue was empty.
    fn last_look(&mut self) -> Option<Result<Delivery, RecvError>> {
        // As in `find_or_end`, read the end before the last look for an entry.
        let end = self.end();
        match (self.take(), end) {
            (Some(delivery), _) => Some(Ok(delivery)),
            (None, end) => (self.take_failure().err())
                .or_else(|| end.map(|it| self.report(it)))
                .map(Err),
        }
    }

    /// Fails if no entry is queued and none will follow.
    #[inline]
    fn check_end(&mut self) -> Result<(), RecvError> {
        self.screen.on_empty_poll(self.window.size());
        self.take_failure()?;
        // As in `find_or_end`, read the end before the last look for an entry.
        match self.end() {
            Some(end) if !self.has_entry() => Err(self.report(end)),
            _ => Ok(()),
        }
    }

    /// Returns the error to report once the ring is empty, if any.
    #[inline]
    fn end(&self) -> Option<RecvError> {
        if self.handle.is_closed() {
            // With partitions, its own queue is closed from the start.
            return self.partitions.is_none().then(|| self.closed());
        }
        // A reader can reach the end of a topic by passing a gap, and must
        // report the gap. The shard sets the gap flag before the end flag, so read them in the
        // opposite order: if the end is visible, so is the gap.
        let is_at_end = self.handle.signal().at_end();
        if self.handle.signal().is_halted() {
            return Some(self.halted());
        }
        is_at_end.then(|| self.end_of_topic())
    }

    /// Passes on the error that a receive is about to return. A gap is reported once, and dispatch then
    /// goes on.
    #[cold]
    fn report(&self, end: RecvError) -> RecvError {
        if matches!(end, RecvError::Gap { .. }) && self.handle.signal().take_gap() {
            (self.acker).push(Data::new(self.acker.id(), Settlement::PassGap));
        }
        end
    }

    /// Returns whether its [stop](SubscribeBuilder::stop_on) has been given.
    #[inline]
    fn is_stopped(&self) -> bool {
        self.handle.signal().is_stopped()
    }

    /// Returns the error of a consumer that has stopped, or else is at a gap.
    #[cold]
    fn halted(&self) -> RecvError {
        let (topic, subscription) = (self.topic().to_owned(), self.subscription().to_owned());
        if !self.is_stopped() {
            return RecvError::gap(&topic, &subscription, self.handle.signal());
        }
        // The thread that gives the signal may have yet to raise the flag. The next receive would
        // then get a message after this error.
        self.handle.notices().raise_attention();
        if self.stop_link.as_ref().is_some_and(|it| it.is_outgrown()) {
            let cause = needs_one_partition(parent_of(&topic), "a reader or a stage");
            return RecvError::NewPartition { cause };
        }
        RecvError::Stopped {
            topic,
            subscription,
        }
    }

    #[cold]
    fn closed(&self) -> RecvError {
        let (topic, subscription) = (self.topic().to_owned(), self.subscription().to_owned());
        match self.topic.wait_policy().is_forked() {
            true => RecvError::Forked {
                topic,
                subscription,
            },
            false if self.is_stopped() => self.halted(),
            false => RecvError::Closed {
                topic,
                subscription,
            },
        }
    }

    #[cold]
    fn end_of_topic(&self) -> RecvError {
        RecvError::EndOfTopic {
            topic: self.topic().to_owned(),
            subscription: self.subscription().to_owned(),
        }
    }

    #[cold]
    pub(crate) fn would_block(&self) -> RecvError {
        RecvError::WouldBlock {
            topic: self.topic().to_owned(),
            subscription: self.subscription().to_owned(),
        }
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        if self.partitions.is_some() {
            // No shard knows its own queue, and the consumers of the partitions close themselves.
            return;
        }
        // The application may have left its loop without another receive.
        if self.is_stopped() && !self.topic.wait_policy().is_forked() {
            self.batch.give_back();
        }
        self.acker.close();
        self.set_final_counts();
        let request = || self.handle.close_request();
        let shards = self.topic.shards();
        // No other consumer gets the entries of a reader, so sends stay on the fast path while it closes.
        let topic = (!self.is_reader).then_some(self.topic.id);
        shards.detach(topic, || self.handle.shard(), request);
    }
}

impl fmt::Debug for Consumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consumer")
            .field("topic", &self.topic())
            .field("subscription", &self.subscription())
            .field("name", &self.name)
            .field("permits", &self.permits())
            .finish_non_exhaustive()
    }
}
