//! The outcomes of the entries that a producer has appended to a tail with a [`Watermark`].
//!
//! The shard writes no receipt for such an entry. It is stored once the watermark has passed its position, and its
//! outcome is unknown if the watermark is frozen before that.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::Waker;

use crate::error::{FORKED, ReceiptError};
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
    /// The end of the entries that the shard knows to be awaited, and the way to tell it if the topic is `Written`.
    awaited: AtomicU64,
    /// It is weak because a program may keep a receipt for ever, which must not keep the shards' state.
    notice: Option<Weak<WaitNotice>>,
}

/// Notifies the shard that a caller waits for a receipt. During a burst, appends do not wake the shard.
pub(super) struct WaitNotice {
    pub(super) tail: Arc<SharedTail>,
    /// Gives the shard that has the topic now a turn.
    pub(super) shard: Waker,
}

impl Appends {
    pub(super) fn new(
        watermark: Arc<Watermark>,
        wait: WaitPolicy,
        written_topic: WrittenTopic,
        notice: Option<Weak<WaitNotice>>,
    ) -> Appends {
        Appends {
            watermark,
            wait,
            written_topic,
            end: AtomicU64::new(0),
            flushed: AtomicU64::new(0),
            flushed_by_owner: AtomicU64::new(0),
            awaited: AtomicU64::new(0),
            notice,
        }
    }

    #[inline(always)]
    pub(super) fn ledger(&self) -> u64 {
        self.watermark.ledger()
    }

    /// Records the producer's latest append.
    #[inline(always)]
    pub(super) fn add(&self, entry: u64) {
        self.end.store(entry.wrapping_add(1), Ordering::Release);
    }

    pub(super) fn passage(&self, entry: u64) -> Passage {
        self.watermark.passage(entry)
    }

    /// Returns the outcome of an entry, if it is known. Otherwise calls `register`, whose seat is woken when it
    /// may have become known.
    pub(super) fn outcome(
        &self,
        entry: u64,
        register: Option<impl FnOnce(&Watermark)>,
    ) -> Option<Result<(), ReceiptError>> {
        let mut passage = self.watermark.passage(entry);
        if let (Passage::Pending, Some(notice)) = (passage, &self.notice)
            && self.awaited.load(Ordering::Relaxed) <= entry
            && !self.wait.is_forked()
            && let Some(notice) = notice.upgrade()
        {
            // One notice covers the receipts of all entries so far.
            let end = self.end.load(Ordering::Acquire);
            self.awaited.store(end, Ordering::Relaxed);
            notice.tail.note_wait(end);
            notice.shard.wake_by_ref();
        }
        if let (Passage::Pending, Some(register)) = (passage, register) {
            register(&self.watermark);
            passage = self.watermark.passage(entry);
        }
        match passage {
            Passage::Passed => Some(Ok(())),
            // Only the parent of a forked child learns the outcome.
            Passage::Pending if !self.wait.is_forked() => None,
            Passage::Pending | Passage::Never => {
                let cause = self.watermark.cause().unwrap_or_default();
                let error = self.wait.forked_or(FORKED, cause).to_owned();
                Some(Err(ReceiptError::Unknown { error }.noted()))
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
