//! The files of a data directory: the lock, the format, the metadata, and a folder of segments and
//! packs per shard.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use pelton_broker::storage::{SegmentId, SegmentInfo};
use pelton_sys::{
    DirLock, LOCK_FILE, create_private_dir, disable_copy_on_write, private_file, sync_dir,
};

use crate::SHARDS_MAX;
use crate::error::OpenError;

pub(crate) const META_FILE: &str = "meta.redb";

/// Holds [`FORMAT`] in decimal. Releases before format 4 refuse a directory with this file, as they
/// do for any that they do not know.
pub(crate) const FORMAT_FILE: &str = "FORMAT";
/// The newest format of anything in the directory.
const FORMAT: u32 = 4;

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

/// Returns the folder of a shard's segments.
pub(crate) fn shard_dir(dir: &Path, shard: u32) -> PathBuf {
    dir.join(format!("shard-{shard}"))
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> OpenError {
    let path = path.to_owned();
    move |source| OpenError::Directory { path, source }
}

/// Locks and validates a data directory, creating it if needed.
pub(crate) fn lock_dir(dir: &Path, shards: usize) -> Result<DirLock, OpenError> {
    if !dir.exists() {
        create_private_dir(dir).map_err(failed(dir))?;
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
    disable_copy_on_write(dir);
    mark_format(dir)?;
    sync_dir(dir).map_err(failed(dir))?;
    Ok(lock)
}

/// Creates the shard folders that a directory lacks, and syncs it.
pub(crate) fn create_shard_dirs(dir: &Path, shards: usize) -> Result<(), OpenError> {
    for index in 0..shards {
        let shard = shard_dir(dir, index as u32);
        if !shard.exists() {
            create_private_dir(&shard).map_err(failed(&shard))?;
        }
        disable_copy_on_write(&shard);
    }
    sync_dir(dir).map_err(failed(dir))
}

/// Returns the format that a directory is marked with, unless the mark is missing or damaged.
fn read_format(dir: &Path) -> Option<u32> {
    fs::read_to_string(dir.join(FORMAT_FILE))
        .ok()?
        .trim()
        .parse()
        .ok()
}

/// Marks a directory with the current format. The caller must sync it before it writes anything else.
///
/// The name alone keeps older releases out, and every segment states its own format. So a crash or a
/// full disk may leave the file empty until the next open.
fn mark_format(dir: &Path) -> Result<(), OpenError> {
    if read_format(dir) == Some(FORMAT) {
        return Ok(());
    }
    let (path, mut options) = (dir.join(FORMAT_FILE), private_file());
    let file = options.write(true).create(true).truncate(true).open(&path);
    let mut file = file.map_err(|source| OpenError::Directory { path, source })?;
    let _ = writeln!(file, "{FORMAT}").and_then(|()| file.sync_all());
    Ok(())
}

/// Returns the number of shards in a directory. Fails if it has a newer format or a foreign file.
pub(crate) fn count_shards(dir: &Path) -> Result<usize, OpenError> {
    if let Some(found) = read_format(dir).filter(|found| *found > FORMAT) {
        let (path, newest) = (dir.join(FORMAT_FILE), FORMAT);
        return Err(OpenError::NewerFormat {
            path,
            found,
            newest,
        });
    }
    let failed = |source| OpenError::Directory {
        path: dir.to_owned(),
        source,
    };
    let mut shards = 0;
    for entry in fs::read_dir(dir).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let known = [META_FILE, SERVER_FILE, LOCK_FILE, FORMAT_FILE];
        if known.contains(&&*name) || is_ignored(&name) || name.starts_with(DAMAGED_PREFIX) {
            continue;
        }
        if name == REPAIRING_DIR {
            let dir = dir.to_owned();
            return Err(OpenError::RepairUnfinished { dir });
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

/// Lists a shard's segments and then its packs, in order. Fails if its folder contains a foreign file.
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
        let Some(id) = SegmentId::parse(&name) else {
            return Err(OpenError::Foreign { path: entry.path() });
        };
        let bytes = entry.metadata().map_err(failed)?.len();
        segments.push(SegmentInfo { id, bytes });
    }
    segments.sort_by_key(|segment| segment.id);
    Ok(segments)
}

#[cfg(test)]
mod tests {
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
        for earlier in [None, Some(""), Some("\0\0"), Some("3\n")] {
            earlier.inspect(|text| fs::write(&mark, text).unwrap());
            drop(lock_dir(dir.path(), 1).unwrap());
            assert_eq!(fs::read_to_string(&mark).unwrap(), "4\n");
        }
        fs::write(&mark, "5\n").unwrap();
        fs::write(dir.path().join("new-in-format-5"), []).unwrap();
        let error = lock_dir(dir.path(), 1).unwrap_err().to_string();
        assert!(error.contains("format 5"), "{error}");
        assert_eq!(fs::read_to_string(&mark).unwrap(), "5\n");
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
