//! Sending messages that expect a reply.

use std::task::Poll;
use std::time::Duration;

use super::{PendingReply, Producer};

use crate::error::{ReplyError, SendError, TrySendError};
use crate::message::{AsMessage, Message};
use crate::port::BODY_KEPT_MAX;
use crate::reply::{Mailbox, Reply, ReplyTo};

impl Producer {
    /// Sends a request and blocks until its reply arrives, for at most `timeout` in all.
    ///
    /// The request is an ordinary message with one more property, which adds up to 75 bytes. Any
    /// consumer or handler of this process can [answer](Message::reply) it, also after it was
    /// forwarded to other topics. The first reply wins. A reply that comes too late is discarded, and
    /// never reaches another request.
    ///
    /// For several requests in flight, use [`Producer::send_request`].
    ///
    /// The reply is copied straight to the requester, outside the memory limit. On a topic with
    /// deduplication, a resent request fails as a duplicate instead of getting the earlier reply.
    /// In an event loop, use [`Producer::try_request`] and check the result after each turn:
    /// replies and timeouts wake the loop.
    ///
    /// # Errors
    /// - [`ReplyError::Timeout`] if no reply came. The request may still be processed.
    /// - [`ReplyError::Full`] or [`ReplyError::Send`] if it was not sent.
    /// - [`ReplyError::Receipt`] or [`ReplyError::Duplicate`] if the topic did not take it.
    /// - [`ReplyError::Closed`] if the engine stopped first.
    /// - [`ReplyError::WouldBlock`] if this thread runs a shard. Nothing was sent.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("quotes").open()?;
    /// use std::time::Duration;
    ///
    /// let _responder = topic.subscribe("pricing").handler(|entry| {
    ///     for request in entry.messages() {
    ///         request.reply("19.99");
    ///     }
    ///     pelton::Verdict::Ack
    /// })?;
    ///
    /// let mut producer = topic.producer().open()?;
    /// let reply = producer.request("item 7", Duration::from_secs(60))?;
    /// assert_eq!(reply.payload(), b"19.99");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn request(
        &mut self,
        message: impl AsMessage,
        timeout: Duration,
    ) -> Result<Reply, ReplyError> {
        if !self.waiter.may_block() {
            let topic = self.topic.name.clone();
            return Err(ReplyError::WouldBlock { topic });
        }
        let mut pending = self.send_request(message, timeout)?;
        pending.wait_with(&mut self.waiter)
    }

    /// Like [`Producer::request`], but waits asynchronously. The engine runs the timeout, so the
    /// executor needs no timer.
    ///
    /// # Errors
    /// Same as [`Producer::request`], except for `WouldBlock`.
    ///
    /// # Cancel safety
    /// If the future is dropped, the request may have been sent. Its reply is discarded.
    pub async fn request_async(
        &mut self,
        message: impl AsMessage,
        timeout: Duration,
    ) -> Result<Reply, ReplyError> {
        self.send_request_async(message, timeout).await?.await
    }

    /// Sends a [request](Producer::request) without waiting for its reply. Blocks while the queue is
    /// full, which counts towards `timeout`.
    ///
    /// # Errors
    /// Returns [`ReplyError::Full`] or [`ReplyError::Send`] if the request was not sent.
    pub fn send_request(
        &mut self,
        message: impl AsMessage,
        timeout: Duration,
    ) -> Result<PendingReply, ReplyError> {
        let (mut pending, to) = self.expect_reply(timeout);
        let is_sent = self.queue_request(message.as_message(), to, &mut pending, Some(timeout))?;
        is_sent.then_some(pending).ok_or(ReplyError::Full)
    }

    /// Like [`Producer::send_request`], but never blocks.
    ///
    /// # Errors
    /// Same as [`Producer::send_request`].
    ///
    /// # Examples
    /// ```
    /// # let (engine, mut driver) = pelton::Engine::in_memory().open_driven()?;
    /// # let topic = driver.run_until(engine.topic("quotes").begin())?;
    /// # let _responder = driver.run_until(topic.subscribe("pricing").begin_handler(|entry| {
    /// #     entry.messages().next().unwrap().reply("19.99");
    /// #     pelton::Verdict::Ack
    /// # }))?;
    /// # let mut producer = driver.run_until(topic.producer().begin())?;
    /// use std::time::Duration;
    ///
    /// let mut pending = producer.try_request("item 7", Duration::from_secs(60))?;
    /// let reply = loop {
    ///     driver.run_once();
    ///     match pending.try_take() {
    ///         Some(outcome) => break outcome?,
    ///         None => driver.park(Duration::MAX),
    ///     }
    /// };
    /// assert_eq!(reply.payload(), b"19.99");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn try_request(
        &mut self,
        message: impl AsMessage,
        timeout: Duration,
    ) -> Result<PendingReply, ReplyError> {
        let (mut pending, to) = self.expect_reply(timeout);
        let is_sent = self.queue_request(message.as_message(), to, &mut pending, None)?;
        is_sent.then_some(pending).ok_or(ReplyError::Full)
    }

    /// Like [`Producer::send_request`], but waits asynchronously while the queue is full.
    ///
    /// # Errors
    /// Same as [`Producer::send_request`].
    ///
    /// # Cancel safety
    /// This method is cancel safe: the request is queued only by the poll that completes it.
    pub async fn send_request_async(
        &mut self,
        message: impl AsMessage,
        timeout: Duration,
    ) -> Result<PendingReply, ReplyError> {
        let message = message.as_message();
        let (mut pending, to) = self.expect_reply(timeout);
        self.cooperate(|producer, context| {
            while !producer.queue_request(message, to, &mut pending, None)? {
                if producer.poll_ready(context)?.is_pending() {
                    return match pending.is_due(Some(context.waker())) {
                        true => Poll::Ready(Err(ReplyError::Full)),
                        false => Poll::Pending,
                    };
                }
            }
            Poll::Ready(Ok(()))
        })
        .await?;
        Ok(pending)
    }

    fn expect_reply(&mut self, timeout: Duration) -> (PendingReply, ReplyTo) {
        let new = || Box::new(Mailbox::new(&self.topic, self.handle.shard_waker()));
        PendingReply::new(self.mailbox.get_or_insert_with(new), timeout)
    }

    /// Returns `false` if the queue is full, after waiting for at most `wait`.
    fn queue_request(
        &mut self,
        message: Message<'_>,
        to: ReplyTo,
        pending: &mut PendingReply,
        wait: Option<Duration>,
    ) -> Result<bool, SendError> {
        // The send checks the message again, with its reply address. This check rejects oversized
        // properties before they are copied to add that address.
        self.check_message(&message)?;
        let mut buffer = std::mem::take(&mut self.properties);
        let request = Message {
            properties: to.add_to(message.properties, &mut buffer),
            ..message
        };
        let sent = match wait {
            Some(wait) => self.send_within(request, wait),
            None => self.try_send_borrowed(request),
        };
        if buffer.capacity() <= BODY_KEPT_MAX {
            self.properties = buffer;
        }
        match sent {
            Ok(receipt) => {
                pending.record_sent(receipt);
                Ok(true)
            }
            Err(TrySendError::Full(())) => Ok(false),
            Err(TrySendError::Failed { error, .. }) => Err(error),
        }
    }
}
