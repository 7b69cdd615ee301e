//! The readers of a stopped directory in which a kill has left entries only in spools.

use std::fs;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use pelton::consumers::Messages;
use pelton::diagnostics::FailureKind;
use pelton::inspect::{self, EntryRun};
use pelton::repair::{self, RepairedTopic};
use pelton::{Durability, Engine, Message};
use pelton_shard::{EngineOptions, Split};

use crate::common::{LONG, receive, stats_of};
use crate::spooling::spool_files;
use crate::spools::{DURABLE, Spooled, payload, spools_in};
use crate::spools_operated::on_second_shard;

/// Returns a directory in which the last five messages are only in a spool.
fn kill(f: &mut Spooled) -> PathBuf {
    f.without_shard(|f| {
        f.store(5);
        f.copy()
    })
}

fn contents(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut paths = Vec::from_iter(dir.read_dir().unwrap().map(|it| it.unwrap().path()));
    paths.sort();
    let read = |path: PathBuf| match path.is_dir() {
        true => contents(&path),
        false => vec![(path.clone(), fs::read(path).unwrap())],
    };
    paths.into_iter().flat_map(read).collect()
}

fn segments(dir: &Path) -> Vec<PathBuf> {
    let paths = dir.join("shard-0").read_dir().unwrap();
    let paths = paths.map(|it| it.unwrap().path());
    Vec::from_iter(paths.filter(|it| it.extension().is_some_and(|it| it == "log")))
}

/// Returns the file and the offset of a message's payload.
fn find(files: &[PathBuf], number: usize) -> Option<(PathBuf, usize)> {
    let payload = payload(number);
    files.iter().find_map(|file| {
        let bytes = fs::read(file).unwrap();
        let at = bytes.windows(payload.len()).position(|it| it == payload)?;
        Some((file.clone(), at))
    })
}

fn flip((file, at): (PathBuf, usize)) {
    let mut bytes = fs::read(&file).unwrap();
    bytes[at] ^= 1;
    fs::write(file, bytes).unwrap();
}

/// Makes a repair copy the log and rebuild the metadata, at the cost of no entry.
pub(crate) fn damage_harmlessly(dir: &Path) {
    fs::write(
        dir.join("shard-0/seg-00000000ffffffff.log"),
        [b'x'; 1 << 16],
    )
    .unwrap();
    fs::remove_file(dir.join("meta.redb")).unwrap();
}

/// Returns the payloads of the topic `t`.
fn dump(dir: &Path) -> Vec<Vec<u8>> {
    let mut payloads = Vec::new();
    let report = inspect::dump(dir, &mut |entry| {
        if entry.topic == "t" {
            payloads.extend(Messages::of(entry.body).map(|it| it.payload.to_vec()));
        }
        ControlFlow::Continue(())
    });
    assert!(report.unwrap().is_sound());
    payloads
}

fn all(f: &Spooled) -> Vec<Vec<u8>> {
    (0..f.sent.len()).map(payload).collect()
}

/// Repairs a directory after a dry run, and returns what both say about the topic `t`.
fn repair(dir: &Path) -> RepairedTopic {
    let before = contents(dir);
    let planned = repair::dry_run(dir).unwrap();
    assert!(contents(dir) == before);
    let report = repair::repair(dir).unwrap();
    assert_eq!(report.shards, planned.shards);
    assert_eq!(spools_in(dir), 0);
    let mut topics = report.shards[0].topics.iter();
    let topic = topics.find(|it| it.name == "t").unwrap();
    assert_eq!(dump(dir).len() as u64, topic.kept);
    topic.clone()
}

/// Opens a directory, checks the backlog, and checks that the last message has kept its id and its position.
fn assert_backlog(f: &Spooled, dir: &Path, expected: &[Vec<u8>]) -> Engine {
    let engine = Engine::builder(dir).shards(1).open().unwrap();
    let backlog = stats_of(&engine, "t", "s").backlog_entries;
    assert_eq!(backlog, expected.len() as u64);
    let topic = engine.topic("t").open().unwrap();
    assert!(receive(&mut topic.subscribe("s").open().unwrap(), expected.len()) == expected);
    let (last, sender) = (payload(f.sent.len() - 1), topic.sender().open().unwrap());
    let resent = sender.send(Message::new(&last).id(&last)).unwrap();
    assert_eq!(resent.wait().ok().as_ref(), f.sent.last());
    assert!(sender.store("new").ok().as_ref() > f.sent.last());
    engine
}

#[test]
fn verify_and_dump_include_them_and_change_nothing() {
    for durability in DURABLE {
        let mut f = Spooled::open(durability);
        let dir = kill(&mut f);
        let before = contents(&dir);
        assert!(dump(&dir) == all(&f));
        let shard = inspect::verify(&dir).unwrap().shards.remove(0);
        assert!(shard.leftovers.entries >= 5, "{shard:?}");
        let (first, entries) = (f.sent[0], f.sent.len() as u64);
        assert_eq!(shard.topics[0].runs, [EntryRun { first, entries }]);
        assert!(repair::repair(&dir).unwrap().was_sound());
        assert!(contents(&dir) == before);
    }
}

#[test]
fn a_repair_keeps_them_and_brings_no_acked_one_back() {
    for durability in DURABLE {
        let mut f = Spooled::open(durability);
        let mut consumer = f.topic.subscribe("s").open().unwrap();
        f.store_until_spooled();
        f.assert_received(&mut consumer, 0);
        consumer.close().unwrap();
        let (acked, dir) = (f.sent.len(), kill(&mut f));
        damage_harmlessly(&dir);
        let topic = repair(&dir);
        assert_eq!(
            (topic.lost, topic.last_kept),
            (vec![], f.sent.last().copied())
        );
        assert_backlog(&f, &dir, &all(&f)[acked..]);
    }
}

#[test]
fn a_repair_takes_a_damaged_entry_of_the_log_from_a_spool() {
    for durability in DURABLE {
        let mut f = Spooled::open(durability);
        let folded = f.sent.len();
        // The shard commits the earlier entries with this one, and the other topic has that synced.
        let receipt = f.sender.send(payload(folded)).unwrap();
        f.sent.push(receipt.wait_timeout(LONG).unwrap().unwrap());
        let other = f.engine.topic("other").open().unwrap().sender().open();
        let other = other.unwrap();
        (0..2).for_each(|_| _ = other.store("sync").unwrap());
        let dir = kill(&mut f);
        let mut numbers = (0..folded).rev();
        let number = numbers.find(|&it| find(&spool_files(&dir), it).is_some());
        flip(find(&segments(&dir), number.unwrap()).unwrap());
        let topic = repair(&dir);
        assert_eq!((topic.lost, topic.kept), (vec![], f.sent.len() as u64));
        assert_backlog(&f, &dir, &all(&f));
    }
}

#[test]
fn a_repair_keeps_them_if_the_whole_log_is_lost() {
    let mut f = Spooled::open(Durability::Synced);
    let dir = kill(&mut f);
    segments(&dir)
        .iter()
        .for_each(|it| fs::remove_file(it).unwrap());
    fs::write(
        dir.join("shard-0/seg-00000000ffffffff.log"),
        [b'x'; 1 << 16],
    )
    .unwrap();
    let topic = repair(&dir);
    assert_eq!(topic.kept + topic.lost_entries(), f.sent.len() as u64);
    let kept = dump(&dir);
    assert!(kept.ends_with(&all(&f)[f.sent.len() - 5..]));
    assert_backlog(&f, &dir, &kept);
}

#[test]
fn a_damaged_frame_of_a_synced_topic_is_reported_by_verify_a_repair_and_an_open() {
    for is_repaired in [false, true] {
        let mut f = Spooled::open(Durability::Synced);
        let (dir, lost) = (kill(&mut f), f.sent.len() - 3);
        flip(find(&spool_files(&dir), lost).unwrap());
        let report = inspect::verify(&dir).unwrap();
        let damage = report.shards[0].leftovers.damage.clone().unwrap();
        assert!(
            !report.is_sound() && damage.contains("1 synced"),
            "{damage}"
        );
        if is_repaired {
            let (first, entries) = (f.sent[lost], 1);
            assert_eq!(repair(&dir).lost, [EntryRun { first, entries }]);
        } else {
            let error = Engine::builder(&dir).open().unwrap_err().to_string();
            assert!(error.contains("1 entries are lost"), "{error}");
            let engine = Engine::builder(&dir).accept_loss(true).open().unwrap();
            assert_eq!(engine.health()[0].failures(FailureKind::DataLost), 1);
        }
        let mut expected = all(&f);
        expected.remove(lost);
        let health = assert_backlog(&f, &dir, &expected).health();
        assert_eq!(health[0].failures(FailureKind::DataLost), 0);
    }
}

#[test]
fn a_lost_frame_of_a_written_topic_ends_it_as_a_power_cut_does() {
    let mut f = Spooled::open(Durability::Written);
    let (dir, lost) = (kill(&mut f), f.sent.len() - 3);
    flip(find(&spool_files(&dir), lost).unwrap());
    assert!(dump(&dir) == all(&f)[..lost]);
    assert_eq!(
        inspect::verify(&dir).unwrap().shards[0].leftovers.discarded,
        2
    );
    let engine = Engine::builder(&dir).open().unwrap();
    assert_eq!(stats_of(&engine, "t", "s").backlog_entries, lost as u64);
    assert_eq!(engine.health()[0].failures(FailureKind::TailCut), 1);
}

#[test]
fn a_spool_that_was_cut_short_is_reported() {
    for is_repaired in [false, true] {
        let mut f = Spooled::open(Durability::Synced);
        let dir = kill(&mut f);
        let (file, at) = find(&spool_files(&dir), f.sent.len() - 1).unwrap();
        fs::write(&file, &fs::read(&file).unwrap()[..at]).unwrap();
        assert!(!inspect::verify(&dir).unwrap().is_sound());
        assert!(!is_repaired || repair(&dir).may_have_lost_more);
        let engine = Engine::builder(&dir).open().unwrap();
        let backlog = stats_of(&engine, "t", "s").backlog_entries;
        assert_eq!(backlog, f.sent.len() as u64 - 1);
        let reports = engine.health()[0].failures(FailureKind::FileTruncated);
        assert_eq!(reports, u64::from(!is_repaired));
    }
}

#[test]
fn opening_with_fewer_shards_keeps_them() {
    for durability in DURABLE {
        let mut f = on_second_shard(durability);
        let dir = kill(&mut f);
        assert!(inspect::verify(&dir).unwrap().shards[1].leftovers.entries >= 5);
        assert_backlog(&f, &dir, &all(&f));
        assert!(!dir.join("shard-1").exists());
    }
}

#[test]
fn splitting_for_a_cluster_keeps_them() {
    for durability in DURABLE {
        let mut f = Spooled::open(durability);
        let (dir, split) = (kill(&mut f), f.root.path().join("split"));
        Split::new(&dir, &split, 1, &EngineOptions::default()).unwrap();
        assert_eq!((spools_in(&dir), spools_in(&split)), (1, 0));
        assert!(dump(&split) == all(&f));
    }
}
