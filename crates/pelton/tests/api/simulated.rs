//! Engines in a world made from a seed: what users test their own code with.

use std::time::Duration;

use pelton::{
    Driver, Engine, Fault, InitialPosition, Message, ReceiptError, Simulation, SubscriptionKind,
    Topic,
};

fn open(world: &Simulation) -> (Engine, Driver, Topic) {
    let (engine, mut driver) = world.open().unwrap();
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    (engine, driver, topic)
}

/// From here on the topic keeps what is sent.
fn keep(driver: &mut Driver, topic: &Topic) {
    drop(driver.run_until(topic.subscribe("s").begin()).unwrap());
}

/// Sends, receives, acks some and loses power, a few times over: when each entry came, and which.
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
fn the_same_seed_does_the_same_to_the_nanosecond() {
    let runs = [1, 2, 3].map(run);
    assert_eq!(runs, [1, 2, 3].map(run));
    assert!(runs[0] != runs[1] && runs[1] != runs[2]);
}

#[test]
fn what_was_receipted_is_there_after_any_power_cut() {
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
            // One more is on its way.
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
fn an_hour_takes_no_time_and_ends_on_time() {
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
fn a_failed_sync_leaves_a_receipt_unknown_and_the_next_engine_sound() {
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
fn a_wait_for_what_will_never_happen_ends_the_test() {
    let world = Engine::simulated(7);
    let (_engine, mut driver, topic) = open(&world);
    let mut consumer = driver.run_until(topic.subscribe("s").begin()).unwrap();
    let _ = driver.run_until(consumer.recv_async());
}

#[test]
fn a_stop_ends_though_a_handler_forwards_what_is_drained() {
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
