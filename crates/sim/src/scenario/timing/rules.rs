//! Checks that no entry is delivered early, late or after expiry, and that none is lost.
//!
//! The broker may remove an expired entry at any time, so the checks allow either state.

use pelton_broker::storage::{Attempts, CursorState, DeadReason, Position};
use pelton_broker::{
    DeadlineAction, Delay, DeliveryOp, Letter, Now, Policy, Properties, Settlement,
    SubscriptionStats,
};

use crate::check::{Check, ensure};
use crate::client::Consumer;
use crate::driver::Delivery;
use crate::model::attempts::{History, attempts_at, due_ms, due_ns};

/// Maximum delay between an entry's expiry and its sweep, including one turn.
const SWEEP_MS: u64 = 1_100;

#[derive(Debug)]
pub(super) struct TimingModel {
    policy: Policy,
    /// Indexed by entry number, in publish order.
    entries: Vec<Entry>,
    /// Number of receipted entries.
    stored: usize,
    crashes: u32,
    /// The attempts up to this monotonic time are durable.
    promised_ns: u64,
    /// Backlog in entries, as last reported.
    backlog: u64,
}

#[derive(Debug)]
struct Entry {
    publish_ms: u64,
    /// Time of the receipt, or 0. The sweep covers stored entries only.
    stored_ms: u64,
    deliver_at_ms: u64,
    deadline_ms: u64,
    messages: u32,
    state: State,
    position: Position,
    attempts: Attempts,
    /// The stored attempts, stamped with monotonic times.
    history: History,
    /// Monotonic time at which redelivery is due.
    due_ns: u64,
    /// Number of stored dead letters for this entry.
    copies: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Free,
    Held(usize),
    /// Awaiting dead-lettering for this reason.
    Dead(&'static str),
    Done,
    /// Acked before a crash, or never confirmed as stored, so redelivery is optional.
    Maybe,
}

/// Decodes the entry number from a payload.
pub(super) fn number_of(body: &[u8]) -> u64 {
    body.first_chunk()
        .copied()
        .map_or(u64::MAX, u64::from_le_bytes)
}

impl TimingModel {
    pub(super) fn new(policy: Policy) -> TimingModel {
        TimingModel {
            policy,
            entries: Vec::new(),
            stored: 0,
            crashes: 0,
            promised_ns: 0,
            backlog: 0,
        }
    }

    // Events.

    pub(super) fn published(
        &mut self,
        (deliver_at_ms, deadline_ms): (u64, u64),
        publish_ms: u64,
        messages: u32,
    ) -> u64 {
        self.entries.push(Entry {
            publish_ms,
            stored_ms: 0,
            deliver_at_ms,
            deadline_ms,
            messages,
            state: State::Free,
            position: Position::default(),
            attempts: Attempts::default(),
            history: History::default(),
            due_ns: 0,
            copies: 0,
        });
        self.entries.len() as u64 - 1
    }

    /// Forgets the last entry, which the broker did not accept.
    pub(super) fn take_back(&mut self) {
        self.entries.pop();
    }

    /// Records `count` receipts, which arrive in publish order.
    pub(super) fn stored(&mut self, count: u64, now: Now) {
        for entry in self
            .entries
            .iter_mut()
            .skip(self.stored)
            .take(count as usize)
        {
            entry.stored_ms = now.wall_ms;
        }
        self.stored += count as usize;
    }

    /// Picks one of the consumer's unacked entries.
    pub(super) fn held(&self, consumer: usize, pick: usize) -> Option<(usize, Position)> {
        let of = |entry: &(usize, &Entry)| entry.1.state == State::Held(consumer);
        let held: Vec<_> = self.entries.iter().enumerate().filter(of).collect();
        let &(number, entry) = held.get(pick.checked_rem(held.len())?)?;
        Some((number, entry.position))
    }

    pub(super) fn apply_command(&mut self, number: usize, command: &Settlement, now: Now) {
        let max = self
            .policy
            .dead_letter
            .as_ref()
            .map_or(0, |of| of.max_redeliver_count);
        let backoff = self.policy.redelivery_backoff;
        let (is_nack, delay_ns) = match *command {
            Settlement::Nack(_)
            | Settlement::OfDelivery {
                op: DeliveryOp::Nack,
                ..
            } => (true, None),
            Settlement::OfDelivery {
                op: DeliveryOp::NackLater(Delay(ms)),
                ..
            } => (true, Some(u64::from(ms) * 1_000_000)),
            _ => (false, None),
        };
        let entry = &mut self.entries[number];
        match *command {
            Settlement::Ack(_) => entry.state = State::Done,
            Settlement::Reject(_) => entry.state = State::Dead("rejected"),
            _ if is_nack && max > 0 && entry.attempts.nacks >= max => {
                entry.state = State::Dead("max_redeliveries");
            }
            _ if is_nack => {
                self.came_back(number);
                let entry = &mut self.entries[number];
                if entry.state == State::Free {
                    entry.attempts.nacks += 1;
                    let doubled = backoff.initial_ms << (entry.attempts.nacks - 1).min(16);
                    let of_policy_ns = doubled.min(backoff.max_ms) * 1_000_000;
                    let delay_ns = delay_ns.unwrap_or(of_policy_ns);
                    entry.due_ns = now.mono_ns + delay_ns;
                    entry.attempts.due_ms = due_ms(delay_ns, now);
                }
            }
            _ => self.came_back(number),
        }
        self.store_attempts(number, now);
    }

    /// Without a dead-letter policy, an entry has records only from its first delay or its death on.
    fn store_attempts(&mut self, number: usize, now: Now) {
        let Entry {
            attempts,
            history,
            state,
            due_ns,
            ..
        } = &mut self.entries[number];
        let mut reasons = DeadReason::ALL.into_iter();
        attempts.dead = reasons.find(|it| *state == State::Dead(it.name()));
        let is_stored = self.policy.dead_letter.is_some()
            || attempts.due_ms > 0
            || attempts.dead.is_some()
            || history.last().is_some();
        if is_stored && *attempts != Attempts::default() {
            history.push(
                now.mono_ns,
                *attempts,
                (*due_ns <= now.mono_ns).then_some(now),
            );
        }
    }

    pub(super) fn follow_wall_clock(&mut self, now: Now) {
        for entry in self.entries.iter_mut().filter(|it| it.state == State::Free) {
            entry.due_ns = (entry.history).follow_wall_clock(entry.due_ns, now.mono_ns, now);
            entry.attempts.due_ms = entry.history.last().map_or(0, |it| it.due_ms);
        }
    }

    /// Records that the shard is idle, and so has committed every record that has waited long enough.
    pub(super) fn on_idle(&mut self, now: Now, ack_delay_ns: u64) {
        // The delay starts with the turn after the nack, which comes within a millisecond.
        self.promised_ns = now.mono_ns.saturating_sub(ack_delay_ns + 1_000_000);
    }

    /// Checks the attempts that have survived a crash, and continues from them.
    pub(super) fn restore_attempts(&mut self, cursor: Option<&CursorState>, now: Now) -> Check {
        for (number, entry) in self.entries.iter_mut().enumerate() {
            let at = entry.position;
            let found = cursor.and_then(|it| attempts_at(it, at));
            let is_acked =
                cursor.is_some_and(|it| it.mark_delete >= Some(at) || it.acked.contains(at));
            let fine = if is_acked {
                found.is_none()
            } else {
                entry.history.allows(found, self.promised_ns)
            };
            ensure("stored attempts", fine, || {
                format!("entry {number} has {found:?} at {now:?}: {entry:?}")
            })?;
            entry.attempts = found.unwrap_or_default();
            entry.history = found.map(History::recovered).unwrap_or_default();
            entry.due_ns = due_ns(entry.attempts, now).unwrap_or(0);
        }
        Ok(())
    }

    /// Queues an entry for redelivery, or for dead-lettering once it exceeds the limit.
    fn came_back(&mut self, number: usize) {
        let max = self
            .policy
            .dead_letter
            .as_ref()
            .map_or(0, |of| of.max_deliveries);
        let entry = &mut self.entries[number];
        entry.attempts.deliveries += u32::from(max > 0);
        entry.state = match max > 0 && entry.attempts.deliveries >= max {
            true => State::Dead("max_deliveries"),
            false => State::Free,
        };
    }

    /// Requeues the unacked entries of a closed consumer.
    pub(super) fn left(&mut self, consumer: usize, now: Now) {
        for number in 0..self.entries.len() {
            if self.entries[number].state == State::Held(consumer) {
                self.came_back(number);
                self.store_attempts(number, now);
            }
        }
    }

    pub(super) fn crashed(&mut self) {
        self.crashes += 1;
        let stored = self.stored;
        for (number, entry) in self.entries.iter_mut().enumerate() {
            entry.state = match entry.state {
                State::Done | State::Maybe => State::Maybe,
                // The original may be redelivered even though its dead letter was stored.
                _ if number >= stored || entry.copies > 0 => State::Maybe,
                _ => State::Free,
            };
        }
        // Outstanding receipts will never arrive.
        self.stored = self.entries.len();
    }

    pub(super) fn delivered(
        &mut self,
        (at, consumer): (usize, &mut Consumer),
        run: &Delivery,
        now: Now,
    ) -> Check {
        for delivered in &run.entries {
            let permits = consumer.granted as i64 - consumer.delivered as i64;
            ensure("permit overrun", permits > 0, || {
                format!("{permits} permits, {delivered:?}")
            })?;
            let number = number_of(&delivered.body) as usize;
            ensure("phantom", number < self.entries.len(), || {
                format!("{delivered:?}")
            })?;
            let (is_over, delays) = (
                self.is_over(number, now),
                self.policy.delayed_delivery_enabled,
            );
            let entry = &mut self.entries[number];
            let free = matches!(entry.state, State::Free | State::Maybe);
            ensure("duplicate delivery", free, || {
                format!("entry {number}: {entry:?}")
            })?;
            ensure(
                "attempt after the last",
                entry.attempts.dead.is_none(),
                || format!("entry {number}: {entry:?}"),
            )?;
            ensure("expired delivery", !is_over, || {
                format!("entry {number} at {now:?}: {entry:?}")
            })?;
            let early = delays && entry.deliver_at_ms > now.wall_ms || entry.due_ns > now.mono_ns;
            ensure("early delivery", !early, || {
                format!("entry {number} at {now:?}: {entry:?}")
            })?;
            ensure(
                "redelivery count",
                entry.attempts.nacks == run.redeliveries,
                || format!("entry {number}: {} times, {entry:?}", run.redeliveries),
            )?;
            (entry.state, entry.position) = (State::Held(at), delivered.position);
            consumer.delivered += u64::from(entry.messages);
        }
        Ok(())
    }

    /// Checks that a dead letter is justified and carries the right reason.
    pub(super) fn check_dead_letter(&mut self, letter: &Letter, now: Now) -> Check {
        let number = number_of(&letter.body) as usize;
        let is_late = self.entries.get(number).is_some() && self.is_late(number, now);
        let Some(entry) = self.entries.get_mut(number) else {
            return ensure("phantom", false, || format!("{letter:?}"));
        };
        let reason = Properties::of(&letter.properties).get("PELTON_REASON");
        if reason == Some("deadline") {
            let free = matches!(
                entry.state,
                State::Free | State::Maybe | State::Dead("deadline")
            );
            let wanted = self.policy.deadline_action == DeadlineAction::DeadLetter;
            ensure("deadline dead letter", is_late && free && wanted, || {
                format!("entry {number} at {now:?}: {entry:?}")
            })?;
            entry.state = State::Dead("deadline");
        }
        // After a crash, the entry is known to be dead only from its stored attempts.
        if let (State::Free | State::Maybe, Some(stored)) = (entry.state, entry.attempts.dead) {
            entry.state = State::Dead(stored.name());
        }
        let right = matches!(entry.state, State::Dead(why) if Some(why) == reason);
        ensure("dead-letter cause", right, || {
            format!("entry {number} for {reason:?}: {entry:?}")
        })
    }

    /// Records that an entry's dead letter is durable.
    pub(super) fn copied(&mut self, number: u64) {
        let entry = &mut self.entries[number as usize];
        entry.copies += 1;
        entry.state = State::Done;
    }

    pub(super) fn any_copied(&self) -> bool {
        self.entries.iter().any(|entry| entry.copies > 0)
    }

    // Times.

    /// Returns `true` if the TTL would leave an entry with this delay less than 100 ms for delivery.
    pub(super) fn expires_before(&self, delay_ms: u64) -> bool {
        let ttl_ms = self.policy.message_ttl_seconds * 1_000;
        self.policy.delayed_delivery_enabled
            && ttl_ms > 0
            && delay_ms > 0
            && ttl_ms < delay_ms + 100
    }

    /// Returns the time at which the entry's TTL expires.
    fn expires_ms(&self, number: usize) -> u64 {
        match self.policy.message_ttl_seconds {
            0 => u64::MAX,
            seconds => self.entries[number].publish_ms + seconds * 1_000,
        }
    }

    /// Returns `true` if the entry's earliest deadline has passed.
    fn is_late(&self, number: usize, now: Now) -> bool {
        let entry = &self.entries[number];
        let lag_ms = self.policy.max_delivery_lag_millis;
        let own = entry.deadline_ms > 0 && entry.deadline_ms <= now.wall_ms;
        let due_ms = match self.policy.delayed_delivery_enabled {
            true => entry.publish_ms.max(entry.deliver_at_ms),
            false => entry.publish_ms,
        };
        own || lag_ms > 0 && due_ms + lag_ms <= now.wall_ms
    }

    fn is_over(&self, number: usize, now: Now) -> bool {
        self.expires_ms(number) <= now.wall_ms || self.is_late(number, now)
    }

    /// Returns `true` if the entry's delivery time has been reached.
    fn is_due(&self, number: usize, now: Now) -> bool {
        let entry = &self.entries[number];
        let waits = self.policy.delayed_delivery_enabled && entry.deliver_at_ms > now.wall_ms;
        !waits && entry.due_ns <= now.mono_ns
    }

    // Invariants.

    /// Checks that an idle shard has delivered all due entries it can and has timers for the rest.
    pub(super) fn check_idle(
        &self,
        consumers: &[Option<Consumer>],
        (now, next_ns): (Now, Option<u64>),
    ) -> Check {
        let expired = |number: usize| {
            let since_ms = self.expires_ms(number).max(self.entries[number].stored_ms);
            since_ms.saturating_add(SWEEP_MS) <= now.wall_ms
        };
        let left = (0..self.entries.len())
            .filter(|&number| self.entries[number].state != State::Done && !expired(number))
            .count();
        ensure("expiry sweep", self.backlog <= left as u64, || {
            format!(
                "{} entries are left at {now:?}, {left} have not expired",
                self.backlog
            )
        })?;
        let eligible = |consumer: &&Consumer| consumer.granted > consumer.delivered;
        let eligible = consumers.iter().flatten().find(eligible);
        for (number, entry) in self.entries.iter().enumerate() {
            if entry.state != State::Free || self.is_over(number, now) {
                continue;
            }
            let is_due = self.is_due(number, now);
            ensure("stalled", !is_due || eligible.is_none(), || {
                format!("entry {number} at {now:?}: {entry:?}, {eligible:?}")
            })?;
            ensure(
                "missing timer",
                is_due || next_ns.is_some() || eligible.is_none(),
                || format!("entry {number} at {now:?}: {entry:?}"),
            )?;
        }
        Ok(())
    }

    /// Checks that the broker's statistics are within the model's bounds.
    pub(super) fn check_counts(
        &mut self,
        reported: &SubscriptionStats,
        consumers: &[Option<Consumer>],
        now: Now,
    ) -> Check {
        let (mut backlog, mut unacked) = ((0, 0), (0, 0));
        for (number, entry) in self.entries.iter().enumerate() {
            let must = !self.is_over(number, now);
            let (least, most) = match entry.state {
                State::Free | State::Held(_) => (must, true),
                State::Dead(_) | State::Maybe => (false, true),
                State::Done => (false, false),
            };
            backlog.0 += u64::from(least);
            backlog.1 += u64::from(most);
            if let State::Held(_) = entry.state {
                let messages = u64::from(entry.messages);
                unacked.0 += if least { messages } else { 0 };
                unacked.1 += messages;
            }
        }
        let within = |(least, most): (u64, u64), count| (least..=most).contains(&count);
        ensure("backlog", within(backlog, reported.backlog_entries), || {
            format!("expected a backlog of {backlog:?}, got {reported:?}")
        })?;
        ensure(
            "unacked",
            within(unacked, reported.unacked_messages),
            || format!("expected {unacked:?} unacked messages, got {reported:?}"),
        )?;
        self.backlog = reported.backlog_entries;
        for consumer in consumers.iter().flatten() {
            let mut named = reported.consumers.iter();
            let Some(reported) = named.find(|reported| reported.name == consumer.name) else {
                return ensure("consumers", false, || format!("{consumer:?} is missing"));
            };
            let permits = consumer.granted as i64 - consumer.delivered as i64;
            ensure(
                "permit conservation",
                reported.available_permits == permits,
                || format!("expected {permits} permits, got {reported:?}"),
            )?;
        }
        Ok(())
    }

    /// Checks that each entry was acked, expired or dead-lettered, with duplicates only after a
    /// crash.
    pub(super) fn check_end(&self, letters: &[(Vec<u8>, Vec<u8>)], now: Now) -> Check {
        for (number, entry) in self.entries.iter().enumerate() {
            let of = |letter: &&(Vec<u8>, Vec<u8>)| number_of(&letter.1) == number as u64;
            let found = letters.iter().filter(of).count() as u32;
            let fine = found == entry.copies && found <= 1 + self.crashes;
            ensure("dead-letter count", fine, || {
                format!("{found} letters of entry {number}: {entry:?}")
            })?;
            let left = matches!(entry.state, State::Free | State::Held(_) | State::Dead(_));
            let lost = left && !self.is_over(number, now);
            ensure("lost", !lost, || format!("entry {number}: {entry:?}"))?;
        }
        Ok(())
    }
}
