//! A single-threaded io_uring instance.

pub(crate) mod seccomp;
pub(crate) mod self_test;
pub(crate) mod setup;

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::marker::PhantomData;
use std::mem;
use std::os::fd::AsRawFd;
use std::ptr;
use std::sync::atomic::{AtomicU8, Ordering};

use io_uring::types::{CancelBuilder, Fd, Timespec};
use io_uring::{EnterFlags, IoUring, cqueue, opcode, squeue};

use crate::cpu::affinity::CpuSet;
use crate::event::notify::Notifier;
use crate::syscall::memory_file;
use crate::uring::setup::{Step, build_with_retry, negotiate};

/// Submission queue size.
pub(crate) const SQ_ENTRIES: u32 = 256;
/// Completion queue size, which also limits the operations in flight.
pub(crate) const CQ_ENTRIES: u32 = 1024;
/// Limits for bounded and unbounded kernel workers. Few operations need one, and a second would be
/// spawned later and inherit the shard's pinning (see [`Uring::spawn_worker`]).
const WORKERS_MAX: [u32; 2] = [1, 1];
/// Timeout for the operation that spawns the worker.
const WORKER_WAIT_NS: u64 = 1_000_000_000;
/// User data of operations whose completion is ignored.
pub(crate) const UNTRACKED: u64 = u64::MAX;
/// Issued directly, because the `io_uring` crate ties the registered index to a borrow.
const REGISTER_RING_FDS: libc::c_uint = 20;
const UNREGISTER_RING_FDS: libc::c_uint = 21;

/// An io_uring bound to the thread that created it.
///
/// Unlike [`IoUring`], it is `!Send` and `!Sync`: a SINGLE_ISSUER ring fails with EEXIST on any
/// other thread.
pub(crate) struct Uring {
    ring: IoUring,
    /// The registered index, or the descriptor itself.
    enter_fd: i32,
    registered: bool,
    step: Step,
    restricted: bool,
    no_iowait: bool,
    /// The user data of the entries that the kernel has not taken yet, oldest first.
    queued: VecDeque<u64>,
    refusal: Option<i32>,
    pub(crate) enters: u64,
    pub(crate) short_submits: u64,
    _thread: PhantomData<*mut ()>,
}

/// Ring configuration.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UringOptions {
    /// The first set of flags to try; 1 except in tests.
    pub(crate) first_step: Step,
    /// CPUs of the ring's workers.
    pub(crate) worker_cpus: CpuSet,
    /// Sizes of the submission and completion queues.
    pub(crate) entries: (u32, u32),
}

impl UringOptions {
    pub(crate) fn new(first_step: Step, worker_cpus: CpuSet) -> Self {
        Self {
            first_step,
            worker_cpus,
            entries: (SQ_ENTRIES, CQ_ENTRIES),
        }
    }
}

#[repr(C)]
struct RingFdUpdate {
    offset: u32,
    reserved: u32,
    data: u64,
}

/// `struct io_uring_getevents_arg`.
#[repr(C)]
struct WaitArgument {
    sigmask: u64,
    sigmask_size: u32,
    min_wait_us: u32,
    timeout: u64,
}

impl Uring {
    /// Creates a ring for the calling thread, with its eventfd registered but disabled.
    ///
    /// # Errors
    /// EINVAL if no set of flags is supported, EPERM or ENOSYS if io_uring is blocked, and ENOMEM
    /// if locked memory is exhausted.
    pub(crate) fn new(options: &UringOptions, notifier: &Notifier) -> io::Result<Self> {
        // Cache the supported step so that later rings skip the rejected ones.
        static SUPPORTED_STEP: AtomicU8 = AtomicU8::new(1);
        let first = options
            .first_step
            .max(Step(SUPPORTED_STEP.load(Ordering::Relaxed)));
        let ((ring, restricted), step) =
            negotiate(first, |step| build_with_retry(step, options.entries))?;
        if options.first_step.0 <= 1 {
            SUPPORTED_STEP.store(step.0, Ordering::Relaxed);
        }
        let submitter = ring.submitter();
        submitter.register_eventfd(notifier.raw_fd())?;
        // These must precede the first operation, as they do not affect existing workers. Before
        // Linux 5.15 they fail and workers inherit the shard's CPU, which only costs speed.
        let _ = submitter.register_iowq_max_workers(&mut { WORKERS_MAX });
        if !options.worker_cpus.is_empty() {
            let _ = submitter.register_iowq_aff(&options.worker_cpus.to_libc());
        }
        let enter_fd = ring.as_raw_fd();
        let no_iowait = ring.params().is_feature_no_iowait();
        let mut uring = Self {
            ring,
            enter_fd,
            registered: false,
            step,
            restricted,
            no_iowait,
            queued: VecDeque::with_capacity(options.entries.0 as usize),
            refusal: None,
            enters: 0,
            short_submits: 0,
            _thread: PhantomData,
        };
        uring.disarm();
        uring.register_ring_fd();
        // Best effort: on failure, the worker runs on the shard's CPU, which only costs speed.
        let _ = uring.spawn_worker(&options.worker_cpus);
        Ok(uring)
    }

    /// Spawns the kernel worker with the affinity mask `cpus`.
    ///
    /// A worker inherits the submitting thread's mask, and since Linux 6.2 the registered affinity
    /// cannot widen a user-set mask. This thread therefore adopts `cpus`, submits a sync, which
    /// always runs on a worker, and restores its mask. The last idle worker never exits.
    fn spawn_worker(&mut self, cpus: &CpuSet) -> io::Result<()> {
        let own = CpuSet::of_this_thread()?;
        if cpus.is_empty() {
            return Ok(());
        }
        let file = memory_file()?;
        let sync = opcode::Fsync::new(Fd(file.as_raw_fd())).build();
        cpus.apply_if_different()?;
        // SAFETY: a sync points to no memory.
        if unsafe { self.push(&sync.user_data(UNTRACKED)) } {
            self.wait_ns(WORKER_WAIT_NS);
            self.take(&mut [(0, 0)]);
        }
        own.apply_if_different()
    }

    pub(crate) fn step(&self) -> Step {
        self.step
    }

    pub(crate) fn restricted(&self) -> bool {
        self.restricted
    }

    /// Queues an entry. Returns false if the submission queue is full.
    ///
    /// # Safety
    /// Everything the entry points to must stay valid and untouched until its completion is reaped.
    pub(crate) unsafe fn push(&mut self, entry: &squeue::Entry) -> bool {
        let mut queue = self.ring.submission();
        // SAFETY: the caller keeps what the entry points to valid until its completion.
        let has_room = unsafe { queue.push(entry) }.is_ok();
        if has_room {
            self.queued.push_back(entry.get_user_data());
        }
        has_room
    }

    /// Returns whether an entry has been pushed, but not yet taken by the kernel.
    pub(crate) fn is_queued(&self, user_data: u64) -> bool {
        self.queued.contains(&user_data)
    }

    /// Returns the errno of an enter that failed for a lasting reason, such as a seccomp filter.
    pub(crate) fn refusal(&self) -> Option<i32> {
        self.refusal
    }

    /// Submits queued entries and runs deferred task work with at most one enter. Returns false if
    /// there was no work or the caller must reap first (EAGAIN, ENOMEM, EBUSY).
    pub(crate) fn flush(&mut self, in_flight: usize) -> bool {
        let queue = self.ring.submission();
        let queued = queue.len();
        let flagged = queue.taskrun() || queue.cq_overflow();
        drop(queue);
        // Step 5 has no flag for pending task work.
        if queued == 0 && !flagged && (self.step.0 < 5 || in_flight == 0) {
            return false;
        }
        match self.enter(u32::try_from(queued).unwrap_or(u32::MAX), 0, None) {
            Ok(taken) => {
                self.short_submits += u64::from(taken < queued);
                taken > 0 || flagged
            }
            Err(_) => false,
        }
    }

    /// Blocks for up to `timeout_ns` until a completion arrives. For startup and shutdown only.
    pub(crate) fn wait_ns(&mut self, timeout_ns: u64) {
        let queued = self.ring.submission().len();
        let timeout = timespec(timeout_ns);
        let _ = self.enter(u32::try_from(queued).unwrap_or(u32::MAX), 1, Some(&timeout));
    }

    /// Enters with GETEVENTS, retrying EINTR unless there is a timeout. An error is transient
    /// unless it sets [`Uring::refusal`].
    fn enter(
        &mut self,
        to_submit: u32,
        wait_for: u32,
        timeout: Option<&Timespec>,
    ) -> io::Result<usize> {
        let mut flags = EnterFlags::GETEVENTS;
        flags.set(EnterFlags::REGISTERED_RING, self.registered);
        let mut argument = WaitArgument {
            sigmask: 0,
            sigmask_size: 0,
            min_wait_us: 0,
            timeout: 0,
        };
        let (pointer, size) = match timeout {
            None => (ptr::null(), 0),
            Some(timespec) => {
                flags |= EnterFlags::EXT_ARG;
                flags.set(EnterFlags::NO_IOWAIT, self.no_iowait);
                argument.timeout = ptr::from_ref(timespec) as u64;
                (&raw const argument, mem::size_of::<WaitArgument>())
            }
        };
        loop {
            self.enters += 1;
            let error = match self.enter_once(to_submit, wait_for, flags, (pointer, size)) {
                Ok(taken) => {
                    self.queued.drain(..taken.min(self.queued.len()));
                    return Ok(taken);
                }
                Err(error) => error,
            };
            match error.raw_os_error() {
                // These normally pass, but a filter can return any number.
                errno @ Some(
                    libc::EINTR | libc::EAGAIN | libc::EBUSY | libc::ENOMEM | libc::ETIME,
                ) if timeout.is_none() && self.is_filtered() => {
                    self.refusal = errno;
                    return Err(error);
                }
                Some(libc::EINTR) if timeout.is_none() => {}
                // A completion was lost, another thread used the ring, or it was closed. It is no
                // longer known which buffers the kernel may write to.
                Some(errno @ (libc::EBADR | libc::EEXIST | libc::EBADF)) => {
                    eprintln!("pelton: io_uring enter failed with errno {errno}; aborting");
                    std::process::abort();
                }
                Some(libc::EINTR | libc::EAGAIN | libc::EBUSY | libc::ENOMEM | libc::ETIME) => {
                    return Err(error);
                }
                errno => {
                    self.refusal = errno;
                    return Err(error);
                }
            }
        }
    }

    /// Returns whether even an enter that asks for nothing fails, which the kernel itself has no cause for.
    #[cold]
    fn is_filtered(&self) -> bool {
        // SAFETY: the call submits nothing, waits for nothing and passes no pointer.
        unsafe {
            libc::syscall(
                libc::SYS_io_uring_enter,
                self.ring.as_raw_fd(),
                0,
                0,
                0,
                0_usize,
                0_usize,
            ) < 0
        }
    }

    fn enter_once(
        &mut self,
        to_submit: u32,
        wait_for: u32,
        flags: EnterFlags,
        (argument, size): (*const WaitArgument, usize),
    ) -> io::Result<usize> {
        #[cfg(test)]
        if let Some(errno) = crate::hooks::next_enter() {
            return Err(io::Error::from_raw_os_error(errno));
        }
        let (call, fd, bits) = (libc::SYS_io_uring_enter, self.enter_fd, flags.bits());
        // SAFETY: `self` owns the open ring; the argument is null or outlives the call; the callers
        // of `push` guarantee that the queued entries are valid.
        let taken = unsafe { libc::syscall(call, fd, to_submit, wait_for, bits, argument, size) };
        usize::try_from(taken).map_err(|_| io::Error::last_os_error())
    }

    /// Fills `into` with the user data and result of completions. Returns their number.
    pub(crate) fn take(&mut self, into: &mut [(u64, i32)]) -> usize {
        let mut taken = 0;
        let mut queue = self.ring.completion();
        while taken < into.len() {
            let Some(entry) = queue.next() else { break };
            // No multishot operation is used, but never treat such a completion as final.
            if !cqueue::more(entry.flags()) {
                into[taken] = (entry.user_data(), entry.result());
                taken += 1;
            }
        }
        taken
    }

    /// Returns whether submissions, completions, task work or a refusal are pending.
    pub(crate) fn work_pending(&mut self) -> bool {
        let queue = self.ring.submission();
        let queued = !queue.is_empty() || queue.taskrun() || queue.cq_overflow();
        drop(queue);
        queued || !self.ring.completion().is_empty() || self.refusal.is_some()
    }

    /// Returns the completion queue's overflow count. A nonzero value indicates a bug.
    pub(crate) fn overflow(&mut self) -> u32 {
        self.ring.completion().overflow()
    }

    /// Enables eventfd notifications.
    pub(crate) fn arm(&mut self) {
        self.ring.completion().enable_eventfd();
    }

    /// Disables eventfd notifications, which a polling shard does not need.
    pub(crate) fn disarm(&mut self) {
        self.ring.completion().disable_eventfd();
    }

    /// Cancels all operations, waiting up to `timeout_ns`. Returns false if synchronous
    /// cancellation is unsupported (before Linux 6.0).
    pub(crate) fn cancel_all(&mut self, timeout_ns: u64) -> bool {
        let timeout = timespec(timeout_ns);
        let cancelled = self
            .ring
            .submitter()
            .register_sync_cancel(Some(timeout), CancelBuilder::any());
        !matches!(
            cancelled.map_err(|error| error.raw_os_error()),
            Err(Some(libc::EINVAL))
        )
    }

    /// Registers the ring descriptor, which saves 60 of 480 ns per enter.
    fn register_ring_fd(&mut self) {
        let data = u64::try_from(self.ring.as_raw_fd()).expect("an open descriptor");
        let mut update = RingFdUpdate {
            offset: u32::MAX,
            reserved: 0,
            data,
        };
        let (call, fd) = (libc::SYS_io_uring_register, self.ring.as_raw_fd());
        let pointer = &raw mut update;
        // SAFETY: the pointer covers one update, which outlives the call.
        if unsafe { libc::syscall(call, fd, REGISTER_RING_FDS, pointer, 1) } == 1 {
            self.enter_fd = i32::try_from(update.offset).expect("a small index");
            self.registered = true;
        }
    }
}

fn timespec(ns: u64) -> Timespec {
    Timespec::new()
        .sec(ns / 1_000_000_000)
        .nsec(u32::try_from(ns % 1_000_000_000).unwrap_or(0))
}

impl Drop for Uring {
    fn drop(&mut self) {
        if !self.registered {
            return;
        }
        // The registration would keep the ring and its locked memory until the thread exits.
        let offset = u32::try_from(self.enter_fd).expect("a small index");
        let mut update = RingFdUpdate {
            offset,
            reserved: 0,
            data: 0,
        };
        let (call, fd) = (libc::SYS_io_uring_register, self.ring.as_raw_fd());
        let pointer = &raw mut update;
        // SAFETY: the pointer covers one update, which outlives the call.
        unsafe { libc::syscall(call, fd, UNREGISTER_RING_FDS, pointer, 1) };
    }
}

impl fmt::Debug for Uring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Uring")
            .field("step", &self.step)
            .finish_non_exhaustive()
    }
}
