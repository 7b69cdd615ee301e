//! The public simulation API.

use std::time::Duration;

use pelton::diagnostics::{FailureKind, Unhealthy, Why};
use pelton::error::ReceiptError;
use pelton::simulation::{Fault, Simulation};
use pelton::{Driver, Durability, Engine, InitialPosition, Message, SubscriptionKind, Topic};

use crate::first_message::FirstMessage;
use crate::fixture::Fixture;

fn open(world: &Simulation) -> (Engine, Driver, Topic) {
    let (engine, mut driver) = world.open().unwrap();
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    (engine, driver, topic)
}

/// Creates a subscription, so that the topic retains entries.
fn keep(driver: &mut Driver, topic: &Topic) {
    drop(driver.run_until(topic.subscribe("s").begin()).unwrap());
}

/// Repeatedly sends, receives, acks and cuts power. Returns the time and number of each delivery.
fn run(seed: u64) -> Vec<(u64, u32)> {
    let world = Engine::simulated(seed);
    let (mut came, mut next) = (Vec::new(), 0u32);
    for _ in 0..4 {
        let (engine, mut driver, topic) = open(&world);
        let subscribe = topic.subscribe("s").initial(InitialPosition::Earliest);
        let mut consumer = driver.run_until(subscribe.begin()).unwrap();
        let mut producer = driver.run_until(topic.producer().begin()).unwrap();
        for _ in 0..world.below(30) {
            let receipt = producer.send(next.to_le_bytes()).unwrap();
            driver.run_until(receipt).unwrap();
            next += 1;
            let delivery = driver.run_until(consumer.recv_async()).unwrap();
            let number = u32::from_le_bytes(delivery.payload().try_into().unwrap());
            came.push((engine.clock().now_ns(), number));
            if world.below(3) > 0 {
                delivery.ack();
            }
        }
        world.cut_power(driver);
    }
    came
}

#[test]
fn the_same_seed_reproduces_a_run_exactly() {
    let runs = [1, 2, 3].map(run);
    assert_eq!(runs, [1, 2, 3].map(run));
    assert!(runs[0] != runs[1] && runs[1] != runs[2]);
}

#[test]
fn receipted_entries_survive_any_power_cut() {
    for seed in 0..30 {
        let world = Engine::simulated(seed);
        let mut receipted = 0u32;
        for _ in 0..3 {
            let (_engine, mut driver, topic) = open(&world);
            keep(&mut driver, &topic);
            let mut producer = driver.run_until(topic.producer().begin()).unwrap();
            for _ in 0..world.below(20) {
                let receipt = producer.send(receipted.to_le_bytes()).unwrap();
                driver.run_until(receipt).unwrap();
                receipted += 1;
            }
            // Leave one entry in flight.
            let _unknown = producer.send(u32::MAX.to_le_bytes()).unwrap();
            driver.run_for(Duration::from_nanos(world.below(500_000)));
            world.cut_power(driver);
        }
        let (_engine, mut driver, topic) = open(&world);
        let subscribe = topic.subscribe("s").initial(InitialPosition::Earliest);
        let mut consumer = driver.run_until(subscribe.begin()).unwrap();
        driver.run_for(Duration::from_secs(1));
        let mut found = Vec::new();
        while let Some(delivery) = consumer.try_recv().unwrap() {
            let number = u32::from_le_bytes(delivery.payload().try_into().unwrap());
            found.extend(Some(number).filter(|&number| number < u32::MAX));
            delivery.ack();
        }
        assert!(found.into_iter().eq(0..receipted), "seed {seed}");
    }
}

#[test]
fn simulated_time_advances_without_waiting() {
    let world = Engine::simulated(7);
    let (engine, mut driver, topic) = open(&world);
    let subscribe = topic.subscribe("s").kind(SubscriptionKind::Shared);
    let mut consumer = driver.run_until(subscribe.begin()).unwrap();
    let mut producer = driver.run_until(topic.producer().begin()).unwrap();
    let due_ms = engine.clock().wall_ms() + 3_600_000;
    let later = Message::new(b"later").deliver_at_ms(due_ms);
    driver
        .run_until(producer.send_message(later).unwrap())
        .unwrap();
    let delivery = driver.run_until(consumer.recv_async()).unwrap();
    assert_eq!(delivery.payload(), b"later");
    assert_eq!(engine.clock().wall_ms(), due_ms);
    delivery.ack();
}

#[test]
fn a_failed_sync_gives_an_unknown_receipt_and_the_engine_recovers() {
    let world = Engine::simulated(7);
    let (_engine, mut driver, topic) = open(&world);
    keep(&mut driver, &topic);
    let mut producer = driver.run_until(topic.producer().begin()).unwrap();
    driver.run_until(producer.send("kept").unwrap()).unwrap();
    world.fault(Fault::Sync);
    let outcome = driver.run_until(producer.send("lost?").unwrap());
    assert!(
        matches!(outcome, Err(ReceiptError::Unknown { .. })),
        "{outcome:?}"
    );
    world.kill(driver);
    let (_engine, mut driver, topic) = open(&world);
    let subscribe = topic.subscribe("s").initial(InitialPosition::Earliest);
    let mut consumer = driver.run_until(subscribe.begin()).unwrap();
    let delivery = driver.run_until(consumer.recv_async()).unwrap();
    assert_eq!(delivery.payload(), b"kept");
}

#[test]
#[should_panic(expected = "something that will never happen")]
fn a_simulated_deadlock_panics() {
    let world = Engine::simulated(7);
    let (_engine, mut driver, topic) = open(&world);
    let mut consumer = driver.run_until(topic.subscribe("s").begin()).unwrap();
    let _ = driver.run_until(consumer.recv_async());
}

#[test]
fn shutdown_completes_while_a_handler_forwards_drained_entries() {
    let world = Engine::simulated(7);
    let (engine, mut driver, topic) = open(&world);
    let sink = driver.run_until(engine.topic("sink").begin()).unwrap();
    let mut sink = driver.run_until(sink.begin_forwarder()).unwrap();
    let shared = topic.subscribe("s").kind(SubscriptionKind::Shared);
    let handler = shared.begin_handler(move |entry| {
        entry.forward_entry(&mut sink).unwrap();
        pelton::Verdict::Ack
    });
    let _guard = driver.run_until(handler).unwrap();
    let mut producer = driver.run_until(topic.producer().begin()).unwrap();
    (0..500).for_each(|_| drop(producer.send("x")));
    assert!(driver.shutdown(Duration::from_millis(50)).unwrap().clean);
}

#[test]
fn write_faults_affect_every_durability_that_uses_the_disk() {
    for durability in [Durability::Memory, Durability::Written, Durability::Synced] {
        for fault in [Fault::Write, Fault::ShortWrite, Fault::Sync] {
            let case = format!("{fault:?} on {durability:?}");
            let mut fixture = Fixture::new(durability);
            let _consumer = fixture.join(SubscriptionKind::Shared, |it| it);
            fixture.send("a");
            fixture.driver.run_for(Duration::from_secs(5));
            // Faults that find no operation must not displace the next one.
            (0..8).for_each(|_| fixture.world.fault(Fault::Read));
            fixture.world.fault(fault);
            let outcome = fixture
                .driver
                .run_until(fixture.producer.send("b").unwrap());
            let poisons = durability != Durability::Memory && fault != Fault::ShortWrite;
            let is_receipted_first = (durability, fault) == (Durability::Written, Fault::Sync);
            assert_eq!(outcome.is_err(), poisons && !is_receipted_first, "{case}");
            if is_receipted_first {
                fixture.driver.shutdown(Duration::from_secs(5)); // forces a sync
            } else {
                let problem = fixture.engine.health()[0].problem();
                assert_eq!(problem, poisons.then_some(Unhealthy::Poisoned), "{case}");
            }
            let counted = fixture.engine.health()[0].failures(FailureKind::LogPoisoned);
            assert_eq!(counted, u64::from(poisons), "{case}");
        }
    }
}

#[test]
fn read_and_create_faults_are_counted_and_lose_nothing() {
    use Fault::{Create, Interrupt, Read, ReadOutage, ShortRead};
    for durability in [Durability::Written, Durability::Synced] {
        for fault in [Read, ReadOutage, ShortRead, Interrupt, Create] {
            let case = format!("{fault:?} on {durability:?}");
            let mut fixture = Fixture::new(durability);
            drop(fixture.join(SubscriptionKind::Exclusive, |it| it));
            fixture.send("abc");
            fixture.driver.shutdown(Duration::from_secs(5));
            let mut fixture = fixture.after_power_cut();
            fixture.world.fault(fault);
            let mut consumer = fixture.join(SubscriptionKind::Exclusive, |it| it);
            fixture.driver.run_for(Duration::from_secs(60));
            assert_eq!(fixture.read(&mut consumer), "abc", "{case}");
            drop(consumer);
            let errors =
                |fixture: &Fixture| fixture.engine.health()[0].failures(FailureKind::DiskError);
            let is_counted = (0..1_000).any(|_| errors(&fixture) > 0 || !send_large(&mut fixture));
            // A short read is repeated and is no error.
            assert!(is_counted || fault == ShortRead, "{case}");
        }
    }
}

#[test]
fn a_read_that_keeps_failing_is_unhealthy_until_it_succeeds() {
    let mut fixture = Fixture::new(Durability::Synced);
    drop(fixture.join(SubscriptionKind::Exclusive, |it| it));
    fixture.send("a");
    fixture.driver.shutdown(Duration::from_secs(5));
    let mut fixture = fixture.after_power_cut();
    fixture.world.fault(Fault::ReadOutage);
    let mut consumer = fixture.join(SubscriptionKind::Exclusive, |it| it);
    let problem = |fixture: &Fixture| fixture.engine.health()[0].problem();
    for tenth in 0..600 {
        fixture.world.fault(Fault::ReadOutage);
        fixture.driver.run_for(Duration::from_millis(100));
        match tenth {
            ..90 => assert_eq!(problem(&fixture), None),
            90..250 => {}
            _ => assert_eq!(problem(&fixture), Some(Unhealthy::DiskFailing)),
        }
    }
    fixture.driver.run_for(Duration::from_secs(200));
    assert_eq!(problem(&fixture), None);
    assert_eq!(fixture.read(&mut consumer), "a");
}

/// Returns whether the message was stored.
fn send_large(fixture: &mut Fixture) -> bool {
    let receipt = fixture.producer.send([7; 8 << 10]);
    fixture.run_briefly();
    receipt.is_ok_and(|receipt| fixture.driver.run_until(receipt).is_ok())
}

#[test]
fn a_full_disk_is_unhealthy_until_there_is_room() {
    for durability in [Durability::Written, Durability::Synced] {
        let mut fixture = Fixture::new(durability);
        drop(fixture.join(SubscriptionKind::Shared, |it| it));
        fixture.send("a");
        fixture.run_briefly();
        fixture.world.fault(Fault::Full);
        assert!((0..10_000).any(|_| !send_large(&mut fixture)));
        let health = fixture.engine.health().remove(0);
        assert_eq!(health.problem(), Some(Unhealthy::DiskFull));
        assert_eq!(health.failures(FailureKind::DiskFull), 1);
        fixture.world.fault(Fault::Room);
        fixture.driver.run_for(Duration::from_secs(5));
        assert_eq!(fixture.engine.health()[0].problem(), None);
    }
}

#[test]
fn a_handler_that_panics_is_counted_and_leaves_the_shard_healthy() {
    let mut fixture = Fixture::new(Durability::Memory);
    let subscribe = fixture.topic.subscribe("s");
    let handler = subscribe.begin_handler(|_| panic!("this panic is part of the test"));
    let _guard = fixture.driver.run_until(handler).unwrap();
    fixture.send("a");
    fixture.run_briefly();
    let health = fixture.engine.health().remove(0);
    assert_eq!(health.failures(FailureKind::HandlerPanicked), 1);
    assert_eq!(health.problem(), None);
}

#[test]
fn explain_always_lists_a_subscription_without_consumers() {
    for durability in [Durability::Memory, Durability::Written, Durability::Synced] {
        let world = Engine::simulated(7);
        let (engine, mut driver) = world.open_with_shards(2).unwrap();
        let topic = engine.topic("t").durability(durability).begin();
        let topic = driver.run_until(topic).unwrap();
        keep(&mut driver, &topic);
        let mut producer = driver.run_until(topic.producer().begin()).unwrap();
        driver.run_for(Duration::from_secs(1));
        let mut moves = Vec::new();
        for round in 0..600 {
            if round >= 300 && round % 20 == 0 {
                moves.push(engine.begin_move_topic("t", round / 20 % 2, "test"));
            }
            drop(producer.send("x").unwrap());
            for _ in 0..world.below(4) {
                driver.run_once();
                driver.park(Duration::from_millis(1));
            }
            let all = driver.run_until(engine.begin_explain()).unwrap();
            let mut reasons = all.iter().flat_map(|one| &one.reasons);
            assert!(
                reasons.any(|it| matches!(it.why, Why::NoConsumer | Why::Moving { .. })),
                "{durability:?} {round}"
            );
        }
    }
}

#[test]
fn a_sleep_follows_the_simulated_clock_across_a_crash_and_a_shutdown() {
    let minute = std::time::Duration::from_secs(60);
    for shards in [1, 3] {
        let world = pelton::Engine::simulated(1);
        let (engine, mut driver) = world.open_with_shards(shards).unwrap();
        let (clock, sleeps) = (
            engine.clock().clone(),
            [1, 2, 3].map(|it| world.sleep(it * minute)),
        );
        let begin_ns = clock.now_ns();
        let passed_ms = || (clock.now_ns() - begin_ns) / 1_000_000;
        let [first, second, third] = sleeps;
        driver.run_until(world.sleep(std::time::Duration::ZERO));
        driver.run_until(first);
        assert_eq!(passed_ms(), 60_000);

        world.cut_power(driver);
        let (_engine, mut driver) = world.open_with_shards(shards).unwrap();
        driver.run_until(second);
        assert_eq!(passed_ms(), 120_000);
        driver.shutdown(minute);
        driver.run_until(third);
        assert_eq!(passed_ms(), 180_000);
    }
}
