//! The consumers attached to a shard.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;

use pelton_broker::flow::Granter;
use pelton_broker::storage::{LARGE_BYTES, LeaseReader};
use pelton_broker::{ConsumerId, Event, Run, Stall};
use pelton_rings::{Full, Sender};

use crate::endpoint::handler::HandlerPort;
use crate::endpoint::slots::{SlotAllocator, SlotTable};
use crate::port::{
    Arrival, CloseReason, ConsumerSignal, PoolPort, Ports, RUNS_WAITING_FEW, WorkerSet,
};

/// While memory is short, a consumer with more queued runs than this is paused, because each run
/// pins a block. One dispatch pass may exceed it.
const QUEUED_RUNS_MAX: usize = 16;

/// The same limit while deliveries fill their part of the budget.
const QUEUED_RUNS_MAX_IF_FULL: usize = 2;

/// The measured memory of a consumer beside its slots: its handle, its permits and ack counter, the
/// positions of its ring and its rows in the shard and the broker.
const FIXED_BYTES: usize = 3_200;

/// How much memory unread deliveries hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pressure {
    None,
    /// Enough to pause the consumers that fall behind.
    Short,
    /// All that the budget has for them.
    Full,
}

/// Consumers by slot. Deliveries are never dropped or reordered: those that do not fit into a ring
/// spill to the heap.
#[derive(Debug)]
pub(crate) struct Consumers {
    ports: SlotTable<ConsumerPort>,
    /// Slots whose handles are woken at the end of this turn.
    to_notify: Vec<u32>,
    /// Slots with spilled deliveries.
    spilled: Vec<u32>,
}

/// The shard's side of one consumer.
#[derive(Debug)]
pub(crate) struct ConsumerPort {
    id: Option<ConsumerId>,
    /// The serial of its first id. Each seek assigns a later one.
    first_serial: u32,
    sink: Sink,
    signal: Arc<ConsumerSignal>,
    notify_scheduled: bool,
    /// Dispatch is paused until the handle drains its ring.
    paused: bool,
    /// The queued runs at which the pause ends.
    resume_runs: u8,
    /// It was given a large block since memory was last short.
    has_large: bool,
    ending: Ending,
}

/// Why no more deliveries follow. A handle reports that as soon as its ring is empty, so it is told
/// only after the spilled deliveries are in the ring.
#[derive(Debug, Default)]
struct Ending {
    at_gap: bool,
    at_end: bool,
}

#[derive(Debug)]
enum Sink {
    /// A handle. Runs spill if it granted more permits than its ring has slots.
    Ring {
        ring: Sender<Arrival>,
        spilled: VecDeque<Arrival>,
    },
    Handler(Box<HandlerPort>),
    /// A pool, with the number of workers to wake at the end of this turn.
    Pool {
        port: Arc<PoolPort>,
        wakes: u32,
    },
}

impl Consumers {
    pub(crate) fn new(slots: SlotAllocator) -> Consumers {
        Consumers {
            ports: SlotTable::new(slots),
            to_notify: Vec::new(),
            spilled: Vec::new(),
        }
    }

    /// Returns the number of grant bits that can be set.
    pub(crate) fn slot_bound(&self) -> usize {
        self.ports.bound()
    }

    /// Estimates the memory of the consumers, without the entries that they hold.
    pub(crate) fn memory_bytes(&self) -> usize {
        let slots = self.ports.values().map(|port| match &port.sink {
            Sink::Ring { ring, spilled } => ring.allocated() + spilled.capacity(),
            Sink::Handler(_) | Sink::Pool { .. } => 0,
        });
        slots
            .map(|it| FIXED_BYTES + it * size_of::<Arrival>())
            .sum()
    }

    /// Adds a consumer that the broker has yet to attach and returns its slot. Returns `None` if no
    /// slot is available or `ports` does not describe a consumer.
    pub(crate) fn open(&mut self, ports: Ports) -> Option<u32> {
        let (sink, signal) = match ports {
            Ports::Consumer { ring, signal } => {
                let spilled = VecDeque::new();
                (Sink::Ring { ring, spilled }, signal)
            }
            Ports::Handler {
                handler,
                granter,
                rewinds,
                signal,
            } => {
                let port = HandlerPort::new(handler, granter, rewinds);
                (Sink::Handler(Box::new(port)), signal)
            }
            Ports::Pool { port, signal } => (Sink::Pool { port, wakes: 0 }, signal),
            _ => return None,
        };
        let slot = self.ports.allocate()?;
        let port = ConsumerPort {
            id: None,
            first_serial: 0,
            sink,
            signal,
            notify_scheduled: false,
            paused: false,
            resume_runs: 0,
            has_large: false,
            ending: Ending::default(),
        };
        self.ports.insert(slot, port);
        Some(slot)
    }

    /// Records the id that the broker assigned. This precedes the first delivery.
    pub(crate) fn attach(&mut self, id: ConsumerId) {
        if let Some(port) = self.ports.get_mut(id.slot) {
            port.id_or(id);
            // The workers of a pool may be waiting on other partitions already, and have to ask this one too.
            port.wake_pool();
        }
    }

    /// Removes a consumer that the broker refused to attach.
    pub(crate) fn cancel_open(&mut self, slot: u32) {
        self.ports.remove(slot);
    }

    /// Removes a consumer that the broker has detached or is about to detach.
    pub(crate) fn close(&mut self, id: ConsumerId, reason: CloseReason) {
        if self.is_attached(id)
            && let Some(port) = self.ports.remove(id.slot)
        {
            port.signal.close(reason);
        }
    }

    /// Removes a consumer whose topic is moving away. Only valid between turns.
    pub(crate) fn release(&mut self, slot: u32) -> Option<ConsumerPort> {
        self.spilled.retain(|&other| other != slot);
        self.ports.release(slot)
    }

    /// Adds a consumer whose topic has moved here.
    pub(crate) fn adopt(&mut self, slot: u32, port: ConsumerPort, shard: u32) {
        port.signal.home.set(shard);
        if port.has_spilled() {
            self.spilled.push(slot);
        }
        self.ports.insert(slot, port);
    }

    /// Tells a Failover consumer whether it is the active one.
    pub(crate) fn set_active(&mut self, id: ConsumerId, active: bool) {
        if let Some(port) = find(&mut self.ports, id) {
            port.signal.set_active(active);
        }
    }

    /// Switches a consumer to its new id after a seek and discards its spilled runs. Returns true
    /// if the dispatcher must be woken.
    pub(crate) fn reset(
        &mut self,
        previous: ConsumerId,
        becomes: ConsumerId,
        granter: Granter,
    ) -> bool {
        let Some(port) = find(&mut self.ports, previous) else {
            return false;
        };
        port.id = Some(becomes);
        port.ending = Ending::default();
        port.signal.reset();
        if mem::take(&mut port.paused) {
            port.signal.set_held_back(false);
        }
        let slot = becomes.slot;
        match &mut port.sink {
            Sink::Ring { ring, spilled, .. } => {
                let had_spilled = !spilled.is_empty();
                // The handle counts reset markers, so those of earlier seeks must stay.
                spilled.retain(|arrival| matches!(arrival, Arrival::Reset { .. }));
                let marker = Arrival::Reset { becomes, granter };
                if !spilled.is_empty() {
                    spilled.push_back(marker);
                } else if let Err(Full(marker)) = ring.push(marker) {
                    spilled.push_back(marker);
                    if !had_spilled {
                        self.spilled.push(slot);
                    }
                }
                if !mem::replace(&mut port.notify_scheduled, true) {
                    self.to_notify.push(slot);
                }
                false
            }
            Sink::Handler(handler) => handler.reset(granter),
            Sink::Pool { .. } => unreachable!("the broker keeps the permits of a pool"),
        }
    }

    /// Switches a pool to its new id after a seek.
    pub(crate) fn reset_pool(&mut self, previous: ConsumerId, becomes: ConsumerId) {
        if let Some(port) = find(&mut self.ports, previous) {
            port.id = Some(becomes);
            port.signal.reset();
            port.wake_pool();
        }
    }

    /// Wakes up to `wake_ups` workers of a pool for its new entries, at the end of the turn.
    pub(crate) fn on_offered(&mut self, id: ConsumerId, wake_ups: u32) {
        if let Some(port) = find(&mut self.ports, id)
            && let Sink::Pool { wakes, .. } = &mut port.sink
        {
            *wakes = wakes.saturating_add(wake_ups);
            if !mem::replace(&mut port.notify_scheduled, true) {
                self.to_notify.push(id.slot);
            }
        }
    }

    pub(crate) fn wake(&mut self, id: ConsumerId) {
        if let Some(port) = find(&mut self.ports, id) {
            port.signal.notify();
            port.wake_pool();
        }
    }

    /// Wakes a consumer, or the workers of a pool that wait to hear whether it is drained.
    pub(crate) fn wake_askers(&mut self, id: ConsumerId) {
        if let Some(port) = find(&mut self.ports, id) {
            port.signal.notify();
            if let Sink::Pool { port, .. } = &port.sink {
                port.workers().wake_askers();
            }
        }
    }

    pub(crate) fn set_end_of_topic(&mut self, id: ConsumerId) {
        if let Some(port) = find(&mut self.ports, id) {
            port.ending.at_end = true;
            port.signal_ending();
        }
    }

    /// Tells a consumer that its subscription has reached a gap.
    pub(crate) fn set_gap(
        &mut self,
        id: ConsumerId,
        position: Option<pelton_broker::storage::Position>,
    ) {
        if let Some(port) = find(&mut self.ports, id) {
            port.signal.describe_gap(id, position);
            if let Sink::Handler(handler) = &mut port.sink {
                handler.on_gap(position);
            }
            port.ending.at_gap = true;
            port.signal_ending();
        }
    }

    #[inline(always)]
    pub(crate) fn id_of(&self, slot: u32) -> Option<ConsumerId> {
        self.ports.get(slot)?.id
    }

    /// Delivers a run. Returns true if the consumer is a handler, which must then be served.
    #[inline]
    pub(crate) fn deliver(&mut self, consumer: ConsumerId, run: Run) -> bool {
        let Some(port) = find(&mut self.ports, consumer) else {
            return false;
        };
        if let Sink::Handler(handler) = &mut port.sink {
            handler.push(run);
            return true;
        }
        port.has_large |= run.block.capacity() > LARGE_BYTES;
        let (spilled, to_notify) = (&mut self.spilled, &mut self.to_notify);
        port.push(Arrival::Run(run), consumer.slot, spilled, to_notify);
        false
    }

    /// Passes a read lease to a handle, after the runs that were delivered to it.
    pub(crate) fn lease(&mut self, consumer: ConsumerId, reader: Box<LeaseReader>) {
        if let Some(port) = find(&mut self.ports, consumer) {
            let (spilled, to_notify) = (&mut self.spilled, &mut self.to_notify);
            port.push(Arrival::Lease(reader), consumer.slot, spilled, to_notify);
        }
    }

    #[inline(always)]
    pub(crate) fn handler(&mut self, slot: u32) -> Option<&mut HandlerPort> {
        match &mut self.ports.get_mut(slot)?.sink {
            Sink::Handler(handler) => Some(handler),
            Sink::Ring { .. } | Sink::Pool { .. } => None,
        }
    }

    /// Returns whether `id` is that of an attached consumer, now or before a seek.
    pub(crate) fn is_attached(&self, id: ConsumerId) -> bool {
        self.ports.get(id.slot).is_some_and(|port| port.has_had(id))
    }

    /// Stops a handler that the broker is about to close. A handle sets its own final counts.
    pub(crate) fn prepare_close(&mut self, id: ConsumerId) {
        if self.is_attached(id)
            && let Some(handler) = self.handler(id.slot)
        {
            handler.prepare_close();
        }
    }

    /// Returns whether a handler waits for a shard to store or refuse an output.
    pub(crate) fn any_forwarding(&self) -> bool {
        let mut ports = self.ports.values();
        ports.any(|port| matches!(&port.sink, Sink::Handler(it) if it.is_forwarding()))
    }

    /// Returns the workers of a pool.
    pub(crate) fn workers(&self, slot: u32) -> Option<&WorkerSet> {
        match &self.ports.get(slot)?.sink {
            Sink::Pool { port, .. } => Some(port.workers()),
            Sink::Ring { .. } | Sink::Handler(_) => None,
        }
    }

    /// Returns what a consumer waits for, outside its subscription.
    pub(crate) fn stall(&self, slot: u32) -> Option<Stall> {
        let port = self.ports.get(slot)?;
        let postponed = match &port.sink {
            Sink::Handler(handler) => handler.postponed_until_ns(),
            Sink::Pool { port, .. } => return port.workers().stall(),
            Sink::Ring { .. } => None,
        };
        let postponed = postponed.map(|until_ns| Stall::Postponed { until_ns });
        postponed.or_else(|| port.signal.stall())
    }

    /// Moves spilled deliveries into their rings. Handles do not signal free space, so this polls.
    pub(crate) fn flush_spilled(&mut self) {
        self.spilled.retain(|&slot| {
            let Some(port) = self.ports.get_mut(slot) else {
                return false;
            };
            let Sink::Ring { ring, spilled, .. } = &mut port.sink else {
                return false;
            };
            let pushed = ring.push_chunk(&mut std::iter::from_fn(|| spilled.pop_front()));
            if pushed > 0 && !mem::replace(&mut port.notify_scheduled, true) {
                self.to_notify.push(slot);
            }
            if spilled.is_empty() {
                // Spills are rare, and one can be as long as a whole pass of single entries.
                *spilled = VecDeque::new();
            }
            port.signal_ending();
            port.has_spilled()
        });
    }

    /// Pauses the consumers served in this turn that have many queued runs, if memory is short or
    /// their ring is full. Passes the events for the broker to `emit`.
    pub(crate) fn pause_slow(&mut self, pressure: Pressure, mut emit: impl FnMut(Event<'static>)) {
        for &slot in &self.to_notify {
            let Some(port) = self.ports.get_mut(slot).filter(|it| !it.paused) else {
                continue;
            };
            let runs_max = match pressure {
                Pressure::None if port.has_spilled() => QUEUED_RUNS_MAX,
                Pressure::None => continue,
                _ if mem::take(&mut port.has_large) => 0,
                Pressure::Short => QUEUED_RUNS_MAX,
                Pressure::Full => QUEUED_RUNS_MAX_IF_FULL,
            };
            port.resume_runs = runs_max.min(RUNS_WAITING_FEW) as u8;
            if port.queued_runs() > runs_max
                && let Some(id) = port.id
                && port.stays_paused()
            {
                emit(writable(id, false));
            }
        }
    }

    /// Pauses a consumer whose socket is backed up, or resumes one that has drained its ring.
    /// Returns the event for the broker if the state changed.
    #[inline]
    pub(crate) fn update_writable(&mut self, slot: u32) -> Option<Event<'static>> {
        let port = self.ports.get_mut(slot)?;
        if port.signal.clogged().is_some() {
            return self.pause(slot);
        }
        if !port.paused || port.stays_paused() {
            return None;
        }
        Some(writable(port.id?, true))
    }

    /// Pauses a consumer. Returns the event for the broker unless it was already paused.
    pub(crate) fn pause(&mut self, slot: u32) -> Option<Event<'static>> {
        let port = self.ports.get_mut(slot)?;
        let id = port.id?;
        if !port.paused {
            port.resume_runs = RUNS_WAITING_FEW as u8;
        }
        (!mem::replace(&mut port.paused, true)).then(|| writable(id, false))
    }

    /// Returns the queued bytes and the high-water mark if the consumer's socket is backed up.
    pub(crate) fn socket_backlog(&self, slot: u32) -> Option<(u64, u64)> {
        self.ports.get(slot)?.signal.clogged()
    }

    pub(crate) fn any_spilled(&self) -> bool {
        !self.spilled.is_empty()
    }

    #[inline(always)]
    pub(crate) fn needs_notify(&self) -> bool {
        !self.to_notify.is_empty()
    }

    /// Wakes the handles served in this turn. The caller must issue a `SeqCst` fence first.
    #[inline(always)]
    pub(crate) fn notify(&mut self) {
        while let Some(slot) = self.to_notify.pop() {
            if let Some(port) = self.ports.get_mut(slot) {
                port.notify_scheduled = false;
                match &mut port.sink {
                    Sink::Pool { port, wakes } => port.wake(mem::take(wakes)),
                    _ => port.signal.delivered(),
                }
            }
        }
    }
}

/// Returns the port of `id` unless the id is stale. A port without an id adopts this one.
#[inline(always)]
fn find(ports: &mut SlotTable<ConsumerPort>, id: ConsumerId) -> Option<&mut ConsumerPort> {
    let port = ports.get_mut(id.slot)?;
    (port.id_or(id) == id).then_some(port)
}

fn writable(consumer: ConsumerId, writable: bool) -> Event<'static> {
    Event::Writable { consumer, writable }
}

impl ConsumerPort {
    /// Queues an item for a handle, and adds its `slot` to the lists that then have to visit it.
    #[inline(always)]
    fn push(&mut self, arrival: Arrival, slot: u32, spills: &mut Vec<u32>, wakes: &mut Vec<u32>) {
        let Sink::Ring { ring, spilled } = &mut self.sink else {
            return;
        };
        if !spilled.is_empty() {
            spilled.push_back(arrival);
        } else if let Err(Full(arrival)) = ring.push(arrival) {
            spilled.push_back(arrival);
            spills.push(slot);
        }
        if !mem::replace(&mut self.notify_scheduled, true) {
            wakes.push(slot);
        }
    }

    /// Has all waiting workers look at the signal again, if this is a pool.
    fn wake_pool(&self) {
        if let Sink::Pool { port, .. } = &self.sink {
            port.wake(u32::MAX);
        }
    }

    fn signal_ending(&mut self) {
        if self.has_spilled() {
            return;
        }
        // Skipping a gap can take a reader to the end, which it must not see without the gap.
        let ending = mem::take(&mut self.ending);
        if ending.at_gap {
            self.signal.set_at_gap();
            self.wake_pool();
        }
        if ending.at_end {
            self.signal.set_at_end();
            self.wake_pool();
        }
    }

    fn queued_runs(&mut self) -> usize {
        match &mut self.sink {
            Sink::Ring { ring, spilled, .. } => ring.capacity() - ring.free() + spilled.len(),
            Sink::Handler(handler) if handler.is_waiting() => usize::MAX,
            Sink::Handler(_) | Sink::Pool { .. } => 0,
        }
    }

    fn has_spilled(&self) -> bool {
        matches!(&self.sink, Sink::Ring { spilled, .. } if !spilled.is_empty())
    }

    /// Asks the handle to signal once it has drained its ring. Returns false if it already has.
    fn stays_paused(&mut self) -> bool {
        self.signal.set_held_back(true);
        self.paused = self.queued_runs() > self.resume_runs.into();
        if !self.paused {
            self.signal.set_held_back(false);
        }
        self.paused
    }

    /// Returns the consumer's id, first setting it to `id` if it has none.
    #[inline(always)]
    fn id_or(&mut self, id: ConsumerId) -> ConsumerId {
        *self.id.get_or_insert_with(|| {
            self.first_serial = id.serial;
            id
        })
    }

    /// Returns true if `id` is the current id or one from before a seek.
    fn has_had(&self, id: ConsumerId) -> bool {
        let age = |serial: u32| serial.wrapping_sub(self.first_serial);
        self.id
            .is_some_and(|now| now.slot == id.slot && age(id.serial) <= age(now.serial))
    }
}

impl Drop for ConsumerPort {
    /// Releases every waiter, even if the shard panicked. An earlier close reason is kept.
    fn drop(&mut self) {
        self.signal.close(CloseReason::EngineStopped);
        // If the pool was never attached, whoever has asked for that stops it, with the cause.
        if let (Sink::Pool { port, .. }, Some(_)) = (&self.sink, self.id) {
            port.workers().stop();
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn reset_marker_does_not_overtake_a_spilled_one() {
        let mut consumers = Consumers::new(SlotAllocator::default());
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
        consumers.flush_spilled();
        take();
        assert_eq!(serials, [1, 2, 3, 4]);
    }

    #[test]
    fn a_gap_and_the_end_wait_for_spilled_arrivals_and_a_seek_cancels_them() {
        for seeks in [false, true] {
            let mut consumers = Consumers::new(SlotAllocator::default());
            let (ring, mut arrivals) = pelton_rings::spsc(2);
            let seen = Arc::new(ConsumerSignal::new());
            let signal = Arc::clone(&seen);
            let slot = consumers.open(Ports::Consumer { ring, signal }).unwrap();
            let id = |serial| ConsumerId { slot, serial };
            for serial in 0..5 {
                consumers.reset(id(serial), id(serial + 1), Granter::pair().0);
            }
            consumers.set_gap(id(5), None);
            consumers.set_end_of_topic(id(5));
            if seeks {
                consumers.reset(id(5), id(6), Granter::pair().0);
            }
            while consumers.any_spilled() {
                assert!(!seen.at_gap() && !seen.at_end());
                while arrivals.pop().is_some() {}
                consumers.flush_spilled();
            }
            assert_eq!((seen.at_gap(), seen.at_end()), (!seeks, !seeks));
        }
    }
}
