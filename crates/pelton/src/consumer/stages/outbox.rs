//! Carries the outputs of a handler or a stage to their topics.
//!
//! An *input* is an entry that the application is handling, and its *outputs* are the messages that
//! it forwards for that entry. An input must not be acked at the shard before all of its outputs
//! are stored, or a crash could lose them. So outputs go through these steps:
//!
//! 1. **Staged.** While the application handles the input, its outputs are copied to a buffer. They
//!    are discarded unless it acks the input.
//! 2. **Committed.** It has acked the input, and [`Outbox::commit`] sends the outputs in order. If
//!    a destination is full, the rest stay in the buffer, and the outbox is *blocked*: no further
//!    input is handled until [`Outbox::advance`] has sent them.
//! 3. **Unstored.** An output that went into a producer's queue waits for its receipt, while later
//!    inputs are handled. One that went into a shared tail is stored at once, and skips this step.
//!    An output from a durable topic to a `Written` one is always queued, and its receipt waits for
//!    a sync.
//!
//! Once the last output of an input is stored, the input is handed back to be acked. If a
//! destination refuses an output, the input is never acked, and the outbox stays blocked for good.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::task::Waker;

use super::numbering::Numbering;
use crate::consumer::Entry;
use crate::error::{Action, Error, ErrorKind, StageError};
use crate::message::{KEY_BYTES_MAX, Message, frame};
use crate::port::{
    ConsumerSignal, Forwarding, OutputId, ProducerState, PublishExtras, stored_hash,
};
use crate::producer::{Destination, Forwarder, Offered, Outlet, Output, Receipt};
use crate::{Durability, Obstacle, Position};

/// The most outputs of one input, and their most bytes.
const OUTPUTS_MAX: usize = 1 << 20;
const OUTPUT_BYTES_MAX: usize = 1 << 30;

/// The most memory that is kept for the next input's outputs.
const KEPT_BYTES_MAX: usize = 1 << 20;

/// The outputs of one handler or stage. `T` is whatever the owner needs in order to ack an input
/// later.
pub(in crate::consumer) struct Outbox<T> {
    /// The outputs of the current input.
    staged: Vec<Staged>,
    /// How many of them have been sent.
    sent: usize,
    /// The encoded bodies of `staged`, one after the other.
    bodies: Vec<u8>,
    /// The destinations that have been used since the last [`Outbox::advance`].
    outlets: Vec<Outlet>,
    /// Set while the staged outputs are committed, and wait for room.
    blocked: Option<Blocked<T>>,
    /// The receipts of queued outputs in the order of sending. Each input is listed after its own
    /// outputs, so it can be acked when it reaches the front.
    unstored: VecDeque<Unstored<T>>,
    /// Whether an output of the next input in `unstored` has failed, so that it must not be acked.
    is_incomplete: bool,
    /// The first destination that has refused an output.
    failure: Option<Arc<Destination>>,
    /// Gives the outputs ids, if this is an exactly-once stage.
    numbering: Option<Numbering>,
    /// The durability of the inputs.
    source: Durability,
    /// Whether a lone output may take the shortcuts to a shared tail. It may not if outputs have ids, or
    /// once one has needed a sync, because both take the shard.
    has_shortcuts: bool,
    signal: Arc<ConsumerSignal>,
    /// The address of the destination that was last published in `signal`, or 0. It is only
    /// compared, to avoid publishing the same one again.
    awaited: usize,
}

struct Blocked<T> {
    /// The input of the unsent outputs, or `None` if a seek has revoked it.
    input: Option<T>,
}

struct Staged {
    /// The index in [`Outbox::outlets`].
    to: usize,
    body: Range<usize>,
    messages: u32,
    key_hash: u32,
    times: Option<Box<PublishExtras>>,
}

impl Staged {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn output<'a>(&'a self, bodies: &'a [u8], id: Option<OutputId>) -> Output<'a> {
        Output {
            body: &bodies[self.body.clone()],
            messages: self.messages,
            key_hash: self.key_hash,
            times: self.times.as_deref(),
            id,
        }
    }
}

/// A note that a handler has forwarded its input unchanged, and nothing else so far. Holds the
/// destination's index in [`Outbox::outlets`].
///
/// Staging would copy the body twice: into the outbox, and from there to the destination. But the
/// input stays readable until the call ends, so [`Outbox::relay_to_tail`] can copy it directly. If
/// that fails, or another output follows, [`Outbox::stage_relay`] stages it after all.
#[derive(Clone, Copy)]
pub(in crate::consumer) struct Relay(usize);

enum Unstored<T> {
    Output(Receipt, Arc<Destination>),
    Input(T),
}

/// How far the staged outputs have been sent.
enum Sent {
    All,
    /// The next one has to wait. It and the later ones stay staged.
    Full,
    /// A destination has refused one. The rest are dropped, and their input is never acked.
    Failed,
}

/// The state of an input's outputs after a commit.
pub(in crate::consumer) enum Committed<T> {
    /// All are stored, so the input can be acked.
    Stored(T),
    /// All are sent. [`Outbox::advance`] returns the input once they are stored.
    Sent,
    /// The outbox is blocked, because a destination is full or has failed.
    Unsent,
}

impl<T> Outbox<T> {
    pub(in crate::consumer) fn new(
        signal: Arc<ConsumerSignal>,
        source: Durability,
        numbering: Option<Numbering>,
    ) -> Outbox<T> {
        Outbox {
            staged: Vec::new(),
            sent: 0,
            bodies: Vec::new(),
            outlets: Vec::new(),
            blocked: None,
            unstored: VecDeque::new(),
            is_incomplete: false,
            failure: None,
            has_shortcuts: numbering.is_none(),
            numbering,
            source,
            signal,
            awaited: 0,
        }
    }

    #[inline]
    pub(super) fn stage_message(
        &mut self,
        to: &mut Forwarder,
        message: &Message<'_>,
    ) -> Result<(), Error> {
        let is_key_valid = message.key.is_none_or(|key| key.len() <= KEY_BYTES_MAX);
        self.check(to, message.framed_bytes(), is_key_valid)?;
        let times = match message.has_extras() {
            true => Some(to.times_of(&message.for_slow_path())?),
            false => None,
        };
        let (to, start) = (self.outlet_of(to), self.bodies.len());
        frame(&mut self.bodies, message);
        self.push(to, start, 1, message.key.map_or(0, stored_hash));
        if let Some((times, staged)) = times.zip(self.staged.last_mut()) {
            staged.times = Some(times);
        }
        Ok(())
    }

    pub(super) fn stage_entry(
        &mut self,
        to: &mut Forwarder,
        entry: &Entry<'_>,
    ) -> Result<(), Error> {
        if entry.is_partly_acked() {
            return self.stage_unacked(to, entry);
        }
        // A decompressed or reassembled entry can exceed the limit.
        self.check(to, entry.body().len(), true)?;
        let to = self.outlet_of(to);
        self.stage_relay(Relay(to), entry);
        Ok(())
    }

    /// Stages the unacked messages of a partly acked batch, encoded again as one output.
    ///
    /// Exactly-once ids count the outputs of an input. With an output for each message, the ids
    /// would depend on how many messages are left, and could differ when the input is redelivered.
    #[cold]
    fn stage_unacked(&mut self, to: &mut Forwarder, entry: &Entry<'_>) -> Result<(), Error> {
        let Some(first) = entry.messages().next() else {
            return Ok(());
        };
        self.check(to, entry.messages().map(|it| it.framed_bytes()).sum(), true)?;
        // The output is dispatched by the key of its first message. If that key has not changed,
        // keep the stored hash rather than computing it: it may be that of a Pulsar ordering key,
        // which is not in the body.
        let key_hash = match first.key == Message::first_of(entry.body()).key {
            true => entry.stored_hash(),
            false => first.key.map_or(0, stored_hash),
        };
        let (to, start, mut messages) = (self.outlet_of(to), self.bodies.len(), 0);
        for message in entry.messages() {
            frame(&mut self.bodies, &message);
            messages += 1;
        }
        self.push(to, start, messages, key_hash);
        Ok(())
    }

    /// Returns a [`Relay`] if `entry` can be forwarded without staging it: it is the first output
    /// of its input, is whole and within the size limit, and the destination is already in
    /// `outlets`. Otherwise the caller uses [`Outbox::stage_entry`], which also reports errors.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn plan_relay(&self, to: &Forwarder, entry: &Entry<'_>) -> Option<Relay> {
        let fits = entry.body().len() <= to.destination.topic.entry_limit.bytes;
        let is_valid = fits && !entry.is_partly_acked() && !self.has_staged();
        (is_valid && self.is_hint_valid(to)).then_some(Relay(to.index_hint))
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn stage_relay(&mut self, Relay(to): Relay, entry: &Entry<'_>) {
        let start = self.bodies.len();
        self.bodies.extend_from_slice(entry.body());
        self.push(to, start, entry.batch_messages(), entry.stored_hash());
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn check(&self, to: &Forwarder, bytes: usize, is_key_valid: bool) -> Result<(), Error> {
        let max = to.destination.topic.entry_limit.bytes;
        if bytes > max || !is_key_valid {
            return Err(too_large(to, bytes, max));
        }
        if self.staged.len() == OUTPUTS_MAX || self.bodies.len() + bytes > OUTPUT_BYTES_MAX {
            return Err(too_many(to));
        }
        Ok(())
    }

    /// A forwarder remembers its index in `outlets`, which saves a search for each output. The
    /// index can be out of date, because `advance` clears the list and another outbox may use the
    /// same forwarder.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn is_hint_valid(&self, to: &Forwarder) -> bool {
        let is_it = |outlet: &Outlet| Arc::ptr_eq(&outlet.destination, &to.destination);
        self.outlets.get(to.index_hint).is_some_and(is_it)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn outlet_of(&mut self, to: &mut Forwarder) -> usize {
        if !self.is_hint_valid(to) {
            to.index_hint = self.find_outlet(&to.destination);
        }
        to.index_hint
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn push(&mut self, to: usize, start: usize, messages: u32, key_hash: u32) {
        self.staged.push(Staged {
            to,
            body: start..self.bodies.len(),
            messages,
            key_hash,
            times: None,
        });
    }

    #[cold]
    fn find_outlet(&mut self, to: &Arc<Destination>) -> usize {
        let is_it = |outlet: &Outlet| Arc::ptr_eq(&outlet.destination, to);
        self.outlets.iter().position(is_it).unwrap_or_else(|| {
            let outlet = Outlet::new(to, self.source);
            self.has_shortcuts &= !outlet.needs_sync;
            self.outlets.push(outlet);
            self.outlets.len() - 1
        })
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn has_staged(&self) -> bool {
        !self.staged.is_empty()
    }

    /// Drops the staged outputs, unless they are committed.
    #[inline]
    pub(in crate::consumer) fn discard(&mut self) {
        if self.blocked.is_none() {
            self.clear();
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn clear(&mut self) {
        self.sent = 0;
        self.staged.clear();
        self.bodies.clear();
        if self.bodies.capacity() > KEPT_BYTES_MAX {
            self.free_buffers();
        }
    }

    #[cold]
    fn free_buffers(&mut self) {
        (self.staged, self.bodies) = (Vec::new(), Vec::new());
    }

    /// A shortcut for [`Outbox::commit`]: if there is exactly one staged output, tries to append it
    /// to the destination's shared tail, without waking readers. Returns whether it is stored.
    /// After `false`, nothing has changed.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn commit_to_tail(&mut self) -> bool {
        let ([staged], true) = (&self.staged[..], self.has_shortcuts) else {
            return false;
        };
        let is_stored = self.outlets[staged.to].append(&staged.output(&self.bodies, None));
        if is_stored {
            self.clear();
        }
        is_stored
    }

    /// Like [`Outbox::commit_to_tail`], for an output that was not staged.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn relay_to_tail(&mut self, Relay(to): Relay, entry: &Entry<'_>) -> bool {
        let output = Output {
            body: entry.body(),
            messages: entry.batch_messages(),
            key_hash: entry.stored_hash(),
            id: None,
            times: None,
        };
        self.has_shortcuts && self.outlets[to].append(&output)
    }

    /// Starts to send the staged outputs of `input`, the entry at `position`.
    ///
    /// The caller must call [`Outbox::advance`] soon afterwards. Until then this outbox keeps the
    /// forwarders' producers, so other stages cannot use them, and the destinations' shards have
    /// not been notified of queued outputs. Parked readers of a shared tail are not woken either,
    /// unless `wakes` is set.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::consumer) fn commit(
        &mut self,
        position: Position,
        input: T,
        wakes: bool,
    ) -> Committed<T> {
        if let Some(numbering) = &mut self.numbering {
            numbering.begin(position);
        }
        let unstored = self.unstored.len();
        match self.send(None, wakes) {
            Sent::All => {}
            Sent::Full => {
                self.blocked = Some(Blocked { input: Some(input) });
                return Committed::Unsent;
            }
            Sent::Failed => return Committed::Unsent,
        }
        // If no receipt was added, every output went into a shared tail and is stored already.
        if self.unstored.len() == unstored {
            return Committed::Stored(input);
        }
        self.unstored.push_back(Unstored::Input(input));
        Committed::Sent
    }

    /// Sends the staged outputs in order, from the first unsent one, until one cannot be sent.
    ///
    /// It stops there even if later outputs are for other destinations, so that `sent` alone
    /// records the progress. After [`Sent::Full`], the next call resumes at the same output. After
    /// the other results, nothing is staged any more.
    ///
    /// A full destination wakes `waker` when it may have room. With `wakes`, the readers of a
    /// shared tail are woken after each output, rather than when the outlet is released.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn send(&mut self, waker: Option<&Waker>, wakes: bool) -> Sent {
        while let Some(staged) = self.staged.get(self.sent) {
            let outlet = &mut self.outlets[staged.to];
            let numbering = self.numbering.as_ref();
            // An exactly-once destination drops an output whose id is not above all that it has
            // stored. Two forwarders to one topic have separate queues, so an output in the second
            // could overtake one in the first, which would then be dropped as a repeat. Before
            // changing forwarders, wait until all earlier outputs are stored. `collect` registers
            // the waker for that.
            if numbering.is_some_and(|it| it.changes_producer(&outlet.destination))
                && !self.unstored.is_empty()
            {
                return Sent::Full;
            }
            let id = numbering.map(|it| it.next(&outlet.destination));
            let output = staged.output(&self.bodies, id);
            let offered = outlet.offer(&output, waker);
            if wakes {
                outlet.wake_readers();
            }
            let to = &outlet.destination;
            match offered {
                // The shared tail has taken it, so there is no receipt to wait for.
                Offered::Stored => {}
                Offered::Queued(receipt) => {
                    (self.unstored).push_back(Unstored::Output(receipt, Arc::clone(to)));
                }
                Offered::Full => return Sent::Full,
                // The destination is closed for good. Drop the remaining outputs. The input stays
                // unacked, so all of them are produced again when it is redelivered.
                Offered::Failed => {
                    self.failure.get_or_insert_with(|| fail(to));
                    self.clear();
                    return Sent::Failed;
                }
            }
            // Use up the id only now, so that an output that found no room gets the same one next
            // time.
            if let Some((numbering, id)) = self.numbering.as_mut().zip(output.id) {
                numbering.record_sent(to, id);
            }
            self.sent += 1;
        }
        self.clear();
        Sent::All
    }

    /// Makes all the progress that is possible without waiting, and passes each input whose outputs
    /// are all stored to `ack`.
    ///
    /// The owner calls this between inputs: a handler after each run and whenever its waker is
    /// woken, and a stage in each of its calls. If work remains, `waker` is registered with what it
    /// waits for, which is the oldest receipt, room in a destination, or both. The result says
    /// whether the owner may handle another input.
    pub(in crate::consumer) fn advance(
        &mut self,
        waker: Option<&Waker>,
        mut ack: impl FnMut(T),
    ) -> Forwarding {
        // Outputs that are staged but not committed belong to an input that was not acked, such as
        // a `StageDelivery` that was dropped or rejected.
        self.discard();
        self.collect(waker, &mut ack);
        // Sending and collecting enable each other: a send adds receipts to collect, and collecting
        // the last receipt lets an exactly-once stage change forwarders. So alternate between them
        // while outputs get sent.
        while let Some(blocked) = self.blocked.take() {
            let unsent = self.staged.len() - self.sent;
            match self.send(waker, false) {
                // List the input behind its outputs, unless a seek has revoked it.
                Sent::All => self.unstored.extend(blocked.input.map(Unstored::Input)),
                // The next output has to wait, so the input stays with the unsent ones.
                Sent::Full => self.blocked = Some(blocked),
                // `send` has dropped the remaining outputs, and the input is dropped without an ack.
                // The outbox still reports that it is blocked, because `failure` is set.
                Sent::Failed => {}
            }
            // Nothing was sent, so there is no new receipt, and the waker is already registered
            // with whatever is in the way.
            if self.staged.len() - self.sent == unsent {
                break;
            }
            self.collect(waker, &mut ack);
        }
        // Give the producers back to their forwarders, which also wakes readers and notifies the
        // shards. Dropping an outlet does that too. But unsent outputs refer to their outlets by
        // index, so the list has to stay while there are any.
        match self.blocked.is_some() {
            true => self.outlets.iter_mut().for_each(Outlet::release),
            false => self.outlets.clear(),
        }
        self.report()
    }

    /// Removes completed receipts from the front of `unstored`, and acks each input that reaches
    /// the front unless one of its outputs has failed. Stops at the first pending receipt, and
    /// registers `waker` with it.
    fn collect(&mut self, waker: Option<&Waker>, ack: &mut impl FnMut(T)) {
        while let Some(first) = self.unstored.front() {
            if let Unstored::Output(receipt, to) = first {
                match receipt.poll_result(waker) {
                    None => return,
                    Some(Ok(_)) => {}
                    Some(Err(_)) => {
                        self.failure.get_or_insert_with(|| fail(to));
                        self.is_incomplete = true;
                    }
                }
            }
            if let Some(Unstored::Input(input)) = self.unstored.pop_front()
                && !std::mem::take(&mut self.is_incomplete)
            {
                ack(input);
            }
        }
    }

    /// Returns whether the outbox is blocked, and whether a shard still has outputs to store.
    ///
    /// It also publishes the destination that it waits for, which `Engine::explain` names. One that
    /// has failed or takes no entries is the most useful to name, then that of the oldest receipt,
    /// then one that is merely full.
    fn report(&mut self) -> Forwarding {
        let full = (self.staged.get(self.sent)).map(|it| &self.outlets[it.to].destination);
        let oldest = match self.unstored.front() {
            Some(Unstored::Output(_, to)) => Some(to),
            _ => None,
        };
        // An unsent output normally counts as pending, so that a close or a shutdown waits for it.
        // But if its producer is not open, as on a full disk, it may never be sent. No shard has
        // it, so none would end that wait by refusing it.
        let is_stuck = |to: &&Arc<Destination>| to.awaited.producer.state() != ProducerState::Open;
        let stuck = self.failure.as_ref().or(full.filter(is_stuck));
        let awaited = stuck.or(oldest).or(full).map(|to| &to.awaited);
        let address = awaited.map_or(0, |it| Arc::as_ptr(it).addr());
        if std::mem::replace(&mut self.awaited, address) != address {
            self.signal.set_awaited(awaited.cloned());
        }
        Forwarding {
            is_blocked: self.blocked.is_some() || self.failure.is_some(),
            is_pending: oldest.is_some() || full.is_some_and(|to| !is_stuck(&to)),
        }
    }

    /// Returns whether every committed input has been passed to an `ack`, or never will be.
    pub(in crate::consumer) fn is_idle(&self) -> bool {
        self.blocked.is_none() && self.unstored.is_empty()
    }

    /// Fails if a destination takes nothing any more.
    pub(super) fn check_failure(&self) -> Result<(), StageError> {
        self.failure.as_ref().map_or(Ok(()), |to| {
            Err(StageError::Destination {
                topic: to.topic.name.clone(),
                cause: to.awaited.producer.obstacle().unwrap_or(Obstacle::Closed),
            })
        })
    }

    /// Called after a seek, which revokes all earlier deliveries. Their outputs are still sent, but
    /// the inputs must not be acked: the subscription may be about to deliver the same positions
    /// again.
    pub(super) fn forget_inputs(&mut self) {
        self.blocked.iter_mut().for_each(|it| it.input = None);
        (self.unstored).retain(|it| matches!(it, Unstored::Output(..)));
    }
}

#[cold]
fn too_large(to: &Forwarder, bytes: usize, max: usize) -> Error {
    let topic = to.topic();
    let text = format!(
        "forwarding {bytes} bytes to {topic:?} failed: an entry may have at most {max}; forward less at once"
    );
    Error::new(ErrorKind::TooLarge, text)
}

#[cold]
fn too_many(to: &Forwarder) -> Error {
    let why = format!(
        "one entry may have at most {OUTPUTS_MAX} outputs, of {OUTPUT_BYTES_MAX} bytes in all"
    );
    Action::Forward(to.topic().to_owned()).error(ErrorKind::TooLarge, why)
}

/// Records in the producer's state that it has refused an output, and returns its destination.
#[cold]
fn fail(to: &Arc<Destination>) -> Arc<Destination> {
    let producer = &to.awaited.producer;
    // The broker stops a forwarder's producer after any refusal, so that no later output is stored.
    // But only some refusals have a `ProducerState` of their own. After the others it would look
    // open or only briefly unavailable, so mark it as closed.
    if producer.obstacle().is_none_or(Obstacle::is_transient) {
        producer.close();
    }
    Arc::clone(to)
}
