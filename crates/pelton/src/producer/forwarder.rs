//! Publishing from inside a handler.

use std::fmt;
use std::sync::Arc;

use crate::context::TopicContext;
use crate::error::{ForwardError, ProducerError};
use crate::message::{KEY_BYTES_MAX, Message, frame, key_hash};
use crate::pending::Pending;
use crate::port::{ForwardTo, OpenProducer, Ports, Request, ShardCall, ShardForwardError};

/// Queues a body with its message count and key hash on the handler's shard.
pub(crate) type ForwardFn<'a> =
    dyn Fn(&ForwardTo, &[u8], u32, u32) -> Result<(), ShardForwardError> + 'a;

/// A destination that a handler can publish to, on any shard.
///
/// Open it with [`Topic::forwarder`](crate::Topic::forwarder) and move it into the
/// [handler](crate::SubscribeBuilder::handler). The destination topic cannot migrate until the
/// forwarder is dropped.
pub struct Forwarder {
    to: ForwardTo,
    topic: Arc<TopicContext>,
    /// A reusable encoding buffer.
    body: Vec<u8>,
}

impl Forwarder {
    pub(crate) fn begin(topic: Arc<TopicContext>) -> Pending<Result<Forwarder, ProducerError>> {
        let call = ShardCall::open_producer(OpenProducer::shared(topic.id, ""), Ports::Forward);
        Arc::clone(&topic).request(call, |result| match result {
            Ok(opened) => Ok(Forwarder {
                to: ForwardTo {
                    // A topic cannot migrate while it has a forwarder.
                    shard: topic.shard().index(),
                    producer: opened.id,
                },
                topic,
                body: Vec::new(),
            }),
            Err(failure) => Err(ProducerError::new(topic.name.clone(), failure)),
        })
    }

    /// Returns the topic's name.
    #[must_use]
    pub fn topic(&self) -> &str {
        &self.topic.name
    }

    pub(crate) fn send(
        &mut self,
        forward: &ForwardFn<'_>,
        message: &Message<'_>,
    ) -> Result<(), ForwardError> {
        let bytes = message.framed_bytes();
        if bytes > self.topic.entry_limit.bytes
            || message.key.is_some_and(|key| key.len() > KEY_BYTES_MAX)
        {
            return Err(self.too_large(bytes));
        }
        self.body.clear();
        frame(&mut self.body, message);
        self.send_body(forward, &self.body, 1, message.key.map_or(0, key_hash))
    }

    pub(crate) fn send_body(
        &self,
        forward: &ForwardFn<'_>,
        body: &[u8],
        messages: u32,
        key_hash: u32,
    ) -> Result<(), ForwardError> {
        // A decompressed or reassembled entry can exceed the limit.
        if body.len() > self.topic.entry_limit.bytes {
            return Err(self.too_large(body.len()));
        }
        forward(&self.to, body, messages, key_hash).map_err(|error| self.refused(error))
    }

    #[cold]
    fn too_large(&self, bytes: usize) -> ForwardError {
        ForwardError::TooLarge {
            topic: self.topic.name.clone(),
            bytes,
            max: self.topic.entry_limit.bytes,
        }
    }

    fn refused(&self, error: ShardForwardError) -> ForwardError {
        let topic = self.topic.name.clone();
        match error {
            ShardForwardError::Full(_) => ForwardError::Full { topic },
            error => ForwardError::Refused {
                topic,
                why: error.to_string(),
            },
        }
    }
}

impl Drop for Forwarder {
    fn drop(&mut self) {
        let request = || Request::CloseProducer {
            producer: self.to.producer,
        };
        self.topic.shards().detach(|| self.topic.shard(), request);
    }
}

impl fmt::Debug for Forwarder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Forwarder").field(&self.topic.name).finish()
    }
}
