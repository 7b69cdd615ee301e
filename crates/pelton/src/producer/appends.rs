//! The outcomes of the entries that a producer has appended to a tail with a [`Watermark`].
//!
//! The shard writes no receipt for such an entry. It is stored once the watermark has passed its position, and its
//! outcome is unknown if the watermark is frozen before that. A thread that would block for that writes the entry itself, if
//! its [`Spooler`] lets it.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::Waker;

use crate::error::{FORKED, ReceiptError};
use crate::port::{Passage, SharedTail, Spooler, WakerSeat, Watermark};
use crate::unsynced::WrittenTopic;
use crate::wait::WaitPolicy;

/// The entries that one producer has appended to one ledger.
///
/// Each of their receipts holds this, and not the watermark itself, whose reference count all producers of the
/// topic would contend for.
pub(super) struct Appends {
    watermark: Arc<Watermark>,
    spooler: Option<Arc<Spooler>>,
    pub(super) wait: WaitPolicy,
    pub(super) written_topic: WrittenTopic,
    /// The first of the consecutive entries that they end with.
    run_start: AtomicU64,
    /// The entry number after the last of them, and after the last that a flush has covered.
    end: AtomicU64,
    flushed: AtomicU64,
    /// The same, for flushes on the producer's own thread, which must learn of a failure even if another has.
    flushed_by_owner: AtomicU64,
    /// The end of the entries that the shard knows to be awaited, and the way to tell it.
    awaited: AtomicU64,
    /// It is weak because a program may keep a receipt for ever, which must not keep the shards' state.
    notice: Weak<WaitNotice>,
}

/// Notifies the shard that a caller waits for a receipt. The shard does not hurry for the entries of a burst, or for
/// those that a thread has undertaken.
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
        notice: &Arc<WaitNotice>,
    ) -> Appends {
        Appends {
            spooler: (notice.tail.spooler()).filter(|it| it.ledger() == watermark.ledger()),
            watermark,
            wait,
            written_topic,
            run_start: AtomicU64::new(0),
            end: AtomicU64::new(0),
            flushed: AtomicU64::new(0),
            flushed_by_owner: AtomicU64::new(0),
            awaited: AtomicU64::new(0),
            notice: Arc::downgrade(notice),
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn ledger(&self) -> u64 {
        self.watermark.ledger()
    }

    /// Records the producer's latest append.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn add(&self, entry: u64) {
        if self.end.load(Ordering::Relaxed) != entry {
            self.run_start.store(entry, Ordering::Relaxed);
        }
        self.end.store(entry.wrapping_add(1), Ordering::Release);
    }

    /// Returns the spooler, and the consecutive entries that the producer has appended last.
    #[inline]
    pub(super) fn last_run(&self) -> Option<(&Spooler, Range<u64>)> {
        let end = self.end.load(Ordering::Acquire);
        // On another thread than the producer's, the start can be that of a later run.
        let start = (self.run_start.load(Ordering::Relaxed)).min(end.checked_sub(1)?);
        Some((self.spooler.as_deref()?, start..end))
    }

    /// Writes all entries so far to a spool, unless the shard has to write them. It is for a caller that would
    /// otherwise block until then, for however long.
    pub(super) fn write(&self) {
        let Some((spooler, own)) = self.last_run() else {
            return;
        };
        if self.passage(own.end - 1) == Passage::Pending
            && self.wait.may_block()
            && !self.wait.is_forked()
            && spooler.may_write(own.clone())
            && let Some(notice) = self.notice.upgrade()
        {
            // The undertaking only saves the shard a commit. If it is refused, the shard writes the entries too.
            spooler.undertake(own.clone());
            notice.tail.note_wait(own.end);
            if spooler.write(own.end, &notice.tail, None) {
                notice.shard.wake_by_ref();
            }
        }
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
        if passage == Passage::Pending && self.awaited.load(Ordering::Relaxed) <= entry {
            self.tell_shard_of_wait(entry);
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

    fn tell_shard_of_wait(&self, entry: u64) {
        let is_undertaken = || {
            self.spooler
                .as_ref()
                .is_some_and(|it| it.is_undertaken(entry))
        };
        if self.written_topic.is_some() || is_undertaken() {
            self.leave_to_shard();
        }
    }

    /// Has the shard store all entries so far at once.
    fn leave_to_shard(&self) {
        if !self.wait.is_forked()
            && let Some(notice) = self.notice.upgrade()
        {
            // One notice covers the receipts of all entries so far.
            let end = self.end.load(Ordering::Acquire);
            self.awaited.store(end, Ordering::Relaxed);
            // The thread that has undertaken them, or is about to, may get stuck.
            self.spooler.as_ref().inspect(|it| it.withdraw(end));
            notice.tail.note_wait(end);
            notice.shard.wake_by_ref();
        }
    }

    /// Returns the end of the entries that a flush has to wait for, if there are any.
    pub(super) fn begin_flush(&self, is_own: bool) -> Option<u64> {
        let start = match is_own {
            true => self.flushed_by_owner.load(Ordering::Acquire),
            false => self.flushed.load(Ordering::Acquire),
        };
        let end = Some(self.end.load(Ordering::Acquire)).filter(|&end| start < end)?;
        // The producer's thread may be in a `store`, which has told the shard of nothing and has undertaken nothing
        // yet.
        if !is_own
            && self.passage(end - 1) == Passage::Pending
            && self.awaited.load(Ordering::Relaxed) < end
        {
            self.leave_to_shard();
        }
        Some(end)
    }

    /// Returns whether the entries before `end` have their outcomes. If not, `waker` is registered in `seat`.
    pub(super) fn is_complete(
        &self,
        end: u64,
        seat: &mut Option<WakerSeat>,
        waker: Option<&Waker>,
    ) -> bool {
        let register = waker.map(|waker| {
            |it: &Watermark| (seat.get_or_insert_with(|| it.join())).register_for(waker, end)
        });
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

#[cfg(test)]
mod tests {
    use std::task::Wake;

    use super::*;
    use crate::Idle;

    #[derive(Default)]
    struct Shard(AtomicU64);

    impl Wake for Shard {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn a_flush_on_another_thread_does_not_rely_on_the_appender_to_notify_the_shard() {
        let shard = Arc::new(Shard::default());
        let notice = Arc::new(WaitNotice {
            tail: Arc::new(SharedTail::with_watermark()),
            shard: Waker::from(Arc::clone(&shard)),
        });
        let (watermark, wait) = (Watermark::new(1, 0), WaitPolicy::for_new_engine(Idle::Park));
        let appends = Appends::new(Arc::new(watermark), wait, WrittenTopic::NONE, &notice);
        appends.add(0);
        let notices = [true, false, false].map(|is_own| {
            assert_eq!(appends.begin_flush(is_own), Some(1));
            shard.0.load(Ordering::Relaxed)
        });
        assert_eq!(notices, [0, 1, 1]);
    }
}
