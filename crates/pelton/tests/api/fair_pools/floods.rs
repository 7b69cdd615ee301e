//! Large backlogs. `PELTON_JOBS` sets the size of a flood.

use std::collections::BTreeMap;

use pelton::Durability::{Memory, Synced};
use pelton::stats::Counter;

use super::{HOUR, SECOND, Scene, words};
use crate::volume::volume;

fn flood_size() -> usize {
    std::env::var("PELTON_JOBS").map_or(50_000, |it| it.parse().unwrap())
}

fn after_restart(scene: Scene) -> Scene {
    Scene::open(scene.close().after_shutdown(), |it| it.key_concurrency(1))
}

#[test]
fn a_flood_holds_up_a_quiet_key_for_one_job_and_takes_few_bytes() {
    let mut scene = Scene::new(Synced, 1);
    scene.flood(flood_size(), 1, |_| "a".into());
    scene.send("b1");
    let mut scene = after_restart(scene);
    scene.f.driver.run_for(10 * SECOND);
    // The first job of each key is on disk, and the two reads may complete in either order.
    let started = scene.run(3);
    assert!(["0 b1 1", "b1 0 1"].contains(&&*started), "{started}");

    let _stuck = scene.next();
    scene.send("b2 b3");
    assert_eq!(scene.run(2), "b2 b3");
    let memory = scene
        .f
        .driver
        .run_until(scene.f.engine.begin_memory())
        .unwrap();
    let bytes = memory[0].tracking as f64 / flood_size() as f64;
    println!("{bytes:.1} bytes of tracking for a waiting job");
    assert!((4.0..8.0).contains(&bytes));
}

#[test]
fn no_sound_key_waits_for_those_in_backoff() {
    let mut scene = Scene::new(Memory, 1);
    scene.flood(1_000, 1, |it| format!("broken-{it}"));
    (0..1_000).for_each(|_| scene.next().nack_after(HOUR));
    scene.flood(10_000, 1, |it| format!("sound-{it}"));
    assert_eq!(scene.start().len(), 10_000);
}

#[test]
fn keys_with_one_routing_hash_are_told_apart_and_still_show_that_hash() {
    let mut seen = BTreeMap::new();
    let collide = |key: String| {
        Some([
            seen.insert(pelton::producers::key_hash(key.as_bytes()), key.clone())?,
            key,
        ])
    };
    let keys = (0..70_000)
        .map(|it| it.to_string())
        .find_map(collide)
        .unwrap();
    let mut scene = Scene::new(Memory, 1);
    scene.flood(4, 1, |it| keys[it % 2].clone());
    let started = scene.start();
    assert_eq!(words(&started), "0 1");
    assert_eq!(
        started[1].key_hash(),
        pelton::producers::key_hash(keys[0].as_bytes())
    );
}

/// Runs a backlog on disk, and returns the entries that were read for each job.
fn entries_read(jobs: usize, bytes: usize, key_of: fn(usize) -> usize) -> f64 {
    let mut scene = Scene::new(Synced, 1);
    scene.flood(jobs, bytes, |it| key_of(it).to_string());
    let (mut scene, mut last) = (after_restart(scene), BTreeMap::new());
    let mut left = jobs;
    // Jobs take longer than reads, so no key runs ahead while its neighbours are in the cache.
    while left > 0 {
        let first = scene.next();
        for job in scene.start().into_iter().chain([first]) {
            let number = words(std::slice::from_ref(&job)).parse().unwrap();
            assert!(last.insert(key_of(number), number) < Some(number));
            job.ack();
            left -= 1;
        }
    }
    let metrics = scene
        .f
        .driver
        .run_until(scene.f.engine.begin_metrics())
        .unwrap();
    let entries = metrics.merged().counters.get(Counter::EntriesRead) as f64 / jobs as f64;
    println!("{entries:.2} entries are read for a job");
    entries
}

#[test]
fn bursts_on_disk_are_read_a_few_entries_at_a_time() {
    assert!((1.0..8.0).contains(&entries_read(volume(50, 200) * 200, 2_048, |it| it / 200)));
}

#[test]
fn interleaved_keys_on_disk_are_read_once() {
    assert!((1.0..1.1).contains(&entries_read(10_000, 128, |it| it * it % 1_009)));
}
