//! Backups of a running engine.
//!
//! A backup equals the directory that a crash at one instant would leave, so opening it is ordinary
//! recovery:
//!
//! 1. Every shard holds back its writes, and finishes those in flight.
//! 2. The files are listed and the key-value stores are read into memory.
//! 3. Writes resume. Files are neither reused nor removed, and each shard notes where it writes.
//! 4. The listed files are copied.
//! 5. The shards are released. Logs only append, so zeroing each copy from the first noted offset
//!    removes exactly what was written after the instant.

mod destination;
mod error;
mod hold;

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use pelton_sys::{
    AnchoredPath, Clock, Kv, LOCK_FILE, Priority, ThreadPolicy, make_absolute, spawn_named,
};

use self::destination::Destination;
use self::hold::Hold;
use crate::backend::layout::{META_FILE, Records, SERVER_FILE, is_leftover, shard_name};
use crate::port::{ReplyFrom, ShardHandle, reply};

pub use error::BackupError;

/// Starts backups of one engine. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Backups {
    handles: Arc<[ShardHandle]>,
    /// The metadata of the data directory, which this must not keep open.
    metadata: Option<Weak<Kv>>,
    clock: Clock,
    helpers: ThreadPolicy,
    is_running: Arc<AtomicBool>,
}

/// A completed backup.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupReport {
    /// The new directory, as an absolute path.
    pub path: PathBuf,
    /// The number of files in it.
    pub files: u64,
    /// Their total size.
    pub bytes: u64,
    /// How long writes were held back, in nanoseconds.
    pub pause_ns: u64,
    /// The duration of the whole backup, in nanoseconds.
    pub took_ns: u64,
}

/// Lets the next backup start when dropped.
struct Running(Arc<AtomicBool>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

/// The data directory at the instant of the backup.
struct Snapshot {
    /// The shards' folders, relative to the directory.
    folders: Vec<PathBuf>,
    /// The files to copy, relative to the directory.
    files: Vec<PathBuf>,
    /// The contents of the open stores. The metadata is last, so that an unfinished backup lacks it
    /// and cannot be opened by mistake.
    stores: Vec<(&'static str, Records)>,
}

impl Backups {
    pub(crate) fn new(
        handles: &[ShardHandle],
        metadata: Option<Weak<Kv>>,
        clock: Clock,
        helpers: ThreadPolicy,
    ) -> Backups {
        Backups {
            handles: handles.into(),
            metadata,
            clock,
            helpers,
            is_running: Arc::default(),
        }
    }

    /// Starts a backup into the new directory `to`. It runs on a thread of its own, and so finishes
    /// even if the caller does not wait. A server passes its open [`SERVER_FILE`].
    pub fn start(
        &self,
        mut to: PathBuf,
        server_store: Option<Kv>,
    ) -> ReplyFrom<Result<BackupReport, BackupError>> {
        let failed = |error| {
            let (result, receiver) = reply();
            result.send(Err(error));
            receiver
        };
        if self.metadata.is_none() {
            return failed(BackupError::NoDirectory);
        }
        if self.is_running.swap(true, Ordering::AcqRel) {
            return failed(BackupError::Busy);
        }
        make_absolute(&mut to);
        let (result, receiver) = reply();
        let (backups, running) = (self.clone(), Running(Arc::clone(&self.is_running)));
        let body = move || {
            let report = backups.run(&to, server_store);
            drop(running);
            match &report {
                Ok(it) => pelton_sys::log!(
                    INFO,
                    "backup_done",
                    "wrote {} bytes to {}",
                    it.bytes,
                    it.path.display()
                ),
                Err(error) => pelton_sys::log!(WARN, "backup_failed", "{error}"),
            }
            result.send(report);
        };
        let spawned = self.helpers.scope(|| spawn_named("pelton-backup", body));
        spawned.map_or_else(|error| failed(error.into()), |_| receiver)
    }

    /// Returns the metadata store, unless the engine has none or is closed.
    pub(crate) fn metadata(&self) -> Option<Kv> {
        Some(Kv::clone(&*self.metadata.as_ref()?.upgrade()?))
    }

    fn run(&self, to: &Path, server_store: Option<Kv>) -> Result<BackupReport, BackupError> {
        let started_ns = self.clock.now_ns();
        let dir = self.metadata().map(|it| it.path().parent());
        let dir = &dir.ok_or(BackupError::EngineClosed)?;
        let destination = Destination::create(to, dir)?;

        let frozen_ns = self.clock.now_ns();
        let hold = Hold::freeze(&self.handles)?;
        let metadata = self.metadata().ok_or(BackupError::EngineClosed)?;
        let snapshot = Snapshot::take(dir, metadata, server_store)?;
        hold.thaw();
        let pause_ns = self.clock.now_ns() - frozen_ns;

        // Writes have waited for this thread so far, so only the copy gets a low priority.
        let copy = || snapshot.copy(dir, &destination, || hold.is_cancelled());
        let background = self.helpers.with_priority(Priority::Background);
        let copied = background.run("pelton-copy", copy).flatten();
        // A cancelled hold explains a failed copy, so its error comes first.
        let overwritten = hold.release()?;
        self.check_files()?;
        copied?;
        for (shard, segments) in (0..).zip(overwritten) {
            for (segment, offset) in segments {
                let file = Path::new(&shard_name(shard)).join(segment.to_string());
                if snapshot.files.contains(&file) {
                    destination.zero_from(&file, offset)?;
                }
            }
        }
        for (name, records) in snapshot.stores {
            destination.write_store(name, records)?;
        }
        let (path, files, bytes) = destination.finish(&snapshot.folders)?;
        Ok(BackupReport {
            path,
            files,
            bytes,
            pause_ns,
            took_ns: self.clock.now_ns() - started_ns,
        })
    }

    /// Fails if the copy may lack a file, or have one that has replaced the engine's.
    fn check_files(&self) -> io::Result<()> {
        for files in self.handles.iter().flat_map(|it| it.shared.monitor.files()) {
            files.check_all();
            if let Some(loss) = files.loss() {
                return Err(io::Error::other(loss));
            }
        }
        Ok(())
    }
}

impl Snapshot {
    /// The shards must be frozen. The server's store may be changing, but one transaction of it is
    /// then the state of an instant too.
    fn take(dir: &AnchoredPath, metadata: Kv, server_store: Option<Kv>) -> io::Result<Snapshot> {
        let mut stores = Vec::new();
        if let Some(store) = server_store {
            stores.push((SERVER_FILE, store.load()?));
        }
        stores.push((META_FILE, metadata.load()?));
        let (mut folders, mut files) = list(dir, Path::new(""))?;
        folders.retain(|folder| folder.to_string_lossy().starts_with("shard-"));
        files.retain(|file| *file != *LOCK_FILE && stores.iter().all(|(name, _)| *file != **name));
        for folder in &folders {
            let all = list(dir, folder)?.1.into_iter();
            // The frozen log has their entries.
            let is_needless = |file: &PathBuf| {
                file.file_name()
                    .and_then(OsStr::to_str)
                    .is_some_and(is_leftover)
            };
            files.extend(all.filter(|file| !is_needless(file)));
        }
        Ok(Snapshot {
            folders,
            files,
            stores,
        })
    }

    fn copy(
        &self,
        dir: &AnchoredPath,
        to: &Destination,
        is_cancelled: impl Fn() -> bool,
    ) -> io::Result<()> {
        for folder in &self.folders {
            to.create_folder(folder)?;
        }
        for file in &self.files {
            let (source, extension) = (dir.join(file), file.extension().unwrap_or_default());
            // A pack that the log lists never changes, so a backup on the same file system can share it.
            if extension == "pack" && to.link(&source, file).is_ok() {
                continue;
            }
            match to.copy(&source, file, &is_cancelled) {
                // It was still being written and has been abandoned, so nothing refers to it.
                Err(_) if extension != "log" && matches!(source.try_exists(), Ok(false)) => {}
                result => result?,
            }
        }
        Ok(())
    }
}

/// Returns the folders and the files in `folder` of `dir`, relative to `dir` and without hidden ones.
fn list(dir: &AnchoredPath, folder: &Path) -> io::Result<(Vec<PathBuf>, Vec<PathBuf>)> {
    let (mut folders, mut files) = (Vec::new(), Vec::new());
    let path = dir.join(folder);
    let names = path.list();
    for name in names.map_err(|error| destination::failed("list", &path.shown(), &error))? {
        // This follows links, because a shard's folder may be one to another disk.
        let is_folder = path.join(&name).status().is_ok_and(|it| it.is_dir);
        if !name.as_encoded_bytes().starts_with(b".") {
            if is_folder { &mut folders } else { &mut files }.push(folder.join(name));
        }
    }
    Ok((folders, files))
}
