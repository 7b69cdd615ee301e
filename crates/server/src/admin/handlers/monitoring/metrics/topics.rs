//! The series of topics, subscriptions and consumers.
//!
//! The format keeps the series of a family together, so every family makes a pass over the topics.
//! Only their statistics are held; the much larger text is sent as it is written.

use std::collections::BTreeMap;
use std::io;

use pelton_control::report::Measured;
use pelton_control::report::stats::{CONSUMER_RATES, SUBSCRIPTION_RATES};
use pelton_metrics::{Kind, Page, THROTTLED_FAMILIES};
use pelton_shard::broker::{ConsumerStats, SubscriptionStats, TopicStats};
use pelton_shard::exposition::{
    CONSUMER_FAMILIES, FAST_PATH_FAMILIES, FastPathSeries, JOB_FAMILIES, LATENCY_FAMILIES,
    OLDEST_ID_FAMILY, SUBSCRIPTION_COUNTERS, SUBSCRIPTION_FAMILIES, TOPIC_FAMILIES, consumers,
    jobs, latencies, oldest_id, unless_zero,
};

use super::{Label, storage};
use crate::admin::detail::MetricsDetail;
use crate::admin::handlers::monitoring::stats::sum;
use crate::admin::stream::BodyWriter;
use crate::topic::TopicPath;

/// The text that is collected before it is sent.
const PART_BYTES: usize = 64 << 10;

/// The one rate that a subscription also has while it is 0, which is how alerts find a stuck one.
const ACK_RATE: &str = "pulsar_subscription_msg_ack_rate";

type Get<T, V = u64> = fn(&T) -> V;
type Labels<'a> = &'a [(&'a str, &'a str)];
/// A family's name, type and help text.
type Family<'a> = (&'static str, Kind, &'a str);

const TOPIC_COUNT: Family<'static> = ("pulsar_topics_count", Kind::Gauge, "Topics.");

#[rustfmt::skip]
const COUNTS: [(&str, &str, Get<TopicStats>); 3] = [
    ("pulsar_subscriptions_count", "Subscriptions.", |it| it.subscriptions.len() as u64),
    ("pulsar_producers_count", "Producers attached.", |it| it.producers as u64),
    ("pulsar_consumers_count", "Consumers attached.", |it| sum(it, |sub| sub.consumers.len() as u64)),
];

const TOPIC_RATES: [(&str, &str, Get<Measured, f64>); 5] = [
    (
        "pulsar_storage_read_rate",
        "Entries read from disk per second.",
        |topic| topic.rate(|topic| topic.entries_read),
    ),
    (
        "pulsar_rate_in",
        "Messages published per second.",
        Measured::rate_in,
    ),
    (
        "pulsar_rate_out",
        "Messages delivered per second.",
        Measured::rate_out,
    ),
    (
        "pulsar_throughput_in",
        "Bytes published per second.",
        Measured::bytes_in,
    ),
    (
        "pulsar_throughput_out",
        "Bytes delivered per second.",
        Measured::bytes_out,
    ),
];

/// Topics that clients can reach, with their namespace.
pub(super) struct Topics(Vec<(String, Measured)>);

impl Topics {
    pub(super) fn new(all: Vec<Measured>) -> Topics {
        let named = all.into_iter().filter_map(|topic| {
            let path = TopicPath::parse(&topic.stats().name).ok()?;
            Some((path.namespace().to_owned(), topic))
        });
        Topics(named.collect())
    }

    /// Sends the series down to the level `detail`.
    pub(super) async fn write(
        &self,
        cluster: Label<'_>,
        detail: MetricsDetail,
        splits_counts: bool,
        body: &mut BodyWriter,
    ) -> io::Result<()> {
        let mut writer = Writer {
            cluster,
            topics: &self.0,
            page: Page::new(),
            body,
        };
        match splits_counts && detail >= MetricsDetail::Topic {
            true => writer.split_counts().await?,
            false => writer.counts(),
        }
        if detail >= MetricsDetail::Topic {
            writer.topics().await?;
            writer.storage().await?;
        }
        if detail >= MetricsDetail::Subscription {
            writer.subscriptions().await?;
        }
        if detail >= MetricsDetail::Consumer {
            writer.consumers().await?;
        }
        writer.body.write(writer.page.finish()).await
    }
}

struct Writer<'a> {
    cluster: Label<'a>,
    topics: &'a [(String, Measured)],
    page: Page,
    body: &'a mut BodyWriter,
}

impl Writer<'_> {
    fn counts(&mut self) {
        self.total(TOPIC_COUNT, self.topics.len() as u64);
        for (name, help, count) in COUNTS {
            let total = self.topics.iter().map(|(_, it)| count(it.stats())).sum();
            self.total((name, Kind::Gauge, help), total);
        }
    }

    /// Writes the counts with Pulsar's labels. They replace the totals, or sums would double.
    async fn split_counts(&mut self) -> io::Result<()> {
        let mut namespaces = BTreeMap::<&str, u64>::new();
        for (namespace, _) in self.topics {
            *namespaces.entry(namespace).or_default() += 1;
        }
        self.total(TOPIC_COUNT, 0);
        for (name, topics) in namespaces {
            self.page
                .number(&[self.cluster, ("namespace", name)], topics);
        }
        for (name, help, count) in COUNTS {
            self.per_topic((name, Kind::Gauge, help), |page, labels, topic| {
                page.number(labels, count(topic.stats()));
            })
            .await?;
            self.add_zero();
        }
        Ok(())
    }

    fn total(&mut self, (name, kind, help): Family<'_>, value: u64) {
        self.page.family(name, kind, help);
        self.page.number(&[self.cluster], value);
    }

    /// Gives a sum over the current family a result even if no topic has a series.
    fn add_zero(&mut self) {
        self.page.number(&[self.cluster], 0);
    }

    async fn storage(&mut self) -> io::Result<()> {
        for (name, figure) in storage::FAMILIES {
            self.per_topic((name, Kind::Gauge, figure.help()), |page, labels, topic| {
                let value = figure.of(topic);
                if value > 0.0 {
                    page.decimal(labels, value);
                }
            })
            .await?;
            self.add_zero();
        }
        let name = "pulsar_storage_backlog_quota_limit";
        let help = "The size limit of the backlog quota in bytes, where there is one.";
        self.per_topic((name, Kind::Gauge, help), |page, labels, topic| {
            if let Some(bytes) = topic.stats().backlog_bytes_max {
                page.number(labels, bytes);
            }
        })
        .await
    }

    async fn topics(&mut self) -> io::Result<()> {
        for (name, kind, help, get) in TOPIC_FAMILIES {
            self.per_topic((name, kind, help), |page, labels, topic| {
                page.number(labels, get(topic.stats()));
            })
            .await?;
        }
        for (name, help, rate) in TOPIC_RATES {
            self.per_topic((name, Kind::Gauge, help), |page, labels, topic| {
                page.decimal(labels, rate(topic));
            })
            .await?;
        }
        if (self.topics.iter()).any(|(_, it)| it.stats().oldest_id_age_ms.is_some()) {
            let (name, help) = OLDEST_ID_FAMILY;
            self.per_topic((name, Kind::Gauge, help), |page, labels, topic| {
                oldest_id(page, labels, topic.stats());
            })
            .await?;
        }
        self.fast_paths(FAST_PATH_FAMILIES[0]).await
    }

    /// Writes nothing on a server without producers of the library.
    async fn fast_paths(
        &mut self,
        (name, help, series): (&'static str, &str, FastPathSeries),
    ) -> io::Result<()> {
        if self
            .topics
            .iter()
            .all(|(_, it)| it.stats().fast_path.is_none())
        {
            return Ok(());
        }
        self.per_topic((name, Kind::Gauge, help), |page, labels, topic| {
            if let Some(path) = &topic.stats().fast_path {
                series(page, labels, path);
            }
        })
        .await
    }

    async fn subscriptions(&mut self) -> io::Result<()> {
        for (name, help, get) in SUBSCRIPTION_FAMILIES {
            self.per_subscription((name, Kind::Gauge, help), |page, labels, _, sub| {
                if let Some(value) = get(sub) {
                    page.number(labels, value);
                }
            })
            .await?;
        }
        for (_, family, count) in SUBSCRIPTION_RATES {
            let Some((name, what)) = family else { continue };
            let help = format!("{what} per second.");
            self.per_subscription((name, Kind::Gauge, &help), |page, labels, topic, sub| {
                let rate = topic.rate_of(sub, count);
                if rate > 0.0 || name == ACK_RATE {
                    page.decimal(labels, rate);
                }
            })
            .await?;
        }
        for (name, help, series) in SUBSCRIPTION_COUNTERS {
            self.per_subscription((name, Kind::Counter, help), |page, labels, _, sub| {
                series(page, labels, sub);
            })
            .await?;
        }
        for &(name, help, series) in THROTTLED_FAMILIES {
            self.per_subscription((name, Kind::Counter, help), |page, labels, _, sub| {
                series(page, labels, &sub.throttled);
            })
            .await?;
        }
        for (name, kind, help, get) in JOB_FAMILIES {
            self.per_topic((name, kind, help), |page, labels, topic| {
                jobs(page, labels, &topic.stats().subscriptions, get);
            })
            .await?;
        }
        for (name, help, get) in LATENCY_FAMILIES {
            self.per_topic((name, Kind::Histogram, help), |page, labels, topic| {
                latencies(page, labels, &topic.stats().subscriptions, get);
            })
            .await?;
        }
        self.fast_paths(FAST_PATH_FAMILIES[1]).await
    }

    async fn consumers(&mut self) -> io::Result<()> {
        for (_, family, count) in CONSUMER_RATES {
            let Some((name, what)) = family else { continue };
            let rate = |topic: &Measured, sub: &SubscriptionStats, consumer: &ConsumerStats| {
                unless_zero(topic.rate_of_consumer(sub, consumer, count))
            };
            self.per_consumer(name, &format!("{what} per second."), rate)
                .await?;
        }
        for (name, help, get) in CONSUMER_FAMILIES {
            self.per_consumer(name, help, |_, _, consumer| get(consumer))
                .await?;
        }
        Ok(())
    }

    async fn per_topic(
        &mut self,
        (name, kind, help): Family<'_>,
        series: impl Fn(&mut Page, Labels<'_>, &Measured),
    ) -> io::Result<()> {
        self.page.family(name, kind, help);
        for (namespace, topic) in self.topics {
            let name = &topic.stats().name;
            let labels = [self.cluster, ("namespace", namespace), ("topic", name)];
            series(&mut self.page, &labels, topic);
            self.send_part().await?;
        }
        Ok(())
    }

    async fn per_subscription(
        &mut self,
        (name, kind, help): Family<'_>,
        series: impl Fn(&mut Page, Labels<'_>, &Measured, &SubscriptionStats),
    ) -> io::Result<()> {
        self.page.family(name, kind, help);
        for (namespace, topic) in self.topics {
            for sub in &topic.stats().subscriptions {
                let labels = [
                    self.cluster,
                    ("namespace", namespace),
                    ("topic", &topic.stats().name),
                    ("subscription", &sub.name),
                ];
                series(&mut self.page, &labels, topic, sub);
                self.send_part().await?;
            }
        }
        Ok(())
    }

    async fn per_consumer(
        &mut self,
        name: &'static str,
        help: &str,
        gauge: impl Fn(&Measured, &SubscriptionStats, &ConsumerStats) -> Option<f64>,
    ) -> io::Result<()> {
        self.per_subscription((name, Kind::Gauge, help), |page, labels, topic, sub| {
            consumers(page, labels, sub, |it| gauge(topic, sub, it));
        })
        .await
    }

    async fn send_part(&mut self) -> io::Result<()> {
        match self.page.take_part(PART_BYTES) {
            Some(part) => self.body.write(part).await,
            None => Ok(()),
        }
    }
}
