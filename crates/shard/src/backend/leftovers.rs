//! The files in which a crash can leave entries that have their receipts but are not in the log: the tail file and
//! the spools.
//!
//! A clean shutdown removes them. After a crash, the next open replays their entries and then removes them. If the disk
//! has no room for the entries, the files stay until that engine shuts down cleanly.

use std::io;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use pelton_broker::storage::{DiskDone, DiskOp, Log, Replayed, SpoolContents, TailFile};
use pelton_metrics::ShardMetrics;
use pelton_sys::{Access, AnchoredPath, log};

use crate::backend::layout::{TAIL_FILE, is_leftover};
use crate::backend::recovery::report_truncated;
use crate::backend::{Backend, BackendDone};
use crate::error::OpenError;
use crate::health::{FailureKind, Monitor};

/// How often a replay looks for the completion of an operation.
const POLL: Duration = Duration::from_micros(100);

/// The contents of those files in one shard's folder.
#[derive(Debug)]
pub(crate) struct Leftovers {
    folder: AnchoredPath,
    pub(crate) tail: Option<TailFile>,
    spool_names: Vec<String>,
    /// In the order of their names.
    pub(crate) spools: Vec<SpoolContents>,
}

/// Returns the names of those files in a shard's `folder`, which may be lost.
pub(crate) fn list(folder: &AnchoredPath) -> Result<Vec<String>, OpenError> {
    if !folder.exists() {
        return Ok(Vec::new());
    }
    let names = folder.list().map_err(|error| replay_error(folder, error))?;
    let names = names.into_iter().filter_map(|it| it.into_string().ok());
    Ok(names.filter(|it| is_leftover(it)).collect())
}

impl Leftovers {
    /// Returns what a crash has left in a shard's `folder`, if anything.
    pub(crate) fn read(folder: &AnchoredPath) -> Result<Option<Leftovers>, OpenError> {
        let mut found = Leftovers {
            folder: folder.clone(),
            tail: None,
            spool_names: Vec::new(),
            spools: Vec::new(),
        };
        for name in list(folder)? {
            let path = folder.join(&name);
            let bytes = path.read().map_err(|error| replay_error(&path, error))?;
            if name == TAIL_FILE {
                let foreign = || OpenError::Foreign { path: path.shown() };
                found.tail = Some(TailFile::parse(bytes).ok_or_else(foreign)?);
            } else {
                found.spool_names.push(name);
                found.spools.push(SpoolContents::new(bytes));
            }
        }
        Ok((found.tail.is_some() || !found.spools.is_empty()).then_some(found))
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = AnchoredPath> {
        let tail = self.tail.as_ref().map(|_| TAIL_FILE);
        let names = self.spool_names.iter().map(String::as_str).chain(tail);
        names.map(|it| self.folder.join(it))
    }

    /// Gives the newly recovered `log` the entries that it lacks.
    pub(crate) fn load(&self, log: &mut Log) -> Replayed {
        let mapped = self
            .tail
            .as_ref()
            .map(|it| log.stored_tails().load_tail(it));
        let (mapped, spooled) = (
            mapped.unwrap_or_default(),
            log.stored_tails().load_spools(&self.spools),
        );
        Replayed {
            entries: mapped.entries + spooled.entries,
            discarded: mapped.discarded + spooled.discarded,
            damaged: spooled.damaged,
            updates: mapped.updates,
        }
    }

    /// Returns the name and the length of each spool that has been cut short.
    pub(crate) fn truncated_spools(&self) -> impl Iterator<Item = (&str, u64)> {
        let spools = self.spool_names.iter().zip(&self.spools);
        (spools.filter(|(_, it)| it.is_truncated()))
            .map(|(name, it)| (name.as_str(), it.as_bytes().len() as u64))
    }

    /// Fails if entries that had receipts are missing between the frames of a spool.
    pub(crate) fn check_whole(&self, loaded: &Replayed) -> Result<(), OpenError> {
        if let count @ 1.. = loaded.damaged {
            let text = format!(
                "a spool is damaged or missing, and {count} entries are lost: accept that with `pelton log repair` or \
                 Builder::accept_loss"
            );
            return Err(replay_error(&self.folder, io::Error::other(text)));
        }
        Ok(())
    }

    /// Counts and logs the entries that cannot be replayed.
    pub(crate) fn report(&self, loaded: &Replayed, monitor: &Monitor) {
        let (tail, folder) = (self.folder.join(TAIL_FILE), self.folder.display());
        // A crash can leave a new file empty.
        if let Ok(bytes @ 1..TailFile::BYTES) = tail.status().map(|it| it.bytes) {
            report_truncated(monitor, &tail, bytes);
        }
        for (name, bytes) in self.truncated_spools() {
            report_truncated(monitor, &self.folder.join(name), bytes);
        }
        if let count @ 1.. = loaded.discarded {
            monitor.report(
                FailureKind::TailCut,
                format_args!(
                    "recovery discarded {count} entries of the tail file or the spools in {folder}, because \
                     earlier ones were lost"
                ),
            );
        }
        if let count @ 1.. = loaded.damaged {
            monitor.report(
                FailureKind::DataLost,
                format_args!("a spool in {folder} is damaged or missing; {count} entries are lost"),
            );
        }
    }

    /// Stores the entries that `log` has loaded, and returns whether the disk had room for all of them. See
    /// [`Log::replay_tail`].
    pub(crate) fn replay(&self, log: &mut Log, mut backend: Backend) -> Result<bool, OpenError> {
        let mut metrics = Box::new(ShardMetrics::new());
        let replayed = log.replay_tail(&mut |op| execute(op, &mut backend, &mut metrics));
        replayed.map_err(|error| replay_error(&self.folder, io::Error::other(error.to_string())))
    }

    /// Lets the newly recovered `log` start with the entries in memory, because the disk has no room for them. The
    /// files remain their only stored copy, so the shard cannot have new ones.
    pub(crate) fn keep(&self, log: &mut Log) -> Result<(), OpenError> {
        let (loaded, path) = (self.load(log), self.folder.join(TAIL_FILE));
        // The file has all its blocks, so this takes no space.
        let update = || {
            let file = path.open_file(Access::ReadWrite)?;
            (loaded.updates.iter()).try_for_each(|(at, word)| file.write_all_at(word, *at))?;
            file.sync_data()
        };
        if self.tail.is_some() {
            update().map_err(|error| replay_error(&path, error))?;
        }
        log!(
            WARN,
            "tail_not_mapped",
            "the disk has no room for {} entries of the tail file or the spools in {}: they are delivered, and \
             stored once there is space; keep those files; until the engine is opened again, no topic of this \
             shard has a mapped tail or a spool",
            loaded.entries,
            self.folder.display()
        );
        Ok(())
    }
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

/// Removes files of a shard's `folder` whose entries are synced in the log.
pub(crate) fn remove(
    folder: &AnchoredPath,
    paths: impl IntoIterator<Item = AnchoredPath>,
) -> Result<(), OpenError> {
    for path in paths {
        (path.remove_file()).map_err(|error| replay_error(&path, error))?;
    }
    (folder.sync_dir()).map_err(|error| replay_error(folder, error))
}

fn replay_error(path: &AnchoredPath, source: io::Error) -> OpenError {
    let path = path.shown();
    OpenError::ReplayTail { path, source }
}
