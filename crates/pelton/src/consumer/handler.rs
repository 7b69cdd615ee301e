//! Handlers: consumers that run on the shard's own thread.

use std::cell::{Cell, RefCell, RefMut};
use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};
use std::task::Waker;
use std::time::Duration;

use pelton_codec::{Decoded, Decoder, Stored};
use pelton_shard::log;

use super::entry::{Entry, Meta};
use super::outbox::{Committed, Outbox, Relay};
use crate::context::TopicContext;
use crate::error::{ForwardError, RecvError};
use crate::message::Message;
use crate::pending::Pending;
use crate::port::{
    Called, CloseReason, ConsumerId, ConsumerOp, ConsumerSignal, Encoding, Forwarding, Handle,
    Handler, Request, ShardDelivery, ShardHandle, nanos,
};
use crate::producer::Forwarder;
use crate::{Clock, Position, Verdict};

/// An entry passed to a [handler](crate::SubscribeBuilder::handler). Dereferences to [`Entry`].
pub struct HandlerDelivery<'a> {
    entry: Entry<'a>,
    outbox: &'a RefCell<Outbox<Input>>,
    relay: Cell<Option<Relay>>,
    waker: &'a Waker,
    postponed_ns: Cell<Option<u64>>,
}

impl HandlerDelivery<'_> {
    /// Publishes a message to another topic, provided that the handler returns [`Verdict::Ack`].
    ///
    /// The key, payload, properties and event time are forwarded; delivery options are ignored.
    ///
    /// The current entry is acknowledged after everything forwarded is stored. While a destination
    /// takes nothing, the handler is not called, and [`Engine::explain`](crate::Engine::explain) says
    /// why. A crash can repeat an output, unless the handler is
    /// [exactly once](crate::SubscribeBuilder::exactly_once).
    ///
    /// # Errors
    /// Fails, sending nothing, if the message is too large, or the entry would have more than 2^20
    /// outputs or 1 GiB of them. A retry fails too, so return [`Verdict::Reject`].
    #[inline]
    pub fn forward(&self, to: &mut Forwarder, message: Message<'_>) -> Result<(), ForwardError> {
        self.outbox().stage_message(to, &message)
    }

    /// Like [`HandlerDelivery::forward`], for all [messages](Entry::messages) of the current entry,
    /// as one output. Those of a batch that were acknowledged earlier are left out.
    ///
    /// # Errors
    /// Same as [`HandlerDelivery::forward`].
    #[inline(always)]
    pub fn forward_entry(&self, to: &mut Forwarder) -> Result<(), ForwardError> {
        if self.relay.get().is_none()
            && let Some(relay) = self.outbox.borrow_mut().plan_relay(to, &self.entry)
        {
            self.relay.set(Some(relay));
            return Ok(());
        }
        self.stage_entry(to)
    }

    #[cold]
    fn stage_entry(&self, to: &mut Forwarder) -> Result<(), ForwardError> {
        self.outbox().stage_entry(to, &self.entry)
    }

    /// Returns the outbox with all outputs so far staged.
    #[inline(always)]
    fn outbox(&self) -> RefMut<'_, Outbox<Input>> {
        let mut outbox = self.outbox.borrow_mut();
        if let Some(relay) = self.relay.take() {
            outbox.stage_relay(relay, &self.entry);
        }
        outbox
    }

    /// Returns the verdict "not now": the handler is called for this entry again after `at_most`, or
    /// sooner, as when its [waker](HandlerDelivery::waker) is woken.
    ///
    /// The entry keeps its place on every kind of subscription: the handler gets no other before it.
    /// It is not a redelivery, and what was forwarded in this call is discarded.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// use std::time::Duration;
    /// use pelton::Verdict;
    ///
    /// let (sender, receiver) = std::sync::mpsc::sync_channel(16);
    /// let _guard = topic.subscribe("export").handler(move |entry| {
    ///     let payloads: Vec<_> = entry.messages().map(|it| it.payload.to_vec()).collect();
    ///     match sender.try_send(payloads) {
    ///         Ok(()) => Verdict::Ack,
    ///         Err(_) => entry.postpone(Duration::from_millis(1)),
    ///     }
    /// })?;
    /// # topic.producer().open()?.send("order 1")?;
    /// # assert_eq!(receiver.recv()?, [b"order 1"]);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn postpone(&self, at_most: Duration) -> Verdict {
        self.postponed_ns.set(Some(nanos(at_most)));
        Verdict::Nack
    }

    /// Returns the waker that ends a [postponement](HandlerDelivery::postpone), from any thread.
    #[must_use]
    pub fn waker(&self) -> &Waker {
        self.waker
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

/// An entry whose ack waits for its outputs.
pub(super) struct Input {
    position: Position,
    /// All entries of a chunked message, or else none.
    chunks: Box<[Position]>,
}

/// Adapts the user's closure to the shard's interface.
pub(super) fn wrap(
    handler: impl FnMut(&HandlerDelivery<'_>) -> Verdict + Send + 'static,
    topic: &TopicContext,
    subscription: &str,
    outbox: Outbox<Input>,
) -> (Handler, FirstError) {
    let error = FirstError::default();
    let converter = Converter {
        decoder: Decoder::default(),
        clock: topic.engine.clock.clone(),
        topic: topic.name.clone(),
        subscription: subscription.to_owned(),
        error: Arc::clone(&error),
        postponed: None,
        missed: 0,
    };
    let adapter = Adapter {
        handler,
        converter,
        outbox: RefCell::new(outbox),
        has_forwarded: false,
    };
    (Handler::of(adapter), error)
}

struct Adapter<F> {
    handler: F,
    converter: Converter,
    outbox: RefCell<Outbox<Input>>,
    /// Until then, the outbox is empty.
    has_forwarded: bool,
}

/// A shutdown must find no new outputs, so their entry waits for the next start.
const UNTIL_RESTART: Called = Called::Postponed(u64::MAX);

impl<F: FnMut(&HandlerDelivery<'_>) -> Verdict + Send> Handle for Adapter<F> {
    #[inline(always)]
    fn call(&mut self, delivery: &ShardDelivery<'_>) -> Called {
        // One that has never forwarded still gets the entries that the shutdown drains.
        if delivery.is_stopping() && self.has_forwarded {
            return UNTIL_RESTART;
        }
        let (block, slot) = delivery.place();
        if block.encoding(slot) != Encoding::Native || self.converter.decoder.is_waiting() {
            return self.call_converted(delivery);
        }
        self.call_native(delivery, 0)
    }

    fn advance(&mut self, waker: &Waker, ack: &mut dyn FnMut(Position)) -> Forwarding {
        if !self.has_forwarded {
            return Forwarding::default();
        }
        let ack = |input: Input| match input.chunks.is_empty() {
            true => ack(input.position),
            false => input.chunks.iter().for_each(|&chunk| ack(chunk)),
        };
        self.outbox.get_mut().advance(Some(waker), ack)
    }

    fn reset(&mut self) {
        // The chunks so far are revoked. Kept, they would be reported as an abandoned message.
        self.converter.decoder = Decoder::default();
        self.converter.postponed = None;
        self.outbox.get_mut().forget_inputs();
    }
}

impl<F: FnMut(&HandlerDelivery<'_>) -> Verdict> Adapter<F> {
    #[inline(always)]
    fn call_native(&mut self, delivery: &ShardDelivery<'_>, earlier_missed: u64) -> Called {
        let (block, slot) = delivery.place();
        let (redeliveries, unacked) = (delivery.redelivery_count(), delivery.still());
        let (meta, messages) = (Meta::InBlock(block, slot), block.messages(slot));
        let entry = Entry::new(block.body(slot), meta, messages, redeliveries, unacked);
        self.run(
            entry.after_missing(delivery.missed().wrapping_add(earlier_missed)),
            &[],
            delivery,
        )
    }

    /// Also tells the shard which entries the verdict is for: none, if there is no message yet.
    #[inline(never)]
    fn call_converted(&mut self, delivery: &ShardDelivery<'_>) -> Called {
        let (block, slot) = delivery.place();
        let stored = Stored {
            meta: block.meta(slot),
            annotations: block.properties(slot),
            body: block.body(slot),
        };
        if stored.is_native() {
            self.converter.expire(&stored);
            let earlier_missed = std::mem::take(&mut self.converter.missed);
            return self.call_native(delivery, earlier_missed);
        }
        let Some(decoded) = self.converter.decode(stored) else {
            self.converter.missed += delivery.missed();
            delivery.settle_instead(Box::default());
            return Called::Settled(Verdict::Ack);
        };
        let (redeliveries, unacked) = (delivery.redelivery_count(), delivery.still());
        let (meta, body) = (
            Meta::Own(&decoded.meta, &decoded.annotations),
            &decoded.body,
        );
        let entry = Entry::new(body, meta, decoded.meta.messages, redeliveries, unacked);
        let missed = delivery.missed() + std::mem::take(&mut self.converter.missed);
        let called = self.run(entry.after_missing(missed), &decoded.chunks, delivery);
        match called {
            Called::Postponed(_) => self.converter.postponed = Some(decoded),
            _ if decoded.chunks.is_empty() => {}
            _ => delivery.settle_instead(decoded.chunks),
        }
        called
    }

    #[inline(always)]
    fn run(&mut self, entry: Entry<'_>, chunks: &[Position], from: &ShardDelivery<'_>) -> Called {
        let delivery = HandlerDelivery {
            entry,
            outbox: &self.outbox,
            relay: Cell::new(None),
            waker: from.waker(),
            postponed_ns: Cell::new(None),
        };
        let called = match ((self.handler)(&delivery), delivery.postponed_ns.get()) {
            (Verdict::Nack, Some(ns)) => Called::Postponed(ns),
            (verdict, _) => Called::Settled(verdict),
        };
        let (relay, outbox) = (delivery.relay.get(), self.outbox.get_mut());
        let is_plain = called == Called::Settled(Verdict::Ack) && from.is_run_short();
        match relay {
            Some(relay) if is_plain && outbox.relay_to_tail(relay, &entry) => return called,
            Some(relay) => outbox.stage_relay(relay, &entry),
            None if !outbox.has_staged() || (is_plain && outbox.commit_to_tail()) => return called,
            None => {}
        }
        self.commit(called, chunks, from)
    }

    /// Sends or discards the staged outputs.
    #[inline(never)]
    fn commit(&mut self, called: Called, chunks: &[Position], from: &ShardDelivery<'_>) -> Called {
        let outbox = self.outbox.get_mut();
        self.has_forwarded = true;
        if called != Called::Settled(Verdict::Ack) {
            outbox.discard();
            return called;
        }
        if from.is_stopping() {
            outbox.discard();
            return UNTIL_RESTART;
        }
        let (position, chunks) = (from.position(), chunks.into());
        // A reader that is woken early catches up and parks again, or takes the shard's CPU.
        let wakes = !from.is_run_short();
        match outbox.commit(position, Input { position, chunks }, wakes) {
            Committed::Stored(_) => called,
            Committed::Sent => Called::Sent,
            Committed::Unsent => Called::Unsent,
        }
    }
}

/// Decodes the entries of Pulsar clients for a handler.
struct Converter {
    decoder: Decoder,
    clock: Clock,
    topic: String,
    subscription: String,
    error: FirstError,
    /// The entry that comes again. Its earlier chunks do not.
    postponed: Option<Decoded>,
    /// The missed messages that came with chunks, which the closure does not see.
    missed: u64,
}

impl Converter {
    fn decode(&mut self, stored: Stored<'_>) -> Option<Decoded> {
        let postponed =
            (self.postponed.take()).filter(|it| it.meta.position == stored.meta.position);
        let decoded = postponed.or_else(|| self.decoder.decode(stored, self.clock.now_ns()));
        self.report_failures();
        decoded
    }

    fn expire(&mut self, later: &Stored<'_>) {
        if self.decoder.is_waiting() {
            self.decoder.expire(&later.meta, self.clock.now_ns());
            self.report_failures();
        }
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

    /// Detaches the handler, and redelivers its unacknowledged entries. What it has forwarded gets up
    /// to a second to be stored first.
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
        let shards = self.topic.shards();
        shards.detach(self.topic.id, || self.shard(), request);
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
