//! Consumers that run on the shard's thread.

use std::cell::{OnceCell, RefCell};
use std::fmt;

use pelton_broker::storage::{EntryMeta, Position};
use pelton_broker::{ProducerId, Run};

use super::Forwards;
use super::user_code::catch_panic;

/// A callback that consumes entries on the shard's thread. It must not block.
///
/// A handler that panics is detached and its entries are redelivered. A panic while dropping it is
/// caught too.
pub struct Handler(Option<Box<HandlerFn>>);

type HandlerFn = dyn FnMut(&HandlerDelivery<'_>) -> Verdict + Send;

impl Handler {
    /// Wraps a closure that is called for each entry.
    pub fn new(handle: impl FnMut(&HandlerDelivery<'_>) -> Verdict + Send + 'static) -> Handler {
        Handler(Some(Box::new(handle)))
    }

    /// Returns `None` if the handler panicked, after which it must not be called again.
    pub(crate) fn call(&mut self, delivery: &HandlerDelivery<'_>) -> Option<Verdict> {
        let handle = self.0.as_mut()?;
        catch_panic(|| handle(delivery))
    }
}

impl fmt::Debug for Handler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handler").finish_non_exhaustive()
    }
}

impl Drop for Handler {
    fn drop(&mut self) {
        catch_panic(|| self.0 = None);
    }
}

/// The outcome of handling an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Verdict {
    /// Acknowledge the entry. If the handler forwarded messages, the entry is acknowledged once all
    /// of them are stored, and redelivered if any is rejected.
    Ack,
    /// Redeliver the entry.
    Nack,
    /// Send the entry to the dead-letter topic or, if there is none, drop and count it. Forwarded
    /// messages are discarded.
    Reject,
}

/// A forwarding target on any shard. Opened by `OpenProducer` with [`super::Ports::Forward`], and
/// closed by `CloseProducer`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForwardTo {
    /// The shard that owns the topic.
    pub shard: u32,
    /// The producer on that shard.
    pub producer: ProducerId,
}

/// An error forwarding an entry. Nothing was sent; return [`Verdict::Nack`] to retry later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ForwardError {
    /// The queue to the target shard is full.
    #[error("the mesh to shard {0} is full: nack the entry to retry")]
    Full(u32),
    /// There is no such shard.
    #[error("there is no shard {0}")]
    NoShard(u32),
}

/// An entry passed to a handler.
#[derive(Debug)]
pub struct HandlerDelivery<'a> {
    meta: EntryMeta,
    properties: &'a [u8],
    body: &'a [u8],
    redeliveries: u32,
    still: Option<&'a [u64]>,
    forwards: RefCell<&'a mut Forwards>,
    settles: OnceCell<Box<[Position]>>,
}

impl<'a> HandlerDelivery<'a> {
    #[inline(always)]
    pub(crate) fn new(run: &'a Run, slot: u32, forwards: &'a mut Forwards) -> HandlerDelivery<'a> {
        HandlerDelivery {
            meta: run.block.meta(slot),
            properties: run.block.properties(slot),
            body: run.block.body(slot),
            redeliveries: run.redeliveries,
            still: run.still.as_deref(),
            forwards: RefCell::new(forwards),
            settles: OnceCell::new(),
        }
    }

    /// Returns the encoded messages.
    #[must_use]
    pub fn body(&self) -> &[u8] {
        self.body
    }

    /// Returns the encoded entry-level properties, which are usually empty.
    #[must_use]
    pub fn properties(&self) -> &[u8] {
        self.properties
    }

    /// Returns the entry's metadata.
    #[must_use]
    pub fn meta(&self) -> &EntryMeta {
        &self.meta
    }

    /// Returns the entry's position.
    #[must_use]
    pub fn position(&self) -> Position {
        self.meta().position
    }

    /// Returns the number of redeliveries.
    #[must_use]
    pub fn redelivery_count(&self) -> u32 {
        self.redeliveries
    }

    /// Returns the bitmap of unacknowledged messages, if the entry is partly acknowledged.
    #[must_use]
    pub fn still(&self) -> Option<&[u64]> {
        self.still
    }

    /// Makes the verdict apply to `entries` instead of this entry. With none, the handler keeps this
    /// entry unacknowledged. Only the first call has an effect.
    pub fn settle_instead(&self, entries: Box<[Position]>) {
        let _ = self.settles.set(entries);
    }

    /// Returns the argument of [`HandlerDelivery::settle_instead`], if that was called.
    #[inline(always)]
    pub(crate) fn into_settled(self) -> Option<Box<[Position]>> {
        self.settles.into_inner()
    }

    /// Forwards encoded messages to another topic as one entry.
    ///
    /// # Errors
    /// [`ForwardError`]: nothing was sent.
    pub fn forward(
        &self,
        to: &ForwardTo,
        body: &[u8],
        messages: u32,
        key_hash: u32,
    ) -> Result<(), ForwardError> {
        self.forwards
            .borrow_mut()
            .forward(to, body, messages, key_hash)
    }
}
