//! Partitioned handles on a thread that must not block.

use std::time::Duration;

use pelton::error::ErrorKind;
use pelton::{Engine, Message};

use crate::failed::Failed;
use crate::snapshot::Stats;

#[test]
fn a_driver_opens_sends_receives_and_closes() {
    let world = Engine::simulated(1);
    let (engine, mut driver) = world.open_with_shards(2).unwrap();
    driver.run_until(async {
        let topic = engine.topic("t").begin_partitioned(3).await.unwrap();
        let (producer, consumer) = (topic.sender().open(), topic.subscribe("s").open());
        assert!(producer.failed_with(ErrorKind::WouldBlock, "runs a shard"));
        assert!(consumer.failed_with(ErrorKind::WouldBlock, "runs a shard"));

        let mut consumer = topic.subscribe("s").begin().await.unwrap();
        let sender = topic.sender().queue(2).begin().await.unwrap();
        for n in 0..30 {
            let payload = [n];
            let message = Message::new(&payload).key(&payload);
            sender.send_async(message).await.unwrap();
        }
        sender.flush_async().await.unwrap();
        for _ in 0..30 {
            let message = consumer.recv_message_async().await.unwrap();
            let partition = message.partition();
            assert_eq!(partition, topic.partition_of(message.payload()));
            message.ack();
        }
        assert!(
            consumer
                .flush_acks()
                .failed_with(ErrorKind::WouldBlock, "runs a shard")
        );
        consumer.close_async().await.unwrap();
    });
    world.cut_power(driver);

    let (engine, mut driver) = world.open_with_shards(2).unwrap();
    let stats = driver.run_until(engine.begin_stats()).unwrap();
    for index in 0..3 {
        let stats = stats.subscription(&format!("t-partition-{index}"), "s");
        assert_eq!(stats.unwrap().backlog_messages, 0);
    }
}

#[test]
fn an_open_that_is_cancelled_at_any_point_leaves_no_handle() {
    for turns in 0.. {
        let (engine, mut driver) = Engine::simulated(turns).open_with_shards(2).unwrap();
        let topic = driver.run_until(engine.topic("t").begin_partitioned(3));
        let topic = topic.unwrap();
        let mut producer = topic.sender().begin();
        let mut consumer = topic.subscribe("s").begin();
        let is_open = (0..turns).any(|_| {
            driver.run_for(Duration::from_micros(100));
            drop(producer.try_take());
            consumer.try_take().is_some()
        });
        drop((producer, consumer));
        driver.run_for(Duration::from_secs(1));
        driver.run_until(engine.begin_delete_topic("t")).unwrap();
        if is_open {
            break;
        }
    }
}

#[test]
fn a_message_stream_follows_and_ends_with_its_topic() {
    let (engine, mut driver) = Engine::in_memory().open_driven().unwrap();
    driver.run_until(async {
        let topic = engine.topic("t").begin_partitioned(1).await.unwrap();
        let consumer = topic.subscribe("s").begin().await.unwrap();
        let topic = engine.topic("t").begin_partitioned(2).await.unwrap();
        for partition in topic.partitions() {
            let mut producer = partition.producer().begin().await.unwrap();
            producer.send("x").unwrap().await.unwrap();
            partition.begin_terminate().await.unwrap();
        }
        let mut partitions = Vec::new();
        let mut stream = consumer.into_message_stream();
        while let Some(message) = stream.next().await {
            let message = message.unwrap();
            partitions.push(message.partition());
            message.ack();
        }
        partitions.sort_unstable();
        assert_eq!(partitions, [0, 1]);
        let end = stream.into_inner().try_recv();
        assert!(matches!(end, Err(pelton::RecvError::EndOfTopic { .. })));
    });
}
