//! Delayed delivery, deadlines and time to live.

use std::time::Duration;

use pelton::diagnostics::Why;
use pelton::error::ReceiptError;
use pelton::threading::Clock;
use pelton::{Durability, Engine, Message, Policy, Receipt, SubscriptionKind};
use pelton_shard::broker::update;

use crate::common::{LONG, eventually, memory, shared, small, some_turns, stats_of, subscribed};
use crate::first_message::FirstMessage;
use crate::fixture::Fixture;

const START_MS: u64 = 1_700_000_000_000;

/// Returns an engine with a manual clock, and a function that sets the time relative to
/// [`START_MS`].
fn with_manual_clock() -> (Engine, impl Fn(u64)) {
    let (clock, manual_clock) = Clock::manual();
    let set_ms = move |ms| {
        manual_clock.set_wall_ms(START_MS + ms);
        manual_clock.set_ns(ms * 1_000_000);
    };
    set_ms(0);
    (Engine::in_memory().clock(clock).open().unwrap(), set_ms)
}

fn stored(receipt: Receipt) -> Result<(), ReceiptError> {
    receipt.wait().map(drop)
}

#[test]
fn a_delayed_message_arrives_on_time_without_blocking_others() {
    let (engine, set_ms) = with_manual_clock();
    let (topic, mut consumer) = shared(&engine, "t", "s");
    let mut producer = topic.producer().open().unwrap();
    let deliver_at_ms = START_MS + 150;
    let later = Message::from("later").deliver_at_ms(deliver_at_ms);
    producer.send_message(later).unwrap();
    let after = Message::from("after").deliver_after(Duration::from_secs(3_600));
    producer.send_message(after).unwrap();
    producer.send("now").unwrap();
    let first = consumer.recv_timeout(LONG).unwrap().unwrap();
    assert_eq!(
        (first.payload(), first.entry().deliver_at_ms()),
        (&b"now"[..], 0)
    );
    first.ack();
    set_ms(149);
    some_turns(&engine);
    assert!(consumer.try_recv().unwrap().is_none(), "delivered early");
    set_ms(150);
    let second = consumer.recv_timeout(LONG).unwrap().unwrap();
    assert_eq!(second.payload(), b"later");
    assert_eq!(second.entry().deliver_at_ms(), deliver_at_ms);
    second.ack();
    assert_eq!(stats_of(&engine, "t", "s").delayed_entries, 1);
    // With delays disabled, the message is delivered immediately.
    let policy = update!(Policy {
        delayed_delivery_enabled: false,
        ..Policy::default()
    });
    topic.update_policy(|it| it.clone_from(&policy)).unwrap();
    assert_eq!(
        consumer.recv_timeout(LONG).unwrap().unwrap().payload(),
        b"after"
    );
}

#[test]
fn a_batch_uses_its_latest_times() {
    let engine = memory();
    let (topic, mut consumer) = subscribed(&engine, "t", "s");
    let mut producer = topic.producer().open().unwrap();
    let far = 1 << 50;
    let timed = |deliver_at_ms, deadline_ms| {
        Message::from("m")
            .deliver_at_ms(deliver_at_ms)
            .deadline_ms(deadline_ms)
    };
    let batches = [
        (
            vec![timed(7, far), timed(9, far + 5), timed(8, far + 1)],
            (9, far + 5),
        ),
        (vec![timed(7, far), timed(0, 0)], (7, 0)),
        (vec![timed(0, 0), timed(3, far)], (3, 0)),
    ];
    for (messages, expected) in batches {
        producer.send_batch(messages).unwrap();
        let delivery = consumer.recv_timeout(LONG).unwrap().unwrap();
        let entry = delivery.entry();
        assert_eq!((entry.deliver_at_ms(), entry.deadline_ms()), expected);
        delivery.ack();
    }
}

#[test]
fn messages_past_their_deadline_are_dropped_and_counted() {
    let engine = memory();
    let topic = engine.topic("t").open().unwrap();
    let mut consumer = topic
        .subscribe("s")
        .kind(SubscriptionKind::Shared)
        .manual_permits()
        .open()
        .unwrap();
    let mut producer = topic.producer().open().unwrap();
    let brief = Message::from("brief").deadline_after(Duration::from_millis(20));
    stored(producer.send_message(brief).unwrap()).unwrap();
    stored(producer.send("lasting").unwrap()).unwrap();
    let stats = eventually(&engine, ("t", "s"), |s| s.deadline_dropped_messages == 1);
    assert_eq!((stats.backlog_messages, stats.delivered_messages), (1, 0));
    consumer.grant(10).unwrap();
    let delivery = consumer.recv_timeout(LONG).unwrap().unwrap();
    assert_eq!(delivery.payload(), b"lasting");
}

#[test]
fn the_time_to_live_also_expires_unacked_messages() {
    let (engine, set_ms) = with_manual_clock();
    let (topic, mut consumer) = shared(&engine, "t", "s");
    let policy = update!(Policy {
        message_ttl_seconds: 1,
        ..Policy::default()
    });
    topic.update_policy(|it| it.clone_from(&policy)).unwrap();
    let mut producer = topic.producer().open().unwrap();
    producer.send("one").unwrap();
    let held = consumer.recv_timeout(LONG).unwrap().unwrap();
    set_ms(3_000);
    let stats = eventually(&engine, ("t", "s"), |s| s.expired_messages == 1);
    assert_eq!((stats.unacked_messages, stats.backlog_messages), (0, 0));
    held.nack(); // too late for either
    producer.send("two").unwrap();
    assert_eq!(
        consumer.recv_timeout(LONG).unwrap().unwrap().payload(),
        b"two"
    );
}

#[test]
fn a_delay_beyond_the_policy_is_refused_by_its_receipt() {
    let engine = memory();
    let (topic, _consumer) = shared(&engine, "t", "s");
    let policy = update!(Policy {
        delayed_delivery_max_delay_in_millis: 60_000,
        ..Policy::default()
    });
    topic.update_policy(|it| it.clone_from(&policy)).unwrap();
    let mut producer = topic.producer().open().unwrap();
    let hour = Message::from("m").deliver_after(Duration::from_secs(3_600));
    let refused = stored(producer.send_message(hour).unwrap());
    assert!(
        matches!(refused, Err(ReceiptError::DelayTooLong)),
        "{refused:?}"
    );
    let second = Message::from("m").deliver_after(Duration::from_secs(1));
    stored(producer.send_message(second).unwrap()).unwrap();
}

#[test]
fn a_delay_beyond_the_policy_does_not_wait_for_a_full_quota() {
    let engine = memory();
    let (topic, _consumer) = shared(&engine, "t", "s");
    let mut policy = update!(Policy {
        delayed_delivery_max_delay_in_millis: 60_000,
        ..Policy::default()
    });
    policy.backlog_quota.limit_size = 1;
    topic.update_policy(|it| it.clone_from(&policy)).unwrap();
    let mut producer = topic.producer().open().unwrap();
    stored(producer.send("fills the quota").unwrap()).unwrap();
    let hour = Message::from("m").deliver_after(Duration::from_secs(3_600));
    let refused = stored(producer.send_message(hour).unwrap());
    assert_eq!(refused, Err(ReceiptError::DelayTooLong));
}

#[test]
fn times_survive_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let deliver_at_ms = Clock::new().wall_ms() + 300;
    {
        let engine = small(directory.path()).open().unwrap();
        let (topic, _consumer) = shared(&engine, "t", "s");
        let mut producer = topic.producer().open().unwrap();
        let later = Message::from("later").deliver_at_ms(deliver_at_ms);
        stored(producer.send_message(later).unwrap()).unwrap();
        engine.shutdown(LONG);
    }
    let engine = small(directory.path()).open().unwrap();
    let (_topic, mut consumer) = shared(&engine, "t", "s");
    let delivery = consumer.recv_timeout(LONG).unwrap().unwrap();
    assert!(Clock::new().wall_ms() >= deliver_at_ms, "delivered early");
    assert_eq!(delivery.payload(), b"later");
}

fn send_delayed(it: &mut Fixture, letter: &str, delay_ms: u64) -> Result<(), ReceiptError> {
    let message = Message::from(letter).deliver_after(Duration::from_millis(delay_ms));
    let receipt = it.producer.send_message(message).unwrap();
    it.driver.run_until(receipt).map(drop)
}

#[test]
fn a_message_that_becomes_due_while_tracking_memory_is_full_arrives_once_there_is_room() {
    let world = Engine::simulated(1).tracking_bytes(4 << 10);
    let mut it = Fixture::open(world, Durability::Memory);
    let mut consumer = it.join(SubscriptionKind::Shared, |it| it);
    send_delayed(&mut it, "d", 2_000).unwrap();
    // These open the shared tail again, so that a read lease could replace the pass that ends the wait.
    it.send(&"a".repeat(100));
    for delivery in it.take(&mut consumer) {
        delivery.nack_after(Duration::from_millis(1));
    }
    let retries = it.take(&mut consumer);
    it.driver.run_for(Duration::from_secs(3));
    let why = it.why();
    assert!(matches!(why, Why::MemoryFull { .. }), "{why:?}");
    assert_eq!(retries.len(), 100);

    retries.into_iter().for_each(|it| it.ack());
    assert_eq!(it.read(&mut consumer), "d");
    send_delayed(&mut it, "e", 10).unwrap();
    assert_eq!(it.read(&mut consumer), "e");
}

#[test]
fn the_delivery_lag_of_a_scheduled_message_counts_from_its_delivery_time() {
    let cases = [
        (Durability::Memory, false),
        (Durability::Synced, false),
        (Durability::Synced, true),
    ];
    for (durability, restarts) in cases {
        let mut it = Fixture::new(durability);
        it.set_policy(&update!(Policy {
            max_delivery_lag_millis: 1_000,
            ..Policy::default()
        }));
        drop(it.join(SubscriptionKind::Shared, |it| it));
        send_delayed(&mut it, "a", 10_000).unwrap();
        send_delayed(&mut it, "b", 3_000).unwrap();
        it.send("c");
        if restarts {
            it = it.after_power_cut();
        }
        // Without a consumer, only the sweep can drop the late entries.
        it.driver.run_for(Duration::from_millis(2_500));
        assert_eq!(it.stats().backlog_entries, 2);
        it.driver.run_for(Duration::from_secs(3));
        assert_eq!(it.stats().backlog_entries, 1);
        let mut consumer = it.join(SubscriptionKind::Shared, |it| it);
        assert_eq!(it.read(&mut consumer), "");
        it.driver.run_for(Duration::from_millis(4_400));
        assert_eq!(it.read(&mut consumer), "a");
    }
}

#[test]
fn a_delay_that_the_ttl_would_cut_short_is_refused() {
    let mut it = Fixture::new(Durability::Memory);
    let mut policy = update!(Policy {
        message_ttl_seconds: 2,
        ..Policy::default()
    });
    it.set_policy(&policy);
    let mut consumer = it.join(SubscriptionKind::Shared, |it| it);
    for delay_ms in [2_100, 2_000, 1_999, 1_950] {
        let refused = send_delayed(&mut it, "a", delay_ms);
        assert_eq!(refused, Err(ReceiptError::DelayTooLong), "{delay_ms} ms");
    }
    send_delayed(&mut it, "b", 1_850).unwrap();
    it.driver.run_for(Duration::from_millis(1_900));
    assert_eq!(it.read(&mut consumer), "b");
    // A delay that is ignored cannot be cut short.
    policy.delayed_delivery_enabled = false;
    it.set_policy(&policy);
    send_delayed(&mut it, "c", 5_000).unwrap();
    assert_eq!(it.read(&mut consumer), "c");
}
