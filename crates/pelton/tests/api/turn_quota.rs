//! A request does not wait for all the passes of a long turn.

use std::sync::{Arc, mpsc};

use pelton::threading::Clock;
use pelton::{Driver, Durability, Engine, Verdict};

const HANDLERS: usize = 100;
const HANDLER_NS: u64 = 10_000;

/// Sends one message to many slow handlers, each of which begins a request if it `asks`. Returns how many
/// handlers ran in each call of `drive`.
fn handlers_per_call(durability: Durability, asks: bool, drive: fn(&mut Driver)) -> Vec<usize> {
    let (clock, time) = Clock::manual();
    let (engine, mut driver) = Engine::in_memory()
        .clock(clock.clone())
        .open_driven()
        .unwrap();
    let (engine, time, (called, calls)) = (Arc::new(engine), Arc::new(time), mpsc::channel());
    let topic = driver
        .run_until(engine.topic("t").durability(durability).begin())
        .unwrap();
    let _guards = Vec::from_iter((0..HANDLERS).map(|index| {
        let (engine, time) = (Arc::downgrade(&engine), Arc::clone(&time));
        let (clock, called) = (clock.clone(), called.clone());
        let handler = topic
            .subscribe(format!("s{index}"))
            .begin_handler(move |_| {
                time.set_ns(clock.now_ns() + HANDLER_NS);
                let request = asks.then(|| engine.upgrade().unwrap().topic("other").begin());
                called.send(request).unwrap();
                Verdict::Ack
            });
        driver.run_until(handler).unwrap()
    }));
    driver.run_until(engine.topic("other").begin()).unwrap();
    let mut producer = driver.run_until(topic.producer().begin()).unwrap();
    producer.send("x").unwrap();
    let (mut turns, mut requests) = (Vec::new(), Vec::new());
    loop {
        drive(&mut driver);
        let earlier = std::mem::replace(&mut requests, Vec::from_iter(calls.try_iter()));
        assert!(
            earlier
                .into_iter()
                .flatten()
                .all(|mut it| it.try_take().is_some())
        );
        if requests.is_empty() {
            return turns;
        }
        turns.push(requests.len());
    }
}

fn one_turn(driver: &mut Driver) {
    driver.run_once();
}

#[test]
fn a_request_cuts_a_turn_short_and_the_other_passes_follow() {
    for durability in [Durability::Memory, Durability::NonPersistent] {
        assert_eq!(handlers_per_call(durability, false, one_turn), [HANDLERS]);
        // One step of four passes begins the request, and two more spend the quota.
        assert_eq!(
            handlers_per_call(durability, true, one_turn),
            [12, 12, 12, 12, 12, 12, 12, 12, 4]
        );
    }
}

#[test]
fn run_until_finishes_a_turn_that_was_cut_short() {
    let drive = |driver: &mut Driver| {
        one_turn(driver);
        driver.run_until(async {});
    };
    assert_eq!(
        handlers_per_call(Durability::Memory, true, drive),
        [HANDLERS]
    );
}
