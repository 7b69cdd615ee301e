//! Counts what a campaign has reached, so that a feature cannot drop out of the tests unnoticed.

use std::collections::BTreeMap;

use pelton::Durability::{Memory, Synced, Written};
use pelton::SubscriptionKind::Exclusive;
use pelton::diagnostics::Warning;
use pelton::stats::{
    Counter, Counters, EngineMetrics, KeyedPoolStats, SubscriptionStats, TopicStats,
};

use super::plan::{Plan, Style, SubPlan, TopicPlan};
use super::process::Process;
use super::step::{Settle, Step};

/// What the engine reports about one partition of a subscription.
struct Sample<'a> {
    counters: &'a Counters,
    topic: &'a TopicPlan,
    topic_stats: &'a TopicStats,
    sub: &'a SubPlan,
    stats: &'a SubscriptionStats,
    keys: Option<KeyedPoolStats>,
    /// Whether its sends, and its receives, bypass the shard.
    has_tail: bool,
    has_lease: bool,
    /// Whether its topic is the second of its `Workers`.
    is_later: bool,
}

impl Sample<'_> {
    fn has(&self, counter: impl Into<Counter>) -> bool {
        self.counters.get(counter.into()) > 0
    }

    fn has_acked(&self, style: Style) -> bool {
        self.sub.style == style && self.stats.acked_messages > 0
    }

    fn has_stored(&self) -> bool {
        self.topic_stats.messages > 0
    }
}

type Evidence = fn(&Sample<'_>) -> bool;

/// The marks that the engine's statistics prove.
///
/// The engine does not count how an ack reaches the shard. So those three marks are acks that it
/// has counted, of a consumer whose acks can take only that way, or that way first.
const SAMPLED: &[(&str, Evidence)] = &[
    ("in: ring", |it| {
        it.has_stored() && it.topic.durability == Synced
    }),
    ("in: shared tail", |it| {
        it.has_stored() && it.has_tail && it.topic.durability == Memory
    }),
    ("in: mapped tail", |it| {
        it.has_stored() && it.has_tail && it.topic.durability == Written
    }),
    ("in: tail with a watermark", |it| {
        it.has_stored() && it.has_tail && it.topic.durability == Synced
    }),
    ("in: spool", |it| it.has(Counter::EntriesSpooled)),
    ("in: atomic write", |it| it.has(Counter::Writes)),
    ("in: letter", |it| it.stats.dead_lettered_messages > 0),
    ("out: pass to a ring", |it| {
        it.has_acked(Style::Consumers) && it.topic.durability == Synced
    }),
    ("out: pass to a handler", |it| {
        it.sub.style == Style::Handler && it.stats.delivered_messages > 0
    }),
    ("out: pass to offers", |it| {
        it.has_acked(Style::Pool) && it.topic.durability == Synced
    }),
    ("out: consumer's lease", |it| {
        it.has_acked(Style::Consumers) && it.has_lease
    }),
    ("out: lease with a watermark", |it| {
        it.has_acked(Style::Consumers) && it.has_lease && it.topic.durability == Synced
    }),
    ("out: pool's lease", |it| {
        it.sub.is_pool() && it.stats.delivered_messages > 0 && it.has_lease
    }),
    ("out: pool's lease with a watermark", |it| {
        let is_synced = it.topic.durability == Synced;
        it.sub.is_pool() && it.stats.delivered_messages > 0 && it.has_lease && is_synced
    }),
    ("ack: ranges", |it| {
        it.has_acked(Style::Consumers) && it.sub.kind == Exclusive
    }),
    ("ack: bits", |it| {
        it.has_acked(Style::Pool) && it.stats.ack_ranges > 0
    }),
    ("ack: handler's verdict", |it| it.has_acked(Style::Handler)),
    ("ack: atomic write", |it| {
        it.has(Counter::Writes) && it.sub.finish == Settle::Write && it.stats.acked_messages > 0
    }),
    ("ack: after a follow-up", |it| {
        it.has_acked(Style::Workers) && !it.sub.destinations.is_empty()
    }),
    ("ack timeout", |it| it.has(Counter::AckTimeouts)),
    ("burst", |it| it.has(Counter::BurstsAwaited)),
    ("conflict", |it| it.has(Counter::WriteConflicts)),
    ("deadline", |it| it.stats.deadline_dropped_messages > 0),
    ("delay", |it| it.stats.delayed_entries > 0),
    ("duplicate", |it| it.has(Counter::Duplicates)),
    ("exactly-once handler", |it| {
        it.has_acked(Style::ExactHandler)
    }),
    ("keyed pool", |it| {
        it.sub.is_keyed_pool() && it.stats.acked_messages > 0
    }),
    ("keyed sweep", |it| it.has(Counter::JobsSwept)),
    ("key concurrency", |it| {
        it.sub.key_concurrency > 1 && it.stats.unacked_messages > 1
    }),
    ("key pause", |it| {
        it.keys.is_some_and(|it| it.paused_keys > 0)
    }),
    ("key's own rate", |it| {
        it.keys.is_some_and(|it| it.override_throttle_events > 0)
    }),
    ("key rate", |it| {
        it.keys.is_some_and(|it| it.throttle_events > 0)
    }),
    ("last attempt", |it| {
        it.has(Counter::DeadOfDeliveries) || it.has(Counter::DeadOfRedeliveries)
    }),
    ("lossy drop", |it| {
        it.sub.keep_newest.is_some() && it.stats.evicted_messages > 0
    }),
    ("manual permits", |it| {
        it.sub.has_manual_permits && it.stats.acked_messages > 0
    }),
    ("move", |it| it.has(Counter::MovesDone)),
    ("own attempts", |it| {
        it.sub.attempts.is_some() && it.stats.dead_lettered_messages > 0
    }),
    ("partition", |it| {
        it.topic.partitions > 1 && it.stats.acked_messages > 0
    }),
    ("priorities", |it| {
        it.is_later && it.has_acked(Style::Workers)
    }),
    ("rate limit", |it| {
        it.stats
            .throttled
            .events
            .as_flattened()
            .iter()
            .any(|&it| it > 0)
    }),
    ("room for ids full", |it| {
        it.counters.warnings(Warning::IdMemoryFull) > 0
    }),
    ("read from disk", |it| it.has(Counter::EntriesRead)),
    ("recv_message", |it| {
        it.sub.by_message && it.stats.acked_messages > 0
    }),
    ("refusal at a quota", |it| it.has(Counter::RefusedBacklog)),
    ("sequence ids", |it| it.topic.is_numbered && it.has_stored()),
    ("stage", |it| it.has_acked(Style::Stage)),
    ("terminated topic", |it| it.topic_stats.terminated),
    ("tracking full", |it| {
        it.counters.warnings(Warning::TrackingFull) > 0
    }),
    ("tracker off", |it| {
        !it.topic.reports_redeliveries && it.stats.dead_lettered_messages > 0
    }),
    ("ttl", |it| it.stats.expired_messages > 0),
    ("wait for room", |it| it.has(Counter::HeldNoRoom)),
    ("workers", |it| it.has_acked(Style::Workers)),
];

/// The marks that the program records, from what the engine returns to it.
const SEEN: &[&str] = &[
    "ack: data lane",
    "gap at a read",
    "latency histograms",
    "letter above a lowered limit",
    "partial reject",
    "returned letter",
    "stop: consumer",
    "stop: pool",
    "stop: stage",
    "stop: wake-up",
    "suspects beside a free worker",
    "the end of a topic",
    "the end of workers",
];

#[derive(Debug, Default)]
pub(super) struct Marks {
    hits: BTreeMap<&'static str, u64>,
    /// How often each step of a plan has found something to act on.
    steps: BTreeMap<Step, u64>,
}

impl Marks {
    pub(super) fn all() -> Vec<&'static str> {
        SAMPLED
            .iter()
            .map(|it| it.0)
            .chain(SEEN.iter().copied())
            .collect()
    }

    pub(super) fn hit(&mut self, name: &'static str) {
        *self.hits.entry(name).or_default() += 1;
    }

    pub(super) fn on_plan(&mut self, plan: &Plan) {
        for &(_, step) in plan.steps.iter().filter(|it| it.0 > 0) {
            self.steps.entry(step).or_default();
            if let Step::DuringWrite(inner) = step {
                inner
                    .iter()
                    .for_each(|&it| _ = self.steps.entry(it).or_default());
            }
        }
    }

    pub(super) fn on_step(&mut self, step: Step) {
        *self.steps.entry(step).or_default() += 1;
    }

    pub(super) fn sample(&mut self, metrics: &EngineMetrics, plan: &Plan, process: &Process<'_>) {
        let merged = metrics.merged();
        if metrics
            .to_prometheus()
            .lines()
            .any(|it| it.starts_with("pelton_subscription_end_to_end_seconds"))
        {
            self.hit("latency histograms");
        }
        for (at, sub) in plan.subs.iter().enumerate() {
            for part in process.parts_of(at) {
                let path = metrics.fast_paths().find(|it| it.topic == part.name());
                // A topic that is moving can be missing.
                if let Some(topic_stats) = metrics.topics().find(|it| it.name == part.name())
                    && let Some(stats) = topic_stats
                        .subscriptions
                        .iter()
                        .find(|it| it.name == plan.sub_name(at))
                {
                    let receives = path.and_then(|it| it.subscription(&stats.name));
                    let sample = Sample {
                        counters: &merged.counters,
                        topic: plan.topic_of(at),
                        topic_stats,
                        sub,
                        stats,
                        is_later: plan.owner(at) != at,
                        keys: metrics
                            .subscription(part.name(), &stats.name)
                            .and_then(|it| it.keyed_pool),
                        has_tail: path.is_some_and(|it| it.send_fallback.is_none()),
                        has_lease: receives.is_some_and(|it| it.receive_fallback.is_none()),
                    };
                    SAMPLED
                        .iter()
                        .filter(|it| it.1(&sample))
                        .for_each(|it| self.hit(it.0));
                }
            }
        }
    }

    pub(super) fn merge(mut self, other: Marks) -> Marks {
        for (name, count) in other.hits {
            *self.hits.entry(name).or_default() += count;
        }
        for (step, count) in other.steps {
            *self.steps.entry(step).or_default() += count;
        }
        self
    }

    /// Fails unless the campaign has reached the marks `required`, and has taken every step.
    pub(super) fn check(&self, required: &[&str]) {
        let missing = Vec::from_iter(required.iter().filter(|it| !self.hits.contains_key(**it)));
        let unused = Vec::from_iter(self.steps.iter().filter(|it| *it.1 == 0).map(|it| it.0));
        assert!(
            missing.is_empty() && unused.is_empty(),
            "the campaign never reached {missing:?} and {unused:?}"
        );
    }
}
