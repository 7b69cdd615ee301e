//! The directory that a backup writes.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use pelton_sys::{Access, AnchoredPath, Kv, KvWrite, SegmentFile, copy_file, sync_dir, zero_range};

use super::BackupError;
use crate::backend::layout::Records;

/// A directory under a temporary name. It is removed when dropped before it is finished.
pub(super) struct Destination {
    path: PathBuf,
    /// Where the directory is now.
    partial: PathBuf,
    is_finished: bool,
}

impl Destination {
    /// Checks the absolute destination `to` of a backup of `data`, and creates its temporary directory.
    pub(super) fn create(to: &Path, data: &AnchoredPath) -> Result<Destination, BackupError> {
        let unusable = |source| BackupError::Destination {
            path: to.to_owned(),
            source,
        };
        if to.symlink_metadata().is_ok() {
            return Err(BackupError::Exists {
                path: to.to_owned(),
            });
        }
        let (Some(parent), Some(name)) = (to.parent(), to.file_name()) else {
            return Err(unusable(io::ErrorKind::InvalidInput.into()));
        };
        let path = parent.canonicalize().map_err(unusable)?.join(name);
        if is_inside(&path, data)? {
            return Err(BackupError::InsideDataDirectory { path });
        }
        let partial = path.with_added_extension("partial");
        match create_dir(&partial) {
            Ok(()) => Ok(Destination {
                path,
                partial,
                is_finished: false,
            }),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                Err(BackupError::Unfinished { path: partial })
            }
            Err(error) => Err(unusable(error)),
        }
    }

    pub(super) fn create_folder(&self, name: &Path) -> io::Result<()> {
        let path = self.partial.join(name);
        create_dir(&path).map_err(|error| failed("create", &path, &error))
    }

    pub(super) fn link(&self, source: &AnchoredPath, name: &Path) -> io::Result<()> {
        source.hard_link(&self.file(name)?)
    }

    pub(super) fn copy(
        &self,
        source: &AnchoredPath,
        name: &Path,
        is_cancelled: impl Fn() -> bool,
    ) -> io::Result<()> {
        copy_file(source, &self.file(name)?, is_cancelled).map(drop)
    }

    /// Zeroes a file from `offset` to its end.
    pub(super) fn zero_from(&self, name: &Path, offset: u64) -> io::Result<()> {
        let path = self.file(name)?;
        let file = SegmentFile::open(&path, Access::ReadWrite, false)?;
        zero_range(&file, offset, path.status()?.bytes.saturating_sub(offset))
    }

    pub(super) fn write_store(&self, name: &str, records: Records) -> io::Result<()> {
        let writes = records.into_iter().map(|(key, value)| KvWrite {
            key,
            value: Some(value),
        });
        Kv::open(&self.partial.join(name))?.apply(&Vec::from_iter(writes))
    }

    fn file(&self, name: &Path) -> io::Result<AnchoredPath> {
        let path = self.partial.join(name);
        AnchoredPath::of_file(&path).map_err(|error| failed("create", &path, &error))
    }

    /// Makes the directory durable under its final name. Returns that, and the number and total size
    /// of its files.
    pub(super) fn finish(mut self, folders: &[PathBuf]) -> io::Result<(PathBuf, u64, u64)> {
        let (mut files, mut bytes) = (0, 0);
        for folder in folders
            .iter()
            .map(|it| self.partial.join(it))
            .chain([self.partial.clone()])
        {
            sync_dir(&folder)?;
            for entry in fs::read_dir(&folder)? {
                let metadata = entry?.metadata()?;
                if metadata.is_file() {
                    (files, bytes) = (files + 1, bytes + metadata.len());
                }
            }
        }
        // If something has taken the name meanwhile, this replaces at most an empty directory.
        fs::rename(&self.partial, &self.path).map_err(|it| failed("rename to", &self.path, &it))?;
        self.partial.clone_from(&self.path);
        sync_dir(self.path.parent().unwrap_or(Path::new("/")))?;
        self.is_finished = true;
        Ok((self.path.clone(), files, bytes))
    }
}

impl Drop for Destination {
    fn drop(&mut self) {
        if !self.is_finished {
            // An error here would hide the one that failed the backup.
            let _ = fs::remove_dir_all(&self.partial);
        }
    }
}

/// Returns whether the canonical `path` is in the data directory, or in one of its shard folders,
/// which may be links to other disks.
fn is_inside(path: &Path, data: &AnchoredPath) -> io::Result<bool> {
    let mut names = (data.list()).map_err(|error| failed("list", &data.shown(), &error))?;
    names.retain(|name| name.as_encoded_bytes().starts_with(b"shard-"));
    let own = names.iter().map(|name| data.join(name).status());
    let own = Vec::from_iter(own.chain([data.status()]).flatten().map(|it| it.inode));
    let mut above = (path.ancestors()).flat_map(|dir| AnchoredPath::open(dir)?.status());
    Ok(above.any(|dir| own.contains(&dir.inode)))
}

/// Creates a directory that only its owner can access. Fails if it exists.
fn create_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(path)
}

pub(super) fn failed(action: &str, path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(
        error.kind(),
        format!("{action} {}: {error}", path.display()),
    )
}
