//! The files of a data directory: the lock, the format, the metadata, and a folder of segments and
//! packs per shard.
//!
//! A new store is built as `.meta.redb.new` or `.server.redb.new`, and renamed when it is complete.
//! Version 0.5.0 built it in place, where a crash could leave a file without redb's magic number
//! and with only zeros after the header. Such a file is created again if the directory shows that
//! it was never used: for `meta.redb` there is no shard folder, and for `server.redb` the metadata
//! does not record one.

use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

use pelton_broker::storage::{Durability, SegmentId, SegmentInfo};
use pelton_ordered::CompactSort;
use pelton_sys::{AnchoredPath, DirLock, LOCK_FILE, create_private_dir, disable_copy_on_write};

use crate::SHARDS_MAX;
use crate::error::OpenError;

pub(crate) const META_FILE: &str = "meta.redb";

/// Holds [`FORMAT`] in decimal. Releases before format 4 refuse a directory with this file, as they
/// do for any that they do not know.
pub(crate) const FORMAT_FILE: &str = "FORMAT";
/// The newest format of anything in the directory. Format 5 adds the [`TAIL_FILE`], 6 adds log format 5,
/// and 7 adds log format 6 and the [spools](spool_name).
const FORMAT: u32 = 7;

/// The file in a shard's folder that holds the mapped tails of its `Written` topics.
pub(crate) const TAIL_FILE: &str = "tail";

const SPOOL_PREFIXES: [&str; 2] = ["spool-written-", "spool-synced-"];

/// The server's own store in the data directory, e.g. for schemas. The engine ignores it.
pub const SERVER_FILE: &str = "server.redb";
/// The key in the metadata that says that the directory has had a [`SERVER_FILE`].
pub const SERVER_MARK: &str = "server-store";

/// The folder of a repair that is replacing files. No engine opens the directory while it exists.
pub(crate) const REPAIRING_DIR: &str = "REPAIRING";
/// Followed by a number, names a folder with the files that a repair has replaced.
pub(crate) const DAMAGED_PREFIX: &str = "damaged-";

/// Keys and values of the metadata.
pub(crate) type Records = Vec<(String, Vec<u8>)>;

/// Returns the name of a shard's folder.
pub(crate) fn shard_name(shard: u32) -> String {
    format!("shard-{shard}")
}

/// Returns the name of a spool in a shard's folder.
pub(crate) fn spool_name(durability: Durability, index: usize) -> String {
    let prefix = SPOOL_PREFIXES[usize::from(durability == Durability::Synced)];
    format!("{prefix}{index}")
}

/// Returns whether a file in a shard's folder is its tail file or a spool.
pub(crate) fn is_leftover(name: &str) -> bool {
    let mut indexes = SPOOL_PREFIXES.iter().filter_map(|it| name.strip_prefix(it));
    name == TAIL_FILE || indexes.any(|it| it.parse::<u8>().is_ok())
}

/// Returns the folder of a shard's segments.
pub(crate) fn shard_dir(dir: &AnchoredPath, shard: u32) -> AnchoredPath {
    dir.join(shard_name(shard))
}

pub(crate) fn failed(path: &AnchoredPath) -> impl Fn(io::Error) -> OpenError {
    move |source| OpenError::Directory {
        path: path.shown(),
        source,
    }
}

/// Opens an existing data directory. This is the only use of its path.
pub(crate) fn open_dir(path: &Path) -> Result<AnchoredPath, OpenError> {
    AnchoredPath::open(path).map_err(|source| OpenError::Directory {
        path: path.to_owned(),
        source,
    })
}

/// Opens, locks and validates a data directory, creating it if needed.
pub(crate) fn lock_dir(path: &Path, shards: usize) -> Result<(AnchoredPath, DirLock), OpenError> {
    if !path.exists() {
        create_private_dir(path).map_err(|source| OpenError::Directory {
            path: path.to_owned(),
            source,
        })?;
    }
    let dir = &open_dir(path)?;
    // Check for foreign files first, so that a wrong directory does not even get a lock file.
    let found = count_shards(dir)?;
    let lock = DirLock::take(dir)?;
    if found > shards {
        return Err(OpenError::TooFewShards {
            found,
            asked: shards,
        });
    }
    disable_copy_on_write(dir);
    mark_format(dir)?;
    Ok((dir.clone(), lock))
}

/// Creates the shard folders that a directory lacks, and syncs it. Returns each folder as an anchor
/// of its own, so that a shard never uses a folder that has replaced it.
pub(crate) fn create_shard_dirs(
    dir: &AnchoredPath,
    shards: usize,
) -> Result<Arc<[AnchoredPath]>, OpenError> {
    let mut folders = Vec::new();
    for index in 0..shards {
        let shard = shard_dir(dir, index as u32);
        if !shard.exists() {
            shard.create_dir().map_err(failed(&shard))?;
        }
        disable_copy_on_write(&shard);
        folders.push(shard.anchor().map_err(failed(&shard))?);
    }
    dir.sync_dir().map_err(failed(dir))?;
    Ok(folders.into())
}

/// Returns the format that a directory is marked with, unless the mark is missing or damaged.
fn read_format(dir: &AnchoredPath) -> Option<u32> {
    let bytes = dir.join(FORMAT_FILE).read().ok()?;
    str::from_utf8(&bytes).ok()?.trim().parse().ok()
}

/// Marks a directory with the current format and syncs it. This must precede any record of that format.
///
/// An earlier mark is overwritten in place, which needs no space and cannot leave it empty. A crash or a
/// full disk may leave a new one empty until the next open.
pub(crate) fn mark_format(dir: &AnchoredPath) -> Result<(), OpenError> {
    write_format(dir)?;
    dir.sync_dir().map_err(failed(dir))
}

fn write_format(dir: &AnchoredPath) -> Result<(), OpenError> {
    let earlier = read_format(dir);
    if earlier == Some(FORMAT) {
        return Ok(());
    }
    let path = dir.join(FORMAT_FILE);
    let (mut file, text) = (
        path.open_or_create().map_err(failed(&path))?,
        format!("{FORMAT}\n"),
    );
    let written = (file.write_all(text.as_bytes()))
        .and_then(|()| file.set_len(text.len() as u64))
        .and_then(|()| file.sync_all());
    match earlier {
        // The earlier release would take the records of this one for damage.
        Some(_) => written.map_err(failed(&path)),
        None => Ok(()),
    }
}

/// Returns the number of shards in a directory. Fails if it has a newer format or a foreign file.
pub(crate) fn count_shards(dir: &AnchoredPath) -> Result<usize, OpenError> {
    if let Some(found) = read_format(dir).filter(|found| *found > FORMAT) {
        let (path, newest) = (dir.join(FORMAT_FILE).shown(), FORMAT);
        return Err(OpenError::NewerFormat {
            path,
            found,
            newest,
        });
    }
    let mut shards = 0;
    for name in dir.list().map_err(failed(dir))? {
        let entry = dir.join(&name);
        let name = name.to_string_lossy();
        let known = [META_FILE, SERVER_FILE, LOCK_FILE, FORMAT_FILE];
        if known.contains(&&*name) || is_ignored(&name) || name.starts_with(DAMAGED_PREFIX) {
            continue;
        }
        if name == REPAIRING_DIR {
            let dir = dir.shown();
            return Err(OpenError::RepairUnfinished { dir });
        }
        match name
            .strip_prefix("shard-")
            .and_then(|index| index.parse::<usize>().ok())
        {
            Some(index) if index < SHARDS_MAX => shards = shards.max(index + 1),
            _ => {
                return Err(OpenError::Foreign {
                    path: entry.shown(),
                });
            }
        }
    }
    Ok(shards)
}

fn is_ignored(name: &str) -> bool {
    name.starts_with('.') || name == "lost+found"
}

/// Returns true if there are segments but no metadata. A crash cannot cause this, because the
/// metadata is synced before the first segment is created.
pub(crate) fn lacks_metadata(dir: &AnchoredPath, shards: usize) -> bool {
    let has_metadata = dir
        .join(META_FILE)
        .status()
        .is_ok_and(|file| file.bytes > 0);
    let has_segments = |shard: usize| {
        let segments = list_segments(&shard_dir(dir, shard as u32));
        segments.is_ok_and(|segments| !segments.is_empty())
    };
    !has_metadata && (0..shards).any(has_segments)
}

/// Lists a shard's segments and then its packs, in order. Fails if its folder contains a foreign file.
pub(crate) fn list_segments(dir: &AnchoredPath) -> Result<Vec<SegmentInfo>, OpenError> {
    let mut segments = Vec::new();
    for name in dir.list().map_err(failed(dir))? {
        let entry = dir.join(&name);
        let name = name.to_string_lossy();
        if is_ignored(&name) || is_leftover(&name) {
            continue;
        }
        let Some(id) = SegmentId::parse(&name) else {
            return Err(OpenError::Foreign {
                path: entry.shown(),
            });
        };
        let bytes = entry.status().map_err(failed(&entry))?.bytes;
        segments.push(SegmentInfo { id, bytes });
    }
    segments.compact_sort_by_key(|segment| segment.id);
    Ok(segments)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_canonical_segment_names_parse() {
        assert_eq!(
            SegmentId::parse("seg-000000000000001f.log"),
            Some(SegmentId(31))
        );
        assert_eq!(
            SegmentId::parse("pack-000000000000001f.pack"),
            Some(SegmentId::pack(31))
        );
        for name in [
            "pack-000000000000001f.log",
            "seg-000000000000001f.pack",
            "seg-1f.log",
            "seg-000000000000001F.log",
            "seg-.log",
            "notes.txt",
            "seg-0000",
        ] {
            assert_eq!(SegmentId::parse(name), None, "{name}");
        }
    }

    #[test]
    fn format_is_marked_and_a_newer_one_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let mark = dir.path().join(FORMAT_FILE);
        for earlier in [
            None,
            Some(""),
            Some("\0\0"),
            Some("3\n"),
            Some("6\n"),
            Some("damaged"),
        ] {
            earlier.inspect(|text| fs::write(&mark, text).unwrap());
            drop(lock_dir(dir.path(), 1).unwrap());
            assert_eq!(fs::read_to_string(&mark).unwrap(), "7\n");
        }
        fs::write(&mark, "8\n").unwrap();
        fs::write(dir.path().join("new-in-format-8"), []).unwrap();
        let error = lock_dir(dir.path(), 1).unwrap_err().to_string();
        assert!(error.contains("format 8"), "{error}");
        assert_eq!(fs::read_to_string(&mark).unwrap(), "8\n");
    }

    #[test]
    fn foreign_file_among_segments_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("seg-0000000000000002.log"), [0; 8]).unwrap();
        fs::write(dir.path().join(".hidden"), []).unwrap();
        let found = list_segments(&open_dir(dir.path()).unwrap()).unwrap();
        assert_eq!(
            found,
            [SegmentInfo {
                id: SegmentId(2),
                bytes: 8
            }]
        );
        fs::write(dir.path().join("notes.txt"), []).unwrap();
        let error = list_segments(&open_dir(dir.path()).unwrap())
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("notes.txt") && error.contains("the right directory"),
            "{error}"
        );
    }
}
