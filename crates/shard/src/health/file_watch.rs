//! Notices that the files of a running shard have been deleted or replaced.
//!
//! Writes to an open file still succeed once it has lost its name, but the next start would not find
//! them. So the names are compared with the files that the shard expects. There is no timer for that:
//! a shard that writes and a health check each ask for a check. It runs on the I/O pool, because a file
//! system that hangs must block neither of them.
#![expect(
    clippy::disallowed_types,
    reason = "the lock is held only to read or change the lists, and never for a message"
)]

use std::ops::Bound;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use pelton_broker::storage::SegmentId;
use pelton_ordered::OrderedMap;
use pelton_sys::{AnchoredPath, Inode, IoCalls, Kv};

use super::{FailureKind, Monitor};

/// The segments and packs that one [`FileWatch::check_some`] looks at. A log can have thousands.
const FILES_PER_CHECK: usize = 16;

/// The files that one shard needs for its next start.
#[derive(Debug)]
pub(crate) struct FileWatch {
    data_dir: AnchoredPath,
    /// The shard's folder, as its own anchor.
    folder: AnchoredPath,
    /// The name of that folder in `data_dir`.
    folder_name: AnchoredPath,
    monitor: Arc<Monitor>,
    expected: Mutex<Expected>,
    /// Describes the first loss. It is permanent, like a failed write.
    loss: OnceLock<String>,
    has_moved: AtomicBool,
    pool: IoCalls,
    /// The requests for a check that have not been served. While there are any, one call is queued
    /// or running.
    requests: AtomicU64,
}

#[derive(Debug, Default)]
struct Expected {
    /// The key-value stores, each for as long as it is open.
    stores: Vec<(Weak<Kv>, AnchoredPath, Inode)>,
    /// The tail file and the spools, until the shutdown has taken them.
    leftovers: Vec<(AnchoredPath, Option<Inode>)>,
    are_leftovers_taken: bool,
    /// Packs have no inode here. They are not kept open, and some file systems then renumber them.
    files: OrderedMap<SegmentId, Option<Inode>>,
    /// Where the next partial check continues.
    checked_through: Option<SegmentId>,
    /// The segment that the shard writes, which every requested check includes.
    written: Option<SegmentId>,
}

impl FileWatch {
    /// Creates the watch of a shard, which the health checks of `monitor` use while it exists.
    pub(crate) fn new(
        folder_name: AnchoredPath,
        folder: AnchoredPath,
        monitor: Arc<Monitor>,
        pool: IoCalls,
    ) -> Arc<FileWatch> {
        let watch = Arc::new(FileWatch {
            data_dir: folder_name.parent(),
            folder,
            folder_name,
            monitor,
            expected: Mutex::default(),
            loss: OnceLock::new(),
            has_moved: AtomicBool::new(false),
            pool,
            requests: AtomicU64::new(0),
        });
        watch.monitor.set_files(&watch);
        watch
    }

    pub(crate) fn add_store(&self, store: &Arc<Kv>) {
        let entry = (Arc::downgrade(store), store.path().clone(), store.inode());
        let stores = &mut self.expected().stores;
        stores.retain(|(open, ..)| open.strong_count() > 0);
        stores.push(entry);
    }

    /// Expects the tail file or a spool to stay until [`FileWatch::take_leftovers`] is called. Returns `false` if it
    /// has been.
    pub(crate) fn add_leftover(&self, path: AnchoredPath) -> bool {
        let inode = path.status().ok().map(|it| it.inode);
        let mut expected = self.expected();
        let is_added = !expected.are_leftovers_taken;
        expected.leftovers.extend(is_added.then_some((path, inode)));
        is_added
    }

    /// Returns those files, which the caller removes.
    pub(crate) fn take_leftovers(&self) -> Vec<AnchoredPath> {
        let mut expected = self.expected();
        expected.are_leftovers_taken = true;
        expected.leftovers.drain(..).map(|it| it.0).collect()
    }

    /// Expects a file that exists to stay until [`FileWatch::remove`] is called.
    pub(crate) fn add(&self, file: SegmentId) {
        let status = (!file.is_pack()).then(|| self.path_of(file).status().ok());
        let inode = status.flatten().map(|it| it.inode);
        self.expected().files.insert(file, inode);
    }

    /// Must be called before the shard itself renames or removes a file.
    pub(crate) fn remove(&self, file: SegmentId) {
        self.expected().files.remove(&file);
    }

    /// Describes the loss, if a check has found one.
    #[inline]
    pub(crate) fn loss(&self) -> Option<&str> {
        self.loss.get().map(String::as_str)
    }

    pub(crate) fn set_written(&self, segment: SegmentId) {
        self.expected().written = Some(segment);
    }

    /// Makes the I/O pool check the folder, the stores, the written segment and the next few files.
    /// Does not block.
    pub(crate) fn request_check(self: &Arc<Self>) {
        if self.loss().is_some() || self.requests.fetch_add(1, Ordering::AcqRel) > 0 {
            return;
        }
        let watch = Arc::downgrade(self);
        let serve = move || watch.upgrade().map_or((), |it| it.serve_requests());
        if !self.pool.try_run(serve) {
            self.requests.store(0, Ordering::Release);
        }
    }

    fn serve_requests(self: &Arc<Self>) {
        let served = self.requests.load(Ordering::Acquire);
        self.check_some();
        let written = self.expected().written;
        if let Some(segment) = written {
            self.check_file(segment);
        }
        // A request that came during the check may concern a change that the check has missed.
        if self.requests.swap(0, Ordering::AcqRel) > served {
            self.request_check();
        }
    }

    /// Checks the folder, the stores and the next few files.
    fn check_some(&self) {
        let files = {
            let expected = &mut *self.expected();
            let start = (expected.checked_through).map_or(Bound::Unbounded, Bound::Excluded);
            let rest = expected.files.range((start, Bound::Unbounded));
            let files = Vec::from_iter(rest.map(|(file, _)| *file).take(FILES_PER_CHECK));
            let last = files.get(FILES_PER_CHECK - 1).copied();
            expected.checked_through =
                last.filter(|it| expected.files.keys().next_back() != Some(it));
            files
        };
        self.check(files);
    }

    /// Checks the folder, the stores and every file.
    pub(crate) fn check_all(&self) {
        let files = Vec::from_iter(self.expected().files.keys().copied());
        self.check(files);
    }

    /// Checks one file, if it is expected.
    pub(crate) fn check_file(&self, file: SegmentId) {
        let Some(inode) = self.expected().files.get(&file).copied() else {
            return;
        };
        let path = self.path_of(file);
        // The shard may have removed the file since it was looked up.
        if let Some(loss) = path.find_loss(inode)
            && self.expected().files.contains_key(&file)
        {
            self.report(&path, loss);
        }
    }

    fn check(&self, files: Vec<SegmentId>) {
        if self.loss().is_some() {
            return;
        }
        let folder = self.folder.status().ok().map(|it| it.inode);
        if let Some(loss) = self.folder_name.find_loss(folder) {
            return self.report(&self.folder_name, loss);
        }
        let stores = self.expected().stores.clone();
        for (open, path, inode) in stores {
            if let Some(loss) = path.find_loss(Some(inode))
                && open.strong_count() > 0
            {
                return self.report(&path, loss);
            }
        }
        let leftovers = self.expected().leftovers.clone();
        for (path, inode) in leftovers {
            if let Some(loss) = path.find_loss(inode)
                && !self.expected().are_leftovers_taken
            {
                return self.report(&path, loss);
            }
        }
        files.into_iter().for_each(|file| self.check_file(file));
        self.check_moved();
    }

    /// A renamed directory loses nothing, but a restart with the same options would not open it.
    fn check_moved(&self) {
        if !self.has_moved.load(Ordering::Relaxed)
            && let Some(now) = self.data_dir.moved_to()
            && !self.has_moved.swap(true, Ordering::Relaxed)
        {
            let (old, now) = (self.data_dir.display(), now.display());
            self.monitor.report(
                FailureKind::DirectoryMoved,
                format_args!(
                    "the data directory is no longer at {old}; the engine goes on using it at \
                     {now}, so open that path next time"
                ),
            );
        }
    }

    #[cold]
    fn report(&self, path: &AnchoredPath, loss: &str) {
        let text = format!("{} was {loss} while the engine was running", path.display());
        // Stored first, so that a send is refused once a health check has shown the loss.
        if self.loss.set(text.clone()).is_ok() {
            self.monitor.report(
                FailureKind::FilesLost,
                format_args!(
                    "{text}; the shard stores nothing more: stop the engine, then restore the \
                     directory from a backup or run `pelton log repair`"
                ),
            );
        }
    }

    fn path_of(&self, file: SegmentId) -> AnchoredPath {
        self.folder.join(file.to_string())
    }

    fn expected(&self) -> MutexGuard<'_, Expected> {
        self.expected.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn partial_checks_reach_every_file_and_ignore_those_that_the_shard_removes() {
        const FILES: u64 = 3 * FILES_PER_CHECK as u64;
        for lost in [0, 15, 16, FILES - 1].map(SegmentId::pack) {
            let dir = tempfile::tempdir().unwrap();
            let name = AnchoredPath::open(dir.path()).unwrap().join("shard-0");
            name.create_dir().unwrap();
            let folder = name.anchor().unwrap();
            let pool = pelton_sys::IoPool::new(2).unwrap();
            let watch = FileWatch::new(name, folder, Arc::default(), pool.calls());
            let path = |file: SegmentId| dir.path().join(format!("shard-0/{file}"));
            for file in (0..=FILES).map(SegmentId::pack) {
                fs::write(path(file), "").unwrap();
                watch.add(file);
            }
            watch.remove(SegmentId::pack(FILES));
            fs::remove_file(path(SegmentId::pack(FILES))).unwrap();
            (0..4).for_each(|_| watch.check_some());
            assert_eq!(watch.loss(), None);
            fs::remove_file(path(lost)).unwrap();
            (0..3).for_each(|_| watch.check_some());
            let loss = watch.loss().unwrap();
            assert!(loss.contains(&format!("{lost} was deleted")), "{loss}");
        }
    }
}
