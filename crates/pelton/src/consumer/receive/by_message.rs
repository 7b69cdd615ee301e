//! Receiving message by message.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use super::Next;
use super::round_robin::IfEmpty;
use crate::consumer::deliveries::held::Held;
use crate::consumer::deliveries::messages::{MessageStream, Received, Sealed, iterate, to_item};
use crate::consumer::deliveries::tally::Tally;
use crate::consumer::{Consumer, Delivery, IntoMessages, ReceivedMessage};
use crate::error::RecvError;

/// The batch that a consumer is in the middle of.
#[derive(Debug, Default)]
pub(in crate::consumer) struct OpenBatch {
    rest: Option<IntoMessages>,
    /// Kept for the next batch, to save an allocation.
    tally: Option<Arc<Tally>>,
    /// Carries the result of `wait_for_message` to `recv_message`. If that function returned it,
    /// the compiler would put the return value of `recv_message` in memory, also on the fast path,
    /// which otherwise keeps it in registers.
    awaited: Option<ReceivedMessage>,
}

impl OpenBatch {
    /// Returns the messages that have not been received to the subscription, without an attempt.
    pub(in crate::consumer) fn give_back(&mut self) {
        self.rest.iter_mut().for_each(IntoMessages::give_back);
    }

    /// See [`IntoMessages::yield_to_retry`].
    pub(super) fn yield_to_retry(&mut self) -> bool {
        self.rest.as_mut().is_some_and(IntoMessages::yield_to_retry)
    }

    /// See [`IntoMessages::awaits_retry`].
    pub(super) fn awaits_retry(&self) -> bool {
        self.rest.as_ref().is_some_and(IntoMessages::awaits_retry)
    }
}

/// What a poll for a message has found.
enum Found {
    Nothing,
    /// An entry of the current run that is one message.
    Single,
    Other,
}

impl Consumer {
    /// Returns an iterator that blocks for each [message](Consumer::recv_message).
    ///
    /// It ends at a [stop](crate::SubscribeBuilder::stop_on), and when the topic is
    /// [terminated](crate::Topic::terminate) and every message is acknowledged, so
    /// settle messages as they come. An error is its last item, except for [`RecvError::Undecodable`] and [`RecvError::Gap`]. If you
    /// leave the loop early, the next one continues with the next message, also within a batch.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// let mut consumer = topic.subscribe("billing").open()?;
    /// topic.sender().open()?.store("order 1")?;
    /// topic.terminate()?;
    ///
    /// for message in consumer.messages() {
    ///     let message = message?;
    ///     assert_eq!(message.payload(), b"order 1");
    ///     message.ack();
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[inline]
    pub fn messages(&mut self) -> impl Iterator<Item = Result<ReceivedMessage, RecvError>> {
        iterate(
            #[cfg_attr(not(debug_assertions), inline(always))]
            || self.recv_message(),
        )
    }

    /// The async form of [`Consumer::messages`].
    pub fn into_message_stream(self) -> MessageStream<Consumer> {
        MessageStream::new(self)
    }

    /// Receives the next message, blocking until one is available.
    ///
    /// Unlike [`Consumer::recv`], this returns the messages of a batch one by one, and an ack
    /// covers only one of them. The rest of a batch waits for the next call of this family of
    /// methods, so do not mix them with those that receive whole entries.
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
    /// producer.send_batch(["a", "b"])?;
    ///
    /// for expected in [b"a", b"b"] {
    ///     let message = consumer.recv_message()?;
    ///     assert_eq!(message.payload(), expected);
    ///     message.ack();
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn recv_message(&mut self) -> Result<ReceivedMessage, RecvError> {
        if self.has_single() || self.find_paced_singles() {
            return Ok(ReceivedMessage::single(self.hold_next(1)));
        }
        self.wait_for_message()?;
        let awaited = self.batch.awaited.take();
        Ok(awaited.expect("the wait has ended with one"))
    }

    #[inline(never)]
    fn find_paced_singles(&mut self) -> bool {
        self.pace();
        self.batch.rest.is_none() && self.find_singles()
    }

    #[inline(never)]
    fn wait_for_message(&mut self) -> Result<(), RecvError> {
        self.batch.awaited = self.next_message(IfEmpty::Block(None), |it| it.recv_own(None))?;
        Ok(())
    }

    /// Like [`Consumer::recv_message`], but returns `Ok(None)` after `timeout`.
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
    /// assert!(consumer.recv_message_timeout(Duration::from_millis(1))?.is_none());
    ///
    /// producer.send("order 1")?;
    /// let message = consumer.recv_message_timeout(Duration::from_secs(60))?.ok_or("timed out")?;
    /// assert_eq!(message.payload(), b"order 1");
    /// message.ack();
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn recv_message_timeout(
        &mut self,
        timeout: Duration,
    ) -> Result<Option<ReceivedMessage>, RecvError> {
        self.next_message(IfEmpty::Block(Some(timeout)), |it| {
            it.recv_own(Some(timeout))
        })
    }

    /// Returns the next message if one is available, without blocking.
    ///
    /// # Errors
    /// Same as [`Consumer::try_recv`].
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # let mut consumer = topic.subscribe("billing").open()?;
    /// # let mut producer = topic.producer().open()?;
    /// producer.send_batch(["a", "b", "c"])?;
    ///
    /// // Wait for one message, then take those that have already arrived.
    /// let mut messages = vec![consumer.recv_message()?];
    /// while let Some(message) = consumer.try_recv_message()? {
    ///     messages.push(message);
    /// }
    /// assert_eq!(messages.len(), 3);
    /// messages.into_iter().for_each(|message| message.ack());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[inline]
    pub fn try_recv_message(&mut self) -> Result<Option<ReceivedMessage>, RecvError> {
        match if self.has_single() {
            Found::Single
        } else {
            self.look_for_single()
        } {
            Found::Single => Ok(Some(ReceivedMessage::single(self.hold_next(1)))),
            Found::Nothing => self.check_end().map(|()| None),
            Found::Other => self.try_recv_any_message(),
        }
    }

    #[inline(never)]
    fn look_for_single(&mut self) -> Found {
        self.pace();
        if self.batch.rest.is_some() {
            return Found::Other;
        }
        match self.next() {
            None if self.partitions.is_none() => Found::Nothing,
            Some(Next::Run) if self.count_singles() => Found::Single,
            _ => Found::Other,
        }
    }

    #[inline(never)]
    fn try_recv_any_message(&mut self) -> Result<Option<ReceivedMessage>, RecvError> {
        self.next_message(IfEmpty::Return, |it| match it.take() {
            None => it.check_end().map(|()| None),
            found => Ok(found),
        })
    }

    /// Receives the next message asynchronously, on any executor.
    ///
    /// A loop over a backlog yields to other tasks, also within a batch.
    ///
    /// # Errors
    /// Same as [`Consumer::try_recv`].
    ///
    /// # Cancel safety
    /// This method is cancel safe: a message is removed only by the poll that returns it.
    ///
    /// # Examples
    /// ```
    /// # let (engine, mut driver) = pelton::Engine::in_memory().open_driven()?;
    /// # driver.run_until(async {
    /// # let topic = engine.topic("orders").begin().await?;
    /// # let mut producer = topic.producer().begin().await?;
    /// let mut consumer = topic.subscribe("billing").begin().await?;
    /// producer.send_async("order 1").await?;
    ///
    /// let message = consumer.recv_message_async().await?;
    /// assert_eq!(message.payload(), b"order 1");
    /// message.ack();
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # })?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub async fn recv_message_async(&mut self) -> Result<ReceivedMessage, RecvError> {
        poll_fn(|context| self.poll_recv_message(context)).await
    }

    /// Polls for the next message, like [`Consumer::poll_recv`].
    ///
    /// # Errors
    /// Same as [`Consumer::try_recv`].
    pub fn poll_recv_message(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<ReceivedMessage, RecvError>> {
        ready!(self.coop.poll_proceed(context));
        let found = self
            .take_message_or_end(None)
            .or_else(|| self.take_message_or_end(Some(context.waker())));
        let polled = found.map_or(Poll::Pending, Poll::Ready);
        self.coop.record(context, polled)
    }

    /// Returns the next message or the reason there will be none, after registering `waker`.
    pub(crate) fn take_message_or_end(
        &mut self,
        waker: Option<&Waker>,
    ) -> Option<Result<ReceivedMessage, RecvError>> {
        self.next_message(IfEmpty::Register(waker), |it| {
            it.take_own_or(waker, Consumer::last_look).transpose()
        })
        .transpose()
    }

    /// Returns the batch of which messages remain to be received. A seek revokes them.
    #[inline]
    pub(in crate::consumer) fn open_batch(&self) -> Option<&Held> {
        let held = self.batch.rest.as_ref()?.held()?;
        self.is_current(held.acker()).then_some(held)
    }

    /// `receive` takes an entry from the consumer's own queue. Each partition keeps its own open batch.
    #[inline]
    fn next_message(
        &mut self,
        if_empty: IfEmpty<'_>,
        mut receive: impl FnMut(&mut Consumer) -> Result<Option<Delivery>, RecvError>,
    ) -> Result<Option<ReceivedMessage>, RecvError> {
        loop {
            if self.batch.rest.is_some() {
                // After a timeout or a failover, another consumer may have the rest.
                let is_held = |it: &Held| !self.handle.granter().is_revoked(it.number);
                let open = self.open_batch().filter(|it| is_held(it));
                if let Some(ordinal) = open.map(|it| it.ordinal)
                    && !(self.handle.notices().needs_attention()
                        && self.is_batch_cut_short(ordinal))
                    && let Some(message) = self.batch.rest.as_mut().and_then(Iterator::next)
                {
                    return Ok(Some(message));
                }
                self.batch.rest = None;
            }
            let Some(delivery) = receive(self)? else {
                return match self.partitions {
                    Some(_) => self.message_of_partitions(if_empty),
                    None => Ok(None),
                };
            };
            if delivery.batch_messages() == 1 {
                return Ok(Some(ReceivedMessage::single(delivery.into_parts().0)));
            }
            self.batch.rest = Some(IntoMessages::new(delivery, &mut self.batch.tally));
        }
    }
}

impl Sealed for Consumer {
    type Item = Received;

    fn poll_item(
        &mut self,
        context: &mut Context<'_>,
        is_over: &mut bool,
    ) -> Poll<Option<Received>> {
        self.poll_recv_message(context)
            .map(|it| to_item(it, is_over))
    }
}
