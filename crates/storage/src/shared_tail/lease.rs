//! A consumer's right to take entries from a shared tail without the shard.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;

use pelton_flow::{Judge, Judged, Judgement, LeaseRules, SharedTerms, Unlimited};
use pelton_rings::{CachePadded, RevocableCursor};

/// The state of a read lease that the consumer shares with the shard and the producers.
#[derive(Debug)]
pub struct ReadLease {
    progress: CachePadded<Progress>,
    rules: LeaseRules,
    terms: SharedTerms,
    sample_interval_ns: AtomicU64,
    waker: OnceLock<Waker>,
}

/// What the consumer writes with each take.
#[derive(Debug)]
struct Progress {
    /// The first ordinal that is neither taken nor skipped. Advancing it is the delivery.
    cursor: RevocableCursor,
    /// The monotonic time of the last take, if takes cost rate tokens.
    taken_ns: AtomicU64,
}

impl ReadLease {
    pub(super) fn new(ordinal: u64, rules: LeaseRules) -> ReadLease {
        ReadLease {
            progress: CachePadded::new(Progress {
                cursor: RevocableCursor::new(ordinal),
                taken_ns: AtomicU64::new(0),
            }),
            rules,
            terms: SharedTerms::default(),
            sample_interval_ns: AtomicU64::new(u64::MAX),
            waker: OnceLock::new(),
        }
    }

    /// Returns the first ordinal that is neither taken nor skipped.
    #[inline]
    #[must_use]
    pub fn taken(&self) -> u64 {
        self.progress.cursor.position()
    }

    /// Returns a monotonic time by which the takes that [`ReadLease::taken`] has returned were made.
    /// It is known only if they cost rate tokens.
    #[must_use]
    pub fn taken_ns(&self) -> u64 {
        self.progress.taken_ns.load(Ordering::Relaxed)
    }

    /// Must precede the [`ReadLease::advance`] that it dates, which publishes it.
    #[inline(always)]
    pub(super) fn set_taken_ns(&self, now_ns: u64) {
        self.progress.taken_ns.store(now_ns, Ordering::Relaxed);
    }

    #[inline(always)]
    pub(super) fn cursor(&self) -> &RevocableCursor {
        &self.progress.cursor
    }

    /// Moves the cursor. Returns `false` if the lease is revoked.
    #[inline(always)]
    pub(super) fn advance(&self, from: u64, to: u64) -> bool {
        self.progress.cursor.advance(from, to)
    }

    /// Ends the lease without waiting for the consumer. [`ReadLease::taken`] is final afterwards.
    pub fn revoke(&self) {
        self.progress.cursor.revoke();
    }

    /// Returns whether the lease has ended.
    #[inline(always)]
    #[must_use]
    pub fn is_revoked(&self) -> bool {
        self.progress.cursor.is_revoked()
    }

    /// Returns the conditions that are fixed.
    #[inline(always)]
    #[must_use]
    pub fn rules(&self) -> &LeaseRules {
        &self.rules
    }

    /// Returns the limits that the shard widens. They allow nothing at first.
    #[inline(always)]
    #[must_use]
    pub fn terms(&self) -> &SharedTerms {
        &self.terms
    }

    /// Returns whether the consumer would pass over an entry without taking it or stopping.
    pub(super) fn skips(&self, entry: &impl Judged) -> bool {
        let judge = Judge::new(Unlimited).with_filter(&self.rules.filter);
        judge.with_end(self.terms.load().end).judge(entry) == Judgement::Skip
    }

    /// Sets how often the consumer samples an entry's latency.
    pub fn set_sample_interval_ns(&self, interval_ns: u64) {
        (self.sample_interval_ns).store(interval_ns, Ordering::Relaxed);
    }

    /// See [`ReadLease::set_sample_interval_ns`].
    #[must_use]
    pub fn sample_interval_ns(&self) -> u64 {
        self.sample_interval_ns.load(Ordering::Relaxed)
    }

    /// Sets what producers and the shard call when the consumer sleeps. It must precede the first
    /// take.
    pub fn set_waker(&self, waker: Waker) {
        self.waker.get_or_init(|| waker);
    }

    /// Returns whether the consumer has received the lease.
    #[must_use]
    pub fn is_accepted(&self) -> bool {
        self.waker.get().is_some()
    }

    /// Wakes the consumer, if it sleeps. The caller must have found its registration in a cell, or
    /// have issued a `SeqCst` fence after the change that the consumer waits for.
    pub fn wake(&self) {
        if let Some(waker) = self.waker.get() {
            waker.wake_by_ref();
        }
    }
}
