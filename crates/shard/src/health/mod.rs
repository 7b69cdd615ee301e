//! The failures and current health of a shard.
//!
//! Both live in atomics, so they can be read when the shard is stuck or dead.

mod file_watch;

use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock, Weak};

use pelton_broker::LogState;
use pelton_sys::log;
use pelton_sys::logging::{Level, Site};

pub(crate) use file_watch::FileWatch;

/// A sync that has been in flight for this long makes its shard unhealthy.
const SYNC_STALLED_NS: u64 = 30_000_000_000;

macro_rules! failure_kinds {
    ($($(#[$doc:meta])+ $kind:ident = $level:ident $name:literal,)+) => {
        /// A kind of failure. Each occurrence is counted and logged.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum FailureKind {
            $($(#[$doc])+ $kind,)+
        }

        impl FailureKind {
            /// Every kind.
            pub const ALL: &[FailureKind] = &[$(FailureKind::$kind),+];

            /// The `event` field of its log lines, and the `kind` label of its metric.
            #[must_use]
            pub fn name(self) -> &'static str {
                [$($name),+][self as usize]
            }
        }

        static SITES: [Site; KINDS] = [$(Site::new(Level::$level, $name)),+];
    };
}

const KINDS: usize = FailureKind::ALL.len();

failure_kinds! {
    /// A write or sync failed, and the log accepts nothing until it is reopened.
    LogPoisoned = ERROR "log_poisoned",
    /// The log began to refuse sends because the disk is full.
    DiskFull = ERROR "disk_full",
    /// The log began to refuse sends because no segment can be created, although there is space.
    NoSegment = ERROR "no_segment",
    /// An operation on a segment file failed, or recovery learned that a write had failed.
    DiskError = WARN "disk_error",
    /// A stored entry failed verification.
    DamagedEntry = ERROR "damaged_entry",
    /// Recovery cut an incomplete write from the end of the log.
    TailCut = WARN "tail_cut",
    /// Recovery found data missing, and the options accept that.
    DataLost = ERROR "data_lost",
    /// io_uring is unavailable, so the shard uses the thread pool.
    IoUringFallback = WARN "io_uring_fallback",
    /// The shard could not be pinned to a CPU.
    PinFailed = WARN "pin_failed",
    /// A message handler panicked and was detached.
    HandlerPanicked = ERROR "handler_panicked",
    /// A dead letter could not be stored.
    DeadLetterFailed = WARN "dead_letter_failed",
    /// The server's listener on this shard panicked.
    ListenerLost = ERROR "listener_lost",
    /// The shard itself panicked.
    ShardDied = ERROR "shard_died",
    /// A health check found the shard or its disk stalled.
    Stalled = WARN "stalled",
    /// A file or folder of the data directory was deleted or replaced while the engine was running.
    FilesLost = ERROR "files_lost",
    /// The data directory was renamed while the engine was running. The engine goes on using it.
    DirectoryMoved = WARN "directory_moved",
    /// Recovery found a file that is shorter than it was made, so entries may be lost.
    FileTruncated = ERROR "file_truncated",
}

/// Why a shard cannot store or serve messages.
// The server shows these texts without authentication, so they name no files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Unhealthy {
    /// The shard was shut down or has panicked.
    #[error("the shard has stopped")]
    Stopped,
    /// The event loop is blocked, for example by a handler.
    #[error("the shard has been unresponsive for more than a second")]
    Unresponsive,
    /// A write or sync failed. This lasts until the engine is reopened.
    #[error("the log is poisoned by a failed write or sync; check the disk and restart")]
    Poisoned,
    /// Sends are refused until space is freed.
    #[error("the disk is full")]
    DiskFull,
    /// Sends are refused until a segment file can be created.
    #[error("no segment file can be created")]
    NoSegment,
    /// The disk does not respond.
    #[error("a disk sync has been pending for more than 30 seconds")]
    DiskStalled,
    /// The server accepts no connections on this shard.
    #[error("the listener is gone after a panic")]
    ListenerLost,
    /// Files that the shard needs were deleted or replaced, so it stores nothing more. This lasts
    /// until the engine is reopened.
    #[error("files of the data directory were deleted or replaced; stop, and restore or repair it")]
    FilesLost,
    /// A read of stored entries, or a collection, has been failing for ten seconds. This ends by itself
    /// once a retry has succeeded or is no longer needed.
    #[error("reading or collecting stored entries keeps failing; see disk_error in the log")]
    DiskFailing,
}

/// A snapshot of one shard's health.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardHealth {
    problem: Option<Unhealthy>,
    failures: [u64; KINDS],
}

impl ShardHealth {
    /// Returns why the shard cannot store or serve, or `None` if it is healthy.
    #[must_use]
    pub fn problem(&self) -> Option<Unhealthy> {
        self.problem
    }

    /// Returns the number of such failures since the engine was opened.
    #[must_use]
    pub fn failures(&self, kind: FailureKind) -> u64 {
        self.failures[kind as usize]
    }
}

/// Records the failures of a shard.
#[derive(Debug, Default)]
pub(crate) struct Monitor {
    shard: u32,
    failures: [AtomicU64; KINDS],
    refuses_sends: AtomicBool,
    /// Segment creation last failed for a reason other than space.
    no_segment: AtomicBool,
    listener_lost: AtomicBool,
    /// The last health check found a stall.
    stalled: AtomicBool,
    /// When the sync in flight began, or 0. The log has at most one.
    sync_began_ns: AtomicU64,
    /// Until when the shard is [`Unhealthy::DiskFailing`].
    failing_until_ns: AtomicU64,
    /// Weak, so that a stopped shard keeps no directory open.
    files: OnceLock<Weak<FileWatch>>,
}

impl Monitor {
    pub(crate) fn new(shard: u32) -> Monitor {
        Monitor {
            shard,
            ..Monitor::default()
        }
    }

    /// Counts and logs a failure.
    #[cold]
    pub(crate) fn report(&self, kind: FailureKind, message: fmt::Arguments<'_>) {
        self.failures[kind as usize].fetch_add(1, Relaxed);
        SITES[kind as usize].log(Some(self.shard), message);
    }

    /// `no_segment` is why segment creation fails, unless that is for lack of space.
    pub(crate) fn set_log_state(&self, state: &LogState, no_segment: Option<&str>) {
        self.no_segment.store(no_segment.is_some(), Relaxed);
        self.refuses_sends.store(*state != LogState::Open, Relaxed);
        let (kind, cause) = match (state, no_segment) {
            (LogState::Poisoned(error), _) => (
                FailureKind::LogPoisoned,
                format!("the log is poisoned: {error}"),
            ),
            (LogState::DiskFull, Some(error)) => (
                FailureKind::NoSegment,
                format!("no segment can be created: {error}"),
            ),
            (LogState::DiskFull, None) => (FailureKind::DiskFull, "the disk is full".to_owned()),
            (LogState::AtMargin, _) => (
                FailureKind::DiskFull,
                "the disk is nearly full, and the rest is kept for acks and outputs".to_owned(),
            ),
            (LogState::Open, _) => {
                return log!(
                    INFO,
                    "log_resumed",
                    "the log of shard {} has space again",
                    self.shard
                );
            }
        };
        self.report(kind, format_args!("refusing durable sends: {cause}"));
    }

    pub(crate) fn set_listener_lost(&self, lost: bool) {
        self.listener_lost.store(lost, Relaxed);
        if lost {
            self.report(
                FailureKind::ListenerLost,
                format_args!("{}", Unhealthy::ListenerLost),
            );
        }
    }

    fn set_files(&self, files: &Arc<FileWatch>) {
        let _ = self.files.set(Arc::downgrade(files));
    }

    /// Returns the watch over the shard's files, unless it has no directory or has stopped.
    pub(crate) fn files(&self) -> Option<Arc<FileWatch>> {
        self.files.get()?.upgrade()
    }

    pub(crate) fn set_sync_began(&self, ns: Option<u64>) {
        self.sync_began_ns.store(ns.unwrap_or(0), Relaxed);
    }

    pub(crate) fn set_failing_until(&self, ns: u64) {
        self.failing_until_ns.store(ns, Relaxed);
    }

    fn problem(&self, is_responsive: bool, now_ns: u64) -> Option<Unhealthy> {
        let stall = match self.sync_began_ns.load(Relaxed) {
            _ if !is_responsive => Some(Unhealthy::Unresponsive),
            began_ns @ 1.. if now_ns.saturating_sub(began_ns) > SYNC_STALLED_NS => {
                Some(Unhealthy::DiskStalled)
            }
            _ => None,
        };
        // A stalled shard cannot report itself.
        if let (false, Some(stall)) = (self.stalled.swap(stall.is_some(), Relaxed), stall) {
            self.report(FailureKind::Stalled, format_args!("{stall}"));
        }
        // An idle shard does not check its files. A later call reports what this check finds.
        if let Some(files) = self.files() {
            files.request_check();
        }
        let has_failed = |kind: FailureKind| self.failures[kind as usize].load(Relaxed) > 0;
        let refusal = match self.no_segment.load(Relaxed) {
            true => Unhealthy::NoSegment,
            false => Unhealthy::DiskFull,
        };
        stall
            .or(has_failed(FailureKind::FilesLost).then_some(Unhealthy::FilesLost))
            .or(has_failed(FailureKind::LogPoisoned).then_some(Unhealthy::Poisoned))
            .or(self
                .listener_lost
                .load(Relaxed)
                .then_some(Unhealthy::ListenerLost))
            .or(self.refuses_sends.load(Relaxed).then_some(refusal))
            .or((now_ns < self.failing_until_ns.load(Relaxed)).then_some(Unhealthy::DiskFailing))
    }

    /// Combines what is recorded here with the state of the shard's thread.
    pub(crate) fn health(&self, is_alive: bool, is_stopped: bool, now_ns: u64) -> ShardHealth {
        let problem = match is_stopped {
            true => Some(Unhealthy::Stopped),
            false => self.problem(is_alive, now_ns),
        };
        let failures = self.failures.each_ref().map(|count| count.load(Relaxed));
        ShardHealth { problem, failures }
    }
}

#[cfg(test)]
mod tests {
    use pelton_sys::{AnchoredPath, Clock, IoPool};

    use super::*;

    #[test]
    fn a_health_check_leaves_the_file_system_to_the_pool() {
        let dir = tempfile::tempdir().unwrap();
        let name = AnchoredPath::open(dir.path()).unwrap().join("shard-0");
        name.create_dir().unwrap();
        let (folder, monitor) = (name.anchor().unwrap(), Arc::new(Monitor::new(0)));
        // One of the two threads runs calls, and this one occupies it.
        let pool = IoPool::new(2).unwrap();
        let (release, released) = std::sync::mpsc::channel::<()>();
        assert!(pool.calls().try_run(move || released.recv().unwrap_or(())));
        let _watch = FileWatch::new(name, folder, Arc::clone(&monitor), pool.calls());
        std::fs::remove_dir(dir.path().join("shard-0")).unwrap();
        assert!((0..1_000).all(|_| monitor.problem(true, 0).is_none()));
        drop(release);
        let clock = Clock::new();
        let end_ns = clock.now_ns() + 60_000_000_000;
        while monitor.problem(true, 0) != Some(Unhealthy::FilesLost) {
            assert!(clock.now_ns() < end_ns);
            std::thread::yield_now();
        }
    }

    #[test]
    fn hung_sync_is_unhealthy_until_it_completes_and_is_counted_once() {
        let monitor = Monitor::new(0);
        monitor.set_sync_began(Some(5));
        assert_eq!(monitor.problem(true, 5 + SYNC_STALLED_NS), None);
        for now_ns in [6 + SYNC_STALLED_NS, u64::MAX] {
            assert_eq!(monitor.problem(true, now_ns), Some(Unhealthy::DiskStalled));
        }
        monitor.set_sync_began(None);
        assert_eq!(monitor.problem(true, u64::MAX), None);
        assert_eq!(
            monitor.failures[FailureKind::Stalled as usize].load(Relaxed),
            1
        );
    }
}
