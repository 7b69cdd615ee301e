//! One run of the engine, with the partitioned topic and its dead letters.

use std::time::Duration;

use pelton::{
    Consumer, DeadLetter, Delivery, Driver, Durability, Engine, InitialPosition, MoveError,
    PartitionedProducer, PartitionedTopic, Policy, Simulation, SubscribeBuilder, SubscriptionStats,
};

use crate::common::LONG;

pub(super) const PARTITIONS: usize = 3;
pub(super) const WORKERS: &str = "workers";
const SHARDS: usize = 2;

pub(super) fn index(world: &Simulation, len: usize) -> usize {
    world.below(len as u64) as usize
}

pub(super) fn pick<T: Copy>(world: &Simulation, all: &[T]) -> T {
    all[index(world, all.len())]
}

/// Every message of an entry has the number of its job as the payload.
pub(super) fn number_of(delivery: &Delivery) -> usize {
    usize::from_le_bytes(
        delivery
            .messages()
            .next()
            .unwrap()
            .payload
            .try_into()
            .unwrap(),
    )
}

pub(super) struct Process<'w> {
    pub(super) world: &'w Simulation,
    pub(super) driver: Driver,
    pub(super) topic: PartitionedTopic,
    pub(super) producer: PartitionedProducer,
    engine: Engine,
    dead: Consumer,
    /// Each polls a move, and returns whether it has ended.
    moves: Vec<Box<dyn FnMut() -> bool>>,
}

impl<'w> Process<'w> {
    pub(super) fn create(
        world: &'w Simulation,
        durability: Durability,
        limits: &DeadLetter,
    ) -> Process<'w> {
        let mut process = Process::open(world, durability);
        let Process { driver, topic, .. } = &mut process;
        let policy = Policy {
            dead_letter: Some(limits.clone()),
            ..Policy::default()
        };
        driver.run_until(topic.begin_set_policy(&policy)).unwrap();
        let created = topic.begin_create_subscription(WORKERS, InitialPosition::Earliest);
        driver.run_until(created).unwrap();
        process
    }

    fn open(world: &'w Simulation, durability: Durability) -> Process<'w> {
        let (engine, mut driver) = world.open_with_shards(SHARDS).unwrap();
        let [topic, dead] =
            ["t", "t-workers-DLQ"].map(|it| engine.topic(it).durability(durability));
        let topic = driver
            .run_until(topic.begin_partitioned(PARTITIONS as u32))
            .unwrap();
        let dead = driver.run_until(dead.begin()).unwrap();
        Process {
            dead: driver.run_until(dead.subscribe("dlq").begin()).unwrap(),
            producer: driver.run_until(topic.begin_producer(|it| it)).unwrap(),
            moves: Vec::new(),
            world,
            driver,
            topic,
            engine,
        }
    }

    /// Ends the process in a way that keeps all confirmed data, and starts another.
    pub(super) fn restart(mut self, is_clean: bool) -> Process<'w> {
        let durability = self.topic.partitions()[0].durability();
        if is_clean {
            assert!(self.driver.shutdown(LONG).unwrap().clean);
        }
        match durability == Durability::Synced && self.world.below(2) == 0 {
            true => self.world.cut_power(self.driver),
            false => self.world.kill(self.driver),
        }
        Process::open(self.world, durability)
    }

    pub(super) fn subscribe(
        &mut self,
        partition: usize,
        name: &str,
        with: impl FnOnce(SubscribeBuilder) -> SubscribeBuilder,
    ) -> Consumer {
        let builder = self.topic.partitions()[partition].subscribe(name);
        let builder = builder.window(pick(self.world, &[1, 4, 100]));
        self.driver.run_until(with(builder).begin()).unwrap()
    }

    /// Starts to move a partition. The following steps overlap with that.
    pub(super) fn begin_move(&mut self) {
        let name = self.topic.partitions()[index(self.world, PARTITIONS)].name();
        let mut moved =
            self.engine
                .begin_move_topic(name, index(self.world, SHARDS) as u32, "test");
        self.moves.push(Box::new(move || match moved.try_take() {
            None => false,
            Some(Ok(_) | Err(MoveError::AlreadyThere { .. } | MoveError::OwnerChanging { .. })) => {
                true
            }
            Some(Err(error)) => panic!("{error}"),
        }));
    }

    pub(super) fn run_briefly(&mut self) {
        match self.world.below(2) {
            0 => _ = self.driver.run_once(),
            _ => self
                .driver
                .run_for(Duration::from_micros(self.world.below(2_000))),
        }
    }

    /// Runs until moves and dead letters are complete, and all acks and nacks are stored.
    pub(super) fn run_until_stored(&mut self) {
        self.driver.run_for(Duration::from_millis(300));
        self.moves.retain_mut(|has_ended| !has_ended());
        assert!(self.moves.is_empty(), "a move does not end");
    }

    /// Consumes the dead letters, and returns their numbers in order.
    pub(super) fn take_dead_letters(&mut self) -> Vec<usize> {
        self.run_until_stored();
        let mut numbers = Vec::new();
        while let Some(letter) = self.dead.try_recv().unwrap() {
            numbers.push(number_of(&letter));
            letter.ack();
        }
        self.driver.run_until(self.dead.begin_flush_acks()).unwrap();
        numbers.sort_unstable();
        numbers
    }

    /// Returns the statistics of a subscription on each partition.
    pub(super) fn stats(&mut self, name: &str) -> Vec<SubscriptionStats> {
        self.run_until_stored();
        let stats = self.driver.run_until(self.engine.begin_stats()).unwrap();
        let partitions = self.topic.partitions().iter();
        partitions
            .map(|it| stats.subscription(it.name(), name).unwrap().clone())
            .collect()
    }

    pub(super) fn explain(&mut self) -> String {
        format!("{:?}", self.driver.run_until(self.engine.begin_explain()))
    }
}
