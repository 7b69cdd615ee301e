//! Read-only inspection of a data directory, used by `pelton log verify` and `pelton log dump`.
//!
//! Each log is recovered as at startup, but repairs are only reported. Every live entry is then
//! read from its segment or pack and its checksum verified. Entries and index pages are released as
//! they are passed. Those that a crash has left only in a tail file or in spools follow their topic's others.
//! Stop the engine first: a commit in progress looks like a torn write.

use std::fs;
use std::io;
use std::io::Write as _;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use pelton_broker::storage::{
    CursorState, DiskDone, DiskOpKind, Durability, EntryMeta, Fetch, FoundTopic, Log, Options,
    Place, Position, RecoverError, RecoverReport, Recovered, Repair, SegmentInfo, TopicKey,
    TopicSlot, flipped_tail,
};
use pelton_broker::{TOPIC_PREFIX, TopicRecord, join_amendments};
use pelton_ordered::{OrderedMap, OrderedSet};
use pelton_sys::{AnchoredPath, DirLock, Kv, LockError, private_file};

use crate::SHARDS_MAX;
use crate::backend::high_water;
use crate::backend::layout::{
    META_FILE, Records, count_shards, lacks_metadata, list_segments, open_dir, shard_dir,
};
use crate::backend::leftovers::Leftovers;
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
    /// Segments and packs in it.
    pub files: u64,
    /// Their total size, in bytes.
    pub bytes: u64,
    /// The error that prevents opening the log, such as damage to receipted entries.
    pub error: Option<RecoverError>,
    /// The recovery report.
    pub found: RecoverReport,
    /// Repairs that opening would make, such as cutting a torn commit that was never receipted.
    pub repairs: Vec<Repair>,
    /// What a crash has left in the tail file and in spools.
    pub leftovers: LeftoverLog,
    /// Topics with entries or cursors, by key.
    pub topics: Vec<TopicLog>,
}

/// The entries of a shard that have had their receipts, and are not in its log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeftoverLog {
    /// Those that the next open moves to the log. Their topics count them too.
    pub entries: u64,
    /// Those of `Written` topics that it discards, because a power cut has lost earlier ones.
    pub discarded: u64,
    /// Describes the damage to a spool, by which confirmed entries are or may be lost.
    pub damage: Option<String>,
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
    /// Runs of consecutive entries, in order. The entries between two runs of one ledger were
    /// acked and removed, or are damaged.
    pub runs: Vec<EntryRun>,
    /// Entries that cannot be read or whose checksum is wrong; not in the counts above.
    pub bad: Vec<Position>,
    /// Ack state of its subscriptions.
    pub cursors: Vec<CursorLog>,
}

/// Where an entry of [`TopicLog::bad`] is damaged.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BadEntry {
    /// Index of the shard.
    pub shard: u32,
    /// The durable id of its topic.
    pub topic: u64,
    /// Its position.
    pub position: Position,
    /// The name of its segment or pack in the shard's folder.
    pub file: String,
    /// The byte offset at which the entry starts, or its index page if that is the damaged part.
    pub offset: u64,
    /// Whether the damaged part is its index page.
    pub is_index_page: bool,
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
        !self.metadata_missing && self.shards.iter().all(|shard| shard.fault().is_none())
    }
}

impl ShardLog {
    /// Describes the first reason why the log is not sound, without a remedy.
    pub(crate) fn fault(&self) -> Option<String> {
        let (end, bad) = (
            self.found.end,
            self.topics.iter().map(|it| it.bad.len()).sum::<usize>(),
        );
        let error = self.error.as_ref().map(|error| match error {
            RecoverError::Damaged {
                segment,
                offset,
                why,
                ..
            } => {
                format!("{segment} is damaged at byte {offset}: {why}")
            }
            RecoverError::NotASegment { segment } => format!("{segment} has no valid header"),
            error => error.to_string(),
        });
        let short = |reached| format!("the log ends at block {end} but had reached {reached}");
        let missing = self.found.lost_segments.first();
        error
            .or(missing.map(|file| format!("{file} is missing")))
            .or(self.found.reached.map(short))
            .or(self.leftovers.damage.clone())
            .or((bad > 0).then(|| format!("{bad} of its entries cannot be read")))
    }
}

/// Reads every live entry of a directory and checks it.
///
/// # Errors
/// If `dir` is not a data directory or a file cannot be opened. Damage is returned in the report.
/// The files of a running engine change while they are read, which can look like damage. So a directory
/// in use that does not appear sound gives [`OpenError::Lock`].
pub fn verify(dir: &Path) -> Result<DirReport, OpenError> {
    Ok(locate_damage(dir)?.0)
}

/// Like [`verify`], and also returns where the unreadable entries are, ordered by shard, topic and
/// position.
///
/// # Errors
/// As [`verify`].
pub fn locate_damage(dir: &Path) -> Result<(DirReport, Vec<BadEntry>), OpenError> {
    let holder = || DirLock::holder(&AnchoredPath::open(dir).ok()?);
    let (first_holder, mut damage) = (holder(), Vec::new());
    let report = inspect_dir(dir, &mut damage, &mut |_| ControlFlow::Continue(()));
    if !report.as_ref().is_ok_and(DirReport::is_sound)
        && let Some(holder) = first_holder.or_else(holder)
    {
        let path = dir.to_owned();
        return Err(LockError::Held { path, holder }.into());
    }
    Ok((report?, damage))
}

/// Like [`verify`], and passes every entry to `each`, ordered by shard, topic and position. `Break`
/// stops early, and the report then covers only what was read.
///
/// # Errors
/// As [`verify`], except that it does not check whether the directory is in use.
pub fn dump(
    dir: &Path,
    each: &mut dyn FnMut(DumpedEntry<'_>) -> ControlFlow<()>,
) -> Result<DirReport, OpenError> {
    inspect_dir(dir, &mut Vec::new(), each)
}

fn inspect_dir(
    dir: &Path,
    damage: &mut Vec<BadEntry>,
    each: &mut dyn FnMut(DumpedEntry<'_>) -> ControlFlow<()>,
) -> Result<DirReport, OpenError> {
    let dir = &open_dir(dir)?;
    let folders = count_shards(dir)?;
    let metadata = Metadata::new(&read_store(&dir.join(META_FILE))?.unwrap_or_default())?;
    let shards = metadata.count_shards(dir, folders)?;
    let mut report = DirReport {
        metadata_missing: lacks_metadata(dir, shards),
        ..DirReport::default()
    };
    for shard in 0..shards as u32 {
        let folder = shard_dir(dir, shard);
        if !folder.exists() && metadata.reached(shard, &folder, &[]) == 0 {
            continue;
        }
        let (log, _, flow) = inspect_shard(shard, folder, &metadata, damage, each)?;
        report.shards.push(log);
        if flow.is_break() {
            break;
        }
    }
    Ok(report)
}

/// Topic records by shard and durable id, and the logs' high-water marks.
#[derive(Default)]
pub(crate) struct Metadata {
    topics: OrderedMap<(u32, u64), TopicRecord>,
    /// High-water marks by shard, without trailing zeros.
    reached: Vec<u64>,
}

impl Metadata {
    pub(crate) fn new(records: &Records) -> Result<Metadata, OpenError> {
        let mut metadata = Metadata {
            reached: high_water::load(records, SHARDS_MAX),
            ..Metadata::default()
        };
        while metadata.reached.pop_if(|reached| *reached == 0).is_some() {}
        for (key, value) in &join_amendments(records.clone()) {
            if key.starts_with(TOPIC_PREFIX) {
                let record = TopicRecord::decode(key, value)?;
                metadata.topics.insert((record.shard, record.key), record);
            }
        }
        Ok(metadata)
    }

    /// Returns the block that the log in a shard's `folder` is known to have reached.
    pub(crate) fn reached(&self, shard: u32, folder: &AnchoredPath, files: &[SegmentInfo]) -> u64 {
        // Without a mark, these still show that the log has lost its start.
        let has_packs = files.iter().any(|file| file.id.is_own_pack());
        let is_gone = !folder.exists() && self.keys(shard).next().is_some();
        let mark = self.reached.get(shard as usize).copied().unwrap_or(0);
        mark.max((has_packs || is_gone).into())
    }

    pub(crate) fn keys(&self, shard: u32) -> impl Iterator<Item = TopicKey> {
        let topics = self.topics.range((shard, 0)..=(shard, u64::MAX));
        topics.map(|(&(_, key), _)| TopicKey(key))
    }

    /// Returns the number of shards of a directory with this many `folders`, some of which may be
    /// lost.
    pub(crate) fn count_shards(
        &self,
        dir: &AnchoredPath,
        folders: usize,
    ) -> Result<usize, OpenError> {
        let owners = self.topics.keys().map(|&(shard, _)| shard as usize + 1);
        let shards = owners.fold(folders.max(self.reached.len()), usize::max);
        if shards == 0 {
            return Err(OpenError::Directory {
                path: dir.shown(),
                source: io::Error::new(io::ErrorKind::NotFound, "it contains no engine data"),
            });
        }
        Ok(shards.min(SHARDS_MAX))
    }
}

/// Returns the records of a store, or `None` if it is missing or empty. Opening a store writes to
/// it, so a copy is opened.
pub(crate) fn read_store(path: &AnchoredPath) -> Result<Option<Records>, OpenError> {
    static COPIES: AtomicU64 = AtomicU64::new(0);
    if path.status().map_or(0, |file| file.bytes) == 0 {
        return Ok(None);
    }
    let number = COPIES.fetch_add(1, Ordering::Relaxed);
    let name = format!("pelton-inspect-{}-{number}.redb", std::process::id());
    let copy = std::env::temp_dir().join(name);
    let _ = fs::remove_file(&copy); // left by a killed process with the same ID
    // `fs::copy` would also copy read-only permissions.
    let records = path
        .read()
        .and_then(|bytes| {
            let mut file = private_file().write(true).create_new(true).open(&copy)?;
            file.write_all(&bytes)
        })
        .and_then(|()| Kv::open(&copy))
        .and_then(|kv| kv.load())
        .map_err(|error| {
            let text = format!("{} (a copy of {})", error, path.display());
            OpenError::metadata(io::Error::new(error.kind(), text))
        });
    let _ = fs::remove_file(&copy);
    records.map(Some)
}

/// Lists the segments and packs in a shard's folder, which may be lost.
pub(crate) fn list_files(folder: &AnchoredPath) -> Result<Vec<SegmentInfo>, OpenError> {
    match folder.exists() {
        true => list_segments(folder),
        false => Ok(Vec::new()),
    }
}

/// Checks one log. Also returns what it says about its topics, unless it cannot be recovered.
pub(crate) fn inspect_shard(
    shard: u32,
    dir: AnchoredPath,
    metadata: &Metadata,
    damage: &mut Vec<BadEntry>,
    each: &mut dyn FnMut(DumpedEntry<'_>) -> ControlFlow<()>,
) -> Result<(ShardLog, Vec<FoundTopic>, ControlFlow<()>), OpenError> {
    let segments = list_files(&dir)?;
    let mut report = ShardLog {
        shard,
        dir: dir.shown(),
        files: segments.len() as u64,
        bytes: segments.iter().map(|segment| segment.bytes).sum(),
        ..ShardLog::default()
    };
    let mut files = SegmentReader::new(&dir);
    let options = Options {
        log_id: 1,
        reached: metadata.reached(shard, &dir, &segments),
        accept_loss: true,
        ..Options::default()
    };
    let mut read = |segment, offset, into: &mut [u8]| files.read(segment, offset, into);
    let recovered = Log::recover(options, &segments, &mut read);
    let Recovered {
        mut log,
        repairs,
        cursors,
        topics,
        report: found,
        truncated,
        ..
    } = match recovered {
        Ok(recovered) => recovered,
        Err(error) => {
            report.error = Some(error);
            return Ok((report, Vec::new(), ControlFlow::Continue(())));
        }
    };
    // If the log itself shows the loss, `found` describes it better.
    let is_loss_known = found.reached.is_some() || !found.lost_segments.is_empty();
    let cut = truncated.first().filter(|_| !is_loss_known);
    let cut = cut.map(|it| RecoverError::Damaged {
        segment: it.file.id,
        offset: it.file.bytes,
        ledgers: Vec::new(),
        why: "the file is truncated, so its last entries may be lost".into(),
    });
    report.error = cut.or_else(|| flipped_tail(&segments, &found, &mut read));
    (report.found, report.repairs) = (found, repairs);
    let described = log.found_topics().collect();
    let mut flow = ControlFlow::Continue(());
    // Like an open, this ignores the leftovers of a log that has lost its end.
    if report.found.reached.is_none() {
        report.leftovers = load_leftovers(&dir, &mut log)?;
    }
    let mut outside = OrderedMap::from_iter(std::iter::from_fn(|| log.spooling().take_loaded()));
    for key in OrderedSet::from_iter(topics.into_iter().chain(outside.keys().copied())) {
        let record = metadata.topics.get(&(shard, key.0));
        let slot = log.open_topic(key, Durability::Synced);
        let mut topic = topic_log(key, record, &cursors);
        let name = record.map_or("", |record| record.name.as_str());
        let mut visit = |entry: Found<'_>| match entry {
            Found::Entry(meta, properties, body) => {
                topic.count(meta);
                each(DumpedEntry {
                    shard,
                    topic: name,
                    meta,
                    properties,
                    body,
                })
            }
            Found::Unreadable(log, ordinal) => {
                let position = log.position(slot, ordinal);
                topic.bad.extend(position);
                let place = position.zip(log.stored_at(slot, ordinal));
                damage.extend(
                    place.map(|(position, (file, offset, is_index_page))| BadEntry {
                        shard,
                        topic: key.0,
                        position,
                        file: file.to_string(),
                        offset: offset.into(),
                        is_index_page,
                    }),
                );
                ControlFlow::Continue(())
            }
        };
        flow = read_topic(&mut log, slot, &mut files, &mut visit);
        if flow.is_continue() {
            let mut entries = outside.remove(&key).into_iter().flatten();
            flow = entries.try_for_each(|(meta, body)| visit(Found::Entry(&meta, &[], &body)));
        }
        report.topics.push(topic);
        if flow.is_break() {
            break;
        }
    }
    Ok((report, described, flow))
}

/// Gives `log` the entries of the tail file and the spools in a shard's `folder`, in memory only.
fn load_leftovers(folder: &AnchoredPath, log: &mut Log) -> Result<LeftoverLog, OpenError> {
    let Some(files) = Leftovers::read(folder)? else {
        return Ok(LeftoverLog::default());
    };
    let (loaded, cut) = (files.load(log), files.truncated_spools().next());
    let lost = |count| format!("a spool is damaged or missing, with {count} synced entries");
    Ok(LeftoverLog {
        entries: loaded.entries,
        discarded: loaded.discarded,
        damage: (cut.map(|(name, bytes)| format!("{name} has been cut to {bytes} bytes")))
            .or((loaded.damaged > 0).then(|| lost(loaded.damaged))),
    })
}

fn topic_log(key: TopicKey, record: Option<&TopicRecord>, cursors: &[CursorState]) -> TopicLog {
    let name_of = |sub: u64| {
        let subs = record.map_or(&[][..], |record| &record.subscriptions);
        subs.iter()
            .find(|known| known.key == sub)
            .map(|known| known.name.clone())
    };
    let cursors = cursors[cursors.partition_point(|cursor| cursor.topic < key)..]
        .iter()
        .take_while(|cursor| cursor.topic == key)
        .map(|cursor| CursorLog {
            key: cursor.sub.0,
            name: name_of(cursor.sub.0),
            mark_delete: cursor.mark_delete,
            acked_beyond: cursor.acked.ranges().map(|(_, count)| count).sum(),
            partly_acked: cursor.partial.len() as u64,
        });
    TopicLog {
        key: key.0,
        name: record.map(|record| record.name.clone()),
        cursors: cursors.collect(),
        ..TopicLog::default()
    }
}

/// The result of reading a live entry.
enum Found<'a> {
    /// Its metadata, its properties and its body.
    Entry(&'a EntryMeta, &'a [u8], &'a [u8]),
    /// The log and the entry's ordinal.
    Unreadable(&'a Log, u64),
}

fn read_topic(
    log: &mut Log,
    slot: TopicSlot,
    files: &mut SegmentReader<'_>,
    each: &mut dyn FnMut(Found<'_>) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let (mut next, end) = (log.first(slot), log.end(slot));
    for count in 0_u64.. {
        let ordinal = log.live_from(slot, next).start;
        if ordinal >= end {
            break;
        }
        next = ordinal + 1;
        if count.is_multiple_of(TRIM_EVERY) {
            // Frees entries and index pages: the resulting disk operations are never executed.
            log.trim(slot, ordinal);
        }
        loop {
            match log.locate(slot, ordinal) {
                Place::Memory(block, at) => {
                    each(Found::Entry(
                        &block.meta(at),
                        block.properties(at),
                        block.body(at),
                    ))?;
                    break;
                }
                Place::OnDisk | Place::Reading => {
                    if !fetch(log, slot, ordinal, files) {
                        each(Found::Unreadable(log, ordinal))?;
                        break;
                    }
                }
                Place::Damaged | Place::Backoff => {
                    each(Found::Unreadable(log, ordinal))?;
                    break;
                }
                Place::Absent => break,
            }
        }
    }
    log.trim(slot, end);
    ControlFlow::Continue(())
}

/// Executes the reads that the log requests for an entry or its index page. Returns false if there
/// were none.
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
