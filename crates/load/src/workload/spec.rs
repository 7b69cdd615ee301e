//! The description of a workload, and its limits.

use std::time::Duration;

use pelton::SubscriptionKind;
use pelton::consumers::WINDOW_MESSAGES_MAX;
use pelton_sys::nanos;

use crate::error::LoadError;
use crate::units;
use crate::workload::faults::{Fault, FaultKind};
use crate::workload::schedule::Pace;

/// Producers or consumers over all partitions. An engine takes 131,072 of each.
const HANDLES_MAX: usize = 100_000;
/// Workers over all pools. Each is a thread.
const WORKERS_MAX: usize = 10_000;
const KEYS_MAX: usize = 10_000_000;

/// Counters of 8 B for the order of each key, producer and subscription.
const ORDER_COUNTERS_MAX: usize = 250_000_000;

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

/// The topics and clients of a run, and how they behave.
#[derive(Clone, Debug)]
pub struct Workload {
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
    /// Unmeasured time before the run. Defaults to a fifth of its duration, and at most 1 s.
    pub warm_up: Option<Duration>,
    /// The faults to inject.
    pub faults: Vec<Fault>,
    /// Seeds the keys, arrivals and nacks.
    pub seed: u64,
}

impl Default for Workload {
    fn default() -> Workload {
        Workload {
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
            warm_up: None,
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

    pub(crate) fn moves_topics(&self) -> bool {
        self.faults
            .iter()
            .any(|fault| fault.kind == FaultKind::Move)
    }

    /// Converts a measured time, rounding it up so that a last burst does not inflate the rate.
    pub(crate) fn whole_periods_ns(&self, seconds: f64) -> u64 {
        let ns = (seconds * 1e9) as u64;
        match self.arrivals {
            Arrivals::Burst(period) => ns.next_multiple_of(nanos(period)),
            _ => ns,
        }
    }

    /// Returns the pace for `rate` messages per second in entries of `batch`.
    pub(crate) fn pace(&self, rate: Option<u64>, batch: usize) -> Pace {
        let Some(messages_per_s) = rate else {
            return Pace::Saturated;
        };
        let batch = batch as u64;
        match self.arrivals {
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
        }
    }

    pub(crate) fn check(&self, seconds: f64) -> Result<(), LoadError> {
        self.check_pools()?;
        let invalid = |why: String, remedy| Err(LoadError::Options { why, remedy });
        let handles = |each: usize| self.all_partitions().saturating_mul(each);
        let counters = handles(self.producers)
            .saturating_mul(self.subscriptions)
            .saturating_mul(self.keys);
        let is_key_shared = self.kind == SubscriptionKind::KeyShared;
        let is_shared = is_key_shared || self.kind == SubscriptionKind::Shared;
        match () {
            () if handles(self.producers.max(self.topic_consumers())) > HANDLES_MAX => invalid(
                "the workload has more than 100,000 producers or consumers over all partitions".into(),
                "use fewer --topics, --partitions, --producers, --subscriptions or --consumers",
            ),
            () if self.kind == SubscriptionKind::Exclusive && self.consumers > 1 => invalid(
                "an exclusive subscription has one consumer".into(),
                "use another --type, or omit --consumers",
            ),
            () if ![1, self.subscriptions].contains(&self.work.len()) => invalid(
                format!("--work has {} values, but --subscriptions is {}", self.work.len(), self.subscriptions),
                "give one value for all subscriptions, or one for each",
            ),
            () if self.keys > KEYS_MAX => invalid(
                format!("{} keys are too many", units::count(self.keys as u64)),
                "use --keys 10M or less",
            ),
            () if is_key_shared && counters > ORDER_COUNTERS_MAX => invalid(
                "checking the order of every key would take more than 2 GB".into(),
                "use fewer --keys, --producers or --subscriptions",
            ),
            () if self.keys == 0 && (is_key_shared || self.key_skew > 0.0) => invalid(
                "key-shared subscriptions, limits by key and --key-skew need keys".into(),
                "use --keys 1 or more",
            ),
            () if self.nack > 0.0 && !is_shared => invalid(
                "a nack rewinds an exclusive or failover subscription, so duplicates could not be checked".into(),
                "use --type shared or key-shared, or omit --nack",
            ),
            () if matches!(self.arrivals, Arrivals::Burst(period) if period.as_secs_f64() > seconds) => invalid(
                "the time between bursts is longer than a measurement".into(),
                "raise --duration, or lower --burst-period",
            ),
            () if self.nack >= 1.0 => {
                invalid("no message would ever be acked".into(), "use --nack below 100%")
            }
            () if self.window > WINDOW_MESSAGES_MAX => {
                invalid("the window is too large".into(), "use --window 1M or less")
            }
            () => self.faults.iter().try_for_each(|it| self.check_fault(it, seconds)),
        }
    }

    fn check_pools(&self) -> Result<(), LoadError> {
        let pools = self.topics.saturating_mul(self.subscriptions);
        let is_keyed = self.key_concurrency.is_some();
        let kind = if is_keyed {
            SubscriptionKind::KeyShared
        } else {
            SubscriptionKind::Shared
        };
        let (why, remedy) = match self.workers {
            None if is_keyed || self.key_rate.is_some() => {
                ("limits by key need a pool", "add --workers N")
            }
            Some(_) if self.key_rate.is_some() && !is_keyed => {
                ("--key-rate needs a keyed pool", "add --key-concurrency N")
            }
            Some(_) if self.consumers > 1 || self.window != Workload::default().window => (
                "a pool takes the place of consumers and their permits",
                "omit --consumers and --window, or --workers",
            ),
            Some(_) if self.kind != kind => (
                "a pool is shared, or key-shared if it has limits by key",
                "omit --type",
            ),
            Some(workers) if workers.saturating_mul(pools) > WORKERS_MAX => (
                "the workload has more than 10,000 workers over all pools",
                "use fewer --topics, --subscriptions or --workers",
            ),
            Some(_) if self.faults.iter().any(|it| it.kind != FaultKind::Move) => (
                "a pool has no consumer to stall or drop",
                "use --consumers, or only the fault move",
            ),
            _ => return Ok(()),
        };
        Err(LoadError::Options {
            why: why.into(),
            remedy,
        })
    }

    fn check_fault(&self, fault: &Fault, seconds: f64) -> Result<(), LoadError> {
        let count = match fault.kind {
            FaultKind::Move => self.all_partitions(),
            _ => self.topics * self.topic_consumers(),
        };
        let overlaps = |other: &&Fault| {
            (other.kind, other.index) == (FaultKind::Drop, fault.index)
                && (other.at_ns..=other.ends_ns()).contains(&fault.at_ns)
        };
        let (why, remedy) = match () {
            () if fault.index >= count => (format!("there are only {count}"), "count from 0"),
            () if fault.ends_ns() as f64 >= seconds * 1e9 => (
                "it does not end before the run does".into(),
                "raise --duration",
            ),
            () if fault.kind == FaultKind::Drop
                && self.faults.iter().filter(overlaps).count() > 1 =>
            {
                ("that consumer is already dropped".into(), "start it later")
            }
            () => return Ok(()),
        };
        let why = format!("cannot {fault}: {why}");
        Err(LoadError::Options { why, remedy })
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
        parts.extend(self.faults.iter().map(Fault::to_string));
        parts.join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn impossible_workloads_are_refused_with_a_remedy() {
        let error = |change: &dyn Fn(&mut Workload)| {
            let mut workload = Workload::default();
            change(&mut workload);
            workload.check(10.0).unwrap_err().to_string()
        };
        assert!(error(&|it| it.consumers = 2).contains("--type"));
        assert!(error(&|it| (it.topics, it.partitions) = (usize::MAX, 2)).contains("100,000"));
        assert!(error(&|it| it.kind = SubscriptionKind::KeyShared).contains("--keys"));
        assert!(error(&|it| it.work = vec![Duration::ZERO; 2]).contains("one for each"));
        assert!(error(&|it| it.nack = 0.1).contains("--type shared"));
        for (faults, expected) in [
            ("stall:1@1s", "there are only 1"),
            ("stall@9s+1s", "raise --duration"),
            ("drop@1s+2s,drop@2s", "already dropped"),
        ] {
            let faults = Vec::from_iter(faults.split(',').map(|it| it.parse().unwrap()));
            assert!(error(&|it| it.faults = faults.clone()).contains(expected));
        }
    }
}
