//! Handlers: consumers that run on the shard's own thread.
//!
//! The shard calls an [`Adapter`] for each entry of a *run*, a sequence of consecutive entries, and
//! calls [`Handle::advance`] after the run. The adapter decodes the entry if a Pulsar client sent
//! it, calls the application's closure, and passes what the closure has forwarded to its
//! [`Outbox`].

use std::cell::{Cell, RefCell, RefMut};
use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};
use std::task::Waker;
use std::time::Duration;

use crate::partitions::Partitions;
use pelton_codec::{Decoded, Decoder, Stored};
use pelton_shard::{Warnings, log};

use super::outbox::{Committed, Outbox, Relay};
use crate::Warning;
use crate::consumer::deliveries::entry::{Entry, Meta};
use crate::context::TopicContext;
use crate::error::{Error, RecvError};
use crate::message::Message;
use crate::pending::Pending;
use crate::port::{
    Called, CloseReason, ConsumerId, ConsumerOp, ConsumerSignal, Encoding, Forwarding, Handle,
    Handler, Request, ShardDelivery, ShardHandle, TopicId, nanos, partition,
};
use crate::producer::Forwarder;
use crate::{Clock, Durability, Position, Verdict};

/// An entry passed to a [handler](crate::SubscribeBuilder::handler). Dereferences to [`Entry`].
pub struct HandlerDelivery<'a> {
    entry: Entry<'a>,
    outbox: &'a RefCell<Outbox<Input>>,
    /// Set if the only output so far is this entry itself, which has not been copied to the outbox.
    relay: Cell<Option<Relay>>,
    waker: &'a Waker,
    /// Set by [`HandlerDelivery::postpone`]. It turns a nack into a postponement.
    postponed_ns: Cell<Option<u64>>,
}

impl HandlerDelivery<'_> {
    /// Publishes a message to another topic, provided that the handler returns [`Verdict::Ack`].
    ///
    /// A delay or a deadline counts from this call.
    ///
    /// The current entry is acknowledged after everything forwarded is stored. While a destination
    /// takes nothing, the handler is not called, and [`Engine::explain`](crate::Engine::explain) says
    /// why. A crash can repeat an output, unless the handler is
    /// [exactly once](crate::SubscribeBuilder::exactly_once).
    ///
    /// # Errors
    /// Fails, sending nothing, if the message is too large or has an id or a sequence, or the entry would
    /// have more than 2^20 outputs or 1 GiB of them. A retry fails too, so return [`Verdict::Reject`].
    #[inline]
    pub fn forward(&self, to: &mut Forwarder, message: Message<'_>) -> Result<(), Error> {
        self.outbox().stage_message(to, &message)
    }

    /// Like [`HandlerDelivery::forward`], for all [messages](Entry::messages) of the current entry,
    /// as one output. Those of a batch that were acknowledged earlier are left out.
    ///
    /// # Errors
    /// Same as [`HandlerDelivery::forward`].
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn forward_entry(&self, to: &mut Forwarder) -> Result<(), Error> {
        if self.relay.get().is_none()
            && let Some(relay) = self.outbox.borrow_mut().plan_relay(to, &self.entry)
        {
            self.relay.set(Some(relay));
            return Ok(());
        }
        self.stage_entry(to)
    }

    #[cold]
    fn stage_entry(&self, to: &mut Forwarder) -> Result<(), Error> {
        self.outbox().stage_entry(to, &self.entry)
    }

    /// Borrows the outbox in order to add an output. If an earlier `forward_entry` has only noted a
    /// [`Relay`], that is copied to the outbox first, so that the outputs stay in order.
    #[cfg_attr(not(debug_assertions), inline(always))]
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
pub(in crate::consumer) struct Input {
    position: Position,
    /// All entries of a chunked message, or else none.
    chunks: Box<[Position]>,
}

/// Adapts the user's closure to the shard's interface.
pub(in crate::consumer) fn wrap(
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

/// The application's closure, with the state that turns it into a [`Handle`] for the shard.
struct Adapter<F> {
    handler: F,
    converter: Converter,
    outbox: RefCell<Outbox<Input>>,
    /// Whether the closure has ever forwarded anything. Most handlers never do, and skip the
    /// outbox.
    has_forwarded: bool,
}

/// Postpones an entry for the rest of this run of the engine.
///
/// A shard that is shutting down waits for the outputs that have been sent, and their destinations
/// may be closing too, so a handler must not send new ones. An entry that could have outputs is
/// therefore left unacknowledged. On a durable topic, it is delivered again after a restart.
const UNTIL_RESTART: Called = Called::Postponed(u64::MAX);

impl<F: FnMut(&HandlerDelivery<'_>) -> Verdict + Send> Handle for Adapter<F> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn call(&mut self, delivery: &ShardDelivery<'_>) -> Called {
        // During a shutdown, the shard still passes on the entries that it drains. A handler that
        // has forwarded before would probably do so again, so it is not called. Any other is, and
        // `commit` deals with the case that it forwards for the first time.
        if delivery.is_stopping() && self.has_forwarded {
            return UNTIL_RESTART;
        }
        let (block, slot) = delivery.place();
        // An entry from a Pulsar client has to be decoded. While the decoder holds the first chunks
        // of a message, the library's own entries take that path too, so that the decoder can give
        // up on a message whose other chunks never come.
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
        // A seek has revoked all entries so far, including the chunks that the decoder has
        // collected. If it kept them, it would later report them as an incomplete message.
        self.converter.decoder = Decoder::default();
        self.converter.postponed = None;
        self.outbox.get_mut().forget_inputs();
    }

    fn on_gap(&mut self, first: Option<Position>) {
        self.converter.report_gap(first);
    }
}

impl<F: FnMut(&HandlerDelivery<'_>) -> Verdict> Adapter<F> {
    /// Calls the closure for an entry in the library's format, which it reads in place.
    /// `earlier_missed` counts missed messages that were reported with entries that the closure did
    /// not see.
    #[cfg_attr(not(debug_assertions), inline(always))]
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

    /// Decodes an entry that may come from a Pulsar client, and calls the closure if that yields a
    /// message.
    ///
    /// A large message is stored as several entries, its *chunks*. The closure is called once, at
    /// the last chunk, and its verdict must then apply to all of them.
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
        // Without a message, this entry is either a chunk before the last or undecodable. It must
        // stay unacknowledged while the shard moves on, so the ack below applies to an empty list.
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
            // The shard will pass only this entry again, and the decoder has consumed the earlier
            // chunks, so keep the decoded message for that call.
            Called::Postponed(_) => self.converter.postponed = Some(decoded),
            _ if decoded.chunks.is_empty() => {}
            _ => delivery.settle_instead(decoded.chunks),
        }
        called
    }

    /// Calls the closure for one entry, and sends or discards what it has forwarded.
    ///
    /// `chunks` has the positions of all chunks of a chunked message, and is otherwise empty. The
    /// result tells the shard whether to apply the verdict now, or to wait until
    /// [`Handle::advance`] acks the entry.
    ///
    /// [`Adapter::commit`] can deal with any outputs. This function avoids it in the two common
    /// cases: no output at all, and one output that the destination's shared tail takes at once.
    /// Such an output is stored when the append returns, so the entry can be acked immediately.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn run(&mut self, entry: Entry<'_>, chunks: &[Position], from: &ShardDelivery<'_>) -> Called {
        let delivery = HandlerDelivery {
            entry,
            outbox: &self.outbox,
            relay: Cell::new(None),
            waker: from.waker(),
            postponed_ns: Cell::new(None),
        };
        // `Verdict` has no variant for a postponement: `postpone` records the delay and returns
        // `Nack`. If the closure then returns another verdict, that one counts.
        let called = match ((self.handler)(&delivery), delivery.postponed_ns.get()) {
            (Verdict::Nack, Some(ns)) => Called::Postponed(ns),
            (verdict, _) => Called::Settled(verdict),
        };
        let (relay, outbox) = (delivery.relay.get(), self.outbox.get_mut());
        // Outputs may be sent only if the entry is acked. And a direct append wakes no reader of
        // the destination; `advance` does that after the run. That delay is acceptable only if the
        // run is short.
        let may_append = called == Called::Settled(Verdict::Ack) && from.is_run_short();
        match relay {
            // The only output is the entry itself. Copy it from its block straight into the tail.
            Some(relay) if may_append && outbox.relay_to_tail(relay, &entry) => return called,
            // That was not allowed or did not succeed, so it becomes an ordinary staged output.
            Some(relay) => outbox.stage_relay(relay, &entry),
            // Either nothing was forwarded, or the tail has taken the only staged output.
            None if !outbox.has_staged() || (may_append && outbox.commit_to_tail()) => {
                return called;
            }
            // There are several outputs, the tail did not take the one, or they must be discarded.
            None => {}
        }
        self.commit(called, chunks, from)
    }

    /// Sends the staged outputs of an entry that the closure has acked, and discards those of any
    /// other.
    ///
    /// The first output of each run comes here, because only this path borrows the forwarder's
    /// producer. So `has_forwarded` is set before [`Adapter::run`] can append anything directly.
    #[inline(never)]
    fn commit(&mut self, called: Called, chunks: &[Position], from: &ShardDelivery<'_>) -> Called {
        let outbox = self.outbox.get_mut();
        self.has_forwarded = true;
        if called != Called::Settled(Verdict::Ack) {
            outbox.discard();
            return called;
        }
        // The handler has forwarded for the first time, during a shutdown. The outputs cannot be
        // sent, and an ack without them would lose them.
        if from.is_stopping() {
            outbox.discard();
            return UNTIL_RESTART;
        }
        let (position, chunks) = (from.position(), chunks.into());
        // In a short run, wake the destination's readers once, at the end. A reader that is woken
        // for each output catches up and parks again, or takes this shard's CPU. In a long run,
        // that would delay the first outputs too much, so each one wakes the readers.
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
    /// The message that the closure has postponed. It could not be decoded a second time, because
    /// the shard passes only its last chunk again.
    postponed: Option<Decoded>,
    /// Missed messages that the shard reported with an entry for which the closure was not called,
    /// such as a chunk. They are added to the count of the next entry that it sees.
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

    fn report_gap(&self, position: Option<Position>) {
        let error = RecvError::Gap {
            position,
            topic: self.topic.clone(),
            subscription: self.subscription.clone(),
        };
        log!(
            ERROR,
            "handler_held",
            "a handler waits until HandlerGuard::error has returned this: {error}"
        );
    }

    fn report_failures(&mut self) {
        while let Some((position, cause)) = self.decoder.next_failure() {
            let error = RecvError::undecodable(&self.topic, &self.subscription, position, cause);
            Warnings::of_process().count(Warning::UndecodableEntry);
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
    topic: Partitions,
    subscription: String,
    id: ConsumerId,
    signal: Arc<ConsumerSignal>,
    error: FirstError,
    _growth: Option<Arc<GrowthLog>>,
}

impl HandlerGuard {
    pub(in crate::consumer) fn new(
        topic: Partitions,
        subscription: String,
        id: ConsumerId,
        signal: Arc<ConsumerSignal>,
        error: FirstError,
    ) -> HandlerGuard {
        HandlerGuard {
            _growth: (topic.can_grow()).then(|| GrowthLog::start(&topic, &subscription)),
            topic,
            subscription,
            id,
            signal,
            error,
        }
    }

    /// Returns the shard that currently runs the handler.
    fn shard(&self) -> &ShardHandle {
        self.topic.first().shards().at(self.signal.home())
    }

    /// Returns the reason the handler was detached, or `None` while it is attached.
    #[must_use]
    pub fn detached(&self) -> Option<CloseReason> {
        self.signal.closed()
    }

    /// Returns [`RecvError::Gap`] if the next entries were removed or are damaged. The handler waits before
    /// them until this call has returned that error, and then continues after them.
    ///
    /// Otherwise returns [`RecvError::Undecodable`] for the first entry that could not be decoded. The handler
    /// is not called for such entries, and continues with the next. They are logged, and stay unacknowledged
    /// until it is detached and another consumer settles them.
    ///
    /// Failing that, returns [`RecvError::NewPartition`] if its topic has got a second partition, which the
    /// handler does not consume.
    #[must_use]
    pub fn error(&self) -> Option<RecvError> {
        if !(self.signal.at_gap() && self.signal.take_gap()) {
            return lasting_error(&self.error, &self.topic);
        }
        let error = RecvError::gap(&self.topic.first().name, &self.subscription, &self.signal);
        self.topic.first().shards().pass_gap(&self.signal);
        Some(error)
    }

    /// Returns `true` if the topic is terminated and the subscription has acknowledged every entry.
    #[must_use]
    pub fn reached_end(&self) -> bool {
        self.signal.at_end() && !self.topic.has_grown()
    }

    /// Detaches the handler, and redelivers its unacknowledged entries. What it has forwarded gets up
    /// to a second to be stored first.
    ///
    /// The result is available once the closure has been dropped.
    ///
    /// # Errors
    /// Fails with the handler's [error](HandlerGuard::error), or with [`RecvError::Closed`] if the engine was
    /// already closed.
    pub fn close(self) -> Pending<Result<(), RecvError>> {
        let (whole, subscription) = (self.topic.clone(), self.subscription.clone());
        let (signal, first) = (Arc::clone(&self.signal), Arc::clone(&self.error));
        let finish = move |is_closed: bool| {
            let topic = whole.first().name.clone();
            let gap = || RecvError::gap(&topic, &subscription, &signal);
            match (signal.at_gap().then(gap)).or_else(|| lasting_error(&first, &whole)) {
                Some(error) => Err(error),
                None if is_closed => Err(RecvError::Closed {
                    topic,
                    subscription,
                }),
                None => Ok(()),
            }
        };
        let request = Request::Consumer(self.id, ConsumerOp::Close);
        // Dropping `self` repeats the request, which is harmless.
        let shards = self.topic.first().shards();
        shards.request(self.shard(), request, |result| finish(result.is_err()))
    }
}

/// Returns a handler's error other than a gap.
fn lasting_error(first: &FirstError, topic: &Partitions) -> Option<RecvError> {
    let outgrown = || topic.only("a handler").err();
    (first.get().cloned()).or_else(|| outgrown().map(|cause| RecvError::NewPartition { cause }))
}

/// Logs the partitions that a handler misses, because a program may never ask its guard.
#[derive(Debug)]
struct GrowthLog {
    topic: String,
    subscription: String,
}

impl GrowthLog {
    fn start(topic: &Partitions, subscription: &str) -> Arc<GrowthLog> {
        let log = Arc::new(GrowthLog {
            topic: topic.name().to_owned(),
            subscription: subscription.to_owned(),
        });
        topic.follow(&log);
        // A partition may have been added before the registration.
        if topic.has_grown() {
            log.report(1);
        }
        log
    }

    fn report(&self, index: u32) {
        let GrowthLog {
            topic,
            subscription,
        } = self;
        log!(
            ERROR,
            "handler_outgrown",
            "the handler of subscription {subscription:?} does not consume partition {index} of {topic:?}; \
             open the topic again, and attach a handler to each of its partitions()"
        );
    }
}

impl partition::Follower for GrowthLog {
    fn follow(&self, index: u32, _: TopicId, _: Durability) {
        if index > 0 {
            self.report(index);
        }
    }
}

impl Drop for HandlerGuard {
    fn drop(&mut self) {
        let request = || Request::Consumer(self.id, ConsumerOp::Close);
        let shards = self.topic.first().shards();
        shards.detach(self.topic.first().id, || self.shard(), request);
    }
}

impl fmt::Debug for HandlerGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HandlerGuard")
            .field("topic", &self.topic.first().name)
            .field("subscription", &self.subscription)
            .field("detached", &self.detached())
            .finish_non_exhaustive()
    }
}
