//! Rare news between a shard and a consumer of the library, which cannot wait behind its deliveries.
//!
//! A consumer prefetches entries. If the shard removes one of those, the consumer must learn that before
//! the application receives it. A receive checks only one flag, *attention*, and reads the rest while
//! that is set.

use std::sync::OnceLock;

use pelton_rings::{OnceBox, Queue};

use crate::sync::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};

/// The number of unread notices of removals at which the consumer is made to read them. Until then it needs
/// them only after a rewind or when it closes.
pub(crate) const UNREAD_MAX: usize = 256;

/// The value of `awaited` from a consumer's demand until the shard has heard of it.
const DEMANDED: u64 = u64::MAX;

const NOTICE: u8 = 1;
const DEADLINES: u8 = 2;

/// The notices of one attachment. A seek replaces them.
#[derive(Debug, Default)]
pub struct Notices {
    /// The reasons for attention: [`NOTICE`] and [`DEADLINES`].
    attention: AtomicU8,
    /// One more than the messages that the consumer must receive before it asks for more, or 0, or
    /// [`DEMANDED`].
    awaited: AtomicU64,
    dropped_end: AtomicU64,
    /// See [`Notices::request_copies`].
    copied: AtomicU64,
    /// See [`Notices::report_busy`].
    busy_us: AtomicU32,
    refuses_acks: AtomicBool,
    /// The [number](Question::number) of the last [`Notices::confirm_drained`], or 0.
    drained: AtomicU64,
    /// The calls of [`Notices::renew_question`].
    renewals: AtomicU64,
    removed: OnceBox<Queue<Removed>>,
    final_counts: OnceLock<FinalCounts>,
}

/// Consecutive entries that were removed after they were dispatched.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Removed {
    /// The ordinal of the first entry.
    pub(crate) first: u64,
    /// The ordinal after the last.
    pub(crate) end: u64,
    /// Their unacked messages, or 0 unless they are [lost](Fate::Lost).
    pub(crate) messages: u64,
    /// The messages that the consumer had been given by then, which include the entries.
    pub(crate) delivered: u64,
    /// The messages that were stale by then. Older copies of the entries can be among them.
    pub(crate) stale: u64,
    pub(crate) fate: Fate,
}

/// The outcome for entries that a consumer held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// They have expired, or were evicted or trimmed, and are missed if the consumer skips them.
    Lost,
    /// They must not be received.
    Cancelled,
    /// They will come again, after the retry of an earlier entry with their key.
    Recalled,
}

/// A consumer's question whether anything is ready for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Question {
    /// The messages that it has received.
    pub received: u64,
    /// It grows with those, and with each [renewal](Notices::renew_question).
    pub(crate) number: u64,
}

/// The deliveries that an application has taken from its consumer's queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Received {
    /// The number of their messages.
    pub messages: u64,
    /// The ordinal after the highest of their entries.
    pub end: u64,
}

impl Received {
    /// Stands for every delivery.
    pub const ALL: Received = Received {
        messages: u64::MAX,
        end: u64::MAX,
    };

    /// Returns whether an entry that the consumer holds is among them.
    ///
    /// `number` counts the consumer's messages up to the end of the entry. A first delivery needs none,
    /// because its ordinal is higher than those of all deliveries before it.
    #[must_use]
    pub fn includes(self, ordinal: u64, number: Option<u64>) -> bool {
        number.map_or(ordinal < self.end, |it| it <= self.messages)
    }
}

/// How far a consumer had got when it closed.
#[derive(Clone, Copy, Debug)]
pub struct FinalCounts {
    /// What it had taken from its queue.
    pub received: Received,
    /// The missed messages that the shard had told it of, in the runs that it had taken, or `u64::MAX`
    /// for all.
    pub missed: u64,
    /// The missed messages that it had yet to report to the application.
    pub unreported: u64,
    /// The delivered messages whose fate it knows: they were received, stale, cancelled or missed.
    pub accounted: u64,
    /// The removed messages whose notices it has dealt with.
    pub noticed: u64,
}

impl Notices {
    /// Returns whether the consumer has to look at its notices before it receives.
    #[inline(always)]
    #[must_use]
    pub fn needs_attention(&self) -> bool {
        self.attention.load(Ordering::Acquire) != 0
    }

    /// Like [`Notices::needs_attention`], apart from [deadlines](Notices::set_checks_deadlines).
    #[inline(always)]
    #[must_use]
    pub fn has_notice(&self) -> bool {
        self.attention.load(Ordering::Acquire) & NOTICE != 0
    }

    /// Sets whether the consumer needs attention for deadlines, whatever else raises or clears the flag. Only the
    /// consumer may call it.
    #[inline]
    pub fn set_checks_deadlines(&self, checks: bool) {
        if (self.attention.load(Ordering::Relaxed) & DEADLINES != 0) != checks {
            self.attention.fetch_xor(DEADLINES, Ordering::AcqRel);
        }
    }

    /// Sets the attention flag. It must follow the change that it announces.
    pub fn raise_attention(&self) {
        self.attention.fetch_or(NOTICE, Ordering::AcqRel);
    }

    /// Clears the attention flag. The consumer reads its notices afterwards, so it either sees a
    /// concurrent change or finds the flag set again.
    pub fn clear_attention(&self) {
        self.attention.fetch_and(!NOTICE, Ordering::AcqRel);
    }

    /// Requests a notification once the consumer has received `delivered` messages and wants another.
    /// The caller must wake the consumer, which may be waiting already.
    pub fn await_demand(&self, delivered: u64) {
        self.awaited.store(delivered + 1, Ordering::Release);
        self.raise_attention();
    }

    /// Returns whether the request of [`Notices::await_demand`] is still open.
    #[must_use]
    pub fn awaits_demand(&self) -> bool {
        ![0, DEMANDED].contains(&self.awaited.load(Ordering::Acquire))
    }

    /// Returns whether the consumer has answered that request, and ends it if so.
    #[must_use]
    pub fn take_demand(&self) -> bool {
        let has_asked = !self.awaits_demand();
        if has_asked {
            self.awaited.store(0, Ordering::Relaxed);
        }
        has_asked
    }

    /// Reports that the consumer has found nothing after `received` messages. Returns whether it must
    /// notify the shard. Every worker of a pool must until the shard knows, since the first may be preempted.
    #[must_use]
    pub fn report_demand(&self, received: u64) -> bool {
        let answer = |awaited| (1..=received + 1).contains(&awaited).then_some(DEMANDED);
        let before = (self.awaited).try_update(Ordering::AcqRel, Ordering::Acquire, answer);
        matches!(before, Ok(_) | Err(DEMANDED))
    }

    /// Records how long the application took from the first entry in its queue until it wanted another. It
    /// must precede [`Notices::report_demand`].
    pub fn report_busy(&self, ns: u64) {
        let us = u32::try_from(ns / 1_000).unwrap_or(u32::MAX);
        self.busy_us.store(us, Ordering::Relaxed);
    }

    /// Returns the last argument of [`Notices::report_busy`], or 0 if there was none since the last call.
    #[must_use]
    pub fn take_busy_ns(&self) -> u64 {
        u64::from(self.busy_us.swap(0, Ordering::Relaxed)) * 1_000
    }

    /// See [`crate::Account::refuse_acks`].
    #[inline(always)]
    #[must_use]
    pub fn refuses_acks(&self) -> bool {
        self.refuses_acks.load(Ordering::Relaxed)
    }

    pub(crate) fn refuse_acks(&self) {
        self.refuses_acks.store(true, Ordering::Relaxed);
    }

    /// Announces that the subscription has dropped all entries before an ordinal.
    pub fn drop_before(&self, ordinal: u64) {
        self.dropped_end.store(ordinal, Ordering::Release);
        self.raise_attention();
    }

    /// Returns the last argument of [`Notices::drop_before`], or 0.
    #[must_use]
    pub fn dropped_end(&self) -> u64 {
        self.dropped_end.load(Ordering::Acquire)
    }

    /// Asks the consumer to copy each entry out of its shared buffer when the application receives it, until
    /// that has received this many `messages` in all.
    pub fn request_copies(&self, messages: u64) {
        self.copied.store(messages, Ordering::Release);
        self.raise_attention();
    }

    /// Returns whether the entry that follows the `received` messages is to be copied.
    #[inline(always)]
    #[must_use]
    pub fn wants_copy(&self, received: u64) -> bool {
        received < self.copied.load(Ordering::Acquire)
    }

    /// Returns the question to ask by a consumer that has found nothing after `received` messages.
    #[must_use]
    pub fn question(&self, received: u64) -> Question {
        let number = received + self.renewals.load(Ordering::Acquire) + 1;
        Question { received, number }
    }

    /// Makes the answers so far obsolete. A worker of a pool calls this after it has settled a job,
    /// because the next entry may have waited for that. Another worker may have asked meanwhile.
    pub fn renew_question(&self) {
        self.renewals.fetch_add(1, Ordering::AcqRel);
    }

    /// Tells the consumer that nothing is ready for it. The caller must wake it.
    pub fn confirm_drained(&self, question: Question) {
        self.drained.fetch_max(question.number, Ordering::AcqRel);
    }

    /// Returns whether the shard has confirmed that nothing follows the `received` messages.
    #[must_use]
    pub fn is_drained(&self, received: u64) -> bool {
        self.drained.load(Ordering::Acquire) == self.question(received).number
    }

    /// Announces that entries were removed while the consumer held them.
    ///
    /// Trimming overtakes the window of a reader all the time, so most notices do not set the attention flag.
    pub(crate) fn push_removed(&self, removed: Removed) {
        let unread = self.removed.get_or_init(Queue::default);
        unread.push(removed);
        if removed.fate != Fate::Lost || unread.len() >= UNREAD_MAX {
            self.raise_attention();
        }
    }

    /// Takes the oldest notice of [`Notices::push_removed`].
    pub(crate) fn pop_removed(&self) -> Option<Removed> {
        self.removed.get()?.pop()
    }

    /// Must precede the consumer's request to close.
    pub fn set_final_counts(&self, counts: FinalCounts) {
        self.final_counts.get_or_init(|| counts);
    }

    /// Returns the counts of a consumer or handler of the library that is closing.
    #[must_use]
    pub fn final_counts(&self) -> Option<FinalCounts> {
        self.final_counts.get().copied()
    }
}
