//! Model of a subscription: the state of each entry and the consumers eligible to receive it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};

use pelton_broker::storage::Attempts;
use pelton_broker::{Now, Policy, SubscriptionKind, SubscriptionStats};

use crate::check::{Check, ensure};
use crate::client::{AckSet, Consumer, SubscribeOptions};
use crate::model::attempts::History;
use crate::model::attempts::due_ms;
use crate::model::cursor::{Cursor, count, full_ack_set, intersect};
use crate::model::failover::Election;
use crate::model::key_shared::{KEYS, Keys, look_ahead};
use crate::model::non_persistent_state::NonPersistentState;
use crate::model::rate_limit::TokenBucket;
use crate::model::restored_delays::RestoredDelays;
use crate::model::{Entry, RECOVERED_ACK};

/// How long a subscription that is not durable waits after a seek (`nonDurableSeekGraceMs`).
const SEEK_GRACE_NS: u64 = 10_000_000_000;

#[derive(Debug)]
pub(crate) struct Subscription {
    pub(crate) name: String,
    /// Durable id, or 0 until known.
    pub(crate) key: u64,
    pub(crate) kind: SubscriptionKind,
    /// A durable subscription outlives its consumers and retains its unacked entries.
    pub(crate) durable: bool,
    pub(crate) policy: Policy,
    /// The subscription's own rate limit.
    pub(crate) pace: TokenBucket,
    /// Allowed start indices and their ack number, until the broker reports the actual start.
    pub(crate) may_start: Option<(RangeInclusive<usize>, u64)>,
    pub(crate) cursor: Cursor,
    /// The cursors replaced by seeks since the last restart.
    pub(crate) former: Vec<Cursor>,
    pub(crate) seeks: Vec<Seek>,
    /// Consumers awaiting a reset notification after a seek.
    pub(crate) to_reset: Vec<usize>,
    /// End of a non-durable subscription's grace period after a seek.
    waits_until_ns: Option<u64>,
    /// Delivered, unacked entries.
    pub(crate) states: BTreeMap<usize, State>,
    pub(crate) redeliveries: BTreeMap<usize, u32>,
    pub(crate) restored: RestoredDelays,
    /// Attached consumers, in arrival order.
    pub(crate) consumers: Vec<usize>,
    /// Set for Failover subscriptions.
    pub(crate) election: Option<Election>,
    pub(crate) keys: Option<Keys>,
    /// Undelivered entries deferred because of their key, as last reported.
    pub(crate) deferred: u64,
    /// True if reads failed since the last restart. See [`Subscription::may_pass`].
    pub(crate) had_outage: bool,
    /// Consumers at their unacked limit.
    pub(crate) at_cap: BTreeSet<usize>,
    pub(crate) full: bool,
    pub(crate) delivered_messages: u64,
    pub(crate) acked_messages: u64,
    /// Set on non-persistent topics.
    pub(crate) passed: Option<NonPersistentState>,
    /// Messages trimmed before this non-durable subscription delivered them.
    pub(crate) jumped_messages: u64,
    /// Messages evicted by the backlog quota.
    pub(crate) evicted_messages: u64,
}

/// A pending seek.
#[derive(Debug)]
pub(crate) struct Seek {
    pub(crate) start: Start,
    /// The ack number assigned to the seek.
    pub(crate) ack: u64,
    /// True if the log failed, so the seek may or may not be on disk.
    pub(crate) failed: bool,
}

/// The allowed start indices of a subscription, and the ack set of the first entry.
#[derive(Clone, Debug)]
pub(crate) struct Start {
    pub(crate) may: RangeInclusive<usize>,
    pub(crate) part: Option<AckSet>,
    /// The topic's holes, which count as acked.
    pub(crate) holes: BTreeSet<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// Held by the consumer at this index.
    Held(usize),
    Replay,
    /// Due for redelivery at this monotonic time, in nanoseconds.
    Delayed(u64),
}

impl Subscription {
    pub(crate) fn new(name: &str, durable: bool, policy: &Policy) -> Subscription {
        Subscription {
            name: name.to_owned(),
            key: 0,
            kind: SubscriptionKind::Shared,
            durable,
            policy: policy.clone(),
            pace: TokenBucket::default(),
            may_start: None,
            cursor: Cursor::default(),
            former: Vec::new(),
            seeks: Vec::new(),
            to_reset: Vec::new(),
            waits_until_ns: None,
            states: BTreeMap::new(),
            redeliveries: BTreeMap::new(),
            restored: RestoredDelays::default(),
            consumers: Vec::new(),
            election: None,
            keys: None,
            deferred: 0,
            had_outage: false,
            at_cap: BTreeSet::new(),
            full: false,
            delivered_messages: 0,
            acked_messages: 0,
            passed: None,
            jumped_messages: 0,
            evicted_messages: 0,
        }
    }

    // Cursor position.

    /// Moves the cursor to `start`, recording earlier entries under ack number `ack`.
    pub(crate) fn start(&mut self, start: Start, ack: u64) {
        let first = *start.may.start();
        (0..first).for_each(|at| self.cursor.set_acked(at, ack));
        if let Some(part) = start.part {
            self.cursor.set_part(first, ack, part);
        }
        let holes = start.holes.range(first..);
        (holes.clone()).for_each(|&at| self.cursor.set_acked(at, ack));
        // Only memory topics have holes, and their start is certain. The backlog would not tell it.
        self.may_start = (holes.count() == 0).then_some((start.may, ack));
    }

    pub(crate) fn is_seeking(&self) -> bool {
        self.seeks.iter().any(|seek| !seek.failed)
    }

    /// Starts a seek: resets all consumers and queues their unacked entries for replay.
    pub(crate) fn begin_seek(&mut self, seek: Seek, entries: &[Entry], now_ns: u64) {
        self.requeue(|_| true);
        self.update_blocking(entries);
        self.to_reset.clone_from(&self.consumers);
        if !self.durable {
            self.waits_until_ns = Some(now_ns + SEEK_GRACE_NS);
        }
        self.seeks.push(seek);
    }

    /// Applies a completed seek.
    pub(crate) fn end_seek(&mut self, at: usize) {
        let seek = self.seeks.remove(at);
        let cursor = Cursor::promised(seek.ack);
        self.former
            .push(std::mem::replace(&mut self.cursor, cursor));
        self.states.clear();
        self.redeliveries.clear();
        self.restored = RestoredDelays::default();
        self.start(seek.start, seek.ack);
    }

    /// Returns the first entry that the topic must retain for this subscription.
    pub(crate) fn needs(&self, entries: usize) -> usize {
        let seeks = self.seeks.iter().filter(|seek| !seek.failed);
        let complete_seek = seeks.map(|seek| *seek.start.may.end()).min();
        let lowest = self.cursor.lowest_unacked(entries);
        let needs = lowest.min(complete_seek.unwrap_or(entries));
        if self.durable { needs } else { entries }
    }

    /// Advances a non-durable subscription past entries that are `gone`.
    pub(crate) fn jump(&mut self, gone: Range<usize>, entries: &[Entry]) {
        for at in gone.filter(|_| !self.durable) {
            if self.cursor.is_acked(at) {
                continue;
            }
            if !matches!(self.states.remove(&at), Some(State::Held(_))) {
                self.jumped_messages += self.left(at, entries);
            }
            self.redeliveries.remove(&at);
            self.cursor.set_acked(at, RECOVERED_ACK);
        }
        self.update_blocking(entries);
    }

    /// Returns `true` if the subscription is removed when its last consumer closes.
    pub(crate) fn ends(&self, came_back: bool) -> bool {
        !self.durable && self.consumers.is_empty() && (came_back || self.waits_until_ns.is_none())
    }

    /// Returns `true` if the grace period expired without a consumer.
    pub(crate) fn is_over(&self, now_ns: u64) -> bool {
        self.consumers.is_empty() && self.waits_until_ns.is_some_and(|until| until <= now_ns)
    }

    // Attachments.

    /// Attaches a consumer. Returns `false`, changing only the kind, if its key ranges are taken.
    pub(crate) fn attach(
        &mut self,
        consumer: usize,
        subscribe_options: &SubscribeOptions,
        (topic, entries): (&str, &[Entry]),
        now_ns: u64,
    ) -> bool {
        if self.consumers.is_empty() {
            self.kind = subscribe_options.kind;
            let failover = subscribe_options.kind == SubscriptionKind::Failover;
            self.election = failover.then(|| Election::new(topic, &self.policy));
            let keyed = subscribe_options.kind == SubscriptionKind::KeyShared;
            self.keys = keyed.then(|| Keys::new(&subscribe_options.keys, &self.policy));
        }
        if let Some(keys) = &mut self.keys
            && !keys.join(
                consumer,
                &subscribe_options.name,
                &subscribe_options.keys.ranges,
            )
        {
            return false;
        }
        if self.kind.is_single() {
            // These kinds deliver strictly in position order, so delays no longer apply.
            self.end_delays(u64::MAX);
        }
        self.consumers.push(consumer);
        self.waits_until_ns = None;
        if let Some(election) = &mut self.election {
            election.join(consumer, subscribe_options, now_ns);
        }
        self.update_blocking(entries);
        true
    }

    /// Detaches a consumer and queues its unacked entries for replay.
    pub(crate) fn detach(&mut self, consumer: usize, entries: &[Entry], now_ns: u64) {
        self.requeue(|holder| holder == consumer);
        self.consumers.retain(|&other| other != consumer);
        if let Some(keys) = &mut self.keys {
            keys.leave(consumer);
        }
        if let Some(election) = &mut self.election {
            election.leave(consumer, now_ns);
        }
        self.update_blocking(entries);
    }

    // Acks and redelivery.

    /// Queues the unacked entries of the matching consumers for replay.
    pub(crate) fn requeue(&mut self, whose: impl Fn(usize) -> bool) {
        for state in self.states.values_mut() {
            if matches!(state, State::Held(holder) if whose(*holder)) {
                *state = State::Replay;
            }
        }
    }

    fn end_delays(&mut self, now_ns: u64) {
        self.restored.end(now_ns);
        for (index, state) in &mut self.states {
            if matches!(state, State::Delayed(due_ns) if *due_ns <= now_ns) {
                *state = State::Replay;
                (self.cursor.attempts.get_mut(index).into_iter()).for_each(History::end_delay);
            }
        }
    }

    /// Fires the timers that are due before a turn.
    pub(crate) fn tick(&mut self, entries: &[Entry], now_ns: u64) {
        if let Some(passed) = &mut self.passed {
            passed.tick();
        }
        self.end_delays(now_ns);
        // The new active consumer's own wait may already be over.
        while let Some(election) = &mut self.election
            && election.due_ns().is_some_and(|due_ns| due_ns <= now_ns)
        {
            if election.tick(now_ns) {
                let active = election.active();
                self.requeue(|holder| Some(holder) != active);
            }
            self.update_blocking(entries);
        }
        self.update_blocking(entries);
    }

    /// Applies a step of the wall clock. The records that it causes have the number `ack`.
    pub(crate) fn follow_wall_clock(&mut self, ack: u64, now: Now) {
        (self.cursor.attempts.values_mut()).for_each(|it| it.move_ended_delay(now));
        let is_seeking = self.is_seeking();
        let delayed = self
            .states
            .iter_mut()
            .filter_map(|(index, state)| match state {
                State::Delayed(due_ns) if !is_seeking => Some((index, due_ns)),
                _ => None,
            });
        for (index, due_ns) in delayed.chain(&mut self.restored.due_ns) {
            if let Some(history) = self.cursor.attempts.get_mut(index) {
                *due_ns = history.follow_wall_clock(*due_ns, ack, now);
            }
        }
    }

    /// Returns the next timer deadline.
    pub(crate) fn due_ns(&self) -> Option<u64> {
        let delayed = self.states.values().filter_map(|state| match state {
            State::Delayed(due_ns) => Some(*due_ns),
            _ => None,
        });
        let election = self.election.iter().filter_map(Election::due_ns);
        let alone = self.consumers.is_empty();
        let end = self.waits_until_ns.filter(|_| alone);
        delayed
            .chain(election)
            .chain(end)
            .chain(self.restored.timer_ns())
            .min()
    }

    pub(crate) fn ack(&mut self, index: usize, messages: u32, ack: u64) {
        if !self.cursor.is_acked(index) {
            self.acked_messages += u64::from(self.cursor.left(index, messages));
            self.drop_entry(index, ack);
        }
    }

    /// Marks an entry as fully acked.
    pub(crate) fn drop_entry(&mut self, index: usize, ack: u64) {
        self.cursor.set_acked(index, ack);
        self.states.remove(&index);
        self.redeliveries.remove(&index);
        self.restored.due_ns.remove(&index);
    }

    /// Acks part of a batch.
    pub(crate) fn ack_part(&mut self, index: usize, messages: u32, ack: u64, still: &[u64]) {
        if self.cursor.is_acked(index) {
            return;
        }
        let before = self.still(index).cloned();
        let before = before.unwrap_or_else(|| full_ack_set(messages));
        let left = intersect(&before, still);
        if count(&left) == 0 {
            self.ack(index, messages, ack);
        } else if self.policy.acknowledgment_at_batch_index_level_enabled && left != before {
            self.acked_messages += u64::from(count(&before) - count(&left));
            self.cursor.set_part(index, ack, left);
        }
    }

    /// Applies a nack from consumer `at`. It becomes durable like the ack with the number `ack`.
    pub(crate) fn nack(
        &mut self,
        (at, index): (usize, usize),
        delay_ns: Option<u64>,
        ack: u64,
        now: Now,
    ) {
        if self.states.get(&index) != Some(&State::Held(at)) {
            return;
        }
        if self.kind.is_single() {
            return self.requeue(|_| true);
        }
        let redelivery_count = self.redeliveries.entry(index).or_default();
        *redelivery_count += 1;
        let nacks = *redelivery_count;
        let delay_ns = delay_ns.unwrap_or_else(|| backoff_ns(&self.policy, nacks));
        // There is no dead-letter policy, so an entry has records only from its first delay on.
        if delay_ns > 0 || self.cursor.attempts.contains_key(&index) {
            let attempts = Attempts {
                nacks,
                due_ms: due_ms(delay_ns, now),
                ..Attempts::default()
            };
            self.cursor.attempts.entry(index).or_default().push(
                ack,
                attempts,
                (delay_ns == 0).then_some(now),
            );
        }
        let state = match delay_ns {
            0 => State::Replay,
            delay_ns => State::Delayed(now.mono_ns + delay_ns),
        };
        self.states.insert(index, state);
    }

    /// Returns the ack set of a partially acked entry.
    pub(crate) fn still(&self, index: usize) -> Option<&AckSet> {
        self.cursor.part(index)
    }

    pub(crate) fn left(&self, index: usize, entries: &[Entry]) -> u64 {
        u64::from(self.cursor.left(index, entries[index].messages))
    }

    pub(crate) fn is_free(&self, index: usize) -> bool {
        let held = matches!(self.states.get(&index), Some(State::Held(_)));
        !held && !self.cursor.is_acked(index)
    }

    fn is_delayed(&self, index: usize) -> bool {
        matches!(self.states.get(&index), Some(State::Delayed(_)))
            || self.restored.due_ns.contains_key(&index)
    }

    /// Returns the next entry to deliver, ignoring keys. Replays precede new entries.
    pub(crate) fn next(&self, entries: usize) -> Option<usize> {
        (0..entries).find(|&at| self.is_free(at) && !self.is_delayed(at))
    }

    /// Returns the next entry of a key, even if it is blocked.
    fn next_of(&self, key: u16, entries: &[Entry]) -> Option<usize> {
        let of_key = |at: &usize| entries[*at].key_hash == u32::from(key);
        (0..entries.len()).find(|at| of_key(at) && self.is_free(*at))
    }

    /// Returns the consumer with unacked entries of a key.
    fn holder_of(&self, key: u16, entries: &[Entry]) -> Option<usize> {
        self.states.iter().find_map(|(&at, &state)| match state {
            State::Held(holder) if entries[at].key_hash == u32::from(key) => Some(holder),
            _ => None,
        })
    }

    pub(crate) fn held_by(&self, consumer: usize) -> Vec<usize> {
        let held = |(&at, &state): (&usize, &State)| (state == State::Held(consumer)).then_some(at);
        self.states.iter().filter_map(held).collect()
    }

    /// Returns the unacked message count of one consumer, or of all.
    pub(crate) fn unacked(&self, consumer: Option<usize>, entries: &[Entry]) -> u64 {
        let of = |(&at, &state): (&usize, &State)| match state {
            State::Held(by) if consumer.is_none_or(|wanted| wanted == by) => self.left(at, entries),
            _ => 0,
        };
        self.states.iter().map(of).sum()
    }

    // Dispatch eligibility.

    /// Reevaluates the unacked limits and the failover wait after the unacked set changes.
    pub(crate) fn update_blocking(&mut self, entries: &[Entry]) {
        if let Some(election) = &mut self.election {
            let states = &self.states;
            election.end_wait(|old| states.values().any(|&state| state == State::Held(old)));
        }
        if self.kind.is_single() {
            (self.full, self.at_cap) = (false, BTreeSet::new());
            return;
        }
        let policy = &self.policy;
        let blocks = |was: bool, count: u64, cap: u64| {
            let resume_at = (cap as f64 * policy.max_unacked_messages_unblock_ratio) as u64;
            let resume_at = resume_at.min(cap.saturating_sub(1));
            cap > 0 && (count >= cap && !was || was && count > resume_at)
        };
        let all = policy.max_unacked_messages_per_subscription;
        let each = policy.max_unacked_messages_per_consumer;
        self.full = blocks(self.full, self.unacked(None, entries), all);
        let mut unacked = BTreeMap::<usize, u64>::new();
        for (&at, &state) in &self.states {
            if let State::Held(consumer) = state {
                *unacked.entry(consumer).or_default() += self.left(at, entries);
            }
        }
        let of = |consumer: &usize| unacked.get(consumer).copied().unwrap_or(0);
        let blocked = |consumer: &usize| blocks(self.at_cap.contains(consumer), of(consumer), each);
        self.at_cap = self.consumers.iter().copied().filter(blocked).collect();
    }

    /// Returns `true` if the unacked limit blocks even replays.
    fn has_no_headroom(&self, entries: &[Entry]) -> bool {
        let all = self.policy.max_unacked_messages_per_subscription;
        self.full && self.unacked(None, entries) >= all
    }

    fn is_eligible(&self, at: usize, consumers: &[Consumer]) -> bool {
        let of = &consumers[at];
        of.granted > of.delivered && !self.at_cap.contains(&at)
    }

    /// Checks that the entry may be delivered to this consumer now.
    pub(crate) fn check_may_get(
        &self,
        (at, index): (usize, usize),
        entries: &[Entry],
        consumers: &[Consumer],
    ) -> Check {
        let name = &self.name;
        ensure("delivery during seek", !self.is_seeking(), || {
            format!(
                "consumer {at} of {name} gets {index} during {:?}",
                self.seeks
            )
        })?;
        let state = self.states.get(&index);
        let never_sent = state.is_none() && self.deferred + self.restored.ended == 0;
        let capped = self.at_cap.contains(&at) || self.full && never_sent;
        ensure(
            "unacked limit",
            !capped && !self.has_no_headroom(entries),
            || format!("consumer {at} or {name} is at its cap"),
        )?;
        ensure("redelivery delay", !self.is_delayed(index), || {
            format!("entry {index} of {name} comes early: {state:?}")
        })?;
        self.check_chosen((at, index), entries, consumers)?;
        if self.kind == SubscriptionKind::KeyShared {
            return self.check_key((at, index), entries);
        }
        let next = self.next(entries.len());
        ensure(
            "delivery order",
            next == Some(index) || self.may_pass(),
            || format!("entry {index} of {name} is sent while {next:?} is next"),
        )
    }

    /// Returns `true` if later entries may overtake unreadable ones.
    fn may_pass(&self) -> bool {
        self.had_outage && !self.kind.is_single()
    }

    /// Checks the choice of consumer, ignoring entry order.
    pub(crate) fn check_chosen(
        &self,
        (at, index): (usize, usize),
        entries: &[Entry],
        consumers: &[Consumer],
    ) -> Check {
        let name = &self.name;
        match self.kind {
            SubscriptionKind::KeyShared => {
                let key = entries[index].key_hash as u16;
                let owner = self.keys.as_ref().and_then(|keys| keys.owner(key));
                ensure("key owner", key == 0 || owner == Some(at), || {
                    format!("consumer {at} of {name} gets {index}, whose key is {owner:?}'s")
                })
            }
            SubscriptionKind::Failover => {
                let start = self.election.as_ref().and_then(Election::may_start);
                ensure("not active", start == Some(at), || {
                    format!("consumer {at} of {name} gets {index}: {:?}", self.election)
                })
            }
            SubscriptionKind::Shared => {
                let level = consumers[at].priority;
                let mut lower = self.consumers.iter().copied();
                let lower = lower
                    .find(|&c| consumers[c].priority < level && self.is_eligible(c, consumers));
                ensure("priority", lower.is_none(), || {
                    format!("consumer {at} of {name} gets {index} before {lower:?}")
                })
            }
            SubscriptionKind::Exclusive => Ok(()),
        }
    }

    fn check_key(&self, (at, index): (usize, usize), entries: &[Entry]) -> Check {
        let key = entries[index].key_hash as u16;
        let in_order = self.keys.as_ref().is_some_and(|keys| !keys.out_of_order);
        if key == 0 || !in_order {
            return Ok(());
        }
        let name = &self.name;
        let holder = self.holder_of(key, entries);
        ensure(
            "two holders",
            holder.is_none_or(|holder| holder == at),
            || format!("consumer {at} of {name} gets {index}, {holder:?} holds its key"),
        )?;
        let next = self.next_of(key, entries);
        ensure("key order", next == Some(index), || {
            format!("entry {index} of {name} is sent while {next:?} is next of its key")
        })
    }

    /// Returns an entry that should have been delivered, and a consumer ready for it.
    pub(crate) fn stalled(
        &self,
        (entries, ready): (&[Entry], usize),
        consumers: &[Consumer],
    ) -> Option<(usize, usize)> {
        if self.has_no_headroom(entries) || self.is_seeking() {
            return None;
        }
        let eligible = |at: &usize| self.is_eligible(*at, consumers);
        let mut eligible = self.consumers.iter().copied().filter(eligible);
        match self.kind {
            SubscriptionKind::KeyShared => {
                self.stalled_key((entries, ready), &eligible.collect::<Vec<_>>())
            }
            SubscriptionKind::Failover => {
                let start = self.election.as_ref()?.may_start()?;
                let next = self.next(ready)?;
                self.is_eligible(start, consumers).then_some((next, start))
            }
            SubscriptionKind::Exclusive | SubscriptionKind::Shared => {
                let next = self.next(ready)?;
                let sendable = !self.full || self.states.contains_key(&next);
                eligible.next().filter(|_| sendable).map(|at| (next, at))
            }
        }
    }

    fn stalled_key(
        &self,
        (entries, ready): (&[Entry], usize),
        eligible: &[usize],
    ) -> Option<(usize, usize)> {
        let keys = self.keys.as_ref()?;
        let replay = |at: usize| self.states.get(&at) == Some(&State::Replay);
        // Only previously delivered entries are certain to be within the look-ahead.
        let reach = look_ahead(self.consumers.len(), &self.policy);
        let far = self.full || self.deferred + self.replay_entries() >= reach;
        let sendable = |at: usize| !self.is_delayed(at) && (!far || replay(at));
        let keyed = KEYS.iter().find_map(|&key| {
            let owner = keys.owner(key).filter(|owner| eligible.contains(owner))?;
            let in_order = |at: &usize| {
                let holder = self.holder_of(key, entries);
                keys.out_of_order
                    || self.next_of(key, entries) == Some(*at)
                        && holder.is_none_or(|holder| holder == owner)
            };
            let of_key = |at: &usize| entries[*at].key_hash == u32::from(key);
            let mut free = (0..ready).filter(|&at| self.is_free(at) && sendable(at));
            let next = free.by_ref().filter(of_key).find(in_order)?;
            Some((next, owner))
        });
        // The model does not know the owner of a keyless entry.
        let anybody = !keys.is_sticky() && eligible.len() == self.consumers.len();
        let any = eligible.first().filter(|_| anybody);
        keyed.or_else(|| {
            let unkeyed = |at: &usize| entries[*at].key_hash == 0 && self.is_free(*at);
            let mut free = (0..ready).filter(unkeyed);
            free.find(|&at| sendable(at)).zip(any.copied())
        })
    }

    pub(crate) fn delayed_entries(&self) -> u64 {
        let delayed = |state: &&State| matches!(state, State::Delayed(_));
        self.states.values().filter(delayed).count() as u64
    }

    pub(crate) fn replay_entries(&self) -> u64 {
        let replay = self
            .states
            .values()
            .filter(|&&state| state == State::Replay);
        replay.count() as u64
    }

    /// Records the number of deferred entries and checks it against the look-ahead limit.
    pub(crate) fn record_deferred(&mut self, reported: &SubscriptionStats) -> Check {
        let deferred = reported
            .replay_entries
            .saturating_sub(self.replay_entries());
        let keyed = self.kind == SubscriptionKind::KeyShared;
        let reach = look_ahead(self.consumers.len(), &self.policy);
        let fine = deferred <= self.deferred + self.restored.ended
            || keyed && deferred <= reach
            || self.may_pass();
        ensure("look-ahead", fine, || {
            let (before, name) = (self.deferred, &self.name);
            format!("{deferred} entries of {name} are deferred, previously {before}, limit {reach}")
        })?;
        self.deferred = deferred;
        let reached = reported
            .delayed_entries
            .saturating_sub(self.delayed_entries());
        self.restored.record_reached(reached)
    }

    /// Adopts the start position that the broker reports, if it is in the allowed range.
    pub(crate) fn learn_start(&mut self, entries: usize, reported: &SubscriptionStats) -> Check {
        let Some((may, ack)) = self.may_start.take() else {
            return Ok(());
        };
        let start = entries.saturating_sub(reported.backlog_entries as usize);
        ensure("start position", may.contains(&start), || {
            format!("{reported:?} starts at {start}, expected {may:?}")
        })?;
        (*may.start()..start).for_each(|at| self.cursor.set_acked(at, ack));
        Ok(())
    }
}

/// Returns the redelivery delay of an entry with this redelivery count.
fn backoff_ns(policy: &Policy, redelivery_count: u32) -> u64 {
    let of = &policy.redelivery_backoff;
    let longer = |ms: u64, _| (ms * of.multiplier as u64).min(of.max_ms);
    (1..redelivery_count).fold(of.initial_ms.min(of.max_ms), longer) * 1_000_000
}
