//! Migration of live topics between shard threads.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{scope, spawn};
use std::time::Duration;

use pelton::error::ErrorKind;
use pelton::threading::Clock;
use pelton::{
    Durability, Engine, InitialPosition, Message, RecvError, SubscriptionKind, Topic, Verdict,
};

use crate::common::{LONG, eventually, receive, small, some_turns, subscribed};
use crate::failed::Failed;
use crate::first_message::FirstMessage;
use crate::volume::volume;

/// The timeout of a migration that waits for its target.
const MOVE_TIMEOUT_NS: u64 = 2_000_000_000;

fn engine() -> Engine {
    let builder = Engine::in_memory().shards(2);
    builder.open().expect("an engine in memory opens")
}

/// Opens an engine with a data directory.
fn durable() -> (tempfile::TempDir, Engine) {
    let directory = tempfile::tempdir().unwrap();
    let engine = small(directory.path()).shards(2).open().unwrap();
    (directory, engine)
}

/// Migrates the topic to the other shard.
fn migrate(engine: &Engine, topic: &Topic) -> pelton::balancing::MoveRecord {
    let to = 1 - topic.shard() as u32;
    let record = (0..10).find_map(|_| {
        let asked_ns = engine.clock().now_ns();
        match engine.move_topic(topic.name(), to, "test") {
            // A stalled disk can make a migration time out.
            Err(error)
                if error.failed_with(ErrorKind::Refused, "it stays where it was")
                    && engine.clock().now_ns() - asked_ns >= MOVE_TIMEOUT_NS =>
            {
                None
            }
            moved => Some(moved.unwrap()),
        }
    });
    let record = record.expect("a migration within the timeout");
    assert_eq!((topic.shard() as u32, record.to), (to, to));
    assert_eq!(record.redelivered_messages, 0);
    let phases_ns = record.release_ns + record.travel_ns + record.resume_ns;
    assert_eq!(record.pause_ns, phases_ns);
    record
}

/// At full load, no message is lost, duplicated or reordered.
#[test]
fn migrations_under_load_deliver_each_message_once_in_order() {
    migrate_under_load(&engine(), 60);
}

#[test]
fn durable_migrations_under_load_deliver_each_message_once_in_order() {
    let (_directory, engine) = durable();
    migrate_under_load(&engine, volume(6, 20));
}

#[test]
fn a_shard_whose_memory_topics_are_full_takes_only_durable_topics() {
    let world = Engine::simulated(1).memory_backlog_bytes(1 << 20);
    let (engine, mut driver) = world.open_with_shards(2).unwrap();
    let mut fill = |name: &str, durability, shard, count| {
        let topic = engine.topic(name).durability(durability).begin();
        let topic = driver.run_until(topic).unwrap();
        let moved = engine.begin_move_topic(name, shard, "test");
        driver.run_until(moved).unwrap();
        let created = topic.begin_create_subscription("s", InitialPosition::Earliest);
        driver.run_until(created).unwrap();
        let mut producer = driver.run_until(topic.producer().begin()).unwrap();
        for _ in 0..count {
            _ = producer.try_send([0; 10_000]);
            driver.run_for(Duration::from_millis(1));
        }
        (topic, producer)
    };
    let (durable, _producer) = fill("durable", Durability::Synced, 1, 10);
    let _empty = fill("empty", Durability::Memory, 1, 0);
    // The second topic takes the backlog beyond the part that is open to all.
    let _full = ["first", "second"].map(|it| fill(it, Durability::Memory, 0, 200));

    let refused = driver.run_until(engine.begin_move_topic("empty", 0, "test"));
    assert!((refused.unwrap_err()).failed_with(ErrorKind::Refused, "no memory left"));
    let moved = driver.run_until(engine.begin_move_topic("durable", 0, "test"));
    assert_eq!(moved.unwrap().to, 0);
    let mut consumer = driver.run_until(durable.subscribe("s").begin()).unwrap();
    driver.run_for(Duration::from_millis(100));
    let received = std::iter::from_fn(|| consumer.try_recv().unwrap().map(|it| it.ack()));
    assert_eq!(received.count(), 10);
}

/// Stops the scoped threads when a test fails, which would otherwise hang.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn migrate_under_load(engine: &Engine, moves: usize) {
    const PRODUCERS: usize = 3;
    /// Bounds how far producers run ahead. Each migration copies the backlog, so an unbounded one
    /// would make each slower than the last.
    const OWED_MAX: u64 = 8_000;
    let owed = &AtomicU64::new(0);
    let (topic, mut all) = subscribed(engine, "t", "all");
    let keyed = || {
        let subscribe = topic.subscribe("keyed").kind(SubscriptionKind::KeyShared);
        subscribe.window(64).open().unwrap()
    };
    let consumers = [keyed(), keyed()];
    let (stop, done) = (AtomicBool::new(false), AtomicBool::new(false));
    scope(|threads| {
        let _ends = [&stop, &done].map(SetOnDrop);
        let producers = [(); PRODUCERS].map(|()| topic.producer().queue(64).open().unwrap());
        let sending = producers
            .into_iter()
            .zip(0u8..)
            .map(|(mut producer, number)| {
                let stop = &stop;
                threads.spawn(move || {
                    while !stop.load(Ordering::Relaxed) {
                        if owed.load(Ordering::Relaxed) > OWED_MAX {
                            std::thread::park_timeout(LONG / 10_000);
                            continue;
                        }
                        owed.fetch_add(2, Ordering::Relaxed);
                        let payload = producer.sent().to_le_bytes();
                        let message = Message::new(&payload).key(std::slice::from_ref(&number));
                        producer.send_message(message).unwrap();
                    }
                    producer.flush().unwrap();
                    producer.sent()
                })
            });
        let sending: Vec<_> = sending.collect();
        let by_key = consumers.map(|mut consumer| {
            let done = &done;
            threads.spawn(move || {
                let mut next = [None; PRODUCERS];
                let mut count = 0;
                while !done.load(Ordering::Relaxed) {
                    let Some(delivery) = consumer.recv_timeout(LONG / 1_000).unwrap() else {
                        continue;
                    };
                    let key = usize::from(delivery.first().key.unwrap()[0]);
                    let number = u64::from_le_bytes(delivery.payload().try_into().unwrap());
                    assert_eq!(number, next[key].unwrap_or(number), "key {key}");
                    assert_eq!(delivery.redelivery_count(), 0);
                    next[key] = Some(number + 1);
                    count += 1;
                    owed.fetch_sub(1, Ordering::Relaxed);
                    delivery.ack();
                }
                count
            })
        });
        let receiving = threads.spawn(|| {
            let mut next = [0u64; PRODUCERS];
            while !done.load(Ordering::Relaxed) {
                let Some(delivery) = all.recv_timeout(LONG / 1_000).unwrap() else {
                    continue;
                };
                let key = usize::from(delivery.first().key.unwrap()[0]);
                assert_eq!(
                    delivery.payload(),
                    next[key].to_le_bytes(),
                    "producer {key}"
                );
                next[key] += 1;
                owed.fetch_sub(1, Ordering::Relaxed);
                delivery.ack();
            }
            next
        });
        for _ in 0..moves {
            migrate(engine, &topic);
        }
        stop.store(true, Ordering::Relaxed);
        let sent: Vec<u64> = sending.into_iter().map(|it| it.join().unwrap()).collect();
        for subscription in ["all", "keyed"] {
            eventually(engine, ("t", subscription), |stats| {
                stats.backlog_messages == 0
            });
        }
        done.store(true, Ordering::Relaxed);
        assert_eq!(receiving.join().unwrap(), *sent);
        let keyed: u64 = by_key.into_iter().map(|it| it.join().unwrap()).sum();
        assert_eq!(keyed, sent.iter().sum::<u64>());
    });
}

#[test]
fn acks_and_redelivery_follow_a_migrated_topic() {
    acks_follow(&engine());
    acks_follow(&durable().1);
}

fn acks_follow(engine: &Engine) {
    let (topic, mut consumer) = subscribed(engine, "t", "s");
    let mut producer = topic.producer().open().unwrap();
    for number in 0..10u8 {
        producer.send([number]).unwrap();
    }
    let held: Vec<_> = (0..10).map(|_| consumer.recv().unwrap()).collect();
    for delivery in held.into_iter().take(9) {
        migrate(engine, &topic);
        delivery.ack();
    }
    consumer.flush_acks().unwrap();
    // A consumer can reattach, and receives its unacknowledged entries.
    drop(consumer);
    let mut consumer = topic.subscribe("s").open().unwrap();
    assert_eq!(receive(&mut consumer, 1), [[9]]);
    assert!(consumer.try_recv().unwrap().is_none());
    migrate(engine, &topic);
    topic.seek("s", InitialPosition::Latest).unwrap();
    producer.send("behind the seek").unwrap();
    assert_eq!(receive(&mut consumer, 1), [b"behind the seek"]);
    topic.terminate().unwrap();
    assert!(matches!(consumer.recv(), Err(RecvError::EndOfTopic { .. })));
    drop((consumer, producer));
    engine.delete_topic("t").unwrap();
}

#[test]
fn delays_and_handlers_migrate_with_the_topic() {
    let engine = engine();
    let topic = engine.topic("t").open().unwrap();
    let (seen, entries) = std::sync::mpsc::channel();
    let shared = topic.subscribe("s").kind(SubscriptionKind::Shared);
    let guard = shared.handler(move |entry| {
        let _ = seen.send((
            entry.payload().to_vec(),
            std::thread::current().name().map(str::to_owned),
        ));
        Verdict::Ack
    });
    let _guard = guard.unwrap();
    let mut producer = topic.producer().open().unwrap();
    let later = Message::from("later").deliver_after(LONG / 10);
    producer.send_message(later).unwrap();
    producer.send("now").unwrap();
    let on = |shard: usize| Some(format!("pelton-shard-{shard}"));
    assert_eq!(
        entries.recv_timeout(LONG).unwrap(),
        (b"now".to_vec(), on(topic.shard()))
    );
    migrate(&engine, &topic);
    assert_eq!(
        entries.recv_timeout(LONG).unwrap(),
        (b"later".to_vec(), on(topic.shard()))
    );
    producer.send("after").unwrap();
    assert_eq!(
        entries.recv_timeout(LONG).unwrap(),
        (b"after".to_vec(), on(topic.shard()))
    );
}

#[test]
fn concurrent_and_invalid_migrations_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let engine = small(directory.path()).shards(2).open().unwrap();
    let topic = engine
        .topic("t")
        .durability(Durability::Memory)
        .open()
        .unwrap();
    let (here, there) = (topic.shard() as u32, 1 - topic.shard() as u32);
    let refused = |name: &str, to| engine.move_topic(name, to, "test").unwrap_err();
    assert!(
        refused("t", 2).failed_with(ErrorKind::Invalid, "to shard 2 failed: there are 2 shards")
    );
    let stayed = engine.move_topic("t", here, "test").unwrap();
    assert_eq!((stayed.from, stayed.to, stayed.pause_ns), (here, here, 0));
    assert_eq!((&*stayed.topic, &*stayed.reason), ("t", "test"));
    for to in [here, there] {
        assert!(refused("u", to).failed_with(ErrorKind::NotFound, "no such topic"));
    }
    let both = [0, 1].map(|_| engine.begin_move_topic("t", there, "test"));
    let [first, second] = both.map(|pending| pending.wait().unwrap());
    assert_eq!(first.unwrap().to, there);
    match second {
        Ok(record) => assert_eq!((record.from, record.to), (there, there)),
        Err(error) => assert!(error.failed_with(ErrorKind::Busy, "already moving")),
    }
    let mut producer = topic.producer().open().unwrap();
    producer.send("still there").unwrap().wait().unwrap();
}

#[test]
fn a_migration_to_a_stalled_shard_times_out() {
    for (late_ns, moves) in [(MOVE_TIMEOUT_NS - 1, true), (MOVE_TIMEOUT_NS, false)] {
        let (clock, manual_clock) = Clock::manual();
        let engine = Engine::in_memory().clock(clock).shards(2).open().unwrap();
        let (topic, _consumer) = subscribed(&engine, "t", "s");
        let mut others = (0..).map(|n| engine.topic(format!("other-{n}")).open().unwrap());
        let other = others.find(|other| other.shard() != topic.shard()).unwrap();
        let (entered, is_in) = std::sync::mpsc::channel();
        let (go, wait) = std::sync::mpsc::channel::<()>();
        let stands = other.subscribe("s").handler(move |_| {
            entered.send(()).unwrap();
            let _ = wait.recv_timeout(LONG);
            Verdict::Ack
        });
        let (_stands, mut producer) = (stands.unwrap(), other.producer().open().unwrap());
        producer.send("x").unwrap();
        is_in.recv_timeout(LONG).unwrap();

        let mut moved = engine.begin_move_topic("t", other.shard() as u32, "test");
        assert!(moved.try_take().is_none());
        for now_ns in [0, late_ns] {
            manual_clock.set_ns(now_ns);
            // More requests than fit in one turn, so the source shard has read its clock again.
            for _ in 0..200 {
                topic.last_position("s").unwrap();
            }
        }
        drop(go);
        let moved = moved.wait_timeout(LONG).unwrap();
        assert_eq!(moved.is_ok(), moves, "{moved:?}");
        // A shutdown of several shards waits for a timer, which this clock would never reach.
        engine.abort();
    }
}

/// A restart preserves the backlog on either shard.
#[test]
fn a_migration_survives_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let mut left = Vec::new();
    for round in 0..6u8 {
        let engine = small(directory.path()).shards(2).open().unwrap();
        let (topic, mut consumer) = subscribed(&engine, "t", "s");
        let mut producer = topic.producer().open().unwrap();
        for number in 0..40 {
            producer.send([round, number]).unwrap().wait().unwrap();
            left.push(vec![round, number]);
        }
        let held = (0..left.len()).map(|_| consumer.recv().unwrap());
        let held: Vec<_> = held.collect();
        assert!(
            held.iter().map(|it| it.payload()).eq(&left),
            "round {round}"
        );
        left.clear();
        for (at, delivery) in held.into_iter().enumerate() {
            if at % 2 == 0 {
                delivery.ack();
            } else {
                left.push(delivery.payload().to_vec());
            }
        }
        migrate(&engine, &topic);
        consumer.flush_acks().unwrap();
        let shard = topic.shard();
        if round % 2 == 0 {
            assert!(engine.shutdown(LONG).clean);
        }
        drop((producer, consumer, topic, engine));
        let engine = small(directory.path()).shards(2).open().unwrap();
        assert_eq!(engine.topic("t").open().unwrap().shard(), shard);
    }
}

/// A shutdown during migrations completes and closes every handle.
#[test]
fn an_engine_stops_while_its_topics_move() {
    for round in 0..16 {
        let (_directory, engine) = match round % 2 {
            0 => (None, engine()),
            _ => {
                let (directory, engine) = durable();
                (Some(directory), engine)
            }
        };
        let engine = std::sync::Arc::new(engine);
        let (topic, mut consumer) = subscribed(&engine, "t", "s");
        let mut producer = topic.producer().open().unwrap();
        let sender = spawn(move || {
            while let Ok(receipt) = producer.send("x") {
                drop(receipt);
            }
        });
        let receiver = spawn(move || {
            while let Ok(delivery) = consumer.recv() {
                delivery.ack();
            }
        });
        let mover = {
            let engine = std::sync::Arc::clone(&engine);
            spawn(move || {
                while engine
                    .move_topic("t", 1 - topic.shard() as u32, "test")
                    .is_ok()
                {}
            })
        };
        some_turns(&engine);
        let report = engine.shutdown(LONG);
        assert!(report.stored, "{report}");
        for thread in [sender, receiver, mover] {
            thread.join().unwrap();
        }
    }
}
