//! Metrics that reading does not reset, and listings.

use std::collections::BTreeSet;
use std::time::Duration;

use pelton::error::ErrorKind;
use pelton::stats::Counter;
use pelton::{Durability, Engine, InitialPosition, SubscriptionKind};

use crate::common::{LONG, memory, receive, small, subscribed};
use crate::failed::Failed;
use crate::snapshot::Stats;

#[test]
fn totals_grow_whoever_reads_them() {
    let engine = Engine::in_memory().shards(2).open().unwrap();
    let (topic, mut consumer) = subscribed(&engine, "t", "s");
    let mut producer = topic.producer().open().unwrap();
    let mut earlier = engine.metrics().unwrap().merged();
    for round in 1..=4 {
        (0..10).for_each(|_| drop(producer.send("x").unwrap()));
        receive(&mut consumer, 10);
        let before = engine.metrics().unwrap().merged();
        let stats = engine.stats().unwrap().merged();
        assert_eq!(stats.counters.get(Counter::MessagesIn), 10 * round);
        // Nobody reads this reply, and the totals must not miss what it contains.
        drop(engine.begin_stats());
        engine
            .move_topic("t", 1 - topic.shard() as u32, "test")
            .unwrap();

        let total = engine.metrics().unwrap().merged();
        assert_eq!(total.counters.get(Counter::MessagesIn), 10 * round);
        assert_eq!(
            total.turn.as_hdr().len(),
            total.counters.get(Counter::Turns)
        );
        let grew = |(counter, value)| total.counters.get(counter) >= value;
        assert!(before.counters.iter().all(grew));
        let interval = total.since(&earlier);
        assert_eq!(interval.counters.get(Counter::MessagesOut), 10);
        assert_eq!(total.data_wait.count(), stats.data_wait.count());
        assert!(interval.data_wait.count() > 0);
        earlier = total;
    }
    engine.shutdown(LONG);
    let closed = engine.metrics().unwrap_err();
    assert!(closed.failed_with(ErrorKind::Closed, "closed"));
}

#[test]
fn the_prometheus_text_covers_shards_topics_and_subscriptions() {
    let directory = tempfile::tempdir().unwrap();
    let engine = small(directory.path()).open().unwrap();
    let (topic, _consumer) = subscribed(&engine, "a\"b", "s");
    let unsubscribed = engine.topic("lost").open().unwrap();
    for topic in [topic, unsubscribed] {
        let mut producer = topic.producer().open().unwrap();
        producer.send_batch(["a", "b"]).unwrap().wait().unwrap();
    }
    engine.stats().unwrap();
    let text = engine.metrics().unwrap().to_prometheus();
    let lines = BTreeSet::from_iter(text.lines());
    for expected in [
        r#"pelton_messages_in_total{shard="0"} 4"#,
        r#"pelton_shard_healthy{shard="0"} 1"#,
        r#"pelton_storage_packs{shard="0"} 0"#,
        r#"pelton_warnings_total{shard="0",kind="view_full"} 0"#,
        r#"pulsar_in_messages_total{topic="lost"} 2"#,
        r#"pulsar_subscription_back_log{topic="a\"b",subscription="s"} 2"#,
        r#"pelton_subscription_acked_messages_total{topic="a\"b",subscription="s"} 0"#,
        "# TYPE pelton_subscription_wait_seconds_total counter",
        "# TYPE pulsar_consumer_available_permits gauge",
        "# TYPE pelton_sync_seconds histogram",
        "# TYPE pelton_memory_bytes gauge",
    ] {
        assert!(lines.contains(expected), "{expected} is missing:\n{text}");
    }
    let (mut family, mut seen) = ("", BTreeSet::new());
    for line in text.lines().filter(|line| !line.starts_with("# HELP ")) {
        let (series, value) = line.rsplit_once(' ').unwrap();
        assert!(seen.insert(series), "{series} is repeated");
        match series.strip_prefix("# TYPE ") {
            Some(name) => family = name,
            None => assert!(series.starts_with(family) && value.parse::<f64>().is_ok()),
        }
    }
}

#[test]
fn topics_are_listed_by_name_across_shards_pages_and_restarts() {
    let directory = tempfile::tempdir().unwrap();
    let engine = small(directory.path()).shards(2).open().unwrap();
    assert_eq!(engine.topics().unwrap(), []);
    let mut expected = Vec::from_iter((0..400).map(|n| (format!("m{n:03}"), Durability::Memory)));
    expected.push(("stored".to_owned(), Durability::Written));
    for (name, durability) in expected.iter().rev() {
        engine.topic(name).durability(*durability).open().unwrap();
    }
    engine.delete_topic(&expected.remove(7).0).unwrap();
    let list = |engine: &Engine| {
        let topics = engine.topics().unwrap().into_iter();
        Vec::from_iter(topics.map(|it| (it.name, it.durability)))
    };
    assert_eq!(list(&engine), expected);
    drop(engine);
    let engine = small(directory.path()).shards(2).open().unwrap();
    assert_eq!(list(&engine), expected[399..]);
}

#[test]
fn a_topic_is_listed_once_at_every_step_of_a_move() {
    for durability in [Durability::Memory, Durability::Synced] {
        for steps in 0..60 {
            let (engine, mut driver) = Engine::simulated(steps).open_with_shards(2).unwrap();
            let topic = engine.topic("t").durability(durability).begin();
            let to = 1 - driver.run_until(topic).unwrap().shard() as u32;
            let moving = engine.begin_move_topic("t", to, "test");
            for _ in 0..steps {
                if driver.run_once().items == 0 {
                    driver.park(Duration::from_millis(1));
                }
            }
            let listed = driver.run_until(engine.begin_topics()).unwrap();
            assert_eq!(listed.len(), 1, "{durability:?} after {steps} steps");
            driver.run_until(moving).unwrap();
        }
    }
}

#[test]
fn subscriptions_are_listed_by_name_with_their_state() {
    let engine = memory();
    let topic = engine.topic("t").open().unwrap();
    assert_eq!(topic.subscriptions().unwrap(), []);
    let earliest = InitialPosition::Earliest;
    topic.create_subscription("z", earliest).unwrap();
    let brief = topic.subscribe("a").kind(SubscriptionKind::Failover);
    let brief = brief.non_durable().open().unwrap();
    topic
        .producer()
        .open()
        .unwrap()
        .send("x")
        .unwrap()
        .wait()
        .unwrap();
    let listed = topic.subscriptions().unwrap();
    let listed = listed
        .iter()
        .map(|it| (&*it.name, it.durable, it.consumers.len()));
    assert_eq!(Vec::from_iter(listed), [("a", false, 1), ("z", true, 0)]);

    drop(brief);
    engine.delete_topic("t").unwrap();
    let gone = topic.subscriptions();
    assert!(gone.failed_with(ErrorKind::NotFound, "was deleted"));
}

#[test]
fn a_topic_keeps_the_deliveries_of_subscriptions_that_have_ended() {
    let engine = Engine::in_memory().shards(2).open().unwrap();
    let (topic, mut consumer) = subscribed(&engine, "t", "s");
    let mut producer = topic.producer().open().unwrap();
    (0..3).for_each(|_| drop(producer.send("x").unwrap()));
    receive(&mut consumer, 3);
    let totals = || {
        let text = engine.metrics().unwrap().to_prometheus();
        let lines = text.lines().filter(|line| line.starts_with("pulsar_out_"));
        Vec::from_iter(lines.map(str::to_owned))
    };
    let before = totals();
    assert_eq!(before[1], r#"pulsar_out_messages_total{topic="t"} 3"#);
    consumer.close().unwrap();
    topic.unsubscribe("s").unwrap();
    assert_eq!(totals(), before);
    engine
        .move_topic("t", 1 - topic.shard() as u32, "test")
        .unwrap();
    assert_eq!(totals(), before);
}
