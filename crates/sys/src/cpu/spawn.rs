//! Starts threads that do not inherit the pinning or the signals of the thread that starts them.

use std::cell::Cell;
use std::io;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::thread::{self, Builder, JoinHandle};

use crate::cpu::affinity::CpuSet;
use crate::cpu::priority::{Priority, seccomp_filters};
use crate::cpu::process::{confine, unpin};
use crate::cpu::signals::{block_signals, with_signals_blocked};
use crate::event::flag::{Flag, SetOnDrop};

thread_local! {
    /// Applies to the threads that this one starts.
    static POLICY: Cell<ThreadPolicy> = Cell::default();
}

/// The CPUs and the priority of new threads. The default is the CPUs of the process, and an
/// inherited priority.
#[derive(Clone, Copy, Debug, Default)]
pub struct ThreadPolicy {
    cpus: Option<CpuSet>,
    priority: Priority,
    /// The number of seccomp filters under which setting a priority is known to be harmless.
    tested_filters: u32,
}

impl ThreadPolicy {
    /// Confines the threads to `cpus`, and also those that they start.
    #[must_use]
    pub fn with_cpus(self, cpus: Option<CpuSet>) -> ThreadPolicy {
        ThreadPolicy { cpus, ..self }
    }

    /// Makes each thread call [`set_priority`].
    #[must_use]
    pub fn with_priority(self, priority: Priority) -> ThreadPolicy {
        ThreadPolicy { priority, ..self }
    }

    pub(crate) fn with_tested_filters(self, tested_filters: u32) -> ThreadPolicy {
        ThreadPolicy {
            tested_filters,
            ..self
        }
    }

    /// Runs `start`, and applies this policy to the threads that it starts with [`spawn_named`].
    pub fn scope<T>(self, start: impl FnOnce() -> T) -> T {
        let _restore = RestorePolicy(POLICY.replace(self));
        start()
    }

    /// Runs `body` on a new thread with this policy, and waits for its result.
    ///
    /// # Errors
    /// If the thread cannot be spawned.
    pub fn run<T: Send>(self, name: &str, body: impl FnOnce() -> T + Send) -> io::Result<T> {
        let builder = Builder::new().name(name.to_owned());
        let body = move || {
            self.adopt();
            body()
        };
        thread::scope(|scope| {
            let thread = with_signals_blocked(|| builder.spawn_scoped(scope, body))?;
            Ok(thread.join().unwrap_or_else(|panic| resume_unwind(panic)))
        })
    }

    /// Returns the policy of the enclosing [scope](ThreadPolicy::scope), or else the one that this
    /// thread was started with, without its priority.
    pub(crate) fn current() -> ThreadPolicy {
        POLICY.get()
    }

    /// Returns the CPUs, or `None` for those of the process.
    #[must_use]
    pub fn cpus(&self) -> Option<CpuSet> {
        self.cpus
    }

    /// Applies to the calling thread, which is new.
    fn adopt(self) {
        POLICY.set(self.with_priority(Priority::Inherited));
        self.cpus.as_ref().map_or_else(unpin, confine);
        set_priority(self.priority);
    }
}

/// Sets the priority of the calling thread, unless it has a seccomp filter that its
/// [`ThreadPolicy`] has not tested, or the kernel refuses.
pub fn set_priority(priority: Priority) {
    if priority != Priority::Inherited && seccomp_filters() == Some(POLICY.get().tested_filters) {
        let _only_costs_latency = priority.apply();
    }
}

struct RestorePolicy(ThreadPolicy);

impl Drop for RestorePolicy {
    fn drop(&mut self) {
        POLICY.set(self.0);
    }
}

/// Starts a thread called `name` (the kernel keeps the first 15 bytes). It blocks asynchronous
/// signals. Unless a [`ThreadPolicy`] confines it, it runs on
/// [the CPUs of the process](crate::cpus_allowed), even if the caller is pinned.
///
/// # Errors
/// If the thread cannot be spawned.
pub fn spawn_named<T: Send + 'static>(
    name: &str,
    body: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    let (policy, adopted) = (ThreadPolicy::current(), Arc::new(Flag::default()));
    let adopting = SetOnDrop(Arc::clone(&adopted));
    let thread = with_signals_blocked(|| {
        Builder::new().name(name.to_owned()).spawn(move || {
            policy.adopt();
            drop(adopting);
            body()
        })
    })?;
    // Once its engine is open, a program may install a filter that forbids the calls of `adopt`.
    if policy.cpus.is_some() || policy.priority != Priority::Inherited {
        adopted.wait(None);
    }
    Ok(thread)
}

/// Like [`spawn_named`] with the default policy, for threads that `start` creates in another way, such
/// as those of a runtime. Each of them must first call the function that `start` receives.
pub fn start_threads<T>(start: impl FnOnce(fn()) -> T) -> T {
    let prepare = || {
        // A runtime may add threads later, from a thread of the program.
        block_signals();
        unpin();
    };
    with_signals_blocked(|| start(prepare))
}
