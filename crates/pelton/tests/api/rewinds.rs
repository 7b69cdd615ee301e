//! A nack on an Exclusive or Failover subscription keeps the order, and repeats nothing that is acked.

use std::sync::mpsc;

use pelton::consumers::OnDrop;
use pelton::{
    Consumer, Durability, Engine, InitialPosition, Producer, SubscribeBuilder, SubscriptionKind,
    Topic, Verdict,
};

use crate::common::{LONG, small};
use crate::first_message::FirstMessage;
use crate::snapshot::Stats;

fn send(producer: &mut Producer, numbers: std::ops::Range<u32>) {
    for number in numbers {
        producer.send(number.to_le_bytes()).unwrap();
    }
    producer.flush().unwrap();
}

fn number(payload: &[u8]) -> u32 {
    u32::from_le_bytes(payload.try_into().unwrap())
}

/// Runs `test` with each kind of subscription that rewinds, on a memory and a synced topic.
fn each(test: impl Fn(&Engine, &Topic, SubscribeBuilder, Producer)) {
    for kind in [SubscriptionKind::Exclusive, SubscriptionKind::Failover] {
        for durability in [Durability::Memory, Durability::Synced] {
            let directory = tempfile::tempdir().unwrap();
            let engine = small(directory.path()).shards(2).open().unwrap();
            let topic = engine.topic("t").durability(durability).open().unwrap();
            let (builder, producer) = (topic.subscribe("s").kind(kind), topic.producer().open());
            test(&engine, &topic, builder, producer.unwrap());
        }
    }
}

fn next(consumer: &mut Consumer) -> u32 {
    let delivery = consumer.recv_timeout(LONG).unwrap().expect("a message");
    let number = number(delivery.payload());
    delivery.ack();
    number
}

/// Returns a judge that nacks every hundredth message once, and what it should see of `count`.
fn judge(count: u32) -> (impl FnMut(u32) -> Verdict + Send, Vec<u32>) {
    let mut nacked = None;
    let judge = move |number| match number % 100 == 7 && nacked.replace(number) != Some(number) {
        true => Verdict::Nack,
        false => Verdict::Ack,
    };
    let times = |it| std::iter::repeat_n(it, 1 + usize::from(it % 100 == 7));
    (judge, (0..count).flat_map(times).collect())
}

#[test]
fn the_nacked_message_comes_next_and_the_others_once() {
    each(|engine, topic, builder, mut producer| {
        let mut consumer = builder.open().unwrap();
        send(&mut producer, 0..1_001);
        let (mut judge, expected) = judge(1_001);
        for expected in expected {
            let message = consumer.recv_message_timeout(LONG).unwrap().unwrap();
            assert_eq!(number(message.payload()), expected);
            match judge(expected) {
                Verdict::Ack => message.ack(),
                _ if expected > 500 => drop(message),
                _ => {
                    message.nack();
                    engine
                        .move_topic("t", 1 - topic.shard() as u32, "")
                        .unwrap();
                }
            }
        }
    });
}

#[test]
fn for_each_stops_at_a_nack() {
    each(|_, _, builder, mut producer| {
        let mut consumer = builder.open().unwrap();
        send(&mut producer, 0..1_001);
        let ((mut judge, expected), mut seen) = (judge(1_001), Vec::new());
        while seen.last() != Some(&1_000) {
            let handled = consumer.for_each(usize::MAX, |entry| {
                seen.push(number(entry.payload()));
                judge(number(entry.payload()))
            });
            handled.unwrap();
        }
        assert_eq!(seen, expected);
    });
}

#[test]
fn a_handler_stops_at_a_nack() {
    each(|_, topic, builder, mut producer| {
        (topic.create_subscription("s", InitialPosition::Latest)).unwrap();
        // Small sends that are flushed end up in many blocks, so that a pass has several runs.
        (0..143).for_each(|it| send(&mut producer, 7 * it..7 * it + 7));
        let ((mut judge, expected), (seen, all)) = (judge(1_001), mpsc::channel());
        let _guard = builder.handler(move |entry| {
            let _ = seen.send(number(entry.payload()));
            judge(number(entry.payload()))
        });
        for expected in expected {
            assert_eq!(all.recv_timeout(LONG), Ok(expected));
        }
    });
}

#[test]
fn messages_that_are_acked_before_the_next_receive_do_not_return() {
    each(|engine, _, builder, mut producer| {
        let mut consumer = builder.open().unwrap();
        send(&mut producer, 0..6);
        let [zero, one, two, three] = [(); 4].map(|()| consumer.recv().unwrap());
        zero.nack();
        // A round trip, in which the shard could have redelivered them all.
        consumer.flush_acks().unwrap();
        engine.stats().unwrap();
        one.ack();
        two.nack();
        three.ack();
        send(&mut producer, 6..7);
        assert_eq!([(); 5].map(|()| next(&mut consumer)), [0, 2, 4, 5, 6]);
    });
}

#[test]
fn a_nack_from_another_thread_wakes_the_consumer() {
    each(|_, _, builder, mut producer| {
        let mut consumer = builder.open().unwrap();
        send(&mut producer, 0..2);
        let [zero, _one] = [(); 2].map(|()| consumer.recv().unwrap());
        std::thread::scope(|scope| {
            scope.spawn(|| zero.nack());
            assert_eq!([(); 2].map(|()| next(&mut consumer)), [0, 1]);
        });
    });
}

#[test]
fn discarded_messages_cost_no_manual_permits() {
    each(|_, _, builder, mut producer| {
        let mut consumer = builder.manual_permits().open().unwrap();
        send(&mut producer, 0..10);
        consumer.grant(4).unwrap();
        consumer.recv().unwrap().nack();
        assert_eq!([(); 3].map(|()| next(&mut consumer)), [0, 1, 2]);
        assert_eq!(consumer.permits(), 0);
    });
}

#[test]
fn only_the_unacked_part_of_a_batch_returns_and_later_messages_follow_it() {
    each(|_, _, builder, mut producer| {
        let mut consumer = builder.open().unwrap();
        for batch in [["a", "b", "c"], ["d", "e", "f"]] {
            producer.send_batch(batch).unwrap().wait().unwrap();
        }
        for (index, expected) in b"abbcdef".iter().enumerate() {
            let message = consumer.recv_message().unwrap();
            assert_eq!(message.payload(), [*expected]);
            match index {
                1 => message.nack(),
                _ => message.ack(),
            }
        }
    });
}

#[test]
fn a_seek_overrides_a_pending_rewind_and_an_ignored_nack_discards_nothing() {
    each(|_, _, builder, mut producer| {
        let mut consumer = builder.open().unwrap();
        send(&mut producer, 0..6);
        let [zero, one] = [(); 2].map(|()| consumer.recv().unwrap());
        consumer.ack_cumulative(&one).unwrap();
        drop((zero, one));
        let [two, three] = [(); 2].map(|()| consumer.recv().unwrap());
        assert_eq!([&two, &three].map(|it| number(it.payload())), [2, 3]);
        two.nack();
        consumer.seek(InitialPosition::Latest).unwrap();
        send(&mut producer, 6..7);
        assert_eq!(next(&mut consumer), 6);
    });
}

#[test]
fn a_kept_entry_that_is_acked_before_the_next_receive_does_not_return() {
    each(|engine, _, builder, mut producer| {
        let mut consumer = builder.open().unwrap();
        send(&mut producer, 0..3);
        let zero = consumer.recv().unwrap();
        let position = zero.position();
        zero.keep();
        consumer.recv().unwrap().nack();
        consumer.flush_acks().unwrap();
        engine.stats().unwrap();
        consumer.ack_position(position).unwrap();
        assert_eq!([(); 2].map(|()| next(&mut consumer)), [1, 2]);
    });
}

#[test]
fn a_request_for_redelivery_ends_the_open_batch() {
    each(|_, _, builder, mut producer| {
        let mut consumer = builder.open().unwrap();
        producer.send_batch(["a", "b", "c"]).unwrap();
        producer.send("d").unwrap();
        consumer.recv_message().unwrap().ack();
        consumer.redeliver_unacked();
        for expected in [b"b", b"c", b"d"] {
            let message = consumer.recv_message().unwrap();
            assert_eq!(message.payload(), expected);
            message.ack();
        }
    });
}

#[test]
fn the_nack_of_a_handler_repeats_no_entry_that_it_has_forwarded() {
    each(|engine, topic, builder, mut producer| {
        let target = engine.topic("target").open().unwrap();
        let mut forwarded = target.subscribe("s").open().unwrap();
        let mut forwarder = target.forwarder().unwrap();
        (topic.create_subscription("s", InitialPosition::Latest)).unwrap();
        send(&mut producer, 0..20);
        let (mut judge, _) = judge(20);
        let _guard = builder.handler(move |entry| {
            entry.forward_entry(&mut forwarder).unwrap();
            judge(number(entry.payload()))
        });
        (0..20).for_each(|expected| assert_eq!(next(&mut forwarded), expected));
    });
}

#[test]
fn a_released_entry_is_not_overtaken() {
    each(|_, _, builder, mut producer| {
        let mut consumer = builder.on_drop(OnDrop::Release).open().unwrap();
        send(&mut producer, 0..3);
        consumer.recv().unwrap().release();
        assert_eq!(next(&mut consumer), 0);
        drop(consumer.recv().unwrap());
        assert_eq!([(); 2].map(|()| next(&mut consumer)), [1, 2]);
    });
}
