//! A [`Driver`] that is attached to its target, and the measurement of what that costs.

use pelton::workers::WorkersBuilder;
use pelton::{Engine, SubscriptionKind, Topic};
use pelton_sys::nanos;

use crate::bench::{Bench, Meter, Shape, topics_on_all_shards, warm_up_ns};
use crate::driver::Driver;
use crate::driver::checks::subscription_name;
use crate::driver::content::Content;
use crate::driver::embedded::Embedded;
use crate::driver::pools::Pools;
use crate::driver::remote::Remote;
use crate::driver::transport::Transport;
use crate::driver::tuning::Tuning;
use crate::error::LoadError;
use crate::report::Part;
use crate::runs::server_cpu::ServerCpu;
use crate::scenario::{Options, Server, durability_name};
use crate::units;
use crate::workload::schedule::{Pace, Schedule};
use crate::workload::spec::Workload;

const WARM_UP_NS: u64 = 1_000_000_000;

/// A target has not kept up if more than this share of a run's messages is unsent or unacked at
/// its end.
const BEHIND_MAX: f64 = 0.05;

/// The system under test.
#[derive(Clone, Copy)]
pub(crate) enum Target<'e> {
    Engine(&'e Engine),
    Server(&'e Server),
}

/// The duration of a step, and the rate of its deliveries.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delivered {
    pub(super) seconds: f64,
    pub(super) messages_per_s: f64,
    pub(super) bytes_per_s: f64,
}

pub(crate) struct Session<'e> {
    pub(super) driver: Driver<'e>,
    options: Options,
    target: Target<'e>,
    meter: Option<Meter<'e>>,
    /// The CPU counter of a server on this host.
    server_cpu: Option<ServerCpu>,
    /// Its value at the start of the measurement.
    server_ns: Option<u64>,
}

impl<'e> Session<'e> {
    /// Opens the workload of `options` with generated messages. The consumers have no permits yet.
    pub(crate) fn open(
        bench: &Bench<'_>,
        target: Target<'e>,
        options: &Options,
    ) -> Result<Session<'e>, LoadError> {
        let bytes = options.message_bytes();
        let batch = options.batch();
        Session::with_content(bench, target, options, Content::Generated { bytes, batch })
    }

    pub(super) fn with_content(
        bench: &Bench<'_>,
        target: Target<'e>,
        options: &Options,
        content: Content,
    ) -> Result<Session<'e>, LoadError> {
        bench.progress("attaching producers and consumers");
        let tuning = Tuning::application(&options.workload, &content);
        let (transport, server_cpu): (Box<dyn Transport>, _) = match target {
            Target::Engine(engine) => {
                let (partitions, builders) = open_topics(engine, options, &content)?;
                let pools = Pools::new(builders, &options.workload, options.message_bytes());
                let embedded = Embedded::new(engine, partitions, &options.workload, tuning);
                (Box::new(embedded.with_pools(pools)), None)
            }
            Target::Server(server) => {
                let remote = Remote::open(server, &options.workload, &content)?;
                let cpu = remote.peer().and_then(ServerCpu::of);
                (Box::new(remote), cpu)
            }
        };
        let driver = Driver::open(transport, &options.workload, content, tuning, bench)?;
        Ok(Session {
            server_cpu,
            ..Session::new(driver, options.clone(), target)
        })
    }

    /// Attaches to one new topic on each shard as [`Session::bulk`] does.
    pub(super) fn on_all_shards(
        bench: &Bench<'_>,
        engine: &'e Engine,
        name: &str,
        shape: &Shape,
    ) -> Result<Session<'e>, LoadError> {
        let topics = topics_on_all_shards(engine, name, shape.durability)?;
        Session::bulk(bench, engine, topics, shape)
    }

    /// Attaches to `topics` with bulk tuning. The consumers have no permits yet.
    pub(super) fn bulk(
        bench: &Bench<'_>,
        engine: &'e Engine,
        topics: Vec<Topic>,
        shape: &Shape,
    ) -> Result<Session<'e>, LoadError> {
        let workload = Workload {
            topics: topics.len(),
            producers: shape.producers,
            subscriptions: shape.subscriptions,
            consumers: shape.consumers,
            kind: match shape.consumers {
                _ if shape.keys > 0 => SubscriptionKind::KeyShared,
                1 => SubscriptionKind::Exclusive,
                _ => SubscriptionKind::Shared,
            },
            keys: shape.keys,
            window: shape.window,
            ..Workload::default()
        };
        let content = Content::Generated {
            bytes: shape.message_bytes,
            batch: shape.batch,
        };
        let tuning = Tuning::bulk(&workload, &content, shape.sample, shape.in_flight);
        let transport = Box::new(Embedded::new(engine, topics, &workload, tuning));
        let driver = Driver::open(transport, &workload, content, tuning, bench)?;
        let options = Options {
            workload,
            durability: Some(shape.durability),
            message_bytes: Some(shape.message_bytes),
            batch: Some(shape.batch),
            ..bench.options.clone()
        };
        Ok(Session::new(driver, options, Target::Engine(engine)))
    }

    fn new(driver: Driver<'e>, options: Options, target: Target<'e>) -> Session<'e> {
        Session {
            driver,
            options,
            target,
            meter: None,
            server_cpu: None,
            server_ns: None,
        }
    }

    /// Sends as fast as possible for `for_ns`, and receives all of it.
    pub(super) fn saturate(&mut self, for_ns: u64) -> Result<Delivered, LoadError> {
        self.delivered(|driver| {
            let end_ns = driver.now_ns() + for_ns;
            driver.run(&mut Schedule::new(Pace::Saturated, 0), end_ns)?;
            driver.drain()
        })
    }

    /// Returns what is delivered during `step`.
    pub(super) fn delivered(
        &mut self,
        step: impl FnOnce(&mut Driver<'e>) -> Result<(), LoadError>,
    ) -> Result<Delivered, LoadError> {
        let messages_before = self.driver.measurements.messages;
        let bytes_before = self.driver.measurements.bytes;
        let start_ns = self.driver.now_ns();
        step(&mut self.driver)?;
        let seconds = (self.driver.now_ns() - start_ns) as f64 / 1e9;
        let after = &self.driver.measurements;
        Ok(Delivered {
            seconds,
            messages_per_s: (after.messages - messages_before) as f64 / seconds,
            bytes_per_s: (after.bytes - bytes_before) as f64 / seconds,
        })
    }

    /// Starts the deliveries, and runs at `rate` without measuring.
    pub(crate) fn warm_up(&mut self, rate: Option<u64>, measured_s: f64) -> Result<(), LoadError> {
        let workload = &self.options.workload;
        let for_ns = workload
            .warm_up
            .map_or(warm_up_ns(WARM_UP_NS, measured_s), nanos);
        self.driver.open_windows()?;
        self.driver.apply_limits()?;
        let start_ns = self.driver.now_ns();
        let mut schedule = Schedule::new(workload.pace(rate, self.options.batch()), start_ns);
        self.driver.run(&mut schedule, start_ns + for_ns)?;
        self.driver.drain()
    }

    /// Measures the workload and its faults. Also returns why the target did not keep up with
    /// `rate`, if so.
    pub(crate) fn measure(
        &mut self,
        rate: Option<u64>,
        seconds: f64,
    ) -> Result<(Part, Option<String>), LoadError> {
        self.driver.apply_limits()?;
        self.begin()?;
        let start_ns = self.driver.now_ns();
        let published = self.driver.totals().published;
        let pace = self.options.workload.pace(rate, self.options.batch());
        let mut schedule = Schedule::new(pace, start_ns);
        self.driver.schedule_faults(start_ns);
        self.driver.run(
            &mut schedule,
            start_ns + self.options.workload.whole_periods_ns(seconds),
        )?;
        let now_ns = self.driver.now_ns();
        let totals = self.driver.totals();
        let measured = &self.driver.measurements;
        let took_ns = now_ns - start_ns;
        let messages = measured.messages;
        let bytes = measured.bytes;
        self.driver.drain()?;
        let mut part = self.part(self.options.scenario.name(), took_ns as f64 / 1e9)?;
        // The latencies cover the messages that came after the end too, but the rates do not.
        part.set_rates(messages, bytes, part.seconds);
        part.offered_per_s = rate.map(|rate| rate as f64);
        let whole = part.timeline.iter().filter(|point| point.is_whole());
        part.rate_samples = whole.map(|point| point.received_per_s()).collect();
        let unsent_ns = now_ns.saturating_sub(schedule.next_ns(now_ns).unwrap_or(now_ns));
        let workload = &self.options.workload;
        let expected = (totals.published - published) * workload.subscriptions as u64;
        let workers = workload.topics * workload.subscriptions * workload.concurrency();
        let in_work = (workers * self.options.batch()) as u64;
        let shortfall = match () {
            () if rate.is_none() => None,
            () if unsent_ns as f64 > BEHIND_MAX * took_ns as f64 => Some(format!(
                "{} of the messages were never sent",
                units::percent(unsent_ns, took_ns)
            )),
            () if totals.backlog.saturating_sub(in_work) as f64 > BEHIND_MAX * expected as f64 => {
                Some(format!(
                    "{} of the messages were waiting at the end",
                    units::percent(totals.backlog, expected)
                ))
            }
            () => None,
        };
        Ok((part, shortfall))
    }

    /// Starts a new measurement.
    pub(super) fn begin(&mut self) -> Result<(), LoadError> {
        if let Target::Engine(engine) = self.target
            && !self.driver.is_stalled()
        {
            self.meter = Some(Meter::start(engine)?);
        }
        self.server_ns = self.used_ns();
        self.driver.reset();
        Ok(())
    }

    /// Ends a measurement that took `seconds`. The driver must be drained.
    pub(super) fn part(&mut self, name: &'static str, seconds: f64) -> Result<Part, LoadError> {
        let mut part = Part::new(name, durability_name(self.options.durability()));
        let used_ns = self.used_since_ns(self.server_ns);
        let messages = self.driver.measurements.messages;
        self.driver.flush()?;
        if let Some(meter) = self.meter.take()
            && !self.driver.is_stalled()
        {
            self.driver.compare_acks(&meter.read(&mut part)?);
        }
        part.cpu.server_ns_per_message = used_ns
            .filter(|_| messages > 0)
            .map(|ns| ns as f64 / messages as f64);
        self.driver.report(&mut part, seconds);
        part.warnings.extend(self.unmapped_tail());
        Ok(part)
    }

    /// Returns a warning if the engine has declined to map its tail.
    fn unmapped_tail(&self) -> Option<String> {
        let Target::Engine(engine) = self.target else {
            return None;
        };
        (self.options.workload.mapped_tail && !engine.dir()?.join("shard-0/tail").exists())
            .then(|| "the tail was not mapped; set --dir to ext4, or XFS without reflinks".into())
    }

    /// Describes the messages and the target.
    pub(crate) fn describe(&self) -> String {
        let options = &self.options;
        let bytes = self.options.message_bytes();
        let messages = match options.batch() {
            1 => format!("messages of {bytes} B"),
            batch => format!("batches of {batch} messages of {bytes} B"),
        };
        format!(
            "{messages}{}; {}",
            self.describe_target(),
            options.workload.describe()
        )
    }

    /// Returns nothing for a server, whose settings are unknown.
    pub(super) fn describe_target(&self) -> String {
        let Target::Engine(engine) = self.target else {
            return String::new();
        };
        let shards = units::many(engine.shards() as u64, "shard");
        format!(", {}, {shards}", durability_name(self.options.durability()))
    }

    /// Removes the topics. Returns a warning if they remain.
    pub(crate) fn close(self) -> Option<String> {
        self.driver.close()
    }

    fn used_ns(&self) -> Option<u64> {
        self.server_cpu.as_ref()?.ns()
    }

    /// Returns the server's CPU time since an earlier [`Session::used_ns`].
    fn used_since_ns(&self, before_ns: Option<u64>) -> Option<u64> {
        Some(self.used_ns()?.saturating_sub(before_ns?))
    }
}

/// Returns the partitions of all topics, and a pool's builder for each of their subscriptions. A
/// replay has one partition on each shard.
fn open_topics(
    engine: &Engine,
    options: &Options,
    content: &Content,
) -> Result<(Vec<Topic>, Vec<WorkersBuilder>), LoadError> {
    if let Content::Replayed { .. } = content {
        let topics = topics_on_all_shards(engine, "replay", options.durability())?;
        return Ok((topics, Vec::new()));
    }
    let Workload {
        topics, partitions, ..
    } = options.workload;
    let mut all = Vec::new();
    let mut pools = Vec::new();
    for index in 0..topics {
        let builder = engine
            .topic(format!("bench-{index}"))
            .durability(options.durability());
        let names = (0..options.workload.subscriptions).map(subscription_name);
        let topic = match partitions {
            0 => builder.open(),
            _ => builder.open_partitioned(partitions as u32),
        };
        let topic = topic.map_err(LoadError::engine)?;
        pools.extend(names.map(|name| topic.workers(name)));
        all.extend_from_slice(topic.partitions());
    }
    Ok((all, pools))
}
