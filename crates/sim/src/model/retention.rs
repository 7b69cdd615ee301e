//! Model of retention and backlog quotas.

use std::ops::RangeInclusive;

use pelton_broker::storage::Durability;
use pelton_broker::{BacklogPolicy, SubscriptionStats};

use crate::check::{Check, ensure};
use crate::model::subscription::Subscription;
use crate::model::{Entry, Incarnation, Oracle};

fn bytes_of(entries: &[Entry]) -> u64 {
    entries.iter().map(|entry| entry.body.len() as u64).sum()
}

/// Returns the time from which an entry ages. If its own is in the future, that is the time of the first
/// later entry that is not. After several steps of the clock, the bisection can find another such entry.
fn aging_since_ms(entries: &[Entry], at: usize, now_ms: u64) -> u64 {
    let (mut since_ms, mut ahead, mut end) = (entries[at].publish_ms, at, entries.len());
    while entries[at].publish_ms > now_ms && ahead + 1 < end {
        let middle = ahead.midpoint(end);
        match entries[middle].publish_ms {
            ms if ms > now_ms => ahead = middle,
            ms => (since_ms, end) = (ms, middle),
        }
    }
    since_ms
}

/// Like [`aging_since_ms`], but always finds the first entry that is not in the future.
fn exact_aging_since_ms(entries: &[Entry], at: usize, now_ms: u64) -> u64 {
    let mut times = entries[at..].iter().map(|entry| entry.publish_ms);
    (times.find(|&ms| ms <= now_ms)).unwrap_or(entries[at].publish_ms)
}

/// Multiplies a limit by its unit size. Negative means unlimited.
fn limit(units: i64, parts: u64) -> u64 {
    u64::try_from(units).map_or(u64::MAX, |units| units * parts)
}

/// The end of the entries that some cursor has passed. It has bounds, because the model does not always
/// know where a cursor has started.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Passed {
    least: usize,
    most: usize,
}

impl Passed {
    pub(crate) fn include(&mut self, least: usize, most: usize) {
        (self.least, self.most) = (self.least.max(least), self.most.max(most));
    }

    fn follow(mut self, sub: &Subscription, entries: usize) -> Passed {
        let floor = sub.cursor.lowest_unacked(entries);
        let start = sub.may_start.as_ref().map_or(0, |(may, _)| *may.end());
        self.include(floor, floor.max(start));
        self
    }
}

impl Incarnation {
    /// Records how far the cursors have got that are about to end or to move.
    pub(crate) fn note_passed(&mut self, ends: impl Fn(&Subscription) -> bool) {
        let ending = self.subs.iter().filter(|sub| ends(sub));
        self.passed = ending.fold(self.passed, |it, sub| it.follow(sub, self.entries.len()));
    }

    /// Returns whether new entries wait for their first subscriber or reader.
    pub(crate) fn has_unclaimed(&self) -> bool {
        self.policy().retention.retention_time_in_minutes == 0
            && !self.subs.iter().any(|sub| sub.durable)
    }

    /// Returns the bounds of the first entry that the topic must keep, for a subscription or because nobody
    /// has passed it.
    pub(crate) fn needs(&self) -> RangeInclusive<usize> {
        let len = self.entries.len();
        if !self.has_unclaimed() {
            let needs = self.subs.iter().map(|sub| sub.needs(len));
            let first = needs.fold(len, usize::min);
            return first..=first;
        }
        let passed = (self.subs.iter()).fold(self.passed, |it, sub| it.follow(sub, len));
        passed.least.max(self.stored_from())..=passed.most.max(self.stored_from())
    }

    /// Returns `true` if the policy retains this fully acked entry.
    pub(crate) fn keeps(&self, at: usize, now_ms: u64) -> bool {
        let retention = self.policy().retention;
        let age_max_ms = limit(retention.retention_time_in_minutes, 60_000);
        let is_young =
            now_ms.saturating_sub(aging_since_ms(&self.entries, at, now_ms)) <= age_max_ms;
        let freed = (self.holes.range(at..)).map(|&hole| self.entries[hole].body.len() as u64);
        let bytes = bytes_of(&self.entries[at..]) - freed.sum::<u64>();
        let is_small = bytes <= limit(retention.retention_size_in_mb, 1 << 20);
        age_max_ms > 0 && is_young && is_small
    }

    /// Returns the backlog policy if a quota currently blocks publishing.
    pub(crate) fn exceeded_quota(&self, now_ms: u64) -> Option<BacklogPolicy> {
        self.exceeded_quota_by(now_ms, aging_since_ms)
    }

    /// Returns whether a quota may refuse a send or a new producer.
    ///
    /// After several steps of the clock, the bisection can miss the first later entry that is not in the
    /// future. The engine may have found that entry before the last step, and then still uses its time.
    pub(crate) fn may_refuse_for_quota(&self, now_ms: u64) -> bool {
        [aging_since_ms, exact_aging_since_ms]
            .map(|aging| self.exceeded_quota_by(now_ms, aging))
            .contains(&Some(BacklogPolicy::ProducerException))
    }

    fn exceeded_quota_by(
        &self,
        now_ms: u64,
        aging_since_ms: fn(&[Entry], usize, u64) -> u64,
    ) -> Option<BacklogPolicy> {
        let len = self.entries.len();
        let durable = self.subs.iter().filter(|sub| sub.durable);
        let sizes = durable.clone().map(|sub| sub.backlog_bytes(&self.entries));
        // After the wall clock was set back, a later floor can be the older one.
        let floors = durable.map(|sub| sub.cursor.lowest_unacked(len));
        let since_ms = |at| aging_since_ms(&self.entries, at, now_ms);
        let oldest_ms = floors.filter(|&at| at < len).map(since_ms).min()?;
        let quota = self.policy().backlog_quota;
        let old_at_ms = oldest_ms.saturating_add(limit(quota.limit_time, 1_000));
        let excessive = sizes.max()? >= limit(quota.limit_size, 1) || now_ms >= old_at_ms;
        let exceeded_quota = quota.policy != BacklogPolicy::ConsumerBacklogEviction;
        (excessive && exceeded_quota).then_some(quota.policy)
    }
}

impl Subscription {
    /// Returns the bytes of the unacked entries.
    pub(crate) fn backlog_bytes(&self, entries: &[Entry]) -> u64 {
        let unacked = (0..entries.len()).filter(|&at| !self.cursor.is_acked(at));
        unacked.map(|at| entries[at].body.len() as u64).sum()
    }

    /// Returns `true` if the quota requires evicting the first unacked entry.
    fn is_evictable(&self, entries: &[Entry], now_ms: u64) -> bool {
        let quota = self.policy.backlog_quota;
        let floor = self.cursor.lowest_unacked(entries.len());
        if !self.durable || floor >= entries.len() {
            return false;
        }
        let since_ms = aging_since_ms(entries, floor, now_ms)
            .min(exact_aging_since_ms(entries, floor, now_ms));
        let old_at_ms = since_ms.saturating_add(limit(quota.limit_time, 1_000));
        let excessive =
            self.backlog_bytes(entries) > limit(quota.limit_size, 1) || now_ms >= old_at_ms;
        excessive && quota.policy == BacklogPolicy::ConsumerBacklogEviction
    }

    /// Records the reported evictions and checks that each was necessary.
    pub(crate) fn note_evicted(
        &mut self,
        entries: &[Entry],
        reported: &SubscriptionStats,
        now_ms: u64,
        ack: u64,
    ) -> Check {
        if self.evicted_messages == reported.evicted_messages {
            return Ok(());
        }
        while self.evicted_messages < reported.evicted_messages {
            let evicts = self.is_evictable(entries, now_ms) && !self.is_seeking();
            ensure("eviction", evicts, || {
                format!("of {}: {reported:?}", self.name)
            })?;
            let floor = self.cursor.lowest_unacked(entries.len());
            self.evicted_messages += self.left(floor, entries);
            self.drop_entry(floor, ack);
        }
        self.update_blocking(entries);
        Ok(())
    }
}

impl Oracle {
    /// Checks that an idle shard has enforced retention and quotas.
    pub(crate) fn check_retention(&self, shard: usize, now_ms: u64) -> Check {
        for topic in self.topics.iter().filter(|topic| topic.shard == shard) {
            let Some(life) = &topic.life else { continue };
            if topic.durability == Durability::NonPersistent {
                continue;
            }
            let len = life.entries.len();
            let first = life.stored_from();
            let ready = life.ready(topic.durability);
            let acked = first < ready.min(*life.needs().start());
            ensure("retention", !acked || life.keeps(first, now_ms), || {
                format!("entry {first} of {} at {now_ms} ms", topic.name)
            })?;
            let seeks = life.subs.iter().any(|sub| !sub.seeks.is_empty());
            // The age quota is only checked once per second.
            let excessive = life.subs.iter().find(|sub| {
                sub.cursor.lowest_unacked(len) < ready && sub.is_evictable(&life.entries, 0)
            });
            ensure("eviction", excessive.is_none() || seeks, || {
                format!("{excessive:?} of {} is too large", topic.name)
            })?;
        }
        Ok(())
    }
}
