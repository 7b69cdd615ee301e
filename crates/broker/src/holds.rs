//! Limits that are compared now and then, not with each message: the holes between the acks of a
//! subscription (rule D101), and the unacked messages of the whole engine (rules D103 and D106).
//!
//! A subscription that one of them holds gets nothing that was never sent; its replay goes on.

use std::collections::BTreeMap;

use crate::alarms::Alarm;
use crate::broker::SubIndex;
use crate::subscription::Subscription;
use crate::{Broker, CapScope, Effect, LimitNews, Reason, Why};

/// Unacked messages are added up so often while their number changes.
const CENSUS_EVERY_NS: u64 = 1_000_000_000;
/// At the engine's limit, those are held who have more than this part of it
/// (`maxUnackedMessagesPerSubscriptionOnBrokerBlocked`).
const HELD_ABOVE: f64 = 0.16;

/// What holds a subscription, and since when; monotonic nanoseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Holds {
    pub(crate) ranges_ns: Option<u64>,
    pub(crate) engine_ns: Option<u64>,
    /// Its own cap blocked it when these last changed.
    pub(crate) was_at_cap: bool,
}

impl Holds {
    pub(crate) fn any(&self) -> bool {
        self.ranges_ns.is_some() || self.engine_ns.is_some()
    }
}

/// Unacked messages of the engine, as each shard last counted its own.
#[derive(Debug, Default)]
pub(crate) struct Census {
    by_shard: BTreeMap<u32, i64>,
    /// Unacked messages that left with their topics, less those that came. They count where they were,
    /// so a move changes no term of the sum: shards count at different times, and would miss them or
    /// have them twice.
    moved: i64,
    /// The limit was reached, and no less than half of it is left.
    full: bool,
    armed: bool,
}

impl Census {
    fn all(&self) -> u64 {
        self.by_shard.values().sum::<i64>().max(0).cast_unsigned()
    }
}

impl Broker {
    /// Holds a subscription that has too many holes, or lets it go.
    #[cold]
    pub(crate) fn look_at_ranges(&mut self, index: SubIndex) {
        let sub = self.sub(index);
        let limit = self.ranges_max(sub);
        // Holes that were never sent, as after a restart, go first: nothing else would fill them.
        let parts_end = sub.partial.last_key_value().map_or(0, |(last, _)| last + 1);
        let full = limit > 0
            && ranges(sub) >= limit
            && sub.first_unread() >= sub.window.end().max(parts_end);
        if full != sub.holds.ranges_ns.is_some() {
            let since_ns = full.then_some(self.now.mono_ns);
            self.sub_mut(index)
                .change_holds(|holds| holds.ranges_ns = since_ns);
            self.want(index);
        }
    }

    fn ranges_max(&self, sub: &Subscription) -> u64 {
        let policy = &self.topic_at(sub.topic).policy;
        policy.managed_ledger_max_unacked_ranges_to_persist
    }

    /// The unacked messages of the shard may change.
    #[inline]
    pub(crate) fn arm_census(&mut self) {
        if self.options.max_unacked_messages > 0 && !self.census.armed {
            self.census.armed = true;
            self.alarm_in(CENSUS_EVERY_NS, Alarm::Census);
        }
    }

    /// What the old limit decided holds no longer.
    pub(crate) fn set_unacked_limit(&mut self, messages: u64) {
        self.options.max_unacked_messages = messages;
        self.census.full = false;
        self.count_unacked();
    }

    pub(crate) fn take_census(&mut self) {
        self.census.armed = false;
        self.count_unacked();
    }

    /// A topic is about to leave. What it holds is told now, before its next shard tells of the acks.
    pub(crate) fn count_leaving(&mut self, topic: u32) {
        if self.options.max_unacked_messages > 0 {
            self.count_unacked();
        }
        // Without a limit too: one may be set while it is on its way.
        self.census.moved += self.capped_unacked_of(topic);
    }

    pub(crate) fn count_arrived(&mut self, topic: u32) {
        self.census.moved -= self.capped_unacked_of(topic);
        self.arm_census();
    }

    fn capped_unacked_of(&self, topic: u32) -> i64 {
        let subs = self.topic_at(topic).subs.iter().map(|&sub| self.sub(sub));
        subs.map(capped_unacked).sum::<u64>().cast_signed()
    }

    /// Counts, and tells the other shards what has changed. If nothing has, the shard may sleep.
    fn count_unacked(&mut self) {
        let own = self.options.shard;
        let here: u64 = self.subs.iter().flatten().map(capped_unacked).sum();
        let unacked = match self.options.max_unacked_messages {
            0 => 0, // nobody would correct it
            _ => here.cast_signed() + self.census.moved,
        };
        if self.census.by_shard.get(&own).copied().unwrap_or(0) != unacked {
            for to in (0..self.options.shards).filter(|&to| to != own) {
                let news = LimitNews::Unacked(unacked);
                self.effects.push_back(Effect::Limit { to, news });
            }
            self.arm_census();
        }
        self.hear_of_unacked(own, unacked);
    }

    /// A hold ends when the engine is below half of its limit, or the subscription of its part.
    pub(crate) fn hear_of_unacked(&mut self, shard: u32, unacked: i64) {
        self.census.by_shard.insert(shard, unacked);
        let limit = self.options.max_unacked_messages;
        let all = self.census.all();
        self.census.full = all >= limit || self.census.full && all >= limit.div_ceil(2);
        self.census.full &= limit > 0;
        let part = (limit as f64 * HELD_ABOVE) as u64;
        for index in 0..self.subs.len() {
            let Some(sub) = &mut self.subs[index] else {
                continue;
            };
            let was = sub.holds.engine_ns.is_some();
            let held = self.census.full && capped_unacked(sub) > if was { part / 2 } else { part };
            if held != was {
                sub.change_holds(|holds| holds.engine_ns = held.then_some(self.now.mono_ns));
                self.want(SubIndex(index as u32));
            }
        }
        if self.census.full {
            self.arm_census(); // whoever is held does not wake the shard
        }
    }

    pub(crate) fn reasons_of_holds(&self, sub: &Subscription) -> impl Iterator<Item = Reason> {
        let engine = sub.holds.engine_ns.map(|since_ns| {
            let limit = self.options.max_unacked_messages;
            let why = Why::UnackedCap {
                scope: CapScope::Broker,
                unacked: self.census.all(),
                limit,
                resume_at: limit.saturating_sub(1) / 2,
            };
            self.since(since_ns, why)
        });
        let ranges = sub.holds.ranges_ns.map(|since_ns| {
            let (ranges, limit) = (ranges(sub), self.ranges_max(sub));
            self.since(since_ns, Why::AckRangesFull { ranges, limit })
        });
        engine.into_iter().chain(ranges)
    }
}

/// Runs of acked entries, and batches that are acked in part: each is a record to be kept.
fn ranges(sub: &Subscription) -> u64 {
    sub.window.acked_ranges() + sub.partial.len() as u64
}

/// Exclusive and Failover have no caps.
fn capped_unacked(sub: &Subscription) -> u64 {
    if sub.kind.is_single() { 0 } else { sub.unacked }
}
