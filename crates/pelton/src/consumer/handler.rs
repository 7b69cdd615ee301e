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

/// One entry as a handler sees it: an [`Entry`], and the way to send something on from it.
pub struct HandlerDelivery<'a> {
    entry: Entry<'a>,
    forward: &'a ForwardFn<'a>,
}

impl HandlerDelivery<'_> {
    /// Sends a message on to another topic, over the mesh if another shard owns that. The entry the
    /// handler was given is acked, if it says so, once everything it forwarded is stored there; if
    /// any of it is refused, the entry comes again. So nothing is lost, and a message may be
    /// forwarded twice.
    ///
    /// # Errors
    /// [`ForwardError`]: nothing was sent; nack to try again later.
    pub fn forward(&self, to: &mut Forwarder, message: Message<'_>) -> Result<(), ForwardError> {
        to.send(self.forward, &message)
    }

    /// Sends the whole entry on, as it is.
    ///
    /// # Errors
    /// As [`HandlerDelivery::forward`].
    pub fn forward_entry(&self, to: &mut Forwarder) -> Result<(), ForwardError> {
        to.send_body(
            self.forward,
            self.body(),
            self.message_count(),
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

/// The user's function as the shard calls it.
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

/// Keeps a handler attached; dropped, it detaches it and does not wait. The subscription stays.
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

    /// The shard that it runs on now.
    fn shard(&self) -> &ShardHandle {
        self.topic.shards().at(self.signal.home())
    }

    /// Why the handler is not called any more; `None` while it is attached.
    #[must_use]
    pub fn detached(&self) -> Option<CloseReason> {
        self.signal.closed()
    }

    /// [`RecvError::ForeignEntry`] while the handler is not called because `pelton serve` wrote the
    /// next entry. The handler stays attached, and continues after a seek past that entry.
    #[must_use]
    pub fn error(&self) -> Option<RecvError> {
        Some(RecvError::ForeignEntry {
            position: self.signal.foreign_entry()?,
            topic: self.topic.name.clone(),
            subscription: self.subscription.clone(),
        })
    }

    /// Whether the topic was terminated and everything of the subscription is acked.
    #[must_use]
    pub fn reached_end(&self) -> bool {
        self.signal.at_end()
    }

    /// Detaches the handler. When the answer is there it runs no more and has been dropped; what it
    /// was given and did not ack is delivered to others. True unless the engine was closed already.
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
