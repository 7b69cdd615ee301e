//! Divides the process's file descriptors between the log and connections.
//!
//! Segments stay open, so the log's share grows with the log. Connections get what is left after a
//! reserve for new segments and for packs, which are opened on demand.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::syscall::{Resource, rlimit};

static HELD: AtomicU64 = AtomicU64::new(0);

/// Standard streams, the locks, metadata stores, signal pipes and the admin listener's runtime.
const PER_PROCESS: u64 = 23;
/// Listeners, the poller and the ring.
const PER_SHARD: u64 = 8;

/// Withholds descriptors from connections until it is dropped.
#[derive(Debug)]
pub struct HeldDescriptors(u64);

impl HeldDescriptors {
    /// Counts those of a shard that starts after the budget was made.
    #[must_use]
    pub fn of_shard() -> Self {
        Self::new(PER_SHARD)
    }

    /// Counts those of a segment file.
    #[must_use]
    pub fn new(count: u64) -> Self {
        HELD.fetch_add(count, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for HeldDescriptors {
    fn drop(&mut self) {
        HELD.fetch_sub(self.0, Ordering::Relaxed);
    }
}

/// How many connections `RLIMIT_NOFILE` allows beside the log.
#[derive(Clone, Copy, Debug)]
pub struct DescriptorBudget {
    limit: u64,
    shards: u64,
}

impl DescriptorBudget {
    /// Reads the current soft limit.
    #[must_use]
    pub fn new(shards: usize) -> Self {
        Self {
            limit: rlimit(Resource::OpenFiles).map_or(u64::MAX, |limit| limit.rlim_cur),
            shards: shards as u64,
        }
    }

    /// Descriptors kept free for new segments.
    #[must_use]
    pub fn reserve(self) -> u64 {
        (self.limit / 8).clamp(8 * self.shards, 256 * self.shards)
    }

    /// The limit of packs that one shard keeps open. They take at most half of the reserve.
    #[must_use]
    pub fn open_packs(self) -> usize {
        (self.reserve() / self.shards / 4) as usize
    }

    /// The limit of concurrent admin connections.
    #[must_use]
    pub fn admin_connections(self) -> usize {
        (self.limit / 16).clamp(2, 64) as usize
    }

    /// The limit of client connections on all shards, at the log's current size.
    #[must_use]
    pub fn connections(self) -> u64 {
        let admin = self.admin_connections() as u64;
        let fixed = PER_PROCESS + PER_SHARD * self.shards + admin + self.reserve();
        let used = fixed + HELD.load(Ordering::Relaxed);
        // However large the log is, some consumers must be able to connect and drain it.
        self.limit.saturating_sub(used).max(admin)
    }
}
