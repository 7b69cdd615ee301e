//! Saturates a shard by keeping producer queues full.
//!
//! Messages are consumed by handlers on the shard thread. Consuming on the client thread would make
//! the client the bottleneck and let the queues drain.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Acquire, Ordering::Relaxed, Ordering::Release},
};

use pelton::stats::EngineMetrics;
use pelton::threading::Clock;
use pelton::{HandlerGuard, InitialPosition, Topic, Verdict as HandlerVerdict};

use crate::error::LoadError;
use crate::runs::sender::Sender;
use crate::verify::{Verdict, Verifier};
use crate::workload::payload::Header;
use crate::workload::wait::STALL_NS;

/// Entries per step, a few microseconds of work.
const STEP: usize = 16;

/// Four handlers per topic make a message several times costlier for the shard than for the client.
const SUBSCRIPTIONS: [&str; 4] = ["flood-0", "flood-1", "flood-2", "flood-3"];

/// The producers and their delivery counters.
pub(crate) struct Flood {
    clock: Clock,
    senders: Vec<Sender>,
    /// Only assigns sequence numbers; the handlers check them.
    sent: Verifier,
    arrived: Vec<Arc<DeliveryCounts>>,
    topics: Vec<Topic>,
    _guards: Vec<HandlerGuard>,
    /// Index of the producer being filled.
    current: usize,
}

/// Written by a shard's thread, read by the client's.
#[derive(Default)]
struct DeliveryCounts {
    count: AtomicU64,
    out_of_order: AtomicU64,
}

impl Flood {
    /// Attaches the handlers and `each` producers to each topic.
    pub(crate) fn attach(
        clock: &Clock,
        topics: Vec<Topic>,
        each: usize,
        message_bytes: usize,
    ) -> Result<Flood, LoadError> {
        let producers = topics.len() * each;
        let mut senders = Vec::new();
        let mut arrived = Vec::new();
        let mut guards = Vec::new();
        for topic in &topics {
            for subscription in SUBSCRIPTIONS {
                let counts = Arc::<DeliveryCounts>::default();
                arrived.push(Arc::clone(&counts));
                guards.push(handle(topic, subscription, counts, producers)?);
            }
            for _ in 0..each {
                senders.push(Sender::open(topic, senders.len(), message_bytes)?);
            }
        }
        Ok(Flood {
            clock: clock.clone(),
            senders,
            sent: Verifier::new(producers, producers),
            arrived,
            topics,
            _guards: guards,
            current: 0,
        })
    }

    /// Sends a burst, moving to the next producer once the queue is full. Returns the number sent.
    pub(crate) fn step(&mut self) -> Result<u64, LoadError> {
        let now_ns = self.clock.now_ns();
        let sent = self.senders[self.current].send_burst(&mut self.sent, STEP, now_ns)?;
        if sent < STEP {
            self.current = (self.current + 1) % self.senders.len();
        }
        Ok(sent as u64)
    }

    /// Returns the percentage of queues that are full.
    pub(crate) fn full_percent(&mut self) -> u64 {
        let senders = self.senders.iter_mut();
        let full = senders.filter_map(|s| s.is_full().then_some(())).count();
        (full * 100 / self.senders.len()) as u64
    }

    /// Waits for all deliveries, giving up after [`STALL_NS`] without progress.
    pub(crate) fn drain(&mut self) -> Result<(), LoadError> {
        self.senders.iter_mut().try_for_each(Sender::flush)?;
        let mut progress = (self.arrived(), self.clock.now_ns());
        while self.arrived() < self.expected() {
            std::thread::yield_now();
            let now_ns = self.clock.now_ns();
            if self.arrived() > progress.0 {
                progress = (self.arrived(), now_ns);
            } else if now_ns - progress.1 > STALL_NS {
                break;
            }
        }
        Ok(())
    }

    /// Returns the number of deliveries so far.
    pub(crate) fn arrived(&self) -> u64 {
        let each = self.arrived.iter();
        each.map(|arrived| arrived.count.load(Acquire)).sum()
    }

    /// Returns the number of deliveries expected for the messages sent.
    pub(crate) fn expected(&self) -> u64 {
        self.sent() * SUBSCRIPTIONS.len() as u64
    }

    /// Returns the number of messages sent.
    pub(crate) fn sent(&self) -> u64 {
        let producers = 0..self.senders.len();
        producers.map(|i| self.sent.next_sequence(i)).sum()
    }

    /// Returns the verdict, with ack counts from `stats`. Call after [`Flood::drain`].
    pub(crate) fn verdict(&self, stats: &EngineMetrics) -> Verdict {
        let each = self.topics.iter().flat_map(|topic| {
            let found = |name| stats.subscription(topic.name(), name);
            SUBSCRIPTIONS.into_iter().filter_map(found)
        });
        let expected = self.expected();
        let arrived = self.arrived();
        let out_of_order = self.arrived.iter();
        Verdict {
            published: self.sent(),
            expected,
            delivered: arrived.min(expected),
            acked: each.map(|subscription| subscription.acked_messages).sum(),
            lost: expected.saturating_sub(arrived),
            duplicated: arrived.saturating_sub(expected),
            out_of_order: out_of_order.map(|a| a.out_of_order.load(Relaxed)).sum(),
            ..Verdict::default()
        }
    }
}

/// Attaches a handler that acks every message and checks per-producer order.
fn handle(
    topic: &Topic,
    subscription: &str,
    arrived: Arc<DeliveryCounts>,
    producers: usize,
) -> Result<HandlerGuard, LoadError> {
    // The next expected sequence of each producer.
    let mut next = vec![0; producers];
    let subscribe = topic.subscribe(subscription);
    let handler = subscribe
        .initial(InitialPosition::Earliest)
        .handler(move |delivery| {
            let header = Header::of_first(delivery.messages());
            let expected = header.and_then(|h| Some((next.get_mut(h.producer as usize)?, h)));
            match expected {
                Some((next, header)) if *next == header.sequence => *next += 1,
                _ => {
                    arrived.out_of_order.fetch_add(1, Relaxed);
                }
            }
            let count = arrived.count.load(Relaxed);
            arrived.count.store(count + 1, Release);
            HandlerVerdict::Ack
        });
    handler.map_err(LoadError::engine)
}
