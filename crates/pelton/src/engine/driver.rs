//! The mode in which the caller turns the loop.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use crate::context::EngineContext;
use crate::port::{ShardHandle, nanos};
use crate::wait::WaitPolicy;
use crate::{Clock, ShardReport, Work};

/// How long a dropped [`Driver`] takes at most to stop its shard in an orderly way.
const DROP_DEADLINE: Duration = Duration::from_secs(5);

const DEADLOCK: &str = "the future waits for something that will never happen: the simulated \
     engine has nothing to do, nothing in flight and no deadline";

/// Turns the one shard of an engine from [`crate::Builder::open_driven`], on the thread that opened it; it
/// cannot be sent to another one.
///
/// Handles work as ever, on any thread. On this one, blocking calls would wait for themselves: they
/// give `WouldBlock`, and the `begin` forms, receipts and receives go to [`Driver::run_until`].
/// Dropped, it stops the shard in an orderly way, for at most 5 s.
pub struct Driver {
    inner: pelton_shard::Driver,
    waker: Arc<DriverWaker>,
    clock: Clock,
    wait: WaitPolicy,
}

impl Driver {
    /// On the thread that will drive it.
    pub(super) fn new(inner: pelton_shard::Driver, engine: &EngineContext) -> Driver {
        let wait = engine.shards.wait_policy();
        wait.register_driver();
        let waker = Arc::new(DriverWaker {
            woken: AtomicBool::new(false),
            handle: engine.shards.at(0).clone(),
        });
        Driver {
            inner,
            waker,
            clock: engine.clock.clone(),
            wait,
        }
    }

    /// One turn: takes what is there, 64 items at most, and never sleeps. [`Work::items`] is 0 and
    /// [`Work::more`] false once there is nothing left to do before [`Work::next_deadline_ns`].
    pub fn run_once(&mut self) -> Work {
        self.inner.run_once()
    }

    /// Takes turns, and sleeps in between, until the future gives its value: a [`crate::Pending`], a
    /// [`crate::Receipt`], a [`crate::Recv`], or any other.
    ///
    /// # Panics
    /// The engine is simulated, and nothing that the future waits for will ever happen.
    pub fn run_until<F: Future>(&mut self, future: F) -> F::Output {
        /// A wake-up from another thread that comes between the look at the waker and the sleep rings
        /// a doorbell that nobody has announced; then this ends the sleep.
        const RECHECK_INTERVAL: Duration = Duration::from_millis(5);
        let simulated = self.inner.is_simulated();
        let at_most = if simulated {
            Duration::MAX
        } else {
            RECHECK_INTERVAL
        };
        let mut future = pin!(future);
        let waker = Waker::from(Arc::clone(&self.waker));
        loop {
            self.waker.woken.store(false, Ordering::Release);
            if let Poll::Ready(value) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                return value;
            }
            loop {
                let work = self.run_once();
                if self.waker.woken.load(Ordering::Acquire) {
                    break;
                }
                let can_progress = if self.inner.is_done() {
                    // Only other threads can wake the future now.
                    std::thread::park_timeout(RECHECK_INTERVAL);
                    !simulated
                } else {
                    work.items > 0 || work.more || self.inner.park(at_most)
                };
                assert!(can_progress, "{DEADLOCK}");
            }
        }
    }

    /// Takes turns, and sleeps in between, for so long by the engine's clock.
    pub fn run_for(&mut self, time: Duration) {
        let until_ns = self.clock.now_ns().saturating_add(nanos(time));
        while !self.inner.is_done() {
            let left_ns = until_ns.saturating_sub(self.clock.now_ns());
            if left_ns == 0 {
                return;
            }
            let work = self.run_once();
            if work.items == 0 && !work.more {
                self.inner.park(Duration::from_nanos(left_ns));
            }
        }
    }

    /// Ends the shard as a crash does: what is queued and in flight is lost.
    pub(super) fn abort(&mut self) {
        self.inner.abort();
    }

    /// Sleeps until there is something to do, for at most `at_most`: for loops of the caller's own
    /// around [`Driver::run_once`].
    pub fn park(&mut self, at_most: Duration) {
        self.inner.park(at_most);
    }

    /// Stops the shard and drives it to its end, for at most `wait` and up to 1 s for the disk. `None`
    /// if the shard ended without a report.
    pub fn shutdown(&mut self, wait: Duration) -> Option<ShardReport> {
        self.inner.shutdown(wait)
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        // While the thread unwinds, turning user code (handlers) again is no help.
        if !std::thread::panicking() {
            self.shutdown(DROP_DEADLINE);
        }
        self.wait.unregister_driver();
    }
}

impl fmt::Debug for Driver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Driver")
            .field("done", &self.inner.is_done())
            .finish_non_exhaustive()
    }
}

/// The waker of futures that a driver drives.
struct DriverWaker {
    woken: AtomicBool,
    handle: ShardHandle,
}

impl Wake for DriverWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.woken.store(true, Ordering::Release);
        self.handle.wake();
    }
}
