//! The overrides of keys last as long as their subscription, on all of its partitions.

use pelton::Driver;
use pelton::error::ErrorKind;

use super::*;

/// Returns the keys, of "a" and "b", whose jobs a new pool gets on each partition.
fn running_keys(driver: &mut Driver, topic: &Topic) -> Vec<String> {
    let check = |partition: &Topic| {
        let mut pool = driver
            .run_until(partition.subscribe("s").key_concurrency(1).begin_shared())
            .unwrap();
        let mut producer = driver.run_until(partition.producer().begin()).unwrap();
        for word in ["a", "b"] {
            driver
                .run_until(producer.send_message(job(word)).unwrap())
                .unwrap();
        }
        driver.run_for(SECOND / 10);
        words(&Vec::from_iter(std::iter::from_fn(|| {
            pool.try_recv().unwrap()
        })))
    };
    topic.partitions().iter().map(check).collect()
}

fn subscribe(driver: &mut Driver, topic: &Topic) {
    let created = topic.begin_create_subscription("s", InitialPosition::Latest);
    driver.run_until(created).unwrap();
}

#[test]
fn they_survive_moves_and_kills_and_reach_partitions_that_are_added() {
    let world = Engine::simulated(1);
    let (engine, mut driver) = world.open_with_shards(2).unwrap();
    let topic = driver
        .run_until(engine.topic("t").begin_partitioned(2))
        .unwrap();
    subscribe(&mut driver, &topic);
    driver
        .run_until(topic.begin_set_key_paused("s", "a", HOUR))
        .unwrap();
    let first = &topic.partitions()[0];
    driver
        .run_until(engine.begin_move_topic(first.name(), 1 - first.shard() as u32, "test"))
        .unwrap();
    driver
        .run_until(engine.topic("t").begin_partitioned(3))
        .unwrap();
    world.kill(driver);
    let (engine, mut driver) = world.open_with_shards(2).unwrap();
    let topic = driver
        .run_until(engine.topic("t").begin_partitioned(4))
        .unwrap();
    assert_eq!(running_keys(&mut driver, &topic), ["b"; 4]);
}

#[test]
fn a_change_that_races_with_a_new_partition_reaches_it() {
    for turns in 0..40 {
        let (engine, mut driver) = Engine::simulated(turns).open_with_shards(2).unwrap();
        let topic = driver
            .run_until(engine.topic("t").begin_partitioned(1))
            .unwrap();
        subscribe(&mut driver, &topic);
        driver
            .run_until(topic.begin_set_key_paused("s", "b", true))
            .unwrap();
        let mut growth = engine.topic("t").begin_partitioned(2);
        let early = (0..turns).find_map(|_| {
            driver.run_for(Duration::from_micros(100));
            growth.try_take()
        });
        driver
            .run_until(topic.begin_set_key_paused("s", "a", true))
            .unwrap();
        driver
            .run_until(topic.begin_set_key_paused("s", "b", false))
            .unwrap();
        let grown = early.unwrap_or_else(|| driver.run_until(growth)).unwrap();
        assert_eq!(running_keys(&mut driver, &grown), ["b"; 2], "{turns}");
    }
}

#[test]
fn they_end_with_their_subscription_or_topic() {
    for deletes_topic in [false, true] {
        let world = Engine::simulated(1);
        let (engine, mut driver) = world.open().unwrap();
        let mut topic = driver.run_until(engine.topic("t").begin()).unwrap();
        subscribe(&mut driver, &topic);
        driver
            .run_until(topic.begin_set_key_paused("s", "a", true))
            .unwrap();
        if deletes_topic {
            driver.run_until(engine.begin_delete_topic("t")).unwrap();
            topic = driver.run_until(engine.topic("t").begin()).unwrap();
        } else {
            driver.run_until(topic.begin_unsubscribe("s")).unwrap();
        }
        subscribe(&mut driver, &topic);
        world.kill(driver);
        let mut f = Fixture::open(world, Synced);
        assert_eq!(running_keys(&mut f.driver, &f.topic), ["a b"]);
    }
}

#[test]
fn a_change_writes_only_its_own_record_and_a_deletion_removes_all() {
    let mut scene = Scene::new(Synced, 1);
    for key in 0..20 {
        scene.ask(|it| it.begin_set_key_concurrency("s", key.to_string(), Some(2)));
    }
    let written = |f: &Fixture| {
        let all = f.world.take_written_keys();
        (
            all.iter().filter(|it| it.contains("\nkey/")).count(),
            all.len(),
        )
    };
    assert_eq!(written(&scene.f).0, 20);
    for expected in [(1, 1), (0, 0)] {
        scene.ask(|it| it.begin_set_key_paused("s", "7", true));
        assert_eq!(written(&scene.f), expected);
    }
    scene.ask(|it| it.begin_set_paused("s", true));
    assert_eq!(written(&scene.f).0, 0);
    let mut f = scene.close();
    f.driver.run_until(f.topic.begin_unsubscribe("s")).unwrap();
    assert_eq!(written(&f).0, 20);
}

#[test]
fn a_change_that_cannot_be_stored_has_no_effect() {
    let mut scene = Scene::new(Synced, 1);
    scene.f.world.metadata_fault_of(0);
    let result = scene.try_ask(|it| it.begin_set_key_paused("s", "a", true));
    assert_eq!(result.unwrap_err().kind(), ErrorKind::Io);
    scene.send("a1");
    assert_eq!(scene.finish_all(), "a1");
}

#[test]
fn a_backup_has_them() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let open = |dir: &std::path::Path| {
        let engine = Engine::builder(dir).segment_bytes(1 << 20).open().unwrap();
        let topic = engine.topic("t").open().unwrap();
        (
            topic
                .subscribe("s")
                .key_concurrency(1)
                .open_shared()
                .unwrap(),
            topic,
            engine,
        )
    };
    let (_pool, topic, engine) = open(dirs[0].path());
    topic.set_key_paused("s", "a", true).unwrap();
    let copy = dirs[1].path().join("copy");
    engine.backup(&copy).unwrap();
    let (mut pool, topic, _engine) = open(&copy);
    let sender = topic.sender().open().unwrap();
    ["a", "b"]
        .iter()
        .for_each(|it| _ = sender.store(job(it)).unwrap());
    assert_eq!(pool.recv().unwrap().payload(), b"b");
}
