//! A failing message is retried after a growing delay, and nothing overtakes it where there is an order.

use std::sync::mpsc;
use std::time::Duration;

use pelton::Durability::{Memory, Synced};
use pelton::SubscriptionKind::{Exclusive, Failover, KeyShared, Shared};
use pelton::consumers::Entry;
use pelton::diagnostics::Why;
use pelton::{Consumer, Delivery, Message, SubscriptionKind, Verdict};

use crate::fixture::{Fixture, letters};

const HOUR: Duration = Duration::from_secs(3_600);
const ORDERED: [SubscriptionKind; 3] = [Exclusive, Failover, KeyShared];
/// The milliseconds before each retry.
const WAITS: [u64; 13] = [
    0, 100, 200, 400, 800, 1_600, 3_200, 6_400, 12_800, 25_600, 51_200, 60_000, 60_000,
];

impl Fixture {
    pub(super) fn consumer(&mut self, kind: SubscriptionKind) -> Consumer {
        let opening = self.topic.subscribe("s").kind(kind).begin();
        self.driver.run_until(opening).unwrap()
    }

    pub(super) fn recv(&mut self, consumer: &mut Consumer) -> Delivery {
        self.driver.run_until(consumer.recv_async()).unwrap()
    }

    /// Receives and acks all entries that arrive without a timer, and returns their letters.
    pub(super) fn finish(&mut self, consumer: &mut Consumer) -> String {
        let all = self.take(consumer);
        let seen = letters(&all);
        all.into_iter().for_each(Delivery::ack);
        seen
    }

    /// Sends each letter as an entry, whose key is whether it is a capital.
    fn send_by_case(&mut self, letters: &str) {
        for letter in letters.as_bytes().chunks(1) {
            let key = [u8::from(letter[0].is_ascii_uppercase())];
            let receipt = self.producer.send_message(Message::new(letter).key(&key));
            self.driver.run_until(receipt.unwrap()).unwrap();
        }
    }
}

pub(super) fn letter(entry: &Entry<'_>) -> char {
    char::from(entry.messages().next().unwrap().payload[0])
}

#[track_caller]
fn assert_backs_off(attempts_ns: &[u64]) {
    let waits = attempts_ns.windows(2).map(|it| (it[1] - it[0]) / 1_000_000);
    let waits = Vec::from_iter(waits.take(WAITS.len()));
    let is_right = (waits.iter().zip(WAITS)).all(|(it, least)| (least..least + 20).contains(it));
    assert!(is_right && waits.len() == WAITS.len(), "{waits:?}");
}

#[test]
fn consumers_and_pools_back_off() {
    for kind in [Exclusive, Failover, Shared, KeyShared] {
        let mut f = Fixture::new(Synced);
        let (mut consumer, clock) = (f.consumer(kind), f.engine.clock());
        f.send("p");
        assert_backs_off(&Vec::from_iter((0..14).map(|count| {
            assert_eq!(f.recv(&mut consumer).redelivery_count(), count);
            clock.now_ns()
        })));
    }
    let mut f = Fixture::new(Memory);
    let opening = f.topic.subscribe("s").begin_shared();
    let (mut pool, clock) = (f.driver.run_until(opening).unwrap(), f.engine.clock());
    f.send("p");
    assert_backs_off(&Vec::from_iter((0..14).map(|_| {
        drop(f.driver.run_until(pool.recv_async()).unwrap());
        clock.now_ns()
    })));
}

#[test]
fn a_handler_backs_off_and_keeps_the_order() {
    for kind in [Exclusive, Failover, Shared, KeyShared] {
        let mut f = Fixture::new(Memory);
        drop(f.consumer(kind));
        f.send_by_case("abcX");
        let ((seen, all), clock) = (mpsc::channel(), f.engine.clock());
        let opening = (f.topic.subscribe("s").kind(kind)).begin_handler(move |entry| {
            seen.send((letter(entry), clock.now_ns())).unwrap();
            match letter(entry) == 'b' && entry.redelivery_count() < 13 {
                true => Verdict::Nack,
                false => Verdict::Ack,
            }
        });
        let _guard = f.driver.run_until(opening).unwrap();
        f.driver.run_for(HOUR);
        let all = Vec::from_iter(all.try_iter());
        let failing = all.iter().filter(|it| it.0 == 'b');
        assert_backs_off(&Vec::from_iter(failing.map(|it| it.1)));
        let mut order = Vec::from_iter(all.iter().map(|it| it.0));
        order.dedup();
        let expected = match kind {
            Shared => "abcXb",
            KeyShared => "abXbc",
            _ => "abcX",
        };
        assert_eq!(String::from_iter(order), expected, "{kind:?}");
    }
}

#[test]
fn a_stage_backs_off_and_repeats_no_entry_that_it_has_acked() {
    let mut f = Fixture::new(Synced);
    let out = f.driver.run_until(f.engine.topic("out").begin()).unwrap();
    let mut outputs = f.driver.run_until(out.subscribe("s").begin()).unwrap();
    let mut to = f.driver.run_until(out.begin_forwarder()).unwrap();
    let opening = f.topic.subscribe("s").exactly_once().begin();
    let (mut stage, clock) = (f.driver.run_until(opening).unwrap(), f.engine.clock());
    f.send("abc");
    f.run_briefly();
    let mut attempts_ns = Vec::new();
    for expected in format!("a{}c", "b".repeat(15)).chars() {
        let entry = f.driver.run_until(stage.recv_async()).unwrap();
        assert_eq!(letter(&entry.entry()), expected);
        entry.forward_entry(&mut to).unwrap();
        if expected == 'b' && entry.redelivery_count() < 14 {
            // The first retry also waits until the output of `a` is stored.
            attempts_ns.push(clock.now_ns());
        } else {
            entry.ack();
        }
    }
    assert_backs_off(&attempts_ns);
    f.driver.run_until(stage.flush_async()).unwrap();
    assert_eq!(f.finish(&mut outputs), "abc");
}

#[test]
fn an_ordered_subscription_waits_for_the_retry_and_explains_that() {
    for (kind, durability) in ORDERED
        .into_iter()
        .flat_map(|it| [(it, Memory), (it, Synced)])
    {
        let mut f = Fixture::new(durability);
        let mut consumer = f.consumer(kind);
        f.send_by_case("abcd");
        f.recv(&mut consumer).ack();
        let mut failing = None;
        for _ in 0..6 {
            let delivery = f.recv(&mut consumer);
            assert_eq!(letter(&delivery.entry()), 'b', "{kind:?}");
            failing = Some(delivery.position());
        }
        f.send_by_case("e");
        assert_eq!(f.finish(&mut consumer), "");
        let all = f.driver.run_until(f.engine.begin_explain()).unwrap();
        let names_it = |why: &Why| matches!(*why, Why::RedeliveryDelay { position, .. } if position == failing);
        assert!(all[0].reasons.iter().any(|it| names_it(&it.why)), "{all:?}");
        f.driver.run_for(HOUR);
        assert_eq!(f.finish(&mut consumer), "bcde");
        assert_eq!(f.stats().backlog_messages, 0);
    }
}

#[test]
fn only_the_key_waits_and_the_deliveries_of_other_keys_stay_valid() {
    let mut f = Fixture::new(Memory);
    let mut consumer = f.consumer(KeyShared);
    f.send_by_case("AaBbCc");
    let (other, failing) = (f.recv(&mut consumer), f.recv(&mut consumer));
    failing.nack_after(HOUR);
    assert_eq!(f.finish(&mut consumer), "BC");
    other.nack();
    assert_eq!(f.finish(&mut consumer), "A");
    f.driver.run_for(HOUR);
    assert_eq!(f.finish(&mut consumer), "abc");
    assert_eq!(f.stats().backlog_messages, 0);
}

#[test]
fn a_chosen_delay_holds_the_order_across_a_restart() {
    for kind in ORDERED {
        for retry in [Delivery::nack_after, Delivery::postpone] {
            let mut f = Fixture::new(Synced);
            let mut consumer = f.consumer(kind);
            f.send_by_case("abc");
            f.recv(&mut consumer).ack();
            retry(f.recv(&mut consumer), HOUR);
            assert_eq!(f.finish(&mut consumer), "");
            f.driver.run_until(consumer.begin_flush_acks()).unwrap();

            let mut f = f.after_power_cut();
            let mut consumer = f.consumer(kind);
            assert_eq!(f.finish(&mut consumer), "", "{kind:?}");
            f.driver.run_for(HOUR);
            assert_eq!(f.finish(&mut consumer), "bc");
        }
    }
}

#[test]
fn the_rest_of_a_batch_follows_the_retry_of_its_message() {
    for kind in ORDERED {
        let mut f = Fixture::new(Memory);
        let mut consumer = f.consumer(kind);
        let batch = [b"a", b"b", b"c"].map(|it| Message::new(it).key(b"k"));
        let receipt = f.producer.send_batch(batch).unwrap();
        f.driver.run_until(receipt).unwrap();
        for (index, expected) in b"abbbc".iter().enumerate() {
            let message = f.driver.run_until(consumer.recv_message_async()).unwrap();
            assert_eq!(message.payload(), [*expected], "{kind:?}");
            if ![1, 2].contains(&index) {
                message.ack();
            }
        }
        assert_eq!(f.stats().backlog_messages, 0);
    }
}

#[test]
fn a_nack_in_a_batch_keeps_the_order_while_the_program_holds_other_messages() {
    // The program has received the first batch, or also a part of the second.
    for (kind, received) in ORDERED
        .into_iter()
        .flat_map(|it| [(it, 2), (it, 3), (it, 4)])
    {
        let mut f = Fixture::new(Memory);
        let mut consumer = f.consumer(kind);
        for batch in [b"abc", b"def", b"ghi"] {
            let batch = batch.chunks(1).map(|it| Message::new(it).key(b"k"));
            let receipt = f.producer.send_batch(batch).unwrap();
            f.driver.run_until(receipt).unwrap();
        }
        let mut next = || f.driver.run_until(consumer.recv_message_async()).unwrap();
        let mut held = Vec::from_iter((0..received).map(|_| next()));
        let failing = held.remove(1);
        failing.nack();
        let (first, mut seen) = (next(), Vec::new());
        assert_eq!((first.payload(), first.redelivery_count()), (&b"a"[..], 1));
        // Their delivery was taken back, so this nacks nothing.
        drop(held);
        first.ack();
        for _ in 0..8 {
            let message = next();
            seen.push((message.payload()[0], message.redelivery_count()));
            message.ack();
        }
        let expected = (b'b'..=b'i').map(|it| (it, u32::from(it <= b'c')));
        assert_eq!(seen, Vec::from_iter(expected), "{kind:?}, {received}");
        assert_eq!(f.stats().backlog_messages, 0);
    }
}

#[test]
fn a_nack_does_not_interrupt_the_batch_of_another_key() {
    let mut f = Fixture::new(Memory);
    let mut consumer = f.consumer(KeyShared);
    for batch in [b"ab", b"XY"] {
        let messages = batch.chunks(1).map(|it| Message::new(it).key(batch));
        let receipt = f.producer.send_batch(messages).unwrap();
        f.driver.run_until(receipt).unwrap();
    }
    let mut next = || f.driver.run_until(consumer.recv_message_async()).unwrap();
    let (a, _b, _x) = (next(), next(), next());
    a.nack();
    let later = [next(), next()];
    assert_eq!(later.each_ref().map(|it| it.payload()), [b"Y", b"a"]);
}

#[test]
fn a_loop_of_releases_backs_off_without_counting_them() {
    for kind in [Exclusive, Failover, Shared, KeyShared] {
        let mut f = Fixture::new(Synced);
        let (mut consumer, clock) = (f.consumer(kind), f.engine.clock());
        f.send("p");
        assert_backs_off(&Vec::from_iter((0..14).map(|_| {
            let delivery = f.recv(&mut consumer);
            assert_eq!(delivery.redelivery_count(), 0);
            delivery.release();
            clock.now_ns()
        })));
    }
}

#[test]
fn a_timeout_keeps_the_order_too() {
    for kind in ORDERED {
        let mut f = Fixture::new(Memory);
        let mut consumer = f.join(kind, |it| it.ack_timeout(HOUR));
        f.send_by_case("abc");
        let _hung = f.recv(&mut consumer);
        f.driver.run_for(HOUR * 3 / 2);
        assert_eq!(f.finish(&mut consumer), "abc", "{kind:?}");
    }
}

#[test]
fn a_limit_of_its_own_ends_the_wait_and_that_of_the_policy_does_not() {
    for kind in ORDERED {
        let mut f = Fixture::new(Synced);
        let mut consumer = f.join(kind, |it| it.attempts(3));
        f.send_by_case("abc");
        for _ in 0..3 {
            let delivery = f.recv(&mut consumer);
            assert_eq!(letter(&delivery.entry()), 'a');
            delivery.nack();
        }
        assert_eq!(f.finish(&mut consumer), "bc");
        assert_eq!(f.dead_letters(), "a");
    }
    let mut f = Fixture::new(Synced);
    f.limit_attempts(1, 0);
    let mut consumer = f.consumer(Exclusive);
    f.send("ab");
    (0..5).for_each(|_| assert_eq!(letter(&f.recv(&mut consumer).entry()), 'a'));
}

#[test]
fn a_backoff_of_its_own_keeps_the_order_and_allows_cumulative_acks() {
    let mut f = Fixture::new(Memory);
    let mut consumer = f.join(Exclusive, |it| it.redelivery_backoff(HOUR, HOUR));
    f.send("abc");
    f.recv(&mut consumer).nack();
    assert_eq!(f.read(&mut consumer), "");
    f.driver.run_for(HOUR);
    let all = f.take(&mut consumer);
    assert_eq!(letters(&all), "abc");
    consumer.ack_cumulative(&all[2]).unwrap();
    assert_eq!(f.stats().backlog_messages, 0);
}
