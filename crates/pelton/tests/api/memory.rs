//! The memory limit.

mod capacity;
mod waiting_jobs;

use std::task::{Context, Waker};
use std::thread::spawn;

use pelton::diagnostics::{MemoryPart, Why};
use pelton::error::TrySendError;
use pelton::stats::MemoryStats;
use pelton::threading::{Clock, Idle};
use pelton::{Builder, Consumer, Driver, Durability, Engine, Producer, Topic, Verdict};

use crate::common::{LONG, receive, subscribed, until};
use crate::first_message::FirstMessage;

const MIB: usize = 1 << 20;
const LIMIT: u64 = 64 << 20;

fn limited(builder: Builder) -> Engine {
    builder.memory_limit(LIMIT).open().unwrap()
}

fn memory(engine: &Engine) -> MemoryStats {
    let memory = engine.memory().unwrap()[0];
    assert!(memory.total() <= memory.limit, "{memory:?}");
    memory
}

/// Waits until a subscription of `topic` reports that `part` is full, and returns that reason.
fn wait_until_full(engine: &Engine, topic: &str, part: MemoryPart) -> Why {
    let clock = Clock::new();
    let end_ns = clock.now_ns() + LONG.as_nanos() as u64;
    loop {
        let all = engine.explain().unwrap();
        let of_topic = all.iter().filter(|it| it.topic.starts_with(topic));
        let mut whys = of_topic.flat_map(|it| &it.reasons).map(|it| &it.why);
        let is_full = |why: &&Why| matches!(why, Why::MemoryFull { part: it, .. } if *it == part);
        if let Some(why) = whys.find(is_full) {
            return why.clone();
        }
        assert!(clock.now_ns() < end_ns, "{part:?} is not full: {all:?}");
        std::thread::yield_now();
    }
}

fn assert_passes(topic: &Topic, consumer: &mut Consumer, sizes: &[usize]) {
    let mut producer = topic.producer().open().unwrap();
    for &bytes in sizes {
        let receipt = producer.send(vec![7; bytes]).unwrap();
        assert!(receipt.wait_timeout(LONG).unwrap().is_some(), "{bytes}");
        assert_eq!(receive(consumer, 1)[0].len(), bytes);
    }
}

/// Returns an engine that takes nothing from its producers until the test drives it.
fn driven() -> (Engine, Driver, [Producer; 3]) {
    let (engine, mut driver) = Engine::in_memory()
        .memory_limit(LIMIT)
        .open_driven()
        .unwrap();
    let producers = ["a", "a", "b"].map(|name| {
        let topic = driver.run_until(engine.topic(name).begin()).unwrap();
        let dropping = topic.update_policy_async(|it| it.retention = crate::common::ONE_MIB);
        driver.run_until(dropping).unwrap();
        driver.run_until(topic.producer().begin()).unwrap()
    });
    (engine, driver, producers)
}

/// Sends until the queue is full, and returns the number of entries.
fn fill(producer: &mut Producer, bytes: usize) -> usize {
    let payload = vec![1; bytes];
    std::iter::repeat_with(|| producer.try_send(&payload[..]))
        .take_while(|result| match result {
            Ok(_) => true,
            Err(TrySendError::Full(_)) => false,
            Err(error) => panic!("{error}"),
        })
        .count()
}

#[test]
fn a_limit_is_shared_by_the_shards_and_one_that_is_too_small_is_refused() {
    let two = || Engine::in_memory().shards(2);
    let engine = two().memory_limit(300 << 20).open().unwrap();
    let limits = engine.memory().unwrap().into_iter().map(|it| it.limit);
    assert!(limits.eq([150 << 20; 2]));
    let error = two().memory_limit(LIMIT).open().unwrap_err().to_string();
    assert!(
        error.contains("memory_limit is 67108864") && error.contains("124 MiB"),
        "{error}"
    );
    two()
        .memory_limit(LIMIT)
        .entry_bytes_max(1 << 20)
        .open()
        .unwrap();
    let backlog = Engine::in_memory().memory_backlog_bytes(256 << 20);
    assert!(backlog.clone().memory_limit(LIMIT).open().is_err());
    backlog.memory_limit(300 << 20).open().unwrap();
}

#[test]
fn an_abandoned_subscription_blocks_only_its_topic_and_is_named() {
    for bytes in [1_000, MIB] {
        let engine = limited(Engine::in_memory());
        let (full, mut reader) = subscribed(&engine, "full", "reader");
        drop(full.subscribe("abandoned").open().unwrap());
        let (other, mut consumer) = subscribed(&engine, "other", "s");
        let count = 60 * MIB / bytes;
        let mut producer = full.producer().queue(65_536).open().unwrap();
        // A scope would wait for the blocked sender after a failed assertion, so the test would hang.
        let sending = spawn(move || (0..count).for_each(|_| drop(producer.send(vec![1; bytes]))));
        let reading = spawn(move || receive(&mut reader, count).len());
        match bytes {
            MIB => drop(wait_until_full(&engine, "full", MemoryPart::Queues)),
            // Just below the topic's 6 MiB, a long queue can be refused the memory to grow. Its producer then
            // waits for a free slot, which is not reported.
            _ => until("the queue is full", || {
                memory(&engine).producer_queues > 11 * MIB as u64 / 2
            }),
        }
        let text = wait_until_full(&engine, "full", MemoryPart::Backlog).to_string();
        assert!(
            text.ends_with("topic full, which keeps them for subscription abandoned"),
            "{text}"
        );
        assert_passes(&other, &mut consumer, &[10, 60_000, 5 * MIB, 10]);
        let all = engine.explain().unwrap();
        let of_other = all.iter().find(|it| it.topic == "other").unwrap();
        assert!(!of_other.to_string().contains("memory"), "{of_other}");
        receive(&mut full.subscribe("abandoned").open().unwrap(), count);
        sending.join().unwrap();
        reading.join().unwrap();
        let all = format!("{:?}", engine.explain().unwrap());
        assert!(!all.contains("MemoryFull"), "{all}");
    }
}

#[test]
fn a_caught_up_subscription_reports_the_waiting_sends_first() {
    let engine = Engine::in_memory()
        .memory_backlog_bytes(1 << 20)
        .open()
        .unwrap();
    let (topic, _holds_its_messages) = subscribed(&engine, "t", "s");
    let mut producer = topic.producer().open().unwrap();
    for _ in 0..20 {
        producer.send([1; 60_000]).unwrap();
    }
    let why = wait_until_full(&engine, "t", MemoryPart::Backlog);
    assert_eq!(engine.explain().unwrap()[0].first().unwrap().why, why);
    let mut hidden = why.clone();
    hidden.hide_topics(|topic| topic != "t");
    assert!(hidden.to_string().ends_with("of 1048576 bytes"), "{hidden}");
}

#[test]
fn idle_producers_keep_a_bounded_amount_and_return_it_when_dropped() {
    let engine = limited(Engine::in_memory());
    let topic = engine.topic("t").open().unwrap();
    (topic.update_policy(|it| it.retention = crate::common::ONE_MIB)).unwrap();
    let mut producers = [(); 10].map(|()| topic.producer().open().unwrap());
    for producer in &mut producers {
        for _ in 0..128 {
            producer.send([1; 15_000]).unwrap();
            producer.send_batch([&[1; 5_000][..]; 3]).unwrap();
        }
        producer.flush().unwrap();
        // A queue that has just grown has freed the buffers of its old slots.
        producer.send([1; 15_000]).unwrap();
        producer.flush().unwrap();
    }
    let idle = memory(&engine);
    assert!(
        idle.producer_queues == 0 && (1..LIMIT / 16).contains(&idle.producer_slots),
        "{idle:?}"
    );
    drop(producers);
    assert_eq!(memory(&engine).producer_slots, 0);
}

#[test]
fn many_producers_of_the_largest_entry_all_pass_under_the_smallest_limit() {
    for idle in [Idle::Park, Idle::Busy] {
        let builder = Engine::in_memory().memory_limit(62 << 20).idle(idle);
        let engine = builder.open().unwrap();
        let (payload, topics) = (
            &vec![1; 5 * MIB],
            ["a", "b"].map(|it| subscribed(&engine, it, "s")),
        );
        std::thread::scope(|scope| {
            for (topic, mut consumer) in topics {
                scope.spawn(move || (0..20).for_each(|_| drop(receive(&mut consumer, 1))));
                for _ in 0..10 {
                    let mut producer = topic.producer().open().unwrap();
                    scope.spawn(move || {
                        producer.send(payload).unwrap();
                        producer.send_batch([&payload[..]]).unwrap();
                        producer.close().unwrap();
                    });
                }
            }
            for _ in 0..100 {
                assert!(engine.memory().unwrap()[0].producer_queues < 13 << 20);
            }
        });
    }
}

#[test]
fn a_full_queue_stops_its_topic_and_small_entries_do_not_overtake_a_large_one() {
    let (_engine, mut driver, [mut large, mut small, mut other]) = driven();
    assert!((2..6).contains(&fill(&mut large, MIB)));
    assert_eq!(fill(&mut small, 100_000), 0);
    assert!(fill(&mut other, 100_000) > 0);
    let context = &mut Context::from_waker(Waker::noop());
    assert!(large.poll_ready(context).is_pending());
    assert_eq!(
        large
            .try_send_each(&mut [&[1; 9][..]].into_iter())
            .unwrap()
            .0,
        0
    );
    driver.run_until(large.ready()).unwrap();
    // Whatever happens after `ready`, the next send succeeds.
    driver.run_until(small.ready()).unwrap();
    assert!(fill(&mut small, 100_000) > 0);
    large.try_send(vec![1; 5 * MIB]).unwrap();
}

#[test]
fn a_topic_that_waits_with_the_largest_entry_leaves_room_for_another() {
    let (_engine, _driver, [mut blocked, _, mut other]) = driven();
    assert_eq!(fill(&mut blocked, 5 * MIB), 1);
    assert_eq!(fill(&mut other, 5 * MIB), 1);
}

#[test]
fn a_burst_stops_at_the_limit_and_a_dropped_claim_holds_nothing() {
    let (engine, mut driver, [mut claims, mut bursts, _]) = driven();
    drop(claims.claim(5 * MIB).unwrap());
    let payload = vec![1; MIB];
    let (sent, _) = bursts
        .try_send_each(&mut std::iter::repeat(&payload[..]))
        .unwrap();
    assert!((2..6).contains(&sent), "{sent}");
    driver.run_until(bursts.ready()).unwrap();
    let mut claim = claims.claim(5 * MIB).unwrap();
    claim.payload_mut().fill(2);
    let receipt = claim.commit();
    assert!(
        bursts.try_send(&payload[..]).is_ok(),
        "it was promised room"
    );
    assert_eq!(fill(&mut bursts, MIB), 0);
    driver.run_until(receipt).unwrap();
    driver.run_until(bursts.ready()).unwrap();
    let memory = driver.run_until(engine.begin_memory()).unwrap();
    assert_eq!(memory[0].producer_queues, 0);
}

#[test]
fn stalled_consumers_hold_a_bounded_amount_and_stop_no_working_one() {
    let directory = tempfile::tempdir().unwrap();
    let engine = limited(Engine::builder(directory.path()).segment_bytes(16 << 20));
    let open = |name: String| {
        let topic = engine.topic(name).durability(Durability::Written);
        let topic = topic.open().unwrap();
        (topic.subscribe("s").open().unwrap(), topic)
    };
    let (mut working, busy) = open("working".to_owned());
    assert_passes(&busy, &mut working, &[10]);
    let mut stalled = Vec::from_iter((0..30).map(|i| open(format!("stalled-{i}"))));
    for (i, (_, topic)) in stalled.iter().enumerate() {
        let mut producer = topic.producer().open().unwrap();
        for _ in 0..3 {
            producer.send(vec![i as u8; 1_000_000]).unwrap();
        }
        producer.close().unwrap();
    }
    wait_until_full(&engine, "stalled", MemoryPart::Deliveries);
    assert!(memory(&engine).deliveries > 0);
    assert_passes(&busy, &mut working, &[1_000_000, 10, 1_000_000]);
    let (mut new, quiet) = open("new".to_owned());
    assert_passes(&quiet, &mut new, &[1_000_000, 10, 60_000]);
    let topic = engine.topic("handled").open().unwrap();
    let (sizes, handled) = std::sync::mpsc::channel();
    let _guard = topic.subscribe("s").handler(move |entry| {
        sizes.send(entry.payload().len()).unwrap();
        Verdict::Ack
    });
    let mut producer = topic.producer().open().unwrap();
    producer.send(vec![1; 1_000_000]).unwrap();
    assert_eq!(handled.recv_timeout(LONG), Ok(1_000_000));
    std::thread::scope(|scope| {
        for (i, (consumer, _)) in stalled.iter_mut().enumerate() {
            scope.spawn(move || assert!(receive(consumer, 3).iter().all(|it| it[0] == i as u8)));
        }
    });
}

#[test]
fn a_consumer_may_hold_more_than_the_limit_before_it_acks() {
    let directory = tempfile::tempdir().unwrap();
    let engine = limited(Engine::builder(directory.path()).segment_bytes(16 << 20));
    let topic = engine.topic("t").durability(Durability::Written);
    let topic = topic.open().unwrap();
    let mut consumer = topic.subscribe("s").open().unwrap();
    let mut producer = topic.producer().open().unwrap();
    let held = Vec::from_iter((0..70).map(|i| {
        producer.send(vec![i; MIB]).unwrap();
        consumer.recv_timeout(LONG).unwrap().expect("a delivery")
    }));
    assert!(held.iter().map(|it| it.payload()[0]).eq(0..70));
}

#[test]
fn unacked_entries_are_reported_and_hold_their_subscription_at_the_limit() {
    const MESSAGES: usize = 200_000;
    let dir = tempfile::tempdir().unwrap();
    let engine = limited(Engine::builder(dir.path()).shards(1));
    let topic = engine.topic("t").open().unwrap();
    let mut consumer = topic.subscribe("s").open().unwrap();
    let mut producer = topic.producer().open().unwrap();
    (0..MESSAGES).for_each(|_| _ = producer.send([7]).unwrap());
    producer.flush().unwrap();
    let warnings = || {
        engine
            .metrics()
            .unwrap()
            .merged()
            .counters
            .warnings(pelton::diagnostics::Warning::TrackingFull)
    };
    assert_eq!(warnings(), 0);
    let mut held = 0;
    while !topic.subscriptions().unwrap()[0].blocked {
        while let Some(delivery) = consumer.try_recv().unwrap() {
            delivery.keep();
            held += 1;
        }
        assert!(held < MESSAGES);
    }
    wait_until_full(&engine, "t", MemoryPart::Tracking);
    assert!(warnings() > 0);
    assert!(memory(&engine).tracking >= 8 * held as u64);
    consumer.close().unwrap();
    let mut consumer = topic.subscribe("s").open().unwrap();
    assert_eq!(receive(&mut consumer, MESSAGES).len(), MESSAGES);
}

#[test]
fn a_shard_that_its_topic_has_left_reports_no_dropped_deliveries() {
    let dir = tempfile::tempdir().unwrap();
    let builder = Engine::builder(dir.path()).shards(2).idle(Idle::Park);
    let engine = builder.open().unwrap();
    let topic = engine.topic("t").open().unwrap();
    let mut consumer = topic.subscribe("s").open().unwrap();
    let mut producer = topic.producer().open().unwrap();
    for _ in 0..200 {
        producer.send([7; 40_000]).unwrap();
    }
    let held = Vec::from_iter((0..200).map(|_| consumer.recv_timeout(LONG).unwrap().unwrap()));
    let from = topic.shard();
    engine.move_topic("t", 1 - from as u32, "test").unwrap();
    let deliveries = || engine.memory().unwrap()[from].deliveries;
    assert!(deliveries() > 0);
    held.into_iter().for_each(|it| it.ack());
    consumer.close().unwrap();
    assert_eq!(deliveries(), 0);
}

#[test]
fn the_tail_cache_borrows_unused_memory_for_a_consumer_that_pauses() {
    const OWN: u64 = LIMIT * 32 / 400;
    for is_set in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let builder = Engine::builder(dir.path());
        let engine = limited(if is_set {
            builder.tail_bytes(OWN)
        } else {
            builder
        });
        let topic = engine.topic("t").open().unwrap();
        let mut consumer = topic.subscribe("s").window(1).open().unwrap();
        let mut producer = topic.producer().open().unwrap();
        let mut send = |messages: usize| {
            (0..messages).for_each(|_| drop(producer.send([0; 4_000]).unwrap()));
            producer.flush().unwrap();
            // The cache is within a buffer of its limit.
            memory(&engine).tail > OWN + OWN / 10
        };
        let entries_read = || {
            let metrics = engine.metrics().unwrap();
            (metrics.merged().counters).get(pelton::stats::Counter::EntriesRead)
        };

        assert_eq!(send(2_500), !is_set);
        receive(&mut consumer, 2_500);
        assert_eq!(entries_read() > 0, is_set);

        // A memory topic takes the memory back.
        assert_eq!(send(2_500), !is_set);
        let other = engine.topic("other").durability(Durability::Memory);
        let other = other.open().unwrap();
        let mut other_consumer = other.subscribe("s").window(1).open().unwrap();
        let mut other_producer = other.producer().open().unwrap();
        (0..100).for_each(|_| drop(other_producer.send(vec![0; 120_000]).unwrap()));
        until("the loan is returned", || !send(0));
        receive(&mut other_consumer, 100);

        // The consumer has fallen out of the cache, so a larger one would no longer help.
        assert!(!send(2_500));
    }
}
