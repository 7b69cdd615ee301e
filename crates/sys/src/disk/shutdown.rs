//! Shuts a disk down without freeing memory that the kernel may still write to.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use io_uring::opcode;

use super::{Disk, Driver};
use crate::clock::nanos;
use crate::disk::op::Completion;
use crate::disk::table::OpTable;
use crate::uring::UNTRACKED;

/// Timeout for synchronous cancellation.
const CANCEL_NS: u64 = 1_000_000_000;
const DROP_GRACE: Duration = Duration::from_secs(5);

/// The result of [`Disk::shutdown`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shutdown {
    /// Operations that completed, successfully or not.
    pub completed: usize,
    /// Operations that timed out. Their buffers are leaked because the kernel may still write to
    /// them.
    pub leaked: usize,
}

impl Disk {
    /// Cancels operations and waits up to `grace` for them to complete.
    ///
    /// Completions are passed to `done`, cancelled ones with ECANCELED. Operations still in flight
    /// afterwards are leaked with their buffers, and an error is logged.
    pub fn shutdown(&mut self, grace: Duration, mut done: impl FnMut(Completion)) -> Shutdown {
        let start = Instant::now();
        self.port.closing.store(true, Ordering::Relaxed);
        let mut completed = self.reap(usize::MAX, &mut done);
        if self.in_flight() > 0 {
            self.cancel_all(grace);
        }
        while self.in_flight() > 0 {
            completed += self.reap(usize::MAX, &mut done);
            let left = grace.saturating_sub(start.elapsed());
            if self.in_flight() == 0 || left.is_zero() {
                break;
            }
            self.wait(left);
        }
        let leaked = self.in_flight();
        if leaked > 0 {
            crate::log!(
                ERROR,
                "disk_operations_leaked",
                "{leaked} disk operations did not complete within {grace:?} of shutdown; \
                 their memory is leaked because the kernel may still write to it"
            );
            std::mem::forget(std::mem::replace(&mut self.table, OpTable::new(0)));
            self.waiting.clear();
        }
        match self.committer.stop() {
            Some(thread) if leaked == 0 => drop(thread.join()),
            // It may be stuck in a commit, which must end before the data directory is unlocked.
            Some(thread) => self.pool.join_on_drop(thread),
            None => {}
        }
        Shutdown { completed, leaked }
    }

    fn cancel_all(&mut self, grace: Duration) {
        let slots = self.table.all_in_flight();
        let Driver::Uring(uring) = &mut self.driver else {
            return;
        };
        let timeout_ns = nanos(grace).min(CANCEL_NS);
        if uring.cancel_all(timeout_ns) {
            return;
        }
        for user_data in slots {
            let entry = opcode::AsyncCancel::new(user_data)
                .build()
                .user_data(UNTRACKED);
            // SAFETY: a cancel points to no memory.
            if !unsafe { uring.push(&entry) } {
                break;
            }
        }
    }

    /// Waits a moment, and at most `limit`, for operations to complete. Other threads wake only the poller,
    /// so their results are polled.
    fn wait(&mut self, limit: Duration) {
        match &mut self.driver {
            Driver::Uring(uring) if self.table.ring_operations() > 0 => {
                uring.wait_ns(nanos(limit.min(Duration::from_millis(10))));
            }
            _ => std::thread::sleep(limit.min(Duration::from_micros(200))),
        }
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.shutdown(DROP_GRACE, drop);
    }
}
