//! The contents of a file in the page cache and on the device.

use std::ops::Range;

use pelton_ordered::{OrderedMap, OrderedSet};

use super::rng::Rng;
use crate::format::{BlockHeader, BlockKind};
use crate::op::SegmentId;
use crate::page::PAGE_BYTES;

/// The unit that the device writes atomically, in bytes.
pub const SECTOR: usize = 512;

/// A file of a [`Disk`](super::Disk).
#[derive(Clone, Debug, Default)]
pub struct File {
    /// The bytes that a read returns. Changing a page that is synced corrupts the device too.
    pub cached: Vec<u8>,
    /// The device's contents of the pages where they may differ from `cached`.
    device: OrderedMap<usize, Vec<u8>>,
    /// Pages that the kernel considers dirty.
    dirty: OrderedSet<usize>,
    /// For a pack that was made in place, the other name of its file.
    pub(super) segment: Option<SegmentId>,
}

/// A copy of a cached page, with its number.
pub(super) type Page = (usize, Vec<u8>);

impl File {
    /// Creates a file whose contents are durable.
    #[must_use]
    pub fn new(cached: Vec<u8>) -> File {
        File {
            cached,
            ..File::default()
        }
    }

    pub(super) fn with_header(bytes: u64, header: &[u8]) -> File {
        let mut cached = vec![0; bytes as usize];
        cached[..header.len()].copy_from_slice(header);
        File::new(cached)
    }

    /// Writes to the page cache, extending the file if necessary.
    pub fn write(&mut self, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        if self.cached.len() < end {
            self.cached.resize(end, 0);
        }
        for page in offset / PAGE_BYTES..end.div_ceil(PAGE_BYTES) {
            self.on_device(page);
            self.dirty.insert(page);
        }
        self.cached[offset..end].copy_from_slice(bytes);
    }

    /// Makes the cached contents durable.
    pub fn sync_all(&mut self) {
        self.device.clear();
        self.dirty.clear();
    }

    fn range(&self, page: usize) -> Range<usize> {
        page * PAGE_BYTES..self.cached.len().min((page + 1) * PAGE_BYTES)
    }

    /// Returns the device's contents of a page, which from now on are separate from the cache.
    fn on_device(&mut self, page: usize) -> &mut [u8] {
        let cached = &self.cached[self.range(page)];
        self.device.entry(page).or_insert_with(|| {
            let mut bytes = cached.to_vec();
            bytes.resize(PAGE_BYTES, 0);
            bytes
        })
    }

    pub(super) fn dirty(&self) -> impl Iterator<Item = usize> {
        self.dirty.iter().copied()
    }

    pub(super) fn copy_pages(&self, pages: impl Iterator<Item = usize>) -> Vec<Page> {
        let copy = |page| (page, self.cached[self.range(page)].to_vec());
        pages.map(copy).collect()
    }

    /// Persists the copy of a page, and marks the page clean unless it has changed since.
    pub(super) fn keep(&mut self, page: usize, bytes: &[u8]) {
        if self.cached[self.range(page)] == *bytes {
            self.device.remove(&page);
            self.dirty.remove(&page);
        } else {
            self.on_device(page)[..bytes.len()].copy_from_slice(bytes);
        }
    }

    /// Persists the sectors of a page's copy whose bits are set, and marks the page clean even so.
    pub(super) fn keep_sectors(&mut self, page: usize, bytes: &[u8], sectors: u64) {
        let pairs = self
            .on_device(page)
            .chunks_mut(SECTOR)
            .zip(bytes.chunks(SECTOR));
        for (index, (to, from)) in pairs.enumerate() {
            if sectors >> index & 1 == 1 {
                to[..from.len()].copy_from_slice(from);
            }
        }
        self.dirty.remove(&page);
    }

    /// Returns the offset after the last block of the segment `id`, or the file's length if that block
    /// is a footer.
    fn used_bytes(&self, id: SegmentId) -> usize {
        let mut blocks = self.cached.chunks(PAGE_BYTES).filter_map(BlockHeader::peek);
        // Recovery leaves the remains of torn blocks that lie beyond the end of the chain.
        let is_intact = |it: &BlockHeader| {
            (self.cached.get(it.page as usize * PAGE_BYTES..))
                .is_some_and(|bytes| it.is_intact(bytes))
        };
        match blocks.rfind(|it| it.segment == id.0 && is_intact(it)) {
            Some(last) if last.kind == BlockKind::Footer => self.cached.len(),
            Some(last) => (last.page + last.pages) as usize * PAGE_BYTES,
            None => PAGE_BYTES,
        }
    }

    /// Zeroes whole pages of the segment `id` durably. Refuses unless they follow its last block.
    pub(super) fn zero_unused(&mut self, id: SegmentId, range: Range<usize>) -> bool {
        if range.start < self.used_bytes(id) || range.end > self.cached.len() {
            return false;
        }
        let pages = range.start / PAGE_BYTES..range.end / PAGE_BYTES;
        for (_, bytes) in self.device.range_mut(pages) {
            bytes.fill(0);
        }
        self.cached[range].fill(0);
        true
    }

    /// Evicts clean pages, so that later reads see the device's contents.
    pub(super) fn drop_clean(&mut self) {
        for (page, bytes) in std::mem::take(&mut self.device) {
            if self.dirty.contains(&page) {
                self.device.insert(page, bytes);
            } else {
                let range = self.range(page);
                self.cached[range.clone()].copy_from_slice(&bytes[..range.len()]);
            }
        }
    }

    /// Simulates a power cut. `mode` 0 loses every unsynced sector, 1 keeps all, and any other
    /// chooses at random.
    pub(super) fn cut(&mut self, mode: u64, rng: &mut Rng) {
        for (page, bytes) in self.copy_pages(self.dirty()) {
            let torn = rng.one_in(4);
            let page_kept = rng.one_in(2);
            let is_kept = |_: &usize| match mode {
                0 => false,
                1 => true,
                _ if torn => rng.one_in(2),
                _ => page_kept,
            };
            let kept = (0..bytes.len().div_ceil(SECTOR)).filter(is_kept);
            self.keep_sectors(page, &bytes, kept.map(|index| 1 << index).sum());
        }
        self.drop_clean();
    }
}
