//! One run of the engine, with the partitioned topic of the jobs.

use std::time::Duration;

use pelton::{
    DeadLetter, Delivery, Driver, Durability, Engine, InitialPosition, PartitionedTopic, Policy,
    Producer, SharedConsumer, Simulation, SubscriptionStats, Why,
};

use super::plan::Plan;

pub(super) const SHARDS: usize = 2;

/// Every message of an entry starts with the number of its job.
pub(super) fn number_of(job: &Delivery) -> usize {
    let payload = job.messages().next().unwrap().payload;
    usize::from_le_bytes(*payload.first_chunk().unwrap())
}

pub(super) struct Process {
    pub(super) topic: PartitionedTopic,
    /// One for each partition.
    pub(super) producers: Vec<Producer>,
    pub(super) driver: Driver,
    pub(super) engine: Engine,
}

impl Process {
    pub(super) fn create(world: &Simulation, plan: &Plan) -> Process {
        let mut process = Process::open(world, plan);
        let Process { topic, driver, .. } = &mut process;
        let limits = DeadLetter {
            max_deliveries: plan.max_deliveries,
            ..DeadLetter::default()
        };
        let policy = Policy {
            dead_letter: (plan.max_deliveries > 0).then_some(limits),
            ..Policy::default()
        };
        driver.run_until(topic.begin_set_policy(&policy)).unwrap();
        // The second keeps the entries for seeks.
        for name in ["s", "keeper"] {
            let created = topic.begin_create_subscription(name, InitialPosition::Earliest);
            driver.run_until(created).unwrap();
        }
        process
    }

    fn open(world: &Simulation, plan: &Plan) -> Process {
        let (engine, mut driver) = world.open_with_shards(SHARDS).unwrap();
        let topic = engine.topic("t").durability(plan.durability);
        let topic = driver
            .run_until(topic.begin_partitioned(plan.partitions as u32))
            .unwrap();
        let opening = topic.partitions().iter().map(|it| it.producer().begin());
        let producers = opening.map(|it| driver.run_until(it).unwrap()).collect();
        Process {
            topic,
            producers,
            driver,
            engine,
        }
    }

    /// Ends the process in a way that keeps all confirmed data, and starts another.
    pub(super) fn crash(self, world: &Simulation, plan: &Plan) -> Process {
        match plan.durability == Durability::Synced && world.below(2) == 0 {
            true => world.cut_power(self.driver),
            false => world.kill(self.driver),
        }
        Process::open(world, plan)
    }

    pub(super) fn open_pool(&mut self, plan: &Plan, name: &str) -> SharedConsumer {
        let opening = self
            .topic
            .begin_subscribe_shared("s", |it| plan.apply(it).name(name));
        self.driver.run_until(opening).unwrap()
    }

    pub(super) fn now(&self) -> Duration {
        Duration::from_nanos(self.engine.clock().now_ns())
    }

    /// Adds up a statistic over the partitions, none of which may be moving.
    pub(super) fn total(&mut self, of: fn(&SubscriptionStats) -> u64) -> u64 {
        let stats = self.driver.run_until(self.engine.begin_stats()).unwrap();
        let partitions = self.topic.partitions().iter();
        partitions
            .map(|it| of(stats.subscription(it.name(), "s").unwrap()))
            .sum()
    }

    pub(super) fn whys(&mut self) -> Vec<Why> {
        let all = self.driver.run_until(self.engine.begin_explain()).unwrap();
        let own = all.into_iter().filter(|it| it.subscription == "s");
        own.flat_map(|it| it.reasons).map(|it| it.why).collect()
    }
}
