//! The balancer on real shards: load samples and the resulting plans.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use pelton_broker::{Reply, Request, ShardOp, Why};

use super::harness::{
    TIMEOUT, TestConsumer, TestProducer, call, memory_topic, open_handler, options, spawn, stats,
};
use crate::{EngineOptions, HandlerDelivery, Outlook, Ports, Rounds, Runtime, Verdict, open};

/// Handler time per entry. Keeps the shard busy however rarely the publisher is scheduled.
const ENTRY_NS: u64 = 100_000;

/// Runs the closure on two shards while the topics of the first are published to continuously.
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
    while u128::from(clock.now_ns() - start_ns) < TIMEOUT.as_nanos() {
        let found = balancer.preview().wait_timeout(TIMEOUT);
        let found = found.expect("an answer").expect("in time");
        match found.shards[..] {
            [Some(busy), Some(idle)] if busy > idle + 80.0 && ready(&found) => return found,
            _ => println!("{found:?}"),
        }
    }
    panic!("the expected load sample never arrived");
}

#[test]
fn unpinned_topics_are_planned_to_move_to_an_idle_shard() {
    with_load(4, |runtime, names| {
        // A stall is attributed to the running handler's topic, which may then seem too large to
        // move.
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
fn single_hot_topic_appears_in_explanations() {
    with_load(1, |runtime, names| {
        let found = outlook(runtime, |_| true);
        assert_eq!(found.moves, [], "a move would only shift the load");
        let [spot] = &found.hot[..] else {
            panic!("{found:?}")
        };
        assert_eq!(spot.topic.as_ref().map(|(name, _)| name), names.first());

        // Only running rounds report it to the shard.
        let (handle, topic) = memory_topic(runtime, &names[0]);
        let _consumer = TestConsumer::open(handle, topic, 1);
        runtime.balancer().unwrap().run(Rounds::Watch);
        let reasons = || match call(handle, Request::Shard(ShardOp::Explain), Ports::None) {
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
