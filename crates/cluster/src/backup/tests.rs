//! The directory of a backup.

use std::fs;
use std::path::Path;

use super::files::{Backup, Contents, Draft};
use crate::log::{Part, Record};

const PART: Part = Part {
    epoch: 3,
    file: 1 << 63 | 5,
    offset: 0,
    bytes: 4,
};

fn contents() -> Contents {
    Contents {
        format: 2,
        epochs: vec![300],
        records: vec![("key".into(), "value".into())],
    }
}

fn write(dir: &Path) {
    let mut draft = Draft::create(dir).unwrap();
    draft.write_log(0, &[Record::Part(PART)]).unwrap();
    draft.write_part(0, PART, b"pack").unwrap();
    draft.finish(contents()).unwrap();
}

#[test]
fn format_1_is_read() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/backup-1");
    let backup = Backup::open(&dir).unwrap();
    assert_eq!(backup.contents, contents());
    assert_eq!(backup.log(0).unwrap(), [Record::Part(PART)]);
    assert_eq!(backup.part(0, PART).unwrap(), b"pack");
}

#[test]
fn every_changed_byte_and_missing_file_is_named() {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("backup");
    write(&dir);
    for name in ["FORMAT", "index", "log-0", "pack-0-3-8000000000000005-0"] {
        let assert_refused = || {
            let error = Backup::open(&dir).unwrap_err().to_string();
            assert!(error.contains(&format!(": {name}: ")), "{error}");
        };
        let path = dir.join(name);
        let intact = fs::read(&path).unwrap();
        for at in 0..intact.len() {
            let mut changed = intact.clone();
            changed[at] ^= 1;
            for bytes in [&changed, &intact[..at]] {
                fs::write(&path, bytes).unwrap();
                assert_refused();
            }
        }
        fs::remove_file(&path).unwrap();
        assert_refused();
        fs::write(&path, intact).unwrap();
    }
    assert_eq!(Backup::open(&dir).unwrap().contents, contents());
}

#[test]
fn a_draft_replaces_nothing_and_leaves_nothing() {
    let parent = tempfile::tempdir().unwrap();
    let entries = || fs::read_dir(parent.path()).unwrap().count();
    let draft = Draft::create(&parent.path().join("a/")).unwrap();
    for taken in ["", "a"] {
        let error = Draft::create(&parent.path().join(taken)).unwrap_err();
        assert!(error.to_string().contains("exists"), "{error}");
    }
    assert_eq!(entries(), 1);
    drop(draft);
    assert_eq!(entries(), 0);
}
