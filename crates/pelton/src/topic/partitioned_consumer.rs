//! Receiving from all partitions of a topic.

use std::future::poll_fn;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use crate::consumer::{Consumer, Delivery, ReceivedMessage};
use crate::context::TopicContext;
use crate::coop::Coop;
use crate::error::RecvError;
use crate::wait::Waiter;

/// Returns a partition's next item or the reason there will be none, after registering the waker.
type Take<T> = fn(&mut Consumer, Option<&Waker>) -> Option<Result<T, RecvError>>;

/// A consumer that receives round-robin from a [`PartitionedTopic`](crate::PartitionedTopic). Entries are ordered only
/// within a partition.
#[derive(Debug)]
pub struct PartitionedConsumer {
    consumers: Vec<Consumer>,
    last: usize,
    waiter: Waiter,
    coop: Coop,
}

impl PartitionedConsumer {
    pub(super) fn new(consumers: Vec<Consumer>, topic: &TopicContext) -> PartitionedConsumer {
        PartitionedConsumer {
            consumers,
            last: 0,
            waiter: Waiter::new(topic.shards().wait_policy()),
            coop: Coop::new(&topic.engine.clock),
        }
    }

    /// Returns the consumer of each partition, for grants, cumulative acks, flushes and seeks.
    pub fn partitions(&mut self) -> &mut [Consumer] {
        &mut self.consumers
    }

    /// Blocks until an entry arrives, and returns it with the index of its partition. It may be a
    /// whole batch; see [`PartitionedConsumer::recv_message`].
    ///
    /// # Errors
    /// Same as [`Consumer::recv`]. `Closed` and `EndOfTopic` are returned only when every partition
    /// has ended.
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
        self.poll_partitions(None, Consumer::take_or_end)
            .transpose()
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
        self.poll_partitions(None, Consumer::take_message_or_end)
            .transpose()
    }

    /// Receives the next message asynchronously. It is cancel safe, like
    /// [`Consumer::recv_message_async`].
    ///
    /// # Errors
    /// Same as [`PartitionedConsumer::recv`].
    pub async fn recv_message_async(&mut self) -> Result<(usize, ReceivedMessage), RecvError> {
        poll_fn(|context| self.poll(context, Consumer::take_message_or_end)).await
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
        let mut waiter = self.waiter.clone();
        let found = waiter.wait(timeout, |waker| self.poll_partitions(waker, take));
        self.waiter = waiter;
        found
    }

    /// Polls each partition once, starting after the one that delivered last.
    fn poll_partitions<T>(
        &mut self,
        waker: Option<&Waker>,
        take: Take<T>,
    ) -> Option<Result<(usize, T), RecvError>> {
        let (mut end, mut all_ended) = (None, true);
        for _ in 0..self.consumers.len() {
            self.last = (self.last + 1) % self.consumers.len();
            match take(&mut self.consumers[self.last], waker) {
                Some(Ok(item)) => return Some(Ok((self.last, item))),
                Some(Err(error @ RecvError::Undecodable { .. })) => return Some(Err(error)),
                Some(Err(error)) => end = Some(Err(error)),
                None => all_ended = false,
            }
        }
        end.filter(|_| all_ended)
    }
}
