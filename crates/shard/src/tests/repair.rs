//! Repairs that are interrupted or refused.

use std::fs;
use std::path::Path;

use super::harness::options;
use super::inspect::{populate, snapshot};
use crate::inspect::verify;
use crate::repair::{dry_run, interrupt_after, repair};
use crate::{EngineOptions, OpenError, SERVER_FILE, open};

/// Spares are used in the order in which they become ready, so a file's name does not tell its place.
fn remove_a_middle_segment(shard: &Path) {
    let start_of_entry_300 = [0, 0, 1, 44, 44, 44, 44, 44];
    let has_it = |bytes: &[u8]| bytes.windows(8).any(|it| it == start_of_entry_300);
    let found = snapshot(shard).into_iter().find(|(_, bytes)| has_it(bytes));
    fs::remove_file(found.expect("a file with the entry").0).unwrap();
}

#[test]
fn a_repair_interrupted_at_any_step_keeps_the_engine_out_and_is_finished_by_the_next() {
    for steps in 0.. {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        populate(dir, 600);
        let report = verify(dir).unwrap();
        let shard = report
            .shards
            .iter()
            .find(|it| !it.topics.is_empty())
            .unwrap();
        remove_a_middle_segment(&shard.dir);
        fs::write(dir.join(SERVER_FILE), "not a store").unwrap();
        // An earlier repair was killed while it wrote its files.
        fs::create_dir_all(dir.join(".repair/new/shard-7")).unwrap();
        let (originals, planned) = (snapshot(&shard.dir), dry_run(dir).unwrap());
        assert!(planned.lost_entries() > 0, "{planned}");
        if !interrupt_after(dir, steps) {
            assert_eq!(
                steps, 8,
                "two renames for each of three files, and two steps to end"
            );
            break;
        }
        let engine = || {
            open(EngineOptions {
                dir: Some(dir.to_owned()),
                shards: 2,
                ..options()
            })
        };
        assert!(matches!(engine(), Err(OpenError::RepairUnfinished { .. })));
        assert!(matches!(
            verify(dir),
            Err(OpenError::RepairUnfinished { .. })
        ));
        let before = snapshot(dir);
        assert_eq!(dry_run(dir).unwrap().interrupted, Some(planned.to_string()));
        assert!(before == snapshot(dir));

        let finished = repair(dir).unwrap();
        assert_eq!(finished.interrupted, Some(planned.to_string()));
        let set_aside = finished.set_aside.unwrap();
        let moved = snapshot(&set_aside.join(shard.dir.file_name().unwrap()));
        assert!(
            moved
                .iter()
                .map(|it| &it.1)
                .eq(originals.iter().map(|it| &it.1))
        );
        assert_eq!(
            fs::read(set_aside.join(SERVER_FILE)).unwrap(),
            b"not a store"
        );
        let after = verify(dir).unwrap();
        assert!(after.is_sound() && after.shards.len() == 2);
        let entries = after.shards[shard.shard as usize].topics[0].entries;
        assert_eq!(entries, planned.shards[0].topics[0].kept);
        drop(engine().unwrap());
    }
}

#[test]
fn a_damaged_shard_behind_a_link_is_refused_before_anything_changes() {
    let [temporary, elsewhere] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (dir, moved) = (temporary.path(), elsewhere.path().join("shard"));
    populate(dir, 600);
    let shards = verify(dir).unwrap().shards;
    let shard = shards.iter().find(|it| !it.topics.is_empty()).unwrap();
    remove_a_middle_segment(&shard.dir);
    fs::rename(&shard.dir, &moved).unwrap();
    std::os::unix::fs::symlink(&moved, &shard.dir).unwrap();
    let error = repair(dir).unwrap_err().to_string();
    assert!(error.contains("it is a link or a mount point"), "{error}");
    fs::remove_file(&shard.dir).unwrap();
    fs::rename(&moved, &shard.dir).unwrap();
    assert!(repair(dir).unwrap().interrupted.is_none());
}
