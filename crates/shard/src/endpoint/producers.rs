//! The producers attached to a shard.

use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};

use pelton_broker::storage::SharedTail;
use pelton_broker::{Handled, LogState, ProducerId, Publish as Entry, Receipts};
use pelton_rings::SlotReceiver;

use crate::endpoint::producer_port::{LogSignal, Popped, ProducerKind, ProducerPort};
use crate::endpoint::siblings::Siblings;
use crate::endpoint::slots::{SlotAllocator, SlotTable};
use crate::port::{ProducerSignal, ProducerState, Publish, Stamped};

/// Producers by slot. A slot is freed once its producer is closed and has no pending receipts.
#[derive(Debug)]
pub(crate) struct Producers {
    ports: SlotTable<ProducerPort>,
    siblings: Siblings,
    /// Slots whose handles are woken at the end of this turn.
    to_notify: Vec<u32>,
    /// Slots whose next entry the broker had no room for.
    blocked: Vec<u32>,
    last_ticket: u64,
    /// Slots whose close has had to wait for their entries.
    closing: Vec<u32>,
    log_state: Option<LogSignal>,
    stopped: Stopped,
    /// True while the shutdown no longer waits for the broker to have room.
    refuses_blocked: bool,
    /// Entries that were queued when the shutdown began, and have been refused since.
    abandoned: u64,
}

/// The producers whose further entries a shutdown refuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stopped {
    None,
    /// Forwarders go on, so that an entry has all of its outputs stored or none.
    ExceptForwarders,
    All,
}

impl Stopped {
    fn includes(self, port: &ProducerPort) -> bool {
        self == Stopped::All || (self == Stopped::ExceptForwarders && !port.is_forwarder())
    }
}

impl Producers {
    pub(crate) fn new(slots: SlotAllocator) -> Producers {
        Producers {
            ports: SlotTable::new(slots),
            siblings: Siblings::default(),
            to_notify: Vec::new(),
            blocked: Vec::new(),
            last_ticket: 0,
            closing: Vec::new(),
            log_state: None,
            stopped: Stopped::None,
            refuses_blocked: false,
            abandoned: 0,
        }
    }

    /// Returns the number of ready bits that can be set.
    pub(crate) fn slot_bound(&self) -> usize {
        self.ports.bound()
    }

    /// Estimates the memory of the producers that no budget counts.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.ports.values().map(ProducerPort::memory_bytes).sum()
    }

    /// Adds a handle that the broker has yet to attach. Returns its slot, if one is available.
    pub(crate) fn open(
        &mut self,
        ring: SlotReceiver<Publish>,
        signal: Arc<ProducerSignal>,
        kind: ProducerKind,
    ) -> Option<u32> {
        let slot = self.ports.allocate()?;
        let mut port = ProducerPort::new(ring, signal, kind);
        if let Some(state) = &self.log_state {
            port.set_log_state(state);
        }
        if self.stopped.includes(&port) {
            port.limit(0);
        }
        self.insert(slot, port);
        Some(slot)
    }

    fn insert(&mut self, slot: u32, port: ProducerPort) {
        if let Some(order) = port.send_order() {
            self.siblings.add(order, slot);
        }
        self.ports.insert(slot, port);
    }

    #[inline(never)]
    fn remove(&mut self, slot: u32) {
        self.leave_siblings(slot);
        self.ports.remove(slot);
    }

    fn leave_siblings(&mut self, slot: u32) {
        if let Some(order) = self.ports.get(slot).and_then(ProducerPort::send_order) {
            self.siblings.remove(order, slot);
        }
    }

    pub(crate) fn attach(&mut self, id: ProducerId) {
        if let Some(port) = self.ports.get_mut(id.slot) {
            port.attach(id);
        }
    }

    /// Removes a producer that the broker refused to attach.
    pub(crate) fn cancel_open(&mut self, slot: u32) {
        self.remove(slot);
    }

    /// Closes a producer that the broker has detached.
    pub(crate) fn close(&mut self, id: ProducerId) {
        let Some(port) = find(&mut self.ports, id) else {
            return;
        };
        port.close();
        self.closing.retain(|&other| other != id.slot);
        if port.is_finished() {
            self.remove(id.slot);
        }
    }

    #[inline]
    pub(super) fn contains(&self, slot: u32) -> bool {
        self.ports.get(slot).is_some()
    }

    /// Removes a producer whose topic is moving away.
    pub(crate) fn release(&mut self, slot: u32) -> Option<ProducerPort> {
        self.blocked.retain(|&other| other != slot);
        self.closing.retain(|&other| other != slot);
        self.deactivate(slot);
        self.leave_siblings(slot);
        self.ports.release(slot)
    }

    /// Adds a producer whose topic has moved here. The caller must activate it.
    pub(crate) fn adopt(&mut self, slot: u32, mut port: ProducerPort, shard: u32) {
        port.signal().home.set(shard);
        if port.is_limited() {
            self.closing.push(slot);
        }
        // Overwrites the state of the previous shard's log.
        port.set_log_state(self.log_state.as_ref().unwrap_or(&LogSignal::OPEN));
        if self.stopped.includes(&port) {
            port.set_state(ProducerState::Stopping);
            fence(Ordering::SeqCst); // as in `stop`
            port.limit(port.backlog());
        }
        if port.is_blocked() {
            // It has its ticket from another shard, and must not stay behind all later ones.
            self.last_ticket = self.last_ticket.max(port.ticket());
            self.blocked.push(slot);
        }
        self.insert(slot, port);
    }

    /// Returns true if the caller must now queue the producer in the inbox.
    pub(crate) fn activate(&mut self, slot: u32) -> bool {
        self.ports
            .get_mut(slot)
            .is_some_and(|port| !port.is_blocked() && port.activate())
    }

    pub(crate) fn deactivate(&mut self, slot: u32) {
        if let Some(port) = self.ports.get_mut(slot) {
            port.deactivate();
        }
    }

    pub(crate) fn has_entries(&self, slot: u32) -> bool {
        self.ports.get(slot).is_some_and(ProducerPort::has_entries)
    }

    /// Returns the number of waiting entries and when the oldest was published.
    pub(crate) fn backlog(&mut self, slot: u32) -> (u64, Option<u64>) {
        self.ports
            .get_mut(slot)
            .map_or((0, None), |port| (port.backlog(), port.first_arrived_ns()))
    }

    /// Returns true if the producer has an entry that can be offered now.
    #[inline(always)]
    pub(crate) fn has_published(&self, slot: u32) -> bool {
        self.ports
            .get(slot)
            .is_some_and(|port| port.id().is_some() && !port.is_blocked() && port.has_entries())
    }

    /// Offers up to `max` (at least 1) entries to `sink` while `more` returns true. Returns the
    /// number popped and the last result.
    #[inline(always)]
    pub(crate) fn pop_run(
        &mut self,
        slot: u32,
        max: u32,
        more: impl Fn() -> bool,
        mut sink: impl FnMut(ProducerId, &Entry<'_>) -> Handled,
    ) -> (u32, Popped) {
        debug_assert!(max > 0, "the limit is checked only after an entry");
        let Some(port) = self.ports.get_mut(slot) else {
            return (0, Popped::Empty);
        };
        let Some(id) = port.id() else {
            return (0, Popped::Empty);
        };
        let mut count = 0;
        let last = loop {
            match port.pop(id, &mut sink) {
                Popped::Entry => {
                    count += 1;
                    if !port.has_entries() {
                        break Popped::Empty;
                    }
                    if count == max || !more() {
                        break Popped::Entry;
                    }
                }
                Popped::LastEntry => {
                    count += 1;
                    break Popped::LastEntry;
                }
                Popped::Blocked
                    if (self.refuses_blocked || port.is_abandoned()) && !port.awaits_request() =>
                {
                    let refused = port.refuse_queued();
                    self.abandoned += if port.is_forwarder() { 0 } else { refused };
                    count += 1;
                    break Popped::LastEntry;
                }
                Popped::Blocked => {
                    port.take_ticket(&mut self.last_ticket);
                    self.blocked.push(slot);
                    // Siblings that wait for a drain must learn that none will come.
                    let is_awaited = port.send_order().and_then(|it| it.is_drain_overdue());
                    if is_awaited.is_some() && port.schedule_notify() {
                        self.to_notify.push(slot);
                    }
                    break Popped::Blocked;
                }
                last @ (Popped::Empty | Popped::Behind) => break last,
            }
        };
        if count > 0 && port.schedule_notify() {
            self.to_notify.push(slot);
        }
        (count, last)
    }

    /// Follows [`Popped::Behind`]. Returns the sibling that has the earliest entry, which may be `slot` itself.
    /// Returns `None` if that entry has to wait, and blocks `slot` with it.
    #[inline(never)]
    pub(crate) fn find_earliest(&mut self, slot: u32) -> Option<u32> {
        let siblings = self.siblings.of(self.ports.get(slot)?.send_order()?);
        let serial_of = |&it: &u32| Some((self.ports.get_mut(it)?.first_serial()?, it));
        let (_, earliest) = siblings.iter().filter_map(serial_of).min()?;
        let port = self.ports.get_mut(earliest)?;
        if earliest == slot {
            port.set_next();
        } else if port.is_held() {
            let hold = port.hold();
            let port = self.ports.get_mut(slot)?;
            port.share_hold(hold);
            port.take_ticket(&mut self.last_ticket);
            self.blocked.push(slot);
            return None;
        }
        Some(earliest)
    }

    /// Wakes the sends that wait for the queues of `slot` and its siblings to drain, if waiting longer is useless.
    #[cold]
    fn end_drain(&self, slot: u32, is_overdue: bool) {
        let Some(order) = self.ports.get(slot).and_then(ProducerPort::send_order) else {
            return;
        };
        let ports = || (self.siblings.of(order).iter()).filter_map(|&it| self.ports.get(it));
        if is_overdue
            || ports().any(ProducerPort::is_held)
            || !ports().any(ProducerPort::has_entries)
        {
            order.end_drain();
            ports().for_each(|it| it.signal().space_freed());
        }
    }

    /// Lets the entries that are queued for `topic` pass its limits, because a termination waits for them. Passes
    /// newly activated slots to `queue`.
    ///
    /// It leaves out forwarders. A full disk would hold their entries, and a refusal loses none.
    pub(crate) fn make_last_call(&mut self, topic: &str, mut queue: impl FnMut(u32)) {
        self.retry_blocked(&mut queue);
        for (slot, port) in self.ports.iter_mut() {
            if port.has_entries() && port.signal().is_of(topic) && !port.is_forwarder() {
                port.make_last_call();
                if port.activate() {
                    queue(slot);
                }
            }
        }
    }

    /// See [`ProducerPort::has_last_entries`].
    pub(crate) fn has_last_entries(&self, topic: &str, number: Option<u64>) -> bool {
        (self.ports.values()).any(|it| it.has_last_entries(number) && it.signal().is_of(topic))
    }

    /// Defers a close request behind the producer's backlog. Returns it if there is none.
    pub(crate) fn defer_close(&mut self, id: ProducerId, item: Stamped) -> Option<Stamped> {
        let item = match find(&mut self.ports, id) {
            Some(port) => port.defer_close(item),
            None => Some(item),
        };
        self.closing.extend(item.is_none().then_some(id.slot));
        item
    }

    /// Returns the slots of the producers whose close is deferred.
    pub(crate) fn closing(&self) -> &[u32] {
        &self.closing
    }

    /// Returns the deferred close request once the entries before it have been popped.
    pub(crate) fn take_due_close(&mut self, slot: u32) -> Option<Stamped> {
        self.ports.get_mut(slot)?.take_due_close()
    }

    #[inline(always)]
    pub(crate) fn complete(&mut self, receipts: &Receipts) {
        let id = receipts.producer;
        let Some(port) = find(&mut self.ports, id) else {
            return;
        };
        port.complete(receipts);
        if port.schedule_notify() {
            self.to_notify.push(id.slot);
        }
        if port.is_finished() {
            self.remove(id.slot);
        }
    }

    pub(crate) fn set_state(&mut self, id: ProducerId, state: ProducerState) {
        if let Some(port) = find(&mut self.ports, id) {
            port.set_state(state);
        }
    }

    /// See [`pelton_broker::Effect::Credit`].
    pub(crate) fn set_credit(&mut self, id: ProducerId, opening: u64) {
        if let Some(port) = find(&mut self.ports, id) {
            port.signal().credit.store(opening, Ordering::Relaxed);
        }
    }

    pub(crate) fn set_deduplicates(&mut self, id: ProducerId, is_on: bool) {
        if let Some(port) = find(&mut self.ports, id) {
            port.signal().deduplicates.store(is_on, Ordering::Relaxed);
        }
    }

    /// See [`pelton_broker::Effect::Tail`].
    pub(crate) fn set_tail(&mut self, id: ProducerId, tail: Arc<SharedTail>) {
        if let Some(port) = find(&mut self.ports, id) {
            port.signal().tail.get_or_init(|| tail);
        }
    }

    /// Reports the state of the log to durable producers. `has_space` means that segment creation
    /// failed for a reason other than a full disk.
    pub(crate) fn set_log_state(&mut self, state: LogState, has_space: bool) {
        let spares_outputs = state == LogState::AtMargin;
        let (state, reason) = match state {
            LogState::Open => (ProducerState::Open, None),
            LogState::AtMargin => (ProducerState::DiskFull, None),
            LogState::DiskFull if has_space => (ProducerState::NoSegment, None),
            LogState::DiskFull => (ProducerState::DiskFull, None),
            LogState::Poisoned(error) => (ProducerState::Poisoned, Some(error)),
        };
        let state = LogSignal {
            state,
            reason,
            spares_outputs,
        };
        for port in self.ports.values() {
            port.set_log_state(&state);
        }
        self.log_state = Some(state);
    }

    /// Activates the blocked producers and passes their slots to `queue`. The entry that has waited
    /// longest comes first, so producers take turns at whatever room all topics share.
    pub(crate) fn retry_blocked(&mut self, mut queue: impl FnMut(u32)) {
        (self.blocked).sort_unstable_by_key(|&it| self.ports.get(it).map(ProducerPort::ticket));
        for slot in self.blocked.drain(..) {
            if let Some(port) = self.ports.get_mut(slot)
                && port.is_blocked()
                && port.activate()
            {
                queue(slot);
            }
        }
    }

    pub(crate) fn any_blocked(&self) -> bool {
        !self.blocked.is_empty()
    }

    pub(crate) fn needs_notify(&self) -> bool {
        !self.to_notify.is_empty()
    }

    /// Wakes the handles affected by this turn. The caller must issue a `SeqCst` fence first.
    #[inline(always)]
    pub(crate) fn notify(&mut self) {
        while let Some(slot) = self.to_notify.pop() {
            if let Some(port) = self.ports.get_mut(slot) {
                port.notify();
                if let Some(is_overdue) = port.send_order().and_then(|it| it.is_drain_overdue()) {
                    self.end_drain(slot, is_overdue);
                }
            }
        }
    }

    /// Limits the producers in `stopped` to their current backlog, or to nothing with `refuse`, so that
    /// the drain ends however fast they publish. Passes newly activated slots to `queue`.
    pub(crate) fn stop(&mut self, stopped: Stopped, refuse: bool, mut queue: impl FnMut(u32)) {
        let before = std::mem::replace(&mut self.stopped, stopped);
        let is_new = |port: &ProducerPort| stopped.includes(port) && !before.includes(port);
        for port in self.ports.values().filter(|port| is_new(port)) {
            port.set_state(ProducerState::Stopping);
        }
        // A publish that did not see `Stopping` is either counted below or refused later.
        fence(Ordering::SeqCst);
        for (slot, port) in self.ports.iter_mut().filter(|(_, port)| is_new(port)) {
            port.limit(if refuse { 0 } else { port.backlog() });
            if port.activate() {
                queue(slot);
            }
        }
    }

    pub(crate) fn stopped(&self) -> Stopped {
        self.stopped
    }

    /// Sets whether a producer whose next entry has no room gets all its entries refused.
    pub(crate) fn refuse_blocked(&mut self, refuses: bool) {
        self.refuses_blocked = refuses;
    }

    /// Counts entries that the broker has refused after the shutdown was requested.
    pub(crate) fn count_abandoned(&mut self, entries: u32) {
        self.abandoned += u64::from(entries);
    }

    pub(crate) fn abandoned(&self) -> u64 {
        self.abandoned
    }

    pub(crate) fn is_drained(&self) -> bool {
        self.ports.values().all(ProducerPort::is_drained)
    }

    /// Refuses all waiting entries and returns their number.
    pub(crate) fn refuse_remaining(&mut self) -> u64 {
        self.ports
            .iter_mut()
            .map(|(_, port)| port.refuse_queued())
            .sum()
    }

    pub(crate) fn pending_receipts(&self) -> u64 {
        self.ports
            .values()
            .map(ProducerPort::pending_receipts)
            .sum()
    }
}

/// Returns the port of `id`, unless its slot has been reused.
#[inline(always)]
fn find(ports: &mut SlotTable<ProducerPort>, id: ProducerId) -> Option<&mut ProducerPort> {
    ports.get_mut(id.slot).filter(|port| port.id() == Some(id))
}
