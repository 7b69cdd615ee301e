//! Partitioned handles on a thread that must not block.

use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use pelton::error::ErrorKind;
use pelton::{Engine, Fault, Message, ReceiptError};

use crate::failed::Failed;

#[test]
fn a_driver_opens_sends_receives_and_closes() {
    let world = Engine::simulated(1);
    let (engine, mut driver) = world.open_with_shards(2).unwrap();
    driver.run_until(async {
        let topic = engine.topic("t").begin_partitioned(3).await.unwrap();
        let (producer, consumer) = (topic.producer(|it| it), topic.subscribe("s", |it| it));
        assert!(producer.failed_with(ErrorKind::WouldBlock, "runs a shard"));
        assert!(consumer.failed_with(ErrorKind::WouldBlock, "runs a shard"));

        let mut consumer = topic.begin_subscribe("s", |it| it).await.unwrap();
        let mut producer = topic.begin_producer(|it| it.queue(2)).await.unwrap();
        for n in 0..30 {
            let payload = [n];
            let message = Message::new(&payload).key(&payload);
            producer.send_message_async(message).await.unwrap();
        }
        producer.close_async().await.unwrap();
        for _ in 0..30 {
            let (partition, message) = consumer.recv_message_async().await.unwrap();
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
        let mut producer = topic.begin_producer(|it| it);
        let mut consumer = topic.begin_subscribe("s", |it| it);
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
fn a_flush_reports_the_failure_that_an_unfinished_one_has_found() {
    let world = Engine::simulated(1);
    let (engine, mut driver) = world.open_with_shards(2).unwrap();
    let topic = driver.run_until(engine.topic("t").begin_partitioned(2));
    let topic = topic.unwrap();
    let failing = topic.partitions()[0].shard();
    if topic.partitions()[1].shard() == failing {
        let moved = engine.begin_move_topic("t-partition-1", 1 - failing as u32, "test");
        driver.run_until(moved).unwrap();
    }
    let key_of = |index| {
        (0..)
            .map(|n| [n])
            .find(|it: &[u8; 1]| topic.partition_of(it) == index)
    };
    let mut producer = driver.run_until(topic.begin_producer(|it| it)).unwrap();
    world.fault_of(failing, Fault::Write);
    drop(producer.route(Some(&key_of(0).unwrap())).send("fails"));
    driver.run_for(Duration::from_secs(1));
    drop(producer.route(Some(&key_of(1).unwrap())).send("waits"));

    let mut context = Context::from_waker(Waker::noop());
    assert!(pin!(producer.flush_async()).poll(&mut context).is_pending());
    assert_eq!(producer.flush(), Err(ReceiptError::WouldBlock));
    assert!(driver.run_until(producer.flush_async()).is_err());
    assert_eq!(producer.flush(), Ok(()));
}

#[cfg(feature = "stream")]
#[test]
fn a_partitioned_consumer_is_a_stream_that_follows_and_ends_with_its_topic() {
    use futures_core::Stream;

    let (engine, mut driver) = Engine::in_memory().open_driven().unwrap();
    driver.run_until(async {
        let topic = engine.topic("t").begin_partitioned(1).await.unwrap();
        let mut consumer = topic.begin_subscribe("s", |it| it).await.unwrap();
        let topic = engine.topic("t").begin_partitioned(2).await.unwrap();
        for partition in topic.partitions() {
            let mut producer = partition.producer().begin().await.unwrap();
            producer.send("x").unwrap().await.unwrap();
            partition.begin_terminate().await.unwrap();
        }
        let mut partitions = Vec::new();
        while let Some((partition, delivery)) =
            std::future::poll_fn(|it| std::pin::Pin::new(&mut consumer).poll_next(it)).await
        {
            partitions.push(partition);
            delivery.ack();
        }
        partitions.sort_unstable();
        assert_eq!(partitions, [0, 1]);
        let end = consumer.try_recv();
        assert!(matches!(end, Err(pelton::RecvError::EndOfTopic { .. })));
    });
}
