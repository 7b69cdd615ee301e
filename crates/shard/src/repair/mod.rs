//! Repair of a damaged data directory, used by `pelton log repair`.
//!
//! The log of each damaged shard is copied to a new one with every intact entry at its position, and
//! with its cursors and producer sequences. That includes the entries of its tail file and its spools. Lost metadata is rebuilt from the logs. The files that
//! are replaced move to a folder `damaged-N` in the directory, and are never deleted.

mod executor;
mod report;
mod staging;

use std::io;
use std::ops::ControlFlow;
use std::path::Path;

use pelton_broker::RebuiltMetadata;
use pelton_broker::storage::{Execute, FoundTopic, Options, Salvage};
use pelton_ordered::OrderedMap;
use pelton_sys::{AnchoredPath, DirLock, Kv, KvWrite};

use self::executor::Executor;
use self::staging::Staging;
use crate::backend::high_water;
use crate::backend::layout::{
    META_FILE, Records, SERVER_FILE, SERVER_MARK, count_shards, lacks_metadata, mark_format,
    open_dir, shard_dir,
};
use crate::backend::leftovers::Leftovers;
use crate::backend::recovery::SegmentReader;
use crate::error::OpenError;
use crate::inspect::{DumpedEntry, Metadata, ShardLog, inspect_shard, list_files, read_store};
use crate::lifecycle::plan::random_id;
use crate::partition;

pub use self::report::{FileDamage, RepairReport, RepairedShard, RepairedTopic};

/// Pulsar clients can reach only topics with such a name.
const PULSAR_PREFIX: &str = "persistent://public/default/";

/// Repairs a directory and reports what was lost. A sound directory is not changed.
///
/// It needs free space for the live entries of the damaged shards. If it is interrupted, run it
/// again: until then the directory is either as it was, or refused by the engine.
///
/// # Errors
/// If the directory is in use, is not a data directory, has files of another log or a later format,
/// or cannot be read or written.
pub fn repair(dir: &Path) -> Result<RepairReport, OpenError> {
    let dir = &open_dir(dir)?;
    let lock = DirLock::take_read_only(dir)?;
    // Only a repair that changes something takes this lock, because it writes the lock file. On
    // NFS, the first one does not exclude other repairs.
    let lock_for_writing = || {
        drop(lock);
        DirLock::take(dir)
    };
    let (_lock, mut report) = match staging::unfinished(dir)? {
        Some(earlier) => (lock_for_writing()?, RepairReport::resumed(earlier)),
        None => {
            let findings = Findings::of(dir)?;
            if findings.is_sound() {
                return Ok(RepairReport::default());
            }
            (lock_for_writing()?, findings.stage(dir)?)
        }
    };
    report.set_aside = Some(staging::finish(dir)?);
    Ok(report)
}

/// Returns the report that [`repair`] would, without changing anything.
///
/// # Errors
/// As [`repair`].
pub fn dry_run(dir: &Path) -> Result<RepairReport, OpenError> {
    let dir = &open_dir(dir)?;
    let _lock = DirLock::take_read_only(dir)?;
    match staging::unfinished(dir)? {
        Some(earlier) => Ok(RepairReport::resumed(earlier)),
        None => Ok(Findings::of(dir)?.salvage(dir, None)?.0),
    }
}

/// The state of a store's file.
enum Store {
    Intact(Records),
    Missing,
    Corrupt,
}

impl Store {
    fn read(path: &AnchoredPath) -> Result<Store, OpenError> {
        match read_store(path) {
            Ok(records) => Ok(records.map_or(Store::Missing, Store::Intact)),
            Err(OpenError::MetadataDamaged(_)) => Ok(Store::Corrupt),
            Err(error) => Err(error),
        }
    }

    fn records(&self) -> Option<&Records> {
        match self {
            Store::Intact(records) => Some(records),
            Store::Missing | Store::Corrupt => None,
        }
    }

    /// Returns what is wrong with this store as the [`SERVER_FILE`] beside `meta`.
    fn server_fault(&self, meta: &Store) -> Option<&'static str> {
        let mut records = meta.records().into_iter().flatten();
        match self {
            Store::Missing => records
                .any(|(key, _)| key == SERVER_MARK)
                .then_some("missing"),
            Store::Corrupt => Some("corrupt"),
            Store::Intact(_) => None,
        }
    }
}

/// Returns "missing" or "corrupt" if that is why a server would refuse a directory's `server.redb`.
/// It changes nothing.
///
/// # Errors
/// If a store cannot be read.
#[doc(hidden)]
pub fn server_store_fault(dir: &Path) -> Result<Option<&'static str>, OpenError> {
    let dir = &open_dir(dir)?;
    let meta = Store::read(&dir.join(META_FILE))?;
    Ok(Store::read(&dir.join(SERVER_FILE))?.server_fault(&meta))
}

/// Returns the topics that have partitions, each with the count that includes the last of them.
fn partitioned(metadata: &RebuiltMetadata, shards: usize) -> Vec<(String, u32)> {
    let mut counts = OrderedMap::new();
    let topics = (0..shards as u32).flat_map(|shard| metadata.topics_of(shard));
    for (parent, index) in topics.filter_map(|(record, _)| partition::parse(&record.name)) {
        let count = counts.entry(parent.to_owned()).or_insert(0);
        *count = index.saturating_add(1).max(*count);
    }
    Vec::from_iter(counts)
}

/// The faults of a directory, and the metadata that it should have.
struct Findings {
    /// The damaged shards, each with its fault.
    damaged: Vec<(u32, String, Salvage)>,
    metadata: RebuiltMetadata,
    /// The report without its shards.
    report: RepairReport,
}

impl Findings {
    fn of(dir: &AnchoredPath) -> Result<Findings, OpenError> {
        let folders = count_shards(dir)?;
        let (meta, server) = (
            Store::read(&dir.join(META_FILE))?,
            Store::read(&dir.join(SERVER_FILE))?,
        );
        let known = meta
            .records()
            .and_then(|records| Metadata::new(records).ok());
        let known = known.unwrap_or_default();
        let (shards, mut damaged, mut logs) =
            (known.count_shards(dir, folders)?, Vec::new(), Vec::new());
        for shard in 0..shards as u32 {
            let folder = shard_dir(dir, shard);
            let (log, mut topics) = check(shard, folder.clone(), &known)?;
            if let Some(fault) = log.fault() {
                let salvage = survey(shard, folder, &known)?;
                topics = salvage.topics().collect();
                damaged.push((shard, fault, salvage));
            }
            logs.push(topics);
        }
        let server_store = server.server_fault(&meta);
        let is_served = server_store.is_some() || server.records().is_some();
        let prefix = if is_served { PULSAR_PREFIX } else { "" };
        let metadata = RebuiltMetadata::new(meta.records().map(Vec::as_slice), &logs, prefix);
        let report = RepairReport {
            metadata: match meta {
                Store::Missing => lacks_metadata(dir, shards).then_some("missing"),
                Store::Corrupt => Some("corrupt"),
                Store::Intact(_) => metadata
                    .is_from_logs()
                    .then_some("invalid or older than the logs"),
            },
            server_store,
            partitioned: server_store.map_or_else(Vec::new, |_| partitioned(&metadata, shards)),
            placeholders: metadata.placeholders().to_vec(),
            ..RepairReport::default()
        };
        Ok(Findings {
            damaged,
            metadata,
            report,
        })
    }

    fn is_sound(&self) -> bool {
        self.damaged.is_empty() && self.report.was_sound()
    }

    /// Writes the new files, and commits to replacing the old ones.
    fn stage(self, dir: &AnchoredPath) -> Result<RepairReport, OpenError> {
        for (shard, ..) in &self.damaged {
            staging::check_replaceable(dir, &shard_dir(dir, *shard))?;
        }
        let staging = Staging::create(dir)?;
        let writes = self.metadata.records().filter_map(|(key, value)| {
            let is_kept = key != SERVER_MARK || self.report.server_store.is_none();
            is_kept.then_some(KvWrite {
                key,
                value: Some(value),
            })
        });
        let writes = Vec::from_iter(writes);
        let (report, ends) = self.salvage(dir, Some(&staging.files()))?;
        let store = || -> io::Result<()> {
            let kv = Kv::open_at(&staging.files().join(META_FILE))?;
            kv.apply(&writes)?;
            for (shard, end) in report.shards.iter().zip(ends) {
                high_water::store(&kv, shard.shard, end)?;
            }
            if report.server_store.is_some() && dir.join(SERVER_FILE).exists() {
                Kv::open_at(&staging.files().join(SERVER_FILE))?;
            }
            Ok(())
        };
        store().map_err(OpenError::Metadata)?;
        mark_format(dir)?;
        staging.commit(&report.to_string())?;
        Ok(report)
    }

    /// Copies the damaged logs to shard folders in `target`, if there is one. Also returns the last
    /// block of each.
    fn salvage(
        self,
        dir: &AnchoredPath,
        target: Option<&AnchoredPath>,
    ) -> Result<(RepairReport, Vec<u64>), OpenError> {
        let (mut report, mut ends) = (self.report, Vec::new());
        for (shard, fault, salvage) in self.damaged {
            let (records, kept): (Vec<_>, Vec<_>) = self.metadata.topics_of(shard).unzip();
            let (old, new) = (shard_dir(dir, shard), target.map(|it| shard_dir(it, shard)));
            let failed = |source: io::Error| OpenError::Repair {
                path: old.shown(),
                source: io::Error::new(source.kind(), format!("copy {}: {source}", old.display())),
            };
            let executor = new
                .clone()
                .map(Executor::create)
                .transpose()
                .map_err(failed)?;
            let mut execute = executor.as_ref().map(|executor| |op| executor.execute(op));
            let options = Options {
                log_id: random_id(),
                ..Options::default()
            };
            let target = execute.as_mut().map(|it| (options, it as &mut Execute<'_>));
            let mut files = SegmentReader::new(&old);
            let copied = salvage.copy(&kept, &mut |id, at, into| files.read(id, at, into), target);
            let copied = copied.map_err(|error| failed(io::Error::other(error)))?;
            if let (Some(executor), Some(new)) = (&executor, new) {
                executor.sync().map_err(failed)?;
                // The originals stay in place unless the copy reads back.
                let (log, _) = check(shard, new, &Metadata::default())?;
                let entries = copied.topics.iter().map(|it| it.entries).sum::<u64>();
                let is_short = log.topics.iter().map(|it| it.entries).sum::<u64>() != entries;
                if let Some(why) = log
                    .fault()
                    .or(is_short.then(|| "entries are missing".to_owned()))
                {
                    return Err(failed(io::Error::other(format!(
                        "the copy is not sound: {why}"
                    ))));
                }
            }
            ends.push(copied.end);
            report
                .shards
                .push(RepairedShard::new(shard, fault, &records, copied));
        }
        Ok((report, ends))
    }
}

fn check(
    shard: u32,
    folder: AnchoredPath,
    known: &Metadata,
) -> Result<(ShardLog, Vec<FoundTopic>), OpenError> {
    let mut each = |_: DumpedEntry<'_>| ControlFlow::Continue(());
    let (log, topics, _) = inspect_shard(shard, folder, known, &mut Vec::new(), &mut each)?;
    Ok((log, topics))
}

fn survey(shard: u32, dir: AnchoredPath, known: &Metadata) -> Result<Salvage, OpenError> {
    let files = list_files(&dir)?;
    let (keys, mut reader) = (Vec::from_iter(known.keys(shard)), SegmentReader::new(&dir));
    let mut read = |id, offset, into: &mut [u8]| reader.read(id, offset, into);
    let reached = known.reached(shard, &dir, &files);
    let salvage = Salvage::survey(&files, reached, &keys, &mut read);
    let mut salvage = salvage.map_err(|source| OpenError::Recover {
        dir: dir.shown(),
        source,
    })?;
    if let Some(files) = Leftovers::read(&dir)? {
        salvage.add_leftovers(files.tail.as_ref(), &files.spools);
    }
    Ok(salvage)
}

#[cfg(test)]
pub(crate) fn interrupt_after(dir: &Path, steps: usize) -> bool {
    let dir = &open_dir(dir).unwrap();
    Findings::of(dir).unwrap().stage(dir).unwrap();
    (0..steps).all(|_| staging::step(dir).unwrap().is_none())
}
