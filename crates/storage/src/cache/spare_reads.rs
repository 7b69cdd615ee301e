//! The free read buffers of the usual size.

use std::sync::Arc;

use crate::page::{HUGE_PAGE_BYTES, HugePages, HugeSupply, PageBuf};

/// Reads into small pages after which a huge page is ordered. A log that reads less would only waste it.
const READS_PER_ORDER: u32 = 8;

/// Keeps read buffers for reuse, and replaces them by parts of huge pages while reads go on.
///
/// A part is never freed, since the rest of its page would keep it resident. So there are at most as
/// many as the log may use at once.
#[derive(Debug, Default)]
pub(super) struct SpareReads {
    small: Vec<PageBuf>,
    huge: Vec<PageBuf>,
    buffer_bytes: usize,
    supply: HugeSupply,
    /// The parts that may still be ordered.
    parts_left: usize,
    /// The reads into small pages since the last huge page has arrived.
    small_reads: u32,
}

impl SpareReads {
    pub(super) fn new(
        buffers: u32,
        buffer_bytes: u32,
        source: Option<Arc<dyn HugePages>>,
    ) -> SpareReads {
        let buffer_bytes = buffer_bytes as usize;
        SpareReads {
            buffer_bytes,
            supply: HugeSupply::new(
                source.filter(|_| HUGE_PAGE_BYTES.is_multiple_of(buffer_bytes)),
            ),
            parts_left: buffers as usize,
            ..SpareReads::default()
        }
    }

    pub(super) fn take(&mut self) -> PageBuf {
        for part in self.supply.poll() {
            (self.parts_left, self.small_reads) = (self.parts_left - 1, 0);
            self.huge.push(part);
            self.small.pop();
        }
        if let Some(buffer) = self.huge.pop() {
            return buffer;
        }
        self.small_reads = self.small_reads.saturating_add(1);
        let parts = (HUGE_PAGE_BYTES / self.buffer_bytes).max(1);
        if self.small_reads >= READS_PER_ORDER && self.parts_left >= parts {
            self.supply.order(self.buffer_bytes, parts);
        }
        (self.small.pop()).unwrap_or_else(|| PageBuf::new(self.buffer_bytes))
    }

    /// Takes back a buffer of any size, and frees those that it can beyond `room`.
    pub(super) fn put(&mut self, buffer: PageBuf, room: usize) {
        if buffer.is_huge() {
            self.huge.push(buffer);
        } else if buffer.capacity() == self.buffer_bytes {
            self.small.push(buffer);
        }
        self.small.truncate(room.saturating_sub(self.huge.len()));
    }

    pub(super) fn bytes(&self) -> u64 {
        let buffers = self.small.len() + self.huge.len();
        (buffers * self.buffer_bytes + self.supply.ordered_bytes()) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::page::tests::Helper;

    #[test]
    fn huge_pages_come_only_with_many_reads_and_stay_counted() {
        let helper = Helper::new();
        let mut spares = SpareReads::new(12, 256 << 10, Some(helper.clone()));
        for _ in 0..READS_PER_ORDER {
            assert_eq!(helper.serve(), 0);
            let buffer = spares.take();
            spares.put(buffer, 12);
        }
        assert_eq!((spares.bytes(), helper.serve()), (9 << 18, 1));
        let taken = Vec::from_iter((0..40).map(|_| spares.take()));
        assert_eq!(taken.iter().filter(|it| it.is_huge()).count(), 8);
        assert_eq!((spares.bytes(), helper.serve()), (0, 0));
        taken.into_iter().rev().for_each(|it| spares.put(it, 4));
        assert_eq!((spares.bytes(), spares.small.len()), (8 << 18, 0));
    }
}
