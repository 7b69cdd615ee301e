//! Upgrades the frozen directory of log format 3 under simulated disk faults and crashes.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use pelton_shard::{Fault, World};

use super::{Driver, Engine};

const ARCHIVE: &str = "../cli/tests/serve/compat/19aa724/library.tar.gz";
const FAULTS: [Fault; 7] = [
    Fault::Write,
    Fault::ShortWrite,
    Fault::Sync,
    Fault::ReadOutage,
    Fault::Interrupt,
    Fault::Create,
    Fault::Full,
];

fn open(world: &World) -> (Engine, Driver) {
    let builder = Engine::in_memory().shards(2).segment_bytes(64 << 10);
    builder.log_bytes(256 << 10).open_simulated(world).unwrap()
}

fn crash(world: &World, mut driver: Driver) {
    world.crash(world.below(3) != 0);
    driver.abort();
}

/// Sends to both shards, which pushes the old segments out of their logs.
fn age_the_logs(engine: &Engine, driver: &mut Driver, rounds: u64, mut each_round: impl FnMut()) {
    let mut producers = Vec::from_iter((0..4).map(|index| {
        let topic = engine.topic(format!("filler-{index}")).begin();
        let topic = driver.run_until(topic).unwrap();
        driver.run_until(topic.producer().begin()).unwrap()
    }));
    for _ in 0..rounds {
        each_round();
        for producer in &mut producers {
            // After a fault, sends may be refused.
            let _ = producer.try_send([7; 4_000]);
        }
        driver.run_for(Duration::from_millis(2));
    }
}

fn check(engine: &Engine, driver: &mut Driver, seed: u64) {
    let large = Vec::from_iter((0..20).map(|number| format!("{number:05}").repeat(2_000)));
    let stats = driver.run_until(engine.begin_metrics()).unwrap();
    for (name, subscription, expected) in [
        ("holes", "s", "14578"),
        ("batches", "s", "bd"),
        ("terminated", "s", "last"),
        ("segments", "s", &large.concat()),
    ] {
        let topic = driver.run_until(engine.topic(name).begin()).unwrap();
        let consumer = topic.subscribe(subscription).begin();
        let (mut consumer, mut found) = (driver.run_until(consumer).unwrap(), Vec::<u8>::new());
        for _ in 0..stats
            .subscription(name, subscription)
            .unwrap()
            .backlog_entries
        {
            let delivery = driver.run_until(consumer.recv_async()).unwrap();
            delivery.messages().for_each(|it| found.extend(it.payload));
            delivery.keep();
        }
        assert!(found == expected.as_bytes(), "seed {seed}: {name}");
    }
}

#[test]
fn format_3_is_packed_without_loss_under_faults_and_crashes() {
    let dir = tempfile::tempdir().unwrap();
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(ARCHIVE);
    let mut tar = Command::new("tar");
    let status = tar.arg("-xzf").arg(archive).current_dir(&dir).status();
    assert!(status.unwrap().success());
    for seed in 0..30 {
        let world = World::new(seed);
        world.load(dir.path()).unwrap();
        for _ in 0..4 {
            let (engine, mut driver) = open(&world);
            age_the_logs(&engine, &mut driver, world.below(20), || {
                if world.below(8) == 0 {
                    world.fault(world.below(2) as usize, FAULTS[world.below(7) as usize]);
                }
            });
            (0..2).for_each(|shard| world.fault(shard, Fault::Room));
            crash(&world, driver);
        }
        let (engine, mut driver) = open(&world);
        check(&engine, &mut driver, seed);
        age_the_logs(&engine, &mut driver, 100, || {});
        driver.run_for(Duration::from_secs(5));
        crash(&world, driver);
        let (engine, mut driver) = open(&world);
        let shards = driver.run_until(engine.begin_storage_stats()).unwrap();
        assert!(shards[0].pack_bytes > 200_000, "seed {seed}: {shards:?}");
        check(&engine, &mut driver, seed);
    }
}
