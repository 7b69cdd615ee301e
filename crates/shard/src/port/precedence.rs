//! Keeps the library's sends from overtaking the requests that were begun before them.
//!
//! The lanes cannot do that. A request may wait behind other requests, acks, a metadata write or a
//! move of its topic, and entries are taken meanwhile. A shared tail bypasses the lanes altogether.
//!
//! So each topic numbers the requests that decide what becomes of later entries, such as a subscribe
//! or a seek. A producer that sees a new number uses its ring, and marks its next entry with that
//! number. The shard leaves the entry in the ring until the requests up to that number are answered.
//! Later requests and those of other topics do not delay it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard, OnceLock, PoisonError, Weak};

use pelton_broker::{EarlierRequests, TopicId};
use pelton_ordered::OrderedMap;

use super::ShardHandle;

/// The value of [`RequestOrder::waiter`] while no entry waits.
const NO_WAITER: u64 = u64::MAX;

/// The [`RequestOrder`] of each topic of an engine that has a producer or a request in flight.
#[derive(Debug)]
pub struct Precedences {
    shards: Arc<[ShardHandle]>,
    #[expect(
        clippy::disallowed_types,
        reason = "held for one lookup when a request is begun or a producer is opened"
    )]
    table: std::sync::Mutex<Table>,
}

#[derive(Debug, Default)]
struct Table {
    topics: OrderedMap<TopicId, Row>,
    /// The number of rows at which the unused ones are removed.
    prune_at: usize,
}

#[derive(Debug, Default)]
struct Row {
    order: Weak<RequestOrder>,
    last: Weak<Link>,
}

impl Precedences {
    pub(crate) fn new(shards: Arc<[ShardHandle]>) -> Precedences {
        let table = Default::default();
        Precedences { shards, table }
    }

    /// Returns the order that a producer of `topic` must follow.
    pub fn order_of(&self, topic: TopicId) -> Arc<RequestOrder> {
        self.lock().row(topic).order(&self.shards)
    }

    /// Makes later sends to `topic` wait until the result is dropped.
    pub fn begin(&self, topic: TopicId) -> Precedence {
        let link = self.lock().row(topic).link(&self.shards);
        Precedence {
            links: Box::new([link]),
        }
    }

    /// Like [`Precedences::begin`], for every topic.
    pub fn begin_all(&self) -> Precedence {
        let mut table = self.lock();
        let links = table.topics.values_mut().map(|it| it.link(&self.shards));
        Precedence {
            links: links.collect(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Table {
    fn row(&mut self, topic: TopicId) -> &mut Row {
        if self.topics.len() >= self.prune_at {
            self.topics.retain(|_, it| it.order.strong_count() > 0);
            self.prune_at = 2 * self.topics.len() + 8;
        }
        self.topics.entry(topic).or_default()
    }
}

impl Row {
    fn order(&mut self, shards: &Arc<[ShardHandle]>) -> Arc<RequestOrder> {
        self.order.upgrade().unwrap_or_else(|| {
            let order = Arc::new(RequestOrder {
                begun: AtomicU64::new(0),
                answered: AtomicU64::new(0),
                waiter: AtomicU64::new(NO_WAITER),
                passes: AtomicU64::new(0),
                passed_before_ns: AtomicU64::new(0),
                shards: Arc::clone(shards),
            });
            self.order = Arc::downgrade(&order);
            order
        })
    }

    /// Numbers a request, and links it to the previous one.
    fn link(&mut self, shards: &Arc<[ShardHandle]>) -> Arc<Link> {
        let order = self.order(shards);
        let link = Arc::new(Link {
            number: order.begun.fetch_add(1, Ordering::Relaxed) + 1,
            order,
            next: OnceLock::new(),
        });
        if let Some(last) = self.last.upgrade() {
            last.next.get_or_init(|| Arc::clone(&link));
        }
        self.last = Arc::downgrade(&link);
        link
    }
}

/// Counts the requests of one topic that later sends must not overtake.
#[derive(Debug)]
// Every send reads it, so it has a cache line to itself. Its own fields change only with a request.
#[repr(align(64))]
pub struct RequestOrder {
    /// The number of the last request.
    begun: AtomicU64,
    /// The requests up to this number have been answered or dropped.
    answered: AtomicU64,
    /// The shard and the slot of a producer whose entry waits. One is enough, because a topic's
    /// producers are on one shard, and a turn retries all of them.
    waiter: AtomicU64,
    /// The number of [`QuotaPass`]es, and when the last one was dropped.
    passes: AtomicU64,
    passed_before_ns: AtomicU64,
    shards: Arc<[ShardHandle]>,
}

impl RequestOrder {
    /// Relaxed is enough: a send that happens after the beginning of a request cannot read an older
    /// value.
    #[inline(always)]
    pub(super) fn begun(&self) -> u64 {
        self.begun.load(Ordering::Relaxed)
    }

    /// After `true`, a shared tail that one of those requests has closed is seen as closed.
    pub(super) fn is_answered(&self, number: u64) -> bool {
        self.answered.load(Ordering::SeqCst) >= number
    }

    /// Returns the requests so far for an atomic write to wait for, or `None` if all are answered.
    pub fn unanswered(self: &Arc<Self>) -> Option<Box<dyn EarlierRequests>> {
        let number = self.begun();
        if self.is_answered(number) {
            return None;
        }
        let order = Arc::clone(self);
        Some(Box::new(Mark { order, number }))
    }

    /// Makes the topic take the entries that it holds, and those that are sent until the result is dropped,
    /// as it takes the follow-ups of jobs.
    pub fn pass_quota(self: &Arc<Self>) -> QuotaPass {
        self.passes.fetch_add(1, Ordering::SeqCst);
        self.wake_waiter();
        QuotaPass(Arc::clone(self))
    }

    /// Returns whether a [`QuotaPass`] covers an entry. If not, `shard` gets a turn once one does.
    pub(crate) fn poll_pass(&self, arrived_ns: u64, shard: u32, slot: u32) -> bool {
        self.set_waiter(shard, slot);
        self.passes.load(Ordering::SeqCst) > 0
            || arrived_ns < self.passed_before_ns.load(Ordering::SeqCst)
    }

    fn set_waiter(&self, shard: u32, slot: u32) {
        let waiter = u64::from(shard) << 32 | u64::from(slot);
        // A held entry is offered in every turn, and each store would take the line from the senders.
        if self.waiter.load(Ordering::SeqCst) != waiter {
            self.waiter.store(waiter, Ordering::SeqCst);
        }
    }

    fn record_answered(&self, number: u64) {
        self.answered.fetch_max(number, Ordering::SeqCst);
        self.wake_waiter();
    }

    fn wake_waiter(&self) {
        let waiter = self.waiter.swap(NO_WAITER, Ordering::SeqCst);
        if waiter != NO_WAITER {
            // The request may have ended on another thread. This bit gives the shard a turn.
            self.shards[(waiter >> 32) as usize].appended(waiter as u32);
        }
    }
}

/// See [`RequestOrder::pass_quota`].
#[derive(Debug)]
pub struct QuotaPass(Arc<RequestOrder>);

impl Drop for QuotaPass {
    fn drop(&mut self) {
        // The entries that were sent meanwhile may still be in their rings.
        let end_ns = self.0.shards[0].now_ns() + 1;
        self.0.passed_before_ns.fetch_max(end_ns, Ordering::SeqCst);
        self.0.passes.fetch_sub(1, Ordering::SeqCst);
    }
}

/// The requests that an entry in a ring waits for.
#[derive(Debug)]
pub(super) struct Mark {
    pub(super) order: Arc<RequestOrder>,
    pub(super) number: u64,
}

impl Mark {
    /// Returns whether the requests are answered. If not, `shard` gets a turn once they may be.
    pub(super) fn poll(&self, shard: u32, slot: u32) -> bool {
        let is_answered = || self.order.is_answered(self.number);
        is_answered() || {
            self.order.set_waiter(shard, slot);
            is_answered()
        }
    }
}

impl EarlierRequests for Mark {
    fn poll(&self, shard: u32, slot: u32) -> bool {
        Mark::poll(self, shard, slot)
    }
}

/// A request's place before later sends. They wait until it is dropped.
#[derive(Debug, Default)]
pub struct Precedence {
    links: Box<[Arc<Link>]>,
}

impl Precedence {
    /// Returns the number of a request that addresses one topic.
    pub(super) fn number(&self) -> Option<u64> {
        self.links.first().map(|it| it.number)
    }
}

/// Requests are answered in any order. Each link keeps the next one alive, so a link is dropped only
/// when its own request and all earlier ones are answered.
#[derive(Debug)]
struct Link {
    order: Arc<RequestOrder>,
    number: u64,
    next: OnceLock<Arc<Link>>,
}

impl Drop for Link {
    fn drop(&mut self) {
        self.order.record_answered(self.number);
        // A loop, because dropping a long chain recursively would overflow the stack.
        let mut next = self.next.take();
        while let Some(mut link) = next.and_then(Arc::into_inner) {
            next = link.next.take();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_is_answered_only_with_all_earlier_ones_of_its_topic() {
        let (all, topic) = (Precedences::new(Arc::default()), TopicId(1));
        let order = all.order_of(topic);
        let (_other, first) = (all.begin(TopicId(2)), all.begin(topic));
        (0..100_000).for_each(|_| drop(all.begin(topic)));
        let (number, later) = (order.begun(), all.begin_all());
        assert!(!order.is_answered(1));
        drop(first);
        assert!(order.is_answered(number) && !order.is_answered(number + 1));
        drop(later);
        assert!(order.is_answered(order.begun()));
    }

    #[test]
    fn unused_topics_are_forgotten() {
        let all = Precedences::new(Arc::default());
        let kept = all.order_of(TopicId(0));
        (1..1_000).for_each(|topic| drop(all.begin(TopicId(topic))));
        assert!(all.lock().topics.len() <= 10);
        assert!(Arc::ptr_eq(&kept, &all.order_of(TopicId(0))));
    }
}
