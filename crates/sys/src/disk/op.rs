//! Disk operations and their completions.

use std::io;

use pelton_rings::PageBuf;

use crate::fs::anchored::AnchoredPath;
use crate::fs::kv::{Kv, KvWrite};

/// A caller-assigned file id. An id must not be reused for another file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FileId(pub u64);

/// A disk operation. Each submitted operation yields exactly one [`Completion`].
#[derive(Debug)]
pub enum Op {
    /// Reads `len` bytes at `offset` into the front of `memory`. A short read is continued, EINTR
    /// and EAGAIN are retried: the completion has all `len` bytes, or an error.
    Read {
        /// The file to read.
        file: FileId,
        /// The byte offset in the file.
        offset: u64,
        /// The number of bytes, at most the length of `memory`.
        len: u32,
        /// The destination. Returned in the completion, even on error.
        memory: PageBuf,
        /// Whether to use O_DIRECT if the file and alignment allow it.
        direct: bool,
    },
    /// Durably writes `memory` at `offset` with RWF_DSYNC, using O_DIRECT if the file and alignment
    /// allow it. Does not sync other writes. Retries EINTR and EAGAIN, and resumes a short write
    /// once.
    Commit {
        /// The file to write.
        file: FileId,
        /// The byte offset in the file.
        offset: u64,
        /// The data. Returned in the completion, even on error.
        memory: PageBuf,
        /// The executor of the write.
        route: CommitRoute,
    },
    /// Calls `fdatasync` on the commit thread. Never retried, because a second call may succeed
    /// after data was lost.
    Sync {
        /// The file to sync.
        file: FileId,
    },
    /// A task that runs on the I/O pool with either driver. Boxed because it is large and rare.
    Task(Box<FileTask>),
}

/// The executor of an [`Op::Commit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitRoute {
    /// io_uring, if the disk has a ring, and otherwise the thread.
    Ring,
    /// A blocking write on the disk's commit thread.
    Thread,
}

/// Blocking file work for the I/O pool. Parent directories must exist.
#[derive(Debug)]
pub enum FileTask {
    /// Creates and fills a file, writes its header, then syncs the file and the directory. Removes
    /// the file on failure. The completion returns `header`.
    Create {
        /// The new file, which must not exist.
        path: AnchoredPath,
        /// The length in bytes.
        bytes: u64,
        /// Written at offset 0 after the fill, so that an unfinished file has no valid header.
        header: PageBuf,
        /// How to allocate the space.
        fill: Fill,
    },
    /// Renames the file, syncs the directory, then writes and syncs a new header at 0. A failure
    /// after the rename removes the file. Returns `header`.
    Recycle {
        /// The current path.
        from_path: AnchoredPath,
        /// The new path, which must not exist.
        to_path: AnchoredPath,
        /// The new header.
        header: PageBuf,
        /// Whether to remove the file and fail instead, if the [`Ballasts`](crate::Ballasts) need
        /// its space. That is always done if a new file would reserve space and this one does not.
        is_optional: bool,
    },
    /// Zeroes and syncs a range. Uses a separate descriptor: writeback errors are reported once per
    /// descriptor, and this task must not consume one meant for [`Op::Sync`].
    Prewrite {
        /// The file to write.
        path: AnchoredPath,
        /// The byte offset of the range.
        offset: u64,
        /// The length of the range.
        bytes: u64,
    },
    /// Writes and syncs `memory` at the end of a file, in small steps that do not delay commits.
    /// Uses the [`Ballasts`](crate::Ballasts) on a full disk. Returns `memory`.
    Append {
        /// The file to write.
        path: AnchoredPath,
        /// Its length so far. With 0, the file is created and the directory is synced.
        offset: u64,
        /// The data.
        memory: PageBuf,
    },
    /// Writes to the page cache like [`Disk::write_at`](crate::Disk::write_at), for a write that may block.
    /// Returns `memory`.
    Write {
        /// The file to write.
        file: FileId,
        /// The byte offset.
        offset: u64,
        /// The data.
        memory: PageBuf,
    },
    /// Creates hard links, or copies where that is impossible, and syncs their directory. Removes
    /// them on failure. Returns the number of copies.
    Link {
        /// Existing files that never change, and their new paths in one directory.
        paths: Vec<(AnchoredPath, AnchoredPath)>,
    },
    /// Removes a file if it exists and syncs the directory.
    Unlink {
        /// The file to remove.
        path: AnchoredPath,
    },
    /// Removes a file if it exists. It may be there again after a crash.
    Discard {
        /// The file to remove.
        path: AnchoredPath,
    },
    /// Evicts a file's clean pages from the page cache.
    DropCache {
        /// The file to evict.
        file: FileId,
        /// How much of it, from its start. 0 is all.
        bytes: u64,
    },
    /// Returns [`room_bytes`](crate::room_bytes).
    Measure {
        /// A directory of the file system.
        dir: AnchoredPath,
        /// The number of logs that share it.
        shares: usize,
    },
    /// Syncs a directory.
    SyncDir {
        /// The directory to sync.
        path: AnchoredPath,
    },
    /// Writes metadata in one durable transaction.
    Kv(KvBatch),
}

/// How to allocate the space of a new file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fill {
    /// Writes zeros. Syncing an overwrite takes half as long as syncing newly allocated blocks.
    Zeros,
    /// Uses `fallocate`, which is fast but leaves blocks unwritten.
    Allocate,
}

/// An atomic batch of metadata writes.
#[derive(Clone, Debug)]
pub struct KvBatch {
    /// The store.
    pub kv: Kv,
    /// The changes, in order.
    pub writes: Vec<KvWrite>,
}

/// The result of an operation.
#[derive(Debug)]
pub struct Completion {
    /// The tag passed to [`Disk::submit`](crate::Disk::submit).
    pub user: u64,
    /// Bytes read, written or allocated, or 0 if not applicable. An error comes from the OS or
    /// wraps an [`IoFault`].
    pub result: io::Result<usize>,
    /// The operation's buffer.
    pub memory: Option<PageBuf>,
}

/// A read failure that has no OS error code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IoFault {
    /// The file ends before the range does; kind `UnexpectedEof`.
    #[error("the file ends after {got} of {wanted} bytes")]
    Truncated {
        /// Bytes read into the buffer.
        got: usize,
        /// Bytes requested.
        wanted: usize,
    },
    /// EINTR or EAGAIN nine times in a row; kind `ResourceBusy`.
    #[error("the read failed with EINTR or EAGAIN 9 times in a row")]
    Busy,
}

impl IoFault {
    /// Extracts the fault from an error in [`Completion::result`].
    #[must_use]
    pub fn of(error: &io::Error) -> Option<Self> {
        error.get_ref()?.downcast_ref::<Self>().copied()
    }
}

impl From<IoFault> for io::Error {
    fn from(fault: IoFault) -> Self {
        let kind = match fault {
            IoFault::Truncated { .. } => io::ErrorKind::UnexpectedEof,
            IoFault::Busy => io::ErrorKind::ResourceBusy,
        };
        Self::new(kind, fault)
    }
}

/// The driver's result for one attempt of an operation.
#[derive(Debug)]
pub(crate) struct RawCompletion {
    pub(crate) user_data: u64,
    pub(crate) result: io::Result<usize>,
    /// The buffer, if it was sent to a thread. With io_uring it stays in the table.
    pub(crate) memory: Option<PageBuf>,
}
