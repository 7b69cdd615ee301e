//! Commits: adjacent blocks made durable by a single write that bypasses the page cache.

use std::collections::VecDeque;

use crate::op::DiskOpKind;
use crate::options::Options;
use crate::page::{HUGE_PAGE_BYTES, PageBuf};
use crate::segment::Io;
use crate::write::chain::{Content, PendingBlock};

/// One buffer fills while another is in flight.
const SPARES_MAX: usize = 2;

/// Buffers get huge pages after the first commit of this size. The disk then gets one request for a commit
/// instead of several, and the kernel pins one page. A log with small commits would only waste the memory.
const LARGE_BYTES: usize = 512 << 10;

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
    /// Present if buffers of that size can have huge pages.
    advise_huge_pages: Option<fn(&mut [u8])>,
    has_had_large: bool,
}

impl DirectWriter {
    pub(super) fn new(options: &Options) -> DirectWriter {
        let bytes_max = options.commit_bytes as usize;
        DirectWriter {
            bytes_max,
            advise_huge_pages: (options.advise_huge_pages)
                .filter(|_| bytes_max.is_multiple_of(HUGE_PAGE_BYTES))
                // With less memory, commits never fill their buffers.
                .filter(|_| options.gather_bytes_max >= (SPARES_MAX * bytes_max) as u64),
            ..DirectWriter::default()
        }
    }

    /// Allocates and touches the buffers.
    pub(super) fn prepare(&mut self) {
        self.has_had_large = true;
        self.spare = Vec::from_iter((0..SPARES_MAX).map(|_| self.new_buffer(self.bytes_max)));
        // The compiler would drop a store of zeros to a new allocation.
        (self.spare.iter_mut()).for_each(|it| it.as_mut_slice().fill(1));
    }

    fn huge_pages(&self) -> Option<fn(&mut [u8])> {
        self.advise_huge_pages.filter(|_| self.has_had_large)
    }

    fn new_buffer(&self, capacity: usize) -> PageBuf {
        match self.huge_pages() {
            Some(advise) if capacity == self.bytes_max => PageBuf::huge(capacity, advise),
            _ => PageBuf::new(capacity),
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.staged.is_empty() && self.in_flight.is_empty()
    }

    pub(super) fn staged_bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Returns whether the staged blocks make a large commit.
    pub(super) fn is_large(&self) -> bool {
        self.buffer.len() >= LARGE_BYTES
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
            self.buffer = spare.unwrap_or_else(|| self.new_buffer(capacity));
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
        self.has_had_large |= buffer.len() >= LARGE_BYTES;
        // Oversized buffers served a single large entry.
        let is_usual = buffer.capacity() < 2 * self.bytes_max
            && (self.huge_pages().is_none() || buffer.is_huge());
        if self.spare.len() < SPARES_MAX && is_usual {
            self.spare.push(buffer);
        }
    }
}
