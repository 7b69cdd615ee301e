//! Entries that dispatch cannot read.
//!
//! - An *unreadable* entry waits for the retry of a failed read. On Shared and Key_Shared
//!   subscriptions, entries with other keys overtake it.
//! - A *damaged* entry failed verification. It is skipped, and reported until it is acked.

use std::ops::Range;

use pelton_ordered::OrderedSet;
use pelton_storage::{Fetch, Log, Place, Position, TopicSlot};

use super::ramp::Ramp;
use super::{Candidate, OfferOutcome, Pass};
use crate::api::{Reason, Why};
use crate::context::Ctx;
use crate::ids::{Port, SubId};
use crate::keys::Wait;
use crate::scheduler::ReadPlace;
use crate::subscription::cursor::Cursor;
use crate::subscription::cursor::window::State;
use crate::subscription::members::Members;
use crate::subscription::observe::stats::Removal;
use crate::subscription::redelivery::history::Redeliveries;
use crate::subscription::{SubInfo, Subscription};

/// More entries than one bad page holds. Beyond this the disk is failing, and the subscription
/// waits.
const UNREADABLE_MAX: usize = 128;

#[derive(Debug, Default)]
pub(crate) struct Reads {
    /// When dispatch began to wait for the next entry to be read.
    waiting_ns: Option<u64>,
    /// True while it is in the line for a read.
    starved: bool,
    /// Set when it has left that line, until it has started a read.
    turn: Option<ReadPlace>,
    pub(crate) ahead: Ramp,
    /// The entries of the last read.
    last: Range<u64>,
    /// Allocated with the first failure, which most subscriptions never have.
    failed: Option<Box<Failed>>,
}

/// The entries whose reads have failed.
#[derive(Debug, Default)]
struct Failed {
    /// Entries in [`State::Replay`] that are kept out of the replay set until a retry.
    unreadable: OrderedSet<u64>,
    /// Entries in [`State::Damaged`].
    damaged: OrderedSet<u64>,
    damaged_ns: u64,
}

impl Reads {
    pub(crate) fn unreadable_count(&self) -> usize {
        self.failed.as_ref().map_or(0, |it| it.unreadable.len())
    }

    pub(crate) fn first_unreadable(&self) -> Option<u64> {
        self.failed.as_ref()?.unreadable.first().copied()
    }

    pub(crate) fn damaged_count(&self) -> usize {
        self.failed.as_ref().map_or(0, |it| it.damaged.len())
    }

    pub(crate) fn is_damaged(&self, ordinal: u64) -> bool {
        (self.failed.as_ref()).is_some_and(|it| it.damaged.contains(&ordinal))
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.waiting_ns.is_some()
    }

    /// Returns since when dispatch has waited, which may be earlier.
    pub(crate) fn begin_wait(&mut self, now_ns: u64) -> u64 {
        *self.waiting_ns.get_or_insert(now_ns)
    }

    #[inline]
    pub(crate) fn end_wait(&mut self) {
        self.waiting_ns = None;
    }

    pub(crate) fn forget_unreadable(&mut self, ordinal: u64) -> bool {
        self.failed
            .as_mut()
            .is_some_and(|it| it.unreadable.remove(&ordinal))
    }

    pub(crate) fn forget_damaged(&mut self, ordinal: u64) {
        if let Some(failed) = &mut self.failed {
            failed.damaged.remove(&ordinal);
        }
    }

    /// Has `start` begin a read, unless others have waited longer for one. Returns `false` if there was no room.
    /// A pass is then scheduled when there is.
    pub(super) fn start_in_turn(
        &mut self,
        id: SubId,
        cx: &mut Ctx,
        start: impl FnOnce(&mut Log) -> Fetch,
    ) -> bool {
        let (line, turn) = (&mut cx.scheduler.read_line, self.turn.take());
        if turn.is_some() || line.is_empty() {
            match start(&mut cx.log) {
                Fetch::NoBuffer => {}
                fetch => return fetch != Fetch::TopicBusy,
            }
        }
        if !std::mem::replace(&mut self.starved, true) {
            line.join(id, turn);
        }
        false
    }

    /// Limits a candidate to its index page. If that is not loaded, returns `None` and has a later
    /// pass continue.
    #[cold]
    pub(super) fn with_page(
        &mut self,
        candidate: Candidate,
        info: &SubInfo,
        members: &Members,
        cx: &mut Ctx,
    ) -> Option<Candidate> {
        let (slot, ordinal) = (info.topic.slot, candidate.ordinal);
        if cx.log.unloaded(slot, ordinal).is_none() {
            let end = candidate.end.min(cx.log.live_from(slot, ordinal).end);
            return Some(Candidate { end, ..candidate });
        }
        if !members.ports().is_empty() {
            // Redeliveries may be far apart.
            self.await_page(ordinal, candidate.state == State::Unread, info, cx);
        }
        None
    }

    /// Loads the page of an entry, and with `ahead` some that follow. That schedules a pass.
    pub(crate) fn await_page(&mut self, ordinal: u64, ahead: bool, info: &SubInfo, cx: &mut Ctx) {
        self.begin_wait(cx.now.mono_ns);
        let slot = info.topic.slot;
        if !matches!(
            cx.log.locate(slot, ordinal),
            Place::Reading | Place::Backoff
        ) {
            self.start_in_turn(info.id, cx, |log| log.load_page(slot, ordinal, ahead));
        }
    }

    /// Records a read. One that repeats a part of the last does not count: other readers have then taken
    /// the buffer, and would also take that of another long read before it is used.
    pub(super) fn on_started(&mut self, ordinals: Range<u64>) {
        if ordinals.start < self.last.start || ordinals.end > self.last.end {
            self.last = ordinals;
        }
    }

    /// Returns whether an entry lies shortly after the last read on disk.
    pub(super) fn is_continued_by(&self, slot: TopicSlot, ordinal: u64, log: &Log) -> bool {
        // The entries of that read may have been trimmed since.
        let end = self.last.end;
        end > 0 && (ordinal == end || log.can_merge_reads(slot, end - 1, ordinal))
    }

    /// Records that it has left the line for a read, with a `turn` unless it leaves the shard.
    pub(crate) fn end_buffer_wait(&mut self, turn: Option<ReadPlace>) {
        (self.starved, self.turn) = (false, turn);
    }

    /// Sets an entry aside until a retry. Returns `false` if there are too many.
    fn park_unreadable(&mut self, ordinal: u64) -> bool {
        let has_room = self.unreadable_count() < UNREADABLE_MAX;
        if has_room {
            self.failed
                .get_or_insert_default()
                .unreadable
                .insert(ordinal);
        }
        has_room
    }

    fn pop_unreadable(&mut self) -> Option<u64> {
        self.failed.as_mut()?.unreadable.pop_first()
    }

    #[cold]
    pub(crate) fn mark_damaged(&mut self, ordinal: u64, cursor: &mut Cursor, now_ns: u64) {
        cursor.set_state(ordinal, State::Damaged);
        let failed = self.failed.get_or_insert_default();
        if failed.damaged.is_empty() {
            failed.damaged_ns = now_ns;
        }
        failed.damaged.insert(ordinal);
    }

    fn pop_damaged(&mut self) -> Option<u64> {
        self.failed.as_mut()?.damaged.pop_first()
    }

    pub(crate) fn first_damaged(&self, slot: TopicSlot, cx: &Ctx) -> Option<Position> {
        cx.log
            .position(slot, *self.failed.as_ref()?.damaged.first()?)
    }

    pub(crate) fn damage_reason(&self, slot: TopicSlot, cx: &Ctx) -> Option<Reason> {
        let failed = self.failed.as_ref()?;
        let (position, entries) = (self.first_damaged(slot, cx), failed.damaged.len() as u64);
        let why = Why::Damaged { position, entries };
        (entries > 0).then(|| cx.now.reason(failed.damaged_ns, why))
    }

    /// Describes an entry that is not in memory and has a wake-up pending.
    pub(crate) fn reason(&self, ordinal: u64, slot: TopicSlot, cx: &Ctx) -> Option<Reason> {
        let since_ns = self.waiting_ns?;
        if let Some(failed) = read_failed(ordinal, slot, cx) {
            return Some(failed);
        }
        if self.starved {
            let (in_flight_bytes, limit) = cx.log.read_memory();
            let why = Why::ReadMemoryFull {
                in_flight_bytes,
                limit,
            };
            return Some(cx.now.reason(since_ns, why));
        }
        let (reads, _) = cx.log.reads(slot);
        let why = Why::AwaitDisk {
            position: cx.log.position(slot, ordinal),
            age_us: cx.now.us_since(since_ns),
            reads,
        };
        (reads > 0).then(|| cx.now.reason(since_ns, why))
    }
}

/// Describes an entry whose read has failed and waits for a retry.
pub(crate) fn read_failed(ordinal: u64, slot: TopicSlot, cx: &Ctx) -> Option<Reason> {
    let failure = cx.log.read_failure(slot, ordinal)?;
    let why = Why::ReadFailed {
        position: cx.log.position(slot, ordinal),
        error: failure.error.clone(),
        attempt: failure.attempt,
        retry_in_ms: cx.now.ms_until(failure.retry_ns),
    };
    Some(cx.now.reason(failure.since_ns, why))
}

impl Redeliveries {
    /// Returns whether a candidate that could not be delivered is the retry of a pool's job, and
    /// waits for a read.
    ///
    /// A job that has waited for its backoff has usually left the cache, and on a busy disk its
    /// read takes as long as thousands of other jobs. So unread entries go first meanwhile. Under a
    /// rate limit they do not, because the tokens keep, and are then spent on the entry that was
    /// read for them.
    #[cold]
    #[inline(never)]
    pub(super) fn is_retry_being_read(
        &self,
        slot: TopicSlot,
        Candidate { ordinal, state, .. }: Candidate,
        port: Port,
        members: &Members,
        pass: &Pass,
        cx: &mut Ctx,
    ) -> bool {
        state == State::Replay
            && pass.allowance.is_none()
            && cx.consumers[port].is_pool()
            && !members.kind().is_single()
            && self.has_any_in(&(ordinal..ordinal + 1))
            && matches!(cx.log.locate(slot, ordinal), Place::Reading)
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
                // A damaged block has many entries, which are one gap.
                let ordinal = candidate.ordinal;
                let follows = ordinal > 0 && self.cursor.state(ordinal - 1) == State::Damaged;
                if !follows && !self.policy.auto_skip_non_recoverable_data {
                    self.gaps.add(ordinal, &self.cursor);
                }
                self.reads
                    .mark_damaged(candidate.ordinal, &mut self.cursor, now_ns);
                candidate.pass_over(&mut self.cursor, &mut self.replay);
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
        if self.members.kind().is_single() || !self.reads.park_unreadable(ordinal) {
            self.reads.begin_wait(now_ns);
            return OfferOutcome::Pending;
        }
        self.cursor.set_state(ordinal, State::Replay);
        self.replay.remove(ordinal);
        self.update_key(log, ordinal, Some(Wait::Delay));
        OfferOutcome::Parked
    }

    /// Makes all unreadable entries candidates again. The next pass parks those that still have to
    /// wait.
    pub(crate) fn retry_unreadable(&mut self, log: &Log) {
        while let Some(ordinal) = self.reads.pop_unreadable() {
            self.queue_replay(log, ordinal);
        }
    }

    /// Discards the damaged entries if the policy allows it.
    #[cold]
    pub(in crate::subscription) fn skip_damaged(&mut self, cx: &mut Ctx) {
        if self.policy.auto_skip_non_recoverable_data {
            while let Some(ordinal) = self.reads.pop_damaged() {
                self.discard(ordinal..ordinal + 1, Removal::Damaged, cx);
            }
        }
    }
}
