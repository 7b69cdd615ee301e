//! The shard's side of the leases that its clients take.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::task::{Wake, Waker};

use crossbeam_channel::Receiver;
use pelton_broker::{Broker, Explanation, QueueWait};

use crate::port::Shared;
use crate::port::memory::{ClientMemory, Lender, Line, Waiter};

/// The accounts of a shard's topics, and the queue of those who wait for a lease.
///
/// Leases end on any thread and signal nothing, so the shard polls while someone waits.
#[derive(Debug)]
pub(crate) struct Leases {
    memory: Arc<ClientMemory>,
    lender: Lender,
    lines: BTreeMap<Box<str>, Weak<Line>>,
    /// The size of `lines` at which those without producers are removed.
    sweep_at: usize,
    arrivals: Receiver<Arc<Waiter>>,
    /// Oldest first, with the time of their arrival.
    waiters: VecDeque<(Arc<Waiter>, u64)>,
    /// Scratch space for the addresses of the lines whose first waiter has no room.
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

impl Leases {
    pub(crate) fn new(shared: &Arc<Shared>) -> Leases {
        let waker = Waker::from(Arc::new(ShardWaker(Arc::downgrade(shared))));
        let (lender, arrivals) = Lender::new(Arc::clone(&shared.memory), waker);
        shared.common_line.get_or_init(|| lender.open_line(""));
        Leases {
            memory: Arc::clone(&shared.memory),
            lender,
            lines: BTreeMap::new(),
            sweep_at: 0,
            arrivals,
            waiters: VecDeque::new(),
            blocked: Vec::new(),
        }
    }

    /// Returns the line that the producers of `topic` share.
    pub(crate) fn line(&mut self, topic: &str) -> Arc<Line> {
        if let Some(line) = self.lines.get(topic).and_then(Weak::upgrade) {
            return line;
        }
        if self.lines.len() >= self.sweep_at {
            self.lines.retain(|_, line| line.strong_count() > 0);
            self.sweep_at = 2 * self.lines.len();
        }
        let line = self.lender.open_line(topic);
        self.lines.insert(topic.into(), Arc::downgrade(&line));
        line
    }

    #[inline(always)]
    pub(crate) fn has_waiters(&self) -> bool {
        self.memory.has_waiters()
    }

    /// Wakes the waiters that have room. Within a topic none overtakes another, so that small
    /// entries cannot starve a large one.
    #[cold]
    pub(crate) fn call_waiters(&mut self, now_ns: u64) {
        let arrivals = self.arrivals.try_iter();
        self.waiters.extend(arrivals.map(|it| (it, now_ns)));
        let mut promised = 0;
        self.blocked.clear();
        self.waiters.retain(|(waiter, _)| {
            let line = std::ptr::from_ref(waiter.line()).addr();
            let Err(index) = self.blocked.binary_search(&line) else {
                return true;
            };
            let stays = !waiter.try_call(&mut promised);
            if stays {
                self.blocked.insert(index, line);
            }
            stays
        });
    }

    /// Adds why sends wait to the explanations of their topics.
    pub(crate) fn explain(&self, broker: &Broker, explanations: &mut [Explanation]) {
        // In reverse, so that the oldest waiter of a topic remains.
        let waiters = self.waiters.iter().rev();
        let since: BTreeMap<_, _> = waiters.map(|(it, ns)| (it.line().topic(), *ns)).collect();
        let lines = self.lines.values().take_while(|_| !since.is_empty());
        let largest = lines.filter_map(Weak::upgrade).max_by_key(|it| it.held());
        broker.explain_sends(explanations, |topic| {
            Some(QueueWait {
                since_ns: *since.get(topic)?,
                memory: (self.memory.leased(), self.memory.budget().queue_bytes),
                held_by: largest.as_ref()?.topic(),
            })
        });
    }
}

impl Drop for Leases {
    /// A receipt can keep the pool alive long after the shard.
    fn drop(&mut self) {
        self.memory.clear_pool();
    }
}
