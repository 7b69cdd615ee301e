//! Prometheus metrics of shards, connections, topics, subscriptions and consumers.
//!
//! Topic metrics have Pulsar's names, so that its dashboards work.

use std::sync::atomic::Ordering;

use pelton_metrics::{Kind, Page, shard_page, throttled_page};
use pelton_shard::broker::{ConsumerStats, SubscriptionStats, Tokens, TopicStats};
use pelton_shard::{LaneLevels, ShardStats};

use super::stats::{CONSUMER_RATES, SUBSCRIPTION_RATES, rate_out, sum};
use crate::admin::collector::Collector;
use crate::admin::context::Context;
use crate::admin::response::{self, Result};
use crate::topic::TopicPath;

const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
const CLUSTER: (&str, &str) = ("cluster", super::cluster::CLUSTER);

pub(in crate::admin) async fn page(cx: &Context) -> Result {
    // A shard that is stuck or dead gives no statistics, and the page must still show that.
    let all = match cx.shared().handles.iter().all(|shard| shard.is_alive()) {
        true => cx.stats().await.ok(),
        false => None,
    };
    let mut page = Page::new();
    super::health::metrics(&mut page, cx);
    connections(&mut page, cx);
    let Some(all) = all else {
        return Ok(response::text(CONTENT_TYPE, page.finish()));
    };
    super::memory::metrics(&mut page, cx).await?;
    let collector = cx.collector();
    let shards: Vec<_> = collector.totals().collect();
    lanes(&mut page, &all);
    let topics = Topics::new(&all);
    topics.count(&mut page);
    shard_gauges(&mut page, &all);
    tokens(&mut page, &all);
    let is_enabled = |level| {
        cx.request()
            .query(level)
            .map(|it| it.as_deref() != Some("false"))
    };
    if is_enabled("exposeTopicLevelMetricsInPrometheus")? {
        topics.per_topic(&mut page, &collector);
        topics.subscriptions(&mut page, &collector);
        topics.waits(&mut page);
        if is_enabled("exposeConsumerLevelMetricsInPrometheus")? {
            topics.consumers(&mut page, &collector);
        }
    }
    Ok(response::text(
        CONTENT_TYPE,
        shard_page(&shards) + &page.finish(),
    ))
}

fn connections(page: &mut Page, cx: &Context) {
    page.family(
        "pulsar_version_info",
        Kind::Gauge,
        "Always 1; the version is a label.",
    );
    page.number(&[CLUSTER, ("version", env!("CARGO_PKG_VERSION"))], 1);
    let [(_, open), events @ ..] = cx.shared().counters.all();
    page.family("pelton_connections", Kind::Gauge, "Open connections.");
    page.number(&[], open);
    page.family(
        "pelton_connection_events_total",
        Kind::Counter,
        "Connection events, by kind.",
    );
    for (kind, value) in events {
        page.number(&[("kind", kind)], value);
    }
    page.family(
        "pelton_flow_ignored_total",
        Kind::Counter,
        "FLOW commands that granted nothing, by reason.",
    );
    let counters = &cx.shared().counters;
    for (reason, counter) in [
        ("out_of_range", &counters.flow_out_of_range),
        ("no_consumer", &counters.flow_without_consumer),
    ] {
        page.number(&[("reason", reason)], counter.load(Ordering::Relaxed));
    }
    let help = "Bytes queued for writing to sockets.";
    page.family("pulsar_broker_pending_bytes_to_dispatch", Kind::Gauge, help);
    page.number(&[CLUSTER], counters.queued_bytes.load(Ordering::Relaxed));
}

/// Writes the gauges of each shard's lanes.
fn lanes(page: &mut Page, all: &[ShardStats]) {
    type Get = fn(&LaneLevels) -> u64;
    const BY_LANE: [(&str, &str, [Get; 2]); 2] = [
        (
            "pelton_lane_depth",
            "Items queued in a lane, including entries in producer rings.",
            [|l| l.control as u64, |l| l.data as u64 + l.entries],
        ),
        (
            "pelton_lane_capacity",
            "Capacity of a lane, excluding producer rings.",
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
    const FAMILIES: [(&str, &str, Get); 2] = [
        (
            "pelton_lane_credit",
            "Control items that may run before the next data item.",
            |l| l.credit.into(),
        ),
        (
            "pelton_lane_fenced_waiting",
            "Requests waiting for earlier data from the same source.",
            |l| l.fenced as u64,
        ),
    ];
    for (name, help, get) in FAMILIES {
        page.family(name, Kind::Gauge, help);
        for (shard, levels) in &shards {
            page.number(&[("shard", shard)], get(levels));
        }
    }
    const AGES: [(&str, &str, Get); 2] = [
        (
            "pelton_lane_oldest_age_seconds",
            "Age of the oldest entry in a producer ring.",
            |l| l.oldest_entry_ns,
        ),
        (
            "pelton_lane_claimed_unpublished_seconds",
            "Time a lane has been blocked by a preempted sender.",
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

/// Writes the gauges for read buffers and damaged entries.
fn shard_gauges(page: &mut Page, all: &[ShardStats]) {
    let brokers = || all.iter().map(|shard| &shard.broker);
    let help = "Bytes of the read buffers in use.";
    page.family("pulsar_ml_reads_inflight_bytes", Kind::Gauge, help);
    page.number(&[CLUSTER], brokers().map(|broker| broker.read_bytes).sum());
    let help = "Bytes of read buffers that are free.";
    page.family(
        "pulsar_ml_reads_available_inflight_bytes",
        Kind::Gauge,
        help,
    );
    let free = brokers().map(|broker| broker.read_bytes_max.saturating_sub(broker.read_bytes));
    page.number(&[CLUSTER], free.sum());
    let help = "Unacked entries that subscriptions skipped as damaged.";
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
    const FAMILIES: [(&str, &str, Get); 2] = [
        (
            "pelton_limiter_debt_tokens",
            "Tokens spent ahead of the rate, because entries are not split.",
            |tokens| tokens.debt,
        ),
        (
            "pelton_limiter_leased_tokens",
            "Tokens that shards have leased from shared limits.",
            |tokens| tokens.leased,
        ),
    ];
    for (name, help, get) in FAMILIES {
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
    fn new(all: &'a [ShardStats]) -> Topics<'a> {
        let topics = all.iter().flat_map(|shard| &shard.broker.topics);
        let named = topics.filter_map(|topic| {
            let path = TopicPath::parse(&topic.name).ok()?;
            Some((path.namespace().to_owned(), topic))
        });
        Topics(named.collect())
    }

    /// Writes server-wide counts, which exist even without topics.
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

    fn per_topic(&self, page: &mut Page, collector: &Collector) {
        type Get = fn(&TopicStats) -> u64;
        const FAMILIES: [(&str, Kind, &str, Get); 7] = [
            (
                "pulsar_in_bytes_total",
                Kind::Counter,
                "Bytes published.",
                |topic| topic.published_bytes,
            ),
            (
                "pulsar_out_bytes_total",
                Kind::Counter,
                "Bytes delivered.",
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
                "Messages delivered.",
                |topic| sum(topic, |sub| sub.delivered_messages),
            ),
            (
                "pulsar_msg_backlog",
                Kind::Gauge,
                "Backlog in messages, summed over subscriptions.",
                |topic| sum(topic, |sub| sub.backlog_messages),
            ),
            (
                "pulsar_storage_size",
                Kind::Gauge,
                "Bytes of retained entries.",
                |topic| topic.bytes,
            ),
            (
                "pulsar_storage_backlog_size",
                Kind::Gauge,
                "Bytes from the oldest unacked entry onward.",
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
        for (name, kind, help, get) in FAMILIES {
            page.family(name, kind, help);
            for (namespace, topic) in &self.0 {
                page.number(&labels(namespace, topic), get(topic));
            }
        }
        type Rate = fn(&Collector, &TopicStats) -> f64;
        const RATES: [(&str, &str, Rate); 5] = [
            (
                "pulsar_storage_read_rate",
                "Entries read from disk per second.",
                |collector, topic| collector.rate_of_topic(topic, |topic| topic.entries_read),
            ),
            (
                "pulsar_rate_in",
                "Messages published per second.",
                Collector::rate_in,
            ),
            (
                "pulsar_rate_out",
                "Messages delivered per second.",
                rate_out,
            ),
            (
                "pulsar_throughput_in",
                "Bytes published per second.",
                Collector::bytes_in,
            ),
            (
                "pulsar_throughput_out",
                "Bytes delivered per second.",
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
        const FAMILIES: [(&str, &str, Get); 11] = [
            (
                "pulsar_subscription_back_log",
                "Backlog in messages.",
                |sub| sub.backlog_messages,
            ),
            (
                "pulsar_subscription_delayed",
                "Delayed messages that are not yet due.",
                |sub| sub.delayed_messages,
            ),
            (
                "pulsar_subscription_back_log_no_delayed",
                "Backlog in messages, excluding delayed ones.",
                |sub| sub.backlog_messages.saturating_sub(sub.delayed_messages),
            ),
            (
                "pulsar_subscription_last_acked_timestamp",
                "Time of the last ack, Unix milliseconds.",
                |sub| sub.last.acked_unix_ms,
            ),
            (
                "pulsar_subscription_last_consumed_timestamp",
                "Time of the last delivery, Unix milliseconds.",
                |sub| sub.last.sent_unix_ms,
            ),
            (
                "pulsar_subscription_last_consumed_flow_timestamp",
                "Time of the last permit grant, Unix milliseconds.",
                |sub| sub.last.flow_unix_ms,
            ),
            (
                "pulsar_subscription_last_mark_delete_advanced_timestamp",
                "Time the mark-delete position last advanced, Unix milliseconds.",
                |sub| sub.mark_delete_unix_ms,
            ),
            (
                "pulsar_subscription_in_replay",
                "Entries awaiting redelivery.",
                |sub| sub.replay_entries,
            ),
            (
                "pulsar_subscription_unacked_messages",
                "Messages delivered and not acked.",
                |sub| sub.unacked_messages,
            ),
            (
                "pulsar_subscription_blocked_on_unacked_messages",
                "1 if the unacked limit is reached.",
                |sub| u64::from(sub.blocked),
            ),
            (
                "pulsar_subscription_consumers_count",
                "Consumers attached.",
                |sub| sub.consumers.len() as u64,
            ),
        ];
        for (name, help, get) in FAMILIES {
            page.family(name, Kind::Gauge, help);
            self.each_subscription(|labels, _, sub| page.number(labels, get(sub)));
        }
        for (_, family, count) in SUBSCRIPTION_RATES {
            let Some((name, what)) = family else { continue };
            page.family(name, Kind::Gauge, &format!("{what} per second."));
            self.each_subscription(|labels, topic, sub| {
                page.decimal(labels, collector.rate_of(&topic.name, sub, count));
            });
        }
    }

    fn waits(&self, page: &mut Page) {
        let help = "Time spent waiting between dispatch passes, by reason.";
        page.family(
            "pelton_subscription_wait_seconds_total",
            Kind::Counter,
            help,
        );
        self.each_subscription(|labels, _, sub| {
            for (kind, ns) in sub.waited.iter() {
                page.seconds(&[labels, &[("kind", kind)]].concat(), ns.into());
            }
        });
        let mut rows = Vec::new();
        self.each_subscription(|labels, _, sub| rows.push((labels.to_vec(), sub.throttled)));
        let rows: Vec<_> = rows
            .iter()
            .map(|(labels, throttled)| (&labels[..], *throttled))
            .collect();
        throttled_page(page, &rows);
    }

    fn consumers(&self, page: &mut Page, collector: &Collector) {
        for (_, family, count) in CONSUMER_RATES {
            let Some((name, what)) = family else { continue };
            page.family(name, Kind::Gauge, &format!("{what} per second."));
            self.each_consumer(|labels, of, consumer| {
                page.decimal(labels, collector.rate_of_consumer(of, consumer, count));
            });
        }
        page.family(
            "pulsar_consumer_blocked_on_unacked_messages",
            Kind::Gauge,
            "1 if the unacked limit is reached.",
        );
        self.each_consumer(|labels, _, consumer| page.number(labels, consumer.blocked.into()));
        page.family(
            "pulsar_consumer_unacked_messages",
            Kind::Gauge,
            "Messages delivered and not acked.",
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
            "Moving average of messages per entry.",
        );
        self.each_consumer(|labels, _, consumer| {
            page.number(
                labels,
                (consumer.avg_messages_per_entry + 0.5).floor() as u64,
            );
        });
    }

    fn each_subscription<'s>(
        &'s self,
        mut visit: impl FnMut(&[(&'s str, &'s str)], &'s TopicStats, &'s SubscriptionStats),
    ) {
        for (namespace, topic) in &self.0 {
            let [cluster, namespace, name] = labels(namespace, topic);
            for sub in &topic.subscriptions {
                visit(
                    &[cluster, namespace, name, ("subscription", &sub.name)],
                    topic,
                    sub,
                );
            }
        }
    }

    fn each_consumer(&self, mut visit: impl FnMut(&[(&str, &str)], (&str, &str), &ConsumerStats)) {
        self.each_subscription(|labels, topic, sub| {
            for consumer in &sub.consumers {
                let number = consumer.id.slot.to_string();
                let own = [
                    ("consumer_name", &*consumer.name),
                    ("consumer_id", &*number),
                ];
                visit(&[labels, &own].concat(), (&topic.name, &sub.name), consumer);
            }
        });
    }
}

fn labels<'a>(namespace: &'a str, topic: &'a TopicStats) -> [(&'a str, &'a str); 3] {
    [CLUSTER, ("namespace", namespace), ("topic", &topic.name)]
}
