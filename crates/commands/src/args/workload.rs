//! The flags that describe a workload.

use std::time::Duration;

use clap::ValueEnum;
use pelton::SubscriptionKind;
use pelton_load::{Fault, Size, Sizes, Workload, parse};

use super::Durability;
use super::values::{at_least_1, duration, partitions, positive_duration};

/// The keys of a key-shared or skewed workload that names no number.
const DEFAULT_KEYS: usize = 1_000;

/// Stands for `--topics auto`.
const AUTO: usize = 0;

/// A subscription type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum SubscriptionType {
    /// One consumer
    Exclusive,
    /// One active consumer, and others on standby
    Failover,
    /// Messages go to the consumers in turn
    Shared,
    /// The messages of a key go to one consumer, in order
    #[value(alias = "key_shared", alias = "keyshared")]
    KeyShared,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Arrivals {
    /// Evenly spaced
    Uniform,
    /// Random and independent
    Poisson,
    /// All messages of each --burst-period at once
    Burst,
}

/// The work time of all subscriptions, or of each.
#[derive(Clone, Debug)]
struct Work {
    times: Vec<Duration>,
    has_decimal_comma: bool,
}

impl Work {
    /// Splits `text` at each comma that is not between two digits, where it is a decimal point.
    fn parse(text: &str) -> Result<Work, String> {
        let is_digit = |at: usize| text.as_bytes().get(at).is_some_and(u8::is_ascii_digit);
        let commas = text.match_indices(',').map(|it| it.0);
        let ends = commas.filter(|&at| !(is_digit(at.wrapping_sub(1)) && is_digit(at + 1)));
        let (mut times, mut start) = (Vec::new(), 0);
        for end in ends.chain([text.len()]) {
            times.push(duration(&text[start..end])?);
            start = end + 1;
        }
        Ok(Work {
            has_decimal_comma: times.len() == 1 && text.contains(','),
            times,
        })
    }
}

// These are also the keys that a group or a step of a file can have.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Workload")]
pub(crate) struct WorkloadArgs {
    /// Messages per second in all, e.g. 100k; latency is then measured from the scheduled send time.
    /// With 0, only the backlog is received (default: unlimited)
    #[arg(long, value_name = "R", value_parser = parse::count::<u64>, allow_negative_numbers = true)]
    rate: Option<u64>,

    /// Message size of at least 24 bytes, e.g. 1KiB, or a mix such as 128,64KiB:1% (default: 256)
    #[arg(
        long,
        value_name = "BYTES",
        value_delimiter = ',',
        allow_negative_numbers = true
    )]
    pub(crate) size: Vec<Size>,

    /// Messages per entry (default: 1)
    #[arg(long, value_name = "N", value_parser = at_least_1::<usize>, allow_negative_numbers = true)]
    batch: Option<usize>,

    /// When a message counts as stored. A server keeps its own (default: synced)
    #[arg(long, value_enum, ignore_case = true)]
    pub(crate) durability: Option<Durability>,

    /// Topics; auto is one on each shard
    #[arg(long, value_name = "N", default_value = "1", value_parser = topics)]
    topics: usize,

    /// Partitions of each topic; 0 leaves it unpartitioned
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = partitions)]
    partitions: u32,

    /// Producers of each topic
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = at_least_1::<usize>)]
    producers: usize,

    /// Subscriptions of each topic. With several values of --work, 1 means one for each
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = at_least_1::<usize>)]
    subscriptions: usize,

    /// Consumers of each subscription
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = at_least_1::<usize>)]
    consumers: usize,

    /// Gives each subscription a pool of N worker threads, in place of consumers
    #[arg(long, value_name = "N", value_parser = at_least_1::<usize>)]
    workers: Option<usize>,

    /// Subscription type (default: shared with several consumers, workers or nacks, or else exclusive)
    #[arg(long, value_enum, ignore_case = true)]
    r#type: Option<SubscriptionType>,

    /// Distinct keys (default: 1k for key-shared, limits by key or a skew, or else none)
    #[arg(long, value_name = "N", value_parser = parse::count::<usize>)]
    keys: Option<usize>,

    /// Exponent of the keys' Zipf distribution: 0 is uniform, and at 1 the first key is twice as
    /// frequent as the second
    #[arg(long, value_name = "S", default_value_t = 0.0, value_parser = skew)]
    key_skew: f64,

    /// Jobs of one key that a pool runs at once; 1 keeps their order
    #[arg(long, value_name = "N", value_parser = at_least_1::<usize>)]
    key_concurrency: Option<usize>,

    /// Jobs of one key that a pool starts in a second; needs --key-concurrency
    #[arg(long, value_name = "R", value_parser = at_least_1::<i64>)]
    key_rate: Option<i64>,

    /// Messages that each subscription may get from each partition in a second
    #[arg(long, value_name = "R", value_parser = at_least_1::<i64>)]
    dispatch_rate: Option<i64>,

    /// Gives each message an id. A topic remembers its newest 10,000
    #[arg(long)]
    ids: bool,

    /// Gives the engine a mapped tail; implies --durability written
    #[arg(long)]
    mapped_tail: bool,

    /// How sends are spread at the --rate
    #[arg(long, value_enum, ignore_case = true, default_value_t = Arrivals::Uniform)]
    arrivals: Arrivals,

    /// Time between bursts
    #[arg(long, value_name = "TIME", default_value = "100ms", value_parser = positive_duration)]
    burst_period: Duration,

    /// Time for each message, e.g. 1ms, or 0s,2ms for each of two subscriptions. A consumer's is
    /// simulated. A worker sleeps, or below 200us spins
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = Work::parse)]
    work: Work,

    /// Share of deliveries that consumers nack or workers fail, e.g. 1%
    #[arg(long, value_name = "SHARE", default_value = "0", value_parser = parse::share)]
    nack: f64,

    /// Permits of a consumer on each partition, in messages
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = at_least_1::<u32>)]
    window: u32,

    /// Connections to each shard or broker of a server
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = at_least_1::<usize>)]
    connections: usize,

    /// Entries that each subscription may have outstanding before the producers pause (default:
    /// none with --rate, or else up to 10k)
    #[arg(long, value_name = "N", value_parser = at_least_1::<u64>)]
    in_flight: Option<u64>,

    /// Sends and receives with the library's bulk calls, where the rest of the workload allows that
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true", action = clap::ArgAction::Set)]
    bulk: bool,

    /// Payload that is on disk and in no cache when the run starts, e.g. 1GiB
    #[arg(long, value_name = "BYTES", default_value = "0", value_parser = parse::bytes)]
    backlog: u64,

    /// Payload by which the consumers stay behind the producers
    #[arg(long, value_name = "BYTES", default_value = "0", value_parser = parse::bytes)]
    behind: u64,

    /// Size up to which each topic or partition keeps acked messages, in whole MiB
    #[arg(long, value_name = "BYTES", default_value = "0", value_parser = parse::bytes)]
    retention: u64,

    /// Threads that seek to random messages of the --backlog and read them, in place of consumers
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = parse::count::<usize>)]
    readers: usize,

    /// Share of entries that consumers leave unacked until the end, e.g. 50%
    #[arg(long, value_name = "SHARE", default_value = "0", value_parser = parse::share)]
    holes: f64,

    /// Time after which another consumer of each subscription leaves or joins
    #[arg(long, value_name = "TIME", value_parser = positive_duration)]
    churn: Option<Duration>,

    /// Injects a fault: stall@2s+500ms affects a consumer or a pool, drop@2s+500ms a consumer, and
    /// move@2s a topic. stall:3@2s selects another than the first. Can be repeated
    #[arg(long, value_name = "FAULT", value_delimiter = ',')]
    fault: Vec<Fault>,

    /// Seed of the keys, arrivals and nacks
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
}

impl WorkloadArgs {
    /// Returns the workload for an engine with `shards` shards.
    pub(crate) fn workload(&self, name: String, shards: usize) -> Result<Workload, String> {
        let default = Workload::default();
        let sizes = match &*self.size {
            [] => default.sizes,
            sizes => Sizes::mix(sizes).ok_or(
                "the shares of --size do not add up to 100%; leave out that of one size, which then gets the rest",
            )?,
        };
        let implied = self.mapped_tail.then_some(Durability::Written);
        if self.arrivals != Arrivals::Burst && self.burst_period != Duration::from_millis(100) {
            crate::outcome::warn("--burst-period has no effect without --arrivals burst");
        }
        let subscriptions = match self.subscriptions {
            1 => self.work.times.len(),
            count => count,
        };
        if self.work.has_decimal_comma && subscriptions > 1 {
            crate::outcome::warn(&format!(
                "--work is {:?} for all subscriptions, because a comma between digits is a decimal \
                 point; give each value a unit, as in 0s,2ms",
                self.work.times[0]
            ));
        }
        let kind = match self.r#type {
            Some(SubscriptionType::Exclusive) => SubscriptionKind::Exclusive,
            Some(SubscriptionType::Failover) => SubscriptionKind::Failover,
            Some(SubscriptionType::KeyShared) => SubscriptionKind::KeyShared,
            None if self.key_concurrency.is_some() => SubscriptionKind::KeyShared,
            None if self.workers.is_some() => SubscriptionKind::Shared,
            None if self.consumers == 1 && self.nack == 0.0 => SubscriptionKind::Exclusive,
            Some(SubscriptionType::Shared) | None => SubscriptionKind::Shared,
        };
        let is_keyed_pool = self.workers.is_some() && kind == SubscriptionKind::KeyShared;
        let needs_keys = kind == SubscriptionKind::KeyShared || self.key_skew > 0.0;
        Ok(Workload {
            name,
            durability: (self.durability.or(implied)).map_or(default.durability, Into::into),
            sizes,
            batch: self.batch.unwrap_or(default.batch),
            rate: self.rate,
            in_flight: self.in_flight,
            bulk: self.bulk,
            backlog_bytes: self.backlog,
            behind_bytes: self.behind,
            retention_bytes: self.retention,
            readers: self.readers,
            holes: self.holes,
            churn: self.churn,
            topics: if self.topics == AUTO {
                shards
            } else {
                self.topics
            },
            partitions: self.partitions as usize,
            producers: self.producers,
            subscriptions,
            consumers: self.consumers,
            workers: self.workers,
            key_concurrency: self.key_concurrency.or(is_keyed_pool.then_some(1)),
            key_rate: self.key_rate,
            dispatch_rate: self.dispatch_rate,
            ids: self.ids,
            mapped_tail: self.mapped_tail,
            kind,
            keys: self
                .keys
                .unwrap_or(if needs_keys { DEFAULT_KEYS } else { 0 }),
            key_skew: self.key_skew,
            arrivals: match self.arrivals {
                Arrivals::Uniform => pelton_load::Arrivals::Uniform,
                Arrivals::Poisson => pelton_load::Arrivals::Poisson,
                Arrivals::Burst => pelton_load::Arrivals::Burst(self.burst_period),
            },
            work: self.work.times.clone(),
            nack: self.nack,
            window: self.window,
            connections: self.connections,
            faults: self.fault.clone(),
            seed: self.seed,
        })
    }
}

fn topics(text: &str) -> Result<usize, String> {
    match text.eq_ignore_ascii_case("auto") {
        true => Ok(AUTO),
        false => at_least_1(text).map_err(|why| format!("{why}, or auto")),
    }
}

fn skew(text: &str) -> Result<f64, String> {
    let skew = text.parse().ok().filter(|it| (0.0..=10.0).contains(it));
    skew.ok_or_else(|| "expected a number from 0 to 10".into())
}
