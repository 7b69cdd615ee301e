//! An engine whose clock the scene turns: this thread drives its one shard, so an instant is exact and
//! a minute passes in as many turns as the engine has timers in it.

use std::path::PathBuf;
use std::time::Duration;

use pelton::{
    Builder, Clock, Consumer, Delivery, Driver, Durability, Engine, EngineStats, InitialPosition,
    ManualClock, Message, SubscribeBuilder, SubscriptionStats, Topic,
};
use pelton_metrics::Counter;

use super::legacy::Entry;
use crate::error::LoadError;

/// Entries that a producer's queue takes; it cannot wait for room on the thread that drives.
const QUEUE_ENTRIES: usize = 256;

/// How long the disk is waited for before another look at it.
const LOOK: Duration = Duration::from_millis(5);

/// Monotonic time at which a scene begins; not 0, which stands for "never" in places.
pub(super) const START_NS: u64 = 1_000_000_000;
/// Unix time at which it begins.
const START_MS: u64 = 1_700_000_000_000;

/// An engine of one shard, and the hands of its clock.
#[derive(Debug)]
pub(super) struct Stage {
    // Dropped in this order: the driver ends the shard.
    driver: Driver,
    pub(super) engine: Engine,
    hands: ManualClock,
    /// Monotonic, from [`START_NS`] on.
    pub(super) now_ns: u64,
    wall_off_ms: i64,
    pub(super) reads: Reads,
}

/// Reads of the disk, those of the stage before included.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reads {
    started: u64,
    ended: u64,
    pub(super) entries: u64,
    pub(super) messages: u64,
}

/// What a consumer was sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Got {
    pub(super) entries: u64,
    pub(super) messages: u64,
}

impl Stage {
    pub(super) fn open(builder: Builder) -> Result<Stage, LoadError> {
        let (clock, hands) = Clock::manual();
        hands.set_ns(START_NS);
        hands.set_wall_ms(START_MS);
        let (engine, driver) = builder
            .clock(clock)
            .open_driven()
            .map_err(LoadError::engine)?;
        Ok(Stage {
            driver,
            engine,
            hands,
            now_ns: START_NS,
            wall_off_ms: 0,
            reads: Reads::default(),
        })
    }

    /// With a backlog that is on disk and nowhere else, and a consumer of it that has no permits yet.
    pub(super) fn with_backlog_on_disk(
        dir: PathBuf,
        backlog: &[Entry],
        window: u32,
    ) -> Result<(Stage, Consumer), LoadError> {
        let attach = |stage: &mut Stage| {
            let topic = stage.topic("backlog", Durability::Written)?;
            let subscribe = topic.subscribe("all").window(window);
            let consumer = stage.attach(subscribe.manual_permits())?;
            Ok::<_, LoadError>((topic, consumer))
        };
        let mut before = Stage::open(Engine::builder(dir.clone()))?;
        let (topic, consumer) = attach(&mut before)?;
        before.publish(&topic, backlog)?;
        drop((consumer, before));
        let mut stage = Stage::open(Engine::builder(dir))?;
        let (_, consumer) = attach(&mut stage)?;
        Ok((stage, consumer))
    }

    pub(super) fn topic(&mut self, name: &str, durability: Durability) -> Result<Topic, LoadError> {
        let opening = self.engine.topic(name).durability(durability).begin();
        self.wait(opening)
    }

    /// A consumer of everything from the first entry on.
    pub(super) fn attach(&mut self, subscribe: SubscribeBuilder) -> Result<Consumer, LoadError> {
        let attaching = subscribe.initial(InitialPosition::Earliest).begin();
        self.wait(attaching)
    }

    /// Stores these entries, as durable as the topic, each message `bytes / messages` long.
    pub(super) fn publish(&mut self, topic: &Topic, entries: &[Entry]) -> Result<(), LoadError> {
        let opening = topic.producer().queue(QUEUE_ENTRIES).begin();
        let mut producer = self.wait(opening)?;
        for some in entries.chunks(QUEUE_ENTRIES) {
            let mut last = None;
            for entry in some {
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

    /// Turns the loop until the answer is there. Time stands still.
    pub(super) fn wait<T, E: std::fmt::Display>(
        &mut self,
        answer: impl Future<Output = Result<T, E>>,
    ) -> Result<T, LoadError> {
        self.driver.run_until(answer).map_err(LoadError::engine)
    }

    /// Lets the engine do everything that it can do now, reads of the disk included.
    pub(super) fn settle(&mut self) -> Result<(), LoadError> {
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
                self.driver.park(LOOK);
            } else if !self.has_more() {
                return Ok(());
            }
        }
    }

    /// Whether another turn finds something, which it then has done.
    fn has_more(&mut self) -> bool {
        let work = self.driver.run_once();
        work.items > 0 || work.more
    }

    /// Turns the clock.
    pub(super) fn set(&mut self, now_ns: u64) {
        self.now_ns = now_ns;
        self.hands.set_ns(now_ns);
        let passed_ms = (now_ns - START_NS) / 1_000_000;
        let wall_ms = (START_MS + passed_ms).saturating_add_signed(self.wall_off_ms);
        self.hands.set_wall_ms(wall_ms);
    }

    /// Sets the wall clock wrong by so much more.
    pub(super) fn jump_wall(&mut self, by_ms: i64) {
        self.wall_off_ms += by_ms;
        self.set(self.now_ns);
    }

    /// Lets time pass up to then. The clock stops wherever the engine has something to do, and once that
    /// is done `look` is called with the time; it says whether it gave the engine more to do.
    pub(super) fn pass(
        &mut self,
        until_ns: u64,
        mut look: impl FnMut(u64) -> Result<bool, LoadError>,
    ) -> Result<(), LoadError> {
        loop {
            let work = self.driver.run_once();
            if work.items > 0 || work.more || look(self.now_ns)? {
                continue;
            }
            if self.now_ns >= until_ns {
                return Ok(());
            }
            let next_ns = work.next_deadline_ns.unwrap_or(until_ns);
            self.set(next_ns.clamp(self.now_ns + 1, until_ns));
        }
    }

    pub(super) fn stats(&mut self) -> Result<EngineStats, LoadError> {
        let asking = self.engine.begin_stats();
        let stats = self.wait(asking)?;
        for shard in &stats.shards {
            let counters = &shard.metrics.counters;
            self.reads.started += counters.get(Counter::DiskReads);
            self.reads.ended += shard.metrics.read.count();
            self.reads.entries += counters.get(Counter::EntriesRead);
            self.reads.messages += counters.get(Counter::MessagesRead);
        }
        Ok(stats)
    }

    /// What the engine says of a consumer's subscription.
    pub(super) fn subscription(
        &mut self,
        consumer: &Consumer,
    ) -> Result<SubscriptionStats, LoadError> {
        let stats = self.stats()?;
        let found = stats.subscription(consumer.topic(), consumer.subscription());
        let found = found.cloned();
        found.ok_or_else(|| LoadError::Engine("a subscription is not in the statistics".into()))
    }
}

/// Takes and acks everything that was handed over.
pub(super) fn take(
    consumer: &mut Consumer,
    mut each: impl FnMut(&Delivery),
) -> Result<Got, LoadError> {
    let mut got = Got::default();
    while let Some(delivery) = consumer.try_recv().map_err(LoadError::engine)? {
        got.entries += 1;
        got.messages += u64::from(delivery.message_count());
        each(&delivery);
        delivery.ack();
    }
    Ok(got)
}
