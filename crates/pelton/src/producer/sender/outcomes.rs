//! The receipts of one thread's queue, as other threads see them in a flush.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;

use crate::error::ReceiptError;
use crate::port::{AtomicArc, ProducerSignal, ProducerState, ReceiptPage, WakerSeat};
use crate::producer::appends::Appends;
use crate::producer::job_outputs;
use crate::producer::receipt::{first_failure, is_complete};

/// The numbers count the entries that were queued. One that is appended to a shared tail is stored at once, or
/// else is among the `appends`.
pub(in crate::producer) struct Outcomes {
    signal: Arc<ProducerSignal>,
    queued: AtomicU64,
    /// The entries below this number were covered by a flush.
    flushed: AtomicU64,
    /// The same, for flushes on the queue's own thread. That thread must learn of a failure even if another
    /// has, or it would take its messages for stored.
    flushed_by_owner: AtomicU64,
    pages: AtomicArc<Pages>,
    appends: AtomicArc<Appends>,
}

impl Outcomes {
    pub(in crate::producer) fn set_appends(&self, appends: &Arc<Appends>) {
        self.appends.store(Some(Arc::clone(appends)));
    }

    fn pages(&self) -> Arc<Pages> {
        self.pages.load().expect("they are only ever replaced")
    }

    pub(super) fn is_fenced(&self) -> bool {
        self.signal.state() == ProducerState::Fenced
    }
}

#[derive(Clone, Default)]
struct Pages {
    /// The newest page, and those that were incomplete when it began.
    open: Vec<Arc<ReceiptPage>>,
    /// The latest of the other pages to have a failure.
    failed: Option<Arc<ReceiptPage>>,
}

/// The side of the thread that sends.
pub(super) struct Recorder {
    pub(super) outcomes: Arc<Outcomes>,
    /// Takes turns with the published value, so that a new page allocates nothing.
    spare: Option<Arc<Pages>>,
}

impl Recorder {
    pub(super) fn new(signal: &Arc<ProducerSignal>) -> Recorder {
        let outcomes = Arc::new(Outcomes {
            signal: Arc::clone(signal),
            queued: AtomicU64::new(0),
            flushed: AtomicU64::new(0),
            flushed_by_owner: AtomicU64::new(0),
            pages: AtomicArc::new(Some(Arc::default())),
            appends: AtomicArc::default(),
        });
        Recorder {
            outcomes,
            spare: None,
        }
    }

    /// Must be called for each queued entry, with the number of those so far.
    #[inline]
    pub(super) fn record(&mut self, (page, index): (&Arc<ReceiptPage>, u8), queued: u64) {
        if index == 0 {
            self.add_page(page);
        }
        self.outcomes.queued.store(queued, Ordering::Release);
    }

    #[cold]
    fn add_page(&mut self, page: &Arc<ReceiptPage>) {
        let (mut next, current) = (self.spare.take().unwrap_or_default(), self.outcomes.pages());
        let Pages { open, failed } = Arc::make_mut(&mut next);
        failed.clone_from(&current.failed);
        for full in &current.open {
            if !is_complete(full, u64::MAX) {
                open.push(Arc::clone(full));
            } else if first_failure(full, 0..u64::MAX).is_some()
                && failed
                    .as_ref()
                    .is_none_or(|it| it.first_sequence < full.first_sequence)
            {
                *failed = Some(Arc::clone(full));
            }
        }
        open.push(Arc::clone(page));
        drop(current);
        let mut old = self.outcomes.pages.swap(Some(next)).unwrap_or_default();
        // The producer can reuse a page only if nothing refers to it.
        Arc::make_mut(&mut old).open.clear();
        self.spare = Some(old);
    }
}

/// The entries of one queue that a flush covers.
pub(super) struct Unflushed {
    outcomes: Arc<Outcomes>,
    start: u64,
    end: u64,
    is_own: bool,
    /// Present while the flush waits for this queue.
    seat: Option<WakerSeat>,
    /// The appends that it covers with their end, and the seat of a wait for those.
    appends: Option<(Arc<Appends>, u64)>,
    appends_seat: Option<WakerSeat>,
}

impl Unflushed {
    pub(super) fn of(outcomes: &Arc<Outcomes>, is_own: bool) -> Option<Unflushed> {
        let start = match is_own {
            true => outcomes.flushed_by_owner.load(Ordering::Acquire),
            false => outcomes.flushed.load(Ordering::Acquire),
        };
        let end = outcomes.queued.load(Ordering::Acquire);
        let appends = outcomes.appends.load();
        let appends = appends.and_then(|it| it.begin_flush(is_own).map(|end| (it, end)));
        (start < end || appends.is_some()).then(|| Unflushed {
            outcomes: Arc::clone(outcomes),
            start,
            end,
            is_own,
            seat: None,
            appends,
            appends_seat: None,
        })
    }

    pub(super) fn signal(&self) -> &Arc<ProducerSignal> {
        &self.outcomes.signal
    }

    /// Returns whether all have an outcome. If not, the next progress of this queue wakes `waker`.
    pub(super) fn is_complete(&mut self, waker: Option<&Waker>) -> bool {
        let (outcomes, end) = (&self.outcomes, self.end);
        // During a stream to a shared tail, all queued entries were flushed long ago.
        let is_flushed = self.start >= end;
        let check = || is_flushed || outcomes.pages().open.iter().all(|it| is_complete(it, end));
        let is_complete = check()
            || waker.is_some_and(|waker| {
                let join = || outcomes.signal.join_flushes();
                self.seat.get_or_insert_with(join).register(waker);
                check()
            });
        self.seat.take_if(|_| is_complete);
        is_complete
            && (self.appends.as_ref())
                .is_none_or(|(it, end)| it.is_complete(*end, &mut self.appends_seat, waker))
    }

    /// Marks the entries as flushed, and returns one of their failures.
    pub(super) fn finish(self) -> Option<ReceiptError> {
        self.outcomes.flushed.fetch_max(self.end, Ordering::AcqRel);
        if self.is_own {
            (self.outcomes.flushed_by_owner).fetch_max(self.end, Ordering::AcqRel);
        }
        let appended = (self.appends).and_then(|(it, end)| it.finish_flush(end, self.is_own));
        let pages = self.outcomes.pages();
        // A failure beyond the end counts too on this page, because it may have replaced one of ours.
        let earlier = pages.failed.iter().map(|it| (it, u64::MAX));
        let mut all = earlier.chain(pages.open.iter().map(|it| (it, self.end)));
        all.find_map(|(page, end)| first_failure(page, self.start..end))
            .inspect(|_| self.outcomes.signal.unseen.see(self.end))
            .or(appended)
            .inspect(|_| job_outputs::forget_flushed(&self.outcomes.signal))
    }
}
