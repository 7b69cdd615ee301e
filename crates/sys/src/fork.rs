//! Keeps a forked child away from what it has inherited.
//!
//! The child has a copy of every handle, but none of the threads that serve them. A handler that runs
//! in the child closes those copies, so that their existing checks fail and the parent pays nothing
//! for each message.

use std::cell::Cell;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError, Weak};

type Registry = Vec<Weak<dyn CloseOnFork>>;

static REGISTRY: Mutex<Registry> = Mutex::new(Vec::new());
/// The number of forks that have led to this process.
static DEPTH: AtomicU32 = AtomicU32::new(0);

thread_local! {
    /// Held across a fork, so that the child does not find the registry half changed.
    static HELD: Cell<Option<MutexGuard<'static, Registry>>> = const { Cell::new(None) };
}

/// Tells a process from its ancestors, once anything has been passed to [`close_on_fork`]. The default
/// is the current process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process(u32);

impl Process {
    /// A value that is never [current](Process::is_current).
    pub const NONE: Process = Process(u32::MAX);

    /// Returns `false` in a child that was forked after this value was created.
    #[inline(always)]
    #[must_use]
    pub fn is_current(self) -> bool {
        self == Process::default()
    }
}

impl Default for Process {
    #[inline(always)]
    fn default() -> Process {
        Process(DEPTH.load(Ordering::Relaxed))
    }
}

/// State that must not be used in a forked child.
pub trait CloseOnFork: Send + Sync {
    /// Runs in the child before `fork` returns. It must not lock, allocate or call a waker, because
    /// the other threads have vanished in the middle of their work.
    fn close_in_child(&self);
}

/// Has `state` closed in every child that is forked while it lives.
pub fn close_on_fork<T: CloseOnFork + 'static>(state: &Arc<T>) {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        // SAFETY: the handlers are functions of this program, and do not unwind.
        unsafe { libc::pthread_atfork(Some(hold), Some(release), Some(close)) };
    });
    let mut registry = lock();
    if registry.len() == registry.capacity() {
        registry.retain(|it| it.strong_count() > 0);
        // The next sweep is then at least as many calls away as this one has left entries.
        let live = registry.len();
        registry.reserve(live);
    }
    registry.push(Arc::<T>::downgrade(state));
}

fn lock() -> MutexGuard<'static, Registry> {
    REGISTRY.lock().unwrap_or_else(PoisonError::into_inner)
}

extern "C" fn hold() {
    let _thread_is_exiting = HELD.try_with(|held| held.set(Some(lock())));
}

extern "C" fn release() {
    drop(HELD.try_with(Cell::take));
}

extern "C" fn close() {
    DEPTH.fetch_add(1, Ordering::Relaxed);
    if let Ok(Some(registry)) = HELD.try_with(Cell::take) {
        (registry.iter().filter_map(Weak::upgrade)).for_each(|state| state.close_in_child());
    }
}

/// The descriptor of a locked file or a socket, which a child replaces by `/dev/null`. The child could
/// otherwise release the parent's lock, or keep either after the parent has died.
#[derive(Debug)]
pub(crate) struct LockedFd(RawFd);

impl LockedFd {
    /// The result must be dropped before `fd` is closed.
    pub(crate) fn new(fd: RawFd) -> Arc<LockedFd> {
        let locked = Arc::new(LockedFd(fd));
        close_on_fork(&locked);
        locked
    }
}

impl CloseOnFork for LockedFd {
    fn close_in_child(&self) {
        if let Ok(null) = std::fs::File::open("/dev/null") {
            // SAFETY: both descriptors are open, and the owner of the second still has an open one.
            unsafe { libc::dup3(null.as_raw_fd(), self.0, libc::O_CLOEXEC) };
        }
    }
}

/// For tests: forks a child that runs `body`, and is killed if that takes two minutes. Returns a
/// function that waits for the child, and tells whether `body` returned.
///
/// `body` must not need a lock that another thread may hold.
///
/// # Panics
/// If the process cannot fork.
#[cfg(feature = "test-fork")]
pub fn run_in_child(body: impl FnOnce()) -> Box<dyn FnOnce() -> bool> {
    // SAFETY: the child has its own copy of the address space, and never returns to the caller.
    let pid = crate::syscall::check(unsafe { libc::fork() }).expect("a fork");
    if pid == 0 {
        // SAFETY: alarm takes an integer and accesses no user memory.
        unsafe { libc::alarm(120) };
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(body));
        // SAFETY: _exit does not return and runs no handlers.
        unsafe { libc::_exit(result.is_err().into()) }
    }
    Box::new(move || {
        let mut status = 0;
        // SAFETY: the pointer covers one integer that this call may write.
        let waited = unsafe { libc::waitpid(pid, &raw mut status, 0) };
        waited == pid && status == 0
    })
}
