//! Jobs whose ack waits for receipts, while their worker goes on.
//!
//! A [`LateAck`] registers a waker with its receipts, and the thread that calls that waker settles the job.
//! That is usually the shard's, so the ack does not depend on what the worker runs by then.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard, PoisonError, Weak};
use std::task::{Wake, Waker};

use crossbeam_utils::atomic::AtomicCell;

use super::job::{Job, JobError};
use super::progress::{Outcome, Unfinished};
use super::run::Run;
use crate::{Receipt, ReceivedMessage};

impl Job {
    /// Makes the job's ack wait for `receipt`, such as that of a [follow-up](Job::send_follow_up).
    ///
    /// If the function returns `Ok`, the job is acked once all such messages are stored, and the
    /// attempt fails if one is not. So a crash cannot lose them. The job's
    /// [timeout](super::WorkersBuilder::timeout), a stop and the later jobs of its key all treat it
    /// as running until then.
    ///
    /// While follow-ups are stored, the worker runs other jobs, which matters on a busy disk. It
    /// waits for the receipts of plain sends, so that a full topic slows it down, and within a batch
    /// of a keyed pool, so that the key keeps its order.
    ///
    /// A job that calls [`Job::commit`] is settled by that write alone, so add its messages there. A
    /// call after the attempt has ended does nothing.
    pub fn ack_after(&self, receipt: Receipt) {
        self.receipts().push(receipt, is_outstanding);
    }

    /// Returns whether the worker itself has to wait for the receipts of [`Job::ack_after`].
    ///
    /// A quota can hold a plain send until this very job is acked. The shard reports such a cycle only
    /// if it finds the workers waiting. And the next job of a batch would start without an ack, so in a
    /// keyed pool it could overtake a retry.
    #[inline]
    pub(super) fn must_await_receipts(&self, is_keyed: bool) -> bool {
        let is_plain = || {
            self.receipts()
                .lock()
                .iter()
                .any(Receipt::is_subject_to_quota)
        };
        self.receipts().has_any() && ((is_keyed && self.is_in_batch()) || is_plain())
    }

    /// Waits for the receipts of [`Job::ack_after`], so that the ack no longer has to.
    pub(super) async fn await_receipts(&self) -> Result<(), JobError> {
        for receipt in self.receipts().take() {
            receipt.await?;
        }
        Ok(())
    }
}

fn is_outstanding(receipt: &Receipt) -> bool {
    !matches!(receipt.try_get(), Some(Ok(_)))
}

/// A list that belongs to one job or one worker, and sheds the items that no longer matter.
#[derive(Debug)]
pub(super) struct Outstanding<T> {
    #[expect(
        clippy::disallowed_types,
        reason = "neither a shard nor another worker locks it"
    )]
    items: std::sync::Mutex<Vec<T>>,
    /// Spares the jobs that use no list from locking it.
    has_any: AtomicBool,
}

impl<T> Default for Outstanding<T> {
    fn default() -> Self {
        Outstanding {
            items: Vec::new().into(),
            has_any: AtomicBool::new(false),
        }
    }
}

impl<T> Outstanding<T> {
    fn lock(&self) -> MutexGuard<'_, Vec<T>> {
        self.items.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn push(&self, item: T, matters: fn(&T) -> bool) {
        if !matters(&item) {
            return;
        }
        let mut items = self.lock();
        if items.len() == items.capacity() {
            items.retain(matters);
            let len = items.len();
            items.reserve(len);
        }
        items.push(item);
        self.has_any.store(true, Ordering::Relaxed);
    }

    #[inline]
    pub(super) fn has_any(&self) -> bool {
        self.has_any.load(Ordering::Relaxed)
    }

    #[inline]
    pub(super) fn take(&self) -> Vec<T> {
        if !self.has_any() {
            return Vec::new();
        }
        let mut items = self.lock();
        self.has_any.store(false, Ordering::Relaxed);
        std::mem::take(&mut *items)
    }
}

/// A job whose function has returned `Ok`.
pub(super) struct LateAck {
    /// Taken by the first thread that finds the outcome, or that gives up waiting for it.
    unsettled: AtomicCell<Option<Box<Unsettled>>>,
    is_settled: AtomicBool,
    receipts: Vec<Receipt>,
    /// The receipts before this one have succeeded.
    stored: AtomicCell<usize>,
    job: Unfinished,
    attempt: u32,
    run: Arc<Run>,
}

struct Unsettled {
    message: ReceivedMessage,
    /// The only lasting reference. A page of receipts can keep a waker that it never calls, and the
    /// late ack keeps that page, so a waker that owned the late ack would leak both.
    _this: Arc<LateAck>,
}

/// The waker of a late ack.
struct OnOutcome(Weak<LateAck>);

impl Wake for OnOutcome {
    fn wake(self: Arc<Self>) {
        if let Some(late) = self.0.upgrade() {
            late.poll(&Waker::from(self));
        }
    }
}

impl LateAck {
    /// Settles `message` once the outcome of its receipts is known, and lists it in `all` until then.
    pub(super) fn begin(
        run: &Arc<Run>,
        all: &Outstanding<Weak<LateAck>>,
        message: ReceivedMessage,
        (partition, attempt): (usize, u32),
        receipts: Vec<Receipt>,
    ) {
        // A stop waits for it as for a worker.
        run.add_worker();
        let position = message.position();
        let late = Arc::new(LateAck {
            unsettled: AtomicCell::new(None),
            is_settled: AtomicBool::new(false),
            receipts,
            stored: AtomicCell::new(0),
            job: Unfinished {
                partition,
                position,
            },
            attempt,
            run: Arc::clone(run),
        });
        let _this = Arc::clone(&late);
        (late.unsettled).store(Some(Box::new(Unsettled { message, _this })));
        all.push(Arc::downgrade(&late), |it| it.strong_count() > 0);
        Arc::new(OnOutcome(Arc::downgrade(&late))).wake();
    }

    /// Gives up the jobs of `all` that are not settled yet, and returns them. They go back to the
    /// subscription when the pool closes.
    pub(super) fn abandon(all: &Outstanding<Weak<LateAck>>) -> impl Iterator<Item = Unfinished> {
        all.take().into_iter().filter_map(|late| {
            let late = late.upgrade()?;
            if let Some(unsettled) = late.unsettled.take() {
                unsettled.message.forget();
            }
            (!late.is_settled.load(Ordering::Acquire)).then_some(late.job)
        })
    }

    /// Returns `None` if a receipt is pending, which then has `waker`.
    fn outcome(&self, waker: &Waker) -> Option<Result<(), JobError>> {
        for (index, receipt) in self.receipts.iter().enumerate().skip(self.stored.load()) {
            if let Err(error) = receipt.poll_detached(waker)? {
                return Some(Err(error.into()));
            }
            self.stored.store(index + 1);
        }
        Some(Ok(()))
    }

    fn poll(&self, waker: &Waker) {
        if let Some(result) = self.outcome(waker)
            && let Some(unsettled) = self.unsettled.take()
        {
            let outcome = match result {
                Ok(()) => {
                    unsettled.message.ack();
                    Outcome::Succeeded
                }
                Err(error) => self.run.fail(unsettled.message, self.attempt, &error),
            };
            self.run.late_counts.add_shared(outcome);
            // This follows the ack, so that the last flush covers every job that is not unfinished.
            self.is_settled.store(true, Ordering::Release);
            self.run.stop_waiting_for_worker();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_keeps_only_what_matters() {
        let (list, kept) = (Outstanding::default(), Arc::new(()));
        let is_alive = |it: &Weak<()>| it.strong_count() > 0;
        list.push(Weak::new(), is_alive);
        assert!(!list.has_any());
        list.push(Arc::downgrade(&kept), is_alive);
        for _ in 0..10_000 {
            list.push(Arc::downgrade(&Arc::new(())), is_alive);
        }
        let items = list.take();
        assert!(items.len() < 16 && is_alive(&items[0]) && !list.has_any());
    }
}
