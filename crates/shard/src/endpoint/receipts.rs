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
    /// The half-open range of sequences completed since the last wake-up.
    unwoken: Option<(u64, u64)>,
}

#[derive(Debug)]
struct Page {
    first_sequence: u64,
    completed: usize,
    page: Arc<ReceiptPage>,
}

impl ReceiptPages {
    /// Takes the page that `publish` carries, if any.
    #[inline]
    pub(super) fn take_page(&mut self, publish: &mut Publish) {
        // `Option::take` would write to every slot and steal its cache line from the producer.
        if let Some(page) = publish.page.take_if(|_| true) {
            self.pages.push_back(Page {
                first_sequence: publish.sequence,
                completed: 0,
                page,
            });
        }
    }

    /// Completes consecutive sequences, which may span pages, without waking their waiters.
    pub(super) fn complete(&mut self, first: u64, count: u64, outcome: Outcome) {
        let ReceiptPages { pages, unwoken } = self;
        let Some(oldest) = pages.front().map(|page| page.first_sequence) else {
            return;
        };
        let (mut sequence, end) = (first, first + count);
        *unwoken = Some(unwoken.map_or((first, end), |(from, to)| (from.min(first), to.max(end))));
        while sequence < end {
            let at = sequence.wrapping_sub(oldest) as usize / RECEIPTS_PER_PAGE;
            let Some(page) = pages.get_mut(at) else { break };
            let index = (sequence - page.first_sequence) as usize;
            let len = (RECEIPTS_PER_PAGE - index).min((end - sequence) as usize);
            page.page
                .complete(index, len, nth_outcome(outcome, sequence - first));
            page.completed += len;
            sequence += len as u64;
        }
    }

    pub(super) fn refuse_closed(&mut self, sequence: u64) {
        self.complete(sequence, 1, Outcome::Refused(Refusal::Closed));
    }

    /// Wakes the waiters of the receipts completed since the last call.
    #[inline]
    pub(super) fn wake_completed(&mut self, signal: &ProducerSignal) {
        let ReceiptPages { pages, unwoken } = self;
        let Some((first, end)) = unwoken.take() else {
            return;
        };
        signal.progressed();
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
