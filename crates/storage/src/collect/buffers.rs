//! The collector's buffers, which get huge pages once it copies much.

use crate::options::Options;
use crate::page::{HUGE_PAGE_BYTES, HugeSupply, PAGE_BYTES, PageBuf};

/// Keeps the window and the buffer for reads and slices between two packs.
#[derive(Debug)]
pub(super) struct Buffers {
    window_bytes: usize,
    window: PageBuf,
    /// Empty unless it has huge pages.
    transfer: PageBuf,
    supply: HugeSupply,
    /// The memory that a pack's writer may hold.
    lent_bytes: usize,
}

impl Buffers {
    pub(super) fn new(options: &Options) -> Buffers {
        let window_bytes = options.collect_bytes as usize;
        // With less memory, another huge page would be a large part of the collector's share.
        let is_large = window_bytes >= 4 * HUGE_PAGE_BYTES;
        let suits = |_: &_| is_large && window_bytes.is_multiple_of(HUGE_PAGE_BYTES);
        Buffers {
            window_bytes,
            window: PageBuf::default(),
            transfer: PageBuf::default(),
            supply: HugeSupply::new(options.huge_pages.clone().filter(suits)),
            lent_bytes: 0,
        }
    }

    /// Returns the most that a window holds, unless a single extent is larger.
    pub(super) fn window_bytes(&self) -> usize {
        self.window_bytes
    }

    /// Returns their memory, or its limit while they are lent.
    pub(super) fn bytes(&self) -> u64 {
        let kept = self.window.capacity() + self.transfer.capacity();
        (kept + self.lent_bytes + self.supply.ordered_bytes()) as u64
    }

    /// Returns an empty window for a pack that copies `bytes`, and the other buffer.
    pub(super) fn lend(&mut self, bytes: usize) -> (PageBuf, PageBuf) {
        for buffer in self.supply.poll() {
            match self.transfer.is_huge() {
                true => self.window = buffer,
                false => self.transfer = buffer,
            }
        }
        if bytes >= self.window_bytes && !self.transfer.is_huge() {
            self.supply.order(HUGE_PAGE_BYTES, 1);
        } else if bytes >= self.window_bytes && !self.window.is_huge() {
            self.supply.order(self.window_bytes, 1);
        }
        let capacity = bytes.next_multiple_of(PAGE_BYTES).min(self.window_bytes);
        if self.window.capacity() < capacity {
            self.window = PageBuf::new(capacity);
        }
        self.window.set_len(0);
        let limit = if bytes > 0 { self.window_bytes } else { 0 };
        self.lent_bytes = limit.max(self.window.capacity()) + self.transfer.capacity();
        (
            std::mem::take(&mut self.window),
            std::mem::take(&mut self.transfer),
        )
    }

    /// Takes the buffers back, except for a window that a large extent has made grow.
    pub(super) fn put_back(&mut self, (window, transfer): (PageBuf, PageBuf)) {
        self.lent_bytes = 0;
        if window.capacity() <= self.window_bytes + PAGE_BYTES {
            self.window = window;
        }
        if transfer.is_huge() {
            self.transfer = transfer;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::page::tests::Helper;

    #[test]
    fn only_large_copies_get_huge_pages_and_a_refusal_leaves_small_ones() {
        let helper = Helper::new();
        let mut buffers = Buffers::new(&Options {
            huge_pages: Some(helper.clone()),
            ..Options::default()
        });
        // The helper has no memory for the window.
        let large = 64 << 20;
        for (bytes, orders, is_huge) in [
            (0, 0, false),
            (9, 0, false),
            (large, 1, false),
            (large, 1, true),
            (large, 0, true),
        ] {
            let lent = buffers.lend(bytes);
            assert!(lent.0.is_empty() && lent.0.capacity() >= bytes.min(8 << 20));
            assert_eq!((helper.serve(), lent.1.is_huge()), (orders, is_huge));
            buffers.put_back(lent);
        }
        assert!((10 << 20..11 << 20).contains(&buffers.bytes()));
    }
}
