//! A shard's tail file: the mapped memory of the shared tails of its `Written` topics.
//!
//! Each open creates a new file, because handles of an earlier engine may still map the old one. A clean
//! shutdown removes it. After a crash, the next open replays its entries and then removes it. If
//! the disk has no room for them, the file stays until that engine shuts down cleanly.

use std::io;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use pelton_broker::storage::{DiskDone, DiskOp, Log, TailFile};
use pelton_metrics::ShardMetrics;
use pelton_sys::{Access, AnchoredPath, MappedWords, log};

use crate::backend::disk_error::to_disk_error;
use crate::backend::layout::TAIL_FILE;
use crate::backend::recovery::report_truncated;
use crate::backend::{Backend, BackendDone};
use crate::error::OpenError;
use crate::health::{FileWatch, Monitor};

/// How often a replay looks for the completion of an operation.
const POLL: Duration = Duration::from_micros(100);

/// Returns the contents of the file that a crash has left in a shard's `folder`, if there is one.
pub(crate) fn read(folder: &AnchoredPath) -> Result<Option<TailFile>, OpenError> {
    let path = folder.join(TAIL_FILE);
    match path.read().map(TailFile::parse) {
        Ok(None) => Err(OpenError::Foreign { path: path.shown() }),
        Ok(file) => Ok(file),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(replay_error(folder, error)),
    }
}

/// Counts and logs a file that has been cut short. A crash can leave a new one empty.
pub(crate) fn check_length(folder: &AnchoredPath, monitor: &Monitor) {
    let path = folder.join(TAIL_FILE);
    if let Ok(bytes @ 1..TailFile::BYTES) = path.status().map(|it| it.bytes) {
        report_truncated(monitor, &path, bytes);
    }
}

/// Stores the entries that `log` has loaded from the file, and returns whether the disk had room for
/// all of them. See [`Log::replay_tail`].
pub(crate) fn replay(
    log: &mut Log,
    mut backend: Backend,
    folder: &AnchoredPath,
) -> Result<bool, OpenError> {
    let mut metrics = Box::new(ShardMetrics::new());
    let replayed = log.replay_tail(&mut |op| execute(op, &mut backend, &mut metrics));
    replayed.map_err(|error| replay_error(folder, io::Error::other(error.to_string())))
}

/// Lets the newly recovered `log` start with the entries of `file` in memory, because the disk has no room
/// for them. The file remains their only stored copy, so the shard cannot map a new one.
pub(crate) fn keep(file: &TailFile, log: &mut Log, folder: &AnchoredPath) -> Result<(), OpenError> {
    let (loaded, path) = (log.load_tail(file), folder.join(TAIL_FILE));
    // The file has all its blocks, so this takes no space.
    let update = || {
        let file = path.open_file(Access::ReadWrite)?;
        (loaded.updates.iter()).try_for_each(|(at, word)| file.write_all_at(word, *at))?;
        file.sync_data()
    };
    update().map_err(|error| replay_error(folder, error))?;
    log!(
        WARN,
        "tail_not_mapped",
        "the disk has no room for {} entries of {}: they are delivered, and stored once there is \
         space; keep the file; Written topics have no fast path until the engine is opened again",
        loaded.entries,
        path.display()
    );
    Ok(())
}

/// Executes an operation and waits for it.
pub(super) fn execute(op: DiskOp, backend: &mut Backend, metrics: &mut ShardMetrics) -> DiskDone {
    backend.submit(op, 0, metrics);
    loop {
        backend.flush();
        backend.reap(0, metrics);
        if let Some(BackendDone::Disk(done)) = backend.next_completion() {
            return done;
        }
        std::thread::park_timeout(POLL);
    }
}

/// Removes the file. Its entries must be synced in the log.
pub(crate) fn remove(folder: &AnchoredPath) -> Result<(), OpenError> {
    let removed = (folder.join(TAIL_FILE).remove_file()).and_then(|()| folder.sync_dir());
    removed.map_err(|error| replay_error(folder, error))
}

/// Fails unless a tail file in `folder` can be mapped safely.
pub(crate) fn check_folder(folder: &AnchoredPath) -> Result<(), OpenError> {
    MappedWords::check_file_system(folder).map_err(|error| map_error(folder, error))
}

/// Creates the file, and gives its blocks to `log`.
///
/// On a full disk the shard runs without it, because only a running engine can ack the entries that
/// fill the disk. The shard also runs without it on XFS with reflinks, where a full disk could kill the
/// process.
pub(crate) fn map(
    folder: &AnchoredPath,
    log: &mut Log,
    watch: &FileWatch,
    is_locked: bool,
) -> Result<(), OpenError> {
    let path = folder.join(TAIL_FILE);
    if MappedWords::can_share_blocks(folder).map_err(|error| map_error(folder, error))? {
        log!(
            WARN,
            "tail_not_mapped",
            "{} is on XFS with reflinks, where a store to a mapped file can fail: Written topics \
             have no fast path; use ext4, or mkfs.xfs -m reflink=0",
            folder.display()
        );
        return Ok(());
    }
    match MappedWords::create(&path, TailFile::empty().as_bytes()) {
        Ok(mut words) => {
            if is_locked && let Err(source) = words.lock() {
                drop(path.remove_file());
                let path = path.shown();
                return Err(OpenError::LockMemory { path, source });
            }
            log.map_tails(|count| Box::new(words.take_front(count)));
            watch.add_tail(path);
        }
        Err(error) if to_disk_error(&error, String::new()).is_full() => log!(
            WARN,
            "tail_not_mapped",
            "there is no space for {}: Written topics have no fast path until the engine is \
             opened again",
            path.display()
        ),
        Err(error) => return Err(map_error(folder, error)),
    }
    Ok(())
}

fn map_error(folder: &AnchoredPath, source: io::Error) -> OpenError {
    let path = folder.join(TAIL_FILE).shown();
    OpenError::MapTail { path, source }
}

fn replay_error(folder: &AnchoredPath, source: io::Error) -> OpenError {
    let path = folder.join(TAIL_FILE).shown();
    OpenError::ReplayTail { path, source }
}
