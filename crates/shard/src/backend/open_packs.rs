//! Opens packs when they are read. There can be more of them than the process has descriptors.

use std::collections::VecDeque;
use std::io;

use pelton_broker::storage::SegmentId;
use pelton_sys::{Access, AnchoredPath, Disk, FileId};

/// The packs that are open in a shard's driver.
#[derive(Debug)]
pub(super) struct OpenPacks {
    /// Least recently used first.
    open: VecDeque<SegmentId>,
    limit: usize,
}

impl OpenPacks {
    pub(super) fn new(limit: usize) -> OpenPacks {
        let open = VecDeque::with_capacity(limit);
        OpenPacks { open, limit }
    }

    /// Makes sure that `pack` is open. Closing another does not affect the reads that the driver has
    /// already accepted.
    pub(super) fn open(
        &mut self,
        pack: SegmentId,
        dir: &AnchoredPath,
        driver: &mut Disk,
    ) -> io::Result<()> {
        if !self.remove(pack) {
            if self.open.len() >= self.limit
                && let Some(oldest) = self.open.pop_front()
            {
                driver.close_file(FileId(oldest.0));
            }
            let path = dir.join(pack.to_string());
            driver.open_file(FileId(pack.0), &path, Access::Read, true)?;
        }
        self.open.push_back(pack);
        Ok(())
    }

    /// Forgets a pack, which the caller closes. Returns whether it was open.
    pub(super) fn remove(&mut self, pack: SegmentId) -> bool {
        let index = self.open.iter().rposition(|open| *open == pack);
        index.and_then(|index| self.open.remove(index)).is_some()
    }
}
