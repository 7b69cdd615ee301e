//! The client side of a producer's ring. No call blocks.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Wake, Waker};

use pelton_broker::storage::{IdHash, Position, SharedTail, Spooler};
use pelton_broker::{ProducerId, Request};
use pelton_rings::{SlotSender, Urgency, prefetch_for_write, slots};
use pelton_sys::Clock;

use super::send_order::{SendOrder, Sibling};
use super::slot_memory::SlotMemory;
use super::tail_sender::{SentSequences, TailSender};
use crate::port::memory::Borrower;
use crate::port::precedence::{Mark, RequestOrder};
use crate::port::{
    Outline, Ports, ProducerSignal, Publish, RECEIPTS_PER_PAGE, ReceiptPage, ReceiptState, Route,
    ShardHandle,
};

/// This many pushes take about as long as moving a cache line between cores.
const PREFETCH_AHEAD: usize = 8;

/// A buffer up to this size is part of the cost of a slot, and does not count against the budget.
const UNCOUNTED_BYTES_MAX: usize = 256;

/// The most entries, and the largest, that wait in a ring for the commit in flight. The shard has to
/// copy them before it can start the next commit, so more would delay that commit.
const DEFERRED_ENTRIES_MAX: usize = 64;
const DEFERRED_BYTES_MAX: usize = 1 << 10;

const RING_IS_FULL: &str = "pushed to a full producer ring";

/// A producer whose `OpenProducer` request has not been answered yet.
#[derive(Debug)]
pub struct UnattachedProducer {
    ring: SlotSender<Publish>,
    signal: Arc<ProducerSignal>,
}

impl UnattachedProducer {
    /// Creates a ring of at least `entries` slots. The [`Ports`] are sent with the request.
    #[must_use]
    pub fn new(entries: usize) -> (UnattachedProducer, Ports) {
        let (ring, receiver) = slots(entries.next_power_of_two().max(2));
        let signal = Arc::new(ProducerSignal::new());
        let ports = Ports::Producer {
            ring: receiver,
            signal: Arc::clone(&signal),
        };
        (UnattachedProducer { ring, signal }, ports)
    }

    /// Makes its entries keep their order with those of the other producers that have `order`.
    pub fn share_order(&self, order: Arc<SendOrder>) {
        self.signal.send_order.get_or_init(|| order);
    }

    /// Completes the handle with the id from the shard's reply.
    ///
    /// # Panics
    /// Panics if no shard has received the ports.
    pub fn attach<R: Route, P: ReceiptPages>(
        self,
        id: ProducerId,
        route: R,
    ) -> ProducerHandle<R, P> {
        let UnattachedProducer { ring, signal } = self;
        let queue = signal
            .wait_queue
            .get()
            .expect("the shard has opened the producer");
        ProducerHandle {
            memory: SlotMemory::new(Borrower::new(Arc::clone(queue))),
            sibling: signal.send_order.get().cloned().map(Sibling::new),
            ring,
            signal,
            id,
            route,
            pages: P::default(),
            sent: 0,
            tail: None,
            sent_ids: SentSequences::default(),
            order: None,
            followed: 0,
        }
    }
}

/// An attached producer.
///
/// The entries in its ring are numbered from 0 without gaps, and every [`RECEIPTS_PER_PAGE`]th one carries a new
/// receipt page. Dropping the handle does not detach the producer: send
/// [`ProducerHandle::close_request`].
#[derive(Debug)]
pub struct ProducerHandle<R = ShardHandle, P = ReceiptQueue> {
    ring: SlotSender<Publish>,
    signal: Arc<ProducerSignal>,
    id: ProducerId,
    route: R,
    pages: P,
    sent: u64,
    memory: SlotMemory,
    tail: Option<TailSender>,
    /// They are kept even without a tail, because a durable topic gets one later.
    sent_ids: SentSequences,
    order: Option<Arc<RequestOrder>>,
    /// The requests up to this number are answered, or an entry in the ring waits for them.
    followed: u64,
    sibling: Option<Sibling>,
}

impl<R: Route, P: ReceiptPages> ProducerHandle<R, P> {
    /// Returns the producer's state and wake-ups.
    #[inline]
    pub fn signal(&self) -> &Arc<ProducerSignal> {
        &self.signal
    }

    /// Returns the shard that takes this producer's requests.
    #[inline]
    pub fn shard(&self) -> &ShardHandle {
        self.route.shard(|| self.signal.home())
    }

    /// Returns the number of entries pushed.
    #[inline]
    pub fn sent(&self) -> u64 {
        self.sent
    }

    /// Returns the number of entries [appended](ProducerHandle::append).
    #[inline]
    pub fn appended(&self) -> u64 {
        self.tail.as_ref().map_or(0, TailSender::appended)
    }

    /// Makes each entry wait for the requests that `order` has counted before it is sent.
    pub fn follow_requests(&mut self, order: Arc<RequestOrder>) {
        self.signal.requests.get_or_init(|| Arc::clone(&order));
        self.order = Some(order);
    }

    /// Returns whether a request has been begun that the next entry may have to wait for.
    #[inline(always)]
    fn has_new_requests(&self) -> bool {
        (self.order.as_ref()).is_some_and(|it| it.begun() != self.followed)
    }

    /// Returns whether the topic deduplicates, or a request that the next entry follows may make it do so.
    #[inline(always)]
    pub fn may_deduplicate(&self) -> bool {
        let deduplicates = || self.signal.deduplicates.load(Ordering::Relaxed);
        let awaits_request = |it: &Arc<RequestOrder>| !it.is_answered(it.begun());
        // Such a request can be answered between the two looks.
        deduplicates() || self.order.as_ref().is_some_and(awaits_request) || deduplicates()
    }

    /// Returns the mark for the next entry, or `None` if all requests so far are answered.
    #[cold]
    fn unanswered_requests(&mut self) -> Option<Mark> {
        let order = self.order.as_ref()?;
        let number = order.begun();
        if order.is_answered(number) {
            self.followed = number;
            return None;
        }
        let order = Arc::clone(order);
        Some(Mark { order, number })
    }

    #[cold]
    #[inline(never)]
    fn mark_next_slot(&mut self) {
        if let Some(mark) = self.unanswered_requests() {
            self.followed = mark.number;
            self.next_slot().set_mark(mark);
        }
    }

    /// Lets the handle append to its topic's shared tail, if that has one, and returns the tail. The caller must
    /// not take an append for stored if it [has a watermark](SharedTail::has_watermark).
    pub fn use_tail(&mut self, producer_name: &str, clock: &Clock) -> Option<&Arc<SharedTail>> {
        let tail = self.signal.tail.get()?;
        self.tail = Some(TailSender::new(Arc::clone(tail), producer_name, clock));
        Some(tail)
    }

    /// Returns whether the topic has got a shared tail since [`ProducerHandle::use_tail`] was called.
    #[inline(always)]
    pub fn has_unused_tail(&self) -> bool {
        self.tail.is_none() && self.signal.tail.get().is_some()
    }

    /// See [`Appender::take_lacks_block`](pelton_broker::storage::Appender::take_lacks_block).
    pub fn take_lacks_block(&mut self) -> bool {
        (self.tail.as_mut()).is_some_and(|it| it.appender().take_lacks_block())
    }

    /// Returns whether the shared tail takes entries, once the ring is empty.
    #[inline(always)]
    pub fn is_tail_open(&self) -> bool {
        self.tail.as_ref().is_some_and(TailSender::is_open)
    }

    /// Returns whether the shared tail takes this producer's entries with sequence ids.
    pub fn does_tail_take_sequences(&self) -> bool {
        (self.tail.as_ref()).is_some_and(|it| it.takes_sequences(&self.signal))
    }

    /// Returns the shared tail, if the handle uses one.
    #[inline(always)]
    pub fn shared_tail(&self) -> Option<&SharedTail> {
        self.tail.as_ref().map(TailSender::shared)
    }

    /// See [`Appender::prefetch_mark`](pelton_broker::storage::Appender::prefetch_mark).
    #[inline(always)]
    pub fn prefetch_mark(&mut self, id: IdHash) {
        if let Some(tail) = &mut self.tail {
            tail.appender().prefetch_mark(id);
        }
    }

    /// Returns whether [`ProducerHandle::append`] may be called now.
    #[inline(always)]
    pub fn can_append(&mut self) -> bool {
        let Some(tail) = &mut self.tail else {
            return false;
        };
        if !tail.is_all_drained {
            if !tail.is_ring_drained {
                tail.is_ring_drained = tail.is_open() && self.ring.free() == self.ring.capacity();
                if !tail.is_ring_drained {
                    return false;
                }
            }
            match &self.sibling {
                None => tail.is_all_drained = true,
                Some(it) if it.order.is_drained() => {}
                Some(_) => return false,
            }
        }
        (!self.has_new_requests() || self.unanswered_requests().is_none()) && self.signal.is_open()
    }

    /// Appends an entry, whose body `fill` writes, and returns its position. It gets no receipt.
    /// Returns `None` if it has to be pushed instead.
    #[inline(always)]
    pub fn append(
        &mut self,
        outline: &Outline,
        clock: &Clock,
        fill: impl Fn(&mut [u8]),
    ) -> Option<Position> {
        let position = self.append_quietly(outline, clock.now_ns(), clock, fill);
        self.wake_readers();
        position
    }

    /// Like [`ProducerHandle::append`], with a time that was read earlier.
    /// [`ProducerHandle::wake_readers`] must follow, whatever the result.
    #[inline(always)]
    pub fn append_quietly(
        &mut self,
        outline: &Outline,
        now_ns: u64,
        clock: &Clock,
        fill: impl Fn(&mut [u8]),
    ) -> Option<Position> {
        (self.tail.as_mut()?).append(
            outline,
            (self.sent, &self.signal, &mut self.sent_ids),
            now_ns,
            clock,
            fill,
        )
    }

    /// Appends an entry of one message for each of the `payloads`, until the tail takes no more. `fill` writes a
    /// body that has its payload at `payload_offset`. Returns their number and the position of the last.
    #[inline(always)]
    pub fn append_run(
        &mut self,
        (payloads, payload_offset): (&[&[u8]], usize),
        clock: &Clock,
        fill: impl Fn(&[u8], &mut [u8]),
    ) -> (usize, Option<Position>) {
        let Some(tail) = &mut self.tail else {
            return (0, None);
        };
        let appended = tail.append_run((payloads, payload_offset), self.sent, clock, fill);
        self.wake_readers();
        appended
    }

    /// Like [`ProducerHandle::append`], for the body in the [next slot](ProducerHandle::next_slot).
    pub fn append_next_slot(&mut self, outline: &Outline, clock: &Clock) -> Option<Position> {
        let body = self.ring.next_free().expect(RING_IS_FULL).body.as_slice();
        let fill = |to: &mut [u8]| to.copy_from_slice(body);
        let position = (self.tail.as_mut()?).append(
            outline,
            (self.sent, &self.signal, &mut self.sent_ids),
            clock.now_ns(),
            clock,
            fill,
        );
        self.wake_readers();
        position
    }

    /// Returns the Unix millisecond at the monotonic time `now_ns`, which is now. On a topic with a
    /// shared tail that is the publish time of an append, and rarely needs a read of the wall clock.
    #[inline(always)]
    pub fn wall_ms(&mut self, now_ns: u64, clock: &Clock) -> u64 {
        match &mut self.tail {
            Some(tail) => tail.wall_ms(now_ns, clock),
            None => clock.wall_ms(),
        }
    }

    /// Records the highest sequence id of an entry that is pushed. No entry with that id or a lower
    /// one is appended afterwards, unless the topic ignores ids.
    #[inline]
    pub fn note_id(&mut self, id: u64) {
        self.sent_ids.add(id);
    }

    /// Wakes the consumers and the shard, if they wait for the appended entries.
    #[inline(always)]
    pub fn wake_readers(&mut self) {
        if self.tail.as_mut().is_some_and(TailSender::wake) {
            self.shard().appended(self.id.slot);
        }
    }

    /// Holds back the wake-ups of the next append, until [`ProducerHandle::write_held`] is called.
    #[inline]
    pub fn hold_wake(&mut self) {
        if let Some(tail) = &mut self.tail {
            tail.appender().hold_wake(true);
        }
    }

    /// Ends [`ProducerHandle::hold_wake`]. If the append has succeeded, `own` can have the spooler of its ledger, and the
    /// consecutive entries of this handle that end with it. It then writes those if it can, which blocks.
    #[inline]
    pub fn write_held(&mut self, own: Option<(&Spooler, Range<u64>)>) {
        let Some(appender) = self.tail.as_mut().map(TailSender::appender) else {
            return;
        };
        let notify = || {
            self.route
                .shard(|| self.signal.home())
                .appended(self.id.slot)
        };
        let mut needs_notice = false;
        if let Some((spooler, own)) = own.filter(|(it, own)| it.may_write(own.clone())) {
            if spooler.undertake_appended(own.clone(), appender) {
                notify();
            }
            needs_notice = spooler.write(own.end, appender.tail(), Some(appender));
        }
        appender.hold_wake(false);
        if appender.wake() || needs_notice {
            notify();
        }
    }

    /// Returns the number of entries that the shard has not taken from the ring.
    pub fn queued(&mut self) -> usize {
        self.ring.capacity() - self.ring.free()
    }

    /// Returns whether a wait for the ring to drain is over. It covers the rings of siblings too, because
    /// their entries also keep this handle from the shared tail. The shard wakes it as for space.
    pub fn poll_drained(&mut self) -> bool {
        let mut is_empty = || self.ring.free() == self.ring.capacity();
        match &mut self.sibling {
            Some(sibling) => sibling.poll_drained(is_empty),
            None => is_empty(),
        }
    }

    /// Returns the receipt pages.
    #[inline]
    pub fn pages(&mut self) -> &mut P {
        &mut self.pages
    }

    /// Returns `true` if the shard has dropped its end of the ring.
    #[inline]
    pub fn is_closed(&self) -> bool {
        self.ring.is_closed()
    }

    /// Returns `true` if the next push will succeed. While the memory budget is used up, the ring takes only what
    /// fits in the buffer that it has.
    #[inline]
    pub fn has_room(&mut self) -> bool {
        (self.ring).has_room_if(|old, new| self.memory.admit_growth(old, new))
    }

    /// Returns the number of entries that the ring holds when it is full.
    pub fn capacity(&self) -> usize {
        self.ring.capacity()
    }

    /// Returns the number of pushes that will succeed. Unlike [`ProducerHandle::has_room`], they do not ask the
    /// budget before the ring grows.
    pub fn free_slots(&mut self) -> usize {
        self.ring.free()
    }

    /// Like [`ProducerHandle::has_room`], but registers `waker` if the ring is full.
    #[inline]
    pub fn poll_room(&mut self, waker: &Waker) -> bool {
        self.has_room() || {
            self.signal.wait_for_space(waker);
            self.has_room()
        }
    }

    /// Gives the next slot a buffer for `bytes`. Returns `false`, and registers `waker`, if the
    /// memory budget has no room.
    ///
    /// # Panics
    /// May panic if the ring is full.
    #[inline(always)]
    pub fn reserve(&mut self, bytes: usize, waker: Option<&Waker>) -> bool {
        self.reserve_with(bytes, false, waker)
    }

    /// Like [`ProducerHandle::reserve`], for bytes that the budget has already admitted.
    #[inline(always)]
    pub fn reserve_admitted(&mut self, bytes: usize) {
        self.reserve_with(bytes, true, None);
    }

    #[inline(always)]
    fn reserve_with(&mut self, bytes: usize, is_admitted: bool, waker: Option<&Waker>) -> bool {
        bytes <= UNCOUNTED_BYTES_MAX || {
            let slot = self.ring.next_free().expect(RING_IS_FULL);
            slot.body.capacity() >= bytes || self.memory.reserve(slot, bytes, is_admitted, waker)
        }
    }

    /// Returns whether the budget has room for another entry like the last, or else registers
    /// `waker`. After `true`, the next [`ProducerHandle::reserve`] succeeds.
    pub fn poll_memory(&mut self, waker: Option<&Waker>) -> bool {
        self.memory.poll_ready(waker)
    }

    /// Returns whether an entry has reserved memory since [`ProducerHandle::poll_memory`] succeeded.
    #[inline(always)]
    pub fn has_reserved(&self) -> bool {
        self.memory.has_reserved()
    }

    /// Returns the source of reservations for entries that are not in the ring yet.
    pub fn borrower(&mut self) -> &mut Borrower {
        self.memory.borrower()
    }

    /// Prefetches an upcoming slot. Useful when the shard runs on another core.
    #[inline(always)]
    pub fn prefetch(&self) {
        self.ring.prefetch(PREFETCH_AHEAD);
    }

    /// Like [`ProducerHandle::prefetch`], for attributes and a body that is not inline.
    #[inline]
    pub fn prefetch_buffer(&mut self) {
        self.ring.peek_free(PREFETCH_AHEAD / 2, |slot| {
            slot.prefetch_heap(prefetch_for_write)
        });
    }

    /// Returns the slot of the next push, so that it can be filled in advance.
    ///
    /// # Panics
    /// Panics if the ring is full.
    #[inline(always)]
    pub fn next_slot(&mut self) -> &mut Publish {
        self.ring.next_free().expect(RING_IS_FULL)
    }

    /// Pushes an entry. Call [`ProducerHandle::notify`] after one or more pushes.
    ///
    /// `fill` receives a used slot without extras, and sets `body`, `messages` and `key_hash`.
    ///
    /// # Panics
    /// Panics if the ring is full.
    #[inline(always)]
    pub fn push(&mut self, arrived_ns: u64, fill: impl FnOnce(&mut Publish)) {
        if let Some(tail) = self.tail.as_mut().filter(|it| it.is_ring_drained) {
            tail.use_ring();
            (self.signal.appended).store(tail.appended(), Ordering::Relaxed);
        }
        if self.has_new_requests() {
            self.mark_next_slot();
        }
        let sequence = self.sent;
        let pushed = self.ring.stage_with(
            #[inline(always)]
            |slot| {
                slot.clear_extras();
                slot.arrived_ns = arrived_ns;
                fill(slot);
                if sequence.is_multiple_of(RECEIPTS_PER_PAGE as u64) {
                    slot.set_page(self.pages.start_page(&self.signal, sequence));
                }
                // Last, because the siblings cannot append until this entry has been taken.
                if let Some(serial) = self.sibling.as_mut().and_then(Sibling::issue) {
                    slot.set_serial(serial);
                }
            },
        );
        assert!(pushed.is_ok(), "{RING_IS_FULL}");
        self.sent = sequence.wrapping_add(1);
    }

    /// Lets the shard see the entries pushed so far, without waking it.
    #[inline(always)]
    pub fn publish(&mut self) {
        self.ring.publish();
    }

    /// Publishes the entries pushed so far, and notifies the shard.
    #[inline(always)]
    pub fn notify(&mut self) {
        self.publish();
        self.shard().published(self.id.slot);
    }

    /// Like [`ProducerHandle::notify`], after one push of `bytes` to a `Synced` topic.
    ///
    /// While a commit is in flight, the entry can only wait for the next. So a shard that sleeps until
    /// then is woken just often enough to keep the ring from filling.
    #[inline]
    pub fn notify_synced(&mut self, bytes: usize) {
        self.publish();
        // Both are powers of two.
        let interval = DEFERRED_ENTRIES_MAX.min(self.ring.capacity() / 2) as u64;
        let urgency = match bytes <= DEFERRED_BYTES_MAX && self.sent & (interval - 1) != 0 {
            true => Urgency::Deferrable,
            false => Urgency::Immediate,
        };
        self.shard().shared.published_with(urgency, self.id.slot);
    }

    /// Returns a waker that gives the producer's shard a turn, wherever that is then. Unlike with
    /// [`ShardHandle::wake`], a shard that is just about to park does not miss it.
    pub fn shard_waker(&self) -> Waker
    where
        R: Clone + Send + Sync + 'static,
    {
        struct Notify<R>(R, Arc<ProducerSignal>, u32);
        impl<R: Route> Wake for Notify<R> {
            fn wake(self: Arc<Self>) {
                self.wake_by_ref();
            }

            fn wake_by_ref(self: &Arc<Self>) {
                // Not the bit of a publish, which stays set while the shard polls the ring.
                self.0.shard(|| self.1.home()).appended(self.2);
            }
        }
        let notify = Notify(self.route.clone(), Arc::clone(&self.signal), self.id.slot);
        Waker::from(Arc::new(notify))
    }

    /// Returns the request that detaches this producer.
    pub fn close_request(&self) -> Request {
        Request::CloseProducer { producer: self.id }
    }
}

/// Owns a producer's receipt pages, and decides when one can be reused.
pub trait ReceiptPages: Default {
    /// Returns an empty page for the sequences from `first` on. See [`ReceiptPage::recycle`].
    fn start_page(&mut self, producer: &Arc<ProducerSignal>, first: u64) -> Arc<ReceiptPage>;
}

/// Receipt pages for a client that reads every receipt once, in publish order.
#[derive(Debug, Default)]
pub struct ReceiptQueue {
    /// The front page holds the oldest unread receipt, at `index`.
    pages: VecDeque<Arc<ReceiptPage>>,
    index: u8,
    spare: Option<Arc<ReceiptPage>>,
}

impl ReceiptPages for ReceiptQueue {
    fn start_page(&mut self, producer: &Arc<ProducerSignal>, first: u64) -> Arc<ReceiptPage> {
        let page = ReceiptPage::recycle(self.spare.take(), producer, first);
        self.pages.push_back(Arc::clone(&page));
        page
    }
}

impl ReceiptQueue {
    /// Removes the oldest unread receipt, unless it is pending. Call this only while one is
    /// outstanding.
    #[inline]
    pub fn pop(&mut self) -> Option<ReceiptState> {
        let state = self.pages.front()?.get(self.index);
        if matches!(state, ReceiptState::Pending) {
            return None;
        }
        self.index += 1;
        if usize::from(self.index) == RECEIPTS_PER_PAGE {
            self.index = 0;
            self.spare = self.pages.pop_front();
        }
        Some(state)
    }
}

#[cfg(test)]
mod tests {
    use pelton_broker::Outcome;

    use super::*;

    #[test]
    fn receipts_are_popped_in_order_and_a_read_page_is_reused() {
        let (signal, mut queue) = (Arc::new(ProducerSignal::new()), ReceiptQueue::default());
        let page = queue.start_page(&signal, 0);
        page.complete(1, RECEIPTS_PER_PAGE - 1, Outcome::Unstored);
        assert_eq!(queue.pop(), None);
        page.complete(0, 1, Outcome::Unknown);
        assert_eq!(queue.pop(), Some(ReceiptState::Unknown));
        assert_eq!(
            std::iter::from_fn(|| queue.pop()).count(),
            RECEIPTS_PER_PAGE - 1
        );
        let address = Arc::as_ptr(&page);
        drop(page);
        let first = RECEIPTS_PER_PAGE as u64;
        let next = queue.start_page(&signal, first);
        assert_eq!((Arc::as_ptr(&next), next.first_sequence), (address, first));
        assert_eq!(queue.pop(), None);
    }
}
