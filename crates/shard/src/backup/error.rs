//! The errors of a backup.

use std::io;
use std::path::PathBuf;

/// A backup failed. The engine is not affected, and nothing is left at the destination.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The engine is in memory or simulated.
    #[error("the engine has no data directory to back up")]
    NoDirectory,
    /// The destination exists.
    #[error("{} exists: a backup needs a new directory, so choose another name", path.display())]
    Exists {
        /// The destination.
        path: PathBuf,
    },
    /// The temporary directory exists.
    #[error("{} exists: it is an unfinished backup, so remove it unless that is still running", path.display())]
    Unfinished {
        /// The destination, with `.partial` appended.
        path: PathBuf,
    },
    /// The destination is inside the data directory.
    #[error("{} is inside the data directory: choose a destination outside it", path.display())]
    InsideDataDirectory {
        /// The destination.
        path: PathBuf,
    },
    /// The destination cannot be created.
    #[error("cannot create {}: {source}; its parent must be a writable directory", path.display())]
    Destination {
        /// The destination.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// Another backup of this engine is running.
    #[error("another backup is running: wait for it to finish")]
    Busy,
    /// A shard did not finish its writes in time.
    #[error(
        "shard {shard} did not pause for the backup: check its health and its disk, and try again"
    )]
    Stalled {
        /// The shard.
        shard: u32,
    },
    /// Reading or writing a file failed.
    #[error("the backup failed: {0}; check the space at the destination and both disks")]
    Io(#[from] io::Error),
    /// The engine stopped before the backup was complete.
    #[error("the backup was cancelled, because the engine is stopping or closed")]
    EngineClosed,
    /// Waiting would deadlock, because this thread runs a shard.
    #[error(
        "waiting for a backup would deadlock, because this thread runs a shard: use begin_backup"
    )]
    WouldBlock,
    /// This process was forked after the engine was opened.
    #[error(
        "the backup failed: this process was forked after the engine was opened; back up in the parent"
    )]
    Forked,
}
