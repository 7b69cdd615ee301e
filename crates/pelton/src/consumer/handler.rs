//! Handlers: consumers that run on the shard's own thread.

use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use pelton_codec::{Decoded, Decoder, Stored};
use pelton_shard::log;

use super::entry::Entry;
use super::entry::Meta;
use crate::context::TopicContext;
use crate::error::{ForwardError, RecvError};
use crate::message::Message;
use crate::pending::Pending;
use crate::port::{
    CloseReason, ConsumerId, ConsumerOp, ConsumerSignal, Encoding, EntryMeta, ForwardTo, Handler,
    Request, ShardDelivery, ShardHandle,
};
use crate::producer::{ForwardFn, Forwarder};
use crate::{Clock, Verdict};

/// An entry passed to a [handler](crate::SubscribeBuilder::handler). Dereferences to [`Entry`].
pub struct HandlerDelivery<'a> {
    entry: Entry<'a>,
    forward: &'a ForwardFn<'a>,
}

impl HandlerDelivery<'_> {
    /// Publishes a message to another topic, provided that the handler returns [`Verdict::Ack`].
    ///
    /// The key, payload, properties and event time are forwarded; delivery options are ignored.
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

/// The first entry that a handler could not decode.
type FirstError = Arc<OnceLock<RecvError>>;

/// Adapts the user's closure to the shard's interface.
pub(super) fn wrap(
    mut handler: impl FnMut(&HandlerDelivery<'_>) -> Verdict + Send + 'static,
    topic: &TopicContext,
    subscription: &str,
) -> (Handler, FirstError) {
    let error = FirstError::default();
    let mut converter = Converter {
        decoder: Decoder::default(),
        clock: topic.engine.clock.clone(),
        topic: topic.name.clone(),
        subscription: subscription.to_owned(),
        error: Arc::clone(&error),
    };
    let handler = Handler::new(move |delivery: &ShardDelivery<'_>| {
        let forward = |to: &ForwardTo, body: &[u8], messages: u32, hash: u32| {
            delivery.forward(to, body, messages, hash)
        };
        let (mut meta, mut annotations, mut body) =
            (delivery.meta(), delivery.properties(), delivery.body());
        let stored = || Stored {
            meta: *meta,
            annotations,
            body,
        };
        let decoded;
        if meta.encoding != Encoding::Native && !stored().is_native() {
            let Some(entry) = converter.decode(stored(), delivery) else {
                return Verdict::Ack;
            };
            decoded = entry;
            (meta, annotations, body) = (&decoded.meta, &decoded.annotations, &decoded.body);
        } else if converter.decoder.is_waiting() {
            converter.expire(meta);
        }
        let (redeliveries, unacked) = (delivery.redelivery_count(), delivery.still());
        let own = Meta::Own(meta, annotations);
        let entry = Entry::new(body, own, meta.messages, redeliveries, unacked);
        handler(&HandlerDelivery {
            entry,
            forward: &forward,
        })
    });
    (handler, error)
}

/// Decodes the entries of Pulsar clients for a handler.
struct Converter {
    decoder: Decoder,
    clock: Clock,
    topic: String,
    subscription: String,
    error: FirstError,
}

impl Converter {
    /// Also tells the shard which entries the verdict is for: none if the result is `None`.
    #[inline(never)]
    fn decode(&mut self, stored: Stored<'_>, delivery: &ShardDelivery<'_>) -> Option<Decoded> {
        let mut decoded = self.decoder.decode(stored, self.clock.now_ns());
        self.report_failures();
        match &mut decoded {
            Some(entry) if entry.chunks.is_empty() => {}
            Some(entry) => delivery.settle_instead(std::mem::take(&mut entry.chunks)),
            None => delivery.settle_instead(Box::default()),
        }
        decoded
    }

    #[cold]
    fn expire(&mut self, later: &EntryMeta) {
        self.decoder.expire(later, self.clock.now_ns());
        self.report_failures();
    }

    fn report_failures(&mut self) {
        while let Some((position, cause)) = self.decoder.next_failure() {
            let error = RecvError::undecodable(&self.topic, &self.subscription, position, cause);
            log!(ERROR, "undecodable_entry", "{error}");
            let _ = self.error.set(error);
        }
    }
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
    error: FirstError,
}

impl HandlerGuard {
    pub(super) fn new(
        topic: Arc<TopicContext>,
        subscription: String,
        id: ConsumerId,
        signal: Arc<ConsumerSignal>,
        error: FirstError,
    ) -> HandlerGuard {
        HandlerGuard {
            topic,
            subscription,
            id,
            signal,
            error,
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

    /// Returns [`RecvError::Undecodable`] for the first entry that could not be decoded.
    ///
    /// The handler is not called for such entries, and continues with the next. They are logged, and
    /// stay unacknowledged until it is detached and another consumer settles them.
    #[must_use]
    pub fn error(&self) -> Option<RecvError> {
        self.error.get().cloned()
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
        let request = Request::Consumer(self.id, ConsumerOp::Close);
        // Dropping `self` repeats the request, which is harmless.
        self.topic
            .shards()
            .request(self.shard(), request, |result| result.is_ok())
    }
}

impl Drop for HandlerGuard {
    fn drop(&mut self) {
        let request = || Request::Consumer(self.id, ConsumerOp::Close);
        self.topic.shards().detach(|| self.shard(), request);
    }
}

impl fmt::Debug for HandlerGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HandlerGuard")
            .field("topic", &self.topic.name)
            .field("subscription", &self.subscription)
            .field("detached", &self.detached())
            .finish_non_exhaustive()
    }
}
