//! Opening and deleting right after a handle was dropped or its open was cancelled.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use pelton::error::ErrorKind;
use pelton::producers::ProducerAccess::{
    Exclusive, ExclusiveWithFencing, Shared, WaitForExclusive,
};
use pelton::{
    Driver, Durability, Engine, InitialPosition, Message, Pending, Policy, Producer, Topic, Verdict,
};
use pelton_shard::broker::update;

use crate::common::{memory, small};
use crate::failed::Failed;

/// A simulated topic with deduplication that may be on its way to another shard.
struct World {
    topic: Topic,
    driver: Driver,
    engine: Engine,
    simulation: pelton::simulation::Simulation,
}

impl World {
    /// Calls `test` for each durability with many seeds.
    fn each(test: impl Fn(&mut World)) {
        for seed in 0..24 {
            let simulation = Engine::simulated(seed);
            let (engine, mut driver) = simulation.open_with_shards(3).unwrap();
            let durability = [Durability::Synced, Durability::Memory][seed as usize % 2];
            let topic = engine.topic("t").durability(durability).begin();
            let topic = driver.run_until(topic).unwrap();
            let policy = update!(Policy {
                deduplication_enabled: true,
                ..Policy::default()
            });
            driver
                .run_until(topic.update_policy_async(|it| it.clone_from(&policy)))
                .unwrap();
            test(&mut World {
                topic,
                driver,
                engine,
                simulation,
            });
        }
    }

    fn wait<T>(&mut self, pending: Pending<T>) -> T {
        self.driver.run_until(pending)
    }

    /// Runs a random number of turns, often none, and sometimes starts a move first.
    fn run_a_little(&mut self) {
        if self.simulation.below(2) == 0 {
            let to = self.simulation.below(3) as u32;
            drop(self.engine.begin_move_topic("t", to, "test"));
        }
        let most = [1, 4, 40][self.simulation.below(3) as usize];
        for _ in 0..self.simulation.below(most) {
            if !self.driver.run_once().more {
                self.driver.park(Duration::from_millis(1));
            }
        }
    }

    /// Drops what `pending` opens, or cancels it at some point.
    fn abandon<T, E: std::fmt::Debug>(&mut self, pending: Pending<Result<T, E>>) {
        if self.simulation.below(3) == 0 {
            let _handle = self.wait(pending).unwrap();
            self.run_a_little();
        } else {
            self.run_a_little();
            drop(pending);
        }
    }

    fn abandon_consumer(&mut self, subscription: &str) {
        let subscribe = self.topic.subscribe(subscription);
        match self.simulation.below(2) {
            0 => self.abandon(subscribe.begin()),
            _ => self.abandon(subscribe.begin_handler(|_| Verdict::Ack)),
        }
    }

    fn abandon_producer(&mut self) {
        let all = [Shared, Exclusive, WaitForExclusive, ExclusiveWithFencing];
        match all.get(self.simulation.below(5) as usize) {
            Some(&access) => self.abandon(self.topic.producer().access(access).begin()),
            None => self.abandon(self.topic.begin_forwarder()),
        }
    }
}

/// Sends numbered messages from `first` on until the queue is full. Returns the next number.
fn fill_queue(producer: &mut Producer, first: u64) -> u64 {
    let message = |number| Message::from("x").sequence(number);
    let mut numbers = first..;
    let is_full = |&number: &u64| producer.try_send(message(number)).is_err();
    numbers.find(is_full).unwrap()
}

#[test]
fn an_exclusive_subscription_is_free_at_once() {
    World::each(|world| {
        for round in 0..20 {
            // Every other one is new, so that its record has to be written.
            let name = format!("s{}", round / 2);
            world.abandon_consumer(&name);
            world.abandon_consumer(&name);
            let _alive = world.wait(world.topic.subscribe(&name).begin()).unwrap();
            // Cancelling an open that is refused leaves the consumer that is alive attached.
            drop(world.topic.subscribe(&name).begin());
            let second = world.wait(world.topic.subscribe(&name).begin());
            assert!(
                second.failed_with(ErrorKind::Busy, "kind(SubscriptionKind::"),
                "{second:?}"
            );
        }
    });
}

#[test]
fn exclusive_access_is_free_at_once() {
    World::each(|world| {
        for round in 0..20 {
            world.abandon_producer();
            world.abandon_producer();
            let access = [Shared, Exclusive][round % 2];
            let _alive = world
                .wait(world.topic.producer().access(access).begin())
                .unwrap();
            drop(world.topic.producer().access(Exclusive).begin());
            let second = world.wait(world.topic.producer().access(Exclusive).begin());
            assert!(
                second.failed_with(ErrorKind::ProducerFenced, "other producers are attached"),
                "{second:?}"
            );
        }
    });
}

#[test]
fn a_producer_dropped_with_a_full_queue_is_followed_by_its_successor() {
    World::each(|world| {
        let mut next = 0u64;
        for round in 0..8 {
            let access = [Shared, Shared, Exclusive, Exclusive][round % 4];
            let open = world.topic.producer().name("p").access(access).queue(256);
            let opening = open.begin();
            world.run_a_little();
            let mut producer = world.wait(opening).unwrap();
            assert_eq!(producer.last_sequence(), next.checked_sub(1));
            world.run_a_little();
            next = fill_queue(&mut producer, next);
            drop(producer);
            if round % 3 == 0 {
                world.abandon_producer();
            }
        }
    });
}

#[test]
fn subscriptions_and_topics_can_be_deleted_at_once() {
    World::each(|world| {
        for _ in 0..5 {
            world.abandon_consumer("s");
            world.wait(world.topic.begin_unsubscribe("s")).unwrap();
        }
        let mut producer = world.wait(world.topic.producer().begin()).unwrap();
        let refused = world.wait(world.engine.begin_delete_topic("t"));
        assert!(
            refused.failed_with(ErrorKind::Busy, "consumer(s) use it"),
            "{refused:?}"
        );
        world.abandon_consumer("s");
        world.abandon(world.topic.reader(InitialPosition::Earliest).begin());
        fill_queue(&mut producer, 0);
        drop(producer);
        world.wait(world.engine.begin_delete_topic("t")).unwrap();
    });
}

#[test]
fn a_cancelled_wait_for_exclusive_access_blocks_nobody() {
    let engine = memory();
    let topic = engine.topic("t").open().unwrap();
    let holder = topic.producer().open().unwrap();
    let waiting = || topic.producer().access(WaitForExclusive).begin();
    drop(waiting());
    drop(topic.producer().open().unwrap());
    // Both have the same name, and only one is cancelled.
    let (cancelled, kept) = (waiting(), waiting());
    drop((cancelled, holder));
    kept.wait().unwrap().unwrap();
}

#[test]
fn an_open_does_not_wait_forever_for_entries_that_have_no_room() {
    let simulation = Engine::simulated(1);
    let (engine, mut driver) = simulation.open().unwrap();
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    let mut consumer = driver.run_until(topic.subscribe("s").begin()).unwrap();
    let mut policy = Policy::default();
    (
        policy.backlog_quota.limit_size,
        policy.deduplication_enabled,
    ) = (1, true);
    driver
        .run_until(topic.update_policy_async(|it| it.clone_from(&policy)))
        .unwrap();
    let mut producer = driver.run_until(topic.producer().queue(4).begin()).unwrap();
    let sent = fill_queue(&mut producer, 0);
    drop(producer);
    let exclusive = || topic.producer().access(Exclusive).begin();
    driver.run_until(exclusive()).unwrap_err();

    for _ in 0..sent {
        driver.run_until(consumer.recv_async()).unwrap().ack();
    }
    driver.run_until(consumer.begin_flush_acks()).unwrap();
    driver.run_until(exclusive()).unwrap();
}

#[test]
fn reopening_succeeds_on_threads_while_the_topic_moves() {
    let directory = tempfile::tempdir().unwrap();
    let engine = small(directory.path()).shards(2).open().unwrap();
    let topic = engine
        .topic("t")
        .durability(Durability::Memory)
        .open()
        .unwrap();
    topic
        .update_policy(|it| it.deduplication_enabled = true)
        .unwrap();
    let parts = engine.topic("parts").open_partitioned(3).unwrap();
    let reopen = || {
        let mut next = 0u64;
        for round in 0..300 {
            drop(topic.subscribe("s").begin());
            let _consumer = topic.subscribe("s").open().unwrap();
            let exclusive = || topic.producer().name("p").access(Exclusive).queue(64);
            drop(exclusive().begin());
            let mut producer = exclusive().open().unwrap();
            assert_eq!(producer.last_sequence(), next.checked_sub(1));
            for _ in 0..64 {
                producer
                    .send_message(Message::from("x").sequence(next))
                    .unwrap();
                next += 1;
            }
            if round % 30 == 0 {
                for _ in 0..2 {
                    let _consumer = parts.subscribe("s").open().unwrap();
                    for part in parts.partitions() {
                        let mut producer = part.producer().access(Exclusive).open().unwrap();
                        (0..33).for_each(|_| drop(producer.send("x").unwrap()));
                    }
                }
            }
        }
    };
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                let _ = engine.move_topic("t", 1 - topic.shard() as u32, "test");
            }
        });
        let reopened = scope.spawn(reopen).join();
        is_done.store(true, Ordering::Relaxed);
        reopened.unwrap();
    });
}

#[test]
fn an_existing_topic_opens_with_its_own_durability_unless_one_is_asked_for() {
    use pelton::Durability::{Memory, NonPersistent, Synced, Written};
    let directory = tempfile::tempdir().unwrap();
    let engine = small(directory.path()).open().unwrap();
    for (index, durability) in [Written, Memory, NonPersistent].into_iter().enumerate() {
        let (plain, parent) = (format!("t{index}"), format!("p{index}"));
        let partition = |index| format!("{parent}-partition-{index}");
        let of = |name: &str| engine.topic(name).open().unwrap().durability();
        let created = engine.topic(&plain).durability(durability).open().unwrap();
        let mut consumer = created.subscribe("s").open().unwrap();
        let opened = engine.topic(&plain).open().unwrap();
        opened.producer().open().unwrap().send("a").unwrap();
        assert_eq!(opened.durability(), durability);
        consumer.recv().unwrap().ack();

        let first = engine.topic(&parent).durability(durability);
        first.open_partitioned(2).unwrap();
        let grown = engine.topic(&parent).open_partitioned(3).unwrap();
        assert!(
            grown
                .partitions()
                .iter()
                .all(|it| it.durability() == durability)
        );
        engine.delete_topic(&partition(0)).unwrap();
        assert_eq!([0, 2].map(|it| of(&partition(it))), [durability; 2]);
        let synced = engine.topic(&parent).durability(Synced);
        assert!(synced.open_partitioned(3).is_err());
    }
    drop(engine);
    let engine = small(directory.path()).open().unwrap();
    let durabilities = ["t0", "new"].map(|it| engine.topic(it).open().unwrap().durability());
    assert_eq!(durabilities, [Written, Synced]);
}
