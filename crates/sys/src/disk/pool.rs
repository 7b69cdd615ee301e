//! The thread pool for blocking I/O.

use std::fmt;
use std::io;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use crossbeam_channel::{Receiver, Sender, TrySendError, bounded, never, select};
use pelton_rings::PageBuf;
use pelton_rings::Stack;

use crate::cpu::priority::Priority;
use crate::cpu::spawn::{ThreadPolicy, spawn_named};
use crate::disk::op::{FileTask, RawCompletion};
use crate::disk::plan::{DiskChoice, kernel_release};
use crate::disk::tasks::{self, TaskWork};
use crate::event::notify::Notifier;
use crate::fs::file::{IoMode, SegmentFile};
use crate::uring::seccomp::try_priorities;

/// Queued reads of all shards. Excess operations wait in their shard's table, which bounds memory
/// without blocking.
const FAST_QUEUE_CAPACITY: usize = 1024;
/// Queued file tasks.
const SLOW_QUEUE_CAPACITY: usize = 256;

/// A shared I/O thread pool. Dropping the last clone joins the threads.
///
/// Thread 0 runs only reads and writes to the page cache, so that slow file tasks cannot starve them. For the same reason, metadata
/// commits have a thread of their own. One more, with a low priority, runs paced appends.
#[derive(Clone)]
pub struct IoPool(Arc<Pool>);

struct Pool {
    /// `None` once the pool closes.
    queues: Option<Queues>,
    calls: IoCalls,
    threads: Mutex<Vec<JoinHandle<()>>>,
    thread_count: usize,
    policy: ThreadPolicy,
    has_abandoned_write: AtomicBool,
}

struct Queues {
    fast: Sender<Job>,
    slow: Sender<Job>,
    metadata: Sender<Job>,
    background: Sender<Job>,
}

type Call = Box<dyn FnOnce() + Send>;

/// Runs closures that may block on the threads of an [`IoPool`]. It does not keep the pool alive, so a
/// closure may own one.
#[derive(Clone, Debug)]
pub struct IoCalls(Sender<Call>);

impl IoCalls {
    /// Queues `call` without blocking. Returns false if the queue is full or the pool is gone. A pool
    /// that is dropped may skip the calls that it has not begun.
    pub fn try_run(&self, call: impl FnOnce() + Send + 'static) -> bool {
        self.0.try_send(Box::new(call)).is_ok()
    }
}

/// A unit of work and the destination of its result.
pub(crate) struct Job {
    pub(crate) user_data: u64,
    pub(crate) work: Work,
    pub(crate) port: Arc<Port>,
}

pub(crate) enum Work {
    Read {
        file: Arc<SegmentFile>,
        mode: IoMode,
        offset: u64,
        range: (usize, usize),
        memory: PageBuf,
    },
    Commit {
        file: Arc<SegmentFile>,
        mode: IoMode,
        offset: u64,
        from: usize,
        memory: PageBuf,
    },
    Sync {
        file: Arc<SegmentFile>,
    },
    Task(Box<TaskWork>),
    /// Closes a file without reporting a result. The last close of an unlinked file frees its
    /// blocks, which takes 12 ms for 64 MiB.
    Close(Arc<SegmentFile>),
}

/// Returns results to one disk.
pub(crate) struct Port {
    /// Sized for all operations in flight, so it is never full. With a channel, the shard would have to wait
    /// for a thread that is preempted while it sends, as one with a low priority often is.
    pub(crate) results: Stack<RawCompletion>,
    /// Set while the shard is sleeping or about to sleep; results then signal the eventfd.
    pub(crate) armed: AtomicBool,
    /// Set on shutdown to cancel tasks that write much.
    pub(crate) closing: AtomicBool,
    notifier: Notifier,
}

/// Returns the pool size: 4 threads per shard, between 2 and 16 in total.
#[must_use]
pub fn pool_threads(shards: usize) -> usize {
    shards.saturating_mul(4).clamp(2, 16)
}

/// Returns the policy for the threads of an engine with a directory. Under a seccomp filter, it tries
/// priorities in a child process, but only where the probe of io_uring starts one too.
#[must_use]
pub fn thread_policy(choice: DiskChoice) -> ThreadPolicy {
    match choice != DiskChoice::Pread && kernel_release().1 >= Some((5, 16)) {
        true => try_priorities(ThreadPolicy::default()),
        false => ThreadPolicy::default(),
    }
}

impl IoPool {
    /// Starts `threads` threads (at least 2) named `pelton-io-N`, and `pelton-meta` and
    /// `pelton-collect`. They follow the current [`ThreadPolicy`], as do the threads of its disks.
    ///
    /// # Errors
    /// If a thread cannot be spawned.
    pub fn new(threads: usize) -> io::Result<Self> {
        let (fast, fast_jobs) = bounded(FAST_QUEUE_CAPACITY);
        let (slow, slow_jobs) = bounded(SLOW_QUEUE_CAPACITY);
        let (calls, queued_calls) = bounded(SLOW_QUEUE_CAPACITY);
        let thread_count = threads.max(2);
        let mut handles = Vec::with_capacity(thread_count);
        for index in 0..thread_count {
            let fast_jobs = fast_jobs.clone();
            let (slow_jobs, queued_calls) = if index == 0 {
                (never(), never())
            } else {
                (slow_jobs.clone(), queued_calls.clone())
            };
            let body = move || serve(&fast_jobs, &slow_jobs, &queued_calls);
            handles.push(spawn_named(&format!("pelton-io-{index}"), body)?);
        }
        let policy = ThreadPolicy::current();
        let mut dedicate = |name, priority| {
            let (queue, jobs) = bounded(SLOW_QUEUE_CAPACITY);
            let start = || spawn_named(name, move || serve(&jobs, &never(), &never()));
            handles.push(policy.with_priority(priority).scope(start)?);
            io::Result::Ok(queue)
        };
        let queues = Some(Queues {
            fast,
            slow,
            metadata: dedicate("pelton-meta", Priority::Inherited)?,
            background: dedicate("pelton-collect", Priority::Background)?,
        });
        Ok(Self(Arc::new(Pool {
            queues,
            calls: IoCalls(calls),
            threads: Mutex::new(handles),
            has_abandoned_write: AtomicBool::new(false),
            thread_count,
            policy,
        })))
    }

    /// Returns a handle that runs closures on this pool.
    #[must_use]
    pub fn calls(&self) -> IoCalls {
        self.0.calls.clone()
    }

    /// Returns whether a disk of this pool has given up a write whose end it cannot wait for.
    #[must_use]
    pub fn has_abandoned_write(&self) -> bool {
        self.0.has_abandoned_write.load(Ordering::Relaxed)
    }

    pub(super) fn policy(&self) -> ThreadPolicy {
        self.0.policy
    }

    pub(crate) fn abandon_write(&self) {
        self.0.has_abandoned_write.store(true, Ordering::Relaxed);
    }

    /// Makes dropping the last clone wait for `thread` too.
    pub(crate) fn join_on_drop(&self, thread: JoinHandle<()>) {
        if let Ok(mut threads) = self.0.threads.lock() {
            threads.push(thread);
        }
    }

    /// Queues a job, or returns it if the queue is full.
    pub(crate) fn try_send(&self, job: Job) -> Result<(), Job> {
        let queues = self
            .0
            .queues
            .as_ref()
            .expect("open as long as a handle lives");
        let queue = match &job.work {
            Work::Read { .. } => &queues.fast,
            Work::Task(work) if matches!(work.task, FileTask::Kv(_)) => &queues.metadata,
            // Receipts wait for it, and a stalled disk may hold all threads that take slow tasks.
            Work::Task(work) if matches!(work.task, FileTask::Write { .. }) => &queues.fast,
            Work::Task(work) if work.is_background() => &queues.background,
            _ => &queues.slow,
        };
        queue
            .try_send(job)
            .map_err(|(TrySendError::Full(job) | TrySendError::Disconnected(job))| job)
    }
}

impl Port {
    pub(crate) fn new(capacity: usize, notifier: Notifier) -> Arc<Self> {
        Arc::new(Self {
            results: Stack::new(capacity),
            armed: AtomicBool::new(false),
            closing: AtomicBool::new(false),
            notifier,
        })
    }

    fn complete(&self, done: RawCompletion) {
        let is_pushed = self.results.push(done).is_ok();
        debug_assert!(is_pushed, "there is a slot for each operation");
        // Pairs with the fence in `Disk::arm_sleep`: either the shard sees the result or this
        // thread sees the flag.
        fence(Ordering::SeqCst);
        if self.armed.load(Ordering::Relaxed) {
            self.notifier.wake();
        }
    }
}

/// Runs jobs until the queues are closed and empty.
fn serve(fast: &Receiver<Job>, slow: &Receiver<Job>, calls: &Receiver<Call>) {
    loop {
        if let Ok(job) = fast.try_recv() {
            run_job(job);
            continue;
        }
        let received = select! {
            recv(fast) -> job => job,
            recv(slow) -> job => job,
            recv(calls) -> call => match call {
                Ok(call) => {
                    // A panic must not cost the pool a thread.
                    let _ = catch_unwind(AssertUnwindSafe(call));
                    continue;
                }
                Err(closed) => Err(closed),
            },
        };
        match received {
            Ok(job) => run_job(job),
            // Both queues close together. Drain them before exiting.
            Err(_) => match fast.try_recv().or_else(|_| slow.try_recv()) {
                Ok(job) => run_job(job),
                Err(_) => return,
            },
        }
    }
}

pub(super) fn run_job(job: Job) {
    let Job {
        user_data,
        work,
        port,
    } = job;
    let (result, memory) = match work {
        Work::Read {
            file,
            mode,
            offset,
            range: (from, to),
            mut memory,
        } => {
            let result = file.read_once(mode, offset, &mut memory.as_mut_slice()[from..to]);
            (result, Some(memory))
        }
        Work::Commit {
            file,
            mode,
            offset,
            from,
            memory,
        } => {
            let result = file.commit_once(mode, offset, &memory.as_slice()[from..]);
            (result, Some(memory))
        }
        Work::Sync { file } => (file.sync_data().map(|()| 0), None),
        Work::Task(work) => {
            // An uncaught panic would leave the operation in flight forever.
            let run = AssertUnwindSafe(|| tasks::run(*work, &port.closing));
            let panicked = || (Err(io::Error::other("file work panicked")), None);
            catch_unwind(run).unwrap_or_else(|_| panicked())
        }
        Work::Close(file) => return drop(file),
    };
    port.complete(RawCompletion {
        user_data,
        result,
        memory,
    });
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.queues = None;
        let threads = self.threads.get_mut().map(mem::take).unwrap_or_default();
        for thread in threads {
            let _ = thread.join();
        }
    }
}

impl fmt::Debug for IoPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IoPool")
            .field("threads", &self.0.thread_count)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Port")
            .field("armed", &self.armed)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_metadata_commit_does_not_wait_for_other_file_work() {
        let (dir, pool) = (tempfile::tempdir().unwrap(), IoPool::new(2).unwrap());
        let (release, held) = bounded::<()>(0);
        assert!(pool.calls().try_run(move || held.iter().for_each(drop)));
        // From here on, the only thread for file tasks is busy until `release` is dropped.
        release.send(()).unwrap();
        let kv = crate::Kv::open(&dir.path().join("kv")).unwrap();
        let task = FileTask::Kv(crate::KvBatch {
            kv,
            writes: Vec::new(),
        });
        let work = Work::Task(Box::new(TaskWork {
            task,
            file: None,
            ballasts: None,
        }));
        let port = Port::new(1, Notifier::new().unwrap());
        let job = Job {
            user_data: 0,
            work,
            port: Arc::clone(&port),
        };
        assert!(pool.try_send(job).is_ok());
        let done = (0..60_000).find_map(|_| {
            std::thread::sleep(std::time::Duration::from_millis(1));
            port.results.pop()
        });
        assert!(done.unwrap().result.is_ok());
    }

    #[test]
    fn dropping_the_pool_waits_for_an_adopted_thread() {
        let pool = IoPool::new(2).unwrap();
        let (done, finished) = bounded(1);
        // The channel disconnects when the pool's drop has begun.
        let (fast, closed) = bounded::<Job>(0);
        let mut inner = Arc::into_inner(pool.0).unwrap();
        inner.queues.as_mut().unwrap().fast = fast;
        let pool = IoPool(Arc::new(inner));
        pool.join_on_drop(std::thread::spawn(move || {
            assert!(closed.recv().is_err());
            done.send(()).unwrap();
        }));
        drop(pool);
        assert_eq!(finished.try_recv(), Ok(()));
    }
}
