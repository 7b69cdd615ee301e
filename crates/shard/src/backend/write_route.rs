//! Chooses between the shard and the I/O pool for each write to the page cache.
//!
//! Such a write usually takes microseconds, so the shard makes it itself and saves two wake-ups. But it can wait
//! for the disk: on btrfs behind a sync of the same file, and on ext4 behind a commit of the journal. A stalled
//! disk would then stop the whole shard, with its memory topics and requests.
//!
//! A slow sync is a sign of such a stall, but a write can meet the stall before that shows. Memory topics must not
//! depend on the disk at all, so a shard that has any makes no write itself.
//!
//! Mapped entries are written through the page cache. Direct writes would take less CPU, but a
//! block would then be free only once the disk has answered, so a stalled disk would soon stop the
//! producers.

/// A sync that takes this long shows that the disk may have stalled.
const OVERDUE_NS: u64 = 50_000_000;

#[derive(Debug)]
pub(super) struct WriteRouter {
    /// For how long after the start of a sync a write is expected not to wait.
    patience_ns: u64,
    /// From when writes go to the pool.
    pool_from_ns: u64,
    has_memory_topics: bool,
}

impl WriteRouter {
    pub(super) fn new(do_syncs_block_writes: bool) -> WriteRouter {
        WriteRouter {
            patience_ns: if do_syncs_block_writes { 0 } else { OVERDUE_NS },
            pool_from_ns: u64::MAX,
            has_memory_topics: false,
        }
    }

    /// Records when the sync in flight began, or that there is none.
    pub(super) fn set_sync_began(&mut self, began_ns: Option<u64>) {
        self.pool_from_ns = began_ns.map_or(u64::MAX, |it| it.saturating_add(self.patience_ns));
    }

    pub(super) fn set_has_memory_topics(&mut self, has_any: bool) {
        self.has_memory_topics = has_any;
    }

    pub(super) fn uses_pool(&self, now_ns: u64) -> bool {
        self.has_memory_topics || now_ns >= self.pool_from_ns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_use_the_pool_beside_memory_topics_and_while_a_sync_can_hold_them_up() {
        for (is_blocking, expected) in [(false, [false, true]), (true, [true, true])] {
            let mut router = WriteRouter::new(is_blocking);
            let routes = |it: &WriteRouter| [5, 5 + OVERDUE_NS].map(|ns| it.uses_pool(ns));
            router.set_sync_began(Some(5));
            assert_eq!(routes(&router), expected);
            router.set_sync_began(None);
            assert_eq!(routes(&router), [false, false]);
            router.set_has_memory_topics(true);
            assert_eq!(routes(&router), [true, true]);
        }
    }
}
