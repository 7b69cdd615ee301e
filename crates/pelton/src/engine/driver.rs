//! Running an engine on the caller's thread.

use std::fmt;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use crate::context::EngineContext;
use crate::port::{ShardHandle, nanos};
use crate::wait::WaitPolicy;
use crate::{Clock, ShardReport, Work};

/// The shutdown timeout of a dropped [`Driver`].
const DROP_DEADLINE: Duration = Duration::from_secs(5);

const DEADLOCK: &str = "the future waits for something that will never happen: the simulated \
     engine has nothing to do, nothing in flight and no deadline";

/// Runs an engine on the current thread. Created by
/// [`Builder::open_driven`](crate::Builder::open_driven).
///
/// A `Driver` is not `Send`. Handles work as usual on other threads. On this thread, blocking calls
/// return `WouldBlock`; pass their async counterparts to [`Driver::run_until`] instead.
///
/// Dropping the driver shuts the engine down, with a timeout of 5 seconds.
///
/// # In an event loop
/// Register the driver's [descriptor](AsFd) for reading with epoll, mio or another poller, edge- or
/// level-triggered. Whenever it is readable, call [`Driver::run_once`] once or more, and then poll
/// your consumers, receipts and requests. It covers the disk, timers, and calls on any thread
/// including this one, so the loop needs no timeout. Do not read from it.
///
/// Once the descriptor has been taken, messages of memory topics no longer bypass the shard, so that
/// each raises an event. The descriptor of a simulated engine is also readable while the engine waits
/// for its clock, and the `run_once` after an idle one advances that.
///
/// # Examples
/// ```
/// let (engine, mut driver) = pelton::Engine::in_memory().open_driven()?;
/// driver.run_until(async {
///     let topic = engine.topic("orders").begin().await?;
///     let mut consumer = topic.subscribe("billing").begin().await?;
///     let mut producer = topic.producer().begin().await?;
///
///     producer.send_async("order 1").await?.await?;
///     let message = consumer.recv_message_async().await?;
///     assert_eq!(message.payload(), b"order 1");
///     message.ack();
///     Ok::<(), Box<dyn std::error::Error>>(())
/// })?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Driver {
    inner: pelton_shard::Driver,
    waker: Arc<DriverWaker>,
    clock: Clock,
    wait: WaitPolicy,
}

impl Driver {
    /// Must be called on the thread that will drive the engine.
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

    /// Runs one turn of the event loop, processing up to 64 items. Never sleeps.
    ///
    /// If [`Work::items`] is 0 and [`Work::more`] is false, the engine is idle until new input or
    /// [`Work::next_deadline_ns`]. While a disk operation is in flight, that is at most 100 µs away.
    /// [`Driver::park`] and the [descriptor](Driver#in-an-event-loop) wait for the completion itself.
    ///
    /// Other threads can end those two waits, but not a sleep of your own.
    pub fn run_once(&mut self) -> Work {
        self.inner.run_once()
    }

    /// Runs the engine until `future` completes, and returns its output. Sleeps while idle. Entries
    /// whose receipts are complete have then been dispatched.
    ///
    /// # Panics
    /// Panics if the engine is simulated and the future can never complete.
    pub fn run_until<F: Future>(&mut self, future: F) -> F::Output {
        /// Bounds the sleep, because the doorbell misses a wake-up that arrives between the check
        /// of `woken` and parking.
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
                self.inner.dispatch_appends();
                return value;
            }
            loop {
                let work = self.inner.step();
                if self.waker.woken.load(Ordering::Acquire) {
                    break;
                }
                let can_progress = if !self.inner.is_done() {
                    work.items > 0 || work.more || self.inner.park(at_most)
                } else if self.inner.skip_to_alarm() {
                    true
                } else {
                    // The engine has stopped, so only another thread can still wake the future.
                    std::thread::park_timeout(RECHECK_INTERVAL);
                    !simulated
                };
                assert!(can_progress, "{DEADLOCK}");
            }
        }
    }

    /// Runs the engine for `time`, measured by the engine's clock. Sleeps while idle.
    pub fn run_for(&mut self, time: Duration) {
        let until_ns = self.clock.now_ns().saturating_add(nanos(time));
        while !self.inner.is_done() {
            let left_ns = until_ns.saturating_sub(self.clock.now_ns());
            if left_ns == 0 {
                return;
            }
            let work = self.inner.step();
            if work.items == 0 && !work.more {
                self.inner.park(Duration::from_nanos(left_ns));
            }
        }
    }

    /// Stops the shard like a crash, losing queued and in-flight work.
    pub(super) fn abort(&mut self) {
        self.inner.abort();
    }

    /// Sleeps until the engine has work or `at_most` elapses. Use it in a loop with
    /// [`Driver::run_once`].
    pub fn park(&mut self, at_most: Duration) {
        self.inner.park(at_most);
    }

    /// Shuts the engine down, running it for at most `wait` plus up to 1 second for disk I/O.
    ///
    /// Returns `None` if the shard stopped without a report.
    pub fn shutdown(&mut self, wait: Duration) -> Option<ShardReport> {
        self.inner.shutdown(wait)
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        // Do not run handlers while unwinding.
        if !std::thread::panicking() {
            self.shutdown(DROP_DEADLINE);
        }
        self.wait.unregister_driver();
    }
}

/// See [In an event loop](Driver#in-an-event-loop).
impl AsFd for Driver {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.inner.as_fd()
    }
}

impl AsRawFd for Driver {
    fn as_raw_fd(&self) -> RawFd {
        self.as_fd().as_raw_fd()
    }
}

impl fmt::Debug for Driver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Driver")
            .field("done", &self.inner.is_done())
            .finish_non_exhaustive()
    }
}

/// The waker used by [`Driver::run_until`].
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
