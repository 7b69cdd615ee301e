//! The balancer over real shards: what they say of their load, and what it makes of it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use pelton_broker::{Reply, Request, Why};

use super::harness::{
    PATIENCE, TestConsumer, TestProducer, ask, memory_topic, open_handler, options, spawn, stats,
};
use crate::{EngineOptions, HandlerDelivery, Outlook, Ports, Rounds, Runtime, Verdict, open};

/// What a handler takes for an entry, so that the shard is busy however seldom the publisher runs.
const ENTRY_NS: u64 = 100_000;

/// Two shards, the first of which has topics that are published to without a pause while `look` looks.
fn with_load<T>(topics: usize, look: impl FnOnce(&Runtime, &[String]) -> T) -> T {
    let runtime = open(EngineOptions {
        shards: 2,
        ..options()
    })
    .unwrap();
    let named = (0..).map(|i| format!("load-{i}"));
    let on_first = named.filter(|name| runtime.shard_of(name) == 0);
    let names: Vec<String> = on_first.take(topics).collect();
    let over = Arc::new(AtomicBool::new(false));
    let open_producer = |name: &String| {
        let (handle, topic) = memory_topic(&runtime, name);
        let clock = runtime.clock();
        let takes_long = move |_: &HandlerDelivery<'_>| {
            let until_ns = clock.now_ns() + ENTRY_NS;
            while clock.now_ns() < until_ns {
                std::hint::spin_loop();
            }
            Verdict::Ack
        };
        open_handler(handle, topic, 64, Box::new(takes_long));
        TestProducer::open(handle, topic, 1_024)
    };
    let mut producers: Vec<_> = names.iter().map(open_producer).collect();
    let is_over = Arc::clone(&over);
    let publisher = spawn(move || {
        while !is_over.load(Ordering::Relaxed) {
            for producer in &mut producers {
                while producer.try_send(b"x").is_some() {}
            }
            std::thread::yield_now();
        }
    });
    let found = look(&runtime, &names);
    over.store(true, Ordering::Relaxed);
    publisher.join().unwrap();
    found
}

/// Waits for a sample in which the first shard is busy, the second is idle and `ready` holds.
fn outlook(runtime: &Runtime, ready: impl Fn(&Outlook) -> bool) -> Outlook {
    let (balancer, clock) = (runtime.balancer().unwrap(), runtime.clock());
    let start_ns = clock.now_ns();
    while u128::from(clock.now_ns() - start_ns) < PATIENCE.as_nanos() {
        let found = balancer.look().wait_timeout(PATIENCE);
        let found = found.expect("an answer").expect("in time");
        match found.shards[..] {
            [Some(busy), Some(idle)] if busy > idle + 80.0 && ready(&found) => return found,
            _ => println!("{found:?}"),
        }
    }
    panic!("the expected load sample never arrived");
}

#[test]
fn topics_of_a_busy_shard_are_planned_to_leave_for_an_idle_one_but_those_that_are_pinned() {
    with_load(4, |runtime, names| {
        // A stall is booked to the topic whose handler it hits, which may then look too large to move.
        let found = outlook(runtime, |found| !found.moves.is_empty());
        let busy = found.shards[0].unwrap();
        for planned in &found.moves {
            assert!(names.contains(&planned.topic));
            assert_eq!((planned.from, planned.to), (0, 1));
            assert!(planned.reason.load > 0.0 && planned.reason.load < busy);
        }
        let balancer = runtime.balancer().unwrap();
        names.iter().for_each(|name| balancer.pin(name, true));
        assert_eq!(outlook(runtime, |_| true).moves, []);
    });
}

#[test]
fn a_lone_hot_topic_is_named_where_somebody_asks_why() {
    with_load(1, |runtime, names| {
        let found = outlook(runtime, |_| true);
        assert_eq!(found.moves, [], "that would only hand the load on");
        let [spot] = &found.hot[..] else {
            panic!("{found:?}")
        };
        assert_eq!(spot.topic.as_ref().map(|(name, _)| name), names.first());

        // Rounds that are run tell its shard.
        let (handle, topic) = memory_topic(runtime, &names[0]);
        let _consumer = TestConsumer::open(handle, topic, 1);
        runtime.balancer().unwrap().run(Rounds::Watch);
        let reasons = || match ask(handle, Request::Explain { topic: None }, Ports::None) {
            Ok(Reply::Explain(all)) => all.into_iter().flat_map(|one| one.reasons),
            other => panic!("{other:?}"),
        };
        while !reasons().any(|reason| matches!(reason.why, Why::HotTopic { .. })) {
            std::thread::yield_now();
        }
        let page = pelton_metrics::shard_page(&[(0, &stats(handle).metrics)]);
        let labels = format!("{{shard=\"0\",topic=\"{}\"}}", names[0]);
        assert!(page.contains(&format!("pelton_balance_hot_topic_total{labels}")));
    });
}
