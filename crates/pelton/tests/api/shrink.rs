//! Opening an engine with fewer shards than before.

use std::time::Duration;

use pelton::error::OpenError;
use pelton::simulation::Fault;
use pelton::threading::Clock;
use pelton::{Builder, Engine, InitialPosition};

use crate::first_message::FirstMessage;
use crate::volume::volume;

const TOPICS: usize = 6;

#[test]
fn no_number_of_shards_loses_a_message_or_an_ack() {
    for seed in 0..volume(4, 20) {
        let world = Engine::simulated(seed);
        // For each topic, the numbers of its messages that are receipted and not acked.
        let (mut backlogs, mut shards) = (vec![0..0_u32; TOPICS], 4);
        for life in 0..6 {
            let asked = if life % 2 == 0 {
                4
            } else {
                1 + world.below(3) as usize
            };
            let mut has_outage = false;
            if asked < shards && world.below(2) == 0 {
                let shard = world.below(asked as u64) as usize;
                match world.below(3) {
                    0 => world.metadata_fault_of(shard),
                    1 => world.fault_of(shard, Fault::Sync),
                    _ => {
                        has_outage = true;
                        world.fault_of(shards - 1, Fault::ReadOutage);
                    }
                }
            }
            let (engine, mut driver) = match world.open_with_shards(asked) {
                // An outage of up to 15 reads can outlast the 9 that one attempt makes.
                Err(pelton::error::OpenError::Shrink { .. }) if has_outage => {
                    world.open_with_shards(asked).unwrap()
                }
                opened => opened.unwrap(),
            };
            // A fault that no move met must not fail the checks.
            world.cut_power(driver);
            drop(engine);
            let engine;
            (engine, driver) = world.open_with_shards(asked).unwrap();
            shards = asked;
            for (index, backlog) in backlogs.iter_mut().enumerate() {
                let name = format!("topic-{index}");
                let topic = driver.run_until(engine.topic(&name).begin()).unwrap();
                assert!((topic.shard() as usize) < shards);
                let subscribe = topic.subscribe("s").initial(InitialPosition::Earliest);
                let mut consumer = driver.run_until(subscribe.begin()).unwrap();
                let mut producer = driver.run_until(topic.producer().begin()).unwrap();
                for _ in 0..10 {
                    let receipt = producer.send(backlog.end.to_string()).unwrap();
                    driver.run_until(receipt).unwrap();
                    backlog.end += 1;
                }
                for number in backlog.clone() {
                    let delivery = driver.run_until(consumer.recv_async()).unwrap();
                    assert_eq!(
                        delivery.payload(),
                        number.to_string().as_bytes(),
                        "seed {seed}"
                    );
                    if number < backlog.end - 5 {
                        delivery.ack();
                        backlog.start += 1;
                    } else {
                        delivery.keep();
                    }
                }
                driver.run_for(Duration::from_secs(1));
                drop((consumer, producer));
                if index % shards != topic.shard() as usize {
                    let moved = engine.begin_move_topic(&name, (index % shards) as u32, "test");
                    driver.run_until(moved).unwrap();
                }
            }
            world.cut_power(driver);
        }
    }
}

#[test]
fn a_directory_keeps_its_shards_unless_fewer_are_given_and_time_passes() {
    let directory = tempfile::tempdir().unwrap();
    let builder = || Engine::builder(directory.path());
    let shards = |builder: Builder| builder.open().unwrap().memory().unwrap().len();
    assert_eq!(shards(builder().shards(2)), 2);
    let driven = builder().clock(Clock::manual().0).open_driven();
    assert!(matches!(
        driven,
        Err(OpenError::TooFewShards { found: 2, .. })
    ));
    assert_eq!(shards(builder()), 2);
    assert_eq!(shards(builder().shards(1)), 1);
}
