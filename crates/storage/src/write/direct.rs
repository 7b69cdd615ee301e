//! Commits: adjacent blocks made durable by a single write that bypasses the page cache.

use std::collections::VecDeque;

use crate::op::DiskOpKind;
use crate::options::Options;
use crate::page::{HUGE_PAGE_BYTES, HugeSupply, PageBuf};
use crate::segment::Io;
use crate::write::chain::{Content, PendingBlock};
use crate::write::oversized::Oversized;

/// One buffer fills while another is in flight.
const SPARES_MAX: usize = 2;

/// Buffers get huge pages after commits of this size. A log with small commits would only waste the memory.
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
    /// Only a large entry, or an atomic write, makes a larger block.
    block_bytes: usize,
    supply: HugeSupply,
    /// The buffers with huge pages, wherever they are. They are never freed.
    huge_buffers: usize,
    /// The other buffers of the usual size that are staged or in flight.
    small_in_use: usize,
    oversized: Oversized,
}

impl DirectWriter {
    pub(super) fn new(options: &Options) -> DirectWriter {
        let bytes_max = options.commit_bytes as usize;
        let source = (options.huge_pages.clone())
            .filter(|_| bytes_max.is_multiple_of(HUGE_PAGE_BYTES))
            // With less memory, commits never fill their buffers.
            .filter(|_| options.gather_bytes_max >= (SPARES_MAX * bytes_max) as u64);
        DirectWriter {
            bytes_max,
            block_bytes: options.block_bytes as usize,
            oversized: Oversized::new(options.gather_bytes_max, HugeSupply::new(source.clone())),
            supply: HugeSupply::new(source),
            ..DirectWriter::default()
        }
    }

    /// Allocates and touches the buffers.
    pub(super) fn prepare(&mut self) {
        for _ in 0..SPARES_MAX {
            let huge = self.supply.map_now(self.bytes_max);
            self.huge_buffers += usize::from(huge.is_some());
            self.keep(huge.unwrap_or_else(|| PageBuf::touched(self.bytes_max)));
        }
    }

    /// Returns the size of the buffers that are resident however little a commit uses.
    pub(super) fn huge_bytes(&self) -> u64 {
        (self.huge_buffers * self.bytes_max + self.supply.ordered_bytes()) as u64
            + self.oversized.resident_bytes()
    }

    /// Returns the size of the other buffers of the usual size.
    pub(super) fn small_bytes(&self) -> u64 {
        let spares = self.spare.iter().filter(|it| !it.is_huge()).count();
        ((spares + self.small_in_use) * self.bytes_max) as u64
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

    /// Adds the block that `encode` writes into a buffer of `len` bytes. It takes at least `least` of them.
    pub(super) fn stage(
        &mut self,
        len: usize,
        least: usize,
        encode: impl FnOnce(&mut [u8]) -> PendingBlock,
    ) {
        let from = self.buffer.len();
        if self.staged.is_empty() {
            self.buffer = match len > self.bytes_max {
                true => self.oversized.take(len),
                false => (self.spare.pop()).unwrap_or_else(|| PageBuf::new(self.bytes_max)),
            };
            self.small_in_use += usize::from(len <= self.bytes_max && !self.buffer.is_huge());
        }
        self.buffer.set_len(from + len);
        let space = &mut self.buffer.as_mut_slice()[from..];
        // The device has read these cache lines since their last use. Claiming them in bulk is
        // faster than letting each entry's checksum wait for its own. The copy of a large entry does that itself.
        if len <= self.block_bytes {
            space[..least].fill(0);
        }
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
        if self.supply.ordered_bytes() > 0 {
            for huge in self.supply.poll() {
                self.huge_buffers += 1;
                self.keep(huge);
            }
        }
        let len = buffer.len();
        if buffer.capacity() > self.bytes_max {
            return self.oversized.put(buffer, len);
        }
        self.small_in_use = (self.small_in_use).saturating_sub(usize::from(!buffer.is_huge()));
        if len >= LARGE_BYTES && !buffer.is_huge() && self.huge_buffers < SPARES_MAX {
            self.supply.order(self.bytes_max, 1);
        }
        self.keep(buffer);
    }

    /// Adds a spare. Those with huge pages are used first, and displace the others.
    fn keep(&mut self, buffer: PageBuf) {
        let small = self.spare.partition_point(|it| !it.is_huge());
        let small_max = SPARES_MAX - self.huge_buffers;
        if buffer.is_huge() {
            self.spare.drain(..small.saturating_sub(small_max));
            self.spare.push(buffer);
        } else if small < small_max {
            self.spare.insert(small, buffer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::page::tests::Helper;

    #[test]
    fn only_large_commits_get_huge_pages_and_a_helper_maps_them() {
        let helper = Helper::new();
        let mut writer = DirectWriter::new(&Options {
            huge_pages: Some(helper.clone()),
            ..Options::default()
        });
        let mut commit = |len| {
            let mut buffer = PageBuf::new(2 << 20);
            buffer.set_len(len);
            writer.recycle(buffer);
            (helper.serve(), writer.huge_bytes() >> 20)
        };
        assert_eq!(commit(LARGE_BYTES - 1), (0, 0));
        assert_eq!([LARGE_BYTES; 3].map(commit), [(1, 2), (1, 4), (0, 4)]);
        assert!(writer.spare.len() == 2 && writer.spare.iter().all(PageBuf::is_huge));
    }
}
