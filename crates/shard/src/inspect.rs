//! Read-only inspection of a data directory, used by `pelton log verify` and `pelton log dump`.
//!
//! Each log is recovered as at startup, but repairs are only reported. Every live entry is then
//! read and its checksum verified. Stop the engine first: a commit in progress looks like a torn
//! write.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::io::Write as _;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use pelton_broker::storage::{
    CursorState, DiskDone, DiskOpKind, Durability, EntryBuf, EntryMeta, Fetch, Log, Options, Place,
    Position, RecoverError, RecoverReport, Recovered, Repair, TopicKey, TopicSlot,
};
use pelton_broker::{TOPIC_PREFIX, TopicRecord};
use pelton_sys::{Kv, private_file};

use crate::SHARDS_MAX;
use crate::backend::high_water;
use crate::backend::layout::{META_FILE, count_shards, lacks_metadata, list_segments, shard_dir};
use crate::backend::recovery::SegmentReader;
use crate::error::OpenError;

/// Entries requested per read.
const READ_ENTRIES: u32 = 4_096;
const READ_AHEAD_BYTES: u64 = 4 << 20;
/// Entries between two releases of cached blocks.
const TRIM_EVERY: u64 = 1_024;

/// The contents of a data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DirReport {
    /// One per shard.
    pub shards: Vec<ShardLog>,
    /// Segments exist but the metadata is missing.
    pub metadata_missing: bool,
}

/// The log of one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardLog {
    /// Index of the shard.
    pub shard: u32,
    /// Its folder.
    pub dir: PathBuf,
    /// Segment files in it.
    pub files: u64,
    /// Their total size, in bytes.
    pub bytes: u64,
    /// The error that prevents opening the log, such as damage to receipted entries.
    pub error: Option<RecoverError>,
    /// The recovery report.
    pub found: RecoverReport,
    /// Repairs that opening would make, such as cutting a torn commit that was never receipted.
    pub repairs: Vec<Repair>,
    /// Topics with entries or cursors, by key.
    pub topics: Vec<TopicLog>,
}

/// The entries of one topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicLog {
    /// Its durable id.
    pub key: u64,
    /// Its name; `None` if it was deleted from the metadata.
    pub name: Option<String>,
    /// Live entries.
    pub entries: u64,
    /// Messages in them.
    pub messages: u64,
    /// Bytes of their properties and bodies.
    pub bytes: u64,
    /// Entries with a deliver-at time or a deadline.
    pub timed: u64,
    /// Runs of consecutive entries, in order. Two runs of one ledger indicate a gap.
    pub runs: Vec<EntryRun>,
    /// Entries that cannot be read or whose checksum is wrong; not in the counts above.
    pub bad: Vec<Position>,
    /// Ack state of its subscriptions.
    pub cursors: Vec<CursorLog>,
}

/// Consecutive entries of one ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryRun {
    /// Position of the first entry.
    pub first: Position,
    /// Number of entries.
    pub entries: u64,
}

/// The ack state of one subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CursorLog {
    /// Its durable id.
    pub key: u64,
    /// Its name, if it is in the metadata.
    pub name: Option<String>,
    /// Everything up to here is acked; `None`: nothing is.
    pub mark_delete: Option<Position>,
    /// Entries acked beyond that.
    pub acked_beyond: u64,
    /// Batches in which only some messages are acked.
    pub partly_acked: u64,
}

/// An entry yielded by [`dump`].
#[derive(Clone, Copy, Debug)]
pub struct DumpedEntry<'a> {
    /// Index of the shard.
    pub shard: u32,
    /// Name of the topic; empty if it is not in the metadata.
    pub topic: &'a str,
    /// The entry's metadata.
    pub meta: &'a EntryMeta,
    /// Entry-level properties as published; usually empty.
    pub properties: &'a [u8],
    /// The framed messages.
    pub body: &'a [u8],
}

impl DirReport {
    /// Returns true if all durable data is present and readable.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        let is_sound = |shard: &ShardLog| {
            shard.error.is_none()
                && shard.found.reached.is_none()
                && shard.found.lost_segments.is_empty()
                && shard.topics.iter().all(|topic| topic.bad.is_empty())
        };
        !self.metadata_missing && self.shards.iter().all(is_sound)
    }
}

/// Reads every live entry of a directory and checks it.
///
/// # Errors
/// If `dir` is not a data directory or a file cannot be opened. Damage is returned in the report.
pub fn verify(dir: &Path) -> Result<DirReport, OpenError> {
    dump(dir, &mut |_| ControlFlow::Continue(()))
}

/// Like [`verify`], and passes every entry to `each`, ordered by shard, topic and position. `Break`
/// stops early, and the report then covers only what was read.
///
/// # Errors
/// As [`verify`].
pub fn dump(
    dir: &Path,
    each: &mut dyn FnMut(DumpedEntry<'_>) -> ControlFlow<()>,
) -> Result<DirReport, OpenError> {
    let failed = |source| OpenError::Directory {
        path: dir.to_owned(),
        source,
    };
    let shards = count_shards(dir)?;
    let metadata = Metadata::load(dir)?;
    let shards = shards.max(metadata.reached.len());
    if shards == 0 {
        let text = "it contains no engine data";
        return Err(failed(io::Error::new(io::ErrorKind::NotFound, text)));
    }
    let mut report = DirReport {
        metadata_missing: lacks_metadata(dir, shards),
        ..DirReport::default()
    };
    for shard in 0..shards as u32 {
        let folder = shard_dir(dir, shard);
        if !folder.exists() && metadata.reached(shard) == 0 {
            continue;
        }
        let (log, flow) = inspect_shard(shard, folder, &metadata, each)?;
        report.shards.push(log);
        if flow.is_break() {
            break;
        }
    }
    Ok(report)
}

/// Topic records by shard and durable id, and the logs' high-water marks.
#[derive(Default)]
struct Metadata {
    topics: BTreeMap<(u32, u64), TopicRecord>,
    /// High-water marks by shard, without trailing zeros.
    reached: Vec<u64>,
}

impl Metadata {
    fn reached(&self, shard: u32) -> u64 {
        self.reached.get(shard as usize).copied().unwrap_or(0)
    }

    /// Opening the store writes to it, so a copy is opened.
    fn load(dir: &Path) -> Result<Metadata, OpenError> {
        static COPIES: AtomicU64 = AtomicU64::new(0);
        let from = dir.join(META_FILE);
        if from.metadata().map_or(0, |file| file.len()) == 0 {
            return Ok(Metadata::default());
        }
        let number = COPIES.fetch_add(1, Ordering::Relaxed);
        let name = format!("pelton-inspect-{}-{number}.redb", std::process::id());
        let copy = std::env::temp_dir().join(name);
        let _ = fs::remove_file(&copy); // left by a killed process with the same ID
        // `fs::copy` would also copy read-only permissions.
        let records = fs::read(&from)
            .and_then(|bytes| {
                let mut file = private_file().write(true).create_new(true).open(&copy)?;
                file.write_all(&bytes)
            })
            .and_then(|()| Kv::open(&copy))
            .and_then(|kv| kv.load())
            .map_err(|error| {
                let text = format!("{} (a copy of {})", error, from.display());
                OpenError::Metadata(io::Error::new(error.kind(), text))
            });
        let _ = fs::remove_file(&copy);
        let records = records?;
        let mut metadata = Metadata {
            reached: high_water::load(&records, SHARDS_MAX),
            ..Metadata::default()
        };
        while metadata.reached.pop_if(|reached| *reached == 0).is_some() {}
        for (key, value) in records {
            if key.starts_with(TOPIC_PREFIX) {
                let record = TopicRecord::decode(&key, &value)?;
                metadata.topics.insert((record.shard, record.key), record);
            }
        }
        Ok(metadata)
    }
}

fn inspect_shard(
    shard: u32,
    dir: PathBuf,
    metadata: &Metadata,
    each: &mut dyn FnMut(DumpedEntry<'_>) -> ControlFlow<()>,
) -> Result<(ShardLog, ControlFlow<()>), OpenError> {
    let segments = match dir.exists() {
        true => list_segments(&dir)?,
        false => Vec::new(),
    };
    let mut report = ShardLog {
        shard,
        dir: dir.clone(),
        files: segments.len() as u64,
        bytes: segments.iter().map(|segment| segment.bytes).sum(),
        ..ShardLog::default()
    };
    let mut files = SegmentReader::new(&dir);
    let options = Options {
        log_id: 1,
        reached: metadata.reached(shard),
        accept_loss: true,
        ..Options::default()
    };
    let recovered = Log::recover(options, &segments, &mut |segment, offset, into| {
        files.read(segment, offset, into)
    });
    let Recovered {
        mut log,
        repairs,
        cursors,
        topics,
        report: found,
    } = match recovered {
        Ok(recovered) => recovered,
        Err(error) => {
            report.error = Some(error);
            return Ok((report, ControlFlow::Continue(())));
        }
    };
    (report.found, report.repairs) = (found, repairs);
    let mut flow = ControlFlow::Continue(());
    for key in topics {
        let record = metadata.topics.get(&(shard, key.0));
        let slot = log.open_topic(key, Durability::Synced);
        let mut topic = topic_log(key, record, &cursors);
        let name = record.map_or("", |record| record.name.as_str());
        flow = read_topic(&mut log, slot, &mut files, &mut topic, &mut |block, at| {
            each(DumpedEntry {
                shard,
                topic: name,
                meta: block.meta(at),
                properties: block.properties(at),
                body: block.body(at),
            })
        });
        report.topics.push(topic);
        if flow.is_break() {
            break;
        }
    }
    Ok((report, flow))
}

fn topic_log(key: TopicKey, record: Option<&TopicRecord>, cursors: &[CursorState]) -> TopicLog {
    let name_of = |sub: u64| {
        let subs = record.map_or(&[][..], |record| &record.subscriptions);
        subs.iter()
            .find(|known| known.key == sub)
            .map(|known| known.name.clone())
    };
    let cursors = cursors
        .iter()
        .filter(|cursor| cursor.topic == key)
        .map(|cursor| CursorLog {
            key: cursor.sub.0,
            name: name_of(cursor.sub.0),
            mark_delete: cursor.mark_delete,
            acked_beyond: cursor.acked.iter().map(|(_, count)| count).sum(),
            partly_acked: cursor.partial.len() as u64,
        });
    TopicLog {
        key: key.0,
        name: record.map(|record| record.name.clone()),
        cursors: cursors.collect(),
        ..TopicLog::default()
    }
}

fn read_topic(
    log: &mut Log,
    slot: TopicSlot,
    files: &mut SegmentReader<'_>,
    topic: &mut TopicLog,
    each: &mut dyn FnMut(&EntryBuf, u32) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let (first, end) = (log.first(slot), log.end(slot));
    for ordinal in first..end {
        if (ordinal - first).is_multiple_of(TRIM_EVERY) {
            // Frees memory only: the resulting disk operations are never executed.
            log.trim(slot, ordinal);
        }
        loop {
            match log.locate(slot, ordinal) {
                Place::Memory(block, at) => {
                    topic.count(block.meta(at));
                    each(block, at)?;
                    break;
                }
                Place::OnDisk | Place::Reading => {
                    if !fetch(log, slot, ordinal, files) {
                        topic.bad.extend(log.position(slot, ordinal));
                        break;
                    }
                }
                Place::Damaged | Place::Backoff => {
                    topic.bad.extend(log.position(slot, ordinal));
                    break;
                }
                Place::Absent => break,
            }
        }
    }
    log.trim(slot, end);
    ControlFlow::Continue(())
}

/// Executes the reads that the log requests for an entry. Returns false if there were none.
fn fetch(log: &mut Log, slot: TopicSlot, ordinal: u64, files: &mut SegmentReader<'_>) -> bool {
    if matches!(
        log.fetch(slot, ordinal, READ_ENTRIES, READ_AHEAD_BYTES),
        Fetch::NoBuffer
    ) {
        log.trim(slot, ordinal);
        if matches!(log.fetch(slot, ordinal, 1, 0), Fetch::NoBuffer) {
            return false;
        }
    }
    let mut reads = 0;
    while let Some(op) = log.poll_op() {
        // Other operations, such as creating spare segments, are ignored.
        if let DiskOpKind::Read {
            segment,
            offset,
            mut buffer,
            ..
        } = op.kind
        {
            let result = files.read(segment, offset, buffer.as_mut_slice());
            log.on_done(DiskDone {
                id: op.id,
                result,
                buffer: Some(buffer),
            });
            reads += 1;
        }
    }
    while log.poll_event().is_some() {}
    reads > 0
}

impl TopicLog {
    fn count(&mut self, meta: &EntryMeta) {
        self.entries += 1;
        self.messages += u64::from(meta.messages);
        self.bytes += u64::from(meta.payload_bytes());
        self.timed += u64::from(meta.deliver_at_ms | meta.deadline_ms != 0);
        match self.runs.last_mut() {
            Some(run) if meta.position.is_behind(run.first, run.entries) => {
                run.entries += 1;
            }
            _ => self.runs.push(EntryRun {
                first: meta.position,
                entries: 1,
            }),
        }
    }
}
