//! Why a subscription, or one of its consumers, gets nothing now (rules D144 and D145).
//!
//! Everything is read from the state that dispatch itself goes by, when somebody asks: the path of a
//! message pays two stores for it, the instants of the last hand-over. Asking changes nothing.

use crate::broker::SubIndex;
use crate::keyed::{hash_of, look_ahead_of};
use crate::keys::KeyOrder;
use crate::load::HotTopic;
use crate::selector::Selector;
use crate::subscription::{Consumer, Subscription};
use crate::times::Fate;
use crate::waits::Wait;
use crate::window::State;
use crate::{Broker, Explanation, Now, PausedBy, Reason, TopicId, Why};

/// Keys that are listed one by one; there may be as many as hashes.
const KEYS_LISTED_MAX: usize = 16;

impl Broker {
    /// Every subscription of the shard, or of one topic, that is not moving or has a consumer that is
    /// not. `of_shell` gives, for the name of a topic, the reasons that only the shell knows.
    pub fn explain(
        &mut self,
        topic: Option<TopicId>,
        now: Now,
        of_shell: impl Fn(&str) -> Vec<Reason>,
    ) -> Vec<Explanation> {
        self.now = now;
        let topics = self.names.values().copied();
        topics
            .filter(|&index| topic.is_none_or(|topic| topic.0 == index))
            .flat_map(|index| self.topic_at(index).subs.iter())
            .filter_map(|&index| self.explain_sub(index, &of_shell))
            .collect()
    }

    fn explain_sub(
        &self,
        index: SubIndex,
        of_shell: &impl Fn(&str) -> Vec<Reason>,
    ) -> Option<Explanation> {
        let sub = self.sub(index);
        // A queued pass is no sign of progress: every publish queues one.
        let mut reasons = self.reasons_of_all(sub);
        // Entries wait for their timers even while a newer entry is being stored or dispatched.
        let is_index_full = |it: &Reason| matches!(it.why, Why::DelayedIndexFull { .. });
        if !reasons.iter().any(is_index_full) {
            for timer in self.timer_reasons(sub) {
                if !reasons.contains(&timer) {
                    reasons.push(timer);
                }
            }
        }
        for (&slot, consumer) in sub.consumers.iter().zip(self.consumers_of(sub)) {
            reasons.extend(self.reason_of(sub, consumer).map(|reason| Reason {
                consumer: Some(consumer.first_id(slot)),
                ..reason
            }));
        }
        reasons.extend(self.letter_blocked(index));
        if !sub.damaged.is_empty() {
            let (position, entries) = (self.first_damaged(sub), sub.damaged.len() as u64);
            reasons.push(self.since(sub.damaged_ns, Why::Damaged { position, entries }));
        }
        if let Some(hot) = self.topic_at(sub.topic).load.hot(self.now.mono_ns) {
            let HotTopic { load, gap, .. } = hot;
            reasons.push(self.since(hot.since_ns, Why::HotTopic { load, gap }));
        }
        reasons.extend(of_shell(&self.topic_at(sub.topic).name));
        (!reasons.is_empty()).then(|| Explanation {
            topic: self.topic_at(sub.topic).name.to_string(),
            subscription: sub.name.to_string(),
            kind: sub.kind,
            reasons,
        })
    }

    /// Whether it has entries to send and a consumer for them, with no pass queued and no reason: a
    /// lost wake-up, or a reason that is missing from the list.
    pub(crate) fn lacks_reason(&self, index: SubIndex) -> bool {
        let sub = self.sub(index);
        let is_free = |consumer: &Consumer| consumer.blocked_by().is_none();
        let has_entries = || {
            sub.replay.entries() > 0
                || sub.first_unread() < self.log.ready_end(sub.slot)
                || sub.chunks.aside() > 0 && self.consumers_of(sub).all(is_free)
        };
        let has_consumer = || match sub.selector.active() {
            Some(slot) => self.consumer_at(sub, slot).is_some_and(is_free),
            None => self.consumers_of(sub).any(is_free),
        };
        !sub.wanted && has_entries() && has_consumer() && self.reasons_of_all(sub).is_empty()
    }

    /// What stops the subscription as a whole.
    fn reasons_of_all(&self, sub: &Subscription) -> Vec<Reason> {
        let mut reasons = Vec::new();
        if let Some(error) = &self.poisoned {
            let error = error.clone();
            reasons.push(self.since(self.poisoned_ns, Why::LogPoisoned { error }));
        }
        if sub.seeks > 0 {
            let target = self.seek_target(sub);
            reasons.push(self.since(sub.seek_ns, Why::Seeking { target }));
        }
        if let Some(since_ns) = sub.paused_ns {
            let by = match sub.paused_by_operator {
                true => PausedBy::Operator,
                false => PausedBy::Policy,
            };
            reasons.push(self.since(since_ns, Why::Paused { by }));
        }
        if sub.consumers.is_empty() {
            reasons.push(self.since(sub.alone_ns, Why::NoConsumer));
        }
        if sub.is_at_cap() {
            let why = sub.caps.why_subscription(sub.unacked);
            reasons.push(self.since(sub.moved_ns, why));
        }
        reasons.extend(self.reasons_of_holds(sub));
        reasons.extend(self.reasons_of_limits(sub));
        reasons.extend(self.failover_wait(sub));
        let unreadable = sub.unreadable.first();
        reasons.extend(unreadable.and_then(|&ordinal| self.read_failed(sub, ordinal)));
        reasons.extend(self.next_entry(sub));
        if let Selector::KeyShared(order) = &sub.selector {
            reasons.extend(self.reasons_of_keys(sub, order));
        }
        reasons
    }

    /// What the next entry waits for, if it is not a consumer.
    pub(crate) fn next_entry(&self, sub: &Subscription) -> Option<Reason> {
        let position = |ordinal| self.log.position(sub.slot, ordinal);
        let owed = match &sub.selector {
            Selector::KeyShared(order) => order.next_ready().map(|(ordinal, ..)| ordinal),
            _ => sub.replay.first().map(|(ordinal, _)| ordinal),
        };
        if let Some(ordinal) = owed {
            return self.awaited(sub, ordinal);
        }
        let (ready_end, end) = (self.log.ready_end(sub.slot), self.log.end(sub.slot));
        let next = sub.first_unread();
        if next < ready_end {
            return self
                .delayed_index_full(sub, next)
                .or_else(|| self.awaited(sub, next));
        }
        if next < end {
            let appended_ns = self.log.appended_ns(sub.slot, next).unwrap_or(sub.moved_ns);
            let (position, age_us) = (position(next), self.us_since(appended_ns));
            let why = Why::AwaitDurable { position, age_us };
            return Some(self.since(sub.moved_ns.max(appended_ns), why));
        }
        if let Some(timer) = self.timer_reasons(sub).next() {
            return Some(timer);
        }
        if sub.owed_entries() > 0 {
            return None; // they wait for their keys or owners
        }
        let position = self.log.position_before(sub.slot, ready_end);
        Some(self.since(sub.moved_ns, Why::CaughtUp { position }))
    }

    /// Entries that wait for a redelivery delay, then those that wait for their delivery time.
    fn timer_reasons(&self, sub: &Subscription) -> impl Iterator<Item = Reason> {
        let redelivery = sub.delays.next_due().map(|due_ns| {
            let why = Why::RedeliveryDelay {
                entries: sub.delays.len(),
                next_due_unix_ms: self.wall_ms_at(due_ns),
            };
            self.since(sub.moved_ns.max(sub.delayed_ns), why)
        });
        let delayed = sub.later.next_due().map(|next_due_unix_ms| {
            let why = Why::Delayed {
                entries: sub.later.len(),
                next_due_unix_ms,
            };
            self.since(sub.held_up_ns(), why)
        });
        redelivery.into_iter().chain(delayed)
    }

    /// The pass ended at this entry because it is foreign, or not in memory and the wake for that is armed.
    fn awaited(&self, sub: &Subscription, ordinal: u64) -> Option<Reason> {
        if sub.format.stopped_at(ordinal) {
            let position = self.log.position(sub.slot, ordinal);
            return Some(self.since(sub.moved_ns, Why::ForeignEntry { position }));
        }
        let since_ns = sub.awaits_ns?;
        if let Some(failed) = self.read_failed(sub, ordinal) {
            return Some(failed);
        }
        if sub.is_starved {
            let (in_flight_bytes, limit) = self.log.read_memory();
            let why = Why::ReadMemoryFull {
                in_flight_bytes,
                limit,
            };
            return Some(self.since(since_ns, why));
        }
        let (reads, _) = self.log.reads(sub.slot);
        let why = Why::AwaitDisk {
            position: self.log.position(sub.slot, ordinal),
            age_us: self.us_since(since_ns),
            reads,
        };
        (reads > 0).then(|| self.since(since_ns, why))
    }

    pub(crate) fn read_failed(&self, sub: &Subscription, ordinal: u64) -> Option<Reason> {
        let failure = self.log.read_failure(sub.slot, ordinal)?;
        let why = Why::ReadFailed {
            position: self.log.position(sub.slot, ordinal),
            error: failure.error.clone(),
            attempt: failure.attempt,
            retry_in_ms: self.ms_until(failure.retry_ns),
        };
        Some(self.since(failure.since_ns, why))
    }

    /// The pass ended at this entry because it could not be put aside until its time (rule D124).
    fn delayed_index_full(&self, sub: &Subscription, ordinal: u64) -> Option<Reason> {
        let topic = self.topic_at(sub.topic);
        let times = topic.times_for(sub.kind, self.now)?;
        let limit = topic.policy.delayed_delivery_max_entries_per_subscription;
        let entries = sub.later.len();
        let is_early = matches!(times.fate_of(&self.log, sub.slot, ordinal), Fate::Later(_));
        (is_early && entries >= limit)
            .then(|| self.since(sub.held_up_ns(), Why::DelayedIndexFull { entries, limit }))
    }

    fn failover_wait(&self, sub: &Subscription) -> Option<Reason> {
        let Selector::Failover(election) = &sub.selector else {
            return None;
        };
        let wait = election.takeover()?;
        let old = self.consumer_at(sub, wait.old);
        let why = Why::FailoverWait {
            old: old.map(|consumer| consumer.name.clone()),
            new: self.consumer_at(sub, wait.new)?.name.clone(),
            until_unix_ms: self.wall_ms_at(wait.until_ns),
            old_unacked: old.map_or(0, |consumer| consumer.unacked),
        };
        Some(self.since(wait.since_ns, why))
    }

    fn reasons_of_keys(&self, sub: &Subscription, order: &KeyOrder) -> Vec<Reason> {
        let mut whys = Vec::new();
        let name = |slot| {
            let consumer = self.consumer_at(sub, slot);
            consumer.map_or_else(String::new, |consumer| consumer.name.clone())
        };
        let limit = look_ahead_of(sub, &self.topic_at(sub.topic).policy);
        if order.in_replay() >= limit {
            let hottest = order.hottest();
            let share = |(_, entries)| f64::from(entries) / order.in_replay().max(1) as f64;
            whys.push(Why::KeyLookAheadFull {
                in_replay: order.in_replay(),
                limit,
                hottest_hash: hottest.map(|(hash, _)| hash),
                hottest_share: hottest.map_or(0.0, share),
            });
        }
        let drains = order.draining().filter(|drain| drain.waiting > 0);
        whys.extend(drains.take(KEYS_LISTED_MAX).map(|drain| Why::KeyDraining {
            hash: drain.hash,
            old_owner: name(drain.holder),
            new_owner: drain.owner.map(name),
            left: drain.left,
        }));
        let no_owner = order.without_owner().take(KEYS_LISTED_MAX);
        whys.extend(no_owner.map(|hash| Why::KeyNoOwner { hash }));
        for &slot in &sub.consumers {
            let ready = order.first_ready(slot);
            let (Some(ordinal), Some(consumer)) = (ready, self.consumer_at(sub, slot)) else {
                continue;
            };
            let Some(owner_reason) = consumer.blocked_by().map(Wait::name) else {
                continue;
            };
            whys.push(Why::KeyBlocked {
                hash: hash_of(&self.log, sub.slot, ordinal),
                position: self.log.position(sub.slot, ordinal),
                owner: consumer.name.clone(),
                owner_reason,
            });
        }
        let reason = |why| self.since(sub.held_up_ns(), why);
        whys.into_iter().map(reason).collect()
    }

    /// What stops one consumer, whatever the others do.
    fn reason_of(&self, sub: &Subscription, consumer: &Consumer) -> Option<Reason> {
        let why = match consumer.blocked_by()? {
            Wait::Unwritable => {
                let why = Why::Unwritable {
                    consumer: consumer.name.clone(),
                    // The shell knows them.
                    queued_bytes: None,
                    high_water_mark: None,
                };
                return Some(self.since(consumer.unwritable_ns?, why));
            }
            Wait::UnackedCap => sub.caps.why_consumer(&consumer.name, consumer.unacked),
            _ => {
                let available = consumer.account.available();
                let flow_ns = consumer.activity().flow_ns;
                Why::NoPermits {
                    consumer: consumer.name.clone(),
                    available,
                    granted: consumer.account.granted(),
                    delivered: consumer.account.delivered(),
                    owed: 1 - available,
                    last_flow_ago_ms: (flow_ns > 0).then(|| self.us_since(flow_ns) / 1_000),
                }
            }
        };
        Some(self.since(consumer.moved_ns, why))
    }

    pub(crate) fn consumers_of(&self, sub: &Subscription) -> impl Iterator<Item = &Consumer> {
        let slots = sub.consumers.iter();
        slots.filter_map(|&slot| self.consumers[slot as usize].as_ref())
    }

    fn consumer_at(&self, sub: &Subscription, slot: u32) -> Option<&Consumer> {
        let consumer = self.consumers[slot as usize].as_ref();
        consumer.filter(|consumer| self.is(consumer.sub, sub))
    }

    fn is(&self, index: SubIndex, sub: &Subscription) -> bool {
        let there = self.subs[index.0 as usize].as_ref();
        there.is_some_and(|there| there.key == sub.key && there.topic == sub.topic)
    }

    pub(crate) fn since(&self, mono_ns: u64, why: Why) -> Reason {
        Reason {
            since_unix_ms: self.wall_ms_at(mono_ns),
            consumer: None,
            why,
        }
    }

    fn us_since(&self, mono_ns: u64) -> u64 {
        self.now.mono_ns.saturating_sub(mono_ns) / 1_000
    }

    pub(crate) fn ms_until(&self, mono_ns: u64) -> u64 {
        mono_ns.saturating_sub(self.now.mono_ns).div_ceil(1_000_000)
    }

    /// The wall clock at a monotonic instant, as it stands now, to the nearest millisecond.
    pub(crate) fn wall_ms_at(&self, mono_ns: u64) -> u64 {
        let now = self.now;
        match mono_ns.checked_sub(now.mono_ns) {
            Some(ahead_ns) => now.wall_ms.saturating_add(ahead_ns.div_ceil(1_000_000)),
            None => now
                .wall_ms
                .saturating_sub((now.mono_ns - mono_ns + 500_000) / 1_000_000),
        }
    }
}

impl Subscription {
    /// Since when it has entries to send and has sent none.
    fn held_up_ns(&self) -> u64 {
        self.moved_ns.max(self.waits.behind_ns)
    }

    /// The first entry that was never handed over nor put aside, whether it exists yet or not.
    pub(crate) fn first_unread(&self) -> u64 {
        let mut next = self.read.max(self.window.floor());
        while self.window.get(next) != State::Unread {
            next += 1;
        }
        next
    }
}
