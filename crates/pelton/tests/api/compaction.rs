//! The latest value of each key, for consumers and readers that join late.

use std::collections::BTreeMap;
use std::time::Duration;

use pelton::Durability::{Memory, NonPersistent, Synced, Written};
use pelton::InitialPosition::{Earliest, Latest, Since};
use pelton::SubscriptionKind::{Exclusive, KeyShared, Shared};
use pelton::{Consumer, Delivery, Engine, Message, Policy, Producer, SubscribeBuilder, Topic};
use pelton_shard::broker::update;

use crate::common::{LONG, Random, check_cases, memory, small, until};
use crate::first_message::FirstMessage;
use crate::fixture::Fixture;
use crate::shared_tail::take_leased;
use crate::volume::volume;

fn compacted(durability: pelton::Durability) -> Fixture {
    let mut fixture = Fixture::new(durability);
    (fixture
        .driver
        .run_until(fixture.topic.begin_set_compaction(true)))
    .unwrap();
    fixture
}

/// Parses `key=value`, or a value without a key.
fn message(text: &str) -> Message<'_> {
    match text.split_once('=') {
        Some((key, value)) => Message::from(value).key(key.as_bytes()),
        None => Message::from(text),
    }
}

fn texts(delivery: &Delivery) -> Vec<String> {
    let text = |bytes| str::from_utf8(bytes).unwrap();
    Vec::from_iter(delivery.messages().map(|it| match it.key {
        Some(key) => format!("{}={}", text(key), text(it.payload)),
        None => text(it.payload).to_owned(),
    }))
}

/// Sends each word as an entry, in which commas separate the messages.
fn send(fixture: &mut Fixture, entries: &str) {
    let opening = fixture.topic.producer().allow_mixed_keys().begin();
    let mut producer = fixture.driver.run_until(opening).unwrap();
    for entry in entries.split(' ') {
        let receipt = producer.send_batch(entry.split(',').map(message));
        fixture.driver.run_until(receipt.unwrap()).unwrap();
    }
}

fn churn(fixture: &mut Fixture, count: u32) {
    (0..count).for_each(|it| send(fixture, &format!("hot={it:0100}")));
    send(fixture, "hot=last");
    fixture.driver.run_for(Duration::from_secs(3));
}

fn drain(fixture: &mut Fixture, consumer: &mut Consumer) -> String {
    let taken = fixture.take(consumer);
    let all = Vec::from_iter(taken.iter().flat_map(texts));
    taken.into_iter().for_each(Delivery::ack);
    all.join(" ")
}

fn join(fixture: &mut Fixture) -> Consumer {
    fixture.join(Exclusive, SubscribeBuilder::read_compacted)
}

fn snapshot(fixture: &mut Fixture) -> String {
    let late = fixture
        .topic
        .subscribe("late")
        .non_durable()
        .read_compacted();
    let mut late = fixture.driver.run_until(late.begin()).unwrap();
    drain(fixture, &mut late)
}

fn backlog_bytes(fixture: &mut Fixture) -> u64 {
    fixture
        .driver
        .run_until(fixture.engine.begin_memory())
        .unwrap()[0]
        .backlog
}

fn read_all(topic: &Topic) -> Vec<String> {
    let reader = topic.reader(Earliest).read_compacted();
    let (mut reader, mut all) = (reader.open().unwrap(), Vec::new());
    while reader.has_message_available().unwrap() {
        all.extend(texts(&reader.read_timeout(LONG).unwrap().unwrap()));
    }
    all
}

#[test]
fn a_late_consumer_gets_one_value_for_each_key_and_then_every_message() {
    for durability in [Memory, Written, Synced] {
        let mut fixture = compacted(durability);
        send(&mut fixture, "a=1 b=1,c=1,b=2,d=1 keyless a=2 c=");
        let mut late = join(&mut fixture);
        send(&mut fixture, "a=3 a=4 d=");
        assert_eq!(
            drain(&mut fixture, &mut late),
            "b=2 d=1 keyless a=2 a=3 a=4 d=",
            "{durability:?}"
        );
        fixture.driver.run_for(Duration::from_secs(3));
        fixture.seek(Earliest);
        assert_eq!(drain(&mut fixture, &mut late), "b=2 keyless a=4");
        assert_eq!(fixture.stats().backlog_messages, 0);
    }
}

#[test]
fn an_update_that_expires_does_not_bring_the_old_value_back() {
    for (durability, value) in [(Written, "a=2"), (Synced, "a=2"), (Synced, "a=")] {
        for restart in [Fixture::after_shutdown, Fixture::after_kill] {
            let mut fixture = compacted(durability);
            send(&mut fixture, "b=1 a=1");
            fixture.driver.run_for(Duration::from_secs(1));
            let update = message(value).deadline_after(Duration::from_secs(1));
            let receipt = fixture.producer.send_message(update).unwrap();
            fixture.driver.run_until(receipt).unwrap();
            fixture.world.step_wall_clock(2_000);
            let mut fixture = restart(fixture);
            fixture.driver.run_for(Duration::from_secs(3));
            assert_eq!(snapshot(&mut fixture), "b=1");
            assert_eq!(snapshot(&mut restart(fixture)), "b=1");
        }
    }
}

#[test]
fn a_subscribe_fails_while_the_view_cannot_catch_up() {
    let mut fixture = compacted(Synced);
    send(&mut fixture, "a=1 a=2");
    fixture.world.fault(pelton::simulation::Fault::Sync);
    let receipt = fixture.producer.send("fails").unwrap();
    fixture.driver.run_until(receipt).unwrap_err();
    let late = fixture.topic.subscribe("late").non_durable();
    match fixture.driver.run_until(late.read_compacted().begin()) {
        // The view had caught up before the log failed.
        Ok(mut late) => assert_eq!(drain(&mut fixture, &mut late), "a=2"),
        Err(error) => assert!(error.to_string().contains("log has failed"), "{error}"),
    }
}

#[test]
fn a_late_consumer_returns_to_the_fast_path() {
    let mut fixture = compacted(Memory);
    send(&mut fixture, "cold=1");
    churn(&mut fixture, 3_000);
    let mut late = join(&mut fixture);
    assert_eq!(drain(&mut fixture, &mut late), "cold=1 hot=last");
    for _ in 0..5 {
        let receipt = fixture.producer.send_message(message("hot=live")).unwrap();
        assert!(receipt.try_get().is_some());
        assert_eq!(texts(&take_leased(&mut late)[0]), ["hot=live"]);
        fixture.run_briefly();
    }
}

#[test]
fn a_feed_with_a_key_that_never_changes_fits_in_a_small_backlog() {
    const SENT: u32 = 100_000;
    let engine = Engine::in_memory()
        .memory_backlog_bytes(2 << 20)
        .open()
        .unwrap();
    let topic = engine.topic("t").open().unwrap();
    topic.set_compaction(true).unwrap();
    let mut producer = topic.producer().open().unwrap();
    producer
        .send_message(message("cold=1"))
        .unwrap()
        .wait()
        .unwrap();
    let next = |consumer: &mut Consumer| {
        let delivery = consumer.recv_timeout(LONG).unwrap().unwrap();
        let number: u32 = str::from_utf8(delivery.payload()).unwrap().parse().unwrap();
        delivery.ack();
        number
    };
    let _stalled = topic
        .reader(Earliest)
        .read_compacted()
        .window(1)
        .open()
        .unwrap();
    let mut healthy = topic.subscribe("healthy").initial(Latest).open().unwrap();
    let feed = std::thread::spawn(move || {
        for number in 0..SENT {
            let text = format!("{}={number:0100}", number % 200);
            producer.send_message(message(&text)).unwrap();
        }
        producer.flush().unwrap();
    });
    (0..SENT / 2).for_each(|it| assert_eq!(next(&mut healthy), it));
    let mut late = topic.subscribe("late").read_compacted().open().unwrap();
    assert_eq!(next(&mut late), 1);
    let first = next(&mut late);
    assert!((SENT / 2 - 200..=SENT - 200).contains(&first), "{first}");
    let late = std::thread::spawn(move || (first + 1..SENT).all(|it| next(&mut late) == it));
    (SENT / 2..SENT).for_each(|it| assert_eq!(next(&mut healthy), it));
    assert!(late.join().unwrap());
    feed.join().unwrap();
    assert_eq!(read_all(&topic).len(), 201);
}

#[test]
fn memory_is_freed_once_a_slow_subscription_has_acked() {
    let mut fixture = compacted(Memory);
    let mut slow = fixture.join(Exclusive, |it| it);
    send(&mut fixture, "cold=1");
    churn(&mut fixture, 8_000);
    let full = backlog_bytes(&mut fixture);
    assert_eq!(drain(&mut fixture, &mut slow).split(' ').count(), 8_002);
    fixture.driver.run_for(Duration::from_secs(3));
    assert!(backlog_bytes(&mut fixture) < full / 4);
    assert_eq!(snapshot(&mut fixture), "cold=1 hot=last");
    (fixture
        .driver
        .run_until(fixture.topic.begin_set_compaction(false)))
    .unwrap();
    assert_eq!(snapshot(&mut fixture), "");
}

#[test]
fn a_slow_reader_misses_nothing_but_superseded_values() {
    let mut fixture = compacted(Memory);
    send(&mut fixture, "a=1 cold=1");
    let mut slow = fixture.join(Exclusive, |it| it.non_durable().read_compacted().window(1));
    send(&mut fixture, "a=");
    churn(&mut fixture, 3_000);
    let read = drain(&mut fixture, &mut slow);
    assert!(read.starts_with("a=1 cold=1 a= ") && read.ends_with("hot=last"));
    assert!(read.split(' ').count() < 1_500);
    assert_eq!(fixture.stats().jumped_messages, 0);
}

#[test]
fn keep_newest_counts_only_what_follows_the_latest_values() {
    let mut fixture = compacted(Memory);
    send(&mut fixture, "a=1 b=1 c=1");
    churn(&mut fixture, 2_000);
    let mut late = fixture.join(Exclusive, |it| {
        it.non_durable().read_compacted().keep_newest(2)
    });
    send(&mut fixture, "c=2");
    assert_eq!(drain(&mut fixture, &mut late), "a=1 b=1 c=1 hot=last c=2");
    churn(&mut fixture, 8_000);
    assert!(backlog_bytes(&mut fixture) < 400 << 10);
    let taken = fixture.take(&mut late);
    assert_eq!(
        taken.iter().map(|it| 1 + it.entry().missed()).sum::<u64>(),
        8_001
    );
    assert_eq!(snapshot(&mut fixture), "a=1 b=1 c=2 hot=last");
}

#[test]
fn a_tombstone_waits_for_an_absent_consumer_across_a_power_cut() {
    let mut fixture = compacted(Synced);
    send(&mut fixture, "a=1 b=1");
    let mut consumer = join(&mut fixture);
    assert_eq!(drain(&mut fixture, &mut consumer), "a=1 b=1");
    drop(consumer);
    send(&mut fixture, "a= b=2");
    let mut fixture = fixture.after_power_cut();
    send(&mut fixture, "b=3");
    fixture.driver.run_for(Duration::from_secs(3));
    let mut consumer = join(&mut fixture);
    assert_eq!(drain(&mut fixture, &mut consumer), "a= b=3");
}

#[test]
fn values_expire_from_among_holes() {
    let mut fixture = compacted(Memory);
    fixture.set_policy(&update!(Policy {
        message_ttl_seconds: 60,
        ..Policy::default()
    }));
    for entry in ["old=1", "new=1"] {
        send(&mut fixture, entry);
        churn(&mut fixture, 2_000);
        fixture.driver.run_for(Duration::from_secs(35));
    }
    assert_eq!(snapshot(&mut fixture), "new=1 hot=last");
}

#[test]
fn random_updates_leave_the_same_table_as_a_map() {
    check_cases(|seed| {
        let (mut random, mut model) = (Random(seed), BTreeMap::new());
        let durability = [Memory, Memory, Synced][seed as usize % 3];
        let mut fixture = compacted(durability);
        for round in 0..volume(2, 6) {
            for step in 0..random.below(600) {
                let batch = Vec::from_iter((0..=random.below(3)).map(|index| {
                    let keys = if random.one_in(60) { 30 } else { 3 };
                    let key = random.below(keys);
                    if random.one_in(5) {
                        model.remove(&key);
                        return format!("{key}=");
                    }
                    let text = format!("{key}={round}.{step:080}.{index}");
                    model.insert(key, text.clone());
                    text
                }));
                send(&mut fixture, &batch.join(","));
            }
            if durability == Synced && random.one_in(2) {
                fixture = fixture.after_power_cut();
            }
            let mut expected = Vec::from_iter(model.values().map(String::as_str));
            expected.sort_by_key(|it| it.split_once('=').unwrap().1);
            assert_eq!(snapshot(&mut fixture), expected.join(" "));

            // A plain subscription gets whatever is left, and counts it exactly.
            let kind = [Exclusive, Shared, KeyShared][random.below(3)];
            let start = [Earliest, Since(0)][random.below(2)];
            let mut plain = fixture.join(kind, |it| it.initial(start));
            let backlog = fixture.stats().backlog_messages;
            let left = drain(&mut fixture, &mut plain);
            assert_eq!(left.split_whitespace().count() as u64, backlog);
            assert!(expected.iter().all(|it| left.contains(it)));
            drop(plain);
            (fixture
                .driver
                .run_until(fixture.topic.begin_unsubscribe("s")))
            .unwrap();
        }
    });
}

#[test]
fn compaction_goes_on_after_moves_and_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let open = || {
        small(dir.path())
            .log_bytes(256 << 10)
            .shards(2)
            .open()
            .unwrap()
    };
    let update = |producer: &mut Producer, entry: &str| {
        producer.send_batch(entry.split(',').map(message)).unwrap();
        for _ in 0..3_000 {
            producer
                .send_message(Message::new(&[b'x'; 200]).key(b"hot"))
                .unwrap();
        }
        producer
            .send_message(message("hot=last"))
            .unwrap()
            .wait()
            .unwrap();
    };
    let engine = open();
    for (name, durability) in [("m", Memory), ("d", Synced)] {
        let topic = engine.topic(name).durability(durability).open().unwrap();
        topic.set_compaction(true).unwrap();
        let mut producer = topic.producer().allow_mixed_keys().open().unwrap();
        for entry in ["a=1,b=1,c=1", "b=2", "d=1,e=1"] {
            update(&mut producer, entry);
            engine
                .move_topic(name, 1 - topic.shard() as u32, "test")
                .unwrap();
        }
        assert_eq!(
            read_all(&topic),
            ["a=1", "c=1", "b=2", "d=1", "e=1", "hot=last"]
        );
    }
    engine.delete_topic("m").unwrap();
    until("no memory is charged", || {
        engine.memory().unwrap().iter().all(|it| it.backlog == 0)
    });
    assert!(engine.shutdown(LONG).clean);
    let engine = open();
    let topic = engine.topic("d").open().unwrap();
    update(
        &mut topic.producer().allow_mixed_keys().open().unwrap(),
        "a=,d=2",
    );
    assert_eq!(read_all(&topic), ["c=1", "b=2", "e=1", "d=2", "hot=last"]);
}

#[test]
fn added_partitions_are_compacted_too() {
    let engine = memory();
    engine
        .topic("t")
        .open_partitioned(2)
        .unwrap()
        .set_compaction(true)
        .unwrap();
    for topic in engine.topic("t").open_partitioned(3).unwrap().partitions() {
        let mut producer = topic.producer().allow_mixed_keys().open().unwrap();
        producer
            .send_batch(["a=1", "a=2"].map(message))
            .unwrap()
            .wait()
            .unwrap();
        assert_eq!(read_all(topic), ["a=2"]);
    }
}

#[test]
fn refusals_name_their_cause() {
    let engine = memory();
    let refusal = |builder: SubscribeBuilder| builder.open().unwrap_err().to_string();
    let topic = engine.topic("n").durability(NonPersistent).open().unwrap();
    assert!(
        topic
            .set_compaction(true)
            .unwrap_err()
            .to_string()
            .contains("non-persistent")
    );
    assert!(refusal(topic.subscribe("s").read_compacted()).contains("non-persistent"));
    let topic = engine.topic("t").open().unwrap();
    topic.set_compaction(true).unwrap();
    assert!(refusal(topic.subscribe("s").kind(Shared).read_compacted()).contains("Exclusive"));
    assert!(refusal(topic.subscribe("__compaction")).contains("holds the compacted view"));
}
