//! The shard's side of the reservations that its clients take.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::task::{Wake, Waker};

use pelton_broker::{Broker, Explanation, QueueWait};
use pelton_ordered::OrderedMap;
use pelton_rings::QueueReceiver;

use crate::port::memory::{ClientMemory, Lender, WaitQueue, Waiter};
use crate::port::{Shared, SpareSlots};

/// The accounts of a shard's topics, and the queue of those who wait for a reservation.
///
/// Reservations end on any thread and signal nothing, so the shard polls while someone waits.
#[derive(Debug)]
pub(crate) struct Reservations {
    memory: Arc<ClientMemory>,
    lender: Lender,
    spare_slots: Arc<SpareSlots>,
    /// By topic, and by whether they are for follow-ups.
    queues: OrderedMap<(Box<str>, bool), Weak<WaitQueue>>,
    /// The size of `queues` at which those without producers are removed.
    sweep_at: usize,
    arrivals: QueueReceiver<Arc<Waiter>>,
    /// Oldest first, with the time of their arrival.
    waiters: VecDeque<(Arc<Waiter>, u64)>,
    /// Scratch space for the addresses of the queues whose first waiter has no room.
    blocked: Vec<usize>,
}

/// Wakes a shard without keeping its lanes alive.
struct ShardWaker(Weak<Shared>);

impl Wake for ShardWaker {
    fn wake(self: Arc<Self>) {
        if let Some(shard) = self.0.upgrade() {
            shard.ring();
        }
    }
}

impl Reservations {
    pub(crate) fn new(shared: &Arc<Shared>) -> Reservations {
        let waker = Waker::from(Arc::new(ShardWaker(Arc::downgrade(shared))));
        let (lender, arrivals) = Lender::new(Arc::clone(&shared.memory), waker);
        shared.common_queue.get_or_init(|| lender.open_queue(""));
        Reservations {
            memory: Arc::clone(&shared.memory),
            lender,
            spare_slots: Arc::new(SpareSlots::new(shared.memory.budget())),
            queues: OrderedMap::new(),
            sweep_at: 0,
            arrivals,
            waiters: VecDeque::new(),
            blocked: Vec::new(),
        }
    }

    /// Returns the queue that the producers of `topic` share.
    ///
    /// Those that pass the backlog quota have one of their own. The sends that the quota holds can
    /// use up the topic's part of the memory, and would otherwise hold up the follow-ups that have
    /// to free it.
    pub(crate) fn queue(&mut self, topic: &str, passes_quota: bool) -> Arc<WaitQueue> {
        let key = (topic.into(), passes_quota);
        if let Some(queue) = self.queues.get(&key).and_then(Weak::upgrade) {
            return queue;
        }
        if self.queues.len() >= self.sweep_at {
            self.queues.retain(|_, queue| queue.strong_count() > 0);
            self.sweep_at = 2 * self.queues.len();
        }
        let queue = self.lender.open_queue(topic);
        self.queues.insert(key, Arc::downgrade(&queue));
        queue
    }

    pub(crate) fn spare_slots(&self) -> &Arc<SpareSlots> {
        &self.spare_slots
    }

    #[inline(always)]
    pub(crate) fn has_waiters(&self) -> bool {
        self.memory.has_waiters()
    }

    /// Wakes the waiters that have room. Within a topic none overtakes another, so that small
    /// entries cannot starve a large one.
    #[cold]
    pub(crate) fn call_waiters(&mut self, now_ns: u64, is_feed: impl Fn(&str) -> bool) {
        let arrivals = std::iter::from_fn(|| self.arrivals.pop());
        self.waiters.extend(arrivals.map(|it| (it, now_ns)));
        let mut promised = 0;
        self.blocked.clear();
        self.waiters.retain(|(waiter, _)| {
            let queue = std::ptr::from_ref(waiter.queue()).addr();
            let Err(index) = self.blocked.binary_search(&queue) else {
                return true;
            };
            waiter.queue().set_feed(is_feed(waiter.queue().topic()));
            let stays = !waiter.try_call(&mut promised);
            if stays {
                self.blocked.insert(index, queue);
            }
            stays
        });
    }

    /// Adds why sends wait to the explanations of their topics.
    pub(crate) fn explain(&self, broker: &Broker, explanations: &mut [Explanation]) {
        // In reverse, so that the oldest waiter of a topic remains.
        let waiters = self.waiters.iter().rev();
        let since: OrderedMap<_, _> = waiters.map(|(it, ns)| (it.queue().topic(), *ns)).collect();
        let queues = self.queues.values().take_while(|_| !since.is_empty());
        let largest = queues.filter_map(Weak::upgrade).max_by_key(|it| it.held());
        broker.explain_sends(explanations, |topic| {
            Some(QueueWait {
                since_ns: *since.get(topic)?,
                memory: (self.memory.reserved(), self.memory.budget().queue_bytes),
                held_by: largest.as_ref()?.topic(),
            })
        });
    }
}

impl Drop for Reservations {
    /// A receipt can keep the pool alive long after the shard.
    fn drop(&mut self) {
        self.memory.clear_pool();
        self.spare_slots.clear();
    }
}
