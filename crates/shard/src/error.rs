//! Errors from opening an engine.

use std::io;
use std::path::PathBuf;

use pelton_broker::RestoreError;
use pelton_broker::storage::RecoverError;
use pelton_sys::{DiskPlanError, LockError};

/// An error from opening an engine. Repairs already made persist, and opening can be retried.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The options are invalid.
    #[error("bad options: {0}")]
    Options(String),
    /// The CPU list is invalid or has too few free CPUs.
    #[error("cannot pin: {0}")]
    Cpus(String),
    /// The directory cannot be created or read.
    #[error("open directory {}: {source}: check the path and its permissions", path.display())]
    Directory {
        /// The directory or the file in it.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The directory is locked by another engine, or locking failed.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// The directory contains a file that does not belong to the engine.
    #[error(
        "{} is not a file of this engine: is this the right directory? The engine needs a dedicated one",
        path.display()
    )]
    Foreign {
        /// The foreign file.
        path: PathBuf,
    },
    /// The directory has more shards, and their topics cannot be moved under a manual clock.
    #[error(
        "the directory holds {found} shards: open it with shards({found}) or more, not {asked}"
    )]
    TooFewShards {
        /// Shards in the directory.
        found: usize,
        /// Shards requested.
        asked: usize,
    },
    /// The topics of the surplus shards could not be moved. Each is on its old or its new shard.
    #[error(
        "reducing the directory from {found} shards to {asked} failed: {why}; open it with {found} \
         shards, or remove the cause (`pelton log verify` finds damage) and try again"
    )]
    Shrink {
        /// Shards in the directory.
        found: usize,
        /// Shards requested.
        asked: usize,
        /// The cause.
        why: String,
    },
    /// A repair is replacing files of the directory, or was interrupted at that.
    #[error("a repair of {} has not finished: run `pelton log repair` on it again", dir.display())]
    RepairUnfinished {
        /// The data directory.
        dir: PathBuf,
    },
    /// The requested disk driver is unavailable.
    #[error(transparent)]
    Driver(#[from] DiskPlanError),
    /// The metadata cannot be opened or read; the text names the file.
    #[error(
        "{0}; make sure that the disk is healthy and has space, and that the directory is writable"
    )]
    Metadata(io::Error),
    /// Segments exist but the metadata is missing.
    #[error(
        "{} is missing or empty, but the directory contains segments: restore it \
         from a backup, or run `pelton log repair`",
        path.display()
    )]
    NoMetadata {
        /// The expected path of the metadata.
        path: PathBuf,
    },
    /// The metadata file is corrupt or in a foreign format. It was not modified.
    #[error(
        "{0}: restore the whole directory from a backup, because segments and metadata must match, \
         or run `pelton log repair`"
    )]
    MetadataDamaged(io::Error),
    /// A metadata record is invalid.
    #[error(transparent)]
    Record(#[from] RestoreError),
    /// The log of a shard cannot be recovered.
    #[error("recover {}: {source}", dir.display())]
    Recover {
        /// The shard's folder.
        dir: PathBuf,
        /// The underlying error.
        source: RecoverError,
    },
    /// Recovery failed to repair a file.
    #[error("repair: {source}; make sure that the disk is healthy, has space and is writable")]
    Repair {
        /// The file.
        path: PathBuf,
        /// The underlying error, including the failed operation.
        source: io::Error,
    },
    /// The I/O pool's threads cannot be spawned.
    #[error("start the I/O pool: {0}; `pelton check` lists missing requirements")]
    Pool(io::Error),
    /// A shard failed to create its thread, io_uring or poller.
    #[error("start shard {shard}: {source}; `pelton check` lists missing requirements")]
    Start {
        /// The shard.
        shard: u32,
        /// The underlying error.
        source: io::Error,
    },
    /// A later release has opened the directory.
    #[error(
        "{} says that the directory has format {found}, and this version reads formats up to \
         {newest}: open it with the version that wrote it",
        path.display()
    )]
    NewerFormat {
        /// The file that states the format.
        path: PathBuf,
        /// The format of the directory.
        found: u32,
        /// The newest format that this version reads.
        newest: u32,
    },
    /// The folder of a shard that owns durable topics is missing.
    #[error(
        "{} is missing, but the metadata lists topics in it: restore it from a backup, or discard \
         their entries with `pelton log repair` or Builder::accept_loss",
        dir.display()
    )]
    NoShard {
        /// The expected path of the folder.
        dir: PathBuf,
    },
    /// The metadata is older than a subscription in the log.
    #[error(
        "meta.redb is older than the log, and lacks subscription {subscription:?} of {topic:?}: rebuild it \
         with `pelton log repair`, or discard that backlog with Builder::accept_loss"
    )]
    OldMetadata {
        /// The topic.
        topic: String,
        /// The first subscription that is missing.
        subscription: String,
    },
    /// A shard cannot create and map its tail file.
    #[error("map {}: {source}; use another directory, or open it without mapped_tail", path.display())]
    MapTail {
        /// The tail file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// A shard cannot lock its tail file in memory.
    #[error("lock {}: {source}", path.display())]
    LockMemory {
        /// The tail file.
        path: PathBuf,
        /// The underlying error, which names the limit.
        source: io::Error,
    },
    /// The entries that a crash has left in a tail file or in spools cannot be moved to the log. They are kept.
    #[error(
        "replay {}: {source}; keep the shard's tail file and spools, which hold receipted entries, and make \
         sure that the disk is healthy",
        path.display()
    )]
    ReplayTail {
        /// The file that cannot be read or removed, or else the shard's folder.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The control socket cannot be opened.
    #[error("open the control socket {}: {source}", path.display())]
    Control {
        /// The socket.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

impl OpenError {
    /// Classifies an error from [`pelton_sys::Kv::open`].
    pub(crate) fn metadata(error: io::Error) -> OpenError {
        match error.kind() {
            io::ErrorKind::InvalidData => OpenError::MetadataDamaged(error),
            _ => OpenError::Metadata(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use pelton_broker::storage::{DiskError, SegmentId};

    use super::*;

    #[test]
    fn messages_name_the_operation_cause_and_remedy() {
        let why = || io::Error::new(io::ErrorKind::PermissionDenied, "no");
        let recover = |source| OpenError::Recover {
            dir: PathBuf::from("/d/shard-0"),
            source,
        };
        let segment = SegmentId(3);
        let cases = [
            (
                OpenError::Metadata(io::Error::other("open metadata /d/meta.redb: no")),
                "open metadata /d/meta.redb: no; make sure that the disk is healthy and has space, and \
                 that the directory is writable",
            ),
            (
                OpenError::Repair {
                    path: PathBuf::from("/d/shard-0/seg-3"),
                    source: io::Error::other("sync /d/shard-0/seg-3: no"),
                },
                "repair: sync /d/shard-0/seg-3: no; make sure that the disk is healthy, has space and is \
                 writable",
            ),
            (
                OpenError::Pool(why()),
                "start the I/O pool: no; `pelton check` lists missing requirements",
            ),
            (
                OpenError::Start {
                    shard: 1,
                    source: why(),
                },
                "start shard 1: no; `pelton check` lists missing requirements",
            ),
            (
                OpenError::Lock(LockError::Io {
                    path: PathBuf::from("/d/LOCK"),
                    source: why(),
                }),
                "lock /d/LOCK: no; check the permissions of the directory and its file system",
            ),
            (
                recover(RecoverError::Missing {
                    segments: vec![segment, SegmentId(31)],
                }),
                "recover /d/shard-0: files with live entries are missing: \
                 seg-0000000000000003.log, seg-000000000000001f.log; restore them, or discard their \
                 entries with `pelton log repair` or Builder::accept_loss",
            ),
            (
                recover(RecoverError::Damaged {
                    segment,
                    offset: 4_096,
                    ledgers: vec![7],
                    why: "a checksum is wrong".to_owned(),
                }),
                "recover /d/shard-0: seg-0000000000000003.log is damaged at byte 4096: a checksum is \
                 wrong (ledgers [7]); restore the directory from a backup, or run `pelton log repair`",
            ),
            (
                recover(RecoverError::Read {
                    segment,
                    offset: 0,
                    error: DiskError {
                        errno: 5,
                        text: "no".to_owned(),
                    },
                }),
                "recover /d/shard-0: seg-0000000000000003.log could not be read at byte 0: no; make \
                 sure that the disk is healthy, and if a write to it has failed, unmount the file system \
                 and mount it again",
            ),
        ];
        for (error, text) in cases {
            assert_eq!(error.to_string(), text);
        }
    }
}
