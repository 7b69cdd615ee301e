//! A single-shard engine driven by the calling thread, with a manual clock that skips from one
//! timer to the next.

use std::path::PathBuf;
use std::time::Duration;

use pelton::simulation::ManualClock;
use pelton::stats::{EngineMetrics, SubscriptionStats};
use pelton::threading::Clock;
use pelton::{
    Builder, Consumer, Delivery, Driver, Durability, Engine, InitialPosition, Message,
    SubscribeBuilder, Topic,
};
use pelton_metrics::Counter;

use super::legacy::Entry;
use crate::error::LoadError;

/// Producer queue size. Sends must fit, because blocking would deadlock the driving thread.
const QUEUE_ENTRIES: usize = 256;

const DISK_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Initial monotonic time. Nonzero because 0 means "never" in some places.
pub(super) const START_NS: u64 = 1_000_000_000;
/// Initial Unix time.
const START_MS: u64 = 1_700_000_000_000;

/// The engine, its driver and its clock.
#[derive(Debug)]
pub(super) struct Harness {
    // Declared first so that it is dropped first, which stops the shard.
    driver: Driver,
    pub(super) engine: Engine,
    clock_control: ManualClock,
    /// Monotonic time, starting at [`START_NS`].
    pub(super) now_ns: u64,
    wall_offset_ms: i64,
    pub(super) reads: Reads,
}

/// Cumulative disk read counters.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reads {
    started: u64,
    ended: u64,
    pub(super) entries: u64,
}

/// Totals received by a consumer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Received {
    pub(super) entries: u64,
    pub(super) messages: u64,
}

impl Harness {
    pub(super) fn open(builder: Builder) -> Result<Harness, LoadError> {
        let (clock, clock_control) = Clock::manual();
        clock_control.set_ns(START_NS);
        clock_control.set_wall_ms(START_MS);
        let (engine, driver) = builder
            .clock(clock)
            .open_driven()
            .map_err(LoadError::engine)?;
        Ok(Harness {
            driver,
            engine,
            clock_control,
            now_ns: START_NS,
            wall_offset_ms: 0,
            reads: Reads::default(),
        })
    }

    /// Writes `backlog`, reopens the engine so that it is only on disk, and attaches a consumer
    /// without permits.
    pub(super) fn with_backlog_on_disk(
        dir: PathBuf,
        backlog: &[Entry],
        window: u32,
    ) -> Result<(Harness, Consumer), LoadError> {
        let attach = |harness: &mut Harness| {
            let topic = harness.topic("backlog", Durability::Written)?;
            let subscribe = topic.subscribe("all").window(window);
            let consumer = harness.attach(subscribe.manual_permits())?;
            Ok::<_, LoadError>((topic, consumer))
        };
        let mut before = Harness::open(Engine::builder(dir.clone()))?;
        let (topic, consumer) = attach(&mut before)?;
        before.publish(&topic, backlog)?;
        drop((consumer, before));
        let mut harness = Harness::open(Engine::builder(dir))?;
        let (_, consumer) = attach(&mut harness)?;
        Ok((harness, consumer))
    }

    pub(super) fn topic(&mut self, name: &str, durability: Durability) -> Result<Topic, LoadError> {
        let opening = self.engine.topic(name).durability(durability).begin();
        self.wait(opening)
    }

    /// Attaches a consumer at the earliest position.
    pub(super) fn attach(&mut self, subscribe: SubscribeBuilder) -> Result<Consumer, LoadError> {
        let attaching = subscribe.initial(InitialPosition::Earliest).begin();
        self.wait(attaching)
    }

    /// Publishes `entries` and waits for their receipts.
    pub(super) fn publish(&mut self, topic: &Topic, entries: &[Entry]) -> Result<(), LoadError> {
        let opening = topic.producer().queue(QUEUE_ENTRIES).begin();
        let mut producer = self.wait(opening)?;
        for chunk in entries.chunks(QUEUE_ENTRIES) {
            let mut last = None;
            for entry in chunk {
                let payload = vec![0_u8; (entry.bytes / entry.messages) as usize];
                let messages = (0..entry.messages).map(|_| Message::from(payload.as_slice()));
                last = Some(producer.send_batch(messages).map_err(LoadError::engine)?);
            }
            if let Some(last) = last {
                self.wait(last)?;
            }
        }
        Ok(())
    }

    /// Drives the engine until `future` completes, without advancing the clock.
    pub(super) fn wait<T, E: std::fmt::Display>(
        &mut self,
        future: impl Future<Output = Result<T, E>>,
    ) -> Result<T, LoadError> {
        self.driver.run_until(future).map_err(LoadError::engine)
    }

    /// Drives the engine until it is idle and no disk read is in flight.
    pub(super) fn run_until_idle(&mut self) -> Result<(), LoadError> {
        loop {
            let work = self.driver.run_once();
            if work.items > 0 || work.more {
                continue;
            }
            if self.engine.dir().is_none() {
                return Ok(());
            }
            self.stats()?;
            if self.reads.started > self.reads.ended {
                self.driver.park(DISK_POLL_INTERVAL);
            } else if !self.has_more() {
                return Ok(());
            }
        }
    }

    /// Runs one turn and returns whether it found work.
    fn has_more(&mut self) -> bool {
        let work = self.driver.run_once();
        work.items > 0 || work.more
    }

    /// Sets the clock.
    pub(super) fn set(&mut self, now_ns: u64) {
        self.now_ns = now_ns;
        self.clock_control.set_ns(now_ns);
        let passed_ms = (now_ns - START_NS) / 1_000_000;
        let wall_ms = (START_MS + passed_ms).saturating_add_signed(self.wall_offset_ms);
        self.clock_control.set_wall_ms(wall_ms);
    }

    /// Shifts the wall clock relative to the monotonic clock.
    #[cfg(test)]
    pub(super) fn jump_wall(&mut self, by_ms: i64) {
        self.wall_offset_ms += by_ms;
        self.set(self.now_ns);
    }

    /// Advances to `until_ns`, stopping at every engine deadline. Calls `on_idle` with the time
    /// whenever the engine is idle; it returns whether it created more work.
    pub(super) fn advance_to(
        &mut self,
        until_ns: u64,
        mut on_idle: impl FnMut(u64) -> Result<bool, LoadError>,
    ) -> Result<(), LoadError> {
        loop {
            let work = self.driver.run_once();
            if work.items > 0 || work.more || on_idle(self.now_ns)? {
                continue;
            }
            if self.now_ns >= until_ns {
                return Ok(());
            }
            let next_ns = work.next_deadline_ns.unwrap_or(until_ns);
            self.set(next_ns.clamp(self.now_ns + 1, until_ns));
        }
    }

    pub(super) fn stats(&mut self) -> Result<EngineMetrics, LoadError> {
        let request = self.engine.begin_metrics();
        let stats = self.wait(request)?;
        let metrics = stats.merged();
        self.reads = Reads {
            started: metrics.counters.get(Counter::DiskReads),
            ended: metrics.read.count(),
            entries: metrics.counters.get(Counter::EntriesRead),
        };
        Ok(stats)
    }

    /// Returns the statistics of the consumer's subscription.
    pub(super) fn subscription(
        &mut self,
        consumer: &Consumer,
    ) -> Result<SubscriptionStats, LoadError> {
        self.subscription_named(consumer.topic(), consumer.subscription())
    }

    pub(super) fn subscription_named(
        &mut self,
        topic: &str,
        name: &str,
    ) -> Result<SubscriptionStats, LoadError> {
        let found = self.stats()?.subscription(topic, name).cloned();
        found.ok_or_else(|| LoadError::Engine("a subscription is not in the statistics".into()))
    }
}

/// Receives and acks all available deliveries.
pub(super) fn take(
    consumer: &mut Consumer,
    mut each: impl FnMut(&Delivery),
) -> Result<Received, LoadError> {
    let mut received = Received::default();
    while let Some(delivery) = consumer.try_recv().map_err(LoadError::engine)? {
        received.entries += 1;
        received.messages += u64::from(delivery.message_count());
        each(&delivery);
        delivery.ack();
    }
    Ok(received)
}
