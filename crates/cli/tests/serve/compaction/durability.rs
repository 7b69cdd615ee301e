//! The compacted view in packs, through kills and moves.

use std::collections::BTreeMap;

use pelton_testkit::wait_until;

use super::fixture::Fixture;

use crate::volume::volume;

/// Random entries of about 1 KiB, on few enough keys that most are superseded.
fn entries(random: &mut fastrand::Rng, count: usize) -> Vec<String> {
    let entry = |_| {
        let size = *random.choice(&[1, 1, 1, 3, 70]).unwrap();
        let message = |_| {
            let bytes = if random.u8(..5) == 0 { 0 } else { 1_000 / size };
            let value = random.alphanumeric().to_string().repeat(bytes);
            format!("{}={value}", random.u32(..3_000))
        };
        Vec::from_iter((0..size).map(message)).join(",")
    };
    (0..count).map(entry).collect()
}

/// Returns the last message of each key that is not deleted, in order.
fn model(messages: &[String]) -> Vec<String> {
    let keys = messages.iter().map(|it| it.split_once('=').unwrap().0);
    let last = BTreeMap::from_iter(keys.zip(0..));
    let mut kept = Vec::<usize>::from_iter(last.into_values());
    kept.sort_unstable();
    let kept = kept.into_iter().map(|at| messages[at].clone());
    kept.filter(|it| !it.ends_with('=')).collect()
}

fn publish(it: &Fixture, entries: &[String], history: &mut Vec<String>) {
    let mut writer = it.writer("t");
    entries
        .chunks(100)
        .for_each(|it| writer.send(&it.join(" ")));
    history.extend(
        entries
            .iter()
            .flat_map(|it| it.split(','))
            .map(str::to_owned),
    );
}

fn move_topic(it: &Fixture) {
    // A move is aborted if the disk stalls.
    wait_until(|| it.http("PUT", "t/unload", "").0 == 204);
}

#[test]
fn the_view_survives_kills_and_moves_also_during_a_compaction() {
    let mut it = Fixture::start();
    let mut random = fastrand::Rng::with_seed(20);
    let mut history = vec![];
    it.update("PUT", "t", "");
    it.compact("t");
    for round in 0..volume(2, 6) {
        publish(&it, &entries(&mut random, 2_500), &mut history);
        let expected = model(&history);
        let backlog = |it: &Fixture| {
            let mut stats = it.get("t/internalStats");
            stats["cursors"]["__compaction"].take()
        };
        let before = backlog(&it);
        it.update("PUT", "t/compaction", "");
        if round % 2 == 0 {
            move_topic(&it);
            it.await_success("t");
        } else {
            wait_until(|| backlog(&it) != before);
            it = it.kill_and_restart();
            let status = it.get("t/compaction");
            let was_interrupted = status["lastError"]
                .as_str()
                .unwrap()
                .contains("interrupted");
            assert!(was_interrupted || status["status"] == "SUCCESS", "{status}");
            assert!(model(&it.view("t")) == expected, "round {round}");
            it.compact("t");
        }
        assert!(it.view("t") == expected, "round {round}");
        it = it.kill_and_restart();
        assert_eq!(it.status("t"), "SUCCESS");
        assert!(it.view("t") == expected, "round {round}, restarted");
    }
}

#[test]
fn jobs_build_on_each_other_across_moves() {
    let it = Fixture::start();
    let (mut random, mut history) = (fastrand::Rng::with_seed(21), vec![]);
    it.update("PUT", "t", "");
    it.compact("t");
    for count in [2_500, 1, 10, volume(250, 2_500), 0, 100] {
        publish(&it, &entries(&mut random, count), &mut history);
        it.compact("t");
        assert!(it.view("t") == model(&history), "after {count}");
        move_topic(&it);
    }
}

#[test]
fn superseded_entries_leave_the_disk_although_an_older_one_stays() {
    let it = Fixture::start();
    let mut writer = it.writer("t");
    let value = "x".repeat(10_000);
    writer.send("oldest=1");
    it.compact("t");
    let hundred = Vec::from_iter((0..100).map(|key| format!("{key}={value}")));
    let stored_bytes = || it.get("t/internalStats")["totalSize"].as_u64().unwrap();
    for _ in 0..100 {
        writer.send(&hundred.join(" "));
        it.compact("t");
    }
    // Of 100 MB, there remain the view and what the log and a few packs have not yet given up.
    wait_until(|| stored_bytes() < 50_000_000);
    drop(writer);
    let it = it.kill_and_restart();
    assert!(it.view("t") == [&["oldest=1".to_owned()], &hundred[..]].concat());
}

#[test]
fn more_keys_than_fit_in_memory_are_compacted() {
    const KEYS: usize = (1 << 19) + 5_000;
    let it = Fixture::start();
    let mut writer = it.writer("t");
    let keys = Vec::from_iter(0..KEYS);
    let batch = |keys: &[usize], value| {
        Vec::from_iter(keys.iter().map(|key| format!("{key}={value}"))).join(",")
    };
    writer.send(&batch(&keys[..2_000], 1));
    keys.chunks(2_000).for_each(|it| writer.send(&batch(it, 2)));
    writer.send(&batch(&keys[1_000..3_000], 2));
    it.update("PUT", "t/compaction", "");
    // One request follows the other at once, so sooner or later one finds a job.
    wait_until(|| it.http("PUT", "t/compaction", "").0 == 409);
    it.await_success("t");
    let view = it.view("t");
    assert!(view.len() == KEYS && view.iter().all(|it| it.ends_with("=2")));
}
