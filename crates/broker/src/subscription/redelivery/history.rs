//! The attempts at unacked entries, with their redelivery delays.

use std::ops::Range;

use pelton_ordered::OrderedMap;
use pelton_storage::{Attempts, Running};

use super::errors::LastErrors;
use crate::api::{Backoff, DeadLetter, NS_PER_MS, Now, Reason, Why};
use crate::dead_letter::DeadReason;
use crate::ids::has_key_in;
use crate::scheduler::{DueQueue, WALL_CLOCK_POLL_MS};
use crate::subscription::members::Members;

/// A smaller difference between the clocks is not taken for a step.
const CLOCK_STEP_MS: u64 = 1_000;

/// Why an entry returns from its consumer unacked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Return {
    /// Redelivered after `delay_ns`, or else the policy's backoff. Raises the redelivery count.
    Nacked { delay_ns: Option<u64> },
    /// Waits like a nacked entry, but uses no attempt and keeps its redelivery count.
    Postponed { delay_ns: Option<u64> },
    /// Returned as if it had not been delivered.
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

/// The history of entries that were returned. An entry with a timer always has a history.
#[derive(Debug, Default)]
pub(crate) struct Redeliveries {
    entries: OrderedMap<u64, Redelivery>,
    /// Only entries with a history have an error.
    errors: Option<Box<LastErrors>>,
    /// Entries that wait for their redelivery delay.
    timers: DueQueue,
    /// When `timers` last became non-empty.
    since_ns: u64,
    /// The wall clock minus the monotonic one, when the two were last compared.
    clock_offset_ms: u64,
    /// No delay from before the restart ends after this time.
    restored_until_ns: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Redelivery {
    attempts: Attempts,
    /// The time of its entry in `timers`.
    due_ns: u64,
    /// Whether the log has a record of its attempts, which must then be kept up to date.
    is_stored: bool,
    /// Whether its delay is from before a restart, and dispatch has not reached the entry since.
    has_restored_delay: bool,
    /// Whether `due_ns` was computed from the stored wall-clock time, and not the other way round.
    follows_wall_clock: bool,
}

impl Redeliveries {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns whether any of these entries has a history.
    #[inline(always)]
    pub(crate) fn has_any_in(&self, ordinals: &Range<u64>) -> bool {
        !self.is_empty() && has_key_in(&self.entries, ordinals)
    }

    /// Returns the number of entries that have a history.
    pub(crate) fn len(&self) -> u64 {
        self.entries.len() as u64
    }

    pub(crate) fn next_due_ns(&self) -> Option<u64> {
        self.timers.next_due()
    }

    pub(crate) fn delayed_entries(&self) -> u64 {
        self.timers.len()
    }

    /// Returns when the delay of an entry that backs off ends.
    pub(super) fn due_ns(&self, ordinal: u64) -> Option<u64> {
        Some(self.entries.get(&ordinal)?.due_ns)
    }

    pub(super) fn attempts(&self, ordinal: u64) -> Attempts {
        self.entries
            .get(&ordinal)
            .map(|it| it.attempts)
            .unwrap_or_default()
    }

    /// Returns the redelivery count of an entry. A subscription that rewinds always reports 0.
    #[inline]
    pub(crate) fn count(&self, ordinal: u64, members: &Members) -> u32 {
        match self.is_empty() || !members.reorders().nacks {
            true => 0,
            false => self.attempts(ordinal).nacks,
        }
    }

    /// Returns the attempts that an entry has used, under whichever limit counts more.
    pub(crate) fn used_attempts(&self, ordinal: u64) -> u32 {
        let attempts = self.attempts(ordinal);
        attempts.nacks.max(attempts.deliveries)
    }

    /// Returns the failed deliveries of an entry that becomes a dead letter.
    pub(super) fn final_attempts(&self, ordinal: u64, reason: DeadReason) -> u32 {
        let attempts = self.attempts(ordinal);
        // A reject, or a nack beyond the limit, ends an entry before that attempt is counted.
        let is_last_uncounted = reason == DeadReason::Rejected
            || (reason == DeadReason::MaxRedeliveries && attempts.lone_crashes == 0);
        let counted = self.used_attempts(ordinal);
        counted.saturating_add(is_last_uncounted.into())
    }

    #[inline(always)]
    pub(crate) fn forget(&mut self, ordinal: u64) {
        if !self.is_empty() {
            self.remove(ordinal);
        }
    }

    #[inline(never)]
    fn remove(&mut self, ordinal: u64) {
        if let Some(errors) = &mut self.errors {
            errors.remove(ordinal);
        }
        self.entries.remove(&ordinal);
    }

    /// Gives a chunk without a timer the counts and the delay of the first chunk of its message.
    pub(crate) fn inherit(&mut self, ordinal: u64, first: u64) {
        if let Some(&first) = self.entries.get(&first) {
            let own = self.entries.entry(ordinal).or_default();
            // Crashes count against the last chunk only, so that can be ahead.
            own.attempts.nacks = own.attempts.nacks.max(first.attempts.nacks);
            own.attempts.deliveries = own.attempts.deliveries.max(first.attempts.deliveries);
            own.due_ns = first.due_ns;
        }
    }

    /// Counts a nack and starts its delay. Returns false if there is no delay.
    pub(super) fn nack(
        &mut self,
        ordinal: u64,
        delay_ns: Option<u64>,
        backoff: &Backoff,
        now: Now,
    ) -> bool {
        let redelivery = self.entries.entry(ordinal).or_default();
        let nacks = redelivery.attempts.nacks.saturating_add(1);
        redelivery.attempts.nacks = nacks;
        let delay_ns = delay_ns.unwrap_or_else(|| backoff.delay_ns(nacks));
        self.start_delay(ordinal, delay_ns, now)
    }

    /// Starts the delay that a nack would, without counting one. Returns false if there is no delay.
    pub(super) fn postpone(
        &mut self,
        ordinal: u64,
        delay_ns: Option<u64>,
        backoff: &Backoff,
        now: Now,
    ) -> bool {
        let next = self.attempts(ordinal).nacks.saturating_add(1);
        let delay_ns = delay_ns.unwrap_or_else(|| backoff.delay_ns(next));
        self.start_delay(ordinal, delay_ns, now)
    }

    fn start_delay(&mut self, ordinal: u64, delay_ns: u64, now: Now) -> bool {
        let redelivery = self.entries.entry(ordinal).or_default();
        // The process has survived this attempt, so earlier crashes had another cause.
        redelivery.attempts = Attempts {
            nacks: redelivery.attempts.nacks,
            deliveries: redelivery.attempts.deliveries,
            ..Attempts::default()
        };
        redelivery.follows_wall_clock = false;
        if delay_ns == 0 {
            return false;
        }
        redelivery.due_ns = now.mono_ns.saturating_add(delay_ns);
        redelivery.attempts.due_ms = stored_ms_at(redelivery.due_ns, now);
        if self.timers.len() == 0 {
            self.since_ns = now.mono_ns;
        }
        self.arm(ordinal);
        true
    }

    /// Counts a finished delivery and returns the dead-letter limit that it reached, if any.
    pub(super) fn check_limits(
        &mut self,
        ordinal: u64,
        why: Return,
        policy: &DeadLetter,
    ) -> Option<DeadReason> {
        let max = policy.max_redeliver_count;
        if matches!(why, Return::Nacked { .. }) && max > 0 && self.attempts(ordinal).nacks >= max {
            return Some(DeadReason::MaxRedeliveries);
        }
        let is_free = matches!(
            why,
            Return::Rewound | Return::Unreceived | Return::Postponed { .. }
        );
        if policy.max_deliveries == 0 || is_free {
            return None;
        }
        let attempts = &mut self.entries.entry(ordinal).or_default().attempts;
        attempts.deliveries = attempts.deliveries.saturating_add(1);
        (attempts.deliveries >= policy.max_deliveries).then_some(DeadReason::MaxDeliveries)
    }

    pub(crate) fn reason(&self, sent_ns: u64, now: Now) -> Option<Reason> {
        let why = Why::RedeliveryDelay {
            entries: self.timers.len(),
            next_due_unix_ms: now.wall_ms_at(self.next_due_ns()?),
        };
        Some(now.reason(sent_ns.max(self.since_ns), why))
    }

    /// Starts the timer for the delay in an entry's history.
    pub(super) fn arm(&mut self, ordinal: u64) {
        self.timers.arm(self.entries[&ordinal].due_ns, ordinal);
    }

    pub(crate) fn disarm(&mut self, ordinal: u64) {
        if let Some(redelivery) = self.entries.get(&ordinal) {
            self.timers.disarm(redelivery.due_ns, ordinal);
        }
    }

    pub(super) fn pop_due(&mut self, until_ns: u64) -> Option<u64> {
        self.timers.pop_due(until_ns)
    }

    /// Returns the entries among `ordinals` that have a history.
    pub(crate) fn ordinals_in(&self, ordinals: Range<u64>) -> impl Iterator<Item = u64> {
        self.entries.range(ordinals).map(|(&ordinal, _)| ordinal)
    }

    /// Gives an entry a history, so that its later deliveries are numbered.
    pub(crate) fn track(&mut self, ordinal: u64) {
        self.entries.entry(ordinal).or_default();
    }

    pub(crate) fn has_retry_in(&self, ordinals: Range<u64>) -> bool {
        self.has_any_in(&ordinals)
            && self
                .entries
                .range(ordinals)
                .any(|it| it.1.attempts.nacks > 0)
    }

    /// Ends the attempt at an entry that its consumer no longer holds.
    pub(crate) fn on_returned(&mut self, ordinal: u64) {
        if let Some(redelivery) = self.entries.get_mut(&ordinal) {
            redelivery.attempts.running = Running::Unrecorded;
        }
    }
}

/// The errors of failed attempts.
impl Redeliveries {
    pub(crate) fn errors(&self) -> Option<&LastErrors> {
        self.errors.as_deref()
    }

    /// Records why the current delivery of a held entry has failed.
    pub(super) fn set_error(&mut self, ordinal: u64, text: &str) {
        self.track(ordinal);
        self.errors.get_or_insert_default().set(ordinal, text);
    }

    pub(super) fn on_retry(&mut self, ordinal: u64) {
        if let Some(errors) = &mut self.errors {
            errors.on_retry(ordinal);
        }
    }
}

/// Returns the wall-clock time to store for the end of a delay. `now.wall_ms` is rounded down, so one more
/// millisecond keeps the delay from ending early after a restart.
fn stored_ms_at(due_ns: u64, now: Now) -> u64 {
    now.wall_ms_at(due_ns).saturating_add(1)
}

/// Returns the monotonic time of a wall-clock time, or the present if that has passed.
fn mono_ns_at(wall_ms: u64, now: Now) -> u64 {
    let left_ms = wall_ms.saturating_sub(now.wall_ms);
    (now.mono_ns).saturating_add(left_ms.saturating_mul(NS_PER_MS))
}

/// The part of a history that survives a restart.
impl Redeliveries {
    pub(super) fn restore(&mut self, ordinal: u64, attempts: Attempts, now: Now) {
        let due_ns = mono_ns_at(attempts.due_ms, now);
        let restored = Redelivery {
            attempts,
            due_ns,
            is_stored: true,
            has_restored_delay: due_ns > now.mono_ns,
            follows_wall_clock: due_ns > now.mono_ns,
        };
        self.restored_until_ns = self.restored_until_ns.max(due_ns);
        self.entries.insert(ordinal, restored);
    }

    /// Returns when to look for a step of the wall clock.
    pub(crate) fn next_clock_check_ns(&self, now_ns: u64) -> Option<u64> {
        // A multiple of the interval, so that asking again does not postpone it.
        let at_ns = (now_ns + 1).next_multiple_of(WALL_CLOCK_POLL_MS * NS_PER_MS);
        (at_ns < self.restored_until_ns && self.timers.len() > 0).then_some(at_ns)
    }

    /// Deals with a step of the wall clock, if there has been one. Returns the entries whose stored time
    /// has changed.
    ///
    /// A delay runs on the monotonic clock, and is stored as a wall-clock time. If the clock was behind at
    /// the restart, a restored delay is too long, and shrinks when the clock is corrected. Any other delay
    /// is right, but its record is not.
    pub(super) fn follow_wall_clock(&mut self, now: Now) -> Vec<u64> {
        let offset_ms = now.wall_ms.wrapping_sub(now.mono_ns / NS_PER_MS);
        let step_ms = offset_ms.wrapping_sub(self.clock_offset_ms).cast_signed();
        if step_ms.unsigned_abs() < CLOCK_STEP_MS {
            return Vec::new();
        }
        (self.clock_offset_ms, self.restored_until_ns) = (offset_ms, 0);
        let mut changed = Vec::new();
        for (&ordinal, it) in &mut self.entries {
            let is_armed = self.timers.disarm(it.due_ns, ordinal);
            if it.follows_wall_clock && (is_armed || it.has_restored_delay) {
                it.due_ns = it.due_ns.min(mono_ns_at(it.attempts.due_ms, now));
                self.restored_until_ns = self.restored_until_ns.max(it.due_ns);
            } else if is_armed && it.due_ns > now.mono_ns {
                it.attempts.due_ms = stored_ms_at(it.due_ns, now);
                changed.push(ordinal);
            }
            if is_armed {
                self.timers.arm(it.due_ns, ordinal);
            }
        }
        changed
    }

    /// Returns the crashes of the entries from the ordinal `first` on, without their other attempts.
    pub(super) fn crashes_from(&self, first: u64) -> impl Iterator<Item = (u64, Attempts)> {
        let crashed = (self.entries.range(first..)).filter(|(_, it)| it.attempts.crashes > 0);
        crashed.map(|(&ordinal, it)| {
            let attempts = Attempts {
                nacks: it.attempts.lone_crashes.into(),
                deliveries: it.attempts.lone_crashes.into(),
                crashes: it.attempts.crashes,
                lone_crashes: it.attempts.lone_crashes,
                ..Attempts::default()
            };
            (ordinal, attempts)
        })
    }

    /// Returns whether an entry must not be delivered because of what was stored before a restart: it
    /// has to wait for the rest of a delay, or to become a dead letter.
    pub(crate) fn is_withheld(&self, ordinal: u64) -> bool {
        self.entries
            .get(&ordinal)
            .is_some_and(|it| it.has_restored_delay || it.attempts.dead.is_some())
    }

    pub(super) fn set_dead(&mut self, ordinal: u64, reason: DeadReason) {
        self.entries.entry(ordinal).or_default().attempts.dead = Some(reason);
    }

    pub(super) fn clear_dead(&mut self, ordinal: u64) {
        if let Some(redelivery) = self.entries.get_mut(&ordinal) {
            redelivery.attempts.dead = None;
        }
    }

    pub(crate) fn end_restored_delays(&mut self) {
        self.entries
            .values_mut()
            .for_each(|it| it.has_restored_delay = false);
    }

    /// Returns once whether an entry still has to wait for a delay from before the restart.
    pub(super) fn take_restored_delay(&mut self, ordinal: u64, now_ns: u64) -> bool {
        let redelivery = self.entries.get_mut(&ordinal);
        redelivery
            .is_some_and(|it| std::mem::take(&mut it.has_restored_delay) && it.due_ns > now_ns)
    }

    pub(super) fn set_running(&mut self, ordinal: u64, running: Running) {
        self.entries.entry(ordinal).or_default().attempts.running = running;
    }

    /// Returns the attempts at an entry if the log needs them: for a dead-letter policy, for a delay,
    /// or to replace an earlier record.
    pub(super) fn attempts_to_store(&mut self, ordinal: u64, has_policy: bool) -> Option<Attempts> {
        let redelivery = self.entries.get_mut(&ordinal)?;
        redelivery.is_stored |= (has_policy && redelivery.attempts != Attempts::default())
            || redelivery.attempts.due_ms != 0;
        redelivery.is_stored.then_some(redelivery.attempts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_explicit_delay_overrides_the_backoff_and_still_counts() {
        let mut state = Redeliveries::default();
        let backoff = Backoff {
            initial_ms: 1,
            ..Backoff::default()
        };
        assert!(!state.nack(
            7,
            Some(0),
            &backoff,
            Now {
                mono_ns: 0,
                wall_ms: 0
            }
        ));
        assert!(state.nack(
            7,
            None,
            &backoff,
            Now {
                mono_ns: 5,
                wall_ms: 0
            }
        ));
        assert_eq!(
            (state.attempts(7).nacks, state.next_due_ns()),
            (2, Some(2_000_005))
        );
    }
}
