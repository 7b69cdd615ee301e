//! The compacted view of a topic, and the subscriptions that read it.
//!
//! The view is the unacked messages of [`crate::COMPACTION_SUBSCRIPTION`]. Its cursor is stored, moved and
//! collected like any other. A subscription that reads the view copies that cursor's acks when it is
//! placed, so dispatch knows nothing of compaction.

use std::ops::Range;

use pelton_storage::{Log, Place, Position, TopicSlot};

use super::Subscription;
use super::cursor::Cursor;
use super::cursor::window::State;
use crate::api::{AckSet, Entries, RequestError, Run};
use crate::context::Ctx;
use crate::keys::may_have_key;

/// One read of the view ends after this many entries, or with the run that reaches this many bytes.
const READ_ENTRIES_MAX: u32 = 1_024;
const READ_BYTES_MAX: u64 = 1 << 20;
/// A read for one key also ends once it has passed this many entries of other keys.
const PASSED_MAX: u32 = 4_096;

/// The state of a subscription that reads the view.
#[derive(Debug, Default)]
pub(super) struct Compacted {
    /// The number of ack ranges copied from the view. The limit on ack ranges is raised by this
    /// many, so that gaps in the view do not pause dispatch.
    ranges: u64,
    /// Whether the shard keeps the view up to date.
    is_continuous: bool,
    /// The end of the topic when the view was applied.
    end: u64,
}

impl Compacted {
    pub(super) fn end(&self) -> u64 {
        self.end
    }

    pub(super) fn ranges(&self) -> u64 {
        self.ranges
    }
}

/// The unacked messages of the subscription that holds the view.
#[derive(Clone, Copy)]
pub(crate) struct View<'a> {
    cursor: &'a Cursor,
    slot: TopicSlot,
    /// The stored hash of the only key whose entries are read.
    key_hash: Option<u32>,
}

impl View<'_> {
    pub(crate) fn of_key(self, key_hash: Option<u32>) -> Self {
        View { key_hash, ..self }
    }

    /// Returns `false` for an entry whose index page is not loaded.
    fn has_other_key(&self, ordinal: u64, log: &Log) -> bool {
        self.key_hash.is_some_and(|wanted| {
            (log.key_hash(self.slot, ordinal)).is_some_and(|it| !may_have_key(it, wanted))
        })
    }

    /// Passes the entries of other keys from `ordinal` on, and subtracts their number from `budget`.
    fn pass_other_keys(&self, mut ordinal: u64, budget: &mut u32, log: &Log) -> u64 {
        while *budget > 0 && ordinal < log.ready_end(self.slot) && self.has_other_key(ordinal, log)
        {
            ordinal = self.cursor.window().next_unacked(ordinal + 1);
            *budget -= 1;
        }
        ordinal
    }

    /// Returns the first entry that [`View::read_kept`] needs in memory, or `u64::MAX` if it needs none.
    pub(crate) fn first_to_read(&self, from: Option<Position>, log: &Log) -> u64 {
        let mut budget = PASSED_MAX;
        let first = self.pass_other_keys(self.next_kept(from, log), &mut budget, log);
        if budget > 0 { first } else { u64::MAX }
    }

    /// Returns the first ordinal of the view from a position on, which may not exist yet.
    pub(crate) fn next_kept(&self, from: Option<Position>, log: &Log) -> u64 {
        let from = from.map_or(0, |from| log.ordinal_at_or_after(self.slot, from));
        self.cursor.window().next_unacked(from)
    }

    /// Returns the last ordinal of the view before `end`.
    pub(crate) fn last_kept(&self, end: u64) -> Option<u64> {
        self.cursor.window().last_unacked(end)
    }

    /// Returns the entries and bytes of the view up to and including `last`, after which it must have
    /// no gap.
    pub(crate) fn size_through(&self, last: Position, log: &Log) -> (u64, u64) {
        let window = self.cursor.window();
        let end = log.ordinal_after(self.slot, last);
        let (bytes, _) = self.cursor.backlog_bytes(self.slot, log);
        (
            end.saturating_sub(window.floor() + window.acked_entries()),
            bytes.saturating_sub(log.bytes_from(self.slot, end)),
        )
    }

    /// Returns one past the index of a batch's last message in the view, if it has lost any.
    pub(super) fn kept_end(&self, ordinal: u64) -> Option<u32> {
        Some(AckSet::end_of(self.cursor.partial(ordinal)?.words()))
    }

    /// Returns entries of the view, up to the first that is not in memory.
    pub(crate) fn read_kept(&self, from: Option<Position>, most: u32, log: &mut Log) -> Entries {
        let most = most.min(READ_ENTRIES_MAX);
        let (slot, window) = (self.slot, self.cursor.window());
        let (mut budget, end) = (PASSED_MAX, log.ready_end(slot));
        let mut ordinal = self.pass_other_keys(self.next_kept(from, log), &mut budget, log);
        let (mut runs, mut entries, mut bytes) = (Vec::new(), 0, 0);
        while ordinal < end && entries < most && bytes < READ_BYTES_MAX && budget > 0 {
            let count = match self.kept_run(ordinal, most - entries, log) {
                Some(run) => {
                    let slots = run.first_slot..run.first_slot + run.count;
                    bytes += slots.map(|it| run.block.body(it).len() as u64).sum::<u64>();
                    let count = run.count;
                    runs.push(run);
                    count
                }
                None if matches!(log.locate(slot, ordinal), Place::Damaged | Place::Absent) => 1,
                None => break,
            };
            entries += count;
            let next = window.next_unacked(ordinal + u64::from(count));
            ordinal = self.pass_other_keys(next, &mut budget, log);
        }
        let next = log.position(slot, ordinal).filter(|_| ordinal < end);
        Entries {
            runs,
            statuses: Vec::new(),
            next,
        }
    }

    /// Returns whole entries from `ordinal` on, or the rest of one batch.
    fn kept_run(&self, ordinal: u64, most: u32, log: &mut Log) -> Option<Run> {
        let (block, first_slot, found) = log.run(self.slot, ordinal, most)?;
        let part = self.cursor.partial(ordinal);
        let is_whole = |at| {
            self.cursor.state(at) != State::Acked
                && self.cursor.partial(at).is_none()
                && !self.has_other_key(at, log)
        };
        let rest = (ordinal + 1..ordinal + u64::from(found)).take_while(|&at| is_whole(at));
        let count = 1 + part.map_or_else(|| rest.count() as u32, |_| 0);
        let whole = (first_slot..first_slot + count).map(|it| block.meta(it).messages);
        Some(Run {
            messages: part.map_or_else(|| whole.sum(), AckSet::left),
            still: part.map(|set| set.words().into()),
            block,
            first_slot,
            first_ordinal: ordinal,
            count,
            redeliveries: 0,
            missed: 0,
            max_lag_ms: None,
        })
    }
}

/// The subscription that holds the view.
impl Subscription {
    pub(crate) fn as_view(&self) -> View<'_> {
        View {
            cursor: &self.cursor,
            slot: self.slot(),
            key_hash: None,
        }
    }

    /// Reduces each entry to the messages in its ack set, and removes it if the set is empty. Entries
    /// from the ordinal `end` on are left as they are.
    pub(crate) fn compact(
        &mut self,
        entries: &[(Position, Box<[u64]>)],
        end: u64,
        cx: &mut Ctx,
    ) -> Result<(), RequestError> {
        self.info.check_skippable(self.seeks.is_pending(), cx)?;
        for (position, kept) in entries {
            let ordinal = cx.log.ordinal(self.slot(), *position);
            let is_kept = |&at: &u64| self.cursor.state(at) != State::Acked;
            let Some(ordinal) = ordinal.filter(|&at| at < end).filter(is_kept) else {
                continue;
            };
            if AckSet::end_of(kept) == 0 {
                self.ack(ordinal..ordinal + 1, cx);
                continue;
            }
            // `ack_batch` may ignore the ack of a part of a batch. A superseded value would then stay
            // while its tombstone is removed.
            let messages = cx.log.messages(self.slot(), ordinal);
            let messages =
                messages.ok_or_else(|| self.info.not_possible("has an unreadable index page"))?;
            let set = self.cursor.partial(ordinal).cloned();
            let mut set = set.unwrap_or_else(|| AckSet::full(messages));
            match (set.merge(kept), set.left()) {
                (_, 0) => self.ack(ordinal..ordinal + 1, cx),
                (0, _) => {}
                (removed, _) => self.ack_part(ordinal, set, removed, cx),
            }
        }
        Ok(())
    }

    /// Returns whether it keeps its unacked entries in the topic, which a reader does not.
    pub(crate) fn is_keeper(&self) -> bool {
        self.info.durable || self.is_lossy()
    }

    /// Returns the first entry that it uses although every keeper may have acked it.
    pub(crate) fn in_use_from(&self, cx: &Ctx) -> u64 {
        match self.is_keeper() {
            _ if self.seeks.is_pending() => 0,
            // A lessee has to pass the entries that other consumers have taken.
            true => self.lease_state.first_leased(),
            false => self.superseded_kept_from(cx).unwrap_or(u64::MAX),
        }
    }
}

/// A subscription that reads the view.
impl Subscription {
    pub(crate) fn reads_compacted(&self) -> bool {
        self.compacted.is_some()
    }

    /// Returns the first ordinal that may yet be delivered. A durable subscription delivers its
    /// unacked messages again after a reconnect, whereas a reader brings its own position.
    pub(crate) fn first_needed(&self) -> u64 {
        if self.info.durable {
            return self.floor();
        }
        let replay = self.replay.first().map_or(u64::MAX, |(first, _)| first);
        self.cursor.first_unread().min(replay)
    }

    /// Like [`Self::kept_from`], before the turn's passes. New entries have then scheduled even a stalled
    /// reader, so a reader keeps entries only if its pass can deliver some.
    pub(crate) fn superseded_kept_from(&self, cx: &Ctx) -> Option<u64> {
        if self.info.durable || self.is_lossy() {
            return self.kept_from();
        }
        let is_held = self.backpressure.blocked() || self.rate.waits_for_tokens();
        let has_room = self
            .ports()
            .iter()
            .any(|&it| cx.consumers[it].is_eligible());
        (self.is_scheduled() && has_room && !is_held).then(|| self.first_needed())
    }

    /// Skips the messages that `view` lacks, on a topic that has had `appended` messages. No consumer
    /// may hold any. It takes time for each gap in the view, but not for the entries in a gap.
    ///
    /// Only the floor is recorded, since the next consumer of the view skips the rest again.
    pub(super) fn skip_compacted(&mut self, view: &Self, appended: u64, cx: &mut Ctx) {
        let end = cx.log.end(self.slot());
        let mut next = self.floor();
        for kept in view
            .cursor
            .window()
            .unacked(end)
            .chain(std::iter::once(end..end))
        {
            if next < kept.start {
                self.forget_unheld(next..kept.start, &cx.log);
            }
            if next < kept.end {
                next = self.cursor.window().next_unacked(kept.end);
            }
        }
        for (ordinal, kept) in view.cursor.partials_from(self.floor()) {
            if self.cursor.state(ordinal) != State::Acked && self.cursor.narrow(ordinal, kept) == 0
            {
                self.forget_unheld(ordinal..ordinal + 1, &cx.log);
            }
        }
        let ranges = view.cursor.ack_ranges();
        self.compacted = Some(Box::new(Compacted {
            ranges,
            is_continuous: view.is_continuous(),
            end,
        }));
        self.on_placed(appended, &mut cx.log);
        self.check_ack_ranges(cx);
        self.after_acks(cx);
    }

    /// Acks the unread entries among `ordinals`, which are about to be removed from under a reader of
    /// a continuous view. It gets newer values in their place, so it has not missed them.
    pub(crate) fn skip_superseded(&mut self, ordinals: Range<u64>, cx: &mut Ctx) {
        if !self.skips_superseded() {
            return;
        }
        let window = self.cursor.window();
        let mut unread = Vec::from_iter(window.runs(ordinals.clone(), |it| it == State::Unread));
        unread.push(window.end().max(ordinals.start)..ordinals.end);
        for run in unread.into_iter().filter(|it| !it.is_empty()) {
            self.pass_by(run, cx);
        }
    }

    pub(crate) fn skips_superseded(&self) -> bool {
        self.compacted.as_ref().is_some_and(|it| it.is_continuous)
    }

    /// Makes a reader count removed entries as missed again, because the view is gone.
    pub(crate) fn forget_view(&mut self) {
        if let Some(compacted) = &mut self.compacted {
            compacted.is_continuous = false;
        }
    }

    fn forget_unheld(&mut self, ordinals: Range<u64>, log: &Log) {
        let mut rest = ordinals.clone();
        while let Some(ordinal) = self.cursor.first_pending(rest.clone()) {
            self.unlist(log, ordinal, self.cursor.state(ordinal));
            self.per_entry.history.forget(ordinal);
            rest.start = ordinal + 1;
        }
        self.samples.remove(&ordinals);
        self.cursor.forget(ordinals);
    }
}
