//! The results of each disk operation.

use std::fs;

use pelton_rings::PageBuf;

use super::{at, create, on_every_driver, pattern, read, task};
use crate::{CommitRoute, FileId, FileTask, Fill, IoFault, Kv, KvBatch, KvWrite, Op};

#[test]
fn read_returns_data_and_buffer() {
    on_every_driver(|mut fixture| {
        let bytes = pattern(1 << 20);
        fixture.file(1, &bytes, true);
        for (offset, len, direct) in [
            (0, 4096, true),
            (512 * 1024, 256 * 1024, true),
            (4096, 4096, false),
            (3, 17, true),
        ] {
            let done = fixture.one(read(1, offset, len, direct));
            assert_eq!(done.result.expect("a read"), len, "{}", fixture.name);
            let memory = done.memory.expect("the memory");
            let at = usize::try_from(offset).expect("small");
            assert!(
                memory.as_slice() == &bytes[at..at + len],
                "{} at {offset}",
                fixture.name
            );
        }
        assert_eq!(fixture.disk.in_flight(), 0);
    });
}

#[test]
fn concurrent_operations_complete_once() {
    on_every_driver(|mut fixture| {
        let bytes = pattern(1 << 20);
        fixture.file(1, &bytes, true);
        for user in 0..200 {
            fixture.submit(user, read(1, user * 4096, 4096, true));
            if user % 50 == 0 {
                fixture.submit(1000 + user, Op::Sync { file: FileId(1) });
            }
        }
        assert!(fixture.disk.sync_in_flight());
        assert_eq!(fixture.disk.reads_in_flight(), 200);
        let mut all = fixture.finish(204);
        all.sort_by_key(|done| done.user);
        for done in &all[..200] {
            let at = usize::try_from(done.user * 4096).expect("small");
            let memory = done.memory.as_ref().expect("the memory");
            assert!(
                memory.as_slice() == &bytes[at..at + 4096],
                "{}",
                fixture.name
            );
        }
        assert!(
            all[200..]
                .iter()
                .map(|done| done.user)
                .eq([1000, 1050, 1100, 1150])
        );
        assert!(
            all.iter().all(|done| done.result.is_ok()),
            "{}",
            fixture.name
        );
    });
}

#[test]
fn commits_are_written_on_either_route() {
    on_every_driver(|mut fixture| {
        fixture.file(1, &pattern(1 << 20), true);
        let mut expected = pattern(1 << 20);
        for route in [CommitRoute::Ring, CommitRoute::Thread] {
            // More than the commit thread's queue holds.
            for page in 0..40 {
                let mut memory = PageBuf::new(4096);
                memory.as_mut_slice().fill(page as u8 + route as u8);
                expected[page * 4096..][..4096].copy_from_slice(memory.as_slice());
                let (file, offset) = (FileId(1), page as u64 * 4096);
                fixture.submit(
                    offset,
                    Op::Commit {
                        file,
                        offset,
                        memory,
                        route,
                    },
                );
            }
            let on_ring = route == CommitRoute::Ring && fixture.name != "pread";
            assert_eq!(fixture.disk.commit_in_flight(), on_ring);
            assert_eq!(fixture.disk.sync_in_flight(), !on_ring);
            for done in fixture.finish(40) {
                assert_eq!(done.result.expect("a commit"), 4096);
                assert!(done.memory.is_some());
            }
            let stored = std::fs::read(fixture.dir.path().join("1")).expect("the file");
            assert!(stored == expected, "{}, {route:?}", fixture.name);
        }
    });
}

#[test]
fn full_table_rejects_submission() {
    on_every_driver(|mut fixture| {
        fixture.file(1, &pattern(4096), true);
        for user in 0..1024 {
            fixture.submit(user, read(1, 0, 512, true));
        }
        let Err(Op::Read { memory, .. }) = fixture.disk.submit(1024, read(1, 0, 512, true)) else {
            panic!("{}: 1,025 operations were taken", fixture.name);
        };
        assert_eq!(memory.len(), 512);
        let mut users: Vec<u64> = fixture.finish(1024).iter().map(|done| done.user).collect();
        users.sort_unstable();
        assert!(users.into_iter().eq(0..1024), "{}", fixture.name);
        assert_eq!(fixture.disk.stats().overflow_total, 0);
    });
}

#[test]
fn read_past_eof_reports_truncation_with_partial_data() {
    on_every_driver(|mut fixture| {
        let bytes = pattern(10_000);
        fixture.file(1, &bytes, true);
        for (offset, len, direct) in [
            (0, 65_536, true),
            (0, 65_536, false),
            (8192, 4096, true),
            (12_288, 4096, true),
        ] {
            let done = fixture.one(read(1, offset, len, direct));
            let got = 10_000_usize.saturating_sub(usize::try_from(offset).expect("small"));
            let error = done.result.expect_err("beyond the end");
            let expected = IoFault::Truncated { got, wanted: len };
            assert_eq!(
                IoFault::of(&error),
                Some(expected),
                "{}: {error}",
                fixture.name
            );
            let memory = done.memory.expect("the memory");
            let at = usize::try_from(offset).expect("small").min(10_000);
            assert!(memory.as_slice()[..got] == bytes[at..], "{}", fixture.name);
        }
    });
}

#[test]
fn unknown_file_returns_ebadf_and_buffer() {
    on_every_driver(|mut fixture| {
        let done = fixture.one(read(9, 0, 4096, true));
        let error = done.result.expect_err("no such file");
        assert_eq!(error.raw_os_error(), Some(libc::EBADF));
        assert_eq!(done.memory.expect("the memory").len(), 4096);
    });
}

#[test]
fn create_recycle_and_unlink() {
    on_every_driver(|mut fixture| {
        let (first, second) = (fixture.dir.path().join("a"), fixture.dir.path().join("b"));
        for fill in [Fill::Zeros, Fill::Allocate] {
            let done = fixture.one(task(create(&first, 1 << 20, fill)));
            assert_eq!(done.result.expect("created"), 1 << 20);
            let bytes = fs::read(&first).expect("the file");
            assert_eq!(bytes.len(), 1 << 20);
            assert!(bytes[..4096].iter().all(|byte| *byte == 9));
            assert!(bytes[4096..].iter().all(|byte| *byte == 0));

            let mut header = done.memory.expect("the header back");
            header.as_mut_slice().fill(8);
            let (from_path, to_path) = (at(&first), at(&second));
            let done = fixture.one(task(FileTask::Recycle {
                from_path,
                to_path,
                header,
                is_optional: false,
            }));
            done.result.expect("recycled");
            assert!(!first.exists());
            assert_eq!(fs::read(&second).expect("the file")[4095..4097], [8, 0]);

            fixture.open(5, &second, true);
            fixture
                .one(task(FileTask::DropCache {
                    file: FileId(5),
                    bytes: 4_096,
                }))
                .result
                .expect("forgotten");
            fixture.disk.close_file(FileId(5));
            fixture
                .one(task(FileTask::Unlink { path: at(&second) }))
                .result
                .expect("unlinked");
            fixture
                .one(task(FileTask::Unlink { path: at(&second) }))
                .result
                .expect("gone already");
            assert!(!second.exists());
        }
    });
}

#[test]
fn failed_create_or_recycle_has_no_side_effects() {
    on_every_driver(|mut fixture| {
        let taken = fixture.dir.path().join("taken");
        fs::write(&taken, "old").expect("a file");
        let fill = Fill::Zeros;
        let error = fixture
            .one(task(create(&taken, 8192, fill)))
            .result
            .expect_err("taken");
        assert_eq!(error.kind(), std::io::ErrorKind::AlreadyExists);
        let from_path = fixture.dir.path().join("from");
        fs::write(&from_path, "consumed").expect("a file");
        let (header, to_path) = (PageBuf::new(4096), at(&taken));
        let recycle = FileTask::Recycle {
            from_path: at(&from_path),
            to_path,
            header,
            is_optional: false,
        };
        let done = fixture.one(task(recycle));
        assert_eq!(
            done.result.expect_err("taken").kind(),
            std::io::ErrorKind::AlreadyExists
        );
        assert!(done.memory.is_some() && from_path.exists());
        assert_eq!(fs::read(&taken).expect("the file"), b"old");

        let huge = fixture.dir.path().join("huge");
        let done = fixture.one(task(create(&huge, 1 << 50, Fill::Allocate)));
        let error = done.result.expect_err("a petabyte");
        assert!(error.to_string().contains("huge"), "{error}");
        assert!(
            !huge.exists(),
            "{}: a failed file was left behind",
            fixture.name
        );
    });
}

#[test]
fn metadata_batch_runs_on_pool() {
    on_every_driver(|mut fixture| {
        let kv = Kv::open(&fixture.dir.path().join("meta.redb")).expect("a store");
        let writes = vec![KvWrite {
            key: "topic/a".to_owned(),
            value: Some(vec![1]),
        }];
        let batch = KvBatch {
            kv: kv.clone(),
            writes,
        };
        assert_eq!(
            fixture
                .one(task(FileTask::Kv(batch)))
                .result
                .expect("written"),
            1
        );
        assert_eq!(
            kv.load().expect("a load"),
            vec![("topic/a".to_owned(), vec![1])]
        );
    });
}

#[test]
fn closing_a_file_frees_its_id() {
    on_every_driver(|mut fixture| {
        fixture.file(1, &[1; 4096], true);
        let path = fixture.dir.path().join("1");
        assert!(
            fixture
                .disk
                .open_file(FileId(1), &at(&path), crate::Access::Read, true)
                .is_err()
        );
        fixture.disk.close_file(FileId(1));
        assert!(fixture.disk.file(FileId(1)).is_none());
        fixture.open(1, &path, false);
        let written = fixture
            .disk
            .write_at(FileId(1), 4096, &[2; 10])
            .expect("a write");
        assert_eq!(written, 10);
        let file = fixture.disk.file(FileId(1)).expect("open");
        assert_eq!(fs::metadata(file.path()).expect("a size").len(), 4106);
        let mut bytes = [0; 20];
        assert_eq!(file.read_at(4090, &mut bytes).expect("a read"), 16);
        assert_eq!(
            bytes[..16],
            [1, 1, 1, 1, 1, 1, 2, 2, 2, 2, 2, 2, 2, 2, 2, 2]
        );
    });
}
