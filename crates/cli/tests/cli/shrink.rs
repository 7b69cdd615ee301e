//! Opening a directory with fewer shards than it has.

use std::fs;
use std::path::Path;
use std::time::Duration;

use pelton::error::OpenError;
use pelton::{inspect, repair};
use pelton_testkit::{Server, serve};

use crate::fixture::{assert_backlogs, builder, payload, snapshot, stock};

fn folders(dir: &Path) -> usize {
    let entries = fs::read_dir(dir).unwrap();
    entries
        .filter(|it| it.as_ref().unwrap().path().is_dir())
        .count()
}

#[test]
fn a_directory_shrinks_and_grows_with_its_packs_and_acks() {
    let (dir, mut backlogs) = stock(4, 4, 900);
    let dir = dir.path();
    for shards in [3, 1, 4, 2] {
        assert_backlogs(dir, shards, &backlogs);
        assert_eq!(folders(dir), shards);
        // Use the last shard, which may have been removed and added again.
        let engine = builder(dir, shards).open().unwrap();
        let topic = engine.topic("topic-3").open().unwrap();
        let last = shards - 1;
        if topic.shard() != last {
            engine.move_topic("topic-3", last as u32, "test").unwrap();
        }
        drop(topic.subscribe(format!("other-{shards}")).open().unwrap());
        let text = payload("new", shards);
        let at = topic
            .producer()
            .open()
            .unwrap()
            .send(text.clone())
            .unwrap()
            .wait()
            .unwrap();
        backlogs.get_mut("topic-3").unwrap().push((at, text));
        drop((topic, engine));
        assert!(inspect::verify(dir).unwrap().is_sound());
    }
    // The limit is enough for one shard, but not for the two that the directory has.
    drop(
        builder(dir, 1)
            .memory_limit(64 << 20)
            .open_driven()
            .unwrap(),
    );
    assert_eq!(folders(dir), 1);
    // The logs still describe the topics that they took over.
    fs::remove_file(dir.join("meta.redb")).unwrap();
    repair::repair(dir).unwrap();
    assert_backlogs(dir, 1, &backlogs);
}

#[test]
fn a_shard_is_not_removed_while_its_metadata_or_entries_are_damaged() {
    let (dir, mut backlogs) = stock(2, 2, 300);
    let dir = dir.path();
    let meta = fs::read(dir.join("meta.redb")).unwrap();
    fs::remove_file(dir.join("meta.redb")).unwrap();
    assert!(matches!(
        builder(dir, 1).open(),
        Err(OpenError::NoMetadata { .. })
    ));
    fs::write(dir.join("meta.redb"), meta).unwrap();
    for (name, mut bytes) in snapshot(&dir.join("shard-1")) {
        if let Some(at) = bytes.windows(13).position(|it| it == b"<topic-1 297>") {
            bytes[at] ^= 1;
            fs::write(dir.join("shard-1").join(name), bytes).unwrap();
        }
    }
    let error = builder(dir, 1).open().unwrap_err().to_string();
    assert!(error.contains("pelton log") && folders(dir) == 2, "{error}");
    assert_eq!(repair::repair(dir).unwrap().lost_entries(), 1);
    backlogs.get_mut("topic-1").unwrap().pop();
    assert_backlogs(dir, 1, &backlogs);
}

#[test]
fn a_server_that_is_killed_while_shrinking_loses_nothing() {
    let (dir, backlogs) = stock(4, 12, 300);
    let dir = dir.path();
    let mut rng = fastrand::Rng::with_seed(1);
    let mut kills = 0;
    let mut delay_ms = 4;
    while folders(dir) > 1 {
        let mut command = serve(&[env!("CARGO_BIN_EXE_pelton")], dir);
        let server = Server::spawn(command.args(["--shards=1", "--segment-bytes=8388608"]));
        if dir.join("shard-1").exists() {
            server.expect_log(&["moving the topics"]);
        }
        // The delay grows until the server finishes, however slow the machine is.
        std::thread::sleep(Duration::from_millis(rng.u64(delay_ms / 2..delay_ms)));
        drop(server);
        kills += 1;
        delay_ms += delay_ms / 4;
        assert!(delay_ms < 60_000);
        if kills % 3 == 0 {
            assert!(inspect::verify(dir).unwrap().is_sound());
        }
        if kills == 15 {
            assert_backlogs(dir, 4, &backlogs);
        }
    }
    assert!(kills > 1);
    assert_backlogs(dir, 1, &backlogs);
    assert_backlogs(dir, 4, &backlogs);
}
