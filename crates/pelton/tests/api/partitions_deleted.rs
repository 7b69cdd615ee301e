//! Deleting all partitions of a topic.

use std::collections::BTreeSet;
use std::time::Duration;

use pelton::error::ErrorKind;
use pelton::simulation::Simulation;
use pelton::{Driver, Engine, InitialPosition};

use crate::common::{memory, small};
use crate::failed::Failed;
use crate::snapshot::Stats;

fn names(engine: &Engine) -> Vec<String> {
    Vec::from_iter(engine.topics().unwrap().into_iter().map(|it| it.name))
}

/// Opens three shards, with a topic of four partitions that have one message each.
fn backlogged(world: &Simulation) -> (Engine, Driver) {
    let (engine, mut driver) = world.open_with_shards(3).unwrap();
    driver.run_until(async {
        let topic = engine.topic("t").begin_partitioned(4).await.unwrap();
        let subscription = topic.begin_create_subscription("s", InitialPosition::Latest);
        subscription.await.unwrap();
        let sender = topic.sender().begin().await.unwrap();
        (0..4).for_each(|_| drop(sender.send("x").unwrap()));
        sender.flush_async().await.unwrap();
    });
    driver.run_for(Duration::from_secs(1));
    (engine, driver)
}

/// Returns the number of topics and of the messages in their subscriptions.
fn contents(engine: &Engine, driver: &mut Driver) -> (usize, u64) {
    let stats = driver.run_until(engine.begin_stats()).unwrap();
    let topics = || stats.shards.iter().flat_map(|it| &it.broker.topics);
    let subscriptions = topics().flat_map(|it| &it.subscriptions);
    (
        topics().count(),
        subscriptions.map(|it| it.backlog_messages).sum(),
    )
}

#[test]
fn the_name_is_free_afterwards_and_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let open = || small(dir.path()).shards(2).open().unwrap();
    let engine = open();
    let topic = engine.topic("t").open_partitioned(12).unwrap();
    topic
        .update_policy(|it| it.message_ttl_seconds = 5)
        .unwrap();
    topic.subscribe("s").open().unwrap().close().unwrap();
    drop(topic.sender().open().unwrap());
    let to = 1 - topic.partitions()[1].shard() as u32;
    engine.move_topic("t-partition-1", to, "test").unwrap();
    engine.delete_topic("public/default/t").unwrap();
    assert!(names(&engine).is_empty());
    assert!(
        engine
            .delete_topic("t")
            .failed_with(ErrorKind::NotFound, "not found")
    );

    let topic = engine.topic("t").open_partitioned(2).unwrap();
    let new = &topic.partitions()[1];
    assert_eq!(new.policy().unwrap().message_ttl_seconds, 0);
    assert!(new.subscriptions().unwrap().is_empty());
    drop(engine);
    open().delete_topic("t").unwrap();
    let engine = open();
    engine.topic("t").open().unwrap();
    assert_eq!(names(&engine), ["t"]);
}

#[test]
fn a_gap_hides_no_partition_and_similar_names_stay() {
    let engine = memory();
    let others = ["t-partition-01", "t-partition-9", "t-partition-x", "t2"];
    for name in ["t-partition-9", "t-partition-01", "t-partition-x", "t2"] {
        engine.topic(name).open().unwrap();
    }
    engine.topic("t").open_partitioned(4).unwrap();
    engine.delete_topic("t-partition-0").unwrap();
    engine.delete_topic("t-partition-2").unwrap();
    engine.delete_topic("t").unwrap();
    assert_eq!(names(&engine), others);
}

#[test]
fn one_partition_in_use_saves_all() {
    let world = Engine::simulated(1);
    let (engine, mut driver) = backlogged(&world);
    for index in 0..4 {
        let partition = engine.topic(format!("t-partition-{index}")).begin();
        let partition = driver.run_until(partition).unwrap();
        let reader = partition.reader(InitialPosition::Latest).begin();
        let reader = driver.run_until(reader).unwrap();
        let refused = driver.run_until(engine.begin_delete_topic("t"));
        assert!(refused.failed_with(
            ErrorKind::Busy,
            "failed: 1 producer(s) or consumer(s) use it"
        ));
        drop(reader);
        driver.run_for(Duration::from_secs(1));
        assert_eq!(contents(&engine, &mut driver), (4, 4));
    }
    driver.run_until(engine.begin_delete_topic("t")).unwrap();
    assert_eq!(contents(&engine, &mut driver), (0, 0));
}

#[test]
fn a_failed_write_deletes_nothing() {
    let world = Engine::simulated(1);
    let (engine, mut driver) = backlogged(&world);
    let first = driver.run_until(engine.topic("t-partition-0").begin());
    world.metadata_fault_of(first.unwrap().shard());
    let failed = driver.run_until(engine.begin_delete_topic("t"));
    assert!(failed.failed_with(ErrorKind::Io, "the metadata could not be written"));
    assert_eq!(contents(&engine, &mut driver), (4, 4));
    driver.run_until(engine.begin_delete_topic("t")).unwrap();
}

#[test]
fn a_power_cut_or_shutdown_leaves_all_partitions_or_none() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..60 {
        let world = Engine::simulated(seed);
        let (engine, mut driver) = backlogged(&world);
        let mut deletion = engine.begin_delete_topic("t");
        driver.run_for(Duration::from_micros(seed * seed * 3));
        let is_deleted = deletion.try_take().is_some();
        if seed % 2 == 0 {
            world.cut_power(driver);
        } else {
            assert!(driver.shutdown(Duration::from_secs(60)).unwrap().clean);
            drop(driver);
        }
        let (engine, mut driver) = world.open_with_shards(3).unwrap();
        let left = contents(&engine, &mut driver);
        assert!(
            left == (0, 0) || (left == (4, 4) && !is_deleted),
            "{seed}: {left:?}"
        );
        let topic = driver.run_until(engine.topic("t").begin()).unwrap();
        assert_eq!(topic.partitions().len(), left.0.max(1));
        assert_eq!(topic.partitions()[0].name() == "t", left == (0, 0));
        outcomes.insert(left);
    }
    assert_eq!(outcomes.len(), 2);
}

#[test]
fn a_deletion_that_races_with_an_open_a_move_and_another_deletion_is_atomic() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..40 {
        let world = Engine::simulated(seed);
        let (engine, mut driver) = backlogged(&world);
        let last = driver.run_until(engine.topic("t-partition-3").begin());
        let last = last.unwrap();
        let moved = engine.begin_move_topic("t-partition-1", seed as u32 % 3, "test");
        let deletions = [(); 2].map(|()| engine.begin_delete_topic("t"));
        driver.run_for(Duration::from_micros(seed * seed * 10));
        // The deletions are not polled, and must not hold this up.
        let producer = driver.run_until(last.producer().begin());
        let _either = driver.run_until(moved);
        let results = deletions.map(|it| driver.run_until(it));
        let deleted = results.iter().filter(|it| it.is_ok()).count();
        let expected = if producer.is_ok() {
            (0, (4, 4))
        } else {
            (1, (0, 0))
        };
        assert_eq!(
            (deleted, contents(&engine, &mut driver)),
            expected,
            "{seed}"
        );
        outcomes.insert(deleted);
    }
    assert_eq!(outcomes.len(), 2);
}
