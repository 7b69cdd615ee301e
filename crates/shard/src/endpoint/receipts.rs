//! Writes publish outcomes to a producer's receipt pages.

use std::collections::VecDeque;
use std::sync::Arc;

use pelton_broker::{Outcome, Refusal};

use crate::port::{ProducerSignal, Publish, RECEIPTS_PER_PAGE, ReceiptPage};

/// The receipt pages of one producer that are still in use. They are contiguous: the producer
/// sends a new page with the first of every [`RECEIPTS_PER_PAGE`] sequences.
#[derive(Debug, Default)]
pub(super) struct ReceiptPages {
    pages: VecDeque<Page>,
    /// Covers the sequences completed since the last wake-up.
    unwoken: Option<(u64, u64)>,
}

#[derive(Debug)]
struct Page {
    first_sequence: u64,
    completed: usize,
    page: Arc<ReceiptPage>,
}

impl Page {
    #[inline(always)]
    fn complete(&mut self, index: usize, count: usize, outcome: Outcome) {
        self.page.complete(index, count, outcome);
        self.completed = self.completed.wrapping_add(count);
    }
}

impl ReceiptPages {
    /// Takes the page that `publish` carries, if any.
    #[inline(always)]
    pub(super) fn take_page(&mut self, publish: &mut Publish, sequence: u64) {
        if let Some(page) = publish.take_page() {
            self.push(page, sequence);
        }
    }

    #[inline(never)]
    fn push(&mut self, page: Arc<ReceiptPage>, first_sequence: u64) {
        // A quiet producer has one page at a time, but a first push would allocate for four.
        if self.pages.capacity() == 0 {
            self.pages.reserve_exact(1);
        }
        self.pages.push_back(Page {
            first_sequence,
            completed: 0,
            page,
        });
    }

    /// Completes consecutive sequences without waking their waiters.
    #[inline(always)]
    pub(super) fn complete(&mut self, first: u64, count: u32, outcome: Outcome) {
        let end = first.wrapping_add(count.into());
        let widen = |(from, to): (u64, u64)| (from.min(first), to.max(end));
        self.unwoken = Some(self.unwoken.map_or((first, end), widen));
        if let Some(page) = self.pages.front_mut()
            && let index @ ..RECEIPTS_PER_PAGE = first.wrapping_sub(page.first_sequence) as usize
            && count as usize <= RECEIPTS_PER_PAGE - index
        {
            return page.complete(index, count as usize, outcome);
        }
        self.complete_across_pages(first, end, outcome);
    }

    #[inline(never)]
    fn complete_across_pages(&mut self, first: u64, end: u64, outcome: Outcome) {
        let Some(oldest) = self.pages.front().map(|page| page.first_sequence) else {
            return;
        };
        let mut sequence = first;
        while sequence < end {
            let at = sequence.wrapping_sub(oldest) as usize / RECEIPTS_PER_PAGE;
            let Some(page) = self.pages.get_mut(at) else {
                break;
            };
            let index = (sequence - page.first_sequence) as usize;
            let len = (RECEIPTS_PER_PAGE - index).min((end - sequence) as usize);
            page.complete(index, len, nth_outcome(outcome, sequence - first));
            sequence += len as u64;
        }
    }

    pub(super) fn refuse_closed(&mut self, sequence: u64) {
        self.complete(sequence, 1, Outcome::Refused(Refusal::Closed));
    }

    /// Wakes the waiters of the receipts completed since the last call.
    #[inline(always)]
    pub(super) fn wake_completed(&mut self, signal: &ProducerSignal) {
        let Some((first, end)) = self.unwoken.take() else {
            return;
        };
        signal.progressed();
        let is_quiet = |it: &Page| it.completed < RECEIPTS_PER_PAGE && !it.page.has_waiters();
        if self.pages.len() != 1 || !is_quiet(&self.pages[0]) {
            self.wake_and_release(first, end);
        }
    }

    #[inline(never)]
    fn wake_and_release(&mut self, first: u64, end: u64) {
        let pages = &mut self.pages;
        for page in pages.iter() {
            let from = first.max(page.first_sequence);
            let to = end.min(page.first_sequence + RECEIPTS_PER_PAGE as u64);
            if from < to {
                page.page
                    .wake((from - page.first_sequence) as usize, (to - from) as usize);
            }
            if to == end {
                break;
            }
        }
        // Full pages are released only after their waiters have been woken.
        while pages
            .front()
            .is_some_and(|page| page.completed == RECEIPTS_PER_PAGE)
        {
            pages.pop_front();
        }
    }

    pub(super) fn wake_all(&self) {
        for page in &self.pages {
            page.page.wake(0, RECEIPTS_PER_PAGE);
        }
    }
}

/// Returns the outcome of the `n`th entry of a run.
fn nth_outcome(outcome: Outcome, n: u64) -> Outcome {
    match outcome {
        // A run's positions are always consecutive within one ledger.
        Outcome::Stored(first) => Outcome::Stored(first.nth(n)),
        other => other,
    }
}
