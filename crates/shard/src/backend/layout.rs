//! The files of a data directory: the lock, the metadata, and a folder of segments per shard.

use std::fs;
use std::path::{Path, PathBuf};

use pelton_broker::storage::{SegmentId, SegmentInfo};
use pelton_sys::{DirLock, LOCK_FILE, create_private_dir, sync_dir};

use crate::SHARDS_MAX;
use crate::error::OpenError;

pub(crate) const META_FILE: &str = "meta.redb";

/// The server's own store in the data directory, e.g. for schemas. The engine ignores it.
pub const SERVER_FILE: &str = "server.redb";

/// Keys and values of the metadata.
pub(crate) type Records = Vec<(String, Vec<u8>)>;

/// Returns the folder of a shard's segments.
pub(crate) fn shard_dir(dir: &Path, shard: u32) -> PathBuf {
    dir.join(format!("shard-{shard}"))
}

/// Locks and validates a data directory, creating it and its shard folders if needed.
pub(crate) fn lock_dir(dir: &Path, shards: usize) -> Result<DirLock, OpenError> {
    let failed = |path: &Path| {
        let path = path.to_owned();
        move |source| OpenError::Directory { path, source }
    };
    if !dir.exists() {
        create_private_dir(dir).map_err(failed(dir))?;
        let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
        sync_dir(parent.unwrap_or(Path::new("."))).map_err(failed(dir))?;
    }
    // Check for foreign files first, so that a wrong directory does not even get a lock file.
    let found = count_shards(dir)?;
    let lock = DirLock::take(dir)?;
    if found > shards {
        return Err(OpenError::TooFewShards {
            found,
            asked: shards,
        });
    }
    for index in 0..shards {
        let shard = shard_dir(dir, index as u32);
        if !shard.exists() {
            create_private_dir(&shard).map_err(failed(&shard))?;
        }
    }
    sync_dir(dir).map_err(failed(dir))?;
    Ok(lock)
}

/// Returns the number of shards in a directory. Fails if it contains a foreign file.
pub(crate) fn count_shards(dir: &Path) -> Result<usize, OpenError> {
    let failed = |source| OpenError::Directory {
        path: dir.to_owned(),
        source,
    };
    let mut shards = 0;
    for entry in fs::read_dir(dir).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let known = [META_FILE, SERVER_FILE, LOCK_FILE];
        if known.contains(&&*name) || is_ignored(&name) {
            continue;
        }
        match name
            .strip_prefix("shard-")
            .and_then(|index| index.parse::<usize>().ok())
        {
            Some(index) if index < SHARDS_MAX => shards = shards.max(index + 1),
            _ => return Err(OpenError::Foreign { path: entry.path() }),
        }
    }
    Ok(shards)
}

fn is_ignored(name: &str) -> bool {
    name.starts_with('.') || name == "lost+found"
}

/// Returns true if there are segments but no metadata. A crash cannot cause this, because the
/// metadata is synced before the first segment is created.
pub(crate) fn lacks_metadata(dir: &Path, shards: usize) -> bool {
    let has_metadata = dir
        .join(META_FILE)
        .metadata()
        .is_ok_and(|file| file.len() > 0);
    let has_segments = |shard: usize| {
        let segments = list_segments(&shard_dir(dir, shard as u32));
        segments.is_ok_and(|segments| !segments.is_empty())
    };
    !has_metadata && (0..shards).any(has_segments)
}

/// Lists a shard's segments in order. Fails if its folder contains a foreign file.
pub(crate) fn list_segments(dir: &Path) -> Result<Vec<SegmentInfo>, OpenError> {
    let failed = |source| OpenError::Directory {
        path: dir.to_owned(),
        source,
    };
    let mut segments = Vec::new();
    for entry in fs::read_dir(dir).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if is_ignored(&name) {
            continue;
        }
        let Some(id) = parse_segment_name(&name) else {
            return Err(OpenError::Foreign { path: entry.path() });
        };
        let bytes = entry.metadata().map_err(failed)?.len();
        segments.push(SegmentInfo { id, bytes });
    }
    segments.sort_by_key(|segment| segment.id);
    Ok(segments)
}

/// Accepts only the canonical form of a segment's file name.
fn parse_segment_name(name: &str) -> Option<SegmentId> {
    let digits = name.strip_prefix("seg-")?.strip_suffix(".log")?;
    let id = SegmentId(u64::from_str_radix(digits, 16).ok()?);
    (id.to_string() == name).then_some(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_segment_names_parse() {
        assert_eq!(
            parse_segment_name("seg-000000000000001f.log"),
            Some(SegmentId(31))
        );
        for name in [
            "seg-1f.log",
            "seg-000000000000001F.log",
            "seg-.log",
            "notes.txt",
            "seg-0000",
        ] {
            assert_eq!(parse_segment_name(name), None, "{name}");
        }
    }

    #[test]
    fn foreign_file_among_segments_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("seg-0000000000000002.log"), [0; 8]).unwrap();
        fs::write(dir.path().join(".hidden"), []).unwrap();
        let found = list_segments(dir.path()).unwrap();
        assert_eq!(
            found,
            [SegmentInfo {
                id: SegmentId(2),
                bytes: 8
            }]
        );
        fs::write(dir.path().join("notes.txt"), []).unwrap();
        let error = list_segments(dir.path()).unwrap_err().to_string();
        assert!(
            error.contains("notes.txt") && error.contains("the right directory"),
            "{error}"
        );
    }
}
