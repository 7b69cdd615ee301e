//! Publish receipts.
//!
//! The shard writes outcomes into shared, reusable pages. A receipt refers to one slot of a page,
//! so it needs no allocation or message of its own.

use std::collections::VecDeque;
use std::fmt;
use std::mem::ManuallyDrop;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::appends::Appends;
use crate::Position;
use crate::error::{FORKED, ReceiptError};
use crate::job_sends;
use crate::port::{
    OnceBox, Passage, ProducerSignal, RECEIPTS_PER_PAGE, ReceiptPage, ReceiptPages, ReceiptState,
    Refusal, WakerSeat, Watermark,
};
use crate::unsynced::WrittenTopic;
use crate::wait::{WaitPolicy, Waiter};

/// The future outcome of a send: the entry's position, or the reason it was not stored.
///
/// Call [`wait`](Receipt::wait) or `.await` it on any executor. Only one thread or task may wait on
/// a receipt at a time.
///
/// # Cancel safety
/// Dropping a receipt does not cancel the send, and [`Producer::flush`](crate::Producer::flush)
/// still reports a failure. The outcome can be read any number of times.
pub struct Receipt(ManuallyDrop<Outcome>);

enum Outcome {
    /// The producer has appended the entry itself.
    Stored(Position, WrittenTopic),
    /// It has appended the entry to a tail that has a watermark.
    Appended {
        position: Position,
        appends: Arc<Appends>,
        /// Taken by the first wait.
        seat: OnceBox<WakerSeat>,
    },
    /// The shard writes the outcome to a slot of a page.
    Paged {
        page: Arc<ReceiptPage>,
        index: u8,
        wait: WaitPolicy,
    },
}

/// The compiler's own drop of an `Outcome` is too large to be inlined. Each send to a memory topic would
/// call it, although that receipt owns nothing.
impl Drop for Receipt {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn drop(&mut self) {
        #[inline(never)]
        fn release(appends: Arc<Appends>, seat: OnceBox<WakerSeat>) {
            drop((seat, appends));
        }
        if matches!(*self.0, Outcome::Stored(..)) {
            return;
        }
        let empty = Outcome::Stored(Position::NOWHERE, WrittenTopic::NONE);
        match std::mem::replace(&mut *self.0, empty) {
            Outcome::Stored(..) => {}
            Outcome::Appended { appends, seat, .. } => release(appends, seat),
            Outcome::Paged { page, .. } => drop(page),
        }
    }
}

impl Receipt {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn new(outcome: Outcome) -> Receipt {
        Receipt(ManuallyDrop::new(outcome))
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn stored(position: Position, topic: WrittenTopic) -> Receipt {
        Receipt::new(Outcome::Stored(position, topic))
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn appended(position: Position, appends: Arc<Appends>) -> Receipt {
        Receipt::new(Outcome::Appended {
            position,
            appends,
            seat: OnceBox::default(),
        })
    }

    /// Returns whether a watermark decides its outcome.
    #[inline]
    pub(super) fn is_appended(&self) -> bool {
        matches!(*self.0, Outcome::Appended { .. })
    }

    /// Returns the page of an entry that was queued, and the entry's index there.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn place(&self) -> Option<(&Arc<ReceiptPage>, u8)> {
        match &*self.0 {
            Outcome::Stored(..) | Outcome::Appended { .. } => None,
            Outcome::Paged { page, index, .. } => Some((page, *index)),
        }
    }

    /// Returns the outcome if it is known, without blocking.
    ///
    /// A later send that bypasses the queue can have its outcome a moment sooner. Use
    /// [`Producer::flush`](crate::Producer::flush) to wait for all earlier sends.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # topic.create_subscription("billing", pelton::InitialPosition::Earliest)?;
    /// # let mut producer = topic.producer().open()?;
    /// let receipt = producer.send("order 1")?;
    /// producer.flush()?;
    /// assert!(matches!(receipt.try_get(), Some(Ok(_))));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn try_get(&self) -> Option<Result<Position, ReceiptError>> {
        self.poll_result(None)
    }

    /// Blocks until the entry has reached the topic's durability, and returns its position. The calling thread
    /// [may write it](crate::threading#threads-that-write).
    ///
    /// For a duplicate [id](crate::Message::id), it is that of the original. It is [`Position::NOWHERE`] for a
    /// duplicate [sequence](crate::Message::sequence) or a non-persistent topic.
    ///
    /// # Errors
    /// Every error except [`ReceiptError::Unknown`] and [`ReceiptError::WouldBlock`] means that the
    /// entry was not stored.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # topic.create_subscription("billing", pelton::InitialPosition::Earliest)?;
    /// # let mut producer = topic.producer().open()?;
    /// // Send both before waiting, so that they can share a write.
    /// let (first, second) = (producer.send("order 1")?, producer.send("order 2")?);
    /// assert!(first.wait()? < second.wait()?);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn wait(&self) -> Result<Position, ReceiptError> {
        self.write();
        self.wait_at_most(None)
            .map(|position| position.expect("a wait without a timeout returns a value"))
    }

    /// The part of [`Receipt::wait`] that does not wait for the shard, for simulations.
    #[doc(hidden)]
    #[inline]
    pub fn write(&self) {
        if let Outcome::Appended {
            position, appends, ..
        } = &*self.0
            && appends.passage(position.entry) == Passage::Pending
        {
            appends.write();
        }
    }

    /// Like [`Receipt::wait`], but returns `Ok(None)` after `timeout`. The call can be repeated.
    ///
    /// # Errors
    /// Same as [`Receipt::wait`].
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// # let topic = engine.topic("orders").open()?;
    /// # topic.create_subscription("billing", pelton::InitialPosition::Earliest)?;
    /// # let mut producer = topic.producer().open()?;
    /// use std::time::Duration;
    ///
    /// let receipt = producer.send("order 1")?;
    /// let position = receipt.wait_timeout(Duration::from_secs(60))?;
    /// assert!(position.is_some());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn wait_timeout(&self, timeout: Duration) -> Result<Option<Position>, ReceiptError> {
        self.wait_at_most(Some(timeout))
    }

    /// Returns whether the topic already had the message's [id](crate::Message::id) or
    /// [sequence](crate::Message::sequence), and so has stored nothing.
    ///
    /// It is `false` until the outcome is known. Call [`Receipt::wait`] first, or `(&mut receipt).await`.
    #[must_use]
    pub fn is_duplicate(&self) -> bool {
        matches!(&*self.0, Outcome::Paged { page, index, .. } if page.is_duplicate(*index))
    }

    fn wait_at_most(&self, timeout: Option<Duration>) -> Result<Option<Position>, ReceiptError> {
        let wait = match (self.try_get(), &*self.0) {
            (Some(result), _) => return result.map(Some),
            (None, Outcome::Paged { wait, .. }) if wait.may_block() => *wait,
            (None, Outcome::Appended { appends, .. }) if appends.wait.may_block() => appends.wait,
            (None, _) => return Err(ReceiptError::WouldBlock),
        };
        Waiter::new(wait)
            .wait(timeout, |waker| self.poll_result(waker))
            .transpose()
    }

    /// Keeps a refusal out of the report of the shutdown, even a later one, because the message will be
    /// sent again.
    pub(crate) fn excuse_failure(&self) {
        if let Some((page, index)) = self.place() {
            page.excuse(index);
        }
    }

    /// Returns why a send has failed. An unknown outcome counts as a failure of the log.
    pub(crate) fn refusal(&self) -> Refusal {
        match self.state() {
            ReceiptState::Refused(refusal) => refusal,
            _ => Refusal::Poisoned,
        }
    }

    /// Returns whether a backlog quota can make this receipt wait.
    pub(crate) fn is_subject_to_quota(&self) -> bool {
        matches!(&*self.0, Outcome::Paged { page, .. } if !page.producer.passes_quota())
    }

    /// Returns whether the entry is pending, and its topic takes nothing from its producer now.
    pub(crate) fn is_held(&self) -> bool {
        let has_obstacle = |(page, _): (&Arc<ReceiptPage>, u8)| page.producer.obstacle().is_some();
        self.is_pending() && self.place().is_some_and(has_obstacle)
    }

    /// Unlike [`Receipt::try_get`], this does not count as telling the program of a failure.
    pub(crate) fn is_stored(&self) -> bool {
        matches!(self.state(), ReceiptState::Stored(_))
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.state() == ReceiptState::Pending
    }

    fn state(&self) -> ReceiptState {
        match &*self.0 {
            Outcome::Stored(position, _) => ReceiptState::Stored(*position),
            Outcome::Appended {
                position, appends, ..
            } => match appends.passage(position.entry) {
                Passage::Pending => ReceiptState::Pending,
                Passage::Passed => ReceiptState::Stored(*position),
                Passage::Never => ReceiptState::Unknown,
            },
            Outcome::Paged { page, index, .. } => page.get(*index),
        }
    }

    /// Returns another receipt of the same send. Wait for it only with [`Receipt::poll_seated`].
    pub(super) fn duplicate(&self) -> Receipt {
        match &*self.0 {
            Outcome::Stored(position, topic) => Receipt::stored(*position, *topic),
            Outcome::Appended {
                position, appends, ..
            } => Receipt::appended(*position, Arc::clone(appends)),
            Outcome::Paged { page, index, wait } => Receipt::new(Outcome::Paged {
                page: Arc::clone(page),
                index: *index,
                wait: *wait,
            }),
        }
    }

    /// Returns whether both are of one send, which was not stored at once.
    pub(crate) fn is_same(&self, other: &Receipt) -> bool {
        self.turn().is_some_and(|it| Some(it) == other.turn())
    }

    /// Returns the address of the queue or ledger through which the entry has gone, and its number there.
    /// The entries of one address get their outcomes in that order, unless they are refused or duplicates.
    pub(crate) fn turn(&self) -> Option<(usize, u64)> {
        match &*self.0 {
            Outcome::Stored(..) => None,
            Outcome::Appended {
                position, appends, ..
            } => Some((Arc::as_ptr(appends).addr(), position.entry)),
            Outcome::Paged { page, index, .. } => Some((
                Arc::as_ptr(&page.producer).addr(),
                page.first_sequence + u64::from(*index),
            )),
        }
    }

    /// Returns the entry's topic if that is `Written`.
    pub(crate) fn written_topic(&self) -> WrittenTopic {
        match &*self.0 {
            Outcome::Stored(_, topic) => *topic,
            Outcome::Appended { appends, .. } => appends.written_topic,
            Outcome::Paged { page, wait, .. } => {
                let (engine_id, id) = (wait.engine_id(), page.producer.written_topic.get());
                id.map_or(WrittenTopic::NONE, |&id| WrittenTopic { engine_id, id })
            }
        }
    }

    /// Like [`Receipt::poll_result`], for a wait beside that of the program. It does not count as a wait
    /// of the job on this thread, or as telling the program of a failure. `register` must put `waker` into a
    /// seat among the flushes of a producer.
    pub(crate) fn poll_seated(
        &self,
        register: impl FnOnce(&ProducerSignal),
        waker: &Waker,
    ) -> Option<Result<Position, ReceiptError>> {
        let Outcome::Paged { page, index, wait } = &*self.0 else {
            return self.poll_result(Some(waker));
        };
        let get = || outcome(page.get(*index), &page.producer);
        let result = get().or_else(|| {
            register(&page.producer);
            get()
        });
        Some(result?.map_err(|error| blame_fork(error, *wait)))
    }

    /// Records that the job on this thread waits for this receipt.
    pub(crate) fn note_wait(&self) {
        if let Outcome::Paged { page, wait, .. } = &*self.0 {
            wait.note_send_wait(&page.producer);
        }
    }

    /// Leaves a failed send to the job on this thread, which has read the error from this receipt.
    #[cold]
    fn leave_to_job(&self) {
        self.turn().into_iter().for_each(job_sends::forget_output);
    }

    pub(crate) fn poll_result(
        &self,
        waker: Option<&Waker>,
    ) -> Option<Result<Position, ReceiptError>> {
        let (page, index, wait) = match &*self.0 {
            Outcome::Stored(position, _) => return Some(Ok(*position)),
            Outcome::Appended {
                position,
                appends,
                seat,
            } => {
                let end = position.nth(1).entry;
                let register = waker.map(|waker| {
                    move |it: &Watermark| seat.get_or_init(|| it.join()).register_for(waker, end)
                });
                let outcome = appends.outcome(position.entry, register)?;
                let outcome = outcome.inspect_err(|_| self.leave_to_job());
                return Some(outcome.map(|()| *position));
            }
            Outcome::Paged { page, index, wait } => (page, *index, wait),
        };
        let state = match waker {
            None => page.get(index),
            Some(waker) => page.poll(index, waker),
        };
        if waker.is_some() && state == ReceiptState::Pending {
            wait.note_send_wait(&page.producer);
        }
        if let ReceiptState::Refused(_) = state {
            let sequence = page.first_sequence + u64::from(index);
            page.producer.unseen.see(sequence + 1);
        }
        Some(outcome(state, &page.producer)?.map_err(|error| {
            self.leave_to_job();
            blame_fork(error, *wait)
        }))
    }
}

impl Future for Receipt {
    type Output = Result<Position, ReceiptError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(result) = self.poll_result(Some(context.waker())) else {
            return Poll::Pending;
        };
        // A program may keep many receipts that it has awaited, and each wait searches for a free seat.
        if let Outcome::Appended { seat, .. } = &mut *self.get_mut().0 {
            seat.take();
        }
        Poll::Ready(result)
    }
}

impl fmt::Debug for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Receipt").field(&self.state()).finish()
    }
}

/// Converts a receipt's state to its public result, or `None` while it is pending.
fn outcome(
    state: ReceiptState,
    producer: &ProducerSignal,
) -> Option<Result<Position, ReceiptError>> {
    let reason = || producer.reason().unwrap_or("unknown cause").to_owned();
    Some(match state {
        ReceiptState::Pending => return None,
        ReceiptState::Stored(position) => Ok(position),
        ReceiptState::Unknown => Err(ReceiptError::Unknown {
            error: producer
                .reason()
                .unwrap_or("the engine stopped before the write completed")
                .to_owned(),
        }
        .noted()),
        ReceiptState::Refused(refusal) => Err(refusal_error(refusal, reason)),
    })
}

/// Converts a refusal to its public form. `reason` describes the failure of the log.
pub(crate) fn refusal_error(refusal: Refusal, reason: impl FnOnce() -> String) -> ReceiptError {
    let error = match refusal {
        Refusal::DiskFull => ReceiptError::DiskFull,
        Refusal::NoSegment => ReceiptError::NoSegment,
        Refusal::Poisoned => ReceiptError::Poisoned { error: reason() },
        Refusal::Invalid | Refusal::Malformed => ReceiptError::Invalid,
        Refusal::Closed => ReceiptError::Closed,
        Refusal::Terminated => ReceiptError::Terminated,
        Refusal::Fenced => ReceiptError::Fenced,
        Refusal::DelayTooLong => ReceiptError::DelayTooLong,
        Refusal::BacklogQuota => ReceiptError::BacklogQuota,
        Refusal::IdMemoryFull => ReceiptError::IdMemoryFull,
        Refusal::ViewFull => ReceiptError::ViewFull,
        Refusal::Unclaimed => ReceiptError::Unclaimed,
        Refusal::UnreadLetters => ReceiptError::UnreadLetters,
        Refusal::IdUnsupported => ReceiptError::IdUnsupported,
        Refusal::PartlyDuplicate => ReceiptError::PartlyDuplicate,
    };
    error.noted()
}

impl ReceiptError {
    /// Returns whether the engine lacks room or has failed, so that the same message can succeed later.
    pub(crate) fn is_fault_of_engine(&self) -> bool {
        use ReceiptError::*;
        matches!(
            self,
            DiskFull
                | NoSegment
                | Poisoned { .. }
                | Unknown { .. }
                | BacklogQuota
                | IdMemoryFull
                | ViewFull
                | Unclaimed
                | UnreadLetters
        )
    }

    /// Passes the error on, and [tells](job_sends::note_refusal) the job that gets it whose fault it is.
    #[cold]
    pub(super) fn noted(self) -> ReceiptError {
        if self.is_fault_of_engine() {
            job_sends::note_refusal(job_sends::Refusal::Error);
        }
        self
    }
}

/// In a forked child, a pending receipt becomes `Unknown`, because only the parent learns the
/// outcome. This replaces the error's text with that cause.
#[cold]
pub(super) fn blame_fork(error: ReceiptError, wait: WaitPolicy) -> ReceiptError {
    match error {
        ReceiptError::Unknown { .. } if wait.is_forked() => ReceiptError::Unknown {
            error: FORKED.to_owned(),
        },
        error => error,
    }
}

const PAGE: u64 = RECEIPTS_PER_PAGE as u64;

/// Completed pages beyond this number are not kept for reuse.
const PAGES_KEPT: usize = 64;

/// Owns a producer's receipt pages, and finds the first failure since the last flush.
///
/// A page is checked for failures before it leaves `pages`, so a flush also reports failures whose
/// receipts were dropped.
#[derive(Default)]
pub(super) struct ReceiptTracker {
    /// Ordered by first sequence.
    pages: VecDeque<Arc<ReceiptPage>>,
    /// Sequences below this were covered by an earlier flush.
    flushed: u64,
    /// The first failure on a page that was removed since then.
    failure: Option<ReceiptError>,
}

impl ReceiptPages for ReceiptTracker {
    fn start_page(&mut self, producer: &Arc<ProducerSignal>, first: u64) -> Arc<ReceiptPage> {
        let page = ReceiptPage::recycle(self.retire_page(first), producer, first);
        self.pages.push_back(Arc::clone(&page));
        page
    }
}

impl ReceiptTracker {
    /// Removes a page that neither the shard nor a receipt holds or, if there are too many pages, the
    /// oldest one once it is complete.
    fn retire_page(&mut self, end: u64) -> Option<Arc<ReceiptPage>> {
        let unshared = self
            .pages
            .iter_mut()
            .position(|page| Arc::get_mut(page).is_some());
        let index = match unshared {
            Some(index) => index,
            None if self.pages.len() >= PAGES_KEPT && is_complete(&self.pages[0], end) => 0,
            None => return None,
        };
        let page = self.pages.remove(index)?;
        if self.failure.is_none() {
            self.failure = first_failure(&page, self.flushed..end);
        }
        Some(page)
    }

    /// Returns `true` if no sequence below `end` is pending.
    pub(super) fn all_complete(&self, end: u64) -> bool {
        self.pages.iter().rev().all(|page| is_complete(page, end))
    }

    /// Returns the first failure below `end` since the previous call.
    pub(super) fn take_failure(&mut self, end: u64) -> Option<ReceiptError> {
        let start = std::mem::replace(&mut self.flushed, end);
        let mut failures = self
            .pages
            .iter()
            .filter_map(|page| first_failure(page, start..end));
        self.failure
            .take()
            .map(ReceiptError::noted)
            .or_else(|| failures.next())
    }

    /// Returns the receipt of `sequence`, which must be the last one pushed.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn receipt(&self, sequence: u64, wait: WaitPolicy) -> Receipt {
        let page = Arc::clone(self.pages.back().expect("an entry was pushed"));
        let index = (sequence % PAGE) as u8;
        Receipt::new(Outcome::Paged { page, index, wait })
    }
}

/// Returns the states of those `sequences` that are on `page`.
fn states(page: &ReceiptPage, sequences: Range<u64>) -> impl Iterator<Item = ReceiptState> {
    let index = |sequence: u64| sequence.saturating_sub(page.first_sequence).min(PAGE);
    (index(sequences.start)..index(sequences.end)).map(|index| page.get(index as u8))
}

pub(super) fn is_complete(page: &ReceiptPage, end: u64) -> bool {
    page.is_complete(end.saturating_sub(page.first_sequence).min(PAGE) as usize)
}

pub(super) fn first_failure(page: &ReceiptPage, sequences: Range<u64>) -> Option<ReceiptError> {
    if page.no_failure() {
        return None;
    }
    states(page, sequences).find_map(|state| outcome(state, &page.producer)?.err())
}
