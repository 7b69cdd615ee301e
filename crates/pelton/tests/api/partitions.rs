//! Routing, consumption and growth of partitioned topics.

use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use pelton::error::ErrorKind;
use pelton::policy::DispatchRate;
use pelton::{Durability, Engine, Message, Policy, RecvError};
use pelton_shard::broker::update;

use crate::common::{LONG, Wakes, memory};
use crate::failed::Failed;
use crate::first_message::FirstMessage;

#[test]
fn keys_keep_their_partition_and_their_order_across_shards() {
    let engine = Engine::in_memory().shards(2).open().unwrap();
    let topic = engine.topic("t").open_partitioned(4).unwrap();
    assert_eq!(topic.partition_of(b"key-0"), 63_679 % 4);
    let mut consumer = topic.subscribe("s").window(2).open().unwrap();
    let sender = topic.sender().open().unwrap();
    for n in 0..200u8 {
        sender.send(Message::new(&[n / 10]).key(&[n % 10])).unwrap();
    }
    sender.flush().unwrap();
    let mut next = [0; 10];
    for _ in 0..200 {
        let delivery = consumer.recv_timeout(LONG).unwrap().unwrap();
        let partition = delivery.partition();
        let key = delivery.first().key.unwrap();
        assert_eq!(partition, topic.partition_of(key));
        assert_eq!(delivery.payload(), [next[key[0] as usize]]);
        next[key[0] as usize] += 1;
        delivery.ack();
    }
    assert!(consumer.try_recv().unwrap().is_none());
}

#[test]
fn every_message_of_a_batch_is_received_and_acked_on_its_own() {
    let engine = memory();
    let topic = engine.topic("t").open_partitioned(2).unwrap();
    let mut consumer = topic.subscribe("s").open().unwrap();
    let mut producer = topic.partitions()[1].producer().open().unwrap();
    producer.send_batch(["a", "b", "c"]).unwrap();
    let a = consumer.recv_message().unwrap();
    let b = consumer.try_recv_message().unwrap().unwrap();
    let c = consumer.recv_message_timeout(LONG).unwrap().unwrap();
    let got = [&a, &b, &c].map(|it| (it.partition(), it.payload()[0]));
    assert_eq!(got, [(1, b'a'), (1, b'b'), (1, b'c')]);
    a.ack();
    b.nack();
    c.ack();
    assert_eq!(consumer.recv_message().unwrap().payload(), b"b");
}

#[test]
fn unkeyed_messages_are_round_robin_and_the_topic_ends_with_its_last_partition() {
    let engine = memory();
    let topic = engine.topic("t").open_partitioned(3).unwrap();
    let mut consumer = topic.subscribe("s").open().unwrap();
    let sender = topic.sender().open().unwrap();
    for _ in 0..3 {
        sender.send(Message::new(b"x")).unwrap();
        let delivery = consumer.recv_timeout(LONG).unwrap().unwrap();
        let partition = delivery.partition();
        delivery.ack();
        topic.partitions()[partition].terminate().unwrap();
    }
    assert!(matches!(consumer.recv(), Err(RecvError::EndOfTopic { .. })));
}

#[test]
fn the_partition_count_can_grow_but_not_shrink() {
    let engine = memory();
    for (partitions, refused) in [(0, true), (3, false), (2, true), (3, false), (5, false)] {
        let opened = engine.topic("t").open_partitioned(partitions);
        assert_eq!(
            opened.failed_with(ErrorKind::Conflict, "opening topic"),
            refused
        );
    }
}

#[test]
fn new_partitions_inherit_durable_subscriptions() {
    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::builder(dir.path()).open().unwrap();
    let topic = engine.topic("t").open_partitioned(1).unwrap();
    drop(topic.subscribe("s").open().unwrap());
    let topic = engine.topic("t").open_partitioned(4).unwrap();
    let sender = topic.sender().open().unwrap();
    for n in 0..100 {
        sender.send(Message::new(&[n])).unwrap();
    }
    sender.flush().unwrap();
    let mut consumer = topic.subscribe("s").open().unwrap();
    let mut received = Vec::new();
    for _ in 0..100 {
        let delivery = consumer.recv_timeout(LONG).unwrap().unwrap();
        received.push(delivery.payload()[0]);
        delivery.ack();
    }
    received.sort_unstable();
    assert_eq!(received, Vec::from_iter(0..100));
}

#[test]
fn a_name_too_long_for_the_last_partition_creates_nothing() {
    let (engine, name) = (memory(), "t".repeat(500));
    let refused = engine.topic(&name).open_partitioned(11);
    assert!(refused.failed_with(ErrorKind::Invalid, "its name"));
    // Refused if any second partition had been left behind.
    engine.topic(&name).open_partitioned(1).unwrap();
}

fn for_all(rate: DispatchRate) -> Policy {
    update!(Policy {
        dispatch_rate: DispatchRate {
            whole_topic: true,
            ..rate
        },
        ..Policy::default()
    })
}

#[test]
fn partitions_on_two_shards_share_one_rate_limit() {
    let engine = Engine::in_memory().shards(2).open().unwrap();
    let topic = engine.topic("t").open_partitioned(8).unwrap();
    let start_ns = engine.clock().now_ns();
    let policy = for_all(DispatchRate::messages_per_second(200));
    topic.update_policy(|it| it.clone_from(&policy)).unwrap();
    let mut consumer = topic.subscribe("s").open().unwrap();
    let sender = topic.sender().open().unwrap();
    for _ in 0..300 {
        sender.send(Message::new(b"m")).unwrap();
    }
    for _ in 0..300 {
        consumer.recv_timeout(LONG).unwrap().unwrap().ack();
    }
    assert!(engine.clock().now_ns() - start_ns >= 490_000_000);
}

#[test]
fn a_whole_topic_limit_survives_moves_and_a_power_cut() {
    let world = Engine::simulated(1);
    for is_new in [true, false] {
        let (engine, mut driver) = world.open_with_shards(3).unwrap();
        let (mut topics, mut consumers) = (Vec::new(), Vec::new());
        for number in 0..4 {
            let topic = engine.topic(format!("t-partition-{number}"));
            let topic = topic.durability(Durability::Synced).begin();
            let topic = driver.run_until(topic).unwrap();
            consumers.push(driver.run_until(topic.subscribe("s").begin()).unwrap());
            if is_new {
                let policy = for_all(DispatchRate::messages_per_second(100));
                driver
                    .run_until(topic.update_policy_async(|it| it.clone_from(&policy)))
                    .unwrap();
                let mut producer = driver.run_until(topic.producer().begin()).unwrap();
                (0..500).for_each(|_| drop(producer.send([0])));
                driver.run_until(producer.send([0]).unwrap()).unwrap();
            }
            topics.push(topic);
        }
        let mut receive = || {
            let mut got = 0u64;
            for consumer in &mut consumers {
                while let Some(delivery) = consumer.try_recv().unwrap() {
                    delivery.ack();
                    got += 1;
                }
            }
            got
        };
        driver.run_for(Duration::from_secs(1));
        receive();
        for topic in &topics {
            let to = (topic.shard() + 1) % 3;
            let _moving = engine.begin_move_topic(topic.name(), to as u32, "test");
            driver.run_for(Duration::from_secs(1));
            assert_eq!(topic.shard(), to);
            let got = receive();
            assert!(got.abs_diff(100) <= 3 * (2 + 1), "{got}");
        }
        world.cut_power(driver);
    }
}

#[test]
fn a_deleted_partition_that_is_opened_by_name_has_the_subscriptions_of_the_next() {
    let engine = memory();
    let topic = engine.topic("t").open_partitioned(2).unwrap();
    drop(topic.subscribe("s").open().unwrap());
    engine.delete_topic("t-partition-0").unwrap();
    let first = engine.topic("t-partition-0").open().unwrap();
    assert_eq!(first.subscriptions().unwrap().len(), 1);
}

#[test]
fn a_topic_that_already_had_the_name_of_a_new_partition_gets_the_subscriptions() {
    let engine = memory();
    let stray = engine.topic("t-partition-3").open().unwrap();
    let topic = engine.topic("t").open_partitioned(2).unwrap();
    drop(topic.subscribe("s").open().unwrap());
    engine.topic("t-partition-3").open().unwrap();
    engine.topic("t").open_partitioned(4).unwrap();
    assert_eq!(stray.subscriptions().unwrap().len(), 1);
}

#[test]
fn each_of_many_idle_partitions_wakes_its_consumer() {
    let engine = memory();
    let topic = engine.topic("t").open_partitioned(70).unwrap();
    let mut consumer = topic.subscribe("s").open().unwrap();
    for index in [69, 0, 63, 64, 8, 69] {
        let mut producer = topic.partitions()[index].producer().open().unwrap();
        for _ in 0..3 {
            let wakes = Arc::new(Wakes::default());
            let waker = Waker::from(Arc::clone(&wakes));
            assert!(
                consumer
                    .poll_recv(&mut Context::from_waker(&waker))
                    .is_pending()
            );
            producer.send("m").unwrap();
            let deadline_ns = engine.clock().now_ns() + LONG.as_nanos() as u64;
            while wakes.take() == 0 {
                assert!(engine.clock().now_ns() < deadline_ns, "no wake-up");
                std::thread::yield_now();
            }
            let delivery = consumer.recv_timeout(LONG).unwrap().unwrap();
            let from = delivery.partition();
            assert_eq!(from, index);
            delivery.ack();
        }
    }
    engine.shutdown(LONG);
    assert!(consumer.recv_timeout(LONG).is_err());
}
