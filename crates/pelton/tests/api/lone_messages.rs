//! Messages that are sent one at a time, among runs, seeks and acks in any order.

use pelton::Durability::Memory;
use pelton::SubscriptionKind::{Exclusive, Shared};
use pelton::{InitialPosition, Message, Verdict};

use crate::common::{eventually, memory, shared};
use crate::first_message::FirstMessage;
use crate::fixture::Fixture;

/// Sends `count` numbered messages of `bytes` in one turn.
fn send(fixture: &mut Fixture, count: u64, bytes: u64) {
    for _ in 0..count {
        let mut payload = vec![0; bytes as usize];
        payload[..8].copy_from_slice(&fixture.producer.sent().to_le_bytes());
        fixture.producer.send(payload).unwrap();
    }
    while fixture.driver.run_once().items > 0 {}
}

fn number(payload: &[u8]) -> u64 {
    u64::from_le_bytes(payload[..8].try_into().unwrap())
}

#[test]
fn lone_messages_and_runs_arrive_in_order_and_are_acked() {
    let mut fixture = Fixture::new(Memory);
    let mut consumer = fixture.join(Exclusive, |it| it);
    let mut got = Vec::new();
    for round in 0..200 {
        for turn in 0..=round % 40 {
            let count = 1 + u64::from((round + turn) % 7 == 0);
            send(&mut fixture, count, 60 + (round * turn) % 15);
        }
        if round % 2 == 0 {
            while let Some(delivery) = consumer.try_recv().unwrap() {
                got.push(number(delivery.payload()));
                delivery.ack();
            }
        }
        let each = |entry: pelton::consumers::Entry<'_>| {
            got.push(number(entry.payload()));
            Verdict::Ack
        };
        consumer.try_for_each(usize::MAX, each).unwrap();
    }
    fixture.run_briefly();
    let sent = fixture.producer.sent();
    assert!(got.into_iter().eq(0..sent));
    let stats = fixture.stats();
    assert_eq!((stats.acked_messages, stats.backlog_entries), (sent, 0));
}

#[test]
fn a_seek_discards_queued_lone_messages() {
    let mut fixture = Fixture::new(Memory);
    let mut consumer = fixture.join(Shared, |it| it);
    for seeks in [1, 2] {
        for count in [1, 1, 3, 1] {
            send(&mut fixture, count, 8);
        }
        (0..seeks).for_each(|_| fixture.seek(InitialPosition::Latest));
        assert!(consumer.try_recv().unwrap().is_none());
        let next = fixture.producer.sent();
        (0..2).for_each(|_| send(&mut fixture, 1, 8));
        let got = fixture.take(&mut consumer);
        assert!(got.iter().map(|it| number(it.payload())).eq(next..next + 2));
    }
}

#[test]
fn a_slot_does_not_keep_the_options_of_an_earlier_message() {
    let mut fixture = Fixture::new(Memory);
    let mut consumer = fixture.join(Exclusive, |it| it);
    let producer = fixture.topic.producer().queue(2).begin();
    let mut producer = fixture.driver.run_until(producer).unwrap();
    for deliver_at_ms in [5, 6, 0, 0, 7] {
        let message = match deliver_at_ms {
            0 => Message::new(b"x"),
            at_ms => Message::new(b"x").deliver_at_ms(at_ms),
        };
        producer.send_message(message).unwrap();
        let got = fixture.take(&mut consumer);
        assert_eq!(got[0].entry().deliver_at_ms(), deliver_at_ms);
        got.into_iter().for_each(pelton::Delivery::ack);
    }
}

#[test]
fn acks_from_several_threads_are_all_counted() {
    const MESSAGES: u64 = 20_000;
    let engine = memory();
    let (topic, mut consumer) = shared(&engine, "t", "s");
    let mut producer = topic.producer().open().unwrap();
    std::thread::scope(|scope| {
        let workers = [(); 3].map(|()| {
            let (sender, receiver) = std::sync::mpsc::channel();
            scope.spawn(move || receiver.into_iter().for_each(pelton::Delivery::ack));
            sender
        });
        scope.spawn(|| (0..MESSAGES).for_each(|_| drop(producer.send("x").unwrap())));
        for worker in workers.iter().cycle().take(MESSAGES as usize) {
            worker.send(consumer.recv().unwrap()).unwrap();
        }
    });
    let stats = eventually(&engine, ("t", "s"), |it| it.backlog_entries == 0);
    assert_eq!(stats.acked_messages, MESSAGES);
}

#[test]
fn a_turn_that_spends_its_budget_on_polled_producers_leaves_the_rest_for_the_next() {
    let (engine, mut driver) = pelton::Engine::in_memory().open_driven().unwrap();
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    // An entry with a deadline goes through its producer's queue.
    let message = Message::new(b"x").deadline_ms(u64::MAX);
    let mut open = |_| driver.run_until(topic.producer().begin()).unwrap();
    let mut producers = [0; 5].map(&mut open);
    for counts in [[1; 5], [1; 5], [16, 16, 16, 16, 1], [1, 16, 16, 16, 16]] {
        let mut receipts = Vec::new();
        for (producer, count) in producers.iter_mut().zip(counts) {
            receipts.extend((0..count).map(|_| producer.send_message(message).unwrap()));
        }
        driver.run_once();
        let answered = receipts.iter().filter(|it| it.try_get().is_some());
        assert_eq!(answered.count(), receipts.len().min(64));
        while driver.run_once().items > 0 {}
        assert!(
            receipts
                .iter()
                .all(|it| matches!(it.try_get(), Some(Ok(_))))
        );
    }
}
