//! Limits on entry memory, the parts into which they are divided, and the rule by which topics share one.

/// An entry or a buffer above this size is *large*: a few of them fill a limit. A read buffer of
/// the default size is not.
pub const LARGE_BYTES: usize = 260 << 10;

/// Each topic of a cycle can have a partly used buffer at both ends, whose size does not fall with the limit.
const OVERDRAFT_MIN: u64 = 1 << 20;

/// The limits that a memory budget adds to those of [`crate::Options`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryLimits {
    /// The memory that four uses share: the backlog of memory topics with its overdraft, the entries of
    /// durable topics that only deliveries hold, and the [state](StateBytes) for tracking and for ids.
    pub held_bytes: u64,
    /// The part of it that is kept for each of the four.
    pub floor_bytes: u64,
    /// The most by which entries that must not wait may exceed the backlog's limit.
    pub overdraft_bytes: u64,
    /// The copies that consumers prefetch while deliveries are short of memory.
    pub copy_bytes: u64,
    /// The limit on the loan that the tail cache takes from `held_bytes`, less the bytes in use
    /// there. The loan keeps entries that a consumer is about to read.
    pub tail_loan_bytes: u64,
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
    /// Entries of durable topics that only deliveries hold, and the copies that consumers have prefetched.
    pub deliveries: u64,
    /// Encoded entries that are not synced yet.
    pub writes: u64,
    /// The index of durable topics, and the collector's buffer.
    pub index: u64,
    /// Empty buffers.
    pub free: u64,
}

/// A limit that topics share. Its last part is headroom for those that hold little, so that the
/// topic which uses the memory is the one that waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SharedMemoryLimit {
    /// The whole limit.
    pub bytes: u64,
    /// The part of it that is reserved.
    pub headroom: u64,
}

impl SharedMemoryLimit {
    /// Returns whether a topic may add `bytes`, if it holds `held` of the `used` bytes.
    ///
    /// A topic may use the headroom while it then holds at most a quarter of what stays free.
    ///
    /// A topic that holds nothing may exceed the limit by one entry while the headroom is untouched,
    /// so an entry of any size passes eventually.
    #[must_use]
    pub fn has_room(self, used: u64, held: u64, bytes: u64) -> bool {
        let (open, after) = (self.bytes - self.headroom, used.saturating_add(bytes));
        match self.bytes.checked_sub(after) {
            _ if after <= open || (held == 0 && used <= open) => true,
            Some(free) => held == 0 || held + bytes <= free / 4,
            None => false,
        }
    }
}

/// The limit on the backlog of memory topics, in bytes, and the parts of it that have a purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BacklogLimit(pub u64);

impl BacklogLimit {
    /// The last part, which is kept for topics that hold little.
    #[must_use]
    pub fn headroom(self) -> u64 {
        self.0 / 8
    }

    /// The part that any topic may fill. It is also the most that compacted views may have if they are
    /// to take a new key.
    #[must_use]
    pub fn open(self) -> u64 {
        self.0 - self.headroom()
    }

    /// The most payload that jobs may queue for their own workers. It includes half of the headroom, so that jobs can
    /// still end once plain sends have filled the rest, and other topics go on once follow-ups have.
    #[must_use]
    pub fn follow_ups(self) -> u64 {
        self.0 - self.headroom() / 2
    }

    /// The [overdraft](MemoryLimits::overdraft_bytes) that goes with this limit.
    #[must_use]
    pub fn overdraft(self) -> u64 {
        (self.0 / 4).max(OVERDRAFT_MIN)
    }

    /// The rule for entries that may exceed this limit by an `overdraft`.
    pub(crate) fn with_overdraft(self, overdraft: u64) -> SharedMemoryLimit {
        SharedMemoryLimit {
            bytes: self.0.saturating_add(overdraft),
            headroom: overdraft / 4,
        }
    }

    /// The rule for a topic that adds to a lossless backlog.
    #[must_use]
    pub fn shared(self) -> SharedMemoryLimit {
        SharedMemoryLimit {
            bytes: self.0,
            headroom: self.headroom(),
        }
    }

    /// What lossy backlogs may have together, as far as the overdraft has room.
    #[must_use]
    pub fn lossy_share(self) -> u64 {
        self.0 / 4
    }

    /// The rule for a topic that adds to the entries which wait for their first subscriber.
    #[must_use]
    pub fn unclaimed(self) -> SharedMemoryLimit {
        BacklogLimit(self.0 / 4).shared()
    }

    /// The most that counts of the memory which no ack of a lossless subscription frees: lossy backlogs,
    /// views, unclaimed entries, and trimmed ones that a stalled reader has prefetched. Lossless backlogs
    /// therefore always have the rest.
    #[must_use]
    pub fn unackable_max(self) -> u64 {
        self.0 / 4 * 3
    }

    /// The superseded values that views may always have together, before a send waits for them to be
    /// freed.
    #[must_use]
    pub fn superseded_share(self) -> u64 {
        self.0 / 16
    }

    /// Above this many bytes that only deliveries hold, large entries are not delivered.
    pub(crate) fn deliveries(self) -> u64 {
        self.0 / 2
    }

    /// What a consumer that has acked everything may add to [`BacklogLimit::deliveries`]. The rest of the
    /// backlog can become lent too, so this lies above it.
    pub(crate) fn deliveries_headroom(self) -> u64 {
        self.0 / 8 * 5
    }

    /// The most for spare blocks, and for buffers that only handles hold. Beyond it, no block is added to
    /// a shared tail.
    pub(crate) fn spares(self) -> u64 {
        self.0 / 8
    }

    /// The part of [`BacklogLimit::spares`] that the open tails divide. The rest is left for new ones.
    pub(crate) fn spares_of_open_tails(self) -> u64 {
        self.spares() / 2
    }

    /// After a refusal, the log reports room once the backlog is below this.
    pub(crate) fn resume_below(self) -> u64 {
        self.0 / 4 * 3
    }
}

/// Bytes for the two kinds of state that the broker keeps in [`MemoryLimits::held_bytes`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StateBytes {
    /// For the tracking of single entries.
    pub tracking: u64,
    /// For the ids of idempotent sends.
    pub ids: u64,
}

/// [`MemoryLimits::held_bytes`], which has four uses: the backlog, deliveries, tracking and ids.
///
/// None can take memory back from another, so each grows only into what the others leave.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HeldLimit {
    pub(crate) bytes: u64,
    /// What each use can have, whatever the others do.
    pub(crate) floor: u64,
}

impl HeldLimit {
    pub(crate) const NONE: HeldLimit = HeldLimit {
        bytes: u64::MAX / 2,
        floor: u64::MAX / 8,
    };

    /// Returns the room of one use, given what the three others need.
    pub(crate) fn room_beside(self, needs: [u64; 3]) -> u64 {
        let taken = needs.iter().map(|&it| it.max(self.floor)).sum();
        self.bytes.saturating_sub(taken).max(self.floor)
    }

    pub(crate) fn deliveries_max(self) -> u64 {
        self.bytes / 8 * 5
    }
}

/// A backlog is low up to this part of what any topic may fill. That is little to waste, and yet far more
/// than topics hold whose consumers keep up.
pub(crate) const LOW_DIVISOR: u64 = 8;

/// The tail cache gives way to deliveries down to this part of its limit.
pub(crate) const TAIL_MIN_DIVISOR: u64 = 4;

/// Entries that were copied out of read buffers may take this part of what those buffers may.
pub(crate) const COPY_DIVISOR: u64 = 2;

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: SharedMemoryLimit = SharedMemoryLimit {
        bytes: 8_000,
        headroom: 1_000,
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
    fn uses_that_grow_in_turn_stay_within_the_held_memory() {
        let limit = HeldLimit {
            bytes: 100,
            floor: 8,
        };
        let first = limit.room_beside([0; 3]).min(50);
        let second = limit.room_beside([first, 0, 0]);
        let third = limit.room_beside([first, second, 0]);
        let fourth = limit.room_beside([first, second, third]);
        assert_eq!([first, second, third, fourth], [50, 34, 8, 8]);
    }

    #[test]
    fn only_one_entry_exceeds_the_limit() {
        assert!(LIMIT.has_room(7_000, 0, 50_000));
        assert!(!LIMIT.has_room(7_000, 1, 50_000));
        assert!(!LIMIT.has_room(57_000, 0, 1));
    }
}
