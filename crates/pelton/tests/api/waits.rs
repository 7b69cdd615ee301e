//! Whatever waits for room takes turns, and a wait that cannot end is refused or reported.

mod follow_ups;

use std::collections::VecDeque;
use std::time::Duration;

use pelton::Durability::{self, Memory, Synced};
use pelton::SubscriptionKind::Shared;
use pelton::diagnostics::{Warning, Why};
use pelton::error::{ErrorKind, ReceiptError, SendError, WriteError};
use pelton::pipeline::{AtomicWriter, WriteReceipt};
use pelton::policy::BacklogPolicy;
use pelton::simulation::{Fault, Simulation};
use pelton::{
    Consumer, DeadLetter, Delivery, Driver, Engine, Policy, Producer, Receipt, SubscribeBuilder,
    Topic, Verdict,
};
use pelton_shard::broker::update;

use crate::failed::Failed;
use crate::first_message::FirstMessage;
use crate::snapshot::Stats;

const STEP: Duration = Duration::from_millis(5);

struct Scene {
    driver: Driver,
    engine: Engine,
    world: Simulation,
}

impl Scene {
    fn new(shards: usize) -> Scene {
        Scene::open(Engine::simulated(1).memory_backlog_bytes(1 << 20), shards)
    }

    fn open(world: Simulation, shards: usize) -> Scene {
        let (engine, driver) = world.open_with_shards(shards).unwrap();
        Scene {
            driver,
            engine,
            world,
        }
    }

    /// Opens a topic whose quota holds producers, or has no limit with -1.
    fn topic(&mut self, name: &str, durability: Durability, limit_size: i64) -> Topic {
        let topic = self.engine.topic(name).durability(durability).begin();
        let (topic, mut policy) = (self.driver.run_until(topic).unwrap(), Policy::default());
        policy.backlog_quota.limit_size = limit_size;
        (self
            .driver
            .run_until(topic.update_policy_async(|it| it.clone_from(&policy))))
        .unwrap();
        topic
    }

    fn consumer_with(
        &mut self,
        topic: &Topic,
        with: fn(SubscribeBuilder) -> SubscribeBuilder,
    ) -> Consumer {
        let builder = with(topic.subscribe("s").kind(Shared));
        self.driver.run_until(builder.begin()).unwrap()
    }

    fn consumer(&mut self, topic: &Topic) -> Consumer {
        self.consumer_with(topic, |it| it.window(1))
    }

    fn producer(&mut self, topic: &Topic) -> Producer {
        self.driver.run_until(topic.producer().begin()).unwrap()
    }

    fn writer(&mut self, source: &Topic, destinations: &[&Topic]) -> AtomicWriter {
        let builder = self.engine.atomic_writer().source(source);
        let builder = (destinations.iter()).fold(builder, |it, to| it.destination(to));
        self.driver.run_until(builder.begin()).unwrap()
    }

    fn send(&mut self, topic: &Topic, count: usize) {
        let mut producer = self.producer(topic);
        for _ in 0..count {
            self.driver.run_until(producer.send("x").unwrap()).unwrap();
        }
    }

    fn recv(&mut self, consumer: &mut Consumer) -> Delivery {
        self.driver.run_until(consumer.recv_async()).unwrap()
    }

    fn move_to(&mut self, topic: &str, shard: u32) {
        let _may_be_there =
            (self.driver).run_until(self.engine.begin_move_topic(topic, shard, "test"));
    }

    fn reasons(&mut self, topic: &str) -> Vec<Why> {
        let all = self.driver.run_until(self.engine.begin_explain()).unwrap();
        let own = all.into_iter().filter(|it| it.topic == topic);
        own.flat_map(|it| it.reasons).map(|it| it.why).collect()
    }

    /// Lets the consumers take one message in each of 600 steps, while the rivals send without a pause.
    /// Returns how many messages start with 0 and with 1, of those after the first 200 steps.
    fn compete(&mut self, consumers: &mut [Consumer], mut rivals: impl FnMut()) -> [usize; 2] {
        let mut counts = [0; 2];
        for step in 0..600 {
            rivals();
            self.driver.run_for(STEP);
            for delivery in consumers.iter_mut().filter_map(|it| it.try_recv().unwrap()) {
                counts[usize::from(delivery.payload()[0])] += usize::from(step >= 200);
                delivery.ack();
            }
        }
        counts
    }
}

/// A producer that always has some sends waiting.
struct Flood {
    producer: Producer,
    payload: Vec<u8>,
    waiting: VecDeque<Receipt>,
}

impl Flood {
    fn new(producer: Producer, tag: u8, bytes: usize) -> Flood {
        Flood {
            producer,
            payload: vec![tag; bytes],
            waiting: VecDeque::new(),
        }
    }

    fn send(&mut self) {
        self.waiting.retain(|it| it.try_get().is_none());
        while self.waiting.len() < 8 {
            (self.waiting).push_back(self.producer.try_send(&self.payload).unwrap());
        }
    }
}

#[track_caller]
fn assert_even([first, second]: [usize; 2]) {
    let (least, most) = (first.min(second), first.max(second));
    assert!(least >= 50 && 2 * least >= most, "{first} and {second}");
}

#[test]
fn producers_take_turns_at_a_quota() {
    for durability in [Memory, Synced] {
        let mut it = Scene::new(1);
        let topic = it.topic("t", durability, 20_000);
        let mut floods = [0, 1].map(|tag| Flood::new(it.producer(&topic), tag, 1_000));
        let mut consumers = [it.consumer(&topic)];
        assert_even(it.compete(&mut consumers, || floods.iter_mut().for_each(Flood::send)));
        it.driver.run_for(STEP);
        assert!(it.reasons("t").contains(&Why::BacklogQuota));
    }
}

#[test]
fn small_messages_do_not_keep_a_large_one_from_the_memory() {
    let mut it = Scene::new(1);
    let topic = it.topic("t", Memory, -1);
    let sizes = [(0, 5_000), (1, 60_000)];
    let mut floods = sizes.map(|(tag, bytes)| Flood::new(it.producer(&topic), tag, bytes));
    let consumer = it.consumer(&topic);
    let [small, large] = it.compete(&mut [consumer], || floods.iter_mut().for_each(Flood::send));
    assert!(small >= 30 && large >= 30, "{small} and {large}");
}

#[test]
fn topics_take_turns_at_the_memory_that_a_third_frees() {
    let mut it = Scene::new(1);
    let [full, first, second] = ["full", "a", "b"].map(|name| it.topic(name, Memory, -1));
    let mut consumers = [&full, &first, &second].map(|topic| it.consumer(topic));
    let mut filler = it.producer(&full);
    for _ in 0..56 {
        it.driver
            .run_until(filler.send([0; 5_000]).unwrap())
            .unwrap();
    }
    let mut floods = [&first, &second].map(|topic| Flood::new(it.producer(topic), 0, 5_000));
    let mut backlogs_after = |steps| {
        for _ in 0..steps {
            floods.iter_mut().for_each(Flood::send);
            it.driver.run_for(STEP);
            consumers[0]
                .try_recv()
                .unwrap()
                .into_iter()
                .for_each(Delivery::ack);
        }
        let stats = it.driver.run_until(it.engine.begin_stats()).unwrap();
        ["a", "b"].map(|it| stats.subscription(it, "s").unwrap().backlog_messages)
    };
    // Turns begin once the memory is full. Until then, the first flood is up to eight sends ahead.
    let (before, after) = (backlogs_after(4), backlogs_after(196));
    assert!(before[1] < 32 && before[0] - before[1] <= 8, "{before:?}");
    let [a, b] = [0, 1].map(|it| after[it] - before[it]);
    assert!(a.min(b) >= 10 && a.abs_diff(b) <= 4, "{a} and {b}");
}

#[test]
fn a_writer_and_producers_take_turns_at_the_quotas_of_its_destinations() {
    for count in [1, 2] {
        let mut it = Scene::new(1);
        let topics =
            Vec::from_iter((0..count).map(|at| it.topic(&format!("t{at}"), Synced, 5_000)));
        let mut consumers = Vec::from_iter(topics.iter().map(|topic| it.consumer(topic)));
        let flood = |topic| Flood::new(it.producer(topic), 0, 1_000);
        let mut floods = Vec::from_iter(topics.iter().map(flood));
        let mut writer = it.writer(&topics[0], &Vec::from_iter(&topics));
        let mut writes: Vec<WriteReceipt> = Vec::new();
        let [sent, written] = it.compete(&mut consumers, || {
            floods.iter_mut().for_each(Flood::send);
            writes.retain(|it| it.try_get().is_none());
            while writes.len() < 8 {
                let mut write = writer.try_write().unwrap().unwrap();
                (topics.iter()).for_each(|topic| write.send(topic, &[1; 1_000][..]).unwrap());
                writes.push(write.commit());
            }
        });
        assert!(
            4 * sent.min(written) >= sent.max(written).max(100),
            "{sent} and {written}"
        );
    }
}

#[test]
fn a_producer_does_not_keep_dead_letters_from_a_quota() {
    let mut it = Scene::new(1);
    let (jobs, dead) = (
        it.topic("t", Synced, -1),
        it.topic("t-s-DLQ", Synced, 5_000),
    );
    let mut policy = Policy::default();
    policy
        .dead_letter
        .get_or_insert_with(DeadLetter::default)
        .initial_subscription = "s".into();
    it.driver
        .run_until(jobs.update_policy_async(|it| it.clone_from(&policy)))
        .unwrap();
    let (mut worker, consumer) = (it.consumer(&jobs), it.consumer(&dead));
    let mut producer = it.producer(&jobs);
    let mut flood = Flood::new(it.producer(&dead), 0, 1_000);
    (0..3).for_each(|_| drop(producer.send([1]).unwrap()));
    let mut step = 0;
    let [_, letters] = it.compete(&mut [consumer], || {
        flood.send();
        step += 1;
        if step > 200 {
            worker
                .try_recv()
                .unwrap()
                .into_iter()
                .for_each(Delivery::reject);
        }
    });
    assert_eq!(letters, 3);
}

#[test]
fn a_producer_opens_at_a_quota_unless_that_refuses_producers() {
    let mut it = Scene::new(1);
    let topic = it.topic("t", Synced, 1);
    drop(it.consumer(&topic));
    it.send(&topic, 1);
    it.world.kill(it.driver);

    let mut it = Scene::open(it.world, 1);
    let topic = it.topic("t", Synced, 1);
    let mut producer = it.producer(&topic);
    let receipt = producer.send("y").unwrap();
    it.driver.run_for(Duration::from_secs(1));
    assert!(receipt.try_get().is_none());
    assert_eq!(it.reasons("t"), [Why::NoConsumer, Why::BacklogQuota]);
    let mut consumer = it.consumer(&topic);
    it.recv(&mut consumer).ack();
    it.driver.run_until(receipt).unwrap();

    let refuse = |it: &mut Policy| it.backlog_quota.policy = BacklogPolicy::ProducerException;
    it.driver
        .run_until(topic.update_policy_async(refuse))
        .unwrap();
    let refused = it.driver.run_until(topic.producer().begin());
    assert!(
        refused.failed_with(ErrorKind::Full, "the backlog quota is exceeded"),
        "{refused:?}"
    );
}

#[test]
fn a_cycle_of_writers_is_refused_but_not_a_writer_that_waits_for_it() {
    for length in [2, 3] {
        let mut it = Scene::new(1);
        let topics = Vec::from_iter((0..=length).map(|at| it.topic(&format!("t{at}"), Synced, 1)));
        let timed = |it: SubscribeBuilder| it.ack_timeout(Duration::from_secs(1));
        let mut consumers =
            Vec::from_iter(topics.iter().map(|topic| it.consumer_with(topic, timed)));
        topics.iter().for_each(|topic| it.send(topic, 1));
        // The last topic leads into the cycle of the others.
        let mut writes = Vec::new();
        for at in (0..=length).rev() {
            let to = &topics[(at + 1) % length];
            let (mut writer, input) = (it.writer(&topics[at], &[to]), it.recv(&mut consumers[at]));
            let mut write = writer.try_write().unwrap().unwrap();
            write.send(to, "y").unwrap();
            write.ack(input).unwrap();
            writes.push((write.commit(), writer));
        }
        it.driver.run_for(Duration::from_secs(29));
        assert!(writes.iter().all(|it| it.0.try_get().is_none()));
        it.driver.run_for(Duration::from_secs(2));
        let outcomes = Vec::from_iter(writes.iter().map(|it| it.0.try_get()));
        let [Err(WriteError::Refused { cause, .. })] =
            Vec::from_iter(outcomes[1..].iter().flatten())[..]
        else {
            panic!("{outcomes:?}");
        };
        assert_eq!((cause, &outcomes[0]), (&ReceiptError::BacklogQuota, &None));
    }
}

#[test]
fn the_jobs_of_a_worker_whose_write_waits_do_not_time_out() {
    let mut it = Scene::new(1);
    let (jobs, results) = (it.topic("jobs", Synced, -1), it.topic("results", Synced, 1));
    let mut worker = it.consumer_with(&jobs, |it| it.ack_timeout(Duration::from_millis(500)));
    let (mut consumer, mut writer) = (it.consumer(&results), it.writer(&jobs, &[&results]));
    it.send(&jobs, 6);
    let writes = [(); 5].map(|()| {
        let mut write = writer.try_write().unwrap().unwrap();
        write.send(&results, "y").unwrap();
        write.ack(it.recv(&mut worker)).unwrap();
        write.commit()
    });
    // A worker holds its next job while its writer has no room for another write.
    let _next = it.recv(&mut worker);
    it.driver.run_for(Duration::from_secs(3));
    assert!(worker.try_recv().unwrap().is_none());
    for write in writes {
        it.driver.run_until(write).unwrap();
        it.recv(&mut consumer).ack();
    }
    it.driver.run_for(Duration::from_millis(400));
    assert!(worker.try_recv().unwrap().is_none());
    it.driver.run_for(Duration::from_millis(200));
    assert_eq!(it.recv(&mut worker).redelivery_count(), 1);
}

#[test]
fn a_shutdown_refuses_sends_and_writes_that_wait_for_a_quota_at_once() {
    let mut it = Scene::new(1);
    let topic = it.topic("t", Synced, 1);
    drop(it.consumer(&topic));
    it.send(&topic, 1);
    let (mut producer, mut writer) = (it.producer(&topic), it.writer(&topic, &[&topic]));
    let mut write = writer.try_write().unwrap().unwrap();
    write.send(&topic, "y").unwrap();
    let (written, sent) = (write.commit(), producer.send("z").unwrap());
    it.driver.run_for(STEP);
    let report = it.driver.shutdown(Duration::from_secs(1)).unwrap();
    assert!(report.took_ns < 100_000_000, "{report:?}");
    assert!(matches!(
        (written.try_get(), sent.try_get()),
        (Some(Err(_)), Some(Err(_)))
    ));
}

#[test]
fn a_cycle_of_stages_is_named_also_across_shards() {
    let mut it = Scene::new(2);
    let topics = [("a", 0), ("b", 1)].map(|(name, shard)| {
        let topic = it.topic(name, Synced, 1);
        it.move_to(name, shard);
        drop(it.consumer(&topic));
        it.send(&topic, 1);
        topic
    });
    let _stages = [(0, 1), (1, 0)].map(|(from, to)| {
        let mut to = it.driver.run_until(topics[to].begin_forwarder()).unwrap();
        let stage = topics[from].subscribe("s").begin_handler(move |entry| {
            entry.forward(&mut to, entry.payload().into()).unwrap();
            Verdict::Ack
        });
        it.driver.run_until(stage).unwrap()
    });
    let cycle_of = |it: &mut Scene, topic| {
        it.reasons(topic).into_iter().find_map(|why| match why {
            Why::WaitCycle { topics, .. } => Some(topics.join(" ")),
            _ => None,
        })
    };
    it.driver.run_for(Duration::from_secs(8));
    assert_eq!(cycle_of(&mut it, "a").unwrap(), "b a");
    assert_eq!(cycle_of(&mut it, "b").unwrap(), "a b");
    let metrics = it.driver.run_until(it.engine.begin_metrics()).unwrap();
    assert_eq!(metrics.merged().counters.warnings(Warning::WaitCycle), 2);

    it.topic("a", Synced, -1);
    it.driver.run_for(Duration::from_secs(2));
    assert_eq!(cycle_of(&mut it, "b"), None);
}

#[test]
fn writes_with_only_acks_free_a_full_disk() {
    let mut it = Scene::new(1);
    let topic = it.topic("t", Synced, -1);
    let (mut consumer, mut writer) = (it.consumer(&topic), it.writer(&topic, &[]));
    let mut producer = it.producer(&topic);
    // The log creates its spare segments in the background.
    it.driver.run_for(Duration::from_secs(1));
    it.world.fault(Fault::Full);
    let mut send = |it: &mut Scene| {
        let receipt = producer.send([0; 4_000]).ok()?;
        it.driver.run_until(receipt).ok()
    };
    let stored = std::iter::from_fn(|| send(&mut it)).count();
    assert!((50..2_000).contains(&stored), "{stored}");
    for _ in 0..stored {
        let mut write = writer.try_write().unwrap().unwrap();
        write.ack(it.recv(&mut consumer)).unwrap();
        let receipt = write.commit();
        it.driver.run_for(Duration::from_millis(200));
        assert!(matches!(receipt.try_get(), Some(Ok(_))));
    }
    assert!(send(&mut it).is_some());
}

#[test]
fn a_shard_that_has_stored_nothing_outlasts_a_full_disk() {
    let mut it = Scene::new(2);
    let shard_of = |it: &mut Scene, name| it.topic(name, Memory, -1).shard();
    let dead = ["d0", "d1", "d2", "d3"]
        .into_iter()
        .find(|name| shard_of(&mut it, name) == 1);
    // Memory topics are gone after a restart, and have left no segment.
    it.world.kill(it.driver);
    let (mut it, dead) = (Scene::open(it.world, 2), dead.unwrap());
    it.world.fault_of(1, Fault::Full);

    let jobs = ["j0", "j1", "j2", "j3"].map(|name| it.topic(name, Synced, -1));
    let [near, far] = [0, 1].map(|shard| jobs.iter().find(|it| it.shard() == shard).unwrap());
    let refused = it
        .producer(far)
        .send("x")
        .map(|receipt| it.driver.run_until(receipt));
    assert!(
        matches!(
            refused,
            Err(SendError::DiskFull { .. }) | Ok(Err(ReceiptError::DiskFull))
        ),
        "{refused:?}"
    );
    let mut policy = Policy::default();
    policy
        .dead_letter
        .get_or_insert_with(DeadLetter::default)
        .topic = Some(dead.into());
    it.driver
        .run_until(near.update_policy_async(|it| it.clone_from(&policy)))
        .unwrap();
    let mut worker = it.consumer(near);
    it.send(near, 1);
    it.recv(&mut worker).reject();
    it.driver.run_for(Duration::from_secs(3));

    it.world.fault_of(1, Fault::Room);
    it.driver.run_for(Duration::from_secs(15));
    let stats = it.driver.run_until(it.engine.begin_stats()).unwrap();
    let backlog = |topic, sub| stats.subscription(topic, sub).unwrap().backlog_messages;
    assert_eq!((backlog(near.name(), "s"), backlog(dead, "dlq")), (0, 1));
    it.send(far, 1);
}

#[test]
fn the_first_entry_of_a_shard_may_be_a_dead_letter_on_a_full_disk() {
    let mut it = Scene::new(2);
    let jobs = it.topic("t", Memory, -1);
    let policy = update!(Policy {
        dead_letter: Some(DeadLetter::default()),
        ..Policy::default()
    });
    it.driver
        .run_until(jobs.update_policy_async(|it| it.clone_from(&policy)))
        .unwrap();
    let mut worker = it.consumer(&jobs);
    it.send(&jobs, 1);
    let job = it.recv(&mut worker);
    (0..2).for_each(|shard| it.world.fault_of(shard, Fault::Full));
    // The letter arrives while the first segment is still being created.
    let dead = it.engine.topic("t-s-DLQ").begin();
    job.reject();
    it.driver.run_until(dead).unwrap();
    it.driver.run_for(Duration::from_secs(3));
    (0..2).for_each(|shard| it.world.fault_of(shard, Fault::Room));
    it.driver.run_for(Duration::from_secs(15));
    let stats = it.driver.run_until(it.engine.begin_stats()).unwrap();
    assert_eq!(stats.subscription("t", "s").unwrap().backlog_messages, 0);
}

#[test]
fn a_topic_that_moves_after_an_ack_timeout_leaves_no_timer() {
    const TIMEOUT: Duration = Duration::from_secs(2);
    let mut it = Scene::new(2);
    let topic = it.topic("t", Synced, -1);
    let worker: fn(SubscribeBuilder) -> _ =
        |it| (it.window(1).ack_timeout(TIMEOUT)).redelivery_backoff(TIMEOUT, TIMEOUT);
    let mut hung = it.consumer_with(&topic, worker);
    it.send(&topic, 1);
    let _held = it.recv(&mut hung);
    it.driver.run_for(Duration::from_millis(1_300));
    it.send(&topic, 1);
    let mut other = it.consumer_with(&topic, worker);
    it.recv(&mut other).ack();
    it.move_to("t", 1 - topic.shard() as u32);
    it.driver.run_for(3 * TIMEOUT);
    assert_eq!(it.recv(&mut other).redelivery_count(), 1);
}
