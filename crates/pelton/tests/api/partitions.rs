//! Topics with partitions: where messages go, and one consumer for all of them.

use pelton::{Engine, Message, RecvError, TopicError};

use crate::common::{LONG, memory};

#[test]
fn keys_keep_their_partition_and_their_order_across_shards() {
    let engine = Engine::in_memory().shards(2).open().unwrap();
    let topic = engine.topic("t").open_partitioned(4).unwrap();
    assert_eq!(topic.partition_of(b"key-0"), 63_679 % 4);
    let mut consumer = topic.subscribe("s", |it| it.window(2)).unwrap();
    let mut producer = topic.producer(|it| it).unwrap();
    for n in 0..200u8 {
        producer
            .send_message(Message::new(&[n / 10]).key(&[n % 10]))
            .unwrap();
    }
    producer.flush().unwrap();
    let mut next = [0; 10];
    for _ in 0..200 {
        let (partition, delivery) = consumer.recv_timeout(LONG).unwrap().unwrap();
        let key = delivery.key().unwrap();
        assert_eq!(partition, topic.partition_of(key));
        assert_eq!(delivery.payload(), [next[key[0] as usize]]);
        next[key[0] as usize] += 1;
        delivery.ack();
    }
    assert!(consumer.try_recv().unwrap().is_none());
}

#[test]
fn messages_without_a_key_go_round_and_the_end_is_that_of_the_last_partition() {
    let engine = memory();
    let topic = engine.topic("t").open_partitioned(3).unwrap();
    let mut consumer = topic.subscribe("s", |it| it).unwrap();
    let mut producer = topic.producer(|it| it).unwrap();
    for _ in 0..3 {
        producer.send_message(Message::new(b"x")).unwrap();
        let (partition, delivery) = consumer.recv_timeout(LONG).unwrap().unwrap();
        delivery.ack();
        topic.partitions()[partition].terminate().unwrap();
    }
    assert!(matches!(consumer.recv(), Err(RecvError::EndOfTopic { .. })));
}

#[test]
fn partitions_may_become_more_and_never_fewer() {
    let engine = memory();
    for (partitions, refused) in [(0, true), (3, false), (2, true), (3, false), (5, false)] {
        let opened = engine.topic("t").open_partitioned(partitions);
        assert_eq!(matches!(opened, Err(TopicError::Refused { .. })), refused);
    }
}
