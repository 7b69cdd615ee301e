//! A producer's appends to the shared tail of a durable topic, whose outcomes a [`Watermark`] decides.
//!
//! The shard writes no receipt for such an entry. It is stored once the watermark has passed its position, and its
//! outcome is unknown if the watermark is frozen before that.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;

use super::receipt::blame_fork;
use super::sender::Outcomes;
use crate::Position;
use crate::error::ReceiptError;
use crate::port::{Passage, SharedTail, WakerSeat, Watermark};
use crate::unsynced::WrittenTopic;
use crate::wait::WaitPolicy;

/// The entries that one producer has appended to one ledger.
///
/// Each of their receipts holds this, and not the watermark itself, whose reference count all producers of the
/// topic would contend for.
pub(super) struct Appends {
    watermark: Arc<Watermark>,
    pub(super) wait: WaitPolicy,
    pub(super) written_topic: WrittenTopic,
    /// The entry number after the last of them, and after the last that a flush has covered.
    end: AtomicU64,
    flushed: AtomicU64,
    /// The same, for flushes on the producer's own thread, which must learn of a failure even if another has.
    flushed_by_owner: AtomicU64,
}

impl Appends {
    /// Returns the outcome of an entry, if it is known. Otherwise calls `register`, whose seat is woken when it
    /// may have become known.
    pub(super) fn outcome(
        &self,
        entry: u64,
        register: Option<impl FnOnce(&Watermark)>,
    ) -> Option<Result<(), ReceiptError>> {
        let mut passage = self.watermark.passage(entry);
        if let (Passage::Pending, Some(register)) = (passage, register) {
            register(&self.watermark);
            passage = self.watermark.passage(entry);
        }
        match passage {
            Passage::Passed => Some(Ok(())),
            // Only the parent of a forked child learns the outcome.
            Passage::Pending if !self.wait.is_forked() => None,
            Passage::Pending | Passage::Never => {
                let error = self.watermark.cause().unwrap_or_default().to_owned();
                Some(Err(blame_fork(ReceiptError::Unknown { error }, self.wait)))
            }
        }
    }

    /// Returns the end of the entries that a flush has to wait for, if there are any.
    pub(super) fn unflushed_end(&self, is_own: bool) -> Option<u64> {
        let start = match is_own {
            true => self.flushed_by_owner.load(Ordering::Acquire),
            false => self.flushed.load(Ordering::Acquire),
        };
        Some(self.end.load(Ordering::Acquire)).filter(|&end| start < end)
    }

    /// Returns whether the entries before `end` have their outcomes. If not, `waker` is registered in `seat`.
    pub(super) fn is_complete(
        &self,
        end: u64,
        seat: &mut Option<WakerSeat>,
        waker: Option<&Waker>,
    ) -> bool {
        let register = waker
            .map(|waker| |it: &Watermark| seat.get_or_insert_with(|| it.join()).register(waker));
        let is_complete = self.outcome(end - 1, register).is_some();
        seat.take_if(|_| is_complete);
        is_complete
    }

    /// Marks the complete entries before `end` as flushed, and returns their failure.
    pub(super) fn finish_flush(&self, end: u64, is_own: bool) -> Option<ReceiptError> {
        self.flushed.fetch_max(end, Ordering::AcqRel);
        if is_own {
            self.flushed_by_owner.fetch_max(end, Ordering::AcqRel);
        }
        self.outcome(end - 1, None::<fn(&Watermark)>)?.err()
    }
}

/// What a producer keeps for a tail that has a watermark.
pub(super) struct Watermarked {
    tail: Arc<SharedTail>,
    appends: Option<Arc<Appends>>,
    wait: WaitPolicy,
    written_topic: WrittenTopic,
    /// Where other threads find `appends`, if the producer belongs to a [`Sender`](crate::Sender).
    outcomes: Option<Arc<Outcomes>>,
    flush_seat: Option<WakerSeat>,
    /// Present once a send has waited for a block, with the ledger of the seat's watermark.
    block_seat: Option<(WakerSeat, u64)>,
}

impl Watermarked {
    pub(super) fn new(
        tail: Arc<SharedTail>,
        (wait, written_topic): (WaitPolicy, WrittenTopic),
        outcomes: Option<Arc<Outcomes>>,
    ) -> Watermarked {
        Watermarked {
            tail,
            appends: None,
            wait,
            written_topic,
            outcomes,
            flush_seat: None,
            block_seat: None,
        }
    }

    /// Records an append, and returns what its receipt has to hold. That is nothing if it is known to be stored.
    #[inline(never)]
    pub(super) fn record(&mut self, position: Position) -> Option<Arc<Appends>> {
        let appends = match &self.appends {
            Some(it) if it.watermark.ledger() == position.ledger => it,
            _ => self.enter_ledger(position.ledger)?,
        };
        (appends.end).store(position.entry.wrapping_add(1), Ordering::Release);
        Some(Arc::clone(appends))
    }

    /// A topic gets a new ledger when it moves to another shard, which it does only once all its entries are
    /// stored. So no flush has to wait for those of an earlier ledger.
    #[cold]
    fn enter_ledger(&mut self, ledger: u64) -> Option<&Arc<Appends>> {
        let appends = Arc::new(Appends {
            watermark: self.tail.watermark().filter(|it| it.ledger() == ledger)?,
            wait: self.wait,
            written_topic: self.written_topic,
            end: AtomicU64::new(0),
            flushed: AtomicU64::new(0),
            flushed_by_owner: AtomicU64::new(0),
        });
        if let Some(outcomes) = &self.outcomes {
            outcomes.set_appends(&appends);
        }
        self.flush_seat = None;
        Some(self.appends.insert(appends))
    }

    /// Returns the failure among the appends since the last flush, once all have their outcomes.
    pub(super) fn try_flush(&mut self, waker: Option<&Waker>) -> Option<Option<ReceiptError>> {
        let appends = self.appends.as_ref();
        let Some((appends, end)) = appends.and_then(|it| Some((it, it.unflushed_end(true)?)))
        else {
            return Some(None);
        };
        (appends.is_complete(end, &mut self.flush_seat, waker))
            .then(|| appends.finish_flush(end, true))
    }

    /// Makes the next block, or the close of the tail, wake `waker`. The caller must try its append afterwards.
    pub(super) fn wait_for_block(&mut self, waker: &Waker) {
        if let Some(watermark) = self.tail.watermark() {
            self.block_seat.take_if(|it| it.1 != watermark.ledger());
            let join = || (watermark.join(), watermark.ledger());
            self.block_seat.get_or_insert_with(join).0.register(waker);
        }
    }

    /// Returns whether the tail is in another ledger than at the last [`Watermarked::wait_for_block`].
    pub(super) fn has_moved(&self) -> bool {
        self.block_seat.as_ref().map(|it| it.1) != self.tail.watermark().map(|it| it.ledger())
    }
}
