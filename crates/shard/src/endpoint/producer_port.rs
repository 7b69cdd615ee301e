//! The shard's side of one producer.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};

use pelton_broker::{Exemption, Handled, ProducerId, Publish as Entry, Receipts};
use pelton_rings::{SlotReceiver, prefetch_for_read};

use crate::endpoint::receipts::ReceiptPages;
use crate::endpoint::siblings::Place;
use crate::port::{
    ProducerSignal, ProducerState, Publish, SendOrder, Stamped, UNCOUNTED_SLOTS_MAX,
};

/// This many publishes take about as long as moving a cache line between cores.
const PREFETCH_AHEAD: usize = 4;

/// The measured memory of a producer beside its slots and receipts: its handle, its signal, the
/// positions of its ring and its rows in the shard and the broker.
const FIXED_BYTES: usize = 2_304;

/// The most that is counted for the buffers that a queue has outgrown.
///
/// A queue that grows frees its earlier buffers, which together are about as large as the current
/// one. glibc rarely reuses the small ones, because it pads a request for aligned memory, and they stay
/// resident. This is about what they were measured to take after a burst.
const OUTGROWN_BYTES_MAX: usize = 4_096;

/// The result of offering a producer's next entry to the broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Popped {
    /// An entry was accepted.
    Entry,
    /// An entry was accepted or refused, and no more will be accepted.
    LastEntry,
    Empty,
    /// The broker has no room, or an earlier request is unanswered. The entry stays first in line.
    Blocked,
    /// The queue of a sibling may have an earlier entry.
    Behind,
}

/// A producer's queue of entries and its pending receipts. Entries are offered in order.
#[derive(Debug)]
pub(crate) struct ProducerPort {
    /// Set once the broker has attached the producer.
    id: Option<ProducerId>,
    ring: SlotReceiver<Publish>,
    signal: Arc<ProducerSignal>,
    pages: ReceiptPages,
    kind: ProducerKind,
    /// True while queued in the inbox.
    active: bool,
    /// True while the first entry has to wait.
    blocked: bool,
    /// Orders the blocked producers by when their first entries began to wait.
    ticket: u64,
    /// The number of the earlier request for which it waits, if it does not wait for room.
    awaited_request: Option<u64>,
    /// The entries before this number were queued before a termination of the topic, which waits for them.
    last_call: u64,
    place: Option<Place>,
    /// The number of the first entry among those of this producer.
    next_sequence: u64,
    notify_scheduled: bool,
    /// Accepted entries without a receipt.
    pending_receipts: u64,
    /// Entries left to accept during a close or shutdown. Later ones are refused.
    remaining: Option<u64>,
    /// The close request, deferred until `remaining` reaches 0.
    deferred_close: Option<Stamped>,
    closed: bool,
    /// The uncounted buffer of a recent entry, which stands for those of all slots.
    buffer_bytes: usize,
}

/// What the state of the log means for durable producers.
#[derive(Debug)]
pub(super) struct LogSignal {
    pub(super) state: ProducerState,
    pub(super) reason: Option<String>,
    /// It does not apply to forwarders and follow-ups.
    pub(super) spares_outputs: bool,
}

impl LogSignal {
    pub(super) const OPEN: LogSignal = LogSignal {
        state: ProducerState::Open,
        reason: None,
        spares_outputs: false,
    };
}

/// What the shard must know about a new producer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ProducerKind {
    /// Its topic is on disk.
    pub(crate) is_durable: bool,
    /// Its entries are outputs, whose inputs stay unacked until they are stored. Refusing them loses
    /// nothing.
    pub(crate) is_forwarder: bool,
}

impl ProducerPort {
    pub(super) fn new(
        ring: SlotReceiver<Publish>,
        signal: Arc<ProducerSignal>,
        kind: ProducerKind,
    ) -> ProducerPort {
        ProducerPort {
            id: None,
            place: signal.send_order.get().cloned().map(Place::new),
            ring,
            signal,
            pages: ReceiptPages::default(),
            kind,
            active: false,
            blocked: false,
            ticket: 0,
            awaited_request: None,
            last_call: 0,
            next_sequence: 0,
            notify_scheduled: false,
            pending_receipts: 0,
            remaining: None,
            deferred_close: None,
            closed: false,
            buffer_bytes: 0,
        }
    }

    pub(super) fn attach(&mut self, id: ProducerId) {
        self.id = Some(id);
    }

    pub(super) fn id(&self) -> Option<ProducerId> {
        self.id
    }

    pub(super) fn signal(&self) -> &ProducerSignal {
        &self.signal
    }

    pub(super) fn is_forwarder(&self) -> bool {
        self.kind.is_forwarder
    }

    /// Returns whether nobody waits for its entries any more.
    pub(super) fn is_abandoned(&self) -> bool {
        self.is_forwarder() && self.deferred_close.is_some()
    }

    pub(super) fn set_state(&self, state: ProducerState) {
        self.signal.set(state, None);
    }

    /// Reports the state of the log to the handle if its topic is durable.
    pub(super) fn set_log_state(&self, log: &LogSignal) {
        let is_output = self.kind.is_forwarder || self.signal.passes_quota();
        let log = match log.spares_outputs && is_output {
            true => &LogSignal::OPEN,
            false => log,
        };
        if self.kind.is_durable {
            (self.signal.is_at_margin).store(log.spares_outputs, Ordering::Relaxed);
            self.signal.set(log.state, log.reason.as_deref());
        }
    }

    /// Marks the producer as queued. Returns false if it already is, or is not attached.
    #[inline]
    pub(super) fn activate(&mut self) -> bool {
        self.id.is_some() && !mem::replace(&mut self.active, true)
    }

    pub(super) fn deactivate(&mut self) {
        self.active = false;
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.blocked
    }

    pub(super) fn ticket(&self) -> u64 {
        self.ticket
    }

    /// Gives a blocked producer the next ticket, unless the same entry has had to wait before.
    pub(super) fn take_ticket(&mut self, last_ticket: &mut u64) {
        if self.ticket == 0 {
            *last_ticket += 1;
            self.ticket = *last_ticket;
        }
    }

    pub(super) fn awaits_request(&self) -> bool {
        self.awaited_request.is_some()
    }

    /// Returns whether it has been offered in this turn, and has to wait for a later one.
    pub(super) fn is_held(&self) -> bool {
        self.blocked && !self.active
    }

    #[inline(always)]
    pub(super) fn send_order(&self) -> Option<&Arc<SendOrder>> {
        self.place.as_ref().map(|it| &it.order)
    }

    /// Returns the serial of its first entry, if it has siblings.
    pub(super) fn first_serial(&mut self) -> Option<u64> {
        Some(self.place.as_mut()?.serial_of(self.ring.front()?))
    }

    /// Records that no sibling has an entry that precedes its first.
    pub(super) fn set_next(&mut self) {
        self.place.iter_mut().for_each(Place::set_next);
    }

    /// Returns the cause for which it is blocked.
    pub(super) fn hold(&self) -> (Handled, Option<u64>) {
        (self.signal.handled(), self.awaited_request)
    }

    /// Makes it wait behind a sibling, for the same cause.
    pub(super) fn share_hold(&mut self, (handled, request): (Handled, Option<u64>)) {
        self.awaited_request = request;
        self.block(handled);
    }

    /// Lets the entries that it has now pass the limits of their topic, which is about to be terminated.
    pub(super) fn make_last_call(&mut self) {
        self.last_call = self.next_sequence + self.backlog();
    }

    /// Returns whether such an entry is left. Those that wait for the termination itself, which is request
    /// `number`, were sent after it began.
    pub(super) fn has_last_entries(&self, number: Option<u64>) -> bool {
        let is_later =
            (self.awaited_request.zip(number)).is_some_and(|(awaited, own)| awaited >= own);
        self.next_sequence < self.last_call && !is_later
    }

    /// Estimates the memory of the producer that no budget counts.
    pub(super) fn memory_bytes(&self) -> usize {
        let slots = Some(self.ring.allocated()).filter(|&it| it <= UNCOUNTED_SLOTS_MAX);
        let slots = slots.unwrap_or(0);
        let buffers = slots.min(self.next_sequence as usize) * self.buffer_bytes;
        let receipts = self.signal.receipt_bytes.load(Ordering::Relaxed);
        let queue = slots * size_of::<(Publish, usize)>();
        FIXED_BYTES + queue + queue.min(OUTGROWN_BYTES_MAX) + buffers + receipts
    }

    /// Returns the number of entries waiting.
    pub(super) fn backlog(&self) -> u64 {
        self.ring.len() as u64
    }

    #[inline(always)]
    pub(super) fn has_entries(&self) -> bool {
        !self.ring.is_empty()
    }

    /// Returns when the next entry was published, in monotonic nanoseconds.
    pub(super) fn first_arrived_ns(&mut self) -> Option<u64> {
        self.ring.front().map(|publish| publish.arrived_ns)
    }

    /// Offers the next entry to `sink`, or refuses it if no more are accepted.
    #[inline(always)]
    pub(super) fn pop(
        &mut self,
        id: ProducerId,
        sink: &mut impl FnMut(ProducerId, &Entry<'_>) -> Handled,
    ) -> Popped {
        if let Some(place) = &mut self.place {
            let Some(first) = self.ring.front() else {
                return Popped::Empty;
            };
            if !place.is_next(first) && self.remaining != Some(0) {
                return Popped::Behind;
            }
        }
        // The common case has its own copy of `sink`, without code for optional attributes.
        if self.remaining.is_none() && !self.blocked {
            self.ring.prefetch(PREFETCH_AHEAD);
            let Some(publish) = self.ring.front() else {
                return Popped::Empty;
            };
            if publish.is_plain() {
                let appended = self.signal.appended.load(Ordering::Relaxed);
                let handled = sink(id, &publish.entry(self.next_sequence, appended));
                if handled == Handled::Taken {
                    let has_buffer = publish.body.release();
                    self.ring.pop();
                    if has_buffer {
                        self.prefetch_heap();
                    }
                    return self.count_accepted();
                }
                return self.pop_any(id, sink, Some(handled));
            }
        }
        self.pop_any(id, sink, None)
    }

    #[inline(never)]
    fn prefetch_heap(&mut self) {
        (self.ring).peek(PREFETCH_AHEAD / 2, |it| it.prefetch_heap(prefetch_for_read));
    }

    /// `held` is the broker's answer, if the entry has just been offered.
    #[inline(never)]
    fn pop_any(
        &mut self,
        id: ProducerId,
        sink: &mut impl FnMut(ProducerId, &Entry<'_>) -> Handled,
        mut held: Option<Handled>,
    ) -> Popped {
        self.ring
            .peek(PREFETCH_AHEAD / 2, |it| it.prefetch_heap(prefetch_for_read));
        let (sequence, refuse) = (self.next_sequence, self.remaining == Some(0));
        let Some(publish) = self.ring.front() else {
            return Popped::Empty;
        };
        self.pages.take_page(publish, sequence);
        self.buffer_bytes = publish.body.uncounted_bytes();
        if !refuse {
            self.awaited_request = publish.awaited_request(self.signal.home(), id.slot);
            if self.awaited_request.is_some() {
                // The handle reports no obstacle for this.
                return self.block(Handled::Taken);
            }
            publish.share_body();
            let appended = self.signal.appended.load(Ordering::Relaxed);
            let mut entry = publish.entry(sequence, appended);
            // An exemption replaces only a wait. A quota that refuses entries still does so.
            loop {
                if let Some(handled) = held {
                    let (requests, home) = (self.signal.requests.get(), self.signal.home());
                    let has_pass =
                        || requests.is_some_and(|it| it.poll_pass(entry.arrived_ns, home, id.slot));
                    let exemption = match sequence < self.last_call {
                        true => Exemption::Full,
                        false if has_pass() => Exemption::Cycle,
                        false => Exemption::None,
                    };
                    if exemption <= entry.exemption {
                        return self.block(handled);
                    }
                    entry.exemption = exemption;
                }
                match sink(id, &entry) {
                    Handled::Taken => break,
                    handled => held = Some(handled),
                }
            }
        }
        if mem::take(&mut self.blocked) {
            self.ticket = 0;
            self.signal.set_handled(Handled::Taken);
        }
        self.ring.pop_with(Publish::release);
        if refuse {
            self.pages.refuse_closed(sequence);
            self.next_sequence += 1;
            self.place.iter_mut().for_each(Place::count_taken);
            return Popped::LastEntry;
        }
        self.count_accepted()
    }

    #[cold]
    fn block(&mut self, handled: Handled) -> Popped {
        self.signal.set_handled(handled);
        // A send that waits for the ring to drain can use the room that there is.
        if !mem::replace(&mut self.blocked, true) {
            fence(Ordering::SeqCst);
            self.signal.space_freed();
        }
        Popped::Blocked
    }

    #[inline(always)]
    fn count_accepted(&mut self) -> Popped {
        self.next_sequence = self.next_sequence.wrapping_add(1);
        self.pending_receipts = self.pending_receipts.wrapping_add(1);
        if let Some(place) = &mut self.place {
            place.count_taken();
        }
        let Some(left) = &mut self.remaining else {
            return Popped::Entry;
        };
        *left -= 1;
        if *left > 0 {
            Popped::Entry
        } else {
            Popped::LastEntry
        }
    }

    #[inline(always)]
    pub(super) fn complete(&mut self, receipts: &Receipts) {
        let count = u64::from(receipts.count);
        self.pending_receipts = self.pending_receipts.saturating_sub(count);
        (self.pages).complete(receipts.first_sequence, receipts.count, receipts.outcome);
    }

    pub(super) fn pending_receipts(&self) -> u64 {
        self.pending_receipts
    }

    /// Returns true on the first call since [`ProducerPort::notify`].
    #[inline]
    pub(super) fn schedule_notify(&mut self) -> bool {
        !mem::replace(&mut self.notify_scheduled, true)
    }

    /// Wakes the waiters for ring space and for completed receipts.
    #[inline(always)]
    pub(super) fn notify(&mut self) {
        self.notify_scheduled = false;
        self.signal.space_freed();
        self.pages.wake_completed(&self.signal);
    }

    /// Accepts at most `entries` more. The limit can only shrink.
    pub(super) fn limit(&mut self, entries: u64) {
        self.remaining = Some(self.remaining.map_or(entries, |left| left.min(entries)));
    }

    pub(super) fn is_limited(&self) -> bool {
        self.remaining.is_some()
    }

    pub(super) fn is_drained(&self) -> bool {
        self.remaining == Some(0) && !self.blocked
    }

    /// Defers a close request behind the current backlog. Returns it if there is none.
    pub(super) fn defer_close(&mut self, mut item: Stamped) -> Option<Stamped> {
        self.limit(self.backlog());
        if self.is_drained() {
            return Some(item);
        }
        item.fenced = true;
        self.deferred_close = Some(item);
        None
    }

    pub(super) fn take_due_close(&mut self) -> Option<Stamped> {
        let is_due = self.is_drained();
        self.deferred_close.take_if(|_| is_due)
    }

    pub(super) fn close(&mut self) {
        self.closed = true;
    }

    pub(super) fn is_finished(&self) -> bool {
        self.closed && self.pending_receipts == 0
    }

    /// Refuses the waiting entries and returns their number. Bounded even if the handle keeps
    /// publishing.
    pub(super) fn refuse_queued(&mut self) -> u64 {
        self.limit(0);
        let Some(id) = self.id else { return 0 };
        let count = (0..=self.ring.capacity())
            .take_while(|_| self.pop(id, &mut |_, _| Handled::Taken) != Popped::Empty)
            .count();
        count as u64
    }
}

impl Drop for ProducerPort {
    /// Releases every waiter, even if the shard panicked.
    fn drop(&mut self) {
        let (ring, signal, pages) = (&mut self.ring, &self.signal, &mut self.pages);
        // `set` includes a fence, so a concurrent publish either sees `Closed` or is popped below.
        signal.set(ProducerState::Closed, None);
        for sequence in (self.next_sequence..).take(ring.capacity()) {
            let popped = ring.pop_with(|publish| {
                publish.release();
                pages.take_page(publish, sequence);
                pages.refuse_closed(sequence);
            });
            if popped.is_none() {
                break;
            }
        }
        pages.wake_all();
    }
}
