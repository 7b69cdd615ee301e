//! A send does not overtake a request that was begun before it.

use std::time::Duration;

use pelton::Durability::{Memory, Synced, Written};
use pelton::SubscriptionKind::{Exclusive, Shared};
use pelton::producers::ProducerAccess;
use pelton::{
    Consumer, Driver, Engine, InitialPosition, Message, Pending, Policy, Position, Topic,
};
use pelton_shard::broker::update;

use crate::common::LONG;
use crate::common::submit_policy;
use crate::first_message::FirstMessage;
use crate::fixture::{Fixture, letters};
use crate::snapshot::Stats;

const BRIEF_RUN: Duration = Duration::from_millis(50);

type Subscribing = Vec<Pending<Result<Consumer, pelton::Error>>>;

fn begin_subscriptions(topic: &Topic, numbers: std::ops::Range<usize>) -> Subscribing {
    let subscribe = |number| topic.subscribe(format!("late-{number}"));
    Vec::from_iter(numbers.map(|it| subscribe(it).initial(InitialPosition::Latest).begin()))
}

/// Returns what each consumer receives.
fn read_all(driver: &mut Driver, subscribing: Subscribing) -> Vec<String> {
    let mut consumers = Vec::from_iter(subscribing.into_iter().map(|it| driver.run_until(it)));
    driver.run_for(BRIEF_RUN);
    let read = |consumer: &mut Consumer| {
        letters(&Vec::from_iter(std::iter::from_fn(|| {
            consumer.try_recv().unwrap()
        })))
    };
    Vec::from_iter(consumers.iter_mut().map(|it| read(it.as_mut().unwrap())))
}

#[test]
fn a_send_follows_any_number_of_subscribes() {
    // The shard takes 32 requests in a row, and its lane holds 256.
    for (durability, count) in [(Memory, 40), (Memory, 300), (Written, 1), (Synced, 40)] {
        let mut fixture = Fixture::new(durability);
        let _first = fixture.join(Exclusive, |it| it);
        fixture.send("ab");
        fixture.run_briefly();
        let subscribing = begin_subscriptions(&fixture.topic, 0..count);
        // The requests are not polled until the entry is stored.
        fixture.send("c");
        let read = read_all(&mut fixture.driver, subscribing);
        assert_eq!(read, vec!["c"; count], "{durability:?}");
    }
}

#[test]
fn a_send_follows_a_seek_that_waits_for_acks() {
    for durability in [Memory, Written] {
        let mut fixture = Fixture::new(durability);
        let mut consumer = fixture.join(Shared, |it| it);
        let positions = fixture.send("a");
        assert_eq!(fixture.read(&mut consumer), "a");
        (0..500).for_each(|_| consumer.ack_position(positions[0]).unwrap());
        let seeking = consumer.begin_seek(InitialPosition::Latest);
        fixture.send("b");
        fixture.driver.run_until(seeking).unwrap();
        assert_eq!(fixture.read(&mut consumer), "b", "{durability:?}");
    }
}

#[test]
fn a_send_follows_a_policy_a_fence_and_a_termination_that_are_being_stored() {
    let mut fixture = Fixture::new(Written);
    let policy = update!(Policy {
        deduplication_enabled: true,
        ..Policy::default()
    });
    let _setting = submit_policy(&fixture.topic, policy, |read| {
        drop(fixture.driver.run_until(read))
    });
    let numbered = Message::from("a").sequence(1);
    let receipts = [numbered; 2].map(|it| fixture.producer.send_message(it).unwrap());
    let positions = receipts.map(|it| fixture.driver.run_until(it).unwrap());
    assert_eq!(positions.map(|it| it == Position::NOWHERE), [false, true]);

    let access = ProducerAccess::ExclusiveWithFencing;
    let fencing = fixture.topic.producer().access(access).begin();
    let fenced = fixture.producer.send("b").unwrap();
    assert!(fixture.driver.run_until(fenced).is_err());

    let mut producer = fixture.driver.run_until(fencing).unwrap();
    let _terminating = fixture.topic.begin_terminate();
    assert!(
        fixture
            .driver
            .run_until(producer.send("c").unwrap())
            .is_err()
    );
}

#[test]
fn a_send_follows_a_subscribe_at_every_step_of_a_move() {
    for durability in [Memory, Written] {
        let world = Engine::simulated(1);
        let (engine, mut driver) = world.open_with_shards(2).unwrap();
        let topic = engine.topic("t").durability(durability).begin();
        let topic = driver.run_until(topic).unwrap();
        let mut producer = driver.run_until(topic.producer().begin()).unwrap();
        for turns in 0..40 {
            let moving = engine.begin_move_topic("t", 1 - topic.shard() as u32, "test");
            (0..turns).for_each(|_| driver.run_for(Duration::from_micros(20)));
            let subscribing = begin_subscriptions(&topic, turns..turns + 1);
            driver.run_until(producer.send("a").unwrap()).unwrap();
            driver.run_until(moving).unwrap();
            let read = read_all(&mut driver, subscribing);
            assert_eq!(read, ["a"], "{durability:?} after {turns} turns");
        }
    }
}

#[test]
fn a_send_follows_the_requests_of_a_partitioned_topic() {
    for durability in [Memory, Written] {
        let world = Engine::simulated(1);
        let (engine, mut driver) = world.open_with_shards(2).unwrap();
        let topic = engine
            .topic("t")
            .durability(durability)
            .begin_partitioned(4);
        let topic = driver.run_until(topic).unwrap();
        let last = &topic.partitions()[3];
        let mut producer = driver.run_until(last.producer().begin()).unwrap();
        let subscribing = topic.subscribe("s").begin();
        let refused = topic.subscribe("s").begin();
        let _creating = topic.begin_create_subscription("created", InitialPosition::Latest);
        driver.run_until(producer.send("a").unwrap()).unwrap();

        assert!(driver.run_until(refused).is_err());
        let mut consumer = driver.run_until(subscribing).unwrap();
        let delivery = consumer.try_recv().unwrap().unwrap();
        let partition = delivery.partition();
        assert_eq!((partition, delivery.payload()), (3, &b"a"[..]));
        let created = vec![last.subscribe("created").begin()];
        assert_eq!(read_all(&mut driver, created), ["a"]);
    }
}

#[test]
fn a_refused_partitioned_consumer_takes_no_partition_from_one_that_knows_fewer() {
    for durability in [Memory, Written] {
        let (engine, mut driver) = Engine::simulated(1).open_with_shards(2).unwrap();
        let [two, four] = [2, 4].map(|count| {
            let topic = engine.topic("t").durability(durability);
            driver.run_until(topic.begin_partitioned(count)).unwrap()
        });
        let last = &four.partitions()[3];
        let mut producer = driver.run_until(last.producer().begin()).unwrap();
        let first = two.subscribe("s").begin();
        let second = four.subscribe("s").begin();
        // Neither result is polled, and the send still completes.
        driver.run_until(producer.send("a").unwrap()).unwrap();
        driver.run_for(BRIEF_RUN);
        let stats = driver.run_until(engine.begin_stats()).unwrap();
        assert!(stats.subscription("t-partition-1", "s").is_some());
        assert!(stats.subscription("t-partition-3", "s").is_none());
        assert_eq!(driver.run_until(first).unwrap().partitions().len(), 4);
        assert!(driver.run_until(second).is_err());
    }
}

#[test]
fn a_dropped_partitioned_subscribe_holds_no_send_and_no_partition() {
    for turns in 0..8 {
        let (engine, mut driver) = Engine::simulated(1).open_with_shards(2).unwrap();
        let topic = engine.topic("t").durability(Written).begin_partitioned(4);
        let topic = driver.run_until(topic).unwrap();
        let producer = topic.partitions()[3].producer().begin();
        let mut producer = driver.run_until(producer).unwrap();
        let dropped = topic.subscribe("s").begin();
        let receipt = producer.send("a").unwrap();
        for _ in 0..turns {
            let _ = driver.run_once();
        }
        drop(dropped);
        let again = topic.subscribe("s").begin();
        driver.run_until(receipt).unwrap();
        driver.run_until(again).unwrap();
    }
}

#[test]
fn a_send_waits_neither_for_later_requests_nor_for_other_topics_nor_for_a_queued_producer() {
    let mut fixture = Fixture::new(Synced);
    let other = fixture.engine.topic("other").begin();
    let other = fixture.driver.run_until(other).unwrap();
    let mut of_other = begin_subscriptions(&other, 0..40);
    let access = ProducerAccess::WaitForExclusive;
    let mut queued = fixture.topic.producer().access(access).begin();
    let _earlier = begin_subscriptions(&fixture.topic, 0..1);
    let receipt = fixture.producer.send("a").unwrap();
    let mut later = begin_subscriptions(&fixture.topic, 1..40);
    fixture.driver.run_until(receipt).unwrap();
    assert!(queued.try_take().is_none());
    assert!(later[38].try_take().is_none() && of_other[39].try_take().is_none());
}

#[test]
fn a_shutdown_stores_a_send_that_waits_for_requests() {
    let mut fixture = Fixture::new(Memory);
    let begin = |it| {
        fixture
            .topic
            .begin_create_subscription(&format!("s{it}"), InitialPosition::Latest)
    };
    let _creating = Vec::from_iter((0..1_000).map(begin));
    let receipt = fixture.producer.send("a").unwrap();
    assert_eq!(fixture.driver.shutdown(LONG).unwrap().refused_entries, 0);
    receipt.try_get().unwrap().unwrap();
}
