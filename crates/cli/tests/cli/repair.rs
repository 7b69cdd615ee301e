//! `pelton log repair` on damaged directories.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use pelton::consumers::OnDrop;
use pelton::error::OpenError;
use pelton::{Position, inspect};
use pelton_shard::{Kv, KvWrite};
use serde_json::{Value, json};

use crate::fixture::{
    Backlogs, assert_backlogs, backlog, builder, copy_of, payload, snapshot, stock,
};
use crate::snapshot::Stats;
use crate::{pelton, text};

fn log(command: &str, dir: &Path, flags: &[&str]) -> (Option<i32>, String) {
    let out = pelton(&[&["log", command, dir.to_str().unwrap()], flags].concat());
    (out.status.code(), text(&out.stdout) + &text(&out.stderr))
}

fn report(dir: &Path, flags: &[&str]) -> Value {
    let out = pelton(&[&["log", "repair", dir.to_str().unwrap(), "--json"], flags].concat());
    assert_eq!(out.status.code(), Some(0), "{}", text(&out.stderr));
    serde_json::from_slice(&out.stdout).unwrap()
}

/// Repairs a directory after a dry run with the same result, and checks that the originals survive.
fn repair(dir: &Path) -> Value {
    let before = snapshot(dir);
    let mut planned = report(dir, &["--dry-run"]);
    assert!(snapshot(dir) == before, "the dry run changed something");
    let done = report(dir, &[]);
    (planned["dry_run"], planned["set_aside"]) = (false.into(), done["set_aside"].clone());
    assert_eq!(planned, done);
    let after = snapshot(dir);
    let aside = snapshot(done["set_aside"].as_str().unwrap().as_ref());
    for (path, bytes) in before.iter().filter(|(path, _)| *path != Path::new("LOCK")) {
        assert!(
            aside.get(path).or(after.get(path)) == Some(bytes),
            "{path:?} is gone"
        );
    }
    assert_eq!(log("verify", dir, &[]).0, Some(0));
    assert_eq!(report(dir, &[])["was_sound"], true);
    done
}

/// Returns the backlogs without the entries that the report lists as lost.
fn without_lost(backlogs: &Backlogs, report: &Value) -> Backlogs {
    let mut rest = backlogs.clone();
    let list = |it: &Value| it.as_array().unwrap().clone();
    for topic in list(&report["shards"])
        .iter()
        .flat_map(|shard| list(&shard["topics"]))
    {
        for run in list(&topic["lost"]) {
            let [ledger, entry] =
                ["ledger", "entry"].map(|key| run["first"][key].as_u64().unwrap());
            let first = Position { ledger, entry };
            let lost = first..first.nth(run["entries"].as_u64().unwrap());
            let backlog = rest.get_mut(topic["name"].as_str().unwrap()).unwrap();
            backlog.retain(|(at, _)| !lost.contains(at));
        }
    }
    rest
}

/// Returns the files of shard 0 whose name starts with `kind` and that hold `what`, with its offset.
fn find(dir: &Path, kind: &str, what: &str) -> Vec<(PathBuf, usize)> {
    let files = snapshot(&dir.join("shard-0")).into_iter();
    let found = files.filter(|(name, _)| name.to_string_lossy().starts_with(kind));
    let found = found.filter_map(|(name, bytes)| {
        let at = bytes
            .windows(what.len())
            .position(|it| it == what.as_bytes())?;
        Some((dir.join("shard-0").join(name), at))
    });
    found.collect()
}

fn change(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

#[test]
fn a_sound_directory_is_verified_and_left_alone_and_one_in_use_is_refused() {
    let (dir, backlogs) = stock(1, 1, 1_500);
    let (dir, before) = (dir.path(), snapshot(dir.path()));
    let (code, out) = log("repair", dir, &[]);
    assert!(code == Some(0) && out.starts_with("sound"), "{out}");
    let mut dumped = Vec::new();
    let verified = inspect::dump(dir, &mut |entry| {
        dumped.push(entry.meta.position);
        std::ops::ControlFlow::Continue(())
    });
    let shard = verified.unwrap().shards.remove(0);
    assert!(
        shard.found.packs > 0 && shard.topics[0].runs.len() > 10,
        "packs with holes"
    );
    assert!(shard.topics[0].bad.is_empty() && shard.found.entries == dumped.len() as u64);
    assert!(
        backlogs["topic-0"]
            .iter()
            .all(|(at, _)| dumped.binary_search(at).is_ok())
    );
    assert!(snapshot(dir) == before);

    let _engine = builder(dir, 1).open().unwrap();
    for flags in [&[][..], &["--dry-run"]] {
        let (code, out) = log("repair", dir, flags);
        assert!(code == Some(1) && out.contains("is in use"), "{out}");
    }
    let other = tempfile::tempdir().unwrap();
    let (code, out) = log("repair", other.path(), &[]);
    assert!(code == Some(1) && out.contains("no engine data"), "{out}");
    assert!(snapshot(other.path()).is_empty());
}

#[test]
fn a_flipped_bit_loses_only_the_message_that_it_is_in() {
    let (original, backlogs) = stock(2, 2, 1_500);
    for (kind, number, lost) in [("seg", 1_499, 0), ("seg", 1_497, 1), ("pack", 3, 1)] {
        let dir = copy_of(original.path());
        for (path, at) in find(dir.path(), kind, &format!("<topic-0 {number}>")) {
            change(&path, |bytes| bytes[at + 100] ^= 4);
        }
        let (code, out) = log("verify", dir.path(), &[]);
        assert!(
            code == Some(1) && out.contains("pelton log repair"),
            "{out}"
        );
        let (_, out) = log("repair", dir.path(), &["--dry-run"]);
        assert_eq!(out.matches("LOST").count(), lost, "{out}");
        assert_eq!(
            out.contains(&format!(" entry {number}\n")),
            lost == 1,
            "{out}"
        );
        let report = repair(dir.path());
        assert_eq!(report["lost_entries"], lost, "{report:#}");
        assert!(
            report["may_have_lost_more"] == false && !out.contains("at least"),
            "{out}"
        );
        assert_eq!(report["shards"].as_array().unwrap().len(), 1);
        assert_backlogs(dir.path(), 2, &without_lost(&backlogs, &report));
    }
}

#[test]
fn verify_names_the_file_and_offset_of_damage() {
    let (original, _) = stock(1, 1, 1_500);
    for (kind, number, is_index) in [("seg", 1_377, false), ("pack", 3, false), ("pack", 3, true)] {
        let dir = copy_of(original.path());
        let what = format!("<topic-0 {number}>");
        let mut places = Vec::new();
        for (path, mut at) in find(dir.path(), kind, &what) {
            change(&path, |bytes| {
                if is_index {
                    let mut pages = bytes.chunks(4_096);
                    at = pages
                        .rposition(|it| it.starts_with(&[32, 0, 0, 0]))
                        .unwrap()
                        * 4_096;
                }
                bytes[at + 6] ^= 1;
            });
            places.push((path.file_name().unwrap().to_str().unwrap().to_owned(), at));
        }
        let (code, out) = log("verify", dir.path(), &[]);
        let names = |(file, at): &(String, usize)| {
            let (_, rest) = out.split_once(&format!("cannot be read: {file} at byte "))?;
            let offset = rest.split(|it: char| !it.is_ascii_digit()).next()?;
            // An entry starts with its header.
            at.checked_sub(offset.parse().ok()?).filter(|by| *by < 128)
        };
        assert!(
            code == Some(1) && places.iter().any(|it| names(it).is_some()),
            "{places:?}: {out}"
        );
        assert_eq!(out.contains("its index page"), is_index, "{out}");
    }
}

#[test]
fn damage_to_headers_and_indexes_loses_nothing() {
    let (original, backlogs) = stock(1, 1, 1_500);
    // The pack's first index page starts on a page with the offset of the first entry.
    let index = |bytes: &[u8]| {
        bytes
            .chunks(4_096)
            .rposition(|it| it.starts_with(&[32, 0, 0, 0]))
            .unwrap()
            * 4_096
    };
    let directory = |bytes: &[u8]| {
        u32::from_le_bytes(bytes[bytes.len() - 12..][..4].try_into().unwrap()) as usize
    };
    for case in 0..6 {
        let dir = copy_of(original.path());
        let (kind, what) = if case < 3 {
            ("seg", "<topic-0 1497>")
        } else {
            ("pack", "<topic-0 3>")
        };
        for (path, _) in find(dir.path(), kind, what) {
            change(&path, |bytes| {
                let at = match case {
                    0 => 20,
                    1 => 4_096 + 13,
                    2 => 4_096 + 97,
                    3 => index(bytes) + 6,
                    4 => directory(bytes) + 2,
                    _ => bytes.len() - 1,
                };
                bytes[at] ^= 1;
            });
        }
        let report = repair(dir.path());
        assert!(
            report["lost_entries"] == 0 && report["shards"][0]["is_exact"] == true,
            "{report:#}"
        );
        assert_backlogs(dir.path(), 1, &backlogs);
    }
}

#[test]
fn the_entries_of_a_lost_or_truncated_pack_are_listed() {
    let (original, backlogs) = stock(1, 1, 1_500);
    for is_lost in [true, false] {
        let dir = copy_of(original.path());
        for (path, at) in find(dir.path(), "pack", "<topic-0 30>") {
            match is_lost {
                true => fs::remove_file(path).unwrap(),
                false => change(&path, |bytes| bytes.truncate(at)),
            }
        }
        let report = repair(dir.path());
        let rest = without_lost(&backlogs, &report);
        assert_eq!(rest["topic-0"][0].0.entry == 0, !is_lost);
        assert!(rest["topic-0"].len() < backlogs["topic-0"].len());
        assert_backlogs(dir.path(), 1, &rest);
    }
}

#[test]
fn later_acks_show_what_a_lost_segment_held_at_the_end_of_a_topic() {
    let (dir, backlogs) = stock(1, 2, 500);
    for (path, _) in find(dir.path(), "", "<topic-0 498>") {
        fs::remove_file(path).unwrap();
    }
    let rest = without_lost(&backlogs, &repair(dir.path()));
    assert!(rest["topic-0"].len() < backlogs["topic-0"].len());
    assert_backlogs(dir.path(), 1, &rest);
}

#[test]
fn a_lost_open_segment_or_shard_is_reported_as_inexact_and_spares_the_rest() {
    let (original, mut backlogs) = stock(2, 2, 1_500);
    let expected = backlogs.remove("topic-0").unwrap();
    for is_shard_lost in [false, true] {
        let dir = copy_of(original.path());
        match is_shard_lost {
            true => fs::remove_dir_all(dir.path().join("shard-0")).unwrap(),
            false => {
                // The log may have rolled after the last message.
                let last = find(dir.path(), "seg", "<topic-0 1499>").remove(0).0;
                let later = find(dir.path(), "seg", "PSG1")
                    .into_iter()
                    .filter(|it| it.0 >= last);
                later.for_each(|(path, _)| fs::remove_file(path).unwrap());
            }
        }
        let survives = |(_, payload): &&(Position, String)| {
            !is_shard_lost && !find(dir.path(), "", payload.trim_end()).is_empty()
        };
        let survivors = Vec::from_iter(expected.iter().step_by(25).filter(survives));
        let shard = &repair(dir.path())["shards"][0];
        assert!(
            shard["is_exact"] == false && shard["may_have_lost_acks"] == true,
            "{shard:#}"
        );
        assert_backlogs(dir.path(), 2, &backlogs);
        let found = backlog(&builder(dir.path(), 2).open().unwrap(), "topic-0", "s");
        assert_eq!(found.is_empty(), is_shard_lost);
        assert!(survivors.iter().all(|it| found.contains(it)));
    }
}

#[test]
fn lost_corrupt_or_outdated_metadata_is_rebuilt_from_the_logs() {
    let (original, backlogs) = stock(2, 4, 400);
    let outdated = fs::read(original.path().join("meta.redb")).unwrap();
    {
        let engine = builder(original.path(), 2).open().unwrap();
        let topic = engine.topic("later").open().unwrap();
        let _consumer = topic.subscribe("s").open().unwrap();
        topic
            .producer()
            .open()
            .unwrap()
            .send("x")
            .unwrap()
            .wait()
            .unwrap();
    }
    for (state, bytes) in [
        ("missing", None),
        ("corrupt", Some(&outdated[..1_000])),
        ("invalid or older than the logs", Some(&outdated[..])),
    ] {
        let dir = copy_of(original.path());
        let path = dir.path().join("meta.redb");
        bytes
            .map_or_else(|| fs::remove_file(&path), |it| fs::write(&path, it))
            .unwrap();
        assert!(builder(dir.path(), 2).open().is_err());
        let report = repair(dir.path());
        assert!(
            report["metadata"] == state && report["shards"][0].is_null(),
            "{report:#}"
        );
        assert_eq!(report["placeholders"], json!([]));
        assert_backlogs(dir.path(), 2, &backlogs);
        assert_eq!(
            backlog(&builder(dir.path(), 2).open().unwrap(), "later", "s").len(),
            1
        );
    }
}

#[test]
fn topics_of_an_earlier_format_get_placeholder_names_when_the_metadata_is_lost() {
    let fixture =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/serve/compat/19aa724/library.tar.gz");
    let dir = tempfile::tempdir().unwrap();
    let mut tar = Command::new("tar");
    assert!(
        tar.arg("-xzf")
            .arg(fixture)
            .arg("-C")
            .arg(dir.path())
            .status()
            .unwrap()
            .success()
    );
    let entries = || {
        let shards = inspect::verify(dir.path()).unwrap().shards;
        let topics = shards.into_iter().flat_map(|shard| shard.topics);
        Vec::from_iter(
            topics
                .filter(|it| it.entries > 0)
                .map(|it| (it.key, it.runs)),
        )
    };
    let before = entries();
    fs::remove_file(dir.path().join("meta.redb")).unwrap();
    let report = repair(dir.path());
    let names = report["placeholders"].as_array().unwrap();
    assert!(!names.is_empty() && names.len() == before.len() && entries() == before);
    let stats = builder(dir.path(), 2).open().unwrap().stats().unwrap();
    let backlogs = names.iter().map(|name| {
        let topic = stats.topic(name.as_str().unwrap()).unwrap();
        assert!(topic.name.starts_with("recovered-") && !topic.subscriptions.is_empty());
        topic
            .subscriptions
            .iter()
            .map(|it| it.backlog_entries)
            .sum::<u64>()
    });
    assert!(backlogs.sum::<u64>() > 0);
}

#[test]
fn the_loss_of_the_servers_store_is_accepted_and_named() {
    let (original, backlogs) = stock(1, 1, 10);
    {
        let engine = builder(original.path(), 1).open().unwrap();
        for name in [
            "p-partition-0",
            "p-partition-10",
            "p-partition-2",
            "q-partition-01",
        ] {
            engine.topic(name).open().unwrap();
        }
    }
    let key = "server-store".to_owned();
    let value = Some(Vec::new());
    let meta = |dir: &Path| Kv::open(&dir.join("meta.redb")).unwrap();
    meta(original.path())
        .apply(&[KvWrite { key, value }])
        .unwrap();
    for state in ["missing", "corrupt"] {
        let dir = copy_of(original.path());
        let path = dir.path().join("server.redb");
        if state == "corrupt" {
            fs::write(&path, [7; 5_000]).unwrap();
        }
        let (code, out) = log("verify", dir.path(), &[]);
        let line = format!("{}: server.redb", state.to_uppercase());
        assert!(
            code == Some(1) && out.contains(&line) && out.contains("NOT SOUND"),
            "{out}"
        );
        let (_, out) = log("repair", dir.path(), &["--dry-run"]);
        assert!(
            out.contains("BEFORE clients connect") && out.contains("topic \"p\": partitions 11"),
            "{out}"
        );
        assert!(
            out.contains("LOST: partition counts, policies, permissions"),
            "{out}"
        );
        let report = repair(dir.path());
        assert_eq!(report["server_store"], state);
        assert_eq!(
            report["partitioned"],
            json!([{"name": "p", "partitions": 11}])
        );
        assert!(
            meta(dir.path())
                .load()
                .unwrap()
                .iter()
                .all(|(key, _)| key != "server-store")
        );
        assert_eq!(Kv::open(&path).unwrap().load().unwrap(), []);
        assert_backlogs(dir.path(), 1, &backlogs);
    }
}

#[test]
fn a_killed_repair_is_completed_by_the_next() {
    let (original, backlogs) = stock(2, 2, 600);
    for (path, at) in find(original.path(), "seg", "<topic-0 599>") {
        change(&path, |bytes| bytes[at] ^= 1);
    }
    fs::remove_file(original.path().join("meta.redb")).unwrap();
    let stages = [
        ".repair",
        ".repair/new/shard-0",
        ".repair/new/meta.redb",
        "REPAIRING",
        "REPAIRING/shard-0",
    ];
    for stage in stages {
        let dir = copy_of(original.path());
        let mut command = Command::new(env!("CARGO_BIN_EXE_pelton"));
        let command = command.args(["log", "repair"]).arg(dir.path());
        let mut child = command.stdout(Stdio::null()).spawn().unwrap();
        while !dir.path().join(stage).exists() && child.try_wait().unwrap().is_none() {
            std::thread::yield_now();
        }
        child.kill().unwrap();
        child.wait().unwrap();
        let is_finished = dir.path().join("damaged-1").exists();
        assert_eq!(
            builder(dir.path(), 2).open().is_ok(),
            is_finished,
            "{stage}"
        );
        assert_eq!(log("repair", dir.path(), &[]).0, Some(0), "{stage}");
        let saved = fs::read_to_string(dir.path().join("damaged-1/REPORT.txt")).unwrap();
        assert!(saved.contains("lost but already acked 1"), "{saved}");
        assert_backlogs(dir.path(), 2, &backlogs);
    }
}

#[test]
fn a_pack_without_a_log_is_damage_unless_an_interrupted_move_linked_it() {
    let dir = tempfile::tempdir().unwrap();
    drop(builder(dir.path(), 1).open().unwrap());
    for (number, is_sound) in [(2, true), (1, false)] {
        let pack = format!("shard-0/pack-{number:016x}.pack");
        fs::write(dir.path().join(pack), []).unwrap();
        assert_eq!(report(dir.path(), &["--dry-run"])["was_sound"], is_sound);
    }
}

/// Returns a backup from a directory's first run, which has no high-water marks, with a message in
/// `topic-N` on each shard.
fn first_run(shards: usize) -> tempfile::TempDir {
    let live = tempfile::tempdir().unwrap();
    let backup = tempfile::tempdir().unwrap();
    let engine = builder(live.path(), shards).open().unwrap();
    for shard in 0..shards {
        let name = format!("topic-{shard}");
        let topic = engine.topic(&name).open().unwrap();
        if topic.shard() != shard {
            engine.move_topic(&name, shard as u32, "test").unwrap();
        }
        let _consumer = topic.subscribe("s").on_drop(OnDrop::Keep).open().unwrap();
        let mut producer = topic.producer().open().unwrap();
        producer.send(payload(&name, 0)).unwrap().wait().unwrap();
    }
    engine.backup(backup.path().join("data")).unwrap();
    copy_of(&backup.path().join("data"))
}

#[test]
fn a_shard_folder_lost_in_the_first_run_fails_the_open_with_any_number_of_shards() {
    let original = first_run(2);
    for (lost, other) in [(0, 1), (1, 0)] {
        let dir = copy_of(original.path());
        let (dir, folder) = (dir.path(), dir.path().join(format!("shard-{lost}")));
        fs::remove_dir_all(&folder).unwrap();
        for shards in [2, 1, 3] {
            let error = builder(dir, shards).open().unwrap_err();
            assert!(
                matches!(&error, OpenError::NoShard { dir } if *dir == folder),
                "{error}"
            );
            assert!(!folder.exists() && !dir.join("shard-2").exists());
        }
        assert_eq!(log("verify", dir, &[]).0, Some(1));

        for shards in [2, 1] {
            let accepted = copy_of(dir);
            let open = || builder(accepted.path(), shards);
            drop(open().accept_loss(true).open().unwrap());
            drop(open().open().expect("the loss was accepted"));
        }

        let topic = &repair(dir)["shards"][0]["topics"][0];
        assert!(topic["may_have_lost_more"] == true && topic["last_kept"].is_null());
        let engine = builder(dir, 2).open().unwrap();
        let entries = |shard: usize| backlog(&engine, &format!("topic-{shard}"), "s").len();
        assert_eq!((entries(lost), entries(other)), (0, 1));
    }
}

#[test]
fn a_shard_may_have_a_topic_before_its_first_segment() {
    let dir = first_run(1);
    let folder = dir.path().join("shard-0");
    fs::remove_dir_all(&folder).unwrap();
    fs::create_dir(&folder).unwrap();
    assert_eq!(log("verify", dir.path(), &[]).0, Some(0));
    builder(dir.path(), 2).open().unwrap();
}

#[test]
fn a_topic_whose_last_entries_may_be_lost_says_so_and_names_the_last_kept() {
    let (dir, _) = stock(1, 2, 1_500);
    let dir = dir.path();
    let (newest, _) = find(dir, "pack", "<topic-0 ").pop().unwrap();
    fs::remove_file(newest).unwrap();
    let (_, out) = log("repair", dir, &["--dry-run"]);
    assert_eq!(out.matches("lost at least ").count(), 2, "{out}");
    let report = repair(dir);
    assert_eq!(report["may_have_lost_more"], true);
    let kept = inspect::verify(dir).unwrap().shards.remove(0).topics;
    assert_eq!(kept.len(), 2);
    for (index, kept) in kept.iter().enumerate() {
        let run = kept.runs.last().unwrap();
        let Position { ledger, entry } = run.first.last_of(run.entries);
        let topic = &report["shards"][0]["topics"][index];
        assert_eq!(topic["may_have_lost_more"], true);
        assert_eq!(
            topic["last_kept"],
            json!({"ledger": ledger, "entry": entry})
        );
        let line = format!("MAY BE LOST: anything sent after ledger {ledger} entry {entry},");
        assert!(out.contains(&line), "{out}");
    }
}

#[test]
fn verify_mentions_an_unfinished_commit_only_if_there_is_one() {
    let (clean, _) = stock(1, 1, 1_500);
    let crashed = first_run(1);
    let check = |dir: &Path, is_unfinished: bool| {
        let (code, out) = log("verify", dir, &[]);
        assert_eq!(code, Some(0), "{out}");
        assert_eq!(out.contains("unfinished commit"), is_unfinished, "{out}");
    };
    check(clean.path(), false);
    check(crashed.path(), false);
    // Tears the last block.
    let (path, _) = find(crashed.path(), "seg", "<topic-0 0>").remove(0);
    change(&path, |bytes| {
        let end = bytes.iter().rposition(|&byte| byte != 0).unwrap();
        bytes[end - 7..=end].iter_mut().for_each(|it| *it = !*it);
    });
    check(crashed.path(), true);
}
