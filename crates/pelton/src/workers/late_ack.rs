//! Jobs whose ack waits for receipts, while their worker goes on.
//!
//! A [`LateAck`] registers a waker with its receipts, and the thread that calls that waker settles the job.
//! That is usually the shard's, so the ack does not depend on what the worker runs by then. If a
//! topic has to be synced after its receipts, the reply to that request settles the job in the same
//! way.
//!
//! Thousands of jobs can wait for one commit, and a waker for each would cost more than their sends. But
//! the receipts of one producer come in order. So a late ack *follows* the previous one whose first receipt
//! is of the same producer, and is first polled when that receipt has its outcome. Those that are then
//! complete share a sync.

use std::cell::RefCell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Wake, Waker};

use crossbeam_utils::atomic::AtomicCell;
use pelton_ordered::OrderedMap;

use super::job::{Job, JobError};
use super::progress::{Abandon, Outcome, Unfinished};
use super::replacements::{Awaited, Replacements, sync};
use super::run::Run;
use crate::error::ReceiptError;
use crate::job_sends::Outstanding;
use crate::port::OnceBox;
use crate::producer::Collected;
use crate::shed::push_shedding;
use crate::unsynced::Unsynced;
use crate::{Receipt, ReceivedMessage, eager, job_sends};

impl Job {
    /// Makes the job's ack wait for `receipt`, as it does for [the job's own sends](super::Workers#sends-of-jobs).
    ///
    /// Use it for a message that another thread or task has sent for the job.
    ///
    /// A call after the attempt has ended does nothing.
    pub fn ack_after(&self, receipt: Receipt) {
        let to_sync = receipt.written_topic().to_sync_for(self.durability());
        if to_sync.is_some() || !receipt.is_stored() {
            self.replacements().add(|it| {
                to_sync.into_iter().for_each(|topic| it.unsynced.add(topic));
                it.add(receipt, false, None);
            });
        }
    }

    /// Makes the ack wait for what the function has sent, if that has succeeded.
    #[inline]
    pub(super) fn adopt_outputs(&self, has_succeeded: bool) {
        if self.outputs().has_any() {
            self.adopt_any_outputs(has_succeeded);
        }
    }

    #[inline(never)]
    fn adopt_any_outputs(&self, has_succeeded: bool) {
        self.outputs().drain(|outputs| match has_succeeded {
            // They follow the ack, so the job will not send them again, and a failure counts as any other.
            _ if self.is_committed() => {
                outputs.sent.clear();
                outputs.written = Unsynced::default();
            }
            true => self.await_outputs(outputs),
            false => outputs.excuse(),
        });
    }

    /// Moves the sends that are not durable yet to those for which the ack waits.
    pub(super) fn await_outputs(&self, outputs: &mut Collected) {
        let mut unsynced = std::mem::take(&mut outputs.written);
        unsynced.keep_needed_for(self.durability());
        let sent = outputs.sent.drain(..);
        let mut sent = sent.filter(|it| !it.receipt.is_stored()).peekable();
        if sent.peek().is_some() || !unsynced.is_empty() {
            self.replacements().add(|all| {
                sent.for_each(|it| all.add(it.receipt, it.is_in_memory, it.route));
                all.unsynced.merge(unsynced);
            });
        }
    }

    /// Returns whether the worker itself has to wait for the job's receipts.
    ///
    /// A quota can hold a plain send until this very job is acked. The shard reports such a cycle only
    /// if it finds the workers waiting. And the next job of a batch would start without an ack, so in a
    /// keyed pool it could overtake a retry.
    #[inline]
    pub(super) fn must_await_receipts(&self, is_keyed: bool) -> bool {
        let is_held = || (self.replacements().lock().receipts.iter()).any(Awaited::holds_worker);
        self.replacements().has_any() && ((is_keyed && self.is_in_batch()) || is_held())
    }

    /// Waits for the job's receipts, so that the ack no longer has to. Only within
    /// a batch of a keyed pool does it also wait for their syncs.
    pub(super) async fn await_receipts(&self, is_keyed: bool) -> Result<(), JobError> {
        let Replacements {
            mut receipts,
            unsynced,
        } = self.replacements().take().unwrap_or_default();
        for awaited in receipts.drain(..) {
            awaited.wait().await?;
        }
        // The next job reuses the buffer.
        self.replacements().recycle(|it| it.receipts = receipts);
        if is_keyed && self.is_in_batch() {
            sync(unsynced)
                .await
                .inspect_err(|_| job_sends::note_refusal(job_sends::Refusal::Error))?;
        } else if !unsynced.is_empty() {
            self.replacements().add(|it| it.unsynced.merge(unsynced));
        }
        Ok(())
    }
}

/// A job whose function has returned `Ok`.
pub(super) struct LateAck {
    /// Taken by the first thread that finds the outcome, or that gives up waiting for it.
    unsettled: AtomicCell<Option<Box<Unsettled>>>,
    is_settled: AtomicBool,
    receipts: Vec<Awaited>,
    /// The receipts before this one have succeeded.
    stored: AtomicCell<usize>,
    /// Taken by the first thread that finds that all receipts have succeeded.
    unsynced: AtomicCell<Option<Box<Unsynced>>>,
    needs_sync: bool,
    /// Set once: by the late ack that follows it, or to nothing if it is too late for that.
    follower: OnceBox<Weak<LateAck>>,
    has_released_follower: AtomicBool,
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
            late.poll();
        }
    }
}

thread_local! {
    static LATEST: RefCell<Latest> = RefCell::default();
}

/// The late acks that this thread has begun last, by the [address](Receipt::turn) of their first receipt.
#[derive(Default)]
struct Latest {
    by_address: OrderedMap<usize, Weak<LateAck>>,
    prune_at: usize,
}

impl Latest {
    fn replace(&mut self, address: usize, late: Weak<LateAck>) -> Option<Arc<LateAck>> {
        if self.by_address.len() >= self.prune_at {
            self.by_address.retain(|_, it| it.strong_count() > 0);
            self.prune_at = 2 * self.by_address.len() + 16;
        }
        self.by_address.insert(address, late)?.upgrade()
    }
}

/// Late acks whose receipts have succeeded, by the topics that remain to be synced for them.
#[derive(Default)]
struct Syncs(Vec<(Unsynced, Vec<Weak<LateAck>>)>);

impl Syncs {
    fn add(&mut self, topics: Unsynced, late: Weak<LateAck>) {
        match self.0.last_mut() {
            Some((last, all)) if *last == topics => all.push(late),
            _ => self.0.push((topics, vec![late])),
        }
    }

    fn begin(self) {
        for (topics, all) in self.0 {
            eager::detach(async move {
                let result = sync(topics).await.map_err(JobError::from);
                let all = all.iter().filter_map(Weak::upgrade);
                all.for_each(|it| it.settle(result.clone(), true));
            });
        }
    }
}

impl LateAck {
    /// Settles `message` once the outcome of its receipts is known, and lists it in `all` until then.
    pub(super) fn begin(
        run: &Arc<Run>,
        all: &Outstanding<Vec<Weak<dyn Abandon>>>,
        message: ReceivedMessage,
        (job, attempt): (Unfinished, u32),
        Replacements { receipts, unsynced }: Replacements,
    ) {
        // A stop waits for it as for a worker.
        run.add_worker();
        let late = Arc::new(LateAck {
            unsettled: AtomicCell::new(None),
            is_settled: AtomicBool::new(false),
            receipts,
            stored: AtomicCell::new(0),
            needs_sync: !unsynced.is_empty(),
            unsynced: AtomicCell::new((!unsynced.is_empty()).then(|| Box::new(unsynced))),
            follower: OnceBox::default(),
            has_released_follower: AtomicBool::new(false),
            job,
            attempt,
            run: Arc::clone(run),
        });
        let _this = Arc::clone(&late);
        (late.unsettled).store(Some(Box::new(Unsettled { message, _this })));
        let listed: Weak<LateAck> = Arc::downgrade(&late);
        all.add(|all| push_shedding(all, listed, |it| it.strong_count() > 0));
        if !late.follow() {
            late.poll();
        }
    }

    fn first_receipt(&self) -> Option<&Receipt> {
        self.receipts.first().map(Awaited::receipt)
    }

    /// Returns whether an earlier late ack will poll this one.
    fn follow(self: &Arc<Self>) -> bool {
        let first = self.first_receipt().filter(|it| it.is_pending());
        let Some((address, number)) = first.and_then(Receipt::turn) else {
            return false;
        };
        let this = Arc::downgrade(self);
        let latest = LATEST.try_with(|it| it.borrow_mut().replace(address, this.clone()));
        let turn_of = |it: &LateAck| it.first_receipt().and_then(Receipt::turn);
        latest.ok().flatten().is_some_and(|latest| {
            turn_of(&latest).is_some_and(|it| it.1 < number)
                && latest.follower.get_or_init(|| this.clone()).ptr_eq(&this)
        })
    }

    /// Returns the follower to one caller, which has to poll it. No other can follow afterwards.
    fn release_follower(&self) -> Option<Arc<LateAck>> {
        match self.has_released_follower.swap(true, Ordering::AcqRel) {
            true => None,
            false => self.follower.get_or_init(Weak::new).upgrade(),
        }
    }

    /// Returns `None` if a receipt is pending, whose outcome then causes another poll.
    fn outcome(self: &Arc<Self>) -> Option<Result<(), ReceiptError>> {
        for (index, awaited) in self.receipts.iter().enumerate().skip(self.stored.load()) {
            let waker = || Waker::from(Arc::new(OnOutcome(Arc::downgrade(self))));
            if !awaited.receipt().is_stored()
                && let Err(error) = awaited.poll(&waker())?
            {
                return Some(Err(error));
            }
            self.stored.store(index + 1);
        }
        Some(Ok(()))
    }

    /// Polls this late ack, and its followers as far as their first receipts have outcomes.
    fn poll(self: Arc<Self>) {
        let (mut next, mut syncs) = (Some(self), Syncs::default());
        while let Some(late) = next {
            let outcome = late.outcome();
            let is_past_first = outcome.is_some() || late.stored.load() > 0;
            next = is_past_first.then(|| late.release_follower()).flatten();
            match outcome {
                Some(Ok(())) if late.needs_sync => {
                    if let Some(topics) = late.unsynced.take() {
                        syncs.add(*topics, Arc::downgrade(&late));
                    }
                }
                Some(result) => {
                    let is_excused = result.as_ref().is_err_and(ReceiptError::is_fault_of_engine);
                    late.settle(result.map_err(JobError::from), is_excused);
                }
                None => {}
            }
        }
        syncs.begin();
    }

    /// `is_excused` is as in [`Run::fail`].
    fn settle(&self, result: Result<(), JobError>, is_excused: bool) {
        if let Some(unsettled) = self.unsettled.take() {
            let outcome = match result {
                Ok(()) => {
                    unsettled.message.ack();
                    Outcome::Succeeded
                }
                Err(error) => self.run.fail(
                    unsettled.message,
                    (self.job, self.attempt),
                    &error,
                    is_excused,
                ),
            };
            self.run.late_counts.add_shared(outcome);
            // This follows the ack, so that the last flush covers every job that is not unfinished.
            self.is_settled.store(true, Ordering::Release);
            self.run.stop_waiting_for_worker();
        }
    }
}

impl Abandon for LateAck {
    fn abandon(&self) -> Option<Unfinished> {
        // The follower may belong to other workers, which go on.
        if let Some(follower) = self.release_follower() {
            follower.poll();
        }
        // The job goes back to the subscription when the pool closes.
        if let Some(unsettled) = self.unsettled.take() {
            unsettled.message.forget();
        }
        (!self.is_settled.load(Ordering::Acquire)).then_some(self.job)
    }
}
