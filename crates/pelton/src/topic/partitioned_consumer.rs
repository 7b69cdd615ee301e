//! Receiving from all partitions of a topic.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use pelton_shard::Sleepers;

use super::follower::Follower;
use super::partitioned::PartitionedTopic;
use crate::consumer::deliveries::messages::{MessageStream, Received, Sealed, iterate, to_item};
use crate::consumer::{Consumer, Delivery, ReceivedMessage, SubscribeBuilder, Take};
use crate::coop::Coop;
use crate::error::{Action, Error, RecvError};
use crate::pending::{Pending, is_blocking_call, with_blocking_call};
use crate::wait::{WaitPolicy, Waiter};

impl PartitionedTopic {
    /// Opens a consumer on every partition, each configured by `with`. Blocks until all are
    /// attached.
    ///
    /// `with` is called for each of the handle's [partitions](PartitionedTopic::partitions). Those
    /// that were or will be added get the options of the last.
    ///
    /// # Errors
    /// Returns the error of the first partition that fails, and closes the consumers of the others.
    /// If partition 0 refuses, as it does a second exclusive consumer, nothing has changed. After a
    /// failure of another partition, the subscriptions that were created remain.
    pub fn subscribe(
        &self,
        subscription: &str,
        with: impl Fn(SubscribeBuilder) -> SubscribeBuilder,
    ) -> Result<PartitionedConsumer, Error> {
        self.wait_policy().call(self.subscribing(subscription), || {
            self.begin_subscribe(subscription, with)
        })
    }

    /// The non-blocking form of [`PartitionedTopic::subscribe`].
    ///
    /// # Examples
    /// ```
    /// # let (engine, mut driver) = pelton::Engine::in_memory().open_driven()?;
    /// # driver.run_until(async {
    /// let orders = engine.topic("orders").begin_partitioned(4).await?;
    /// let mut consumer = orders.begin_subscribe("billing", |builder| builder).await?;
    /// let mut producer = orders.begin_producer(|builder| builder).await?;
    ///
    /// producer.send_message_async("order 1".into()).await?;
    /// producer.close_async().await?;
    ///
    /// let (_partition, message) = consumer.recv_message_async().await?;
    /// message.ack();
    /// consumer.close_async().await?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # })?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn begin_subscribe(
        &self,
        subscription: &str,
        with: impl Fn(SubscribeBuilder) -> SubscribeBuilder,
    ) -> Pending<Result<PartitionedConsumer, Error>> {
        let builders = self
            .partitions
            .iter()
            .map(|it| with(it.subscribe(subscription)));
        let (builders, all) = (Vec::from_iter(builders), self.clone());
        let (wait, last) = (self.wait_policy(), builders[builders.len() - 1].clone());
        let attaching = self.begin_attach(builders, SubscribeBuilder::begin);
        Pending::of_future(wait, async move {
            let mut consumers = attaching.await?;
            while let Some(added) = all.partition(consumers.len() as u32).await {
                consumers.push(last.for_topic(added.inner).begin().await?);
            }
            let coop = Coop::new(&all.first().engine.clock);
            let follower = Follower::start(all, last, consumers.len() as u32);
            Ok(PartitionedConsumer {
                follower: follower.await,
                consumers,
                last: 0,
                sleepers: Sleepers::default(),
                wait,
                waiter: Waiter::new(wait),
                coop,
            })
        })
    }

    /// Attaches a consumer to each of the handle's partitions.
    ///
    /// The first partition is asked alone, and the others only after it has accepted. If two
    /// exclusive consumers race, the one that is refused there thus takes no partition from the
    /// other, even if their handles know different numbers of partitions.
    ///
    /// A message that is sent after this call must reach the new subscription, although the
    /// requests to the other partitions have not been sent yet. So a *hold* on each of those makes
    /// later sends wait until its request is answered. A blocking caller needs none, because it
    /// sends nothing before it has the result.
    pub(super) fn begin_attach<T: Send + 'static>(
        &self,
        mut builders: Vec<SubscribeBuilder>,
        begin: impl Fn(SubscribeBuilder) -> Pending<Result<T, Error>> + Send + 'static,
    ) -> Pending<Result<Vec<T>, Error>> {
        let precedences = self.first().shards().precedences();
        let precedences = precedences.filter(|_| !is_blocking_call());
        let others = self.partitions[1..].iter();
        let holds = Vec::from_iter(others.map(|it| precedences.map(|all| all.begin(it.inner.id))));
        let first = begin(builders.remove(0));
        let attach = async move {
            let mut consumers = vec![first.await?];
            // A request normally makes later sends wait by itself. The holds already do that, so
            // begin these as blocking calls, which do not.
            let begin = || Vec::from_iter(builders.into_iter().map(begin));
            for (request, _hold) in with_blocking_call(true, begin).into_iter().zip(holds) {
                consumers.push(request.await?);
            }
            Ok(consumers)
        };
        match is_blocking_call() {
            true => Pending::of_future(self.wait_policy(), attach),
            false => Pending::eager(self.wait_policy(), attach),
        }
    }
}

/// A consumer that receives round-robin from a [`PartitionedTopic`]. Entries are ordered only within
/// a partition.
///
/// When partitions are added, it receives from those too, starting at their first message.
///
/// It uses its own options for them, so with manual permits, grant some to each. If it cannot
/// attach to a new partition, its receives fail with
/// [`NewPartition`](crate::RecvError::NewPartition).
#[derive(Debug)]
pub struct PartitionedConsumer {
    consumers: Vec<Consumer>,
    follower: Arc<Follower>,
    last: usize,
    sleepers: Sleepers,
    wait: WaitPolicy,
    waiter: Waiter,
    coop: Coop,
}

impl PartitionedConsumer {
    /// Returns the consumer of each partition, for grants, cumulative acks and seeks.
    ///
    /// The slice grows when partitions are added. With
    /// [manual permits](SubscribeBuilder::manual_permits), a new one starts with none.
    pub fn partitions(&mut self) -> &mut [Consumer] {
        // Add the consumers of new partitions. A failure to attach is kept, and the next receive
        // reports it.
        let _ = self.follower.collect(&mut self.consumers, None);
        // The caller may poll these consumers, which replaces the wakers that mark a partition as
        // having entries. So have the next receive poll all of them.
        self.sleepers.wake_all();
        &mut self.consumers
    }

    /// Blocks until an entry arrives, and returns it with the index of its partition. It may be a
    /// whole batch; see [`PartitionedConsumer::recv_message`].
    ///
    /// # Errors
    /// Same as [`Consumer::recv`]. `Closed` and `EndOfTopic` are returned only when every partition
    /// has ended. Returns [`RecvError::NewPartition`] if it cannot attach to an added partition.
    pub fn recv(&mut self) -> Result<(usize, Delivery), RecvError> {
        self.wait(None, Consumer::take_or_end)
            .expect("a wait without a timeout returns a value")
    }

    /// Like [`PartitionedConsumer::recv`], but returns `Ok(None)` after `timeout`.
    ///
    /// # Errors
    /// Same as [`PartitionedConsumer::recv`].
    pub fn recv_timeout(
        &mut self,
        timeout: Duration,
    ) -> Result<Option<(usize, Delivery)>, RecvError> {
        self.wait(Some(timeout), Consumer::take_or_end).transpose()
    }

    /// Returns the next entry if one is available, without blocking.
    ///
    /// # Errors
    /// Same as [`PartitionedConsumer::recv`].
    pub fn try_recv(&mut self) -> Result<Option<(usize, Delivery)>, RecvError> {
        self.try_take(Consumer::take_or_end)
    }

    /// Receives the next entry asynchronously. It is cancel safe, like [`Consumer::recv_async`].
    ///
    /// # Errors
    /// Same as [`PartitionedConsumer::recv`].
    pub async fn recv_async(&mut self) -> Result<(usize, Delivery), RecvError> {
        poll_fn(|context| self.poll_recv(context)).await
    }

    /// Polls for the next entry. Only the waker of the most recent call is woken.
    ///
    /// # Errors
    /// Same as [`PartitionedConsumer::recv`].
    pub fn poll_recv(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<(usize, Delivery), RecvError>> {
        self.poll(context, Consumer::take_or_end)
    }

    /// Like [`Consumer::messages`], over all partitions. To learn the partition of a message, use
    /// [`PartitionedConsumer::recv_message`].
    #[inline]
    pub fn messages(&mut self) -> impl Iterator<Item = Result<ReceivedMessage, RecvError>> {
        iterate(|| self.recv_message().map(|(_, message)| message))
    }

    /// The async form of [`PartitionedConsumer::messages`].
    pub fn into_message_stream(self) -> MessageStream<PartitionedConsumer> {
        MessageStream::new(self)
    }

    /// Like [`Consumer::recv_message`], and also returns the index of the message's partition.
    ///
    /// # Errors
    /// Same as [`PartitionedConsumer::recv`].
    pub fn recv_message(&mut self) -> Result<(usize, ReceivedMessage), RecvError> {
        self.wait(None, Consumer::take_message_or_end)
            .expect("a wait without a timeout returns a value")
    }

    /// Like [`PartitionedConsumer::recv_message`], but returns `Ok(None)` after `timeout`.
    ///
    /// # Errors
    /// Same as [`PartitionedConsumer::recv`].
    pub fn recv_message_timeout(
        &mut self,
        timeout: Duration,
    ) -> Result<Option<(usize, ReceivedMessage)>, RecvError> {
        self.wait(Some(timeout), Consumer::take_message_or_end)
            .transpose()
    }

    /// Returns the next message if one is available, without blocking.
    ///
    /// # Errors
    /// Same as [`PartitionedConsumer::recv`].
    pub fn try_recv_message(&mut self) -> Result<Option<(usize, ReceivedMessage)>, RecvError> {
        self.try_take(Consumer::take_message_or_end)
    }

    /// Receives the next message asynchronously. It is cancel safe, like
    /// [`Consumer::recv_message_async`].
    ///
    /// # Errors
    /// Same as [`PartitionedConsumer::recv`].
    pub async fn recv_message_async(&mut self) -> Result<(usize, ReceivedMessage), RecvError> {
        poll_fn(|context| self.poll(context, Consumer::take_message_or_end)).await
    }

    /// Calls [`Consumer::flush_acks`] on every partition.
    ///
    /// # Errors
    /// Returns the first error. The other partitions are still flushed.
    pub fn flush_acks(&mut self) -> Result<(), Error> {
        let first = &self.consumers[0];
        let (topic, subscription) = (first.topic().to_owned(), first.subscription().to_owned());
        let action = Action::FlushAcks(topic, subscription);
        self.wait.call(action, || self.begin_flush_acks())
    }

    /// The non-blocking form of [`PartitionedConsumer::flush_acks`].
    pub fn begin_flush_acks(&mut self) -> Pending<Result<(), Error>> {
        let flushes = Vec::from_iter(self.consumers.iter_mut().map(Consumer::begin_flush_acks));
        Pending::all(self.wait, flushes)
    }

    /// Calls [`Consumer::close`] on every partition. To close the consumer without waiting, drop it.
    ///
    /// # Errors
    /// Same as [`PartitionedConsumer::flush_acks`]. The consumer is closed in either case.
    pub fn close(mut self) -> Result<(), Error> {
        self.flush_acks()
    }

    /// The async form of [`PartitionedConsumer::close`]. Dropping the future closes the consumer too.
    ///
    /// # Errors
    /// Same as [`PartitionedConsumer::close`].
    pub async fn close_async(mut self) -> Result<(), Error> {
        self.begin_flush_acks().await
    }

    fn try_take<T>(&mut self, take: Take<T>) -> Result<Option<(usize, T)>, RecvError> {
        // An empty partition is normally skipped until its waker is called. But an entry is queued
        // a moment before that call, and a non-blocking receive must find it, so poll all
        // partitions.
        self.sleepers.wake_all();
        self.poll_partitions(None, take).transpose()
    }

    fn poll<T>(
        &mut self,
        context: &mut Context<'_>,
        take: Take<T>,
    ) -> Poll<Result<(usize, T), RecvError>> {
        ready!(self.coop.poll_proceed(context));
        let found = self
            .poll_partitions(None, take)
            .or_else(|| self.poll_partitions(Some(context.waker()), take));
        let polled = found.map_or(Poll::Pending, Poll::Ready);
        self.coop.record(context, polled)
    }

    fn wait<T>(
        &mut self,
        timeout: Option<Duration>,
        take: Take<T>,
    ) -> Option<Result<(usize, T), RecvError>> {
        if let Some(found) = self.poll_partitions(None, take) {
            return Some(found);
        }
        if !self.waiter.may_block() {
            return Some(Err(self.consumers[0].would_block()));
        }
        let attempt = |this: &mut Self, waker: Option<&Waker>| this.poll_partitions(waker, take);
        Waiter::wait_in(self, |it| &mut it.waiter, timeout, attempt)
    }

    /// Polls each partition once, starting after the one that delivered last. Skips those that were
    /// empty before an earlier wait and have had no wake-up since.
    fn poll_partitions<T>(
        &mut self,
        waker: Option<&Waker>,
        take: Take<T>,
    ) -> Option<Result<(usize, T), RecvError>> {
        if let Err(error) = self.follower.collect(&mut self.consumers, waker) {
            return Some(Err(error));
        }
        if let Some(waker) = waker {
            self.sleepers.register(waker);
        }
        let (mut end, mut ended, mut any_open) = (None, 0, false);
        for (from, to) in [(self.last + 1, self.consumers.len()), (0, self.last + 1)] {
            let mut index = self.sleepers.next_awake(from);
            while index < to {
                let own = waker.map(|task| self.sleepers.sleep(index, task));
                match take(&mut self.consumers[index], own).inspect(|_| self.sleepers.wake(index)) {
                    Some(found) if found.as_ref().err().is_none_or(RecvError::is_passing) => {
                        self.last = index;
                        return Some(found.map(|item| (index, item)));
                    }
                    // A stop does not wait for a partition that is still being attached.
                    Some(Err(error @ RecvError::Stopped { .. })) => return Some(Err(error)),
                    Some(found) => (end, ended) = (found.err().map(Err), ended + 1),
                    None => any_open = true,
                }
                index = self.sleepers.next_awake(index + 1);
            }
        }
        if ended > 0 && !any_open && ended < self.consumers.len() {
            // Every partition that was polled has ended, but some were skipped as asleep. They may
            // have ended too without a wake-up, as after a fork, so poll all of them before
            // deciding.
            self.sleepers.wake_all();
            return self.poll_partitions(waker, take);
        }
        end.filter(|_| !any_open && !self.follower.is_attaching())
    }
}

/// Yields deliveries, each with the index of its partition, until a receive fails. Call
/// [`PartitionedConsumer::try_recv`] afterwards to get the error.
#[cfg(feature = "stream")]
impl futures_core::Stream for PartitionedConsumer {
    type Item = (usize, Delivery);

    fn poll_next(
        self: std::pin::Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<(usize, Delivery)>> {
        let this = self.get_mut();
        let received = ready!(this.poll_recv(context)).map_err(|error| {
            // A stream cannot yield the error. Put it back, and make the next receive start at this
            // partition, so that `try_recv` returns it.
            this.consumers[this.last].put_back(error);
            this.last = this.last.checked_sub(1).unwrap_or(this.consumers.len() - 1);
        });
        Poll::Ready(received.ok())
    }
}

impl Sealed for PartitionedConsumer {
    type Item = Received;

    fn poll_item(
        &mut self,
        context: &mut Context<'_>,
        is_over: &mut bool,
    ) -> Poll<Option<Received>> {
        let polled = self.poll(context, Consumer::take_message_or_end);
        polled.map(|it| to_item(it.map(|(_, message)| message), is_over))
    }
}
