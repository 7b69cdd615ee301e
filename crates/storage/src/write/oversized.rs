//! The buffer for blocks that exceed a writer's usual buffers, because they have a large entry.

use crate::page::{HUGE_PAGE_BYTES, HugeSupply, PageBuf};

/// Keeps one such buffer. A new one for each entry would have to fault in all its pages.
#[derive(Debug, Default)]
pub(super) struct Oversized {
    spare: Option<PageBuf>,
    /// A larger buffer is not kept.
    bytes_max: usize,
    supply: HugeSupply,
    /// The part of the kept buffer that has been touched, wherever that is now.
    resident_bytes: usize,
}

impl Oversized {
    pub(super) fn new(bytes_max: u64, supply: HugeSupply) -> Oversized {
        Oversized {
            bytes_max: usize::try_from(bytes_max).unwrap_or(usize::MAX),
            supply,
            ..Oversized::default()
        }
    }

    pub(super) fn resident_bytes(&self) -> u64 {
        (self.resident_bytes + self.supply.ordered_bytes()) as u64
    }

    /// Returns a buffer of `len` bytes with unspecified contents.
    pub(super) fn take(&mut self, len: usize) -> PageBuf {
        self.supply.poll().for_each(|it| self.keep(it));
        let spare = self.spare.take_if(|it| it.capacity() >= len);
        // Slightly larger entries can follow.
        let roomy = len.next_multiple_of(HUGE_PAGE_BYTES).min(self.bytes_max);
        let new = || PageBuf::new(len.max(roomy));
        let mut buffer = spare.unwrap_or_else(new);
        buffer.set_len(len);
        buffer
    }

    /// Takes back a buffer, of which `used` bytes were filled. One with huge pages replaces it later.
    pub(super) fn put(&mut self, mut buffer: PageBuf, used: usize) {
        if buffer.capacity() <= self.bytes_max {
            buffer.set_len(used);
            self.keep(buffer);
            self.supply.poll().for_each(|it| self.keep(it));
            if let Some(small) = self.spare.as_ref().filter(|it| !it.is_huge())
                && small.capacity().is_multiple_of(HUGE_PAGE_BYTES)
            {
                self.supply.order(small.capacity(), 1);
            }
        }
    }

    fn keep(&mut self, buffer: PageBuf) {
        let worth = |it: &PageBuf| (it.capacity(), it.is_huge());
        if self
            .spare
            .as_ref()
            .is_none_or(|it| worth(it) < worth(&buffer))
        {
            self.resident_bytes = self.resident_bytes.max(buffer.len());
            self.spare = Some(buffer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::page::tests::Helper;

    /// Uses a buffer, and returns its address and whether it has huge pages.
    fn cycle(oversized: &mut Oversized, len: usize) -> (*const u8, bool) {
        let buffer = oversized.take(len);
        let seen = (buffer.as_slice().as_ptr(), buffer.is_huge());
        oversized.put(buffer, len);
        seen
    }

    #[test]
    fn one_buffer_serves_all_blocks_up_to_its_limit() {
        let mut oversized = Oversized::new(4 << 20, HugeSupply::default());
        let first = cycle(&mut oversized, 3 << 20);
        assert_ne!(cycle(&mut oversized, 5 << 20), first);
        assert_eq!(
            [1 << 20, 7 << 19].map(|it| cycle(&mut oversized, it)),
            [first; 2]
        );
        assert_eq!(oversized.resident_bytes(), 7 << 19);
    }

    #[test]
    fn a_helper_replaces_it_once_by_one_with_huge_pages() {
        let helper = Helper::new();
        let mut oversized = Oversized::new(8 << 20, HugeSupply::new(Some(helper.clone())));
        let rounds = [(); 3].map(|()| (cycle(&mut oversized, 3 << 20).1, helper.serve()));
        assert_eq!(rounds, [(false, 1), (true, 0), (true, 0)]);
        assert_eq!(oversized.resident_bytes(), 4 << 20);
    }
}
