//! Carries the outputs of a handler or a stage to their topics.
//!
//! Outputs are *staged* while their input is handled, and sent in order once it is acked. The ack
//! itself waits until all of them are stored. While one has no room, no further input is handled.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::task::Waker;

use super::Entry;
use super::numbering::Numbering;
use crate::error::{ForwardError, StageError};
use crate::message::{KEY_BYTES_MAX, Message, frame, key_hash};
use crate::port::{ConsumerSignal, Forwarding, OutputId, ProducerState};
use crate::producer::{Destination, Forwarder, Offered, Output, Receipt, Sender};
use crate::{Obstacle, Position};

/// The most outputs of one input, and their most bytes.
const OUTPUTS_MAX: usize = 1 << 20;
const OUTPUT_BYTES_MAX: usize = 1 << 30;

/// The most memory that is kept for the next input's outputs.
const KEPT_BYTES_MAX: usize = 1 << 20;

/// The outputs of inputs that are represented by `T`.
pub(super) struct Outbox<T> {
    staged: Vec<Staged>,
    /// How many of them have been sent.
    sent: usize,
    bodies: Vec<u8>,
    senders: Vec<Sender>,
    /// Set while the staged outputs are committed, and wait for room.
    blocked: Option<Blocked<T>>,
    /// Each input follows its outputs.
    unstored: VecDeque<Unstored<T>>,
    /// Whether the next input in `unstored` has lost an output.
    is_incomplete: bool,
    failure: Option<Arc<Destination>>,
    numbering: Option<Numbering>,
    signal: Arc<ConsumerSignal>,
    /// The address of what `signal` shows as awaited, or 0.
    awaited: usize,
}

struct Blocked<T> {
    /// `None` once it is forgotten.
    input: Option<T>,
}

struct Staged {
    /// The index in [`Outbox::senders`].
    to: usize,
    body: Range<usize>,
    messages: u32,
    key_hash: u32,
}

impl Staged {
    #[inline(always)]
    fn output<'a>(&self, bodies: &'a [u8], id: Option<OutputId>) -> Output<'a> {
        Output {
            body: &bodies[self.body.clone()],
            messages: self.messages,
            key_hash: self.key_hash,
            id,
        }
    }
}

/// An input's only output so far, which is the input itself. It needs no copy unless it has to wait.
/// Holds the index in [`Outbox::senders`].
#[derive(Clone, Copy)]
pub(super) struct Relay(usize);

enum Unstored<T> {
    Output(Receipt, Arc<Destination>),
    Input(T),
}

/// How far the staged outputs have been sent.
enum Sent {
    All,
    Full,
    /// The rest is dropped, and their input is never acked.
    Failed,
}

/// The state of an input's outputs after a commit.
pub(super) enum Committed<T> {
    /// All are stored, so the input can be acked.
    Stored(T),
    Sent,
    Unsent,
}

impl<T> Outbox<T> {
    pub(super) fn new(signal: Arc<ConsumerSignal>, numbering: Option<Numbering>) -> Outbox<T> {
        Outbox {
            staged: Vec::new(),
            sent: 0,
            bodies: Vec::new(),
            senders: Vec::new(),
            blocked: None,
            unstored: VecDeque::new(),
            is_incomplete: false,
            failure: None,
            numbering,
            signal,
            awaited: 0,
        }
    }

    #[inline]
    pub(super) fn stage_message(
        &mut self,
        to: &mut Forwarder,
        message: &Message<'_>,
    ) -> Result<(), ForwardError> {
        let is_key_valid = message.key.is_none_or(|key| key.len() <= KEY_BYTES_MAX);
        self.check(to, message.framed_bytes(), is_key_valid)?;
        let (to, start) = (self.sender_of(to), self.bodies.len());
        frame(&mut self.bodies, message);
        self.push(to, start, 1, message.key.map_or(0, key_hash));
        Ok(())
    }

    pub(super) fn stage_entry(
        &mut self,
        to: &mut Forwarder,
        entry: &Entry<'_>,
    ) -> Result<(), ForwardError> {
        if entry.is_partly_acked() {
            return self.stage_unacked(to, entry);
        }
        // A decompressed or reassembled entry can exceed the limit.
        self.check(to, entry.body().len(), true)?;
        let to = self.sender_of(to);
        self.stage_relay(Relay(to), entry);
        Ok(())
    }

    /// Stages the unacked messages of a batch. They are one output, like a whole entry, so the ids of
    /// exactly-once outputs do not depend on which messages are left.
    #[cold]
    fn stage_unacked(&mut self, to: &mut Forwarder, entry: &Entry<'_>) -> Result<(), ForwardError> {
        let Some(first) = entry.messages().next() else {
            return Ok(());
        };
        self.check(to, entry.messages().map(|it| it.framed_bytes()).sum(), true)?;
        // The stored hash may be that of a Pulsar ordering key, which the body does not have.
        let key_hash = match first.key == Message::first_of(entry.body()).key {
            true => entry.key_hash(),
            false => first.key.map_or(0, key_hash),
        };
        let (to, start, mut messages) = (self.sender_of(to), self.bodies.len(), 0);
        for message in entry.messages() {
            frame(&mut self.bodies, &message);
            messages += 1;
        }
        self.push(to, start, messages, key_hash);
        Ok(())
    }

    /// Returns a [`Relay`] if all of `entry` is a valid first output, to a forwarder that this run has
    /// used.
    #[inline(always)]
    pub(super) fn plan_relay(&self, to: &Forwarder, entry: &Entry<'_>) -> Option<Relay> {
        let fits = entry.body().len() <= to.destination.topic.entry_limit.bytes;
        let is_valid = fits && !entry.is_partly_acked() && !self.has_staged();
        (is_valid && self.is_hint_valid(to)).then_some(Relay(to.index_hint))
    }

    #[inline(always)]
    pub(super) fn stage_relay(&mut self, Relay(to): Relay, entry: &Entry<'_>) {
        let start = self.bodies.len();
        self.bodies.extend_from_slice(entry.body());
        self.push(to, start, entry.batch_messages(), entry.key_hash());
    }

    #[inline(always)]
    fn check(&self, to: &Forwarder, bytes: usize, is_key_valid: bool) -> Result<(), ForwardError> {
        let max = to.destination.topic.entry_limit.bytes;
        if bytes > max || !is_key_valid {
            return Err(too_large(to, bytes, max));
        }
        if self.staged.len() == OUTPUTS_MAX || self.bodies.len() + bytes > OUTPUT_BYTES_MAX {
            return Err(too_many(to));
        }
        Ok(())
    }

    #[inline(always)]
    fn is_hint_valid(&self, to: &Forwarder) -> bool {
        let is_it = |sender: &Sender| Arc::ptr_eq(&sender.destination, &to.destination);
        self.senders.get(to.index_hint).is_some_and(is_it)
    }

    #[inline(always)]
    fn sender_of(&mut self, to: &mut Forwarder) -> usize {
        if !self.is_hint_valid(to) {
            to.index_hint = self.find_sender(&to.destination);
        }
        to.index_hint
    }

    #[inline(always)]
    fn push(&mut self, to: usize, start: usize, messages: u32, key_hash: u32) {
        self.staged.push(Staged {
            to,
            body: start..self.bodies.len(),
            messages,
            key_hash,
        });
    }

    #[cold]
    fn find_sender(&mut self, to: &Arc<Destination>) -> usize {
        let is_it = |sender: &Sender| Arc::ptr_eq(&sender.destination, to);
        self.senders.iter().position(is_it).unwrap_or_else(|| {
            self.senders.push(Sender::new(to));
            self.senders.len() - 1
        })
    }

    #[inline(always)]
    pub(super) fn has_staged(&self) -> bool {
        !self.staged.is_empty()
    }

    /// Drops the staged outputs, unless they are committed.
    #[inline]
    pub(super) fn discard(&mut self) {
        if self.blocked.is_none() {
            self.clear();
        }
    }

    #[inline(always)]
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

    /// The common case of [`Outbox::commit`] without `wakes`: one output, which a shared tail takes.
    /// Returns `false`, having done nothing, in any other.
    #[inline(always)]
    pub(super) fn commit_to_tail(&mut self) -> bool {
        let ([staged], None) = (&self.staged[..], &self.numbering) else {
            return false;
        };
        let is_stored = self.senders[staged.to].append(&staged.output(&self.bodies, None));
        if is_stored {
            self.clear();
        }
        is_stored
    }

    /// Like [`Outbox::commit_to_tail`], for an output that was not staged.
    #[inline(always)]
    pub(super) fn relay_to_tail(&mut self, Relay(to): Relay, entry: &Entry<'_>) -> bool {
        let output = Output {
            body: entry.body(),
            messages: entry.batch_messages(),
            key_hash: entry.key_hash(),
            id: None,
        };
        self.numbering.is_none() && self.senders[to].append(&output)
    }

    /// Starts to send the staged outputs of the entry at `position`. [`Outbox::advance`] must follow
    /// before long: until then, others cannot use the forwarders, and parked readers are not woken
    /// unless `wakes` is set.
    #[inline(always)]
    pub(super) fn commit(&mut self, position: Position, input: T, wakes: bool) -> Committed<T> {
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
        if self.unstored.len() == unstored {
            return Committed::Stored(input);
        }
        self.unstored.push_back(Unstored::Input(input));
        Committed::Sent
    }

    #[inline(always)]
    fn send(&mut self, waker: Option<&Waker>, wakes: bool) -> Sent {
        while let Some(staged) = self.staged.get(self.sent) {
            let sender = &mut self.senders[staged.to];
            let numbering = self.numbering.as_ref();
            if numbering.is_some_and(|it| it.changes_producer(&sender.destination))
                && !self.unstored.is_empty()
            {
                return Sent::Full;
            }
            let id = numbering.map(|it| it.next(&sender.destination));
            let output = staged.output(&self.bodies, id);
            let offered = sender.offer(&output, waker);
            if wakes {
                sender.wake_readers();
            }
            let to = &sender.destination;
            match offered {
                Offered::Stored => {}
                Offered::Queued(receipt) => {
                    (self.unstored).push_back(Unstored::Output(receipt, Arc::clone(to)));
                }
                Offered::Full => return Sent::Full,
                Offered::Failed => {
                    self.failure.get_or_insert_with(|| fail(to));
                    self.clear();
                    return Sent::Failed;
                }
            }
            if let Some((numbering, id)) = self.numbering.as_mut().zip(output.id) {
                numbering.record_sent(to, id);
            }
            self.sent += 1;
        }
        self.clear();
        Sent::All
    }

    /// Discards what is not committed, sends what has room, and passes the inputs whose outputs are all
    /// stored to `ack`.
    pub(super) fn advance(&mut self, waker: Option<&Waker>, mut ack: impl FnMut(T)) -> Forwarding {
        self.discard();
        self.collect(waker, &mut ack);
        while let Some(blocked) = self.blocked.take() {
            let unsent = self.staged.len() - self.sent;
            match self.send(waker, false) {
                Sent::All => self.unstored.extend(blocked.input.map(Unstored::Input)),
                Sent::Full => self.blocked = Some(blocked),
                Sent::Failed => {}
            }
            if self.staged.len() - self.sent == unsent {
                break;
            }
            self.collect(waker, &mut ack);
        }
        match self.blocked.is_some() {
            true => self.senders.iter_mut().for_each(Sender::release),
            false => self.senders.clear(),
        }
        self.report()
    }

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

    /// Returns the state, and shows the destination that is in the way to the shard's explanations.
    fn report(&mut self) -> Forwarding {
        let full = (self.staged.get(self.sent)).map(|it| &self.senders[it.to].destination);
        let oldest = match self.unstored.front() {
            Some(Unstored::Output(_, to)) => Some(to),
            _ => None,
        };
        // The shard refuses nothing that was never sent.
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
    pub(super) fn is_idle(&self) -> bool {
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

    /// Lets the outputs continue, but acks none of their inputs.
    pub(super) fn forget_inputs(&mut self) {
        self.blocked.iter_mut().for_each(|it| it.input = None);
        (self.unstored).retain(|it| matches!(it, Unstored::Output(..)));
    }
}

#[cold]
fn too_large(to: &Forwarder, bytes: usize, max: usize) -> ForwardError {
    let topic = to.topic().to_owned();
    ForwardError::TooLarge { topic, bytes, max }
}

#[cold]
fn too_many(to: &Forwarder) -> ForwardError {
    ForwardError::Refused {
        topic: to.topic().to_owned(),
        why: format!(
            "one entry may have at most {OUTPUTS_MAX} outputs, of {OUTPUT_BYTES_MAX} bytes in all"
        ),
    }
}

/// Returns a destination that has refused an output, and makes its state say so.
#[cold]
fn fail(to: &Arc<Destination>) -> Arc<Destination> {
    let producer = &to.awaited.producer;
    // The broker stops it for any refusal, but not every refusal has a state.
    if producer.obstacle().is_none_or(Obstacle::is_transient) {
        producer.close();
    }
    Arc::clone(to)
}
