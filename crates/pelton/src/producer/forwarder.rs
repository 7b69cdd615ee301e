//! The producer behind the outputs of a handler or a stage.
//!
//! Outputs are sent after the call that made them has returned, and possibly much later. So a
//! [`Forwarder`] shares its producer with the stage, which borrows it while it sends.

use std::fmt;
use std::sync::Arc;
use std::task::{Wake, Waker};

use crossbeam_utils::atomic::AtomicCell;

use super::attributes::{EntryAttributes, Output};
use super::{Producer, ProducerBuilder, Receipt};
use crate::Durability;
use crate::context::TopicContext;
use crate::error::{Action, Error, ErrorKind};
use crate::message::Message;
use crate::pending::Pending;
use crate::port::{
    Awaited, Outline, ProducerId, ProducerState, PublishExtras, needs_sync_before_ack,
    payload_offset,
};

/// The size of a forwarder's queue. It is small because outputs only pass through it on their way
/// to the shard, and a handler that routes messages may have many forwarders.
const QUEUE_ENTRIES: usize = 256;

/// A destination that a handler or a [`Stage`](crate::Stage) can publish to, on any shard.
///
/// Open it with [`Topic::forwarder`](crate::Topic::forwarder) and move it into the
/// [handler](crate::SubscribeBuilder::handler). It follows its topic to another shard.
///
/// A topic cannot be deleted while it has a forwarder. A handler's forwarder closes with the
/// handler, so wait for `HandlerGuard::close` first.
pub struct Forwarder {
    pub(crate) destination: Arc<Destination>,
    /// The index of this destination in the outbox that used it last. It may be out of date.
    pub(crate) index_hint: usize,
}

impl Forwarder {
    pub(crate) fn begin(topic: Arc<TopicContext>) -> Pending<Result<Forwarder, Error>> {
        let builder = ProducerBuilder::new(topic)
            .queue(QUEUE_ENTRIES)
            .for_forwarder();
        builder.begin_as(|producer| Forwarder {
            destination: Arc::new(Destination::new(producer)),
            index_hint: 0,
        })
    }

    /// Returns the times of a message that has options. It fails if they include an id or a sequence, or if
    /// the topic is non-persistent.
    #[cold]
    pub(crate) fn times_of(&self, message: &Message<'_>) -> Result<Box<PublishExtras>, Error> {
        let checked = crate::ignored::check(&[
            (
                message.id.is_some() || message.sequence.is_some(),
                "an output cannot have an id or a sequence; use exactly_once against duplicates",
            ),
            (
                self.destination.topic.durability == crate::Durability::NonPersistent,
                "a non-persistent topic keeps no message for a delay or a deadline; use a memory topic",
            ),
        ]);
        checked.map_err(|why| {
            Action::Forward(self.topic().to_owned()).error(ErrorKind::Invalid, why)
        })?;
        let clock = &self.destination.topic.engine.clock;
        Ok(Box::new(PublishExtras {
            deliver_at_ms: message.deliver.unix_ms(clock),
            deadline_ms: message.deadline.unix_ms(clock),
            ..PublishExtras::default()
        }))
    }

    /// Returns the topic's name.
    #[must_use]
    pub fn topic(&self) -> &str {
        &self.destination.topic.name
    }
}

impl fmt::Debug for Forwarder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Forwarder").field(&self.topic()).finish()
    }
}

/// A forwarder's producer. It is closed once neither the forwarder nor an output refers to it.
pub(crate) struct Destination {
    pub(crate) topic: Arc<TopicContext>,
    pub(crate) id: ProducerId,
    pub(crate) awaited: Arc<Awaited>,
    /// The producer. A stage takes it out while it sends, and leaves `None`. This acts as a lock
    /// that nobody waits for, since a handler must not block its shard.
    port: AtomicCell<Option<Box<Port>>>,
}

/// A forwarder's producer, and the state that goes with it from stage to stage.
struct Port {
    producer: Producer,
    /// The stages that have waited for room. There are several only if they share the forwarder.
    waiters: Vec<Waker>,
    /// The [`Outlet::needs_sync`] of the current stage.
    needs_sync: bool,
    /// When the current stage took the port. All of its outputs get this timestamp, because reading
    /// the clock for each would take a fifth of the time of a simple stage.
    taken_ns: u64,
    /// Whether the shard has yet to be told of queued outputs.
    has_queued: bool,
}

impl Destination {
    fn new(producer: Producer) -> Destination {
        Destination {
            topic: Arc::clone(&producer.topic),
            id: producer.opened.id,
            awaited: Arc::new(Awaited {
                topic: producer.topic.name.clone(),
                producer: Arc::clone(producer.handle.signal()),
            }),
            port: AtomicCell::new(Some(Box::new(Port {
                producer,
                waiters: Vec::new(),
                needs_sync: false,
                taken_ns: 0,
                has_queued: false,
            }))),
        }
    }
}

/// The result of offering an output.
pub(crate) enum Offered {
    Stored,
    Queued(Receipt),
    /// It was not taken. The waker is woken when it may be.
    Full,
    /// The destination takes nothing any more.
    Failed,
}

/// A stage's access to a destination.
pub(crate) struct Outlet {
    pub(crate) destination: Arc<Destination>,
    /// Kept from the first output to [`Outlet::release`], so that a run takes it only once.
    port: Option<Box<Port>>,
    /// Whether an output counts as stored only [once it is synced](needs_sync_before_ack).
    pub(crate) needs_sync: bool,
}

impl Outlet {
    /// `source` is the durability of the stage's inputs.
    pub(crate) fn new(destination: &Arc<Destination>, source: Durability) -> Outlet {
        Outlet {
            destination: Arc::clone(destination),
            port: None,
            needs_sync: needs_sync_before_ack(source, destination.topic.durability),
        }
    }

    /// Sends one output if the destination has room. Otherwise `waker` is woken when it is worth
    /// trying again.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn offer(&mut self, output: &Output<'_>, waker: Option<&Waker>) -> Offered {
        if self.port.is_none() {
            self.take_port();
        }
        let Some(port) = &mut self.port else {
            // Another stage shares this forwarder and is using it. It gives the port back after its
            // current run but does not announce that, so ask to be polled again right away.
            waker.inspect(|it| it.wake_by_ref());
            return Offered::Full;
        };
        // Try without the waker first, so that it is registered only if there is no room.
        match (port.forward(output, None), waker) {
            (Offered::Full, Some(waker)) => port.forward_or_wait(output, waker),
            (Offered::Full, None) => Offered::Full,
            (offered, _) => {
                if port.waiters.len() > 1 {
                    port.wake_waiters();
                }
                offered
            }
        }
    }

    /// Tries to append an output without an id to the destination's shared tail, and returns
    /// whether it did. It fails for the first output of a run, because only [`Outlet::offer`] takes
    /// the port. The outlet must not need a sync.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn append(&mut self, output: &Output<'_>) -> bool {
        match &mut self.port {
            Some(port) => output.times.is_none() && port.append(output),
            None => false,
        }
    }

    #[inline(never)]
    fn take_port(&mut self) {
        self.port = self.destination.port.take();
        if let Some(port) = &mut self.port {
            port.needs_sync = self.needs_sync;
            port.taken_ns = port.producer.clock.now_ns();
        }
    }

    /// Wakes the readers of the stored outputs ahead of [`Outlet::release`].
    pub(crate) fn wake_readers(&mut self) {
        if let Some(port) = &mut self.port {
            port.producer.handle.wake_readers();
        }
    }

    /// Tells the readers and the shard of the outputs, and lets other stages use the destination.
    pub(crate) fn release(&mut self) {
        self.wake_readers();
        if let Some(mut port) = self.port.take() {
            if std::mem::take(&mut port.has_queued) {
                port.producer.handle.notify();
            }
            self.destination.port.store(Some(port));
        }
    }
}

impl Drop for Outlet {
    fn drop(&mut self) {
        self.release();
    }
}

impl Port {
    /// Registers `waker` for room, and tries the output again.
    ///
    /// A producer remembers only one waker. If several stages share the forwarder, one would
    /// replace the waker of another, which would then never be woken. So they are listed here, and
    /// the producer gets a waker that wakes them all.
    #[inline(never)]
    fn forward_or_wait(&mut self, output: &Output<'_>, waker: &Waker) -> Offered {
        if !self.waiters.iter().any(|it| it.will_wake(waker)) {
            self.waiters.push(waker.clone());
        }
        if self.waiters.len() == 1 {
            return self.forward(output, Some(waker));
        }
        let all = Waker::from(Arc::new(Waiters(self.waiters.clone())));
        self.forward(output, Some(&all))
    }

    /// Wakes all waiters and empties the list. It would otherwise keep the wakers of stages that
    /// have closed or moved to another shard. Those that still need room add themselves again.
    #[cold]
    fn wake_waiters(&mut self) {
        self.waiters.drain(..).for_each(Waker::wake);
    }

    /// Sends an output if there is room, after registering `waker`.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn forward(&mut self, output: &Output<'_>, waker: Option<&Waker>) -> Offered {
        if let Some(waker) = waker {
            self.producer.handle.signal().wait_for_space(waker);
        }
        // An exactly-once output always goes through the queue, because the shard has to check its
        // id. So does one that needs a sync, because only a receipt can report that, and one with times.
        if output.id.is_none() && !self.needs_sync && output.times.is_none() {
            if self.append(output) {
                return Offered::Stored;
            }
            // If the tail is open and only queued outputs are in the way, wait until the shard has
            // taken those. Queueing more would keep a busy stage from ever returning to the tail.
            if !self.producer.poll_drained(None) {
                return Offered::Full;
            }
        }
        self.queue_output(output, waker)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn append(&mut self, output: &Output<'_>) -> bool {
        let Producer { handle, clock, .. } = &mut self.producer;
        let outline = Outline {
            bytes: output.body.len(),
            payload_offset: payload_offset(output.body),
            messages: output.messages,
            key_hash: output.key_hash,
            ..Outline::default()
        };
        let fill = |body: &mut [u8]| body.copy_from_slice(output.body);
        handle.can_append()
            && (handle.append_quietly(&outline, self.taken_ns, clock, fill)).is_some()
    }

    #[inline(never)]
    fn queue_output(&mut self, output: &Output<'_>, waker: Option<&Waker>) -> Offered {
        let (producer, body) = (&mut self.producer, output.body);
        match producer.handle.signal().state() {
            ProducerState::Open if !producer.handle.is_closed() => {}
            // These two can pass, so the output waits.
            ProducerState::DiskFull | ProducerState::NoSegment => return Offered::Full,
            _ => return Offered::Failed,
        }
        if !producer.handle.has_room() {
            return Offered::Full;
        }
        if !producer.handle.reserve(body.len(), waker) {
            if producer.handle.queued() > 0 {
                return Offered::Full;
            }
            // The memory for queues is used up, but not by this queue. It may be held by sends to
            // an earlier topic of the pipeline, which cannot proceed until this stage does. Waiting
            // could then deadlock, so an empty queue takes one output beyond the limit.
            producer.handle.reserve_admitted(body.len());
        }
        let mut attributes = EntryAttributes::single(None, self.taken_ns);
        (attributes.messages, attributes.key_hash) = (output.messages, output.key_hash);
        attributes.set_output(output, self.needs_sync);
        producer.push(&attributes, |_, slot| slot.copy_from(body));
        self.has_queued = true;
        Offered::Queued(producer.receipt())
    }
}

struct Waiters(Vec<Waker>);

impl Wake for Waiters {
    fn wake(self: Arc<Self>) {
        self.0.iter().for_each(Waker::wake_by_ref);
    }
}
