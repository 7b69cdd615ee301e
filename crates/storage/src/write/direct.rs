//! Commits: adjacent blocks made durable by a single write that bypasses the page cache.

use std::collections::VecDeque;

use crate::op::DiskOpKind;
use crate::page::PageBuf;
use crate::segment::Io;
use crate::write::chain::{Content, PendingBlock};

/// One buffer fills while another is in flight.
const SPARES_MAX: usize = 2;

/// Stages the blocks of the next commit while the previous one is in flight.
///
/// The staged blocks are adjacent in one segment, and `buffer` holds exactly their bytes.
#[derive(Debug, Default)]
pub(super) struct DirectWriter {
    buffer: PageBuf,
    staged: Vec<PendingBlock>,
    in_flight: VecDeque<PendingBlock>,
    spare: Vec<PageBuf>,
    /// Size limit of a commit with more than one block.
    bytes_max: usize,
}

impl DirectWriter {
    pub(super) fn new(bytes_max: usize) -> DirectWriter {
        DirectWriter {
            bytes_max,
            ..DirectWriter::default()
        }
    }

    /// Allocates and touches the buffers.
    pub(super) fn prepare(&mut self) {
        self.spare
            .resize_with(SPARES_MAX, || PageBuf::touched(self.bytes_max));
    }

    pub(super) fn is_idle(&self) -> bool {
        self.staged.is_empty() && self.in_flight.is_empty()
    }

    pub(super) fn staged_bytes(&self) -> usize {
        self.buffer.len()
    }

    pub(super) fn has_room(&self, bytes: usize) -> bool {
        // The next block is not adjacent to a piece of the footer.
        self.staged.last().is_none_or(|last| {
            !matches!(last.content, Content::FooterPiece)
                && self.buffer.len() + bytes <= self.bytes_max
        })
    }

    /// Adds the block that `encode` writes into a buffer of `len` bytes.
    pub(super) fn stage(&mut self, len: usize, encode: impl FnOnce(&mut [u8]) -> PendingBlock) {
        let from = self.buffer.len();
        if self.staged.is_empty() {
            let capacity = len.max(self.bytes_max);
            let spare = self.spare.pop().filter(|it| it.capacity() >= capacity);
            self.buffer = spare.unwrap_or_else(|| PageBuf::new(capacity));
        }
        self.buffer.set_len(from + len);
        let space = &mut self.buffer.as_mut_slice()[from..];
        // The device has read these cache lines since their last use. Claiming them in bulk is
        // faster than letting each entry's checksum wait for its own.
        space.fill(0);
        let block = encode(space);
        self.buffer.set_len(from + block.bytes);
        self.staged.push(block);
    }

    /// Submits the staged blocks and returns the sequence number of the last. A commit syncs only
    /// its own bytes, so all earlier blocks must be synced.
    pub(super) fn submit(&mut self, io: &mut Io) -> Option<u64> {
        let (first, through) = (self.staged.first()?, self.staged.last()?.seq);
        io.ops.push(DiskOpKind::Commit {
            segment: io.segments.id(first.segment),
            offset: first.offset,
            buffer: std::mem::take(&mut self.buffer),
        });
        self.in_flight.extend(self.staged.drain(..));
        Some(through)
    }

    /// Removes the next block of the commit that has completed.
    pub(super) fn pop_completed(&mut self) -> Option<PendingBlock> {
        self.in_flight.pop_front()
    }

    pub(super) fn recycle(&mut self, buffer: PageBuf) {
        // Oversized buffers served a single large entry.
        if self.spare.len() < SPARES_MAX && buffer.capacity() < 2 * self.bytes_max {
            self.spare.push(buffer);
        }
    }
}
