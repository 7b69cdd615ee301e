//! The description of a workload.

use std::time::Duration;

use pelton::{Durability, SubscriptionKind};
use pelton_sys::nanos;

use crate::units;
use crate::workload::faults::{Fault, FaultKind};
use crate::workload::schedule::{Pace, Schedule};
use crate::workload::sizes::Sizes;

/// How sends are spread over time at a fixed rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrivals {
    /// Evenly.
    Uniform,
    /// Independently, with exponential gaps.
    Poisson,
    /// All sends of a period at its start.
    Burst(Duration),
}

/// Topics that are alike, their clients, and how those behave.
#[derive(Clone, Debug, PartialEq)]
pub struct Workload {
    /// The name of its group or step. It is empty if the run has neither.
    pub name: String,
    /// Durability of the topics.
    pub durability: Durability,
    /// The sizes of the messages, at least the 24 bytes of the benchmark header.
    pub sizes: Sizes,
    /// Messages in an entry.
    pub batch: usize,
    /// Messages per second. Without a rate, the load is a closed loop.
    pub rate: Option<u64>,
    /// The entries that each subscription may have outstanding before the producers pause.
    pub in_flight: Option<u64>,
    /// Whether to use the library's bulk calls, if the rest of the workload allows that.
    pub bulk: bool,
    /// The payload that is on disk when the run starts, over all topics.
    pub backlog_bytes: u64,
    /// The payload by which the consumers stay behind the producers, over all topics.
    pub behind_bytes: u64,
    /// The retention size of each partition, which includes unacked messages.
    pub retention_bytes: u64,
    /// Readers that seek in the backlog, while the consumers wait for the end of the run.
    pub readers: usize,
    /// The share of entries that consumers leave unacked until the end of the run.
    pub holes: f64,
    /// The time after which another consumer of each subscription leaves or joins.
    pub churn: Option<Duration>,
    /// Topics.
    pub topics: usize,
    /// Partitions of each topic; 0 leaves it unpartitioned.
    pub partitions: usize,
    /// Producers of each topic. Each sends to all of its partitions.
    pub producers: usize,
    /// Subscriptions of each topic.
    pub subscriptions: usize,
    /// Consumers of each subscription. Each receives from all partitions.
    pub consumers: usize,
    /// Gives each subscription a pool of this many workers, in place of consumers.
    pub workers: Option<usize>,
    /// The jobs of one key that a pool runs at once.
    pub key_concurrency: Option<usize>,
    /// The jobs of one key that a pool starts in a second.
    pub key_rate: Option<i64>,
    /// The messages that a subscription gets from each partition in a second.
    pub dispatch_rate: Option<i64>,
    /// Whether each message has an id.
    pub ids: bool,
    /// Whether the engine has a mapped tail.
    pub mapped_tail: bool,
    /// The subscription type.
    pub kind: SubscriptionKind,
    /// Distinct keys; with 0, messages have none.
    pub keys: usize,
    /// The exponent of the keys' Zipf distribution; 0 is uniform.
    pub key_skew: f64,
    /// The spread of sends.
    pub arrivals: Arrivals,
    /// The time that a consumer or a worker takes for each message. That of a consumer is simulated.
    /// There is one value for all subscriptions of a topic, or one for each.
    pub work: Vec<Duration>,
    /// The share of entries that consumers nack.
    pub nack: f64,
    /// The permits of a consumer on each partition.
    pub window: u32,
    /// Connections to each broker of a server.
    pub connections: usize,
    /// The faults to inject.
    pub faults: Vec<Fault>,
    /// Seeds the keys, arrivals and nacks.
    pub seed: u64,
}

impl Default for Workload {
    fn default() -> Workload {
        Workload {
            name: String::new(),
            durability: Durability::Synced,
            sizes: Sizes::one(256),
            batch: 1,
            rate: None,
            in_flight: None,
            bulk: false,
            backlog_bytes: 0,
            behind_bytes: 0,
            retention_bytes: 0,
            readers: 0,
            holes: 0.0,
            churn: None,
            topics: 1,
            partitions: 0,
            producers: 1,
            subscriptions: 1,
            consumers: 1,
            workers: None,
            key_concurrency: None,
            key_rate: None,
            dispatch_rate: None,
            ids: false,
            mapped_tail: false,
            kind: SubscriptionKind::Exclusive,
            keys: 0,
            key_skew: 0.0,
            arrivals: Arrivals::Uniform,
            work: vec![Duration::ZERO],
            nack: 0.0,
            window: 1_000,
            connections: 1,
            faults: Vec::new(),
            seed: 1,
        }
    }
}

impl Workload {
    /// Returns the partitions of a topic, counting an unpartitioned one as 1.
    pub(crate) fn topic_partitions(&self) -> usize {
        self.partitions.max(1)
    }

    /// Returns the partitions of all topics.
    pub(crate) fn all_partitions(&self) -> usize {
        self.topics.saturating_mul(self.topic_partitions())
    }

    /// Returns the consumers of one topic or partition.
    pub(crate) fn topic_consumers(&self) -> usize {
        self.subscriptions.saturating_mul(self.consumers)
    }

    /// Returns how many entries of one subscription can be worked on at once.
    pub(crate) fn concurrency(&self) -> usize {
        self.workers.unwrap_or(self.consumers)
    }

    /// Returns the work time of a subscription. They are numbered by topic.
    pub(crate) fn work_of(&self, subscription: usize) -> Duration {
        self.work[subscription % self.work.len()]
    }

    pub(crate) fn has_fault(&self, kind: FaultKind) -> bool {
        self.faults.iter().any(|fault| fault.kind == kind)
    }

    /// Returns whether the topics never have a message, and so need no clients.
    pub(crate) fn is_idle(&self) -> bool {
        self.rate == Some(0) && self.backlog_bytes == 0
    }

    /// Returns whether the consumers have nothing to do once they have received the backlog.
    pub(crate) fn only_drains(&self) -> bool {
        self.rate == Some(0) && self.backlog_bytes > 0
    }

    /// Returns the number of entries that hold `bytes` of payload.
    pub(crate) fn entries_of(&self, bytes: u64) -> u64 {
        bytes.div_ceil((self.sizes.mean() * self.batch) as u64)
    }

    /// Returns the deliveries that `entries` cause, over all subscriptions.
    pub(crate) fn deliveries_of(&self, entries: u64) -> u64 {
        entries.saturating_mul((self.batch * self.subscriptions) as u64)
    }

    /// Returns the deliveries by which the consumers stay behind.
    pub(crate) fn behind(&self) -> u64 {
        self.deliveries_of(self.entries_of(self.behind_bytes))
    }

    /// Returns the retention in the unit of its policy.
    pub(crate) fn retention(&self) -> Option<pelton::policy::Retention> {
        (self.retention_bytes > 0).then(|| pelton::policy::Retention {
            retention_time_in_minutes: -1,
            retention_size_in_mb: self.retention_bytes.div_ceil(1 << 20).cast_signed(),
        })
    }

    /// Converts a measured time, rounding it up so that a last burst does not inflate the rate.
    pub(crate) fn whole_periods_ns(&self, seconds: f64) -> u64 {
        let ns = (seconds * 1e9) as u64;
        match self.arrivals {
            Arrivals::Burst(period) => ns.next_multiple_of(nanos(period)),
            _ => ns,
        }
    }

    /// Returns the send times from `start_ns` on.
    pub(crate) fn schedule(&self, start_ns: u64) -> Schedule {
        let messages_per_s = match self.rate {
            None => return Schedule::new(Pace::Saturated, start_ns),
            Some(0) => return Schedule::new(Pace::Saturated, start_ns).at_most(0),
            Some(rate) => rate,
        };
        let batch = self.batch as u64;
        let pace = match self.arrivals {
            Arrivals::Uniform => Pace::Rate {
                messages_per_s,
                batch,
            },
            Arrivals::Poisson => Pace::Poisson {
                mean_gap_ns: batch as f64 * 1e9 / messages_per_s as f64,
                seed: self.seed,
            },
            Arrivals::Burst(period) => Pace::Burst {
                messages_per_s,
                batch,
                period_ns: nanos(period),
            },
        };
        Schedule::new(pace, start_ns)
    }

    /// Describes everything but the messages and the rate.
    pub(crate) fn describe(&self) -> String {
        let many = |count: usize, what: &str| units::many(count as u64, what);
        let mut parts = vec![match self.partitions {
            0 => many(self.topics, "topic"),
            partitions => format!(
                "{} of {}",
                many(self.topics, "topic"),
                many(partitions, "partition")
            ),
        }];
        parts.push(format!(
            "{} and {} of {}{}",
            many(self.producers, "producer"),
            many(self.subscriptions, &format!("{:?} subscription", self.kind)),
            many(
                self.concurrency(),
                self.workers.map_or("consumer", |_| "worker")
            ),
            if self.topics > 1 { " each" } else { "" },
        ));
        let work = Vec::from_iter(self.work.iter().map(|it| units::duration(nanos(*it))));
        let bytes = |what: &str, bytes: u64| format!("{what} {}", units::bytes(bytes as f64));
        let optional = [
            (self.keys > 0, many(self.keys, "key")),
            (self.key_skew > 0.0, format!("skew {}", self.key_skew)),
            (
                self.work.iter().any(|it| !it.is_zero()),
                format!("{} of work a message", work.join(" / ")),
            ),
            (
                self.nack > 0.0,
                format!("{:.3} % nacked", self.nack * 100.0),
            ),
            (
                self.holes > 0.0,
                format!("{:.3} % left unacked", self.holes * 100.0),
            ),
            (
                self.backlog_bytes > 0,
                bytes("a cold backlog of", self.backlog_bytes),
            ),
            (self.behind_bytes > 0, bytes("behind by", self.behind_bytes)),
            (
                self.retention_bytes > 0,
                bytes("a retention of", self.retention_bytes),
            ),
            (self.readers > 0, many(self.readers, "reader")),
            (self.ids, "ids".into()),
            (self.mapped_tail, "a mapped tail".into()),
            (self.connections > 1, many(self.connections, "connection")),
            (
                self.arrivals == Arrivals::Poisson,
                "Poisson arrivals".into(),
            ),
        ];
        parts.extend(
            optional
                .into_iter()
                .filter_map(|(is_set, text)| is_set.then_some(text)),
        );
        let limits = [
            self.in_flight
                .map(|it| format!("{} in flight", units::entries(it))),
            self.churn
                .map(|it| format!("a join or a leave every {}", units::duration(nanos(it)))),
            self.key_concurrency
                .map(|it| format!("{} of a key at once", many(it, "job"))),
            self.key_rate.map(|it| format!("{it} msg/s for a key")),
            self.dispatch_rate
                .map(|it| format!("a dispatch rate of {it} msg/s")),
        ];
        parts.extend(limits.into_iter().flatten());
        if let Arrivals::Burst(period) = self.arrivals {
            parts.push(format!("a burst every {}", units::duration(nanos(period))));
        }
        parts.extend(
            self.faults
                .iter()
                .map(|it| it.describe(self.workers.is_some())),
        );
        parts.join(", ")
    }
}
