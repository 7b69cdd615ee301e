//! The attempts at unacked entries, with their redelivery delays.

use std::ops::Range;

use pelton_storage::{Attempts, Position, Running};

use super::errors::LastErrors;
use super::records::{Due, Record, Records};
use super::rejected::{RejectedPart, RejectedParts};
use super::timers::Timers;
use crate::api::{Limits, Now, Reason, Why};
use crate::dead_letter::DeadReason;
use crate::subscription::members::Members;

/// Why an entry returns from its consumer unacked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Return {
    /// Redelivered after `delay_ns`, or else its consumer's backoff. Raises the redelivery count.
    Nacked { delay_ns: Option<u64> },
    /// Waits like a nacked entry, but uses no attempt and keeps its redelivery count.
    Postponed { delay_ns: Option<u64> },
    /// Keeps its redelivery count, and has no delay the first time.
    Released,
    /// Dead-lettered immediately.
    Rejected,
    /// The consumer closed.
    Ended,
    /// The consumer closed or hangs, and had only prefetched the entry, or its workers have stopped.
    /// Never causes a dead letter.
    Unreceived,
    /// The subscription was rewound, or an atomic write has failed. Never causes a dead letter.
    Rewound,
}

/// Returns whether an entry was running at a crash, and is not recorded as one of several that run now.
pub(super) fn is_suspect(attempts: Attempts) -> bool {
    attempts.crashes > 0 && attempts.running != Running::InGroup
}

/// The history of entries that were returned.
#[derive(Debug, Default)]
pub(crate) struct Redeliveries {
    records: Records,
    /// Only entries with a history have an error.
    errors: Option<Box<LastErrors>>,
    /// Present once an entry has had a delay.
    timers: Option<Box<Timers>>,
    /// Present while a batch has one. That batch also has a history.
    rejected: Option<Box<RejectedParts>>,
}

impl Redeliveries {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Returns whether any of these entries has a history.
    #[inline(always)]
    pub(crate) fn has_any_in(&self, ordinals: &Range<u64>) -> bool {
        self.records.has_any_in(ordinals)
    }

    /// Returns the number of entries that have a history.
    pub(crate) fn len(&self) -> u64 {
        self.records.len()
    }

    /// Returns the memory of the histories, their timers and their rejected messages, without the errors.
    pub(crate) fn bytes(&self) -> u64 {
        self.records.bytes()
            + self.timers.as_ref().map_or(0, |it| it.bytes())
            + self.rejected.as_ref().map_or(0, |it| it.bytes())
    }

    pub(crate) fn attempts(&self, ordinal: u64) -> Attempts {
        (self.records.get(ordinal)).map_or_else(Attempts::default, |it| it.attempts)
    }

    /// Returns the redelivery count of an entry. It is 0 on a subscription without retries.
    #[inline]
    pub(crate) fn count(&self, ordinal: u64, members: &Members) -> u32 {
        match self.is_empty() || !members.has_retries() {
            true => 0,
            false => self.attempts(ordinal).nacks,
        }
    }

    /// Returns the attempts that an entry has used, under whichever limit counts more.
    pub(crate) fn used_attempts(&self, ordinal: u64) -> u32 {
        let attempts = self.attempts(ordinal);
        attempts.nacks.max(attempts.deliveries)
    }

    /// Returns the redelivery count and the failed deliveries of an entry that becomes a dead letter.
    pub(super) fn final_counts(
        &self,
        ordinal: u64,
        reason: DeadReason,
        members: &Members,
    ) -> (u32, u32) {
        let attempts = self.attempts(ordinal);
        // A reject, or a nack beyond the limit, ends an entry before that attempt is counted.
        let is_last_uncounted = reason == DeadReason::Rejected
            || (reason == DeadReason::MaxRedeliveries && attempts.lone_crashes == 0);
        let counted = attempts.nacks.max(attempts.deliveries);
        let count = if members.has_retries() {
            attempts.nacks
        } else {
            0
        };
        (count, counted.saturating_add(is_last_uncounted.into()))
    }

    /// Returns the stored hash of the key of an entry that has waited for a delay.
    #[inline]
    pub(crate) fn key_hash(&self, ordinal: u64) -> Option<u32> {
        self.records.get(ordinal)?.key_hash
    }

    /// Returns whether an entry has run and returned.
    #[inline]
    pub(crate) fn is_retry(&self, ordinal: u64) -> bool {
        self.records.get(ordinal).is_some_and(|it| it.is_retry)
    }

    pub(crate) fn forget(&mut self, ordinal: u64) {
        if self.has_any_in(&(ordinal..ordinal + 1)) {
            self.disarm(ordinal);
            self.forget_all(ordinal..ordinal + 1);
        }
    }

    /// None of the entries may wait for a delay.
    pub(crate) fn forget_all(&mut self, ordinals: Range<u64>) {
        for ordinal in ordinals.clone() {
            self.errors.iter_mut().for_each(|it| it.remove(ordinal));
            self.take_part(ordinal);
        }
        self.records.remove(ordinals);
    }

    /// Gives a chunk that does not wait the counts and the delay of the first chunk of its message.
    pub(crate) fn inherit(&mut self, ordinal: u64, first: u64) {
        if let Some(first) = self.records.get(first) {
            self.records.change(ordinal, |own| {
                // Crashes can count against the last chunk, so that can be ahead.
                own.attempts.crashes = own.attempts.crashes.max(first.attempts.crashes);
                own.attempts.nacks = own.attempts.nacks.max(first.attempts.nacks);
                own.attempts.deliveries = own.attempts.deliveries.max(first.attempts.deliveries);
                (own.due, own.is_retry) = (first.due, first.is_retry);
            });
        }
    }

    /// Records how an entry that becomes no dead letter has returned. Returns whether it has a delay,
    /// for which it must then be [armed](Redeliveries::arm).
    pub(super) fn on_retry(
        &mut self,
        ordinal: u64,
        why: Return,
        backoff_ns: impl FnOnce(u32) -> u64,
        now: Now,
    ) -> bool {
        self.errors.iter_mut().for_each(|it| it.on_retry(ordinal));
        let (delay_ns, is_nack) = match why {
            Return::Nacked { delay_ns } => (delay_ns, true),
            Return::Postponed { delay_ns } => (delay_ns, false),
            Return::Released if self.has_any_in(&(ordinal..ordinal + 1)) => {
                return self.records.change(ordinal, |it| {
                    (it.is_retry, it.releases) = (true, it.releases.saturating_add(1));
                    let delay_ns = if it.releases > 1 {
                        backoff_ns(it.releases.into())
                    } else {
                        0
                    };
                    if delay_ns > 0 {
                        it.due = Due::MonoNs(now.mono_ns.saturating_add(delay_ns));
                    }
                    delay_ns > 0
                });
            }
            _ => return false,
        };
        let timers = self.timers.as_deref();
        self.records.change(ordinal, |record| {
            let next = record.attempts.nacks.saturating_add(1);
            // The process has survived this attempt, so earlier crashes had another cause.
            record.attempts = Attempts {
                nacks: if is_nack { next } else { record.attempts.nacks },
                deliveries: record.attempts.deliveries,
                ..Attempts::default()
            };
            record.is_retry = true;
            let delay_ns = delay_ns.unwrap_or_else(|| backoff_ns(next));
            // Without a new delay, its age goes on counting from the end of the last one.
            if delay_ns > 0 || timers.is_some_and(|it| it.ns_of(record.due) > now.mono_ns) {
                record.due = Due::MonoNs(now.mono_ns.saturating_add(delay_ns));
            }
            delay_ns > 0
        })
    }

    /// Counts a finished delivery and returns the dead-letter limit that it reached, if any.
    pub(super) fn check_limits(
        &mut self,
        ordinal: u64,
        why: Return,
        limits: Limits,
    ) -> Option<DeadReason> {
        let max = limits.max_redeliver_count;
        if matches!(why, Return::Nacked { .. }) && max > 0 && self.attempts(ordinal).nacks >= max {
            return Some(DeadReason::MaxRedeliveries);
        }
        let is_free = matches!(
            why,
            Return::Rewound | Return::Unreceived | Return::Postponed { .. }
        );
        if limits.max_deliveries == 0 || is_free {
            return None;
        }
        self.records.change(ordinal, |Record { attempts, .. }| {
            attempts.deliveries = attempts.deliveries.saturating_add(1);
            (attempts.deliveries >= limits.max_deliveries).then_some(DeadReason::MaxDeliveries)
        })
    }

    /// Returns the entries among `ordinals` that have a history.
    pub(crate) fn ordinals_in(&self, ordinals: Range<u64>) -> impl Iterator<Item = u64> {
        self.records.range(ordinals).map(|it| it.0)
    }

    /// Gives an entry a history, so that its later deliveries are numbered.
    pub(crate) fn track(&mut self, ordinal: u64) {
        self.records.change(ordinal, |_| ());
    }

    pub(crate) fn has_nacked_in(&self, ordinals: Range<u64>) -> bool {
        self.has_any_in(&ordinals)
            && self
                .records
                .range(ordinals)
                .any(|it| it.1.attempts.nacks > 0)
    }

    /// Ends the attempt at an entry that its consumer no longer holds.
    pub(crate) fn on_returned(&mut self, ordinal: u64) {
        if self.attempts(ordinal).running != Running::Unrecorded {
            self.set_running(ordinal, Running::Unrecorded);
        }
    }

    pub(crate) fn errors(&self) -> Option<&LastErrors> {
        self.errors.as_deref()
    }

    /// Records why the current delivery of a held entry has failed.
    pub(super) fn set_error(&mut self, ordinal: u64, text: &str) {
        self.track(ordinal);
        self.errors.get_or_insert_default().set(ordinal, text);
    }
}

/// The [rejected messages](super::rejected) of batches.
impl Redeliveries {
    pub(super) fn reject_message(&mut self, ordinal: u64, index: u32, batch_messages: u32) {
        self.track(ordinal);
        let parts = self.rejected.get_or_insert_default();
        let mut part = (parts.remove(ordinal)).unwrap_or_else(|| RejectedPart::new(batch_messages));
        part.add(index);
        parts.insert(ordinal, part);
    }

    /// Must be called when an entry returns, before that attempt is counted. Returns whether it has rejected
    /// messages that need a dead letter of their own.
    pub(super) fn begin_part(&mut self, ordinal: u64, is_dead: bool, members: &Members) -> bool {
        if self.part(ordinal).is_none_or(RejectedPart::is_leaving) {
            return false;
        }
        let counts = self.final_counts(ordinal, DeadReason::Rejected, members);
        let Some(mut part) = self.take_part(ordinal).filter(|_| !is_dead) else {
            return false;
        };
        part.leave(counts);
        self.rejected.get_or_insert_default().insert(ordinal, part);
        true
    }

    /// Returns the messages of a batch whose dead letter is not stored yet.
    pub(super) fn leaving_part(&self, ordinal: u64) -> Option<&RejectedPart> {
        self.part(ordinal).filter(|it| it.is_leaving())
    }

    #[inline]
    pub(crate) fn has_leaving_part(&self, ordinal: u64) -> bool {
        self.rejected.is_some() && self.leaving_part(ordinal).is_some()
    }

    /// Removes the [`Redeliveries::leaving_part`].
    pub(super) fn end_part(&mut self, ordinal: u64) -> Option<RejectedPart> {
        self.leaving_part(ordinal)?;
        self.take_part(ordinal)
    }

    fn part(&self, ordinal: u64) -> Option<&RejectedPart> {
        self.rejected.as_ref()?.get(ordinal)
    }

    fn take_part(&mut self, ordinal: u64) -> Option<RejectedPart> {
        let part = self.rejected.as_mut()?.remove(ordinal);
        self.rejected.take_if(|it| it.is_empty());
        part
    }
}

/// The entries that wait for their delay.
impl Redeliveries {
    #[inline]
    pub(crate) fn next_due_ns(&self) -> Option<u64> {
        // Only suspects have the latest time, and they need no timer.
        (self.timers.as_ref()?.next_due_ns()).filter(|&it| it < u64::MAX)
    }

    pub(crate) fn delayed_entries(&self) -> u64 {
        self.timers.as_ref().map_or(0, |it| it.waiting())
    }

    /// Returns them in the order of the topic.
    pub(crate) fn delayed(&self) -> impl Iterator<Item = u64> {
        self.records.waiting(0..u64::MAX).map(|it| it.0)
    }

    /// Returns the Unix millisecond at which the last delay of an entry ends, or has ended.
    pub(crate) fn due_ms(&self, ordinal: u64, now: Now) -> Option<u64> {
        let due = self.records.get(ordinal)?.due;
        match (due, self.timers.as_ref()?.ns_of(due)) {
            (Due::Never | Due::Search, _) => None,
            (Due::WallMs(ms), due_ns) if due_ns <= now.mono_ns => Some(ms.min(now.wall_ms)),
            (_, due_ns) => Some(now.wall_ms_at(due_ns)),
        }
    }

    /// Returns whether an entry before this one waits.
    #[inline(never)]
    pub(crate) fn has_delayed_before(&self, ordinal: u64) -> bool {
        self.delayed_entries() > 0 && self.records.waiting(0..ordinal).next().is_some()
    }

    pub(crate) fn reason(
        &self,
        position_of: impl FnOnce(u64) -> Option<Position>,
        sent_ns: u64,
        now: Now,
    ) -> Option<Reason> {
        let timers = self.timers.as_ref()?;
        let mut delayed = self.records.waiting(0..u64::MAX);
        let (first, _) = delayed.find(|it| it.1 != Due::Search)?;
        let why = Why::RedeliveryDelay {
            entries: timers.waiting() - self.waiting_suspects().count() as u64,
            next_due_unix_ms: now.wall_ms_at(timers.exact_next_due_ns(&self.records)?),
            position: position_of(first),
        };
        Some(now.reason(sent_ns.max(timers.since_ns()), why))
    }

    /// Gives the suspect of a crash a delay that ends only when it is [disarmed](Redeliveries::disarm).
    pub(crate) fn delay_suspect(&mut self, ordinal: u64) {
        self.records.change(ordinal, |it| it.due = Due::Search);
    }

    /// Returns the entries that wait with such a delay, in the order of the topic.
    pub(crate) fn waiting_suspects(&self) -> impl Iterator<Item = u64> {
        let waits = |it: Record| it.is_waiting && it.due == Due::Search;
        let crashed = self.records.crashed(0).map(|it| it.0);
        crashed.filter(move |&it| self.records.get(it).is_some_and(waits))
    }

    /// Makes an entry wait for the delay in its history.
    pub(super) fn arm(&mut self, ordinal: u64, key_hash: Option<u32>, now: Now) {
        let due = self.records.change(ordinal, |it| {
            (it.is_waiting, it.key_hash) = (true, it.key_hash.or(key_hash));
            it.due
        });
        let timers = (self.timers).get_or_insert_with(|| Box::new(Timers::new(now)));
        timers.add(ordinal, due, now.mono_ns);
    }

    /// Ends the wait of an entry, if it waits.
    pub(crate) fn disarm(&mut self, ordinal: u64) {
        if let Some(timers) = &mut self.timers
            && let Some(mut record) = self.records.get(ordinal)
            && std::mem::take(&mut record.is_waiting)
        {
            self.records.set(ordinal, &record);
            timers.remove(ordinal, record.due, &self.records);
        }
    }

    /// Ends the wait of the earliest entry and of its neighbours, as far as those are due by `until_ns`.
    /// Adds them to `due`.
    pub(super) fn pop_due(&mut self, until_ns: u64, due: &mut Vec<u64>) {
        if let Some(timers) = &mut self.timers {
            timers.pop_group(until_ns, &mut self.records, due);
        }
    }
}

/// The part of a history that survives a restart.
impl Redeliveries {
    pub(super) fn restore(&mut self, ordinal: u64, mut attempts: Attempts, now: Now) {
        let due_ms = std::mem::take(&mut attempts.due_ms);
        let mut record = Record {
            attempts,
            is_retry: attempts.nacks > 0 || due_ms > 0,
            is_stored: true,
            has_restored_delay: due_ms > now.wall_ms,
            ..Record::default()
        };
        if due_ms > 0 {
            record.due = Due::WallMs(due_ms);
            (self
                .timers
                .get_or_insert_with(|| Box::new(Timers::new(now))))
            .on_restored(due_ms);
        }
        self.records.set(ordinal, &record);
    }

    /// Returns when to look for a step of the wall clock.
    pub(crate) fn next_clock_check_ns(&self, now_ns: u64) -> Option<u64> {
        self.timers.as_ref()?.next_clock_check_ns(now_ns)
    }

    /// Deals with a step of the wall clock, if there has been one. Returns the entries whose stored time
    /// has changed: a delay runs on the monotonic clock, and is stored as a wall-clock time.
    pub(super) fn follow_wall_clock(&mut self, now: Now) -> Vec<u64> {
        let timers = self.timers.as_mut();
        if !timers.is_some_and(|it| it.follow_wall_clock(now, &self.records)) {
            return Vec::new();
        }
        let is_ahead = |due| matches!(due, Due::MonoNs(ns) if ns > now.mono_ns);
        let waiting = self.records.waiting(0..u64::MAX);
        waiting.filter(|it| is_ahead(it.1)).map(|it| it.0).collect()
    }

    /// Returns the crashes of the entries from the ordinal `first` on, without their other attempts.
    pub(super) fn crashes_from(&self, first: u64) -> impl Iterator<Item = (u64, Attempts)> {
        self.records.crashed(first).map(|(ordinal, it)| {
            let attempts = Attempts {
                nacks: it.lone_crashes.into(),
                deliveries: it.lone_crashes.into(),
                crashes: it.crashes,
                lone_crashes: it.lone_crashes,
                ..Attempts::default()
            };
            (ordinal, attempts)
        })
    }

    /// Returns whether an entry must not be delivered because of what was stored before a restart: it
    /// has to wait for the rest of a delay, for its turn as a suspect, or to become a dead letter. A batch also
    /// waits for the dead letter of its rejected messages.
    pub(crate) fn is_withheld(&self, ordinal: u64) -> bool {
        (self.records.get(ordinal)).is_some_and(|it| {
            it.has_restored_delay || it.attempts.dead.is_some() || is_suspect(it.attempts)
        }) || self.has_leaving_part(ordinal)
    }

    #[inline]
    pub(crate) fn has_restored_delay(&self, ordinal: u64) -> bool {
        self.records
            .get(ordinal)
            .is_some_and(|it| it.has_restored_delay)
    }

    pub(super) fn set_dead(&mut self, ordinal: u64, reason: Option<DeadReason>) {
        self.records.change(ordinal, |it| it.attempts.dead = reason);
    }

    pub(crate) fn end_restored_delays(&mut self) {
        let restored = self
            .records
            .range(0..u64::MAX)
            .filter(|it| it.1.has_restored_delay);
        for ordinal in Vec::from_iter(restored.map(|it| it.0)) {
            self.end_restored_delay(ordinal, 0);
        }
    }

    /// Records that dispatch has reached an entry with a delay from before the restart. Returns whether
    /// some of that is left.
    pub(super) fn end_restored_delay(&mut self, ordinal: u64, now_ns: u64) -> bool {
        let due = self.records.change(ordinal, |it| {
            it.has_restored_delay = false;
            it.due
        });
        self.timers
            .as_ref()
            .is_some_and(|it| it.ns_of(due) > now_ns)
    }

    pub(super) fn set_running(&mut self, ordinal: u64, running: Running) {
        self.records
            .change(ordinal, |it| it.attempts.running = running);
    }

    /// Returns the attempts at an entry if the log needs them: if they are counted, for a delay or a
    /// dead letter, or to replace an earlier record.
    pub(super) fn attempts_to_store(
        &mut self,
        ordinal: u64,
        are_counted: bool,
        now: Now,
    ) -> Option<Attempts> {
        let mut record = self.records.get(ordinal)?;
        let due_ms = match record.due {
            Due::Never | Due::Search => 0,
            // `now.wall_ms` is rounded down, so one more millisecond keeps the delay from ending early
            // after a restart.
            Due::MonoNs(ns) => now.wall_ms_at(ns).saturating_add((ns > now.mono_ns).into()),
            Due::WallMs(ms) => ms,
        };
        let is_needed = due_ms != 0
            || record.attempts.dead.is_some()
            || (are_counted && record.attempts != Attempts::default());
        if is_needed && !std::mem::replace(&mut record.is_stored, true) {
            self.records.set(ordinal, &record);
        }
        record.is_stored.then_some(Attempts {
            due_ms,
            ..record.attempts
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(mono_ns: u64) -> Now {
        let wall_ms = 1_000 + mono_ns / 1_000_000;
        Now { mono_ns, wall_ms }
    }

    fn nacked(delay_ns: Option<u64>) -> Return {
        Return::Nacked { delay_ns }
    }

    #[test]
    fn an_explicit_delay_overrides_the_backoff_and_still_counts() {
        let mut state = Redeliveries::default();
        let backoff = |count| u64::from(count) * 1_000_000;
        assert!(!state.on_retry(7, nacked(Some(0)), backoff, at(0)));
        assert!(state.on_retry(7, nacked(None), backoff, at(5)));
        state.arm(7, None, at(5));
        assert_eq!(
            (state.attempts(7).nacks, state.next_due_ns()),
            (2, Some(2_000_005))
        );
    }

    #[test]
    fn rejected_messages_count_until_their_batch_is_forgotten() {
        let mut state = Redeliveries::default();
        state.reject_message(7, 0, 8_000);
        let bytes = state.bytes();
        state.reject_message(7, 1, 8_000);
        assert!(bytes > 1_000 && state.bytes() == bytes, "{bytes}");
        state.forget(7);
        assert_eq!(state.bytes(), state.records.bytes());
    }

    #[test]
    fn a_large_group_that_is_removed_in_order_reports_its_exact_time_and_releases_nothing_early() {
        let mut state = Redeliveries::default();
        for ordinal in 0..2_000 {
            let delay_ns = Some((ordinal + 1) * 1_000_000);
            state.on_retry(ordinal, nacked(delay_ns), |_| 0, at(0));
            state.arm(ordinal, None, at(0));
        }
        (0..1_500).for_each(|it| state.forget(it));
        let why = state
            .reason(|entry| Some(Position { ledger: 1, entry }), 0, at(0))
            .unwrap()
            .why;
        assert!(
            matches!(
                why,
                Why::RedeliveryDelay {
                    entries: 500,
                    position: Some(Position { entry: 1_500, .. }),
                    next_due_unix_ms: 2_501
                }
            ),
            "{why:?}"
        );
        let mut due = Vec::new();
        state.pop_due(1_500_000_000, &mut due);
        assert_eq!((due.len(), state.next_due_ns()), (0, Some(1_501_000_000)));
    }

    #[test]
    fn the_next_time_is_that_of_the_earliest_entry_that_still_waits() {
        let mut state = Redeliveries::default();
        for (ordinal, delay_ns) in [(1, 30), (2, 10), (3, 20), (5_000, 25), (5_001, 25)] {
            assert!(state.on_retry(ordinal, nacked(Some(delay_ns)), |_| 0, at(0)));
            state.arm(ordinal, Some(9), at(0));
        }
        state.forget(2);
        let mut due = Vec::new();
        for (next_ns, popped) in [
            (20, &[3][..]),
            (25, &[3, 5_000, 5_001]),
            (30, &[3, 5_000, 5_001]),
        ] {
            assert_eq!(state.next_due_ns(), Some(next_ns));
            state.pop_due(29, &mut due);
            assert_eq!(due, popped);
        }
        assert_eq!((state.delayed_entries(), state.key_hash(3)), (1, Some(9)));
    }
}
