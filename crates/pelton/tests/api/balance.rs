//! Automatic balancing and pinned topics.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::scope;

use pelton::{Engine, InitialPosition, Topic, Verdict};

use crate::common::eventually;

/// Handler time per message, which keeps the shard busy even if the publisher is rarely scheduled.
const WORK_NS: u64 = 100_000;

fn topics_of_shard(engine: &Engine, shard: usize, count: usize) -> Vec<Topic> {
    let topics = (0..).map(|i| engine.topic(format!("t-{i}")).open().unwrap());
    topics
        .filter(|topic| topic.shard() == shard)
        .take(count)
        .collect()
}

#[test]
fn the_balancer_moves_unpinned_topics_off_a_busy_shard() {
    let engine = Engine::in_memory().shards(2).open().unwrap();
    let topics = topics_of_shard(&engine, 0, 4);
    let arrived = Arc::new(AtomicU64::new(0));
    let handlers = topics.iter().map(|topic| {
        let (clock, arrived) = (engine.clock(), Arc::clone(&arrived));
        let subscribe = topic.subscribe("work").initial(InitialPosition::Earliest);
        let handler = subscribe.handler(move |_| {
            let end_ns = clock.now_ns() + WORK_NS;
            while clock.now_ns() < end_ns {
                std::hint::spin_loop();
            }
            arrived.fetch_add(1, Ordering::Relaxed);
            Verdict::Ack
        });
        handler.unwrap()
    });
    let _handlers: Vec<_> = handlers.collect();
    let (balance, stop) = (engine.balance(), AtomicBool::new(false));
    for shard in [1, 1, 0] {
        balance.pin_to(topics[0].name(), shard).unwrap();
        assert_eq!(topics[0].shard(), shard as usize);
    }
    assert!(balance.pin_to(topics[0].name(), 2).is_err());
    let sent = scope(|threads| {
        let sending = threads.spawn(|| {
            let opened = topics.iter().map(|it| it.producer().queue(64).open());
            let mut producers: Vec<_> = opened.map(Result::unwrap).collect();
            while !stop.load(Ordering::Relaxed) {
                for producer in &mut producers {
                    while producer.try_send(b"x").is_ok() {}
                }
                std::thread::yield_now();
            }
            producers.iter().map(|it| it.sent()).sum::<u64>()
        });
        assert!(balance.history().unwrap().is_empty());
        balance.act().unwrap();
        // A migration that times out on a loaded machine is retried.
        let moved = loop {
            let history = balance.history().unwrap().into_iter();
            let done = history.filter_map(|one| Some((one.ended.ok()?, one.planned)));
            let done: Vec<_> = done.collect();
            if !done.is_empty() {
                break done;
            }
            std::thread::yield_now();
        };
        balance.pause().unwrap();
        stop.store(true, Ordering::Relaxed);
        for (record, planned) in &moved {
            assert_eq!((record.from, record.to), (0, 1));
            assert_eq!(record.topic, planned.topic);
            assert!(record.reason.contains("pair-fill"), "{}", record.reason);
            let topic = topics.iter().find(|it| it.name() == record.topic);
            assert_eq!(topic.unwrap().shard(), 1);
        }
        assert_eq!(topics[0].shard(), 0, "pinned");
        sending.join().unwrap()
    });
    // The backlog would miss entries that are still in a producer's ring.
    eventually(&engine, (topics[0].name(), "work"), |_| {
        arrived.load(Ordering::Relaxed) >= sent
    });
    engine.shutdown(crate::common::LONG);
    assert_eq!(arrived.load(Ordering::Relaxed), sent);
}
