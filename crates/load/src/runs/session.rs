//! A [`Driver`] for each group, attached to the target, and the measurement of what they cost.

use pelton::threading::Clock;
use pelton::{Durability, Engine, Topic};

use crate::bench::{Bench, Meter, close};
use crate::driver::checks::Checks;
use crate::driver::content::Content;
use crate::driver::embedded::Embedded;
use crate::driver::pools::Pools;
use crate::driver::remote::Remote;
use crate::driver::transport::Transport;
use crate::driver::tuning::Tuning;
use crate::driver::{Driver, together};
use crate::error::LoadError;
use crate::report::Part;
use crate::runs::server_cpu::ServerCpu;
use crate::runs::topics;
use crate::scenario::{Server, durability_name};
use crate::timeline::Totals;
use crate::units;
use crate::workload::spec::Workload;

/// A target has not kept up if more than this share of a run's messages is unsent or unacked at
/// its end.
const BEHIND_MAX: f64 = 0.05;

/// The system under test.
#[derive(Clone, Copy)]
pub(crate) enum Target<'e> {
    Engine(&'e Engine),
    Server(&'e Server),
}

/// Calls `run` with the server, or else with an engine for `groups` in the subdirectory `dir`.
pub(crate) fn on_target<'a, T>(
    bench: &mut Bench<'a>,
    groups: &[Workload],
    dir: &str,
    run: impl FnOnce(&mut Bench<'a>, Target<'_>) -> Result<T, LoadError>,
) -> Result<T, LoadError> {
    let options = bench.options;
    if let Some(server) = &options.server {
        return run(bench, Target::Server(server));
    }
    let engine = bench.engine(groups, dir)?;
    let result = run(bench, Target::Engine(&engine))?;
    close(bench, &engine).map(|()| result)
}

pub(crate) struct Session<'e> {
    pub(crate) drivers: Vec<Driver<'e>>,
    target: Target<'e>,
    /// For each group, the seconds and the bytes of memory that opening its topics took.
    opened: Vec<(f64, u64)>,
    meter: Option<Meter<'e>>,
    /// The CPU counter of a server on this host.
    server_cpu: Option<ServerCpu>,
    /// Its value at the start of the measurement.
    server_ns: Option<u64>,
}

impl<'e> Session<'e> {
    /// Creates a session without groups.
    pub(super) fn new(target: Target<'e>) -> Session<'e> {
        Session {
            drivers: Vec::new(),
            target,
            opened: Vec::new(),
            meter: None,
            server_cpu: None,
            server_ns: None,
        }
    }

    /// Attaches `groups` with generated messages. `filled` has the checks of their backlogs.
    pub(crate) fn open(
        bench: &Bench<'_>,
        target: Target<'e>,
        groups: &[Workload],
        filled: Vec<Option<Checks>>,
    ) -> Result<Session<'e>, LoadError> {
        bench.progress("attaching producers and consumers");
        let (mut session, mut filled) = (Session::new(target), filled.into_iter());
        for (index, group) in groups.iter().enumerate() {
            let content = Content::generated(group);
            session.attach(bench, index, group, content, filled.next().flatten())?;
        }
        Ok(session)
    }

    /// Opens the topics and the clients of group `index`. The consumers have no permits yet.
    pub(super) fn attach(
        &mut self,
        bench: &Bench<'_>,
        index: usize,
        workload: &Workload,
        content: Content,
        filled: Option<Checks>,
    ) -> Result<(), LoadError> {
        let prefix = match index {
            0 => "bench".to_owned(),
            _ => format!("bench-group{index}"),
        };
        let tuning = Tuning::new(workload, &content, bench.options.server.is_some());
        let transport: Box<dyn Transport> = match self.target {
            Target::Engine(engine) => {
                let (start_ns, before) = (bench.clock.now_ns(), pelton_sys::process_rss_bytes());
                let topics = topics::open(engine, workload, &prefix, filled.is_none())?;
                let seconds = (bench.clock.now_ns() - start_ns) as f64 / 1e9;
                self.opened.push((
                    seconds,
                    pelton_sys::process_rss_bytes().saturating_sub(before),
                ));
                let partitions = Vec::from_iter(topics.iter().flat_map(Topic::partitions).cloned());
                let entries =
                    |it: &Checks| (0..partitions.len()).map(|at| it.entries(at)).collect();
                let backlogs = filled.as_ref().map_or(Vec::new(), entries);
                let pools = Pools::new(&topics, workload);
                Box::new(Embedded::new(
                    engine, partitions, workload, tuning, pools, backlogs,
                ))
            }
            Target::Server(server) => {
                let remote = Remote::open(server, workload, &content, &prefix)?;
                self.server_cpu = remote.peer().and_then(ServerCpu::of);
                Box::new(remote)
            }
        };
        let driver = Driver::open(transport, workload, content, tuning, filled, bench)?;
        self.drivers.push(driver);
        Ok(())
    }

    /// Runs the groups for `for_ns` without measuring, except those whose backlog must stay cold.
    pub(crate) fn warm_up(&mut self, for_ns: u64) -> Result<(), LoadError> {
        for driver in self.drivers.iter_mut().filter(|it| !it.starts_cold()) {
            driver.start()?;
            let start_ns = driver.now_ns();
            driver.run(&mut driver.workload.schedule(start_ns), start_ns + for_ns)?;
            driver.drain()?;
        }
        Ok(())
    }

    /// Measures the groups for `seconds`, or until those that only drain a backlog have done so.
    /// Returns a part for each, and why the target did not keep up with its rate, if so.
    pub(crate) fn measure(
        &mut self,
        seconds: f64,
    ) -> Result<Vec<(Part, Option<String>)>, LoadError> {
        let mut warm = self.drivers.iter_mut().filter(|it| !it.starts_cold());
        warm.try_for_each(Driver::start)?;
        // The first reads of a backlog are a cost, but opening pools and readers is no latency.
        self.start_meter()?;
        let mut cold = self.drivers.iter_mut().filter(|it| it.starts_cold());
        cold.try_for_each(Driver::start)?;
        self.drivers.iter_mut().for_each(Driver::reset);
        let clock = Clock::new();
        let start_ns = clock.now_ns();
        let (mut schedules, mut before, mut for_ns) = (Vec::new(), Vec::new(), 0);
        for driver in &mut self.drivers {
            driver.schedule_faults(start_ns);
            schedules.push(driver.workload.schedule(start_ns));
            before.push(driver.totals());
            for_ns = for_ns.max(driver.workload.whole_periods_ns(seconds));
        }
        let drains = |it: &&Driver<'_>| it.workload.only_drains();
        // A group that sends needs the whole time for its faults, and to recover from them.
        let needs_time = |it: &Driver<'_>| !drains(&it) && !it.workload.faults.is_empty();
        let may_end_early =
            self.drivers.iter().any(|it| drains(&it)) && !self.drivers.iter().any(needs_time);
        together::run(
            &mut self.drivers,
            &mut schedules,
            start_ns + for_ns,
            |drivers, _| {
                may_end_early
                    && drivers
                        .iter()
                        .filter(drains)
                        .all(|it| it.drained_ns.is_some())
            },
        )?;
        let now_ns = clock.now_ns();
        let mut ends = Vec::new();
        for ((driver, schedule), before) in self.drivers.iter().zip(&schedules).zip(before) {
            let end_ns = driver
                .drained_ns
                .filter(|_| drains(&driver))
                .unwrap_or(now_ns);
            let unsent_ns = now_ns.saturating_sub(schedule.next_ns(now_ns).unwrap_or(now_ns));
            let shortfall = shortfall(driver, before, unsent_ns, now_ns - start_ns);
            let measured = &driver.measurements;
            ends.push((
                measured.messages,
                measured.bytes,
                end_ns - start_ns,
                shortfall,
                unmet(driver, end_ns - start_ns),
            ));
        }
        // The last messages of a group must not wait for the backlog of another.
        let mut drivers = Vec::from_iter(&mut self.drivers);
        drivers.sort_by_key(|it| it.totals().backlog);
        for driver in drivers {
            match driver.workload.readers {
                0 => driver.drain()?,
                _ => driver.stop_readers()?,
            }
        }
        let parts = self.parts(0.0)?.into_iter().zip(ends);
        let finish = |(mut part, end): (Part, (_, _, u64, _, Vec<String>))| {
            let (messages, bytes, took_ns, shortfall, unmet) = end;
            part.warnings.extend(unmet);
            // The latencies cover the messages that came after the end too, but the rates do not.
            part.set_rates(messages, bytes, took_ns as f64 / 1e9);
            let whole = part.timeline.iter().filter(|point| point.is_whole());
            part.rate_samples = whole.map(|point| point.received_per_s()).collect();
            (part, shortfall)
        };
        Ok(parts.map(finish).collect())
    }

    /// Starts a new measurement.
    pub(super) fn begin(&mut self) -> Result<(), LoadError> {
        self.start_meter()?;
        self.drivers.iter_mut().for_each(Driver::reset);
        Ok(())
    }

    fn start_meter(&mut self) -> Result<(), LoadError> {
        if let Target::Engine(engine) = self.target
            && !self.drivers[0].is_stalled()
        {
            self.meter = Some(Meter::start(engine)?);
        }
        self.server_ns = self.used_ns();
        Ok(())
    }

    /// Ends a measurement that took `seconds`. The drivers must be drained, except those with
    /// readers. The first part also has what all groups together have cost the target.
    pub(super) fn parts(&mut self, seconds: f64) -> Result<Vec<Part>, LoadError> {
        let used_ns = self.used_ns().zip(self.server_ns);
        let mut drained = (self.drivers.iter_mut()).filter(|it| it.workload.readers == 0);
        drained.try_for_each(Driver::flush)?;
        let mut stats = None;
        let new = |it: &Driver<'_>| Part::new("", durability_name(it.workload.durability));
        let mut parts = Vec::from_iter(self.drivers.iter().map(new));
        if let Some(meter) = self.meter.take()
            && !self.drivers[0].is_stalled()
        {
            let durable =
                || (self.drivers.iter()).filter(|it| it.workload.durability != Durability::Memory);
            let sent = durable().map(Driver::sent_bytes).sum();
            let received = durable().map(|it| it.measurements.bytes).sum();
            let stored = self.drivers.iter().map(stored_messages).sum();
            stats = Some(meter.read(&mut parts[0], [sent, received], stored)?);
        }
        // The backlog of readers is received only to check it, so that is no part of the cost.
        let mut has_readers = false;
        for driver in self.drivers.iter_mut().filter(|it| it.workload.readers > 0) {
            driver.drain()?;
            driver.flush()?;
            has_readers = true;
        }
        if let (Some(mut stats), Target::Engine(engine)) = (stats, self.target)
            && !self.drivers[0].is_stalled()
        {
            if has_readers {
                stats = engine.metrics().map_err(LoadError::engine)?;
            }
            self.drivers
                .iter_mut()
                .for_each(|it| it.compare_acks(&stats));
        }
        let messages: u64 = self.drivers.iter().map(|it| it.measurements.messages).sum();
        parts[0].cpu.server_ns_per_message = (used_ns.filter(|_| messages > 0))
            .map(|(after, before)| after.saturating_sub(before) as f64 / messages as f64);
        for (index, part) in parts.iter_mut().enumerate() {
            self.drivers[index].report(part, seconds);
            self.report_topics(index, part);
        }
        Ok(parts)
    }

    /// Reports what idle topics cost, and whether the engine has declined to map its tail.
    fn report_topics(&self, index: usize, part: &mut Part) {
        let (Target::Engine(engine), workload) = (self.target, &self.drivers[index].workload)
        else {
            return;
        };
        if workload.mapped_tail
            && engine
                .dir()
                .is_some_and(|it| !it.join("shard-0/tail").exists())
        {
            let why = "the tail was not mapped; set --dir to ext4, or XFS without reflinks";
            part.warnings.push(why.into());
        }
        if workload.is_idle() {
            let (count, (seconds, bytes)) = (workload.topics as f64, self.opened[index]);
            let (per_s, each) = (count / seconds, bytes as f64 / count);
            let (rate, memory) = (units::rate(per_s, "topic"), units::bytes(each));
            part.figures.push((
                "idle topics",
                format!("opened at {rate}, {memory} of memory each"),
            ));
            part.numbers.push(("opened_topics_per_s".into(), per_s));
            part.numbers.push(("idle_topic_bytes".into(), each));
        }
    }

    /// Describes the messages, the target and the clients of a group.
    pub(crate) fn describe(&self, index: usize) -> String {
        let Driver {
            workload, tuning, ..
        } = &self.drivers[index];
        let sizes = &workload.sizes;
        let messages = match workload.batch {
            1 => format!("messages of {sizes}"),
            batch => format!("batches of {batch} messages of {sizes}"),
        };
        let calls = if tuning.is_bulk { ", bulk calls" } else { "" };
        let (target, clients) = (self.describe_target(index), workload.describe());
        format!("{messages}{target}; {clients}{calls}")
    }

    /// Returns nothing for a server, whose settings are unknown.
    pub(super) fn describe_target(&self, index: usize) -> String {
        let Target::Engine(engine) = self.target else {
            return String::new();
        };
        let shards = units::many(engine.shards() as u64, "shard");
        let durability = durability_name(self.drivers[index].workload.durability);
        format!(", {durability}, {shards}")
    }

    /// Removes the topics. Returns a warning for each group whose topics remain.
    pub(crate) fn close(self) -> Vec<String> {
        self.drivers.into_iter().filter_map(Driver::close).collect()
    }

    fn used_ns(&self) -> Option<u64> {
        self.server_cpu.as_ref()?.ns()
    }
}

/// Returns the messages that a group has taken from its backlog during the measurement.
fn stored_messages(driver: &Driver<'_>) -> u64 {
    let workload = &driver.workload;
    match workload.readers {
        0 => workload.entries_of(workload.backlog_bytes) * workload.batch as u64,
        _ => driver.measurements.messages,
    }
}

/// Describes what the workload asks for, but the group has not met in the `took_ns` that it ran.
fn unmet(driver: &Driver<'_>, took_ns: u64) -> Vec<String> {
    let workload = &driver.workload;
    let mut unmet = Vec::new();
    if driver.measurements.messages == 0 && driver.totals().backlog < workload.behind() {
        let lag = units::bytes(workload.behind_bytes as f64);
        unmet.push(format!(
            "the lag of {lag} was never reached, so the consumers took nothing; \
             start with a --backlog of the same size as --behind"
        ));
    }
    if workload.only_drains() && driver.drained_ns.is_some() {
        let late = workload.faults.iter().filter(|it| it.at_ns >= took_ns);
        unmet.extend(late.map(|it| {
            let fault = it.describe(workload.workers.is_some());
            format!("the backlog was received before the fault \"{fault}\"; raise --backlog")
        }));
    }
    unmet
}

/// Returns why the target has not kept up with the rate of a group, if so. The group started with
/// the totals `before`, and has not sent the last `unsent_ns` of its schedule.
fn shortfall(driver: &Driver<'_>, before: Totals, unsent_ns: u64, took_ns: u64) -> Option<String> {
    let (workload, totals) = (&driver.workload, driver.totals());
    let expected = (totals.published - before.published) * workload.subscriptions as u64;
    let in_work = workload.deliveries_of((workload.topics * workload.concurrency()) as u64);
    let waiting = (totals.backlog).saturating_sub(before.backlog.max(workload.behind()));
    match () {
        () if workload.rate.unwrap_or(0) == 0 => None,
        () if unsent_ns as f64 > BEHIND_MAX * took_ns as f64 => {
            let share = units::percent(unsent_ns, took_ns);
            Some(format!("{share} of the messages were never sent"))
        }
        () if workload.readers > 0 => None,
        () if waiting.saturating_sub(in_work) as f64 > BEHIND_MAX * expected as f64 => {
            let share = units::percent(waiting, expected);
            Some(format!("{share} of the messages were waiting at the end"))
        }
        () => None,
    }
}
