//! The shard's side of one producer.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use pelton_broker::{Handled, Outcome, ProducerId, Publish as Entry, Receipts};
use pelton_rings::SlotReceiver;

use crate::endpoint::receipts::ReceiptPages;
use crate::port::{ForwardReply, Forwarded, ProducerSignal, ProducerState, Publish, Stamped};

/// This many publishes take about as long as moving a cache line between cores.
const PREFETCH_AHEAD: usize = 4;

/// The result of offering a producer's next entry to the broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Popped {
    /// An entry was accepted.
    Entry,
    /// An entry was accepted or refused, and no more will be accepted.
    LastEntry,
    Empty,
    /// The broker has no room. The entry stays first in line.
    Blocked,
}

/// A producer's queue of entries and its pending receipts. Entries are offered in order.
#[derive(Debug)]
pub(crate) struct ProducerPort {
    /// Set once the broker has attached the producer.
    id: Option<ProducerId>,
    source: Source,
    durable: bool,
    /// True while queued in the inbox.
    active: bool,
    /// True while the broker has no room for the first entry.
    blocked: bool,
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
}

#[derive(Debug)]
enum Source {
    /// A producer handle.
    Ring {
        ring: SlotReceiver<Publish>,
        signal: Arc<ProducerSignal>,
        pages: ReceiptPages,
    },
    /// Handlers on any shard. `replies` has one element per popped entry without a receipt.
    Forward {
        queue: VecDeque<Forwarded>,
        replies: VecDeque<ForwardReply>,
    },
}

impl ProducerPort {
    pub(super) fn ring(
        ring: SlotReceiver<Publish>,
        signal: Arc<ProducerSignal>,
        durable: bool,
    ) -> ProducerPort {
        let pages = ReceiptPages::default();
        ProducerPort::new(
            Source::Ring {
                ring,
                signal,
                pages,
            },
            durable,
        )
    }

    pub(super) fn forward(durable: bool) -> ProducerPort {
        let source = Source::Forward {
            queue: VecDeque::new(),
            replies: VecDeque::new(),
        };
        ProducerPort::new(source, durable)
    }

    fn new(source: Source, durable: bool) -> ProducerPort {
        ProducerPort {
            id: None,
            source,
            durable,
            active: false,
            blocked: false,
            next_sequence: 0,
            notify_scheduled: false,
            pending_receipts: 0,
            remaining: None,
            deferred_close: None,
            closed: false,
        }
    }

    pub(super) fn attach(&mut self, id: ProducerId) {
        self.id = Some(id);
    }

    pub(super) fn id(&self) -> Option<ProducerId> {
        self.id
    }

    /// Returns the state shared with the handle. A forwarding producer has none.
    pub(super) fn signal(&self) -> Option<&ProducerSignal> {
        match &self.source {
            Source::Ring { signal, .. } => Some(signal),
            Source::Forward { .. } => None,
        }
    }

    pub(super) fn set_state(&self, state: ProducerState) {
        if let Some(signal) = self.signal() {
            signal.set(state, None);
        }
    }

    /// Reports the state of the log to the handle if its topic is durable.
    pub(super) fn set_log_state(&self, (state, reason): &(ProducerState, Option<String>)) {
        if self.durable
            && let Some(signal) = self.signal()
        {
            signal.set(*state, reason.as_deref());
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

    /// Returns the number of entries waiting.
    pub(super) fn backlog(&self) -> u64 {
        let queued = match &self.source {
            Source::Ring { ring, .. } => ring.len(),
            Source::Forward { queue, .. } => queue.len(),
        };
        queued as u64
    }

    #[inline(always)]
    pub(super) fn has_entries(&self) -> bool {
        match &self.source {
            Source::Ring { ring, .. } => !ring.is_empty(),
            Source::Forward { queue, .. } => !queue.is_empty(),
        }
    }

    /// Returns when the next entry was published, in monotonic nanoseconds.
    pub(super) fn first_arrived_ns(&mut self) -> Option<u64> {
        match &mut self.source {
            Source::Ring { ring, .. } => ring.front().map(|publish| publish.arrived_ns),
            Source::Forward { queue, .. } => queue.front().map(|forwarded| forwarded.arrived_ns),
        }
    }

    pub(super) fn enqueue(&mut self, entry: Forwarded) -> Result<(), ForwardReply> {
        match &mut self.source {
            Source::Forward { queue, .. } if !self.closed => {
                queue.push_back(entry);
                Ok(())
            }
            _ => Err(entry.into_reply()),
        }
    }

    /// Offers the next entry to `sink`, or refuses it if no more are accepted.
    #[inline(always)]
    pub(super) fn pop(
        &mut self,
        id: ProducerId,
        sink: &mut impl FnMut(ProducerId, &Entry<'_>) -> Handled,
        refused: &mut Vec<ForwardReply>,
    ) -> Popped {
        // The common case has its own copy of `sink`, without code for optional attributes.
        if let (Source::Ring { ring, signal, .. }, None) = (&mut self.source, self.remaining) {
            ring.prefetch(PREFETCH_AHEAD);
            let Some(publish) = ring.front() else {
                return Popped::Empty;
            };
            if publish.is_plain() {
                let appended = signal.appended.load(Ordering::Relaxed);
                let entry = publish.entry(self.next_sequence, appended);
                self.blocked = sink(id, &entry) == Handled::Held;
                if self.blocked {
                    return Popped::Blocked;
                }
                publish.body.release();
                ring.pop();
                return self.count_accepted();
            }
        }
        self.pop_any(id, sink, refused)
    }

    #[inline(never)]
    fn pop_any(
        &mut self,
        id: ProducerId,
        sink: &mut impl FnMut(ProducerId, &Entry<'_>) -> Handled,
        refused: &mut Vec<ForwardReply>,
    ) -> Popped {
        let (sequence, refuse) = (self.next_sequence, self.remaining == Some(0));
        let entry = match &mut self.source {
            Source::Ring {
                ring,
                pages,
                signal,
            } => ring.front().map(|publish| {
                pages.take_page(publish, sequence);
                publish.entry(sequence, signal.appended.load(Ordering::Relaxed))
            }),
            Source::Forward { queue, .. } => queue.front().map(|forwarded| Entry {
                body: &forwarded.body,
                messages: forwarded.messages,
                key_hash: forwarded.key_hash,
                sequence,
                arrived_ns: forwarded.arrived_ns,
                ..Entry::default()
            }),
        };
        let Some(entry) = entry else {
            return Popped::Empty;
        };
        if !refuse && sink(id, &entry) == Handled::Held {
            return self.block();
        }
        self.blocked = false;
        match &mut self.source {
            Source::Ring { ring, pages, .. } => {
                ring.pop_with(|publish| publish.body.release());
                if refuse {
                    pages.refuse_closed(sequence);
                }
            }
            Source::Forward { queue, replies } => {
                let reply = queue.pop_front().map(Forwarded::into_reply);
                match refuse {
                    true => refused.extend(reply),
                    false => replies.extend(reply),
                }
            }
        }
        if refuse {
            self.next_sequence += 1;
            return Popped::LastEntry;
        }
        self.count_accepted()
    }

    #[cold]
    fn block(&mut self) -> Popped {
        // A send that waits for the ring to drain can use the room that there is.
        if !mem::replace(&mut self.blocked, true)
            && let Source::Ring { signal, .. } = &self.source
        {
            signal.space_freed();
        }
        Popped::Blocked
    }

    #[inline(always)]
    fn count_accepted(&mut self) -> Popped {
        self.next_sequence = self.next_sequence.wrapping_add(1);
        self.pending_receipts = self.pending_receipts.wrapping_add(1);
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

    /// Completes receipts. Those of forwarded entries are passed to `send`.
    #[inline(always)]
    pub(super) fn complete(&mut self, receipts: &Receipts, mut send: impl FnMut(ForwardReply)) {
        let count = u64::from(receipts.count);
        self.pending_receipts = self.pending_receipts.saturating_sub(count);
        match &mut self.source {
            Source::Ring { pages, .. } => {
                pages.complete(receipts.first_sequence, receipts.count, receipts.outcome)
            }
            Source::Forward { replies, .. } => {
                let stored = matches!(
                    receipts.outcome,
                    Outcome::Stored(_) | Outcome::Unstored | Outcome::Duplicate
                );
                for reply in replies.drain(..replies.len().min(count as usize)) {
                    send(ForwardReply { stored, ..reply });
                }
            }
        }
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
        if let Source::Ring { signal, pages, .. } = &mut self.source {
            signal.space_freed();
            pages.wake_completed(signal);
        }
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

    /// Marks the producer closed and refuses the forwards queued after its close request.
    pub(super) fn close(&mut self, refused: &mut Vec<ForwardReply>) {
        self.closed = true;
        if let Source::Forward { queue, .. } = &mut self.source {
            refused.extend(queue.drain(..).map(Forwarded::into_reply));
        }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.closed && self.pending_receipts == 0
    }

    /// Refuses the waiting entries and returns their number. Bounded even if the handle keeps
    /// publishing.
    pub(super) fn refuse_queued(&mut self, refused: &mut Vec<ForwardReply>) -> u64 {
        self.limit(0);
        let Some(id) = self.id else { return 0 };
        let capacity = match &self.source {
            Source::Ring { ring, .. } => ring.capacity(),
            Source::Forward { queue, .. } => queue.len(),
        };
        let count = (0..=capacity)
            .take_while(|_| self.pop(id, &mut |_, _| Handled::Taken, refused) != Popped::Empty)
            .count();
        count as u64
    }

    /// Like [`ProducerPort::refuse_queued`], and also gives up the receipts of forwarded entries.
    pub(super) fn refuse_remaining(&mut self, refused: &mut Vec<ForwardReply>) -> u64 {
        let count = self.refuse_queued(refused);
        // These may have been stored, but without a receipt their source must be redelivered.
        if let Source::Forward { replies, .. } = &mut self.source {
            refused.extend(replies.drain(..));
        }
        count
    }
}

impl Drop for ProducerPort {
    /// Releases every waiter, even if the shard panicked.
    fn drop(&mut self) {
        let Source::Ring {
            ring,
            signal,
            pages,
        } = &mut self.source
        else {
            return;
        };
        // `set` includes a fence, so a concurrent publish either sees `Closed` or is popped below.
        signal.set(ProducerState::Closed, None);
        for sequence in (self.next_sequence..).take(ring.capacity()) {
            let popped = ring.pop_with(|publish| {
                publish.body.release();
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
