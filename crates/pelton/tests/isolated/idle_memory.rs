//! The heap memory of an idle memory topic with a producer and a consumer.

use pelton::Engine;
use pelton::threading::Clock;

use crate::{ALLOCATOR, in_own_process};

/// With the first topic a power of two, so that the engine's tables have no unused capacity.
const TOPICS: usize = 1_023;

/// Slightly more than a topic takes, so that any new field or buffer of some size is noticed.
const BYTES_MAX: usize = 19_450;

#[test]
fn an_idle_topic_with_two_handles_stays_small() {
    in_own_process(|| {
        let (clock, _manual_clock) = Clock::manual();
        let (engine, mut driver) = Engine::in_memory().clock(clock).open_driven().unwrap();
        let mut used = |index: usize| {
            let topic = engine.topic(format!("t{index}")).begin();
            let topic = driver.run_until(topic).unwrap();
            let mut consumer = driver.run_until(topic.subscribe("s").begin()).unwrap();
            let mut producer = driver.run_until(topic.producer().begin()).unwrap();
            driver.run_until(producer.send([7; 100]).unwrap()).unwrap();
            driver.run_until(consumer.recv_async()).unwrap().ack();
            while driver.run_once().items > 0 {}
            (producer, consumer)
        };
        let _warm_up = used(TOPICS);
        let before = ALLOCATOR.live_bytes();
        let _handles = Vec::from_iter((0..TOPICS).map(used));
        let each = (ALLOCATOR.live_bytes() - before) / TOPICS;
        println!("{each} bytes for each topic");
        assert!(each <= BYTES_MAX);
    });
}
