//! Rebuilds the state of a log from its segments and packs, without modifying them.

pub(crate) mod chain;
mod index;
mod packs;
pub(crate) mod rebuild;
pub(crate) mod replay;
pub(crate) mod scan;

use std::ops::Range;

use crate::op::{DiskError, SegmentId};

/// A segment or pack found in the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentInfo {
    /// The id in the file's name.
    pub id: SegmentId,
    /// Length of the file in bytes.
    pub bytes: u64,
}

/// A change that the caller must apply to the files before the first turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repair {
    /// Write zeros over a range of whole pages, and sync the file.
    Zero {
        /// Segment to write to.
        segment: SegmentId,
        /// Byte offset, a multiple of 4 KiB.
        offset: u64,
        /// Bytes, a multiple of 4 KiB.
        bytes: u64,
    },
    /// Write the header of a block whose extension was cut short, and sync the file.
    Header {
        /// Segment to write to.
        segment: SegmentId,
        /// Byte offset, a multiple of 4 KiB.
        offset: u64,
        /// The bytes to write.
        header: [u8; crate::format::BLOCK_HEADER_BYTES],
    },
    /// Sync the file, because accepted blocks may only be in the page cache.
    Sync(SegmentId),
    /// Remove the file and sync the directory: it holds nothing and cannot be used.
    Unlink(SegmentId),
}

/// A segment whose file is shorter than it was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Truncated {
    /// The file.
    pub file: SegmentInfo,
    /// The length with which it was made, unless the header that says so is gone too.
    pub made_bytes: Option<u64>,
}

/// The part of a segment that the log will overwrite, and for which it expects to need no new
/// space.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unwritten {
    /// The file.
    pub segment: SegmentId,
    /// The byte offsets.
    pub range: Range<u64>,
    /// False for the segment in which the log continues.
    pub is_spare: bool,
}

/// A summary of a recovery.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoverReport {
    /// Segments with blocks.
    pub segments: u64,
    /// Of these, how many were read block by block, because they had no good footer.
    pub segments_scanned: u64,
    /// Packs in use.
    pub packs: u64,
    /// Ready spares.
    pub spares: u64,
    /// Blocks accepted by scanning.
    pub blocks_scanned: u64,
    /// Live entries in segments and packs.
    pub entries: u64,
    /// Ledgers with entries.
    pub ledgers: u64,
    /// Segment and byte offset of the torn tail that was discarded.
    pub torn: Option<(SegmentId, u64)>,
    /// Segments with live entries that are missing and were accepted as lost.
    pub lost_segments: Vec<SegmentId>,
    /// True if the last shutdown was clean.
    pub clean: bool,
    /// Sequence number of the last block, or 0. It is durable once the repairs are applied.
    pub end: u64,
    /// The later block that the log had reached, if that loss was accepted.
    pub reached: Option<u64>,
}

/// An error from opening a log. No file was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoverError {
    /// Synced data is damaged.
    #[error(
        "{segment} is damaged at byte {offset}: {why} (ledgers {ledgers:?}); restore the \
         directory from a backup, or run `pelton log repair`"
    )]
    Damaged {
        /// File.
        segment: SegmentId,
        /// Byte offset of the first bad block.
        offset: u64,
        /// Ledgers in the segment, those of the bad block first if they are known.
        ledgers: Vec<u64>,
        /// A description of the damage.
        why: String,
    },
    /// Segments or packs with live entries are missing.
    #[error(
        "files with live entries are missing: {}; restore them, or discard their \
         entries with `pelton log repair` or Builder::accept_loss",
        names(segments)
    )]
    Missing {
        /// Their ids.
        segments: Vec<SegmentId>,
    },
    /// The log ends before a block that was synced.
    #[error(
        "the log ends at block {found} but had reached {reached} when the engine was last opened or \
         closed: files were truncated or removed; restore them from a backup, or open the \
         remaining data with `pelton log repair` or Builder::accept_loss"
    )]
    Short {
        /// Sequence of its last block, 0 if it has none.
        found: u64,
        /// Sequence it had reached.
        reached: u64,
    },
    /// A file belongs to another log.
    #[error(
        "{segment} belongs to another log ({found:032x}, this is {expected:032x}): move it out of the \
         directory"
    )]
    Foreign {
        /// File.
        segment: SegmentId,
        /// The log id in this file.
        found: u128,
        /// The log id in the other files.
        expected: u128,
    },
    /// A file is named like a segment but is not one.
    #[error(
        "{segment} is not a log segment: move it out of the directory, or run `pelton log repair` if it is a damaged one"
    )]
    NotASegment {
        /// File.
        segment: SegmentId,
    },
    /// A file was written in another format.
    #[error(
        "{segment} has format {found} and this version reads formats 3 to {expected}: open the \
         directory with the version that wrote it, or start with an empty one"
    )]
    Version {
        /// File.
        segment: SegmentId,
        /// The format version of the file.
        found: u32,
        /// The supported format version.
        expected: u32,
    },
    /// A file could not be read.
    #[error(
        "{segment} could not be read at byte {offset}: {error}; make sure that the disk is healthy, \
         and if a write to it has failed, unmount the file system and mount it again"
    )]
    Read {
        /// File.
        segment: SegmentId,
        /// Byte offset.
        offset: u64,
        /// The I/O error.
        error: DiskError,
    },
    /// The options are invalid.
    #[error("bad options: {0}")]
    Options(String),
}

fn names(segments: &[SegmentId]) -> String {
    let names: Vec<String> = segments.iter().map(SegmentId::to_string).collect();
    names.join(", ")
}
