//! The directory that a backup writes.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use pelton_sys::{Access, Kv, KvWrite, SegmentFile, copy_file, sync_dir, zero_range};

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
    pub(super) fn create(to: &Path, data: &Path) -> Result<Destination, BackupError> {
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
        // A shard's folder may be a link to another disk.
        let data = data
            .canonicalize()
            .map_err(|error| failed("find", data, &error))?;
        let entries = fs::read_dir(&data).map_err(|error| failed("list", &data, &error))?;
        let mut inside = entries
            .flatten()
            .filter(|it| it.file_name().as_encoded_bytes().starts_with(b"shard-"))
            .flat_map(|it| it.path().canonicalize());
        if path.starts_with(&data) || inside.any(|folder| path.starts_with(folder)) {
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

    pub(super) fn link(&self, source: &Path, name: &Path) -> io::Result<()> {
        fs::hard_link(source, self.partial.join(name))
    }

    pub(super) fn copy(
        &self,
        source: &Path,
        name: &Path,
        is_cancelled: impl Fn() -> bool,
    ) -> io::Result<()> {
        copy_file(source, &self.partial.join(name), is_cancelled).map(drop)
    }

    /// Zeroes a file from `offset` to its end.
    pub(super) fn zero_from(&self, name: &Path, offset: u64) -> io::Result<()> {
        let path = self.partial.join(name);
        let file = SegmentFile::open(&path, Access::ReadWrite, false)?;
        zero_range(&file, offset, path.metadata()?.len().saturating_sub(offset))
    }

    pub(super) fn write_store(&self, name: &str, records: Records) -> io::Result<()> {
        let writes = records.into_iter().map(|(key, value)| KvWrite {
            key,
            value: Some(value),
        });
        Kv::open(&self.partial.join(name))?.apply(&Vec::from_iter(writes))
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
