//! Delayed delivery: entries that wait for the time their producer set.
//!
//! A delayed entry needs no index record. When it is due, it is *released*: its page is read, and it
//! joins the replay set. Releases stay only a little ahead of the consumers. In a keyed pool, the scan
//! releases entries instead, into the queues of their keys.

use pelton_metrics::Lapse;
use pelton_storage::{Log, TopicSlot};

use super::delayed_index::{Delay, DelayedIndex, group_of};
use crate::context::Ctx;
use crate::selector::Selector;
use crate::subscription::Subscription;
use crate::subscription::cursor::Cursor;
use crate::subscription::cursor::window::{State, Window};
use crate::subscription::dispatch::{Candidate, Screened};

/// No page is read while this many entries can be redelivered, or it would be evicted before its turn.
const READ_AHEAD_ENTRIES: u64 = 8;
/// The groups whose pages are read at the same time.
const READ_AHEAD_GROUPS: usize = 8;
/// Reading pages ahead leaves some of a topic's reads in flight to its entries.
const READS_MAX: u32 = 6;
/// The entries that one call examines, to keep the turn short.
const RELEASE_WORK_MAX: usize = 4_096;

/// Returns `None` if the entry's record is not in memory.
fn delay_of(ordinal: u64, cursor: &Cursor, slot: TopicSlot, log: &Log) -> Option<Delay> {
    Some(Delay {
        due_ms: log.hints(slot, ordinal)?.deliver_at_ms,
        ordinal,
        messages: cursor.unacked_in(ordinal, slot, log)?,
    })
}

impl Subscription {
    /// Parks a candidate until its delivery time, with the early entries that follow an unread one.
    /// Returns their number.
    pub(in crate::subscription) fn delay(
        &mut self,
        candidate: Candidate,
        is_early: impl Fn(&Self, u64, &Ctx) -> bool,
        cx: &Ctx,
    ) -> u64 {
        let (first, slot, listed_max) = (
            candidate.ordinal,
            self.slot(),
            self.tracked.listed_max(&self.policy, cx),
        );
        let (group, mut end) = (group_of(first), first + 1);
        if candidate.state == State::Replay {
            self.cancel_replay(&cx.log, first);
        } else {
            let is_early =
                |&at: &u64| self.cursor.state(at) == State::Unread && is_early(self, at, cx);
            end += (end..candidate.end.min(group.end))
                .take_while(is_early)
                .count() as u64;
            self.cursor.read_past(first..end);
        }
        let delays = (first..end).map(|ordinal| {
            self.cursor.delay(ordinal, State::DeliveryDelay);
            delay_of(ordinal, &self.cursor, slot, &cx.log).expect("its time was just read")
        });
        self.delayed.insert(group.start, delays, listed_max);
        end - first
    }

    /// Keeps a candidate from overtaking due entries that are not released yet, where order matters.
    pub(in crate::subscription) fn follow_delayed(
        &mut self,
        candidate: Candidate,
        cx: &mut Ctx,
    ) -> Screened {
        let Candidate { ordinal, state, .. } = candidate;
        if self.members.parks_delayed(&self.policy) {
            // It may be the next chunk of one of them.
            let has_time = || {
                cx.log
                    .hints(self.slot(), ordinal)
                    .is_some_and(|it| it.deliver_at_ms != 0)
            };
            if self.delayed.is_in_round() && state == State::Unread && has_time() {
                self.delay(candidate, |sub, at, cx| sub.timings().is_early(at, cx), cx);
                return Screened::Removed;
            }
        } else if self.members.kind().is_single()
            && let Some(start) = self.delayed.first_group().filter(|&it| it <= ordinal)
        {
            // A cumulative ack of the candidate would cover them.
            return match self.release_group(start, u64::MAX, true, cx) {
                Some(_) => Screened::Removed,
                None => Screened::EndOfPass,
            };
        }
        Screened::Due
    }

    pub(crate) fn on_delivery_timer(&mut self, cx: &mut Ctx) {
        self.delayed.cancel_timer(self.info.id, &mut cx.scheduler);
        if self.delayed.take_next_in_order().is_some() || self.selector.keyed_pool().is_some() {
            self.schedule(cx);
        }
        self.release_delayed(cx);
    }

    /// Releases some due entries and sets the timer. Whatever stops it ends with a pass, which calls it
    /// again.
    #[inline(never)]
    pub(in crate::subscription) fn release_delayed(&mut self, cx: &mut Ctx) {
        if self.selector.keyed_pool().is_some() {
            return;
        }
        let mut work = 0;
        while let Some((start, until_ms)) = self
            .delayed
            .next_due_group(cx.now.wall_ms, self.members.parks_delayed(&self.policy))
            && work < RELEASE_WORK_MAX
            && self.may_release(cx)
        {
            let may_read = self.replay.entries() < READ_AHEAD_ENTRIES
                || self.replay.next_for(&self.selector).is_none();
            let Some(examined) = self.release_group(start, until_ms, may_read, cx) else {
                break;
            };
            work += examined + 8;
            self.schedule(cx);
        }
        self.delayed.arm_timer(self.info.id, &mut cx.scheduler);
    }

    fn may_release(&self, cx: &Ctx) -> bool {
        // Entries that wait for their keys must not hold up the others.
        let waiting = match self.selector {
            Selector::KeyShared(_) => self.members.look_ahead(&self.policy),
            _ => 0,
        };
        !self.backpressure.has_memory_hold()
            && self.replay.entries().saturating_sub(waiting) <= cx.tracking.queued_max()
    }

    /// Releases a group's entries that are due by `until_ms`. Returns how many it has examined, or `None`
    /// if a page is missing.
    fn release_group(
        &mut self,
        start: u64,
        until_ms: u64,
        may_read: bool,
        cx: &mut Ctx,
    ) -> Option<usize> {
        let (examined, due) = self.take_due(start, until_ms, may_read, cx)?;
        // A keyed pool can have left earlier entries unread. If a later one went first, a cumulative
        // ack of it would cover them.
        let unread = self
            .members
            .kind()
            .is_single()
            .then(|| self.cursor.first_unread());
        for ordinal in due {
            match unread {
                Some(unread) if unread < ordinal => self.cursor.mark_unread(ordinal),
                Some(unread) if self.members.has_retries() => {
                    (self.per_entry).on_overtaken(ordinal, self.replay.first_waiting(unread));
                    self.queue_replay(&cx.log, ordinal);
                }
                _ => self.queue_replay(&cx.log, ordinal),
            }
        }
        Some(examined)
    }

    /// Like [`Subscription::release_group`], but also returns the entries, whose state the caller sets.
    pub(in crate::subscription) fn take_due(
        &mut self,
        start: u64,
        until_ms: u64,
        may_read: bool,
        cx: &mut Ctx,
    ) -> Option<(usize, impl Iterator<Item = u64> + use<>)> {
        let (cursor, is_delayed) = (&self.cursor, |state| state == State::DeliveryDelay);
        let read = |ordinal| delay_of(ordinal, cursor, self.slot(), &cx.log).ok_or(ordinal);
        // Every pass comes here while a page is missing, so that one is tried first.
        let is_missing = |&at: &u64| {
            group_of(at).start == start && is_delayed(cursor.state(at)) && read(at).is_err()
        };
        let missing = self.delayed.awaited().filter(is_missing);
        let delays: Result<Vec<_>, _> = match (missing, self.delayed.listed_until(start, until_ms))
        {
            (Some(ordinal), _) => Err(ordinal),
            (_, Some(listed)) => listed
                .filter(|&at| is_delayed(cursor.state(at)))
                .map(read)
                .collect(),
            (_, None) => cursor
                .window()
                .runs(group_of(start), is_delayed)
                .flatten()
                .map(read)
                .collect(),
        };
        self.delayed.set_awaited(delays.as_ref().err().copied());
        if may_read && let Err(ordinal) = delays {
            self.reads.await_page(ordinal, false, &self.info, cx);
            self.delayed
                .read_pages_ahead(until_ms, self.cursor.window(), self.slot(), &mut cx.log);
        }
        let mut delays = delays.ok()?;
        let examined = delays.len();
        self.delayed.release(
            start,
            until_ms,
            &mut delays,
            self.tracked.listed_max(&self.policy, cx),
        );
        for delay in &delays {
            if let Some(late_ms) = cx.now.wall_ms.checked_sub(delay.due_ms) {
                cx.metrics.lapse_ms(Lapse::DelayedLate, late_ms);
            }
        }
        Some((examined, delays.into_iter().map(|it| it.ordinal)))
    }
}

impl DelayedIndex {
    /// Returns the next group to release, and the time up to which its entries are due. All are due
    /// unless the subscription `parks_delayed` entries.
    pub(in crate::subscription) fn next_due_group(
        &mut self,
        now_ms: u64,
        parks_delayed: bool,
    ) -> Option<(u64, u64)> {
        let due = self.next_in_round(now_ms);
        match parks_delayed {
            true => due,
            false => self.first_group().zip(Some(u64::MAX)),
        }
    }

    /// Starts reading what the next groups of the round need. Most groups lie on two pages.
    fn read_pages_ahead(&self, until_ms: u64, window: &Window, slot: TopicSlot, log: &mut Log) {
        for start in self.round().take(READ_AHEAD_GROUPS) {
            let group = group_of(start);
            let ordinals = match self.listed_until(start, until_ms) {
                Some(mut listed) => [listed.next(), listed.next()],
                None => [
                    Some(window.next_unacked(start)),
                    window.last_unacked(group.end),
                ],
            };
            for ordinal in ordinals.into_iter().flatten() {
                if !log.has_read_failure(slot) && log.reads(slot).0 < READS_MAX {
                    log.load_page(slot, ordinal, false);
                }
            }
        }
    }
}
