//! The disk operations that the log requests, and their results.

use crate::page::PageBuf;

/// The id of a segment or pack, which is never reused within a log. It displays as the file's name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SegmentId(pub u64);

const PACK_BIT: u64 = 1 << 63;

impl SegmentId {
    /// Returns the id of the pack with this number.
    #[must_use]
    pub const fn pack(number: u64) -> SegmentId {
        SegmentId(number | PACK_BIT)
    }

    /// Returns whether the file is a pack.
    #[must_use]
    pub fn is_pack(self) -> bool {
        self.0 & PACK_BIT != 0
    }

    /// Returns whether the file is a pack that this log wrote, which has an odd number. Those linked
    /// from another log have even ones, and can exist before the log's first block.
    #[must_use]
    pub fn is_own_pack(self) -> bool {
        self.is_pack() && self.0 % 2 == 1
    }

    /// Parses a file name. Accepts only the canonical form.
    #[must_use]
    pub fn parse(name: &str) -> Option<SegmentId> {
        let (kind, rest) = name.split_once('-')?;
        let number = u64::from_str_radix(rest.split_once('.')?.0, 16).ok()?;
        let id = match kind {
            "pack" => SegmentId::pack(number),
            _ => SegmentId(number),
        };
        (id.to_string() == name).then_some(id)
    }
}

impl std::fmt::Display for SegmentId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.is_pack() {
            true => write!(f, "pack-{:016x}.pack", self.0 & !PACK_BIT),
            false => write!(f, "seg-{:016x}.log", self.0),
        }
    }
}

/// An operation for the caller to execute and complete with exactly one [`DiskDone`].
#[derive(Debug)]
pub struct DiskOp {
    /// An id that is unique within the log.
    pub id: u64,
    /// The operation and its arguments.
    pub kind: DiskOpKind,
}

/// A disk operation. All offsets and lengths are multiples of 4 KiB.
#[derive(Debug)]
pub enum DiskOpKind {
    /// Write `buffer` to the page cache on the calling thread. It has at most `slice_bytes`, unless it is a block of
    /// a stream. Report the bytes written and return this very buffer, which also holds the rest of its
    /// block. Do not continue a short write.
    Write {
        /// Segment written to.
        segment: SegmentId,
        /// Byte offset in its file.
        offset: u64,
        /// The data.
        buffer: PageBuf,
    },
    /// Write all of `buffer` durably and asynchronously, bypassing the page cache if possible.
    /// Return the buffer.
    Commit {
        /// Segment written to.
        segment: SegmentId,
        /// Byte offset in its file.
        offset: u64,
        /// The data.
        buffer: PageBuf,
    },
    /// Call `fdatasync`. Never retry after an error, because the dirty pages may be lost.
    Sync {
        /// Segment to sync.
        segment: SegmentId,
    },
    /// Fill `buffer` from `offset`. Report the bytes read.
    Read {
        /// Segment read from.
        segment: SegmentId,
        /// Byte offset in its file.
        offset: u64,
        /// The destination, sized to the length of the read.
        buffer: PageBuf,
        /// Whether to use O_DIRECT. False if the range may be dirty in the page cache.
        direct: bool,
    },
    /// Create and fill a file, write `header`, then sync the file and the directory. Remove the
    /// file on error.
    Create {
        /// Segment to create.
        segment: SegmentId,
        /// Length of the file in bytes.
        bytes: u64,
        /// First page.
        header: PageBuf,
        /// How the rest is filled.
        fill: Fill,
    },
    /// Rename the file and sync the directory, then write and sync `header`. In this order, a crash
    /// cannot leave the new header under the old name.
    Recycle {
        /// Consumed segment.
        from: SegmentId,
        /// Its new name.
        to: SegmentId,
        /// The new first page.
        header: PageBuf,
    },
    /// Write and sync zeros. Use a separate file descriptor, so that a writeback error is also
    /// reported to the log's own sync.
    Prewrite {
        /// Segment written to.
        segment: SegmentId,
        /// Byte offset in its file.
        offset: u64,
        /// Bytes of zeros.
        bytes: u64,
    },
    /// Append `buffer` to a new pack and sync it, without delaying commits. Offset 0 creates the
    /// file and syncs the directory. Return the buffer.
    Store {
        /// Pack written to.
        segment: SegmentId,
        /// Byte offset in its file.
        offset: u64,
        /// The data.
        buffer: PageBuf,
    },
    /// Give files a further name as packs of this log, and sync the directory. Report how many had to be
    /// copied instead.
    Link {
        /// The shard of the log that has these packs, or `None` for a sealed segment of this one.
        shard: Option<u32>,
        /// The id of each file there, and of its pack here.
        packs: Vec<(SegmentId, SegmentId)>,
    },
    /// Unlink the file, if it exists. Sync the directory, unless it is a pack: recovery removes
    /// those that the log does not list.
    Unlink {
        /// Segment to remove.
        segment: SegmentId,
    },
    /// Report the [room](crate::Options::room_bytes) that the log has now. Only a log with that option asks.
    Measure,
    /// Drop the synced pages at the start of a segment from the page cache (advice only).
    DropCache {
        /// Segment that was written to.
        segment: SegmentId,
        /// Length of that part in bytes, above 0.
        bytes: u64,
    },
}

/// The way a new segment is filled after its header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fill {
    /// Zeros, for a small segment.
    Zeros,
    /// `fallocate` only.
    Allocate,
}

/// The completion of a [`DiskOp`].
#[derive(Debug)]
pub struct DiskDone {
    /// The id of the operation.
    pub id: u64,
    /// Bytes written or read (0 for the others), or the error.
    pub result: Result<usize, DiskError>,
    /// The operation's buffer. Optional for `Create` and `Recycle`.
    pub buffer: Option<PageBuf>,
}

impl DiskDone {
    /// Returns whether the operation has failed, or has transferred less than its buffer.
    #[must_use]
    pub fn is_incomplete(&self) -> bool {
        let wanted = self.buffer.as_ref().map_or(0, PageBuf::len);
        !self.result.as_ref().is_ok_and(|bytes| *bytes >= wanted)
    }
}

/// An I/O error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct DiskError {
    /// The OS error number, or 0.
    pub errno: i32,
    /// The operation, its target and the OS error message.
    pub text: String,
}

impl DiskError {
    /// EINTR: the call was interrupted before it did anything.
    pub const EINTR: i32 = 4;
    /// EIO: the device failed.
    pub const EIO: i32 = 5;
    /// EAGAIN: the resource is temporarily unavailable.
    pub const EAGAIN: i32 = 11;
    /// ENOSPC: the file system is full.
    pub const ENOSPC: i32 = 28;
    /// EDQUOT: the disk quota is exceeded.
    pub const EDQUOT: i32 = 122;

    /// Returns whether the error is ENOSPC or EDQUOT.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.errno == Self::ENOSPC || self.errno == Self::EDQUOT
    }
}

/// Executes an operation and waits for it, for the work on a log that no shard runs yet.
pub type Execute<'a> = dyn FnMut(DiskOp) -> DiskDone + 'a;
