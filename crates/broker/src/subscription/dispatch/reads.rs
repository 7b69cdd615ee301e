//! Entries that dispatch cannot read.
//!
//! - An *unreadable* entry waits for the retry of a failed read. On Shared and Key_Shared
//!   subscriptions, entries with other keys overtake it.
//! - A *damaged* entry failed verification. It is skipped, and reported until it is acked.

use std::collections::BTreeSet;

use pelton_storage::{Log, Place, Position};

use super::memory::Withheld;
use super::{Candidate, OfferOutcome};
use crate::api::{Reason, Why};
use crate::context::Ctx;
use crate::keys::KeyOrder;
use crate::subscription::Subscription;
use crate::subscription::cursor::window::State;
use crate::subscription::observe::stats::Removal;

/// More entries than one bad page holds. Beyond this the disk is failing, and the subscription
/// waits.
const UNREADABLE_MAX: usize = 128;

#[derive(Debug, Default)]
pub(crate) struct Reads {
    /// When dispatch began to wait for the next entry to be read.
    waiting_ns: Option<u64>,
    /// True while waiting for a read buffer.
    starved: bool,
    withheld: Option<Withheld>,
    /// Entries in [`State::Replay`] that are kept out of the replay set until a retry.
    unreadable: BTreeSet<u64>,
    /// Entries in [`State::Damaged`].
    damaged: BTreeSet<u64>,
    damaged_ns: u64,
}

impl Reads {
    pub(crate) fn unreadable(&self) -> &BTreeSet<u64> {
        &self.unreadable
    }

    pub(crate) fn damaged(&self) -> &BTreeSet<u64> {
        &self.damaged
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.waiting_ns.is_some()
    }

    pub(crate) fn begin_wait(&mut self, now_ns: u64) {
        self.waiting_ns.get_or_insert(now_ns);
    }

    #[inline]
    pub(crate) fn end_wait(&mut self) {
        self.waiting_ns = None;
    }

    pub(crate) fn set_starved(&mut self, starved: bool) {
        self.starved = starved;
    }

    pub(crate) fn withheld(&self) -> Option<Withheld> {
        self.withheld
    }

    /// Returns the previous value.
    pub(crate) fn set_withheld(&mut self, withheld: Option<Withheld>) -> Option<Withheld> {
        std::mem::replace(&mut self.withheld, withheld)
    }

    pub(crate) fn forget_unreadable(&mut self, ordinal: u64) -> bool {
        self.unreadable.remove(&ordinal)
    }

    pub(crate) fn forget_damaged(&mut self, ordinal: u64) {
        self.damaged.remove(&ordinal);
    }
}

impl Subscription {
    /// Handles a candidate that is not in memory.
    #[cold]
    pub(in crate::subscription) fn on_cache_miss(
        &mut self,
        candidate: Candidate,
        log: &mut Log,
        now_ns: u64,
    ) -> OfferOutcome {
        match log.locate(self.slot(), candidate.ordinal) {
            Place::Damaged | Place::Absent => {
                self.mark_damaged(candidate.ordinal, now_ns);
                self.pass_over(candidate);
                OfferOutcome::Damaged
            }
            Place::Backoff => self.wait_for_retry(log, candidate.ordinal, now_ns),
            Place::Reading => {
                self.reads.begin_wait(now_ns);
                OfferOutcome::Pending
            }
            Place::OnDisk | Place::Memory(..) => OfferOutcome::OnDisk,
        }
    }

    #[cold]
    pub(in crate::subscription) fn wait_for_retry(
        &mut self,
        log: &Log,
        ordinal: u64,
        now_ns: u64,
    ) -> OfferOutcome {
        if self.dispatcher.kind.is_single() || self.reads.unreadable.len() >= UNREADABLE_MAX {
            self.reads.begin_wait(now_ns);
            return OfferOutcome::Pending;
        }
        self.cursor.set_state(ordinal, State::Replay);
        self.replay.remove(ordinal);
        self.reads.unreadable.insert(ordinal);
        self.update_key(log, ordinal, KeyOrder::insert_delayed);
        OfferOutcome::Parked
    }

    /// Makes all unreadable entries candidates again. The next pass parks those that still have to
    /// wait.
    pub(crate) fn retry_unreadable(&mut self, log: &Log) {
        while let Some(ordinal) = self.reads.unreadable.pop_first() {
            self.queue_replay(log, ordinal);
        }
    }

    #[cold]
    pub(in crate::subscription) fn mark_damaged(&mut self, ordinal: u64, now_ns: u64) {
        if self.reads.damaged.is_empty() {
            self.reads.damaged_ns = now_ns;
        }
        self.reads.damaged.insert(ordinal);
        self.cursor.set_state(ordinal, State::Damaged);
    }

    /// Discards the damaged entries if the policy allows it.
    #[cold]
    pub(in crate::subscription) fn skip_damaged(&mut self, cx: &mut Ctx) {
        if self.policy.auto_skip_non_recoverable_data {
            while let Some(ordinal) = self.reads.damaged.pop_first() {
                self.discard(ordinal..ordinal + 1, Removal::Damaged, cx);
            }
        }
    }

    pub(in crate::subscription) fn first_damaged(&self, cx: &Ctx) -> Option<Position> {
        cx.log.position(self.slot(), *self.reads.damaged.first()?)
    }

    pub(in crate::subscription) fn damage_reason(&self, cx: &Ctx) -> Option<Reason> {
        let (position, entries) = (self.first_damaged(cx), self.reads.damaged.len() as u64);
        let why = Why::Damaged { position, entries };
        (entries > 0).then(|| cx.now.reason(self.reads.damaged_ns, why))
    }

    /// Describes an entry that is not in memory and has a wake-up pending.
    pub(in crate::subscription) fn read_reason(&self, ordinal: u64, cx: &Ctx) -> Option<Reason> {
        if let Some(withheld) = self.memory_reason(ordinal, cx) {
            return Some(withheld);
        }
        let since_ns = self.reads.waiting_ns?;
        if let Some(failed) = self.read_failed(ordinal, cx) {
            return Some(failed);
        }
        if self.reads.starved {
            let (in_flight_bytes, limit) = cx.log.read_memory();
            let why = Why::ReadMemoryFull {
                in_flight_bytes,
                limit,
            };
            return Some(cx.now.reason(since_ns, why));
        }
        let (reads, _) = cx.log.reads(self.slot());
        let why = Why::AwaitDisk {
            position: cx.log.position(self.slot(), ordinal),
            age_us: cx.now.us_since(since_ns),
            reads,
        };
        (reads > 0).then(|| cx.now.reason(since_ns, why))
    }

    pub(in crate::subscription) fn read_failed(&self, ordinal: u64, cx: &Ctx) -> Option<Reason> {
        let failure = cx.log.read_failure(self.slot(), ordinal)?;
        let why = Why::ReadFailed {
            position: cx.log.position(self.slot(), ordinal),
            error: failure.error.clone(),
            attempt: failure.attempt,
            retry_in_ms: cx.now.ms_until(failure.retry_ns),
        };
        Some(cx.now.reason(failure.since_ns, why))
    }
}
