//! The directory of a backup. This is a stored format.
//!
//! | file | contents |
//! |---|---|
//! | `FORMAT` | [`FORMAT`] |
//! | `index` | [`Contents`] and the CRC32C of each file below, sealed |
//! | `log-N` | the records of a logical shard, in postcard |
//! | `pack-N-OBJECT` | an object of that shard |

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use crc_fast::crc32_iscsi;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::log::{Part, Record, encode};
use crate::sealed;

const FORMAT: &str = "cluster backup 1\n";

/// Everything but logs and packs.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Contents {
    /// The format in the cluster's settings.
    pub(crate) format: u8,
    /// Of each logical shard.
    pub(crate) epochs: Vec<u64>,
    /// The catalog.
    pub(crate) records: Vec<(String, Vec<u8>)>,
}

/// A backup that is being written, as `DIR.partial`. Dropping it removes that.
#[derive(Debug)]
pub(super) struct Draft {
    dir: PathBuf,
    partial: PathBuf,
    checksums: BTreeMap<String, u32>,
    bytes: u64,
}

impl Draft {
    pub(super) fn create(dir: &Path) -> Result<Draft> {
        if dir.symlink_metadata().is_ok() {
            return Err(Error::Backup(format!(
                "{dir:?} exists; name a new directory"
            )));
        }
        let name = dir
            .file_name()
            .ok_or_else(|| unwritable(dir, "it has no name"))?;
        let mut name = name.to_owned();
        name.push(".partial");
        let partial = dir.with_file_name(name);
        match DirBuilder::new().mode(0o700).create(&partial) {
            Ok(()) => Ok(Draft {
                dir: dir.to_owned(),
                partial,
                checksums: BTreeMap::new(),
                bytes: 0,
            }),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Err(Error::Backup(
                format!("{partial:?} exists; remove it, unless another backup is writing it"),
            )),
            Err(error) => Err(unwritable(dir, error)),
        }
    }

    pub(super) fn write_log(&mut self, shard: u32, records: &[Record]) -> Result<()> {
        self.write(log_name(shard), &encode(records))
    }

    pub(super) fn write_part(&mut self, shard: u32, part: Part, bytes: &[u8]) -> Result<()> {
        self.write(part_name(shard, part), bytes)
    }

    /// Makes the backup durable under its name, and returns its size.
    pub(super) fn finish(mut self, contents: Contents) -> Result<u64> {
        self.write(
            "index".into(),
            &sealed::encode(&(contents, &self.checksums)),
        )?;
        self.write("FORMAT".into(), FORMAT.as_bytes())?;
        let sync = |dir: &Path| OpenOptions::new().read(true).open(dir)?.sync_all();
        sync(&self.partial)
            .and_then(|()| fs::rename(&self.partial, &self.dir))
            .and_then(|()| sync(&self.dir.join("..")))
            .map_err(|it| unwritable(&self.dir, it))?;
        Ok(self.bytes)
    }

    fn write(&mut self, name: String, bytes: &[u8]) -> Result<()> {
        let path = self.partial.join(&name);
        let file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path);
        file.and_then(|mut it| it.write_all(bytes).and_then(|()| it.sync_all()))
            .map_err(|it| unwritable(&path, it))?;
        self.checksums.insert(name, crc32_iscsi(bytes));
        self.bytes += bytes.len() as u64;
        Ok(())
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.partial);
    }
}

/// A complete backup.
#[derive(Debug)]
pub(crate) struct Backup {
    pub(crate) contents: Contents,
    dir: PathBuf,
    checksums: BTreeMap<String, u32>,
}

impl Backup {
    /// Reads and checks every file.
    pub(crate) fn open(dir: &Path) -> Result<Backup> {
        if dir.join("meta.redb").exists() {
            return Err(Error::Backup(format!(
                "{dir:?} is from a single server; use `pelton cluster import`"
            )));
        }
        let read = |name| fs::read(dir.join(name)).map_err(|it| unusable(dir, name, it));
        if read("FORMAT")? != FORMAT.as_bytes() {
            return Err(unusable(
                dir,
                "FORMAT",
                "this release does not know that format",
            ));
        }
        let (contents, checksums) = sealed::decode(&read("index")?)
            .ok_or_else(|| unusable(dir, "index", "wrong checksum"))?;
        let backup = Backup {
            contents,
            dir: dir.to_owned(),
            checksums,
        };
        for shard in 0..backup.shards() {
            for part in backup.log(shard)?.iter().filter_map(Record::part) {
                backup.part(shard, part)?;
            }
        }
        Ok(backup)
    }

    pub(crate) fn shards(&self) -> u32 {
        self.contents.epochs.len() as u32
    }

    pub(crate) fn log(&self, shard: u32) -> Result<Vec<Record>> {
        let name = log_name(shard);
        postcard::from_bytes(&self.read(&name)?).map_err(|it| unusable(&self.dir, &name, it))
    }

    pub(crate) fn part(&self, shard: u32, part: Part) -> Result<Vec<u8>> {
        self.read(&part_name(shard, part))
    }

    fn read(&self, name: &str) -> Result<Vec<u8>> {
        let bytes = fs::read(self.dir.join(name)).map_err(|it| unusable(&self.dir, name, it))?;
        match self.checksums.get(name) == Some(&crc32_iscsi(&bytes)) {
            true => Ok(bytes),
            false => Err(unusable(&self.dir, name, "wrong checksum")),
        }
    }
}

fn log_name(shard: u32) -> String {
    format!("log-{shard}")
}

fn part_name(shard: u32, part: Part) -> String {
    format!("pack-{shard}-{}", part.object())
}

fn unwritable(path: &Path, cause: impl Display) -> Error {
    Error::Backup(format!("cannot write {path:?}: {cause}"))
}

fn unusable(dir: &Path, name: &str, cause: impl Display) -> Error {
    Error::Backup(format!(
        "{dir:?} is not a complete and intact backup of a cluster: {name}: {cause}"
    ))
}
