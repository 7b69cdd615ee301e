//! Writes one block at a time through the page cache, one slice per turn.

use std::collections::VecDeque;

use crate::op::{DiskDone, DiskError, DiskOpKind, SegmentId};
use crate::page::{PAGE_BYTES, PageBuf};
use crate::queue::OpQueue;
use crate::segment::Io;
use crate::write::chain::PendingBlock;

const SPARES_MAX: usize = 4;

/// The write in flight.
#[derive(Clone, Copy, Debug)]
struct Slice {
    segment: SegmentId,
    offset: u64,
    len: usize,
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
    /// Bytes of the first extent that have been submitted.
    submitted: usize,
    /// Whether the block is not cut into slices.
    is_whole: bool,
    in_flight: Option<Slice>,
    spare: Vec<PageBuf>,
    slice_bytes: usize,
    /// Larger buffers served a single large entry and are not kept.
    spare_bytes_max: usize,
}

impl BufferedWriter {
    pub(super) fn new(slice_bytes: usize, block_bytes: usize) -> BufferedWriter {
        BufferedWriter {
            slice_bytes,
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
        self.block.is_some() && self.extents.is_empty()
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
        let Some((start, extent)) = self.extents.pop_front() else {
            return;
        };
        let from = std::mem::take(&mut self.submitted);
        let to = match self.is_whole {
            true => extent.len(),
            false => extent.len().min(from + self.slice_bytes),
        };
        let buffer = if to - from == extent.len() {
            extent
        } else {
            let buffer = self.copy(&extent.as_slice()[from..to]);
            if to < extent.len() {
                self.submitted = to;
                self.extents.push_front((start, extent));
            } else {
                self.recycle(extent);
            }
            buffer
        };
        self.write(segment, start + from as u64, buffer, false, &mut io.ops);
    }

    /// Handles a completion and returns the block if it is now fully written.
    pub(super) fn on_done(
        &mut self,
        done: DiskDone,
        io: &mut Io,
    ) -> Result<Option<PendingBlock>, DiskError> {
        let slice = self.in_flight.take().expect("a write is in flight");
        let (segment, offset, len, written) =
            (slice.segment, slice.offset, slice.len, done.result?);
        if written < len {
            let Some(buffer) = done.buffer.filter(|it| !slice.is_retry && it.len() == len) else {
                let text =
                    format!("write of {len} bytes to {segment} at {offset} ended at {written}");
                return Err(DiskError { errno: 0, text });
            };
            // A short write is continued once, from the page in which it stopped.
            let from = written / PAGE_BYTES * PAGE_BYTES;
            let rest = self.copy(&buffer.as_slice()[from..]);
            self.write(segment, offset + from as u64, rest, true, &mut io.ops);
            return Ok(None);
        }
        if let Some(buffer) = done.buffer {
            self.recycle(buffer);
        }
        if self.block.as_ref().is_some_and(|it| !it.is_extension) {
            io.stats.bytes_written += len as u64;
        }
        Ok(self.block.take_if(|_| self.extents.is_empty()))
    }

    fn write(
        &mut self,
        segment: SegmentId,
        offset: u64,
        buffer: PageBuf,
        is_retry: bool,
        ops: &mut OpQueue,
    ) {
        self.in_flight = Some(Slice {
            segment,
            offset,
            len: buffer.len(),
            is_retry,
        });
        ops.push(DiskOpKind::Write {
            segment,
            offset,
            buffer,
        });
    }

    pub(super) fn copy(&mut self, bytes: &[u8]) -> PageBuf {
        let mut buffer = self.take_buffer(bytes.len());
        buffer.as_mut_slice().copy_from_slice(bytes);
        buffer
    }

    fn recycle(&mut self, buffer: PageBuf) {
        if self.spare.len() < SPARES_MAX && buffer.capacity() <= self.spare_bytes_max {
            self.spare.push(buffer);
        }
    }
}
