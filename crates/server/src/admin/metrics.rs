//! `/metrics`: the Prometheus page of shards, connections, topics, subscriptions and consumers.
//!
//! Gauges of topics have Pulsar's names, so that dashboards made for it work. Source: wire spec 11.

use std::sync::atomic::Ordering;

use pelton_metrics::{Kind, Page, shard_page, throttled_page};
use pelton_shard::broker::{ConsumerStats, SubscriptionStats, Tokens, TopicStats};
use pelton_shard::{LaneLevels, ShardStats};

use super::State;
use super::answer::{Answer, Answered};
use super::collector::Collector;
use super::route::Asked;
use super::stats::{CONSUMER_RATES, SUBSCRIPTION_RATES, namespace_of, rate_out, sum};

const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
const CLUSTER: (&str, &str) = ("cluster", "pelton");

pub(super) async fn page(state: &State, asked: &Asked<'_>) -> Answered {
    // A shard that is stuck or dead gives no statistics, and the page must still show that.
    let all = match state.shared.handles.iter().all(|shard| shard.is_alive()) {
        true => state.stats().await.ok(),
        false => None,
    };
    let mut page = Page::new();
    super::health::metrics(&mut page, state);
    connections(&mut page, state);
    let Some(all) = all else {
        return Ok(Answer::text(CONTENT_TYPE, page.finish()));
    };
    let collector = state.collector.borrow();
    let shards: Vec<_> = collector.totals().collect();
    lanes(&mut page, &all);
    let topics = Topics::of(&all);
    topics.count(&mut page);
    shard_levels(&mut page, &all);
    tokens(&mut page, &all);
    let is_wanted = |level| asked.of_query(level).as_deref() != Some("false");
    if is_wanted("exposeTopicLevelMetricsInPrometheus") {
        topics.levels(&mut page, &collector);
        topics.subscriptions(&mut page, &collector);
        topics.waits(&mut page);
        if is_wanted("exposeConsumerLevelMetricsInPrometheus") {
            topics.consumers(&mut page, &collector);
        }
    }
    Ok(Answer::text(
        CONTENT_TYPE,
        shard_page(&shards) + &page.finish(),
    ))
}

fn connections(page: &mut Page, state: &State) {
    page.family(
        "pulsar_version_info",
        Kind::Gauge,
        "1; the version is a label.",
    );
    page.number(&[CLUSTER, ("version", env!("CARGO_PKG_VERSION"))], 1);
    let [(_, open), events @ ..] = state.shared.counters.all();
    page.family(
        "pelton_connections",
        Kind::Gauge,
        "Connections that are open.",
    );
    page.number(&[], open);
    page.family(
        "pelton_connection_events_total",
        Kind::Counter,
        "What happened to connections since the start, by kind.",
    );
    for (kind, value) in events {
        page.number(&[("kind", kind)], value);
    }
    page.family(
        "pelton_flow_ignored_total",
        Kind::Counter,
        "FLOW commands that granted nothing, by reason.",
    );
    let counters = &state.shared.counters;
    for (reason, counter) in [
        ("out_of_range", &counters.flow_out_of_range),
        ("no_consumer", &counters.flow_without_consumer),
    ] {
        page.number(&[("reason", reason)], counter.load(Ordering::Relaxed));
    }
    let help = "Bytes that sockets have not taken yet.";
    page.family("pulsar_broker_pending_bytes_to_dispatch", Kind::Gauge, help);
    page.number(&[CLUSTER], counters.queued_bytes.load(Ordering::Relaxed));
}

/// What waits in the lanes of each shard now; what went through them is among the shards' counters.
fn lanes(page: &mut Page, all: &[ShardStats]) {
    type Get = fn(&LaneLevels) -> u64;
    const BY_LANE: [(&str, &str, [Get; 2]); 2] = [
        (
            "pelton_lane_depth",
            "Items that wait in a lane, entries in the rings of producers included.",
            [|l| l.control as u64, |l| l.data as u64 + l.entries],
        ),
        (
            "pelton_lane_capacity",
            "Places of a lane, the rings of producers not counted.",
            [|l| l.capacity.0 as u64, |l| l.capacity.1 as u64],
        ),
    ];
    let shards = all.iter().map(|of| (of.shard.to_string(), &of.lanes));
    let shards: Vec<(String, &LaneLevels)> = shards.collect();
    for (name, help, lanes) in BY_LANE {
        page.family(name, Kind::Gauge, help);
        for (shard, levels) in &shards {
            for (lane, get) in ["control", "data"].into_iter().zip(lanes) {
                page.number(&[("shard", shard), ("lane", lane)], get(levels));
            }
        }
    }
    const LEVELS: [(&str, &str, Get); 2] = [
        (
            "pelton_lane_credit",
            "Control items that may go before a data item has to.",
            |l| l.credit.into(),
        ),
        (
            "pelton_lane_fenced_waiting",
            "Requests that wait for the data their source sent before them.",
            |l| l.fenced as u64,
        ),
    ];
    for (name, help, get) in LEVELS {
        page.family(name, Kind::Gauge, help);
        for (shard, levels) in &shards {
            page.number(&[("shard", shard)], get(levels));
        }
    }
    const AGES: [(&str, &str, Get); 2] = [
        (
            "pelton_lane_oldest_age_seconds",
            "How long the oldest entry has waited in the ring of its producer.",
            |l| l.oldest_entry_ns,
        ),
        (
            "pelton_lane_claimed_unpublished_seconds",
            "How long a lane has stood behind a pusher that was interrupted in its push.",
            |l| l.stalled_ns,
        ),
    ];
    for (name, help, get) in AGES {
        page.family(name, Kind::Gauge, help);
        for (shard, levels) in &shards {
            page.seconds(&[("shard", shard)], get(levels).into());
        }
    }
}

/// What the cores have now, of all their topics.
fn shard_levels(page: &mut Page, all: &[ShardStats]) {
    let cores = || all.iter().map(|shard| &shard.broker);
    let help = "Bytes of the read buffers in use.";
    page.family("pulsar_ml_reads_inflight_bytes", Kind::Gauge, help);
    page.number(&[CLUSTER], cores().map(|core| core.read_bytes).sum());
    let help = "Bytes of read buffers that are free.";
    page.family(
        "pulsar_ml_reads_available_inflight_bytes",
        Kind::Gauge,
        help,
    );
    let free = cores().map(|core| core.read_bytes_max.saturating_sub(core.read_bytes));
    page.number(&[CLUSTER], free.sum());
    let help = "Entries that subscriptions passed over as damaged and nobody has acked.";
    page.family("pelton_damaged_entries", Kind::Gauge, help);
    for shard in all {
        let damaged = shard
            .broker
            .topics
            .iter()
            .map(|topic| sum(topic, |sub| sub.damaged_entries));
        page.number(&[("shard", &shard.shard.to_string())], damaged.sum());
    }
}

fn tokens(page: &mut Page, all: &[ShardStats]) {
    type Get = fn(&Tokens) -> u64;
    const LEVELS: [(&str, &str, Get); 2] = [
        (
            "pelton_limiter_debt_tokens",
            "Handed over ahead of a rate, because entries go whole.",
            |tokens| tokens.debt,
        ),
        (
            "pelton_limiter_leased_tokens",
            "Tokens that shards have in hand of limits that span them.",
            |tokens| tokens.leased,
        ),
    ];
    for (name, help, get) in LEVELS {
        page.family(name, Kind::Gauge, help);
        for (row, scope) in ["broker", "topic", "subscription"].into_iter().enumerate() {
            for (column, unit) in ["msg", "bytes"].into_iter().enumerate() {
                let each = all
                    .iter()
                    .map(|shard| get(&shard.broker.tokens[row][column]));
                page.number(
                    &[("scope", scope), ("unit", unit)],
                    each.fold(0, u64::saturating_add),
                );
            }
        }
    }
}

/// Topics that clients can reach, with their namespace.
struct Topics<'a>(Vec<(String, &'a TopicStats)>);

impl<'a> Topics<'a> {
    fn of(all: &'a [ShardStats]) -> Topics<'a> {
        let topics = all.iter().flat_map(|shard| &shard.broker.topics);
        let named = topics.filter_map(|topic| Some((namespace_of(&topic.name)?, topic)));
        Topics(named.collect())
    }

    /// Of all topics together: there before the first one is.
    fn count(&self, page: &mut Page) {
        let total =
            |of: fn(&TopicStats) -> usize| self.0.iter().map(|(_, topic)| of(topic) as u64).sum();
        let consumers = |topic: &TopicStats| {
            topic
                .subscriptions
                .iter()
                .map(|sub| sub.consumers.len())
                .sum()
        };
        page.family("pulsar_topics_count", Kind::Gauge, "Topics.");
        page.number(&[CLUSTER], self.0.len() as u64);
        page.family("pulsar_subscriptions_count", Kind::Gauge, "Subscriptions.");
        page.number(&[CLUSTER], total(|topic| topic.subscriptions.len()));
        page.family("pulsar_producers_count", Kind::Gauge, "Producers attached.");
        page.number(&[CLUSTER], total(|topic| topic.producers));
        page.family("pulsar_consumers_count", Kind::Gauge, "Consumers attached.");
        page.number(&[CLUSTER], total(consumers));
    }

    fn levels(&self, page: &mut Page, collector: &Collector) {
        type Get = fn(&TopicStats) -> u64;
        const LEVELS: [(&str, Kind, &str, Get); 7] = [
            (
                "pulsar_in_bytes_total",
                Kind::Counter,
                "Bytes published.",
                |topic| topic.published_bytes,
            ),
            (
                "pulsar_out_bytes_total",
                Kind::Counter,
                "Bytes handed over.",
                |topic| sum(topic, |sub| sub.delivered_bytes),
            ),
            (
                "pulsar_in_messages_total",
                Kind::Counter,
                "Messages published.",
                |topic| topic.messages,
            ),
            (
                "pulsar_out_messages_total",
                Kind::Counter,
                "Messages handed over.",
                |topic| sum(topic, |sub| sub.delivered_messages),
            ),
            (
                "pulsar_msg_backlog",
                Kind::Gauge,
                "Messages not acked, of all subscriptions.",
                |topic| sum(topic, |sub| sub.backlog_messages),
            ),
            (
                "pulsar_storage_size",
                Kind::Gauge,
                "Bytes of entries that exist.",
                |topic| topic.bytes,
            ),
            (
                "pulsar_storage_backlog_size",
                Kind::Gauge,
                "Bytes from the first entry that is not acked.",
                |topic| {
                    topic
                        .subscriptions
                        .iter()
                        .map(|sub| sub.backlog_bytes)
                        .max()
                        .unwrap_or(0)
                },
            ),
        ];
        for (name, kind, help, get) in LEVELS {
            page.family(name, kind, help);
            for (namespace, topic) in &self.0 {
                page.number(&labels(namespace, topic), get(topic));
            }
        }
        type Rate = fn(&Collector, &TopicStats) -> f64;
        const RATES: [(&str, &str, Rate); 5] = [
            (
                "pulsar_storage_read_rate",
                "Entries read from disk a second, lately.",
                |collector, topic| collector.rate_of_topic(topic, |topic| topic.entries_read),
            ),
            (
                "pulsar_rate_in",
                "Messages published a second, lately.",
                Collector::rate_in,
            ),
            (
                "pulsar_rate_out",
                "Messages handed over a second, lately.",
                rate_out,
            ),
            (
                "pulsar_throughput_in",
                "Bytes published a second, lately.",
                Collector::bytes_in,
            ),
            (
                "pulsar_throughput_out",
                "Bytes handed over a second, lately.",
                Collector::bytes_out,
            ),
        ];
        for (name, help, rate) in RATES {
            page.family(name, Kind::Gauge, help);
            for (namespace, topic) in &self.0 {
                page.decimal(&labels(namespace, topic), rate(collector, topic));
            }
        }
    }

    fn subscriptions(&self, page: &mut Page, collector: &Collector) {
        type Get = fn(&SubscriptionStats) -> u64;
        const LEVELS: [(&str, &str, Get); 11] = [
            (
                "pulsar_subscription_back_log",
                "Messages not acked.",
                |sub| sub.backlog_messages,
            ),
            (
                "pulsar_subscription_delayed",
                "Messages that wait for their time.",
                |sub| sub.delayed_messages,
            ),
            (
                "pulsar_subscription_back_log_no_delayed",
                "Messages not acked that do not wait for their time.",
                |sub| sub.backlog_messages.saturating_sub(sub.delayed_messages),
            ),
            (
                "pulsar_subscription_last_acked_timestamp",
                "The last ack, Unix milliseconds.",
                |sub| sub.last.acked_unix_ms,
            ),
            (
                "pulsar_subscription_last_consumed_timestamp",
                "The last hand-over, Unix milliseconds.",
                |sub| sub.last.sent_unix_ms,
            ),
            (
                "pulsar_subscription_last_consumed_flow_timestamp",
                "The last grant, Unix milliseconds.",
                |sub| sub.last.flow_unix_ms,
            ),
            (
                "pulsar_subscription_last_mark_delete_advanced_timestamp",
                "When mark-delete last moved, Unix milliseconds.",
                |sub| sub.mark_delete_unix_ms,
            ),
            (
                "pulsar_subscription_in_replay",
                "Entries owed again.",
                |sub| sub.replay_entries,
            ),
            (
                "pulsar_subscription_unacked_messages",
                "Messages handed over and not acked.",
                |sub| sub.unacked_messages,
            ),
            (
                "pulsar_subscription_blocked_on_unacked_messages",
                "1: at its cap.",
                |sub| u64::from(sub.blocked),
            ),
            (
                "pulsar_subscription_consumers_count",
                "Consumers attached.",
                |sub| sub.consumers.len() as u64,
            ),
        ];
        for (name, help, get) in LEVELS {
            page.family(name, Kind::Gauge, help);
            self.each(|labels, _, sub| page.number(labels, get(sub)));
        }
        for (_, family, count) in SUBSCRIPTION_RATES {
            let Some((name, what)) = family else { continue };
            page.family(name, Kind::Gauge, &format!("{what}, a second, lately."));
            self.each(|labels, topic, sub| {
                page.decimal(labels, collector.rate_of(&topic.name, sub, count));
            });
        }
    }

    fn waits(&self, page: &mut Page) {
        let help = "Time between passes, by the reason at which they stopped.";
        page.family(
            "pelton_subscription_wait_seconds_total",
            Kind::Counter,
            help,
        );
        self.each(|labels, _, sub| {
            for (kind, ns) in sub.waited.iter() {
                page.seconds(&[labels, &[("kind", kind)]].concat(), ns.into());
            }
        });
        let mut rows = Vec::new();
        self.each(|labels, _, sub| rows.push((labels.to_vec(), sub.throttled)));
        let rows: Vec<_> = rows
            .iter()
            .map(|(labels, throttled)| (&labels[..], *throttled))
            .collect();
        throttled_page(page, &rows);
    }

    fn consumers(&self, page: &mut Page, collector: &Collector) {
        for (_, family, count) in CONSUMER_RATES {
            let Some((name, what)) = family else { continue };
            page.family(name, Kind::Gauge, &format!("{what}, a second, lately."));
            self.each_consumer(|labels, of, consumer| {
                page.decimal(labels, collector.rate_of_consumer(of, consumer, count));
            });
        }
        page.family(
            "pulsar_consumer_blocked_on_unacked_messages",
            Kind::Gauge,
            "1: at its cap.",
        );
        self.each_consumer(|labels, _, consumer| page.number(labels, consumer.blocked.into()));
        page.family(
            "pulsar_consumer_unacked_messages",
            Kind::Gauge,
            "Messages it holds.",
        );
        self.each_consumer(|labels, _, consumer| page.number(labels, consumer.unacked_messages));
        page.family(
            "pulsar_consumer_available_permits",
            Kind::Gauge,
            "Permits in messages; below zero is debt.",
        );
        self.each_consumer(|labels, _, consumer| {
            page.decimal(labels, consumer.available_permits as f64);
        });
        page.family(
            "pelton_consumer_avg_messages_per_entry",
            Kind::Gauge,
            "Moving average.",
        );
        self.each_consumer(|labels, _, consumer| {
            page.number(
                labels,
                (consumer.avg_messages_per_entry + 0.5).floor() as u64,
            );
        });
    }

    fn each<'s>(
        &'s self,
        mut with: impl FnMut(&[(&'s str, &'s str)], &'s TopicStats, &'s SubscriptionStats),
    ) {
        for (namespace, topic) in &self.0 {
            let [cluster, namespace, name] = labels(namespace, topic);
            for sub in &topic.subscriptions {
                with(
                    &[cluster, namespace, name, ("subscription", &sub.name)],
                    topic,
                    sub,
                );
            }
        }
    }

    fn each_consumer(&self, mut with: impl FnMut(&[(&str, &str)], (&str, &str), &ConsumerStats)) {
        self.each(|labels, topic, sub| {
            for consumer in &sub.consumers {
                let number = consumer.id.slot.to_string();
                let own = [
                    ("consumer_name", &*consumer.name),
                    ("consumer_id", &*number),
                ];
                with(&[labels, &own].concat(), (&topic.name, &sub.name), consumer);
            }
        });
    }
}

fn labels<'a>(namespace: &'a str, topic: &'a TopicStats) -> [(&'a str, &'a str); 3] {
    [CLUSTER, ("namespace", namespace), ("topic", &topic.name)]
}
