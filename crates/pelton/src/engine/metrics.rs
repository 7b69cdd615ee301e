//! An engine's metrics, and their Prometheus text.

use pelton_ordered::OrderedMap;
use pelton_shard::exposition::{
    self, CONSUMER_FAMILIES, FAST_PATH_FAMILIES, JOB_FAMILIES, LATENCY_FAMILIES,
    SUBSCRIPTION_COUNTERS, SUBSCRIPTION_FAMILIES, TOPIC_FAMILIES,
};
use pelton_shard::metrics::{Kind, Page, THROTTLED_FAMILIES, shard_page};

use super::Engine;
use super::stats::{ask_shards, join_all};
use crate::error::{Action, Error};
use crate::pending::Pending;
use crate::port::{ShardHandle, ShardStats};
use crate::{
    FastPath, MemoryStats, ShardHealth, ShardMetrics, StorageStats, SubscriptionStats, TopicStats,
};

/// The HTTP content type of [`EngineMetrics::to_prometheus`].
pub const PROMETHEUS_CONTENT_TYPE: &str = exposition::CONTENT_TYPE;

/// An engine's metrics since it was opened, returned by [`Engine::metrics`].
#[derive(Debug)]
pub struct EngineMetrics {
    /// By index, without their topics.
    shards: Vec<ShardStats>,
    topics: OrderedMap<String, TopicStats>,
    health: Vec<ShardHealth>,
    storage: Vec<StorageStats>,
    memory: Vec<MemoryStats>,
}

impl Engine {
    /// Returns the metrics since the engine was opened. Blocks until every shard has replied.
    ///
    /// Counters and histograms only grow, so there can be any number of readers. For the figures of an
    /// interval, use [`ShardMetrics::since`].
    ///
    /// # Errors
    /// Fails if the engine is closed or this thread runs a shard.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// let metrics = engine.metrics()?;
    /// let latency = metrics.merged().stages.end_to_end().clone();
    /// println!("p99: {} ns", latency.as_hdr().value_at_quantile(0.99));
    /// print!("{}", metrics.to_prometheus());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn metrics(&self) -> Result<EngineMetrics, Error> {
        self.wait_policy()
            .call(Action::ReadStats, || self.begin_metrics())
    }

    /// The non-blocking form of [`Engine::metrics`].
    pub fn begin_metrics(&self) -> Pending<Result<EngineMetrics, Error>> {
        let shards = self.runtime.handles().iter().map(ShardHandle::scrape);
        let (shards, health) = (join_all(shards.collect()), self.health());
        let (storage, memory) = (self.begin_storage_stats(), self.begin_memory());
        ask_shards(self.wait_policy(), async move {
            let mut shards = shards.await?;
            // Two shards may report a topic that moves, and Prometheus rejects duplicate series.
            let topics = shards.iter_mut().flat_map(|it| it.broker.topics.drain(..));
            let topics = topics.map(|topic| (topic.name.clone(), topic)).collect();
            Ok(EngineMetrics {
                shards,
                topics,
                health,
                storage: storage.await?,
                memory: memory.await?,
            })
        })
    }
}

impl Engine {
    /// Reports for each topic and subscription whether its messages bypass the shard, and if not, why.
    /// Blocks until every shard has replied.
    ///
    /// Only the producers of this library use the fast path, so topics that have had none are left
    /// out. In async code, use [`Engine::begin_metrics`] and [`EngineMetrics::fast_paths`].
    ///
    /// Each cause is the one at the moment of the call. So after a limit has held messages back, it
    /// is `order` while the resulting backlog lasts, or `entry` after a send that had to wait.
    ///
    /// A path that is interrupted often waits for up to 256 messages before it resumes, and after
    /// recurring deadlines for a second without one. It is not interrupted by a pause, by
    /// [`Engine::metrics`], by compaction, or by producers, readers and consumers of other
    /// subscriptions that come and go.
    ///
    /// # Errors
    /// Fails if the engine is closed or this thread runs a shard.
    ///
    /// # Examples
    /// ```
    /// # let engine = pelton::Engine::in_memory().open()?;
    /// let topic = engine.topic("ticks").open()?;
    /// let _consumer = topic.subscribe("screen").open()?;
    /// let mut producer = topic.producer().open()?;
    /// producer.send("tick")?.wait()?;
    /// for path in engine.explain_fast_path()? {
    ///     assert_eq!(path.send_fallback, None);
    ///     println!("{path}");
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn explain_fast_path(&self) -> Result<Vec<FastPath>, Error> {
        Ok(self.metrics()?.fast_paths().cloned().collect())
    }
}

impl EngineMetrics {
    /// Returns the metrics of each shard, by index.
    pub fn shards(&self) -> impl Iterator<Item = &ShardMetrics> {
        self.shards.iter().map(|shard| &*shard.metrics)
    }

    /// Returns the combined metrics of all shards.
    #[must_use]
    pub fn merged(&self) -> ShardMetrics {
        let mut all = ShardMetrics::new();
        self.shards().for_each(|shard| all.merge(shard));
        all
    }

    /// Returns the statistics of each topic, by name. One that was moving may be missing.
    pub fn topics(&self) -> impl Iterator<Item = &TopicStats> {
        self.topics.values()
    }

    /// Returns the statistics of a topic, under any spelling of its name. Each partition is a topic of
    /// its own here.
    #[must_use]
    pub fn topic(&self, name: &str) -> Option<&TopicStats> {
        let short = pelton_shard::names::short;
        (self.topics.get(name)).or_else(|| self.topics().find(|it| short(&it.name) == short(name)))
    }

    /// Returns the statistics of a subscription. Messages that wait for a consumer on the fast path
    /// count only as backlog here, while [`Topic::subscriptions`](crate::Topic::subscriptions) first
    /// dispatches them.
    #[must_use]
    pub fn subscription(&self, topic: &str, name: &str) -> Option<&SubscriptionStats> {
        let mut all = self.topic(topic)?.subscriptions.iter();
        all.find(|it| it.name == name)
    }

    /// Returns what the shards have noted, such as the results of recovery and later problems.
    pub fn notes(&self) -> impl Iterator<Item = &str> {
        self.shards
            .iter()
            .flat_map(|it| &it.notes)
            .map(String::as_str)
    }

    /// Returns what [`Engine::explain_fast_path`] does, by name.
    pub fn fast_paths(&self) -> impl Iterator<Item = &FastPath> {
        self.topics().filter_map(|it| it.fast_path.as_deref())
    }

    /// Renders the metrics in the Prometheus text format. Serve it as [`PROMETHEUS_CONTENT_TYPE`].
    ///
    /// The series have the names of the server's `/metrics`. They cover shards, topics,
    /// subscriptions and consumers, and leave rates for Prometheus to compute.
    ///
    /// The page is built in memory. A topic that is moving between shards may be missing from it.
    #[must_use]
    pub fn to_prometheus(&self) -> String {
        let mut page = Page::new();
        exposition::health(&mut page, (0..).zip(&self.health));
        exposition::lanes(&mut page, &self.shards);
        exposition::tokens(&mut page, &self.shards);
        exposition::storage(&mut page, (0..).zip(&self.storage));
        exposition::memory(&mut page, (0..).zip(&self.memory));
        for (name, kind, help, get) in TOPIC_FAMILIES {
            page.family(name, kind, help);
            for topic in self.topics() {
                page.number(&[("topic", &topic.name)], get(topic));
            }
        }
        let (name, help) = exposition::OLDEST_ID_FAMILY;
        page.family(name, Kind::Gauge, help);
        for topic in self.topics() {
            exposition::oldest_id(&mut page, &[("topic", &topic.name)], topic);
        }
        for (name, help, get) in SUBSCRIPTION_FAMILIES {
            page.family(name, Kind::Gauge, help);
            self.subscriptions()
                .filter_map(|(labels, sub)| Some((labels, get(sub)?)))
                .for_each(|(labels, value)| page.number(&labels, value));
        }
        for (name, help, series) in SUBSCRIPTION_COUNTERS {
            page.family(name, Kind::Counter, help);
            self.subscriptions()
                .for_each(|(labels, sub)| series(&mut page, &labels, sub));
        }
        for (name, help, get) in CONSUMER_FAMILIES {
            page.family(name, Kind::Gauge, help);
            self.subscriptions()
                .for_each(|(labels, sub)| exposition::consumers(&mut page, &labels, sub, get));
        }
        for &(name, help, series) in THROTTLED_FAMILIES {
            page.family(name, Kind::Counter, help);
            self.subscriptions()
                .for_each(|(labels, sub)| series(&mut page, &labels, &sub.throttled));
        }
        for (name, kind, help, get) in JOB_FAMILIES {
            page.family(name, kind, help);
            for topic in self.topics() {
                exposition::jobs(
                    &mut page,
                    &[("topic", &topic.name)],
                    &topic.subscriptions,
                    get,
                );
            }
        }
        for (name, help, get) in LATENCY_FAMILIES {
            page.family(name, Kind::Histogram, help);
            for topic in self.topics() {
                let labels = [("topic", &*topic.name)];
                exposition::latencies(&mut page, &labels, &topic.subscriptions, get);
            }
        }
        for (name, help, series) in FAST_PATH_FAMILIES {
            page.family(name, Kind::Gauge, help);
            self.fast_paths()
                .for_each(|path| series(&mut page, &[("topic", &path.topic)], path));
        }
        shard_page(&Vec::from_iter((0..).zip(self.shards()))) + &page.finish()
    }

    /// Returns every subscription with its labels.
    fn subscriptions(&self) -> impl Iterator<Item = ([(&str, &str); 2], &SubscriptionStats)> {
        self.topics().flat_map(|topic| {
            let subs = topic.subscriptions.iter();
            subs.map(|sub| ([("topic", &*topic.name), ("subscription", &*sub.name)], sub))
        })
    }
}
