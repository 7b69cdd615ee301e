//! Asynchronous disk I/O for one shard.
//!
//! Reads use io_uring or the thread pool, commits io_uring or the commit thread, syncs the commit
//! thread, and file tasks the pool.

mod committer;
mod drive;
mod fallback;
#[cfg(test)]
pub(crate) mod fault;
pub(crate) mod op;
pub(crate) mod plan;
pub(crate) mod pool;
mod shutdown;
mod table;
pub(crate) mod tasks;

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};

use pelton_ordered::OrderedMap;

use pelton_rings::PageBuf;
pub use shutdown::Shutdown;

use crate::disk::committer::Committer;
use crate::disk::op::{CommitRoute, Completion, FileId, FileTask, Op, RawCompletion};
use crate::disk::plan::{Backend, DiskPlan, DiskReport};
use crate::disk::pool::{IoPool, Port};
use crate::disk::table::{CommitProgress, Kind, OpTable, Operation, ReadProgress};
use crate::disk::tasks::{Ballasts, TaskWork};
use crate::event::notify::Notifier;
use crate::fs::anchored::{Access, AnchoredPath};
use crate::fs::file::SegmentFile;
use crate::uring::{CQ_ENTRIES, Uring};

/// Equal to the size of the completion queue, which therefore cannot overflow.
const IN_FLIGHT_MAX: usize = CQ_ENTRIES as usize;

/// Runs a shard's reads, commits, syncs and file tasks. Must stay on the thread that created it:
///
/// ```compile_fail,E0277
/// fn assert_send<T: Send>() {}
/// assert_send::<pelton_sys::Disk>();
/// ```
///
/// Dropping it calls [`Disk::shutdown`] with a grace period of five seconds.
pub struct Disk {
    driver: Driver,
    committer: Committer,
    table: OpTable,
    files: OrderedMap<FileId, Arc<SegmentFile>>,
    ballasts: Option<Arc<Ballasts>>,
    pool: IoPool,
    port: Arc<Port>,
    /// The results that were taken from the port and not reaped yet, oldest first.
    results: VecDeque<RawCompletion>,
    /// Completions of operations on files that were not open.
    rejected: VecDeque<Completion>,
    /// Slots waiting for space in the driver's queue, oldest first.
    waiting: VecDeque<u32>,
    report: DiskReport,
    stale: u64,
    #[cfg(test)]
    pub(crate) faults: Option<crate::disk::fault::Faults>,
}

enum Driver {
    Uring(Box<Uring>),
    /// Like `Pread`. The ring is never entered again, and only keeps its counters.
    Refused(Box<Uring>),
    Pread,
}

/// Gauges and counters of a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskStats {
    /// Operations in flight, of every kind.
    pub in_flight: usize,
    /// Reads in flight.
    pub reads_in_flight: usize,
    /// Bytes requested by reads in flight.
    pub read_bytes_in_flight: usize,
    /// Syncs in flight, commits included.
    pub syncs_in_flight: usize,
    /// Calls to `io_uring_enter`.
    pub enters_total: u64,
    /// Calls to `io_uring_enter` that did not submit all queued entries.
    pub short_submits_total: u64,
    /// Short reads and commits that were resumed.
    pub short_transfers_total: u64,
    /// Retries after EINTR, EAGAIN or an unsupported I/O mode.
    pub retries_total: u64,
    /// Completions that matched no operation in flight.
    pub stale_total: u64,
    /// Completion queue overflows. A nonzero value indicates a bug.
    pub overflow_total: u64,
}

impl Disk {
    /// Creates a disk for the calling thread with the driver selected by `plan`.
    ///
    /// # Errors
    /// If the ring cannot be created, with a remedy in the message, or the commit thread cannot be
    /// spawned.
    pub fn open(plan: &DiskPlan, pool: &IoPool, notifier: &Notifier) -> io::Result<Self> {
        let mut report = plan.report().clone();
        let helpers = pool.policy();
        let driver = match plan.backend() {
            Backend::Pread => Driver::Pread,
            Backend::Uring => {
                let mut options = plan.uring_options();
                options.worker_cpus = helpers.cpus().unwrap_or(options.worker_cpus);
                let uring =
                    Uring::new(&options, notifier).map_err(|error| plan.explain_build(&error))?;
                report.built(uring.step(), uring.restricted());
                Driver::Uring(Box::new(uring))
            }
        };
        let port = Port::new(IN_FLIGHT_MAX, notifier.clone());
        Ok(Self {
            driver,
            committer: helpers.scope(Committer::start)?,
            table: OpTable::new(IN_FLIGHT_MAX),
            files: OrderedMap::new(),
            ballasts: None,
            pool: pool.clone(),
            port,
            results: VecDeque::with_capacity(IN_FLIGHT_MAX),
            rejected: VecDeque::new(),
            waiting: VecDeque::with_capacity(IN_FLIGHT_MAX),
            report,
            stale: 0,
            #[cfg(test)]
            faults: None,
        })
    }

    /// Returns the selected driver and the reason for any fallback.
    #[must_use]
    pub fn report(&self) -> &DiskReport {
        &self.report
    }

    /// Makes file tasks use and restore these ballasts.
    pub fn set_ballasts(&mut self, ballasts: Ballasts) {
        self.ballasts = Some(Arc::new(ballasts));
    }

    /// Returns the ids of the open files in ascending order.
    pub fn files(&self) -> impl Iterator<Item = FileId> {
        self.files.keys().copied()
    }

    /// Opens `path` as `file`. `direct` enables O_DIRECT.
    ///
    /// # Errors
    /// The error of `open` with the path, or `AlreadyExists` if the id is in use.
    pub fn open_file(
        &mut self,
        file: FileId,
        path: &AnchoredPath,
        access: Access,
        direct: bool,
    ) -> io::Result<()> {
        if self.files.contains_key(&file) {
            let text = format!("{file:?} is already in use; cannot open {}", path.display());
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, text));
        }
        self.files
            .insert(file, Arc::new(SegmentFile::open(path, access, direct)?));
        Ok(())
    }

    /// Removes `file` if it is open. A pool thread closes it after its last operation completes.
    pub fn close_file(&mut self, file: FileId) {
        if let Some(file) = self.files.remove(&file) {
            self.retire(file);
        }
    }

    /// Returns the open file with this id.
    #[must_use]
    pub fn file(&self, file: FileId) -> Option<&SegmentFile> {
        self.files.get(&file).map(Arc::as_ref)
    }

    /// Writes on the calling thread; see [`SegmentFile::write_at`].
    ///
    /// # Errors
    /// The error of `pwrite`, or EBADF if the file is not open.
    pub fn write_at(&self, file: FileId, offset: u64, bytes: &[u8]) -> io::Result<usize> {
        let file = self
            .file(file)
            .ok_or_else(|| io::Error::from_raw_os_error(libc::EBADF))?;
        file.write_at(offset, bytes)
    }

    /// Queues an operation. It starts by the next [`Disk::enter`] or [`Disk::reap`].
    ///
    /// # Errors
    /// Returns the operation if 1,024 are in flight or the disk has been shut down.
    pub fn submit(&mut self, user: u64, op: Op) -> Result<(), Op> {
        let closing = self.port.closing.load(Ordering::Relaxed);
        if closing || self.table.is_full() || self.rejected.len() == IN_FLIGHT_MAX {
            return Err(op);
        }
        let slot = match op {
            Op::Read {
                file,
                offset,
                len,
                memory,
                direct,
            } => {
                let len = (len as usize).min(memory.len());
                self.insert_transfer(user, file, memory, |file, memory| {
                    let mode = file.select_mode(direct, memory, offset, len);
                    Kind::Read(ReadProgress::new(offset, len, mode))
                })
            }
            Op::Commit {
                file,
                offset,
                memory,
                route,
            } => {
                let on_ring = route == CommitRoute::Ring && matches!(self.driver, Driver::Uring(_));
                self.insert_transfer(user, file, memory, |file, memory| {
                    let len = memory.len();
                    let mode = file.select_mode(true, memory, offset, len);
                    Kind::Commit(CommitProgress::new(offset, len, mode, on_ring))
                })
            }
            Op::Sync { file } => {
                let Some(file) = self.files.get(&file).cloned() else {
                    self.reject(user, None);
                    return Ok(());
                };
                let file = Some(file);
                Some(self.table.insert(Operation {
                    user,
                    file,
                    memory: None,
                    kind: Kind::Sync,
                }))
            }
            Op::Task(task) => {
                let file = match &*task {
                    FileTask::DropCache { file, .. } | FileTask::Write { file, .. } => {
                        self.files.get(file).cloned()
                    }
                    _ => None,
                };
                let work = Box::new(TaskWork {
                    task: *task,
                    file,
                    ballasts: self.ballasts.clone(),
                });
                let kind = Kind::Task(Some(work));
                Some(self.table.insert(Operation {
                    user,
                    file: None,
                    memory: None,
                    kind,
                }))
            }
        };
        let Some(slot) = slot else { return Ok(()) };
        if !self.waiting.is_empty() || !self.launch(slot) {
            self.waiting.push_back(slot);
        }
        Ok(())
    }

    /// Inserts a read or commit. If the file is not open, queues EBADF and returns `None`.
    fn insert_transfer(
        &mut self,
        user: u64,
        file: FileId,
        memory: PageBuf,
        kind: impl FnOnce(&SegmentFile, &PageBuf) -> Kind,
    ) -> Option<u32> {
        let Some(file) = self.files.get(&file).cloned() else {
            self.reject(user, Some(memory));
            return None;
        };
        let kind = kind(&file, &memory);
        Some(self.table.insert(Operation {
            user,
            file: Some(file),
            memory: Some(memory),
            kind,
        }))
    }

    /// Submits queued operations and lets the kernel post completions. Skips the system call if
    /// there is no work.
    pub fn enter(&mut self) {
        while let Some(slot) = self.waiting.front().copied() {
            if !self.launch(slot) {
                break;
            }
            self.waiting.pop_front();
        }
        if let Driver::Uring(uring) = &mut self.driver {
            uring.flush(self.table.ring_operations());
        }
    }

    /// Submits queued operations and passes up to about `max` completions to `done`.
    ///
    /// Returns their number. If it is at least `max`, more may be pending.
    pub fn reap(&mut self, max: usize, mut done: impl FnMut(Completion)) -> usize {
        let mut count = 0;
        loop {
            self.enter();
            let before = count;
            while let Some(completion) = self.rejected.pop_front() {
                done(completion);
                count += 1;
            }
            count += self.reap_pool(max.saturating_sub(count), &mut done);
            count += self.reap_ring(max.saturating_sub(count), &mut done);
            if let Driver::Uring(uring) = &self.driver
                && let Some(errno) = uring.refusal()
            {
                count += self.leave_ring(errno, &mut done);
            }
            #[cfg(test)]
            {
                count += self.reap_faults(&mut done);
            }
            if count >= max || count == before || !self.work_pending() {
                return count;
            }
        }
    }

    /// Enables wake-ups on completion. The caller must check [`Disk::work_pending`] afterwards and
    /// sleep only if it is false.
    pub fn arm_sleep(&mut self) {
        self.port.armed.store(true, Ordering::Relaxed);
        if let Driver::Uring(uring) = &mut self.driver {
            uring.arm();
        }
        // Pairs with the fence in `Port::complete` and the barrier in the kernel's eventfd check.
        fence(Ordering::SeqCst);
    }

    /// Disables wake-ups on completion.
    pub fn disarm(&mut self) {
        self.port.armed.store(false, Ordering::Relaxed);
        if let Driver::Uring(uring) = &mut self.driver {
            uring.disarm();
        }
    }

    /// Returns whether there is anything to submit or reap.
    pub fn work_pending(&mut self) -> bool {
        if !self.port.results.is_empty()
            || !self.results.is_empty()
            || !self.rejected.is_empty()
            || !self.waiting.is_empty()
        {
            return true;
        }
        match &mut self.driver {
            // Step 5 has no flag for pending task work, so enter before every sleep.
            Driver::Uring(uring) => {
                (uring.step().0 == 5 && uring.flush(self.table.ring_operations()))
                    || uring.work_pending()
            }
            Driver::Refused(_) | Driver::Pread => false,
        }
    }

    /// Returns the maximum sleep in nanoseconds. Except on x86-64, the kernel's flag update is not
    /// a full barrier, so sleeps are capped at 10 ms while operations are in flight.
    #[must_use]
    pub fn sleep_max_ns(&self) -> Option<u64> {
        let bounded = cfg!(not(target_arch = "x86_64")) && self.in_flight() > 0;
        bounded.then_some(10_000_000)
    }

    /// Returns the number of operations in flight.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.table.in_flight() + self.rejected.len()
    }

    /// Returns whether the commit thread is at work. It needs a CPU, so an adaptive shard should
    /// not spin.
    #[must_use]
    pub fn sync_in_flight(&self) -> bool {
        self.table.syncs + self.table.commits > self.table.ring_commits
    }

    /// Returns whether a commit is in flight on io_uring.
    #[must_use]
    pub fn commit_in_flight(&self) -> bool {
        self.table.ring_commits > 0
    }

    /// Returns the number of reads in flight. Shards spin longer while there are any.
    #[must_use]
    pub fn reads_in_flight(&self) -> usize {
        self.table.reads
    }

    /// Returns the current statistics.
    pub fn stats(&mut self) -> DiskStats {
        let mut stats = DiskStats {
            in_flight: self.in_flight(),
            reads_in_flight: self.table.reads,
            read_bytes_in_flight: self.table.read_bytes,
            syncs_in_flight: self.table.syncs + self.table.commits,
            short_transfers_total: self.table.short_transfers,
            retries_total: self.table.retries,
            stale_total: self.stale,
            ..DiskStats::default()
        };
        if let Driver::Uring(uring) | Driver::Refused(uring) = &mut self.driver {
            stats.enters_total = uring.enters;
            stats.short_submits_total = uring.short_submits;
            stats.overflow_total = u64::from(uring.overflow());
        }
        stats
    }

    fn reject(&mut self, user: u64, memory: Option<PageBuf>) {
        let result = Err(io::Error::from_raw_os_error(libc::EBADF));
        self.rejected.push_back(Completion {
            user,
            result,
            memory,
        });
    }
}

impl fmt::Debug for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Disk")
            .field("backend", &self.report.backend)
            .field("in_flight", &self.in_flight())
            .finish_non_exhaustive()
    }
}
