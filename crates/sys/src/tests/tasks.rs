//! Sync ordering and failure cleanup of file tasks.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use pelton_rings::PageBuf;

use super::{at, create, pattern};
use crate::disk::tasks::{TaskWork, run};
use crate::hooks::{recorded, script_writes};
use crate::{AnchoredPath, Ballast, Ballasts, FileTask, Fill, Kv, KvWrite, sync_dir};

/// Runs a task on this thread, so that the thread-local hooks apply.
fn run_inline(file_task: FileTask) -> std::io::Result<usize> {
    run_with(file_task, None)
}

fn run_with(file_task: FileTask, ballasts: Option<Arc<Ballasts>>) -> std::io::Result<usize> {
    run(
        TaskWork {
            task: file_task,
            file: None,
            ballasts,
        },
        &AtomicBool::new(false),
    )
    .0
}

#[test]
fn seg_dir_fsync_follows_create_and_precedes_recycled_header() {
    let dir = tempfile::Builder::new()
        .prefix("d")
        .rand_bytes(0)
        .tempdir_in(tempfile::tempdir().expect("a directory").keep());
    let dir = dir.expect("a directory");
    let (a, b) = (dir.path().join("a"), dir.path().join("b"));
    let zeros = Fill::Zeros;
    let effects = recorded(|| {
        run_inline(create(&a, 512 << 10, zeros)).expect("created");
    });
    let expected = [
        "create a",
        "write a",
        "sync a",
        "write a",
        "sync a",
        "write a",
        "sync a",
        "sync directory d",
    ];
    assert_eq!(effects, expected);
    let effects = recorded(|| {
        let (from_path, to_path, header) = (at(&a), at(&b), PageBuf::new(4096));
        run_inline(FileTask::Recycle {
            from_path,
            to_path,
            header,
            is_optional: false,
        })
        .expect("recycled");
    });
    assert_eq!(
        effects,
        ["rename to b", "sync directory d", "write b", "sync b"]
    );
    let effects = recorded(|| {
        run_inline(FileTask::Unlink { path: at(&b) }).expect("unlinked");
    });
    assert_eq!(effects, ["unlink b", "sync directory d"]);
    let effects = recorded(|| {
        Kv::open(&dir.path().join("meta.redb")).expect("a store");
    });
    assert_eq!(effects, ["sync directory d"]);
    sync_dir(&dir.path().join("none")).expect_err("no such directory");
    fs::remove_dir_all(dir.path().parent().expect("the outer folder")).expect("removed");
}

#[test]
fn partial_create_or_recycle_leaves_no_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let (a, b) = (dir.path().join("a"), dir.path().join("b"));
    let zeros = Fill::Zeros;
    script_writes([Ok(256 << 10), Ok(1000), Err(libc::ENOSPC)]);
    let error = run_inline(create(&a, 1 << 20, zeros)).expect_err("a full disk");
    assert_eq!(error.kind(), std::io::ErrorKind::StorageFull, "{error}");
    assert!(!a.exists());
    fs::write(&a, pattern(64 << 10)).expect("a file");
    script_writes([Err(libc::EIO)]);
    let (from_path, to_path, header) = (at(&a), at(&b), PageBuf::new(4096));
    run_inline(FileTask::Recycle {
        from_path,
        to_path,
        header,
        is_optional: false,
    })
    .expect_err("a bad disk");
    assert!(
        !a.exists() && !b.exists(),
        "a segment without a header must be removed"
    );
}

/// Runs `test` on a tmpfs of `mib` MiB in a private mount namespace.
fn on_tmpfs(mib: u32, test: fn(&Path)) {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().to_owned();
    let test = move || match mount_tmpfs(&path, mib) {
        Ok(()) => test(&path),
        Err(error) => super::skip("mount", error),
    };
    let thread = crate::spawn_named("mount", test).expect("a thread");
    thread.join().expect("no panic");
}

#[test]
fn failed_create_frees_its_space() {
    on_tmpfs(1, |path| {
        for fill in [Fill::Zeros, Fill::Allocate] {
            let big = path.join("big");
            let error = run_inline(create(&big, 4 << 20, fill)).expect_err("4 MiB into 1 MiB");
            assert_eq!(
                error.kind(),
                std::io::ErrorKind::StorageFull,
                "{fill:?}: {error}"
            );
            assert!(!big.exists());
            let small = path.join("small");
            run_inline(create(&small, 768 << 10, fill)).expect("the space is free again");
            // Allocated blocks can be overwritten on a full disk.
            let file = fs::OpenOptions::new()
                .write(true)
                .open(&small)
                .expect("the file");
            file.write_all_at(&vec![1; 768 << 10], 0)
                .expect("overwritten");
            run_inline(FileTask::Unlink { path: at(&small) }).expect("unlinked");
        }
    });
}

fn append(path: &Path, offset: u64, bytes: usize) -> FileTask {
    let (path, mut memory) = (at(path), PageBuf::new(bytes));
    memory.as_mut_slice().copy_from_slice(&pattern(bytes));
    FileTask::Append {
        path,
        offset,
        memory,
    }
}

#[test]
fn append_and_link_sync_their_file_and_directory() {
    let outer = tempfile::tempdir().expect("a directory");
    let dir = outer.path().join("d");
    fs::create_dir(&dir).expect("a directory");
    let [a, b, c, none] = ["a", "b", "c", "none"].map(|name| dir.join(name));
    let effects = recorded(|| assert_eq!(run_inline(append(&a, 0, 300 << 10)).unwrap(), 300 << 10));
    assert_eq!(
        effects,
        [
            "create a",
            "write a",
            "write a",
            "sync a",
            "sync directory d"
        ]
    );
    let effects = recorded(|| assert_eq!(run_inline(append(&a, 300 << 10, 4096)).unwrap(), 4096));
    assert_eq!(effects, ["write a", "sync a"]);
    let paths = vec![(at(&a), at(&b))];
    let effects = recorded(|| _ = run_inline(FileTask::Link { paths }).expect("linked"));
    assert_eq!(effects, ["link b", "sync directory d"]);
    assert!(fs::read(&b).expect("there") == [pattern(300 << 10), pattern(4096)].concat());

    let paths = vec![(at(&a), at(&c)), (at(&a), at(&b))];
    run_inline(FileTask::Link { paths }).expect_err("b exists");
    assert!(b.exists() && !c.exists());
    run_inline(FileTask::Unlink { path: at(&none) }).expect("nothing to do");
    let (work, closing) = (append(&none, 0, 4096), AtomicBool::new(true));
    let work = TaskWork {
        task: work,
        file: None,
        ballasts: None,
    };
    assert!(
        matches!(run(work, &closing), (Err(_), Some(_))),
        "cancelled"
    );
}

#[test]
fn link_copies_to_another_file_system() {
    on_tmpfs(4, |dir| {
        let other = tempfile::tempdir().expect("a directory");
        let from = other.path().join("a");
        fs::write(&from, pattern(3 << 20)).expect("a file");
        let link = |name| {
            run_inline(FileTask::Link {
                paths: vec![(at(&from), at(&dir.join(name)))],
            })
        };
        assert_eq!(link("b").expect("copied"), 1);
        assert!(fs::read(dir.join("b")).expect("there") == pattern(3 << 20));
        link("c").expect_err("no room");
        assert!(!dir.join("c").exists());
    });
}

#[test]
fn ballasts_are_spent_on_a_full_disk_and_restored() {
    on_tmpfs(8, |dir| {
        let [log, old, new, pack] =
            ["log", "log/old", "log/new", "log/pack"].map(|it| dir.join(it));
        fs::create_dir(&log).expect("a directory");
        let data_dir = AnchoredPath::open(dir).expect("a directory");
        let ballasts = Arc::new(Ballasts::new(&data_dir, &at(&log), 0));
        let run = |task| run_with(task, Some(ballasts.clone()));
        let kv = Kv::open(&dir.join("kv")).expect("a store");
        run(create(&old, 1 << 20, Fill::Allocate)).expect("created");
        run(create(&new, 4 << 20, Fill::Allocate)).expect_err("its ballast comes first");
        assert_eq!(
            log.join(".reserve").metadata().expect("there").len(),
            512 << 10
        );
        fs::write(dir.join("filler"), vec![1; 8 << 20]).expect_err("the disk is full");

        let write = |key: u32, value| {
            kv.apply(&[KvWrite {
                key: key.to_string(),
                value,
            }])
        };
        let added = (0..)
            .take_while(|key| write(*key, Some(pattern(50_000))).is_ok())
            .count();
        assert!(added > 0);
        write(0, Some(pattern(60_000))).expect("half is kept for changes");
        write(0, None).expect("and for removals");

        run(append(&pack, 0, 256 << 10)).expect("the ballast has room");
        let recycle = |from: &Path, to: &Path, is_optional| FileTask::Recycle {
            from_path: at(from),
            to_path: at(to),
            header: PageBuf::new(4096),
            is_optional,
        };
        run(recycle(&old, &new, false)).expect("the log needs it");
        assert!(ballasts.appends().is_low());
        run(recycle(&new, &old, true)).expect_err("the ballasts need it");
        assert!(!old.exists() && !new.exists());
        fs::remove_file(dir.join("filler")).expect("removed");
        run(FileTask::Unlink { path: at(&pack) }).expect("removed");
        assert!(!ballasts.appends().is_low() && !Ballast::for_metadata(&data_dir).is_low());
    });
}

fn mount_tmpfs(path: &Path, mib: u32) -> std::io::Result<()> {
    use crate::syscall::check;
    // SAFETY: unshare takes an integer; this thread alone gets a namespace of its own.
    check(unsafe { libc::unshare(libc::CLONE_NEWNS | libc::CLONE_FS) })?;
    let private = libc::MS_REC | libc::MS_PRIVATE;
    let (none, root) = (std::ptr::null(), c"/".as_ptr());
    // SAFETY: the target is a C string; the other pointers may be null for this call.
    check(unsafe { libc::mount(none, root, none, private, std::ptr::null()) })?;
    let target = crate::fs::file::c_path(path)?;
    let size = std::ffi::CString::new(format!("size={mib}m"))?;
    let (kind, options) = (c"tmpfs".as_ptr(), size.as_ptr().cast());
    // SAFETY: all are C strings that outlive the call.
    check(unsafe { libc::mount(kind, target.as_ptr(), kind, 0, options) })?;
    Ok(())
}

#[test]
fn prewrite_zeroes_and_syncs_only_its_range() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("a");
    fs::write(&path, pattern(1 << 20)).expect("written");
    let (offset, bytes) = (64 << 10, 300 << 10);
    let effects = recorded(|| {
        let path = at(&path);
        run_inline(FileTask::Prewrite {
            path,
            offset,
            bytes,
        })
        .expect("zeros");
    });
    assert_eq!(effects, ["write a", "write a", "sync a"]);
    let mut expected = pattern(1 << 20);
    expected[offset as usize..(offset + bytes) as usize].fill(0);
    assert!(fs::read(&path).expect("there") == expected);
    let gone = FileTask::Prewrite {
        path: at(&dir.path().join("b")),
        offset,
        bytes,
    };
    let error = run_inline(gone).expect_err("no such file").to_string();
    assert!(error.contains("/b"), "{error}");
}
