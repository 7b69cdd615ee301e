//! Reads a file that may be damaged, and describes what it holds.

use std::ops::Range;

use crate::entry::{EntryMeta, TopicKey};
use crate::format::Reader;
use crate::format::entry::{ENTRY_HEADER_BYTES, PAYLOAD_BYTES_MAX, decode_entry, times_bytes};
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

/// Splits adjacent stored entries by the lengths in their headers. A damaged one has no metadata.
pub(super) fn entries(mut rest: &[u8]) -> impl Iterator<Item = (&[u8], Option<EntryMeta>)> {
    let claimed_bytes = |header: &[u8]| {
        let (body, extra) = (u32_at(header, 4)? as usize, u32_at(header, 60)? as usize);
        let times = times_bytes(extra >> 31 == 1);
        Some(ENTRY_HEADER_BYTES + times + (extra & PAYLOAD_BYTES_MAX) + body)
    };
    std::iter::from_fn(move || {
        let bytes = claimed_bytes(rest).map_or(rest.len(), |bytes| bytes.min(rest.len()));
        let stored = rest.split_off(..bytes).filter(|it| !it.is_empty())?;
        Some((stored, decode_entry(stored).map(|it| it.meta)))
    })
}
