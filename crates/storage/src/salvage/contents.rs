//! Reads a file that may be damaged, and describes what it holds.

use std::ops::Range;

use crate::entry::TopicKey;
use crate::format::Reader;
use crate::format::run::{Leader, Walk};
use crate::op::{DiskError, SegmentId};
use crate::page::{PAGE_BYTES, PageBuf};
use crate::position::Position;
use crate::recovery::RecoverError;
use crate::recovery::scan::ReadAt;

const READ_BYTES: usize = 1 << 20;

/// Adjacent stored entries of one topic and ledger, in order.
#[derive(Clone, Debug)]
pub(super) struct Run {
    pub(super) topic: TopicKey,
    pub(super) first: Position,
    /// Their place in the file.
    pub(super) bytes: Range<usize>,
    /// See [`crate::FoundTopic::is_stray`].
    pub(super) is_stray: bool,
    pub(super) has_followers: bool,
    /// The leader of the first entry, if that is a follower.
    pub(super) leader: Option<Box<Leader>>,
}

impl Run {
    /// Returns the entries, given the bytes at their place.
    pub(super) fn entries<'a>(&self, stored: &'a [u8]) -> Walk<'a> {
        let mut walk = Walk::new(stored, self.has_followers);
        walk.leader = self.leader.as_deref().copied();
        walk
    }
}

/// The contents of a segment or pack.
#[derive(Debug, Default)]
pub(super) struct Contents {
    pub(super) runs: Vec<Run>,
    /// Ranges of entries that were stored in damaged places. Those in no run are lost.
    pub(super) suspects: Vec<(TopicKey, Position, u64)>,
    /// Byte offsets, and what is wrong there.
    pub(super) damage: Vec<(usize, &'static str)>,
    /// Entries may be lost that are not among the suspects.
    pub(super) has_unknown: bool,
    /// The runs may have entries that were acked and removed, and whose acks are no longer recorded.
    pub(super) may_have_removed: bool,
    /// The offsets of the bytes that were corrected.
    pub(super) corrected: Vec<usize>,
}

impl Contents {
    /// Returns the contents of a file of which nothing can be used.
    pub(super) fn unknown(why: &'static str) -> Contents {
        Contents {
            damage: vec![(0, why)],
            has_unknown: true,
            ..Contents::default()
        }
    }
}

/// Reads a range that starts on a page. Pages that the device cannot read or that lie beyond the
/// end of the file are zeros.
pub(super) fn load(
    read: &mut ReadAt<'_>,
    segment: SegmentId,
    range: Range<u64>,
) -> Result<PageBuf, RecoverError> {
    let len = ((range.end - range.start) as usize).next_multiple_of(PAGE_BYTES);
    let (mut buffer, mut done, mut failed_until) = (PageBuf::new(len), 0, 0);
    while done < len {
        let is_retry = done < failed_until;
        let end = len.min(done + if is_retry { PAGE_BYTES } else { READ_BYTES });
        let (offset, into) = (
            range.start + done as u64,
            &mut buffer.as_mut_slice()[done..end],
        );
        match read(segment, offset, into) {
            Ok(0) => break,
            Ok(bytes) => done += bytes,
            Err(error) if error.errno != DiskError::EIO => {
                return Err(RecoverError::Read {
                    segment,
                    offset,
                    error,
                });
            }
            Err(_) if is_retry => {
                into.fill(0);
                done = end;
            }
            Err(_) => failed_until = end,
        }
    }
    Ok(buffer)
}

/// Returns the error for a file that differs between two reads. Going on would lose entries without
/// listing them.
pub(super) fn changed(segment: SegmentId) -> RecoverError {
    let text = "two reads of it returned different data".to_owned();
    RecoverError::Read {
        segment,
        offset: 0,
        error: DiskError { errno: 0, text },
    }
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Reader::new(bytes.get(at..)?).u32()
}

pub(super) fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Reader::new(bytes.get(at..)?).u64()
}
