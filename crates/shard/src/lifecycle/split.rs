//! Divides a copy of a data directory into the logical shards of a cluster.
//!
//! The copy is opened with one more shard for each logical one, and every topic is moved to its own.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pelton_broker::storage::{DiskOp, DiskOpKind, Fill, PAGE_BYTES, PageBuf, SegmentInfo};
use pelton_broker::{
    DISPATCH_RATE_KEY, NEXT_KEY_PREFIX, TOPIC_PREFIX, TopicRecord, join_amendments,
};
use pelton_sys::{Access, AnchoredPath, DirLock, Kv, KvWrite, create_private_dir};

use crate::SHARDS_MAX;
use crate::backend::high_water;
use crate::backend::layout::{
    META_FILE, Records, SERVER_FILE, SERVER_MARK, count_shards, failed, list_segments, open_dir,
    shard_dir, shard_name,
};
use crate::backend::leftovers;
use crate::backend::recovery::SegmentReader;
use crate::cluster::logical_shard;
use crate::error::OpenError;
use crate::lifecycle::options::EngineOptions;
use crate::lifecycle::shrink::move_all;
use crate::lifecycle::spawn::open;
use crate::volume::{Table, Volume, wait_for};

/// Rounds of moves before giving up. Expiring messages can create a dead-letter topic on any shard.
const ROUNDS_MAX: u32 = 5;
const SHUTDOWN_WAIT: Duration = Duration::from_secs(60);
const CHUNK_BYTES: u64 = 4 << 20;

/// A copy of a data directory in which each logical shard has a log of its own.
#[derive(Debug)]
pub struct Split {
    dir: AnchoredPath,
    /// The shard that holds logical shard 0.
    first: u32,
    topics: Vec<TopicRecord>,
    /// The other records of the engine.
    records: Records,
    server_records: Records,
}

impl Split {
    /// Copies `source`, which is not changed, into the empty directory `dir`.
    ///
    /// # Errors
    /// `source` is in use or does not open, or a topic cannot be moved.
    pub fn new(
        source: &Path,
        dir: &Path,
        shards: u32,
        options: &EngineOptions,
    ) -> Result<Split, OpenError> {
        let source = &open_dir(source)?;
        let found = count_shards(source)?;
        let all = found + shards as usize;
        if found == 0 || all > SHARDS_MAX {
            return Err(OpenError::Options(match found {
                0 => format!("{} is not a data directory", source.display()),
                _ => format!(
                    "a directory with {found} shards can be imported into at most {} logical shards",
                    SHARDS_MAX - found
                ),
            }));
        }
        let path = dir.to_owned();
        create_private_dir(dir).map_err(|source| OpenError::Directory { path, source })?;
        let dir = &open_dir(dir)?;
        copy_dir(source, dir, found)?;
        let options = EngineOptions {
            dir: Some(dir.shown()),
            shards: all,
            ..options.clone()
        };
        let home = |topic: &str| found as u32 + logical_shard(topic, shards);
        let (mut astray, mut failure) = (Vec::new(), None);
        for _ in 0..ROUNDS_MAX {
            let runtime = open(options.clone())?;
            failure = move_all(&astray, home, "import", &runtime, &mut None).1;
            runtime.shutdown(SHUTDOWN_WAIT, false);
            let (topics, records): (Records, Records) =
                join_amendments(load(&dir.join(META_FILE))?)
                    .into_iter()
                    .partition(|(key, _)| key.starts_with(TOPIC_PREFIX));
            let topics = topics
                .iter()
                .map(|(key, value)| TopicRecord::decode(key, value));
            let topics = topics.collect::<Result<Vec<_>, _>>()?;
            astray = Vec::from_iter(
                topics
                    .iter()
                    .filter(|it| it.shard != home(&it.name))
                    .map(|it| it.name.clone()),
            );
            if astray.is_empty() {
                let server = dir.join(SERVER_FILE);
                if !server.exists() && records.iter().any(|(key, _)| key == SERVER_MARK) {
                    return Err(OpenError::Options(format!(
                        "{} is missing",
                        source.join(SERVER_FILE).display()
                    )));
                }
                let (dir, first, server_records) = (dir.clone(), found as u32, load(&server)?);
                return Ok(Split {
                    dir,
                    first,
                    topics,
                    records,
                    server_records,
                });
            }
        }
        let why = failure.unwrap_or_else(|| "new ones keep appearing".to_owned());
        Err(OpenError::Options(format!(
            "the topics cannot be moved to their logical shards: {why}"
        )))
    }

    /// Returns whether an engine-wide dispatch rate was ever set. It is not copied.
    #[must_use]
    pub fn had_dispatch_rate(&self) -> bool {
        self.records.iter().any(|(key, _)| key == DISPATCH_RATE_KEY)
    }

    /// Returns the records of `server.redb`.
    #[must_use]
    pub fn server_records(&self) -> &[(String, Vec<u8>)] {
        &self.server_records
    }

    /// Copies a logical shard, with its share of the server's records, into an empty volume. Returns its
    /// number of topics.
    ///
    /// # Errors
    /// Describes the read or write that failed.
    pub fn copy_to(
        &self,
        shard: u32,
        server_records: Vec<KvWrite>,
        volume: &dyn Volume,
    ) -> Result<usize, String> {
        let dir = shard_dir(&self.dir, self.first + shard);
        let mut reader = SegmentReader::new(&dir);
        for file in list_segments(&dir).map_err(|it| it.to_string())? {
            copy_file(file, &mut reader, volume)?;
        }
        let topics = self
            .topics
            .iter()
            .filter(|it| it.shard == self.first + shard);
        let topics = Vec::from_iter(topics.map(|it| TopicRecord {
            shard: 0,
            ..it.clone()
        }));
        // A volume has its own high-water mark, and a cluster no engine-wide rate.
        let others = self
            .records
            .iter()
            .filter(|(key, _)| !high_water::is_mark(key) && key != DISPATCH_RATE_KEY);
        let records = topics.iter().flat_map(TopicRecord::all_records);
        // Recovery takes a key in the log that is not below the next one for a sign of old metadata.
        let next_keys = self
            .records
            .iter()
            .filter(|(key, _)| key.starts_with(NEXT_KEY_PREFIX));
        let highest = next_keys
            .map(|(_, digits)| digits)
            .max_by_key(|it| (it.len(), *it));
        let next_key = highest.map(|it| (format!("{NEXT_KEY_PREFIX}0"), it.clone()));
        let writes = records
            .chain(others.cloned())
            .chain(next_key)
            .map(|(key, value)| KvWrite {
                key,
                value: Some(value),
            });
        for (table, writes) in [
            (Table::Engine, writes.collect()),
            (Table::Server, server_records),
        ] {
            wait_for(|done| volume.write_records(table, writes, done))?;
        }
        Ok(topics.len())
    }
}

fn load(path: &AnchoredPath) -> Result<Records, OpenError> {
    Kv::open_at(path)
        .map_err(OpenError::metadata)?
        .load()
        .map_err(OpenError::Metadata)
}

/// Packs never change, so they are linked if that is possible.
fn copy_dir(source: &AnchoredPath, target: &AnchoredPath, shards: usize) -> Result<(), OpenError> {
    let _lock = DirLock::take(source)?;
    let mut files = Vec::from([META_FILE, SERVER_FILE].map(|name| (PathBuf::from(name), false)));
    files.retain(|(name, _)| source.join(name).exists());
    for folder in (0..shards as u32).map(|shard| PathBuf::from(shard_name(shard))) {
        let infos = list_segments(&source.join(&folder))?;
        files.extend(
            infos
                .iter()
                .map(|it| (folder.join(it.id.to_string()), it.id.is_pack())),
        );
        let leftovers = leftovers::list(&source.join(&folder))?;
        files.extend(leftovers.iter().map(|it| (folder.join(it), false)));
        let path = target.join(folder);
        path.create_dir().map_err(failed(&path))?;
    }
    for (name, is_pack) in files {
        let (from, path) = (source.join(&name), target.join(&name));
        if !is_pack || from.hard_link(&path).is_err() {
            let copy = || {
                io::copy(
                    &mut from.open_file(Access::Read)?,
                    &mut path.create_file(0o600)?,
                )
            };
            copy().map_err(failed(&path))?;
        }
    }
    Ok(())
}

fn copy_file(
    file: SegmentInfo,
    reader: &mut SegmentReader<'_>,
    volume: &dyn Volume,
) -> Result<(), String> {
    let (segment, mut offset) = (file.id, 0);
    while offset < file.bytes {
        let is_header = offset == 0 && !segment.is_pack();
        let len = if is_header {
            PAGE_BYTES as u64
        } else {
            CHUNK_BYTES.min(file.bytes - offset)
        };
        let mut buffer = PageBuf::new(len as usize);
        reader
            .read(segment, offset, buffer.as_mut_slice())
            .map_err(|it| it.text)?;
        let kind = match (segment.is_pack(), is_header) {
            (true, _) => Some(DiskOpKind::Store {
                segment,
                offset,
                buffer,
            }),
            (_, true) => Some(DiskOpKind::Create {
                segment,
                bytes: file.bytes,
                header: buffer,
                fill: Fill::Zeros,
            }),
            // A write to a spare would keep the replicated log from being trimmed.
            _ if buffer.as_slice().iter().all(|&byte| byte == 0) => None,
            _ => Some(DiskOpKind::Commit {
                segment,
                offset,
                buffer,
            }),
        };
        if let Some(kind) = kind {
            wait_for(|done| volume.submit(DiskOp { id: 0, kind }, Box::new(|it| done(it.result))))?;
        }
        offset += len;
    }
    Ok(())
}
