//! Limits on entry memory, and the rule by which topics share one.

/// An entry or a buffer above this size is *large*: a few of them fill a limit. A read buffer of
/// the default size is not.
pub const LARGE_BYTES: usize = 260 << 10;

/// The limits that a memory budget adds to those of [`crate::Options`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryLimits {
    /// The backlog of memory topics, plus the entries of durable topics that have left the cache
    /// and are still held by deliveries.
    pub held_bytes: u64,
    /// Buffers of reads above [`crate::Options::read_buffer_bytes`], in flight or cached. One such
    /// read may exceed it.
    pub large_read_bytes: u64,
    /// Empty buffers that are kept for reuse.
    pub free_bytes: u64,
}

/// The entry memory of a log by use, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryUse {
    /// Entries of memory topics.
    pub backlog: u64,
    /// Recent entries of durable topics.
    pub tail: u64,
    /// Reads in flight or cached, and the entries that were copied out of them.
    pub reads: u64,
    /// Entries of durable topics that only deliveries hold.
    pub deliveries: u64,
    /// Encoded entries that are not synced yet.
    pub writes: u64,
    /// The index of durable topics, and the collector's buffer.
    pub index: u64,
    /// Empty buffers.
    pub free: u64,
}

/// A limit that topics share. Its last part is a reserve for those that hold little, so that the
/// topic which uses the memory is the one that waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SharedLimit {
    /// The whole limit.
    pub bytes: u64,
    /// The part of it that is reserved.
    pub reserve: u64,
}

impl SharedLimit {
    /// Returns whether a topic may add `bytes`, if it holds `held` of the `used` bytes.
    ///
    /// A topic that holds nothing may exceed the limit by one entry while the reserve is untouched,
    /// so an entry of any size passes eventually.
    #[must_use]
    pub fn has_room(self, used: u64, held: u64, bytes: u64) -> bool {
        let (open, after) = (self.bytes - self.reserve, used.saturating_add(bytes));
        match self.bytes.checked_sub(after) {
            _ if after <= open || (held == 0 && used <= open) => true,
            Some(free) => held == 0 || held + bytes <= free / 4,
            None => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: SharedLimit = SharedLimit {
        bytes: 8_000,
        reserve: 1_000,
    };

    #[test]
    fn topics_that_only_grow_leave_room_for_the_next() {
        let (mut used, mut shares) = (0, Vec::new());
        for _ in 0..10 {
            let mut held = 0;
            while LIMIT.has_room(used, held, 10) {
                (used, held) = (used + 10, held + 10);
            }
            shares.push(held);
        }
        assert_eq!(shares[..3], [7_000, 200, 160]);
        assert!(LIMIT.has_room(used, 0, 100), "{used}");
    }

    #[test]
    fn only_one_entry_exceeds_the_limit() {
        assert!(LIMIT.has_room(7_000, 0, 50_000));
        assert!(!LIMIT.has_room(7_000, 1, 50_000));
        assert!(!LIMIT.has_room(57_000, 0, 1));
    }
}
