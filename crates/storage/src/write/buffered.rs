//! Writes one block at a time through the page cache, one slice per turn.

use std::collections::VecDeque;

use crate::op::{DiskDone, DiskError, DiskOpKind, SegmentId};
use crate::options::Options;
use crate::page::{HugeSupply, PAGE_BYTES, PageBuf};
use crate::queue::OpQueue;
use crate::segment::Io;
use crate::write::chain::{Content, PendingBlock};
use crate::write::oversized::Oversized;

const SPARES_MAX: usize = 4;

/// The write in flight. It has the buffer of its whole extent, whose window covers only the slice.
#[derive(Clone, Copy, Debug)]
struct Slice {
    segment: SegmentId,
    offset: u64,
    len: usize,
    /// The bytes of the extent that follow it.
    rest: usize,
    /// Continues a short write.
    is_retry: bool,
}

/// Writes footers, and all blocks of a log with `Written` topics.
///
/// At most one write is in flight, and `block` is returned only after all of its bytes are written.
#[derive(Debug, Default)]
pub(super) struct BufferedWriter {
    block: Option<PendingBlock>,
    /// File offsets and the bytes still to be submitted there.
    extents: VecDeque<(u64, PageBuf)>,
    /// Whether the block is not cut into slices.
    is_whole: bool,
    in_flight: Option<Slice>,
    spare: Vec<PageBuf>,
    slice_bytes: usize,
    /// Larger buffers served a single large entry or a footer.
    spare_bytes_max: usize,
    oversized: Oversized,
}

impl BufferedWriter {
    pub(super) fn new(options: &Options, block_bytes: usize) -> BufferedWriter {
        BufferedWriter {
            slice_bytes: options.slice_bytes as usize,
            oversized: Oversized::new(options.gather_bytes_max, HugeSupply::default()),
            spare_bytes_max: 4 * block_bytes,
            ..BufferedWriter::default()
        }
    }

    /// Allocates and touches the buffers.
    pub(super) fn prepare(&mut self) {
        self.spare
            .resize_with(SPARES_MAX, || PageBuf::touched(self.slice_bytes));
    }

    /// Prepares for blocks that are cut at the slice size, and returns that size.
    pub(super) fn limit_to_slices(&mut self) -> usize {
        self.spare_bytes_max = self.spare_bytes_max.min(4 * self.slice_bytes);
        self.slice_bytes
    }

    pub(super) fn is_idle(&self) -> bool {
        self.block.is_none()
    }

    pub(super) fn is_in_flight(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Returns whether the last slice of a block is in flight.
    pub(super) fn is_finishing(&self) -> bool {
        self.block.is_some()
            && self.extents.is_empty()
            && self.in_flight.is_none_or(|it| it.rest == 0)
    }

    pub(super) fn oversized_bytes(&self) -> u64 {
        self.oversized.resident_bytes()
    }

    pub(super) fn spare_bytes(&self) -> u64 {
        self.spare.iter().map(|it| it.capacity() as u64).sum()
    }

    /// Returns the buffer for the block of a batch.
    pub(super) fn take_block_buffer(&mut self, len: usize) -> PageBuf {
        match len > self.spare_bytes_max {
            true => self.oversized.take(len),
            false => self.take_buffer(len),
        }
    }

    pub(super) fn take_buffer(&mut self, len: usize) -> PageBuf {
        let mut buffer = self.spare.pop().unwrap_or_else(|| PageBuf::new(len));
        buffer.set_len(len);
        buffer
    }

    /// Starts writing a block. One with several entries is written in one piece, unless it is oversized. Only a stream
    /// makes such a block larger than a slice, and large writes cost the kernel less for each byte.
    pub(super) fn start(&mut self, block: PendingBlock, mut buffer: PageBuf, has_several: bool) {
        self.is_whole = has_several && block.bytes <= self.spare_bytes_max;
        buffer.set_len(block.bytes);
        self.extents.push_back((block.offset, buffer));
        self.block = Some(block);
    }

    /// Starts writing the `extents` of a footer and its trailer, each at its offset.
    pub(super) fn start_seal(
        &mut self,
        block: PendingBlock,
        extents: impl Iterator<Item = (u64, PageBuf)>,
    ) {
        self.is_whole = false;
        self.extents.extend(extents);
        self.block = Some(block);
    }

    /// Submits the next slice unless one is in flight.
    pub(super) fn submit(&mut self, io: &mut Io) {
        let (Some(block), None) = (&self.block, self.in_flight) else {
            return;
        };
        let segment = io.segments.id(block.segment);
        let Some((offset, extent)) = self.extents.pop_front() else {
            return;
        };
        // The page cache can hold a slice in one folio only if it starts at a multiple of its size.
        let len = match self.is_whole || extent.len() <= self.slice_bytes {
            true => extent.len(),
            false => self.slice_bytes - (offset % self.slice_bytes as u64) as usize,
        };
        let slice = Slice {
            segment,
            offset,
            len,
            rest: extent.len() - len,
            is_retry: false,
        };
        self.write(slice, extent, &mut io.ops);
    }

    /// Handles a completion and returns the block if it is now fully written.
    pub(super) fn on_done(
        &mut self,
        done: DiskDone,
        io: &mut Io,
    ) -> Result<Option<PendingBlock>, DiskError> {
        let slice = self.in_flight.take().expect("a write is in flight");
        let (offset, len, written) = (slice.offset, slice.len, done.result?);
        let is_short = written < len;
        let buffer =
            (done.buffer).filter(|it| it.len() == len && it.capacity() >= len + slice.rest);
        if is_short && slice.is_retry || buffer.is_none() && (is_short || slice.rest > 0) {
            let segment = slice.segment;
            let text = format!("write of {len} bytes to {segment} at {offset} ended at {written}");
            return Err(DiskError { errno: 0, text });
        }
        match buffer {
            // A short write is continued once, from the page in which it stopped.
            Some(mut buffer) if is_short => {
                let from = written / PAGE_BYTES * PAGE_BYTES;
                buffer.advance(from, len - from);
                let retry = Slice {
                    offset: offset + from as u64,
                    len: len - from,
                    is_retry: true,
                    ..slice
                };
                self.write(retry, buffer, &mut io.ops);
                return Ok(None);
            }
            Some(mut buffer) if slice.rest > 0 => {
                buffer.advance(len, slice.rest);
                self.extents.push_front((offset + len as u64, buffer));
            }
            Some(buffer) => self.recycle(buffer),
            None => {}
        }
        if self.block.as_ref().is_some_and(|it| !it.is_extension) {
            io.stats.bytes_written += len as u64;
        }
        Ok(self.block.take_if(|_| self.extents.is_empty()))
    }

    fn write(&mut self, slice: Slice, mut buffer: PageBuf, ops: &mut OpQueue) {
        buffer.set_len(slice.len);
        self.in_flight = Some(slice);
        ops.push(DiskOpKind::Write {
            segment: slice.segment,
            offset: slice.offset,
            buffer,
        });
    }

    pub(super) fn copy(&mut self, bytes: &[u8]) -> PageBuf {
        let mut buffer = self.take_buffer(bytes.len());
        buffer.as_mut_slice().copy_from_slice(bytes);
        buffer
    }

    fn recycle(&mut self, mut buffer: PageBuf) {
        buffer.rewind();
        let block = self.block.as_ref().expect("it has just been written");
        if block.bytes > self.spare_bytes_max && matches!(block.content, Content::Batch(_)) {
            self.oversized.put(buffer, block.bytes);
        } else if self.spare.len() < SPARES_MAX && buffer.capacity() <= self.spare_bytes_max {
            self.spare.push(buffer);
        }
    }
}
