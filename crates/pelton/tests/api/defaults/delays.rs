//! No message is received before its delivery time, or after its deadline.

use std::sync::mpsc;
use std::time::Duration;

use pelton::Durability::{Memory, Synced};
use pelton::SubscriptionKind::{Exclusive, Failover, KeyShared, Shared};
use pelton::diagnostics::Why;
use pelton::error::ErrorKind;
use pelton::{Consumer, InitialPosition, Message, Policy, Verdict};
use pelton_shard::broker::update;

use super::retries::letter;
use crate::failed::Failed;
use crate::fixture::{Fixture, letters};

const HOUR: Duration = Duration::from_secs(3_600);

impl Fixture {
    fn send_with_deadline(&mut self, letter: &str, after: Duration) {
        let receipt = (self.producer).send_message(Message::from(letter).deadline_after(after));
        self.driver.run_until(receipt.unwrap()).unwrap();
    }
}

#[test]
fn every_kind_holds_a_delayed_message_also_across_a_restart() {
    for kind in [Exclusive, Failover, Shared, KeyShared] {
        let mut f = Fixture::new(Synced);
        let mut consumer = f.consumer(kind);
        f.send_delayed(&["a"], HOUR);
        f.send("b");
        assert_eq!(f.finish(&mut consumer), "b");
        f.driver.run_until(consumer.begin_flush_acks()).unwrap();

        let mut f = f.after_power_cut();
        let mut consumer = f.consumer(kind);
        f.send("c");
        assert_eq!(f.finish(&mut consumer), "c");
        f.driver.run_for(HOUR);
        f.send("d");
        assert_eq!(f.finish(&mut consumer), "ad");
        assert_eq!(f.stats().backlog_messages, 0);
    }
}

#[test]
fn a_reader_ignores_delays() {
    let mut f = Fixture::new(Memory);
    let opening = f.topic.reader(InitialPosition::Earliest).begin();
    let mut reader = f.driver.run_until(opening).unwrap();
    f.send_delayed(&["a"], HOUR);
    f.run_briefly();
    assert!(reader.try_read().unwrap().is_some());
}

#[test]
fn a_cumulative_ack_covers_exactly_what_was_received_up_to_it() {
    for durability in [Memory, Synced] {
        let mut f = Fixture::new(durability);
        let mut consumer = f.consumer(Exclusive);
        f.send_delayed(&["x"], 2 * HOUR);
        f.send_delayed(&["y"], HOUR);
        f.send_delayed(&["z"], 9 * HOUR);
        f.send("abc");
        let mut all = f.take(&mut consumer);
        consumer.ack_cumulative(&all[0]).unwrap();
        assert_eq!(f.stats().backlog_messages, 5);

        f.driver.run_for(3 * HOUR);
        f.send("d");
        // The consumer has prefetched two of the delayed messages by now.
        consumer.ack_cumulative(&all[1]).unwrap();
        assert_eq!(f.stats().backlog_messages, 5);
        all.extend(f.take(&mut consumer));
        assert_eq!(letters(&all), "abcyxd");
        for (last, backlog) in [(3, 3), (5, 1)] {
            consumer.ack_cumulative(&all[last]).unwrap();
            assert_eq!(f.stats().backlog_messages, backlog);
        }
        drop(all);
        f.driver.run_for(9 * HOUR);
        assert_eq!(f.finish(&mut consumer), "z");
    }
}

#[test]
fn the_cumulative_ack_of_a_stale_delivery_covers_no_delayed_message() {
    let mut f = Fixture::new(Memory);
    let mut consumer = f.consumer(Exclusive);
    f.send_delayed(&["x"], HOUR);
    f.send("ab");
    let stale = f.take(&mut consumer);
    f.driver.run_for(2 * HOUR);
    consumer.redeliver_unacked();
    f.run_briefly();
    consumer.ack_cumulative(&stale[1]).unwrap();
    assert_eq!(f.stats().backlog_messages, 1);
    assert_eq!(letter(&f.recv(&mut consumer).entry()), 'x');
}

#[test]
fn a_stage_waits_for_a_delayed_message() {
    for restarts in [false, true] {
        let mut f = Fixture::new(Synced);
        drop(f.consumer(Shared));
        f.send("a");
        f.send_delayed(&["b"], 2 * HOUR);
        f.send_delayed(&["c"], HOUR);
        f.send("d");
        if restarts {
            f = f.after_shutdown();
        }
        let (seen, all) = mpsc::channel();
        let opening = (f.topic.subscribe("s").exactly_once()).begin_handler(move |entry| {
            seen.send(letter(entry)).unwrap();
            Verdict::Ack
        });
        let _guard = f.driver.run_until(opening).unwrap();
        f.driver.run_for(HOUR * 3 / 2);
        assert_eq!(String::from_iter(all.try_iter()), "a");
        assert!(matches!(f.why(), Why::Delayed { .. }), "{:?}", f.why());
        f.driver.run_for(HOUR);
        assert_eq!(String::from_iter(all.try_iter()), "bcd");
    }
}

#[test]
fn an_output_keeps_its_delay_and_its_deadline_and_cannot_have_an_id() {
    for is_exactly_once in [false, true] {
        let mut f = Fixture::new(Memory);
        let out = f.engine.topic("out").durability(Memory).begin();
        let out = f.driver.run_until(out).unwrap();
        let mut outputs = f.driver.run_until(out.subscribe("s").begin()).unwrap();
        let mut to = f.driver.run_until(out.begin_forwarder()).unwrap();
        let handler = move |entry: &pelton::HandlerDelivery<'_>| {
            let refused = entry.forward(&mut to, Message::from("i").id(b"id"));
            assert!(refused.failed_with(ErrorKind::Invalid, "forwarding to"));
            let output = match letter(entry) {
                'd' => Message::from("d").deliver_after(HOUR),
                'l' => Message::from("l").deadline_ms(1),
                _ => Message::from("p"),
            };
            entry.forward(&mut to, output).unwrap();
            Verdict::Ack
        };
        let opening = match is_exactly_once {
            true => f.topic.subscribe("s").exactly_once().begin_handler(handler),
            false => f.topic.subscribe("s").begin_handler(handler),
        };
        let _guard = f.driver.run_until(opening).unwrap();
        f.send("pppdlp");
        assert_eq!(f.finish(&mut outputs), "pppp");
        f.driver.run_for(HOUR);
        assert_eq!(f.finish(&mut outputs), "d");
    }
}

#[test]
fn a_prefetched_message_is_not_received_after_its_deadline() {
    for kind in [Exclusive, Failover, Shared, KeyShared] {
        for durability in [Memory, Synced] {
            let mut f = Fixture::new(durability);
            let mut consumer = f.consumer(kind);
            f.send_with_deadline("a", HOUR);
            for _ in 0..100 {
                f.send_with_deadline("x", HOUR);
            }
            f.send_with_deadline("b", 3 * HOUR);
            f.send("c");
            // Under a read lease, this takes the others too.
            f.recv(&mut consumer).ack();
            f.driver.run_for(2 * HOUR);
            assert_eq!(f.finish(&mut consumer), "bc", "{kind:?}");
            let stats = f.stats();
            assert_eq!(
                (stats.deadline_dropped_messages, stats.backlog_messages),
                (100, 0)
            );
        }
    }
}

#[test]
fn every_way_to_receive_skips_what_has_become_late_during_the_last_message() {
    type Receive = fn(&mut Consumer, &mut dyn FnMut(&[u8]));
    let ways: [Receive; 3] = [
        |from, handle| {
            while let Some(message) = from.try_recv_message().unwrap() {
                handle(message.payload());
                message.ack();
            }
        },
        |from, handle| {
            while let Some(delivery) = from.try_recv().unwrap() {
                delivery.messages().for_each(|it| handle(it.payload));
                delivery.ack();
            }
        },
        |from, handle| {
            let handled = from.try_for_each(100, |entry| {
                entry.messages().for_each(|it| handle(it.payload));
                Verdict::Ack
            });
            handled.unwrap();
        },
    ];
    let step = Duration::from_millis(10);
    for (receive, durability) in ways.into_iter().flat_map(|it| [(it, Memory), (it, Synced)]) {
        let mut f = Fixture::new(durability);
        let mut consumer = f.consumer(Exclusive);
        // A run without deadlines lies between two that have some.
        for (steps, expected) in [
            ([1, 1, 2, 2], "ac"),
            ([0; 4], "abcd"),
            ([9, 0, 2, 3], "abd"),
        ] {
            let (now_ms, mut received) = (f.engine.clock().wall_ms() + 1_000, Vec::new());
            for (letter, steps) in ["a", "b", "c", "d"].into_iter().zip(steps) {
                let deadline_ms = if steps == 0 { 0 } else { now_ms + 10 * steps };
                let receipt = f
                    .producer
                    .send_message(Message::from(letter).deadline_ms(deadline_ms));
                f.driver.run_until(receipt.unwrap()).unwrap();
            }
            let left_ms = now_ms - f.engine.clock().wall_ms();
            f.driver.run_for(Duration::from_millis(left_ms));
            receive(&mut consumer, &mut |payload| {
                received.extend_from_slice(payload);
                f.driver.run_for(step);
            });
            assert_eq!(received, expected.as_bytes(), "{durability:?}");
        }
    }
}

#[test]
fn a_prefetched_message_is_not_received_after_the_lag_of_the_policy() {
    let mut f = Fixture::new(Memory);
    f.set_policy(&update!(Policy {
        max_delivery_lag_millis: 60_000,
        ..Policy::default()
    }));
    let mut consumer = f.consumer(Exclusive);
    f.send("abc");
    f.recv(&mut consumer).ack();
    f.driver.run_for(HOUR);
    f.send("d");
    assert_eq!(f.finish(&mut consumer), "d");
    assert_eq!(f.stats().deadline_dropped_messages, 2);
}

#[test]
fn a_handler_that_has_waited_is_not_called_after_a_deadline() {
    let mut f = Fixture::new(Memory);
    drop(f.consumer(Exclusive));
    f.send("a");
    f.send_with_deadline("x", HOUR);
    f.send("b");
    let ((seen, all), mut has_waited) = (mpsc::channel(), false);
    let opening = f.topic.subscribe("s").begin_handler(move |entry| {
        if !std::mem::replace(&mut has_waited, true) {
            return entry.postpone(2 * HOUR);
        }
        seen.send(letter(entry)).unwrap();
        Verdict::Ack
    });
    let _guard = f.driver.run_until(opening).unwrap();
    f.driver.run_for(3 * HOUR);
    assert_eq!(String::from_iter(all.try_iter()), "ab");
    let stats = f.stats();
    assert_eq!(
        (stats.deadline_dropped_messages, stats.backlog_messages),
        (1, 0)
    );
}
