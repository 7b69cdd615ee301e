//! Handlers: consumers that run on the shard's own thread.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use super::entry::Entry;
use crate::Verdict;
use crate::context::TopicContext;
use crate::error::{ForwardError, RecvError};
use crate::message::Message;
use crate::pending::Pending;
use crate::port::{
    CloseReason, ConsumerId, ConsumerSignal, ForwardTo, Handler, Ports, Request, ShardDelivery,
    ShardHandle,
};
use crate::producer::{ForwardFn, Forwarder};

/// An entry passed to a [handler](crate::SubscribeBuilder::handler). Dereferences to [`Entry`].
pub struct HandlerDelivery<'a> {
    entry: Entry<'a>,
    forward: &'a ForwardFn<'a>,
}

impl HandlerDelivery<'_> {
    /// Publishes a message to another topic, provided that the handler returns [`Verdict::Ack`].
    ///
    /// Only the key and payload are forwarded; delivery options are ignored.
    ///
    /// Forwarding is at least once: the current entry is acknowledged after everything forwarded is
    /// stored, and redelivered if any of it is refused.
    ///
    /// # Errors
    /// Fails, sending nothing, if the message is too large or the queue to the target shard is
    /// full. Return [`Verdict::Nack`] to retry later.
    pub fn forward(&self, to: &mut Forwarder, message: Message<'_>) -> Result<(), ForwardError> {
        to.send(self.forward, &message)
    }

    /// Like [`HandlerDelivery::forward`], for the whole current entry.
    ///
    /// # Errors
    /// Same as [`HandlerDelivery::forward`].
    pub fn forward_entry(&self, to: &mut Forwarder) -> Result<(), ForwardError> {
        to.send_body(
            self.forward,
            self.body(),
            self.batch_messages(),
            self.key_hash(),
        )
    }
}

impl<'a> Deref for HandlerDelivery<'a> {
    type Target = Entry<'a>;

    fn deref(&self) -> &Entry<'a> {
        &self.entry
    }
}

impl fmt::Debug for HandlerDelivery<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("HandlerDelivery").field(&self.entry).finish()
    }
}

/// Adapts the user's closure to the shard's interface.
pub(super) fn wrap(
    mut handler: impl FnMut(&HandlerDelivery<'_>) -> Verdict + Send + 'static,
) -> Handler {
    Handler::new(move |delivery: &ShardDelivery<'_>| {
        let forward = |to: &ForwardTo, body: &[u8], messages: u32, hash: u32| {
            delivery.forward(to, body, messages, hash)
        };
        let redeliveries = delivery.redelivery_count();
        let unacked = delivery.still();
        let entry = Entry::new(
            delivery.properties(),
            delivery.body(),
            delivery.meta(),
            redeliveries,
            unacked,
        );
        handler(&HandlerDelivery {
            entry,
            forward: &forward,
        })
    })
}

/// Keeps a [handler](crate::SubscribeBuilder::handler) attached.
///
/// Dropping the guard detaches the handler without waiting. The subscription remains.
#[must_use = "dropping the guard detaches the handler"]
pub struct HandlerGuard {
    topic: Arc<TopicContext>,
    subscription: String,
    id: ConsumerId,
    signal: Arc<ConsumerSignal>,
}

impl HandlerGuard {
    pub(super) fn new(
        topic: Arc<TopicContext>,
        subscription: String,
        id: ConsumerId,
        signal: Arc<ConsumerSignal>,
    ) -> HandlerGuard {
        HandlerGuard {
            topic,
            subscription,
            id,
            signal,
        }
    }

    /// Returns the shard that currently runs the handler.
    fn shard(&self) -> &ShardHandle {
        self.topic.shards().at(self.signal.home())
    }

    /// Returns the reason the handler was detached, or `None` while it is attached.
    #[must_use]
    pub fn detached(&self) -> Option<CloseReason> {
        self.signal.closed()
    }

    /// Returns [`RecvError::ForeignEntry`] while the handler is stalled at an entry that `pelton
    /// serve` wrote.
    ///
    /// The handler stays attached, and continues after a seek past that entry.
    #[must_use]
    pub fn error(&self) -> Option<RecvError> {
        Some(RecvError::ForeignEntry {
            position: self.signal.foreign_entry()?,
            topic: self.topic.name.clone(),
            subscription: self.subscription.clone(),
        })
    }

    /// Returns `true` if the topic is terminated and the subscription has acknowledged every entry.
    #[must_use]
    pub fn reached_end(&self) -> bool {
        self.signal.at_end()
    }

    /// Detaches the handler, and redelivers its unacknowledged entries.
    ///
    /// The result is available once the closure has been dropped. It is `false` if the engine was
    /// already closed.
    pub fn close(self) -> Pending<bool> {
        let request = Request::CloseConsumer { consumer: self.id };
        // Dropping `self` repeats the request, which is harmless.
        self.topic
            .shards()
            .request(self.shard(), request, Ports::None, |result| result.is_ok())
    }
}

impl Drop for HandlerGuard {
    fn drop(&mut self) {
        let request = Request::CloseConsumer { consumer: self.id };
        self.topic.shards().detach(self.shard(), request);
    }
}

impl fmt::Debug for HandlerGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HandlerGuard")
            .field("topic", &self.topic.name)
            .field("detached", &self.detached())
            .finish_non_exhaustive()
    }
}
