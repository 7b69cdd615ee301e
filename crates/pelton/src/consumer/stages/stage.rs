//! An exactly-once stage on a thread or task of the application.

use std::cell::RefCell;
use std::fmt;
use std::future::poll_fn;
use std::ops::Deref;
use std::sync::Arc;
use std::task::{Poll, Waker, ready};
use std::time::Duration;

use super::numbering::Numbering;
use super::outbox::{Committed, Outbox};
use crate::consumer::{Consumer, Delivery};
use crate::error::{Action, Error, StageError};
use crate::message::Message;
use crate::port::JobEnd;
use crate::producer::Forwarder;
use crate::wait::Waiter;

/// Consumes a subscription and publishes to other topics, exactly once. Opened with
/// [`SubscribeBuilder::exactly_once`](crate::SubscribeBuilder::exactly_once), which states the
/// guarantee.
///
/// Entries are received one at a time and in order. A receive waits while a destination is full.
///
/// Outputs that had no room are sent, and entries acknowledged, only within the stage's calls. So call
/// [`Stage::flush`] before it pauses. Dropping it loses no entry and repeats no output.
///
/// A [stop](crate::SubscribeBuilder::stop_on) ends its receives, also one that waits for a
/// destination. The outputs of the entries that were acknowledged before are still sent.
///
/// # Examples
/// ```
/// # let engine = pelton::Engine::in_memory().open()?;
/// # let orders = engine.topic("orders").open()?;
/// # let checked = engine.topic("checked").open()?;
/// # let mut consumer = checked.subscribe("billing").open()?;
/// let mut stage = orders.subscribe("risk").exactly_once().open()?;
/// let mut to = checked.forwarder()?;
/// # orders.producer().open()?.send("order 1")?;
///
/// let entry = stage.recv()?;
/// for message in entry.messages() {
///     entry.forward(&mut to, pelton::Message::new(&message.payload.to_ascii_uppercase()))?;
/// }
/// entry.ack();
/// stage.close()?;
/// # assert_eq!(consumer.recv_message()?.payload(), b"ORDER 1");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Stage {
    outbox: Outbox<Delivery>,
    consumer: Consumer,
}

impl Stage {
    pub(in crate::consumer) fn new(consumer: Consumer) -> Stage {
        let numbering = Numbering::new(
            consumer.topic(),
            consumer.subscription(),
            consumer.topic.durability,
        );
        let signal = Arc::clone(consumer.handle.signal());
        Stage {
            outbox: Outbox::new(signal, consumer.topic.durability, Some(numbering)),
            consumer,
        }
    }

    /// Receives the next entry, which may be a batch. Blocks until there is one, and the outputs of
    /// the previous one have been sent.
    ///
    /// # Errors
    /// Fails like [`Consumer::recv`], and if a destination takes no more outputs.
    pub fn recv(&mut self) -> Result<StageDelivery<'_>, StageError> {
        let delivery = self.wait_for_entry(None)?;
        Ok(self.lend(delivery.expect("a wait without a timeout returns a value")))
    }

    /// Like [`Stage::recv`], but returns `Ok(None)` after `timeout`.
    ///
    /// # Errors
    /// Same as [`Stage::recv`].
    pub fn recv_timeout(
        &mut self,
        timeout: Duration,
    ) -> Result<Option<StageDelivery<'_>>, StageError> {
        Ok(self.wait_for_entry(Some(timeout))?.map(|it| self.lend(it)))
    }

    /// Like [`Stage::recv`], but returns `Ok(None)` instead of blocking.
    ///
    /// # Errors
    /// Same as [`Stage::recv`], except for `WouldBlock`.
    pub fn try_recv(&mut self) -> Result<Option<StageDelivery<'_>>, StageError> {
        Ok(self.take(None).transpose()?.map(|it| self.lend(it)))
    }

    /// Like [`Stage::recv`], but waits asynchronously. A loop [yields](crate::threading#cooperative-yielding) to
    /// other tasks.
    ///
    /// # Errors
    /// Same as [`Stage::try_recv`].
    ///
    /// # Cancel safety
    /// This method is cancel safe: an entry is removed only by the poll that returns it.
    pub async fn recv_async(&mut self) -> Result<StageDelivery<'_>, StageError> {
        let next = poll_fn(|context| {
            ready!(self.consumer.coop.poll_proceed(context));
            let found = self.take(None).or_else(|| self.take(Some(context.waker())));
            (self.consumer.coop).record(context, found.map_or(Poll::Pending, Poll::Ready))
        });
        let delivery = next.await?;
        Ok(self.lend(delivery))
    }

    /// Blocks until all outputs are stored, and the acks of their entries too. A quota or a full disk
    /// can hold them for any time, unless one [`Stop`](crate::workers::Stop) has ended this stage and the
    /// destination's consumer. To give up, drop the stage.
    ///
    /// # Errors
    /// Fails like [`Consumer::flush_acks`], and if a destination takes no more outputs.
    pub fn flush(&mut self) -> Result<(), StageError> {
        let consumer = &self.consumer;
        if !consumer.waiter.may_block() {
            let (topic, subscription) = (consumer.topic().into(), consumer.subscription().into());
            return Err(Action::FlushAcks(topic, subscription).would_block().into());
        }
        let stored = (consumer.waiter.clone()).wait(None, |waker| self.poll_stored(waker));
        stored.expect("a wait without a timeout returns a value")?;
        Ok(self.consumer.flush_acks()?)
    }

    /// Like [`Stage::flush`], but waits asynchronously.
    ///
    /// # Errors
    /// Same as [`Stage::flush`].
    pub async fn flush_async(&mut self) -> Result<(), StageError> {
        poll_fn(|context| {
            let stored = self.poll_stored(Some(context.waker()));
            stored.map_or(Poll::Pending, Poll::Ready)
        })
        .await?;
        Ok(self.consumer.begin_flush_acks().await?)
    }

    /// Flushes and closes the stage. To close it without waiting, drop it.
    ///
    /// # Errors
    /// Same as [`Stage::flush`]. The stage is closed in either case.
    pub fn close(mut self) -> Result<(), StageError> {
        self.flush()
    }

    fn lend(&mut self, delivery: Delivery) -> StageDelivery<'_> {
        StageDelivery {
            delivery: Some(delivery),
            stage: RefCell::new(self),
        }
    }

    fn wait_for_entry(
        &mut self,
        timeout: Option<Duration>,
    ) -> Result<Option<Delivery>, StageError> {
        if let Some(found) = self.take(None) {
            return found.map(Some);
        }
        if !self.consumer.waiter.may_block() {
            return Err(self.consumer.would_block().into());
        }
        let found = Waiter::wait_in(self, |it| &mut it.consumer.waiter, timeout, Self::take);
        found.transpose()
    }

    fn take(&mut self, waker: Option<&Waker>) -> Option<Result<Delivery, StageError>> {
        if self.consumer.topic.wait_policy().is_forked() {
            return Some(Err(self.consumer.closed().into()));
        }
        let outputs = self.outbox.advance(waker, Delivery::ack);
        // A rewind would repeat the entries whose outputs are not stored yet.
        if outputs.is_blocked || (outputs.is_pending && self.consumer.acker.rewinds.is_deferred()) {
            // The wait for a destination is not part of the last entry's job.
            self.consumer.acker.end_job(|_| true, JobEnd::NextReceive);
            return self.end_while_blocked(waker).map(Err);
        }
        let found = self.consumer.take_or_end(waker)?;
        Some(found.map_err(StageError::from))
    }

    /// Returns the error that ends a wait for a destination, after registering `waker` for a stop.
    fn end_while_blocked(&self, waker: Option<&Waker>) -> Option<StageError> {
        let (consumer, failure) = (&self.consumer, self.outbox.check_failure().err());
        if failure.is_some() || consumer.stop_link.is_none() {
            return failure;
        }
        waker.inspect(|it| consumer.handle.signal().wait_for_delivery(it));
        consumer.is_stopped().then(|| consumer.halted().into())
    }

    fn poll_stored(&mut self, waker: Option<&Waker>) -> Option<Result<(), StageError>> {
        if self.consumer.topic.wait_policy().is_forked() {
            return Some(Err(self.consumer.closed().into()));
        }
        self.outbox.advance(waker, Delivery::ack);
        let failure = self.outbox.check_failure();
        (failure.is_err() || self.outbox.is_idle()).then_some(failure)
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        self.outbox.advance(None, Delivery::ack);
    }
}

impl fmt::Debug for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Stage").field(&self.consumer).finish()
    }
}

/// An entry that a [`Stage`] has received. Dereferences to [`Delivery`], for its messages.
///
/// If it is dropped unsettled, what was forwarded is discarded, and it is [nacked](Delivery::nack). So it is
/// the next entry again, after the backoff.
#[must_use = "an entry that is dropped without an ack is received again"]
pub struct StageDelivery<'a> {
    /// `None` only within a method that consumes it.
    delivery: Option<Delivery>,
    stage: RefCell<&'a mut Stage>,
}

impl StageDelivery<'_> {
    /// Publishes a message to another topic, provided that this entry is then acknowledged.
    ///
    /// A delay or a deadline counts from this call.
    ///
    /// # Errors
    /// Same as [`HandlerDelivery::forward`](crate::HandlerDelivery::forward).
    #[inline]
    pub fn forward(&self, to: &mut Forwarder, message: Message<'_>) -> Result<(), Error> {
        self.stage.borrow_mut().outbox.stage_message(to, &message)
    }

    /// Like [`StageDelivery::forward`], for all [messages](Delivery::messages) of the entry, as one
    /// output. Those of a batch that were acknowledged earlier are left out.
    ///
    /// # Errors
    /// Same as [`StageDelivery::forward`].
    pub fn forward_entry(&self, to: &mut Forwarder) -> Result<(), Error> {
        let outbox = &mut self.stage.borrow_mut().outbox;
        outbox.stage_entry(to, &self.entry())
    }

    /// Sends what was forwarded, and acknowledges the entry with all of its messages once that is
    /// stored. It waits for neither.
    pub fn ack(mut self) {
        let delivery = self.take();
        // The wait for the outputs is not part of its job.
        delivery.acker().end_job(|_| true, JobEnd::Settled);
        let outbox = &mut self.stage.get_mut().outbox;
        if let Committed::Stored(delivery) = outbox.commit(delivery.position(), delivery, false) {
            delivery.ack();
        }
        outbox.advance(None, Delivery::ack);
    }

    /// Discards what was forwarded, and rejects the entry. See [`Delivery::reject`].
    pub fn reject(mut self) {
        self.take().reject();
    }

    fn take(&mut self) -> Delivery {
        self.delivery.take().expect("it has not been consumed")
    }
}

impl Deref for StageDelivery<'_> {
    type Target = Delivery;

    fn deref(&self) -> &Delivery {
        self.delivery.as_ref().expect("it has not been consumed")
    }
}

impl Drop for StageDelivery<'_> {
    fn drop(&mut self) {
        if let Some(delivery) = self.delivery.take() {
            delivery.nack();
        }
    }
}

impl fmt::Debug for StageDelivery<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("StageDelivery").field(&self.entry()).finish()
    }
}
