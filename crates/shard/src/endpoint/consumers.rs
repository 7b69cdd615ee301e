//! The consumers of a shard: rings to handles on other threads, and handlers that run here.

use std::collections::VecDeque;
use std::sync::Arc;

use pelton_broker::flow::{Grant, Granter};
use pelton_broker::storage::Position;
use pelton_broker::{ConsumerId, Run};
use pelton_rings::{Full, Sender};
use pelton_sys::Clock;

use crate::mesh::Outbox;
use crate::port::{
    Arrival, CloseReason, ConsumerSignal, Handler, HandlerDelivery, Ports, RUNS_WAITING_FEW,
    Verdict,
};
use crate::slots::{FreeSlots, place};

/// While the log is crowded, a consumer gets nothing more once so many runs wait for it: each keeps
/// a block in memory. What one pass brings comes on top. Else it may have as many as its ring takes.
const RUNS_WAITING_MAX: usize = 16;

/// All consumers by slot.
#[derive(Debug)]
pub(crate) struct Consumers {
    ports: Vec<Option<ConsumerPort>>,
    free: FreeSlots,
    /// Slots that got runs in this turn.
    told: Vec<u32>,
    /// Slots whose ring had no room for a run.
    spilled: Vec<u32>,
}

#[derive(Debug)]
pub(crate) struct ConsumerPort {
    id: Option<ConsumerId>,
    /// The serial it had before the first seek that began it again.
    first_serial: u32,
    to: To,
    signal: Arc<ConsumerSignal>,
    told: bool,
    /// It gets no more until it has taken what it has.
    held_back: bool,
    /// Its signal may name a foreign entry; saves a look at shared memory for each run.
    at_foreign_entry: bool,
}

enum To {
    /// The ring, and runs that did not fit: more was granted than the ring has places.
    Ring {
        ring: Sender<Arrival>,
        spilled: VecDeque<Arrival>,
    },
    Handler(Box<HandlerPort>),
}

struct HandlerPort {
    handler: Handler,
    granter: Granter,
    /// What it was granted at first, in messages.
    window: u32,
    /// Runs since one was timed, the one that is next included.
    untimed: u32,
    /// So many runs are timed as one.
    time_every: u32,
}

/// Two reads of the clock cost as much as a short handler: one run in so many stands for the others.
const TIME_EVERY: u32 = 16;
/// Beside a run of this length they cost nothing: each is timed.
const LONG_RUN_NS: u64 = 5_000;

/// What a handler said about the entries of a run; the caller tells the core.
#[derive(Debug, Default)]
pub(crate) struct Verdicts {
    pub(crate) acked: Vec<Position>,
    pub(crate) nacked: Vec<Position>,
    pub(crate) rejected: Vec<Position>,
    /// Its grant woke a dispatcher.
    pub(crate) granted: bool,
    /// It panicked: detach it.
    pub(crate) panicked: bool,
    /// Its own time, in nanoseconds: that of the runs before it included, 0 if it was not timed.
    pub(crate) took_ns: u64,
}

impl Verdicts {
    pub(crate) fn is_empty(&self) -> bool {
        let Verdicts {
            acked,
            nacked,
            rejected,
            granted,
            panicked,
            took_ns: _,
        } = self;
        acked.is_empty() && nacked.is_empty() && rejected.is_empty() && !granted && !panicked
    }
}

impl Consumers {
    pub(crate) fn new(free: FreeSlots) -> Consumers {
        Consumers {
            ports: Vec::new(),
            free,
            told: Vec::new(),
            spilled: Vec::new(),
        }
    }

    /// Slots ever used: the ready bits that can be set.
    pub(crate) fn used(&self) -> usize {
        self.ports.len()
    }

    /// Keeps the ends of a consumer that is about to be attached; gives its slot, or the ends back if
    /// there are [`PORTS_MAX`] already or they are not a consumer's.
    pub(crate) fn open(&mut self, ports: Ports) -> Result<u32, Ports> {
        let Some(slot) = self.free.take() else {
            return Err(ports);
        };
        let (to, signal) = match ports {
            Ports::Consumer { ring, signal } => (
                To::Ring {
                    ring,
                    spilled: VecDeque::new(),
                },
                signal,
            ),
            Ports::Handler {
                handler,
                granter,
                signal,
            } => {
                let window = u32::try_from(granter.granted()).unwrap_or(u32::MAX);
                let port = HandlerPort {
                    handler,
                    granter,
                    window,
                    untimed: 0,
                    time_every: 1,
                };
                (To::Handler(Box::new(port)), signal)
            }
            other => {
                self.free.put(slot);
                return Err(other);
            }
        };
        let port = ConsumerPort {
            id: None,
            first_serial: 0,
            to,
            signal,
            told: false,
            held_back: false,
            at_foreign_entry: false,
        };
        place(&mut self.ports, slot, port);
        Ok(slot)
    }

    /// Whether the handle in a slot goes along when its topic moves.
    pub(crate) fn follows(&self, slot: u32) -> bool {
        let port = self.ports.get(slot as usize).and_then(Option::as_ref);
        port.is_some_and(|port| port.signal.home.follows())
    }

    /// Its topic leaves the shard, between two turns.
    pub(crate) fn release(&mut self, slot: u32) -> Option<ConsumerPort> {
        self.spilled.retain(|&other| other != slot);
        self.ports[slot as usize].take()
    }

    /// Its topic came to this shard.
    pub(crate) fn adopt(&mut self, slot: u32, port: ConsumerPort, shard: u32) {
        port.signal.home.set(shard);
        if port.has_spilled() {
            self.spilled.push(slot);
        }
        place(&mut self.ports, slot, port);
    }

    /// The core attached it, and whoever subscribed is about to be told. Nothing was handed over yet:
    /// the answer comes with the attachment, before its first pass.
    pub(crate) fn attached(&mut self, id: ConsumerId) {
        if let Some(Some(port)) = self.ports.get_mut(id.slot as usize) {
            port.id_or(id);
        }
    }

    /// The core refused to attach it.
    pub(crate) fn not_attached(&mut self, slot: u32) {
        if self.ports[slot as usize].take().is_some() {
            self.free.put(slot);
        }
    }

    /// The core detached it, or is about to: nothing more goes there.
    pub(crate) fn close(&mut self, id: ConsumerId, reason: CloseReason) {
        if let Some(slot) = self.ports.get_mut(id.slot as usize)
            && slot.as_ref().is_some_and(|port| port.had(id))
            && let Some(port) = slot.take()
        {
            port.signal.close(reason);
            self.free.put(id.slot);
        }
    }

    /// Failover: tells a consumer whether it is the active one.
    pub(crate) fn set_active(&mut self, id: ConsumerId, active: bool) {
        if let Some(Some(port)) = self.ports.get_mut(id.slot as usize)
            && port.id_or(id) == id
        {
            port.signal.set_active(active);
        }
    }

    /// A seek has begun it again: what was on its way to it is dropped. True if a handler's new grant
    /// woke its dispatcher.
    pub(crate) fn reset(
        &mut self,
        ended: ConsumerId,
        becomes: ConsumerId,
        granter: Granter,
    ) -> bool {
        let Some(Some(port)) = self.ports.get_mut(ended.slot as usize) else {
            return false;
        };
        if port.id_or(ended) != ended {
            return false;
        }
        port.id = Some(becomes);
        port.signal.reset();
        if std::mem::take(&mut port.held_back) {
            port.signal.set_held_back(false);
        }
        let slot = becomes.slot;
        match &mut port.to {
            To::Ring { ring, spilled } => {
                let waits = !spilled.is_empty();
                // The handle counts marks: those of earlier seeks stay.
                spilled.retain(|arrival| matches!(arrival, Arrival::Reset { .. }));
                let mark = Arrival::Reset { becomes, granter };
                if !spilled.is_empty() {
                    spilled.push_back(mark);
                } else if let Err(Full(mark)) = ring.push(mark) {
                    spilled.push_back(mark);
                    if !waits {
                        self.spilled.push(slot);
                    }
                }
                if !std::mem::replace(&mut port.told, true) {
                    self.told.push(slot);
                }
                false
            }
            To::Handler(handler) => {
                handler.granter = granter;
                handler.granter.grant(handler.window) == Grant::Ring
            }
        }
    }

    /// Nothing more comes to it, unless somebody seeks.
    pub(crate) fn end_of_topic(&mut self, id: ConsumerId) {
        if let Some(Some(port)) = self.ports.get_mut(id.slot as usize)
            && port.id_or(id) == id
        {
            port.signal.set_at_end();
        }
    }

    /// Tells a consumer that dispatch has stopped at an entry it cannot decode.
    #[cold]
    pub(crate) fn foreign_entry(&mut self, slot: u32, position: Position) {
        if let Some(Some(port)) = self.ports.get_mut(slot as usize) {
            port.at_foreign_entry = true;
            port.signal.set_foreign_entry(position);
        }
    }

    /// The attachment in a slot.
    pub(crate) fn id_of(&self, slot: u32) -> Option<ConsumerId> {
        self.ports.get(slot as usize)?.as_ref()?.id
    }

    /// Gives a run to its consumer. A handler's verdicts are added to `handled`.
    pub(crate) fn hand_over(
        &mut self,
        consumer: ConsumerId,
        run: Run,
        outbox: &mut Outbox,
        (clock, handled): (&Clock, &mut Verdicts),
    ) {
        let Some(Some(port)) = self.ports.get_mut(consumer.slot as usize) else {
            return;
        };
        if port.id_or(consumer) != consumer {
            return;
        }
        if port.at_foreign_entry {
            port.at_foreign_entry = false;
            port.signal.clear_foreign_entry();
        }
        match &mut port.to {
            To::Ring { ring, spilled } => {
                if !port.told {
                    port.told = true;
                    self.told.push(consumer.slot);
                }
                let run = Arrival::Run(run);
                if !spilled.is_empty() {
                    spilled.push_back(run);
                } else if let Err(Full(run)) = ring.push(run) {
                    spilled.push_back(run);
                    self.spilled.push(consumer.slot);
                }
            }
            To::Handler(handler) => handler.run_timed(clock, consumer, &run, outbox, handled),
        }
    }

    /// Offers again what did not fit. Nobody says when a ring has room, so the shard looks.
    pub(crate) fn push_spilled(&mut self) {
        let Consumers {
            ports,
            told,
            spilled: waiting,
            ..
        } = self;
        waiting.retain(|&slot| {
            let Some(ConsumerPort {
                to: To::Ring { ring, spilled },
                told: flag,
                ..
            }) = ports[slot as usize].as_mut()
            else {
                return false;
            };
            if ring.push_chunk(&mut std::iter::from_fn(|| spilled.pop_front())) > 0 && !*flag {
                *flag = true;
                told.push(slot);
            }
            !spilled.is_empty()
        });
    }

    /// Names those who got runs in this turn and do not take them, to be held back until
    /// [`Consumers::has_room`] (rules D79 and D80): if memory is short, or their ring is full.
    pub(crate) fn hold_back(&mut self, is_crowded: bool, mut held: impl FnMut(ConsumerId)) {
        for &slot in &self.told {
            if let Some(port) = self.ports[slot as usize].as_mut()
                && !port.held_back
                && port.waiting() > RUNS_WAITING_MAX
                && (is_crowded || port.has_spilled())
                && let Some(id) = port.id
                && port.stays_held_back()
            {
                held(id);
            }
        }
    }

    /// The handle in this slot has said something: names it if it was held back and has taken what
    /// it had.
    pub(crate) fn has_room(&mut self, slot: u32) -> Option<ConsumerId> {
        let port = self.ports.get_mut(slot as usize)?.as_mut()?;
        (port.held_back && !port.stays_held_back()).then_some(port.id)?
    }

    /// Names a consumer to be held back until [`Consumers::has_room`], unless it is already.
    pub(crate) fn pause(&mut self, slot: u32) -> Option<ConsumerId> {
        let port = self.ports.get_mut(slot as usize)?.as_mut()?;
        port.id
            .filter(|_| !std::mem::replace(&mut port.held_back, true))
    }

    /// If the socket behind a slot takes no more: bytes that wait for it, and how many may.
    pub(crate) fn clogged(&self, slot: u32) -> Option<(u64, u64)> {
        self.ports.get(slot as usize)?.as_ref()?.signal.clogged()
    }

    /// Whether runs wait for room in a ring.
    pub(crate) fn any_spilled(&self) -> bool {
        !self.spilled.is_empty()
    }

    /// Whether a handle has something to be told.
    pub(crate) fn owes_news(&self) -> bool {
        !self.told.is_empty()
    }

    /// End of a turn, after its fence: wakes every consumer that got something, once.
    pub(crate) fn tell(&mut self) {
        for slot in self.told.drain(..) {
            if let Some(port) = self.ports[slot as usize].as_mut() {
                port.told = false;
                port.signal.delivered();
            }
        }
    }
}

impl ConsumerPort {
    /// Runs that its handle has not taken; a handler never lets any wait.
    fn waiting(&mut self) -> usize {
        match &mut self.to {
            To::Ring { ring, spilled } => ring.capacity() - ring.free() + spilled.len(),
            To::Handler(_) => 0,
        }
    }

    fn has_spilled(&self) -> bool {
        matches!(&self.to, To::Ring { spilled, .. } if !spilled.is_empty())
    }

    /// Asks the handle to say when it has taken what it has; false if it has already.
    fn stays_held_back(&mut self) -> bool {
        self.signal.set_held_back(true);
        self.held_back = self.waiting() > RUNS_WAITING_FEW;
        if !self.held_back {
            self.signal.set_held_back(false);
        }
        self.held_back
    }

    /// The attachment; `id` if it has none yet.
    #[inline]
    fn id_or(&mut self, id: ConsumerId) -> ConsumerId {
        *self.id.get_or_insert_with(|| {
            self.first_serial = id.serial;
            id
        })
    }

    /// Whether an id is its own, of now or before a seek.
    fn had(&self, id: ConsumerId) -> bool {
        let age = |serial: u32| serial.wrapping_sub(self.first_serial);
        self.id
            .is_some_and(|now| now.slot == id.slot && age(id.serial) <= age(now.serial))
    }
}

impl HandlerPort {
    fn run_timed(
        &mut self,
        clock: &Clock,
        consumer: ConsumerId,
        run: &Run,
        outbox: &mut Outbox,
        handled: &mut Verdicts,
    ) {
        self.untimed += 1;
        if self.untimed < self.time_every {
            return self.run(consumer, run, outbox, handled);
        }
        let start_ns = clock.now_ns();
        self.run(consumer, run, outbox, handled);
        let took_ns = clock.now_ns() - start_ns;
        handled.took_ns = took_ns * u64::from(std::mem::take(&mut self.untimed));
        self.time_every = if took_ns < LONG_RUN_NS { TIME_EVERY } else { 1 };
    }

    fn run(
        &mut self,
        consumer: ConsumerId,
        run: &Run,
        outbox: &mut Outbox,
        handled: &mut Verdicts,
    ) {
        for slot in run.first_slot..run.first_slot + run.count {
            let position = run.block.meta(slot).position;
            let delivery = HandlerDelivery::new(run, slot, outbox);
            match self.handler.call(&delivery) {
                Some(Verdict::Ack) => {
                    if !outbox.send_current(consumer, position) {
                        handled.acked.push(position);
                    }
                }
                Some(Verdict::Nack) => {
                    outbox.drop_current();
                    handled.nacked.push(position);
                }
                Some(Verdict::Reject) => {
                    outbox.drop_current();
                    handled.rejected.push(position);
                }
                None => {
                    outbox.drop_current();
                    handled.panicked = true;
                    return;
                }
            }
        }
        self.granter.received(run.messages);
        handled.granted |= self.granter.grant(run.messages) == Grant::Ring;
    }
}

impl Drop for ConsumerPort {
    /// However a shard ends: nobody waits for it any longer. A reason given before stays.
    fn drop(&mut self) {
        self.signal.close(CloseReason::EngineStopped);
    }
}

impl std::fmt::Debug for To {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            To::Ring { .. } => "Ring",
            To::Handler(_) => "Handler",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mark_of_a_seek_does_not_overtake_one_that_found_no_room() {
        let mut consumers = Consumers::new(FreeSlots::new(Arc::default()));
        let (ring, mut arrivals) = pelton_rings::spsc(2);
        let signal = Arc::new(ConsumerSignal::new());
        let slot = consumers.open(Ports::Consumer { ring, signal }).unwrap();
        let id = |serial| ConsumerId { slot, serial };
        let mut serials = Vec::new();
        let mut take = || {
            while let Some(Arrival::Reset { becomes, .. }) = arrivals.pop() {
                serials.push(becomes.serial);
            }
        };
        for serial in 0..3 {
            consumers.reset(id(serial), id(serial + 1), Granter::pair().0);
        }
        take();
        consumers.reset(id(3), id(4), Granter::pair().0);
        consumers.push_spilled();
        take();
        assert_eq!(serials, [1, 2, 3, 4]);
    }
}
