//! Sync ordering and failure cleanup of file tasks.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::AtomicBool;

use super::{create, pattern};
use crate::disk::tasks::{TaskWork, run};
use crate::hooks::{recorded, script_writes};
use crate::{FileTask, Fill, Memory, sync_dir};

/// Runs a task on this thread, so that the thread-local hooks apply.
fn run_inline(file_task: FileTask) -> std::io::Result<usize> {
    run(
        TaskWork {
            task: file_task,
            file: None,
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
        let (from_path, to_path, header) = (a.clone(), b.clone(), Memory::new(4096));
        run_inline(FileTask::Recycle {
            from_path,
            to_path,
            header,
        })
        .expect("recycled");
    });
    assert_eq!(
        effects,
        ["rename to b", "sync directory d", "write b", "sync b"]
    );
    let effects = recorded(|| {
        run_inline(FileTask::Unlink { path: b.clone() }).expect("unlinked");
    });
    assert_eq!(effects, ["unlink b", "sync directory d"]);
    let effects = recorded(|| {
        crate::Kv::open(&dir.path().join("meta.redb")).expect("a store");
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
    let (from_path, to_path, header) = (a.clone(), b.clone(), Memory::new(4096));
    run_inline(FileTask::Recycle {
        from_path,
        to_path,
        header,
    })
    .expect_err("a bad disk");
    assert!(
        !a.exists() && !b.exists(),
        "a segment without a header must be removed"
    );
}

/// Uses a 1 MiB tmpfs in a private mount namespace.
#[test]
fn failed_create_frees_its_space() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().to_owned();
    let test = move || {
        if let Err(error) = mount_small(&path) {
            super::skip("mount", error);
            return;
        }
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
            run_inline(FileTask::Unlink { path: small }).expect("unlinked");
        }
    };
    crate::spawn_named("mount", test)
        .expect("a thread")
        .join()
        .expect("no panic");
}

fn mount_small(path: &Path) -> std::io::Result<()> {
    use crate::syscall::check;
    // SAFETY: unshare takes an integer; this thread alone gets a namespace of its own.
    check(unsafe { libc::unshare(libc::CLONE_NEWNS | libc::CLONE_FS) })?;
    let private = libc::MS_REC | libc::MS_PRIVATE;
    let (none, root) = (std::ptr::null(), c"/".as_ptr());
    // SAFETY: the target is a C string; the other pointers may be null for this call.
    check(unsafe { libc::mount(none, root, none, private, std::ptr::null()) })?;
    let target = crate::fs::file::c_path(path)?;
    let (kind, options) = (c"tmpfs".as_ptr(), c"size=1m".as_ptr().cast());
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
        let path = path.clone();
        run_inline(FileTask::Prewrite {
            path,
            offset,
            bytes,
        })
        .expect("zeros");
    });
    assert_eq!(effects, ["write a", "sync a", "write a", "sync a"]);
    let mut expected = pattern(1 << 20);
    expected[offset as usize..(offset + bytes) as usize].fill(0);
    assert!(fs::read(&path).expect("there") == expected);
    let gone = FileTask::Prewrite {
        path: dir.path().join("b"),
        offset,
        bytes,
    };
    let error = run_inline(gone).expect_err("no such file").to_string();
    assert!(error.contains("/b"), "{error}");
}
