//! The overview's rates and stuck subscriptions, measured over about the last second.
//!
//! Scrapes and Pulsar's statistics average over 10 to 20 s, which is too slow for a live view.

use std::rc::Rc;

use pelton_ordered::{CompactSort, OrderedMap};
use pelton_shard::broker::storage::Position;
use pelton_shard::broker::{
    COMPACTION_SUBSCRIPTION, SubscriptionStats, TopicStats, is_named_for_letters,
};
use pelton_shard::metrics::Counter;
use pelton_shard::{STUCK_NS, ShardStats};

use super::measured::RATE_NS_MIN;

/// An older snapshot does not show the current load, unless measuring takes a good part of that.
const SNAPSHOT_AGE_NS_MAX: u64 = 3_000_000_000;

/// The counters of the whole engine at one instant.
#[derive(Debug)]
struct Snapshot {
    at_ns: u64,
    /// By shard.
    busy_ns: OrderedMap<u32, u64>,
    topics: OrderedMap<String, TopicCounts>,
}

#[derive(Debug)]
struct TopicCounts {
    messages: u64,
    /// Sorted by name.
    subscriptions: Vec<SubscriptionCounts>,
}

#[derive(Debug)]
struct SubscriptionCounts {
    name: String,
    delivered: u64,
    acked: u64,
    /// Changes with every ack, skip and expiry. It has no time, because each report converts that to the
    /// wall clock again, and can round it differently.
    progress: (u64, Option<Position>),
    /// How long a due backlog has made no progress; `None` without one.
    stalled_ns: Option<u64>,
}

impl TopicCounts {
    fn subscription(&self, name: &str) -> Option<&SubscriptionCounts> {
        let all = &self.subscriptions;
        Some(&all[all.binary_search_by(|it| (*it.name).cmp(name)).ok()?])
    }
}

/// The two newest snapshots, at least [`RATE_NS_MIN`] apart.
#[derive(Debug, Default)]
pub struct Snapshots {
    older: Option<Rc<Snapshot>>,
    newer: Option<Rc<Snapshot>>,
}

impl Snapshots {
    /// Records every shard and topic. Returns `None` if there is no recent snapshot to compare with that is
    /// at least [`RATE_NS_MIN`] old. `took_ns` is the time since the request began.
    pub fn record<'a>(
        &mut self,
        (now_ns, now_unix_ms): (u64, u64),
        took_ns: u64,
        shards: &[ShardStats],
        topics: impl Iterator<Item = &'a TopicStats>,
    ) -> Option<Activity> {
        let age_ns_max = SNAPSHOT_AGE_NS_MAX.max(10 * took_ns);
        let age_ns = |snapshot: &Snapshot| now_ns.saturating_sub(snapshot.at_ns);
        let before = ([&self.newer, &self.older].into_iter().flatten())
            .find(|it| (RATE_NS_MIN..=age_ns_max).contains(&age_ns(it)))
            .cloned();
        let last = self.newer.as_deref();
        let count = |topic: &TopicStats, sub: &SubscriptionStats| {
            let progress = (sub.acked_messages, sub.mark_delete);
            let continued = || {
                let earlier = last?.topics.get(&topic.name)?.subscription(&sub.name)?;
                let stalled_ns = earlier.stalled_ns.filter(|_| earlier.progress == progress);
                Some(stalled_ns? + age_ns(last?))
            };
            // If nobody was watching, the stall may have begun long ago.
            let begun = || match before {
                Some(_) => 0,
                None => quiet_ns(sub, now_unix_ms),
            };
            // The compacted view is meant to stay, and so are dead letters until somebody looks at them.
            let is_store = sub.consumers.is_empty()
                && (sub.name == COMPACTION_SUBSCRIPTION
                    || is_named_for_letters(&topic.name, &sub.name));
            let is_due = !is_store && sub.backlog_entries > sub.delayed_entries;
            SubscriptionCounts {
                name: sub.name.clone(),
                delivered: sub.delivered_messages,
                acked: sub.acked_messages,
                progress,
                stalled_ns: is_due.then(|| continued().unwrap_or_else(begun)),
            }
        };
        let topics = topics.map(|topic| {
            let subscriptions = topic.subscriptions.iter().map(|sub| count(topic, sub));
            let mut counts = TopicCounts {
                messages: topic.messages,
                subscriptions: subscriptions.collect(),
            };
            (counts.subscriptions).compact_sort_by(|a, b| a.name.cmp(&b.name));
            (topic.name.clone(), counts)
        });
        let busy_ns = |it: &ShardStats| (it.shard, it.metrics.counters.get(Counter::BusyNs));
        let now = Rc::new(Snapshot {
            at_ns: now_ns,
            busy_ns: shards.iter().map(busy_ns).collect(),
            topics: topics.collect(),
        });
        if last.is_none_or(|it| age_ns(it) >= RATE_NS_MIN) {
            self.older = self.newer.replace(Rc::clone(&now));
        }
        before.map(|before| Activity { before, now })
    }
}

/// Returns the time since the last delivery or ack, or else since the subscription was opened.
fn quiet_ns(sub: &SubscriptionStats, now_unix_ms: u64) -> u64 {
    let last_ms = (sub.last.sent_unix_ms.max(sub.last.acked_unix_ms)).max(sub.mark_delete_unix_ms);
    match last_ms {
        0 => sub.waited.iter().map(|(_, ns)| ns).sum(),
        _ => now_unix_ms.saturating_sub(last_ms) * 1_000_000,
    }
}

/// The difference between two snapshots. What the earlier one lacks has counted from 0.
#[derive(Debug)]
pub struct Activity {
    before: Rc<Snapshot>,
    now: Rc<Snapshot>,
}

/// The activity of one subscription.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Flow {
    /// Messages delivered per second.
    pub(super) rate_out: f64,
    /// Messages acked per second.
    pub(super) rate_acked: f64,
    pub(super) is_stuck: bool,
}

impl Activity {
    /// Returns the share of its time that a shard spent in busy turns.
    pub(super) fn busy_share(&self, shard: u32) -> f64 {
        let [before, now] = [&self.before, &self.now].map(|it| it.busy_ns[&shard]);
        // A turn is counted when it ends, so it may have begun before the interval.
        (self.rate(before, now) / 1e9).min(1.0)
    }

    /// Returns the messages published per second.
    pub(super) fn rate_in(&self, topic: &str) -> f64 {
        let [before, now] = self.topic(topic).map(|it| it.map_or(0, |it| it.messages));
        self.rate(before, now)
    }

    pub(super) fn flow(&self, topic: &str, subscription: &str) -> Flow {
        let [before, now] = self.topic(topic).map(|it| it?.subscription(subscription));
        let Some(now) = now else {
            return Flow::default();
        };
        // One snapshot can catch a quiet subscription between a publish and its delivery.
        let was_stalled = before.is_some_and(|it| it.stalled_ns.is_some());
        Flow {
            rate_out: self.rate(before.map_or(0, |it| it.delivered), now.delivered),
            rate_acked: self.rate(before.map_or(0, |it| it.acked), now.acked),
            is_stuck: was_stalled && now.stalled_ns >= Some(STUCK_NS),
        }
    }

    fn topic(&self, name: &str) -> [Option<&TopicCounts>; 2] {
        [&self.before, &self.now].map(|it| it.topics.get(name))
    }

    fn rate(&self, before: u64, now: u64) -> f64 {
        now.saturating_sub(before) as f64 * 1e9 / (self.now.at_ns - self.before.at_ns) as f64
    }
}

#[cfg(test)]
mod tests {
    use pelton_shard::broker::update;

    use super::*;

    /// Records the topic `t` with `sub`, whose deliveries are also the topic's messages.
    fn record(all: &mut Snapshots, at_ms: u64, sub: &SubscriptionStats) -> Option<Activity> {
        let topic = update!(TopicStats {
            name: "t".into(),
            messages: sub.delivered_messages,
            subscriptions: vec![sub.clone()],
            ..TopicStats::default()
        });
        let now = (at_ms * 1_000_000, at_ms);
        all.record(now, 0, &[], [&topic].into_iter())
    }

    /// Returns the seconds from 100 to 109 at which a subscription, last served at 1 s, is stuck.
    fn stuck_at(change: impl Fn(u64, &mut SubscriptionStats)) -> Vec<u64> {
        let (mut all, mut sub) = (Snapshots::default(), SubscriptionStats::default());
        (sub.backlog_entries, sub.last.sent_unix_ms) = (2, 1_000);
        let is_stuck = |second: &u64| {
            change(*second, &mut sub);
            record(&mut all, second * 1_000, &sub)
                .is_some_and(|it| it.flow("t", &sub.name).is_stuck)
        };
        (100..110).filter(is_stuck).collect()
    }

    #[test]
    fn rates_cover_the_time_since_the_newest_usable_snapshot() {
        let mut all = Snapshots::default();
        let mut rate = |at_ms, delivered_messages| {
            let sub = update!(SubscriptionStats {
                delivered_messages,
                ..SubscriptionStats::default()
            });
            let activity = record(&mut all, at_ms, &sub)?;
            assert_eq!(activity.rate_in("t"), activity.flow("t", "").rate_out);
            Some(activity.rate_in("t"))
        };
        assert_eq!(rate(1_000, 500), None);
        assert_eq!(rate(1_100, 510), None, "too soon");
        assert_eq!(rate(1_500, 550), Some(100.0));
        assert_eq!(rate(1_600, 560), Some(100.0), "a second client");
        assert_eq!(rate(2_500, 2_550), Some(2_000.0));
        assert_eq!(rate(3_500, 2_550), Some(0.0));
        assert_eq!(rate(60_000, 9_000), None, "too old");
        assert_eq!(rate(60_500, 9_005), Some(10.0));
        assert_eq!(rate(61_500, 1), Some(0.0), "it was recreated");
    }

    #[test]
    fn acks_have_a_rate_while_nothing_is_delivered() {
        let (mut all, mut sub) = (Snapshots::default(), SubscriptionStats::default());
        sub.delivered_messages = 1_000;
        record(&mut all, 1_000, &sub);
        sub.acked_messages = 83;
        let flow = record(&mut all, 2_000, &sub).unwrap().flow("t", "");
        assert_eq!((flow.rate_out, flow.rate_acked), (0.0, 83.0));
    }

    #[test]
    fn a_due_backlog_without_acks_is_stuck() {
        assert_eq!(stuck_at(|_, _| ()), Vec::from_iter(101..110));
        let rounded = stuck_at(|at, sub| sub.mark_delete_unix_ms = 1_000 + at % 2);
        assert_eq!(rounded, Vec::from_iter(101..110));
        let acks_once = stuck_at(|at, sub| sub.acked_messages = u64::from(at >= 103));
        assert_eq!(acks_once, [101, 102, 108, 109]);
        let begins = stuck_at(|at, sub| sub.backlog_entries = u64::from(at >= 103));
        assert_eq!(begins, [108, 109]);
        let redelivers = stuck_at(|at, sub| sub.last.sent_unix_ms = at * 1_000);
        assert_eq!(redelivers, Vec::from_iter(105..110));
    }

    #[test]
    fn the_compacted_view_and_dead_letters_are_not_stuck() {
        let named = |name: &str| stuck_at(|_, sub| sub.name = name.to_owned()).len();
        assert_eq!(named("dlq"), 0);
        assert_eq!([named("s"), named(COMPACTION_SUBSCRIPTION)], [9, 0]);
    }

    #[test]
    fn slow_delayed_and_empty_subscriptions_are_not_stuck() {
        let none: [u64; 0] = [];
        assert_eq!(stuck_at(|at, sub| sub.acked_messages = at), none);
        let skips = stuck_at(|entry, sub| sub.mark_delete = Some(Position { ledger: 1, entry }));
        assert_eq!(skips, none);
        assert_eq!(stuck_at(|_, sub| sub.delayed_entries = 2), none);
        assert_eq!(stuck_at(|_, sub| sub.backlog_entries = 0), none);
    }
}
