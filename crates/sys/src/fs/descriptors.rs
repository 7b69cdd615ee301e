//! Divides the process's file descriptors between the log and connections.
//!
//! Segments stay open, so the log's share grows with the log. Connections get what is left after
//! headroom for new segments and for packs, which are opened on demand.
//!
//! A program may rely on its soft limit, because `select` corrupts memory with a descriptor above
//! 1,023. So only the server raises that limit in advance. A log does so when it runs short.

use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use rustix::io::Errno;

use crate::syscall::{Resource, rlimit};

static HELD: AtomicU64 = AtomicU64::new(0);
/// Set by the first engine that has a directory.
static MAY_RAISE: AtomicBool = AtomicBool::new(false);

/// Descriptors that the log leaves free for the rest of the process.
const SPARE: u64 = 64;
/// Standard streams, the locks, metadata stores, signal pipes and the admin listener's runtime.
const PER_PROCESS: u64 = 23;
/// Listeners, the poller and the ring.
const PER_SHARD: u64 = 8;

/// Returns how many descriptors an engine with a directory needs at its start.
pub(crate) fn descriptors_needed(shards: usize) -> u64 {
    /// An allowance for a shard's first segments and packs.
    const FILES_PER_SHARD: u64 = 60;
    SPARE + shards as u64 * (PER_SHARD + FILES_PER_SHARD)
}

/// Raises the soft limit of open files to the hard limit. Errors are ignored.
pub fn raise_open_files() {
    raise_if_below(u64::MAX);
}

/// Prepares for an engine with a directory. Raises the soft limit of open files if its `shards` could
/// not start, and otherwise lets the opening of a file do that once few descriptors are left.
pub fn raise_open_files_on_demand(shards: usize) {
    MAY_RAISE.store(true, Ordering::Relaxed);
    let open = match std::fs::read_dir("/proc/self/fd") {
        Err(error) if error.raw_os_error() == Some(libc::EMFILE) => return raise_open_files(),
        listed => listed.map_or(0, Iterator::count),
    };
    raise_if_below(open as u64 + SPARE + shards as u64 * PER_SHARD);
}

/// Calls `open`, and raises the limit as [`raise_open_files_on_demand`] describes.
pub(super) fn open_with_room(open: impl Fn() -> Result<OwnedFd, Errno>) -> Result<OwnedFd, Errno> {
    match open() {
        opened if !MAY_RAISE.load(Ordering::Relaxed) => opened,
        Err(Errno::MFILE) => {
            raise_open_files();
            open()
        }
        // The kernel hands out the lowest free number, so all below it are in use.
        opened => opened.inspect(|fd| raise_if_below(fd.as_raw_fd() as u64 + SPARE)),
    }
}

fn raise_if_below(needed: u64) {
    if let Ok(mut limit) = rlimit(Resource::OpenFiles)
        && limit.rlim_cur < needed.min(limit.rlim_max)
    {
        limit.rlim_cur = limit.rlim_max;
        // SAFETY: the pointer covers one rlimit that outlives the call.
        unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit) };
    }
}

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

    /// Reads the hard limit, up to which a log raises the soft one when it needs to.
    #[must_use]
    pub fn at_hard_limit(shards: usize) -> Self {
        Self {
            limit: rlimit(Resource::OpenFiles).map_or(u64::MAX, |limit| limit.rlim_max),
            shards: shards as u64,
        }
    }

    /// Descriptors kept free for new segments.
    #[must_use]
    pub fn headroom(self) -> u64 {
        (self.limit / 8).clamp(8 * self.shards, 256 * self.shards)
    }

    /// The limit of packs that one shard keeps open. They take at most half of the headroom.
    #[must_use]
    pub fn open_packs(self) -> usize {
        (self.headroom() / self.shards / 4) as usize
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
        let fixed = PER_PROCESS + PER_SHARD * self.shards + admin + self.headroom();
        let used = fixed + HELD.load(Ordering::Relaxed);
        // However large the log is, some consumers must be able to connect and drain it.
        self.limit.saturating_sub(used).max(admin)
    }
}
