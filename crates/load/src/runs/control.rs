//! The `control` scenario: control request latency at no, half, full and excess data load.
//!
//! For comparison, the requests are also run through an emulated shared FIFO: each is held until
//! all deliveries that were outstanding at its scheduled time have completed.

use std::collections::VecDeque;

use pelton::stats::EngineMetrics;
use pelton::threading::Clock;
use pelton::{Engine, Pending, Producer, Topic};
use pelton_metrics::Histogram;

use crate::DIGITS;
use crate::bench::rounds::{ROUNDS, Rounds, Sample};
use crate::bench::{Bench, Meter, topics_on_all_shards};
use crate::error::LoadError;
use crate::report::Part;
use crate::runs::flood::Flood;
use crate::scenario::{durability_name, warm_up_ns};
use crate::units;
use crate::workload::schedule::{Lag, Pace, Schedule};
use pelton_measure::compare::{Comparison, Figure, Round};

/// 32 queues of 1,024 entries hold several milliseconds of work, more than a request takes.
const PRODUCERS: usize = 32;

/// The open-loop request rate.
const REQUESTS_PER_S: u64 = 2_000;

/// The request rate used to measure the effect on data throughput.
const FEW_REQUESTS_PER_S: u64 = 100;

/// Time in which queues fill up before the first request.
const FILL_NS: u64 = 5_000_000;

/// One request in this many fetches statistics.
const STATS_EVERY: u64 = 50;

/// The data load that competes with the requests.
#[derive(Clone, Copy, Debug, PartialEq)]
enum DataLoad {
    Nothing,
    /// A fraction of the saturated throughput.
    Share(f64),
    /// Keep all queues full.
    Full,
}

/// Each load with its latency labels without and with the FIFO.
const LOADS: [(DataLoad, &str, Option<&str>); 4] = [
    (DataLoad::Nothing, "no data", None),
    (DataLoad::Share(0.5), "50 % data", Some("50 %, one FIFO")),
    (DataLoad::Share(1.0), "100 % data", Some("100 %, one FIFO")),
    (DataLoad::Full, "control", Some("full, one FIFO")),
];

/// Equal time slices per round: seven for [`LOADS`] and two for the throughput comparison.
const SLICES: u64 = 9;

pub(crate) fn run(bench: &mut Bench<'_>, engine: &Engine, seconds: f64) -> Result<Part, LoadError> {
    let workload = &bench.options.workloads[0];
    let (durability, message_bytes) = (workload.durability, workload.sizes.largest());
    let topics = topics_on_all_shards(engine, "control-other", durability)?;
    let flooded_topics = topics_on_all_shards(engine, "control", durability)?;
    let mut target = Target {
        flood: Flood::attach(&bench.clock, flooded_topics, PRODUCERS, message_bytes)?,
        engine,
        topics: &topics,
        full_per_s: 0.0,
    };
    bench.progress("control: warming up");
    let warm_up_ns = warm_up_ns(200_000_000, seconds);
    target.slice(bench, DataLoad::Full, false, REQUESTS_PER_S, warm_up_ns)?;

    let slice_ns = (seconds * 1e9) as u64 / ROUNDS / SLICES;
    let mut results = Results::new();
    let meter = Meter::start(engine)?;
    let end_ns = bench.clock.now_ns() + (seconds * 1e9) as u64;
    // On a slow host, draining the queues can use up the time budget.
    let plan = Rounds::new("control:").until(end_ns);
    let rounds = plan.run(bench, |bench, _| {
        results.round(bench, &mut target, slice_ns)
    })?;
    let mut part = Part::new("control", durability_name(durability));
    let stats_read = meter.read(&mut part, [0; 2], 0)?;
    part.verdict = target.flood.verdict(&stats_read);
    part.title = format!(
        "topic and producer requests while {PRODUCERS} producers keep their queues full of {} B {} messages for four handlers; 1 client thread",
        message_bytes,
        durability_name(durability)
    );
    part.description = "control request latency under overload; control has priority over data";
    results.report(&mut part, &rounds, message_bytes);
    Ok(part)
}

/// The engine under test and its data load.
struct Target<'e> {
    flood: Flood,
    engine: &'e Engine,
    topics: &'e [Topic],
    /// The most recent saturated throughput, in messages per second.
    full_per_s: f64,
}

impl<'e> Target<'e> {
    /// Sends requests under the given load for `for_ns`, then drains.
    fn slice(
        &mut self,
        bench: &Bench<'_>,
        data: DataLoad,
        fifo: bool,
        requests_per_s: u64,
        for_ns: u64,
    ) -> Result<RequestLoad<'e>, LoadError> {
        let mut load_run = RequestLoad::new(self.engine, self.topics, requests_per_s, fifo);
        let data_per_s = match data {
            DataLoad::Nothing => 0.0,
            DataLoad::Share(share) => share * self.full_per_s,
            DataLoad::Full => f64::INFINITY,
        };
        let before = self.flood.arrived();
        let start_ns = bench.clock.now_ns();
        load_run.run(bench, &mut self.flood, data_per_s, for_ns)?;
        self.flood.drain()?;
        load_run.seconds = (bench.clock.now_ns() - start_ns) as f64 / 1e9;
        load_run.arrived = self.flood.arrived() - before;
        if data == DataLoad::Full && !fifo {
            let per_message = self.flood.expected() as f64 / self.flood.sent() as f64;
            self.full_per_s = load_run.arrived as f64 / per_message / load_run.seconds;
        }
        Ok(load_run)
    }
}

/// Results accumulated over all rounds.
struct Results {
    /// Per load: with the priority lane and with the FIFO.
    latencies: Vec<[Histogram; 2]>,
    stats: Histogram,
    lag: Lag,
    full_percent: Histogram,
    /// Time spent with full queues.
    seconds: f64,
    arrived: u64,
}

impl Results {
    fn new() -> Results {
        let empty = || Histogram::unbounded(DIGITS);
        Results {
            latencies: LOADS.map(|_| [empty(), empty()]).into(),
            stats: empty(),
            lag: Lag::new(),
            full_percent: empty(),
            seconds: 0.0,
            arrived: 0,
        }
    }

    /// Runs every load once. Compares the p99 under full load with that on an idle engine and that
    /// behind a FIFO, and the data rate with that without requests.
    fn round(
        &mut self,
        bench: &Bench<'_>,
        target: &mut Target<'_>,
        slice_ns: u64,
    ) -> Result<[Option<Sample>; 3], LoadError> {
        let mut p99 = [[None; 2]; LOADS.len()];
        for (load, (data, _, fifo)) in LOADS.into_iter().enumerate() {
            for by_fifo in [false, true] {
                if by_fifo && fifo.is_none() {
                    continue;
                }
                let load_run = target.slice(bench, data, by_fifo, REQUESTS_PER_S, slice_ns)?;
                let mode = usize::from(by_fifo);
                self.latencies[load][mode].merge(&load_run.control);
                p99[load][mode] = load_run.control.quantile(9_900).map(|ns| ns as f64);
                if data == DataLoad::Full && !by_fifo {
                    self.stats.merge(&load_run.stats);
                    self.lag.merge(&load_run.lag);
                    self.full_percent.merge(&load_run.full_percent);
                    self.seconds += load_run.seconds;
                    self.arrived += load_run.arrived;
                }
            }
        }
        let mut data_per_s = |requests_per_s| {
            let load_run = target.slice(bench, DataLoad::Full, false, requests_per_s, slice_ns)?;
            Ok::<f64, LoadError>(load_run.arrived as f64 / load_run.seconds)
        };
        let alone_per_s = data_per_s(0)?;
        let with_requests_per_s = data_per_s(FEW_REQUESTS_PER_S)?;
        let [[idle, _], .., [full, fifo]] = p99;
        let of_full = |baseline: Option<f64>| {
            Some(Sample {
                measured: full?,
                baseline: baseline?,
            })
        };
        let data_rate = Sample {
            measured: with_requests_per_s,
            baseline: alone_per_s,
        };
        Ok([of_full(idle), of_full(fifo), Some(data_rate)])
    }

    fn report(self, part: &mut Part, rounds: &[Vec<Round>; 3], message_bytes: usize) {
        let [against_idle, against_fifo, against_no_control] = rounds;
        part.seconds = self.seconds;
        if self.seconds > 0.0 {
            part.achieved_per_s = self.arrived as f64 / self.seconds;
        }
        part.bytes_per_s = part.achieved_per_s * message_bytes as f64;
        for ((data, name, fifo_name), [lanes, fifo]) in LOADS.into_iter().zip(self.latencies) {
            match data {
                DataLoad::Full => part.control = lanes,
                _ => part.others.push((name, lanes)),
            }
            part.others.extend(fifo_name.map(|name| (name, fifo)));
        }
        let requests = part.control.count() + self.stats.count();
        part.figures.push((
            "requests",
            format!(
                "{} at {REQUESTS_PER_S} per second; {} % of the queues full at the median request",
                units::count(requests),
                self.full_percent.quantile(5_000).unwrap_or(0)
            ),
        ));
        part.notes.push(
            "open loop: latency is measured from a request's scheduled time to its response".into(),
        );
        part.notes.push(
            "one FIFO: each request waits for the deliveries outstanding at its scheduled time"
                .into(),
        );
        part.others.push(("statistics", self.stats));
        part.lag = self.lag;
        let compared = [
            Comparison::from_rounds(
                "control_p99_vs_idle_p99",
                "p99",
                "the same requests on an idle engine",
                Figure::LatencyNs,
                against_idle,
            ),
            Comparison::from_rounds(
                "control_p99_vs_one_fifo_p99",
                "p99",
                "the same requests behind the data, in one FIFO",
                Figure::LatencyNs,
                against_fifo,
            ),
            Comparison::from_rounds(
                "data_rate_vs_no_control",
                "data with 100 requests/s",
                "the same data without requests",
                Figure::MessagesPerSecond,
                against_no_control,
            ),
        ];
        part.comparisons.extend(compared.into_iter().flatten());
        if against_idle.is_empty() {
            part.notes.push(
                "no latency ratio: too few requests for a p99 in a round; use --duration 30 or more"
                    .into(),
            );
        }
    }
}

/// An open-loop request stream and its measurements.
struct RequestLoad<'e> {
    engine: &'e Engine,
    topics: &'e [Topic],
    requests_per_s: u64,
    /// Whether to emulate a FIFO shared with data.
    fifo: bool,
    /// Index, scheduled time and required delivery count of each unsent request.
    queued: VecDeque<(u64, u64, u64)>,
    /// Scheduled times and pending responses.
    in_flight: Vec<(u64, Request)>,
    /// Latency from the scheduled time to the response.
    control: Histogram,
    stats: Histogram,
    lag: Lag,
    /// Percentage of full queues at each request.
    full_percent: Histogram,
    /// Elapsed time and deliveries, including the drain.
    seconds: f64,
    arrived: u64,
}

/// A pending request.
enum Request {
    Topic(Pending<Result<Topic, pelton::Error>>),
    Producer(Box<Pending<Result<Producer, pelton::Error>>>),
    Stats(Pending<Result<EngineMetrics, pelton::Error>>),
}

/// A response, kept alive until it is timed because dropping a producer sends another request.
enum Response {
    Topic(#[expect(dead_code, reason = "kept until it was timed")] Topic),
    Producer(#[expect(dead_code, reason = "kept until it was timed")] Box<Producer>),
    Stats,
}

impl<'e> RequestLoad<'e> {
    fn new(
        engine: &'e Engine,
        topics: &'e [Topic],
        requests_per_s: u64,
        fifo: bool,
    ) -> RequestLoad<'e> {
        RequestLoad {
            engine,
            topics,
            requests_per_s,
            fifo,
            queued: VecDeque::new(),
            in_flight: Vec::new(),
            control: Histogram::unbounded(DIGITS),
            stats: Histogram::unbounded(DIGITS),
            lag: Lag::new(),
            full_percent: Histogram::unbounded(DIGITS),
            seconds: 0.0,
            arrived: 0,
        }
    }

    /// Sends requests and data for `for_ns`, then waits for the remaining responses.
    fn run(
        &mut self,
        bench: &Bench<'_>,
        flood: &mut Flood,
        data_per_s: f64,
        for_ns: u64,
    ) -> Result<(), LoadError> {
        let pace = Pace::Rate {
            messages_per_s: self.requests_per_s.max(1),
            batch: 1,
        };
        let clock = &bench.clock;
        // The queues fill up before the first request is due.
        let data_start_ns = clock.now_ns();
        let start_ns = clock.now_ns() + FILL_NS;
        let mut schedule = Schedule::new(pace, start_ns);
        let mut sent = 0;
        loop {
            let now_ns = clock.now_ns();
            let over = now_ns >= start_ns + for_ns || bench.stopped();
            if over && self.queued.is_empty() && self.in_flight.is_empty() {
                return Ok(());
            }
            let due_ns = schedule.next_ns(now_ns).filter(|&due_ns| due_ns <= now_ns);
            if let (false, Some(due_ns)) = (over || self.requests_per_s == 0, due_ns) {
                self.full_percent.record(flood.full_percent());
                let before = if self.fifo { flood.expected() } else { 0 };
                self.queued.push_back((schedule.sent(), due_ns, before));
                self.lag.sent(due_ns, now_ns, false);
                schedule.advance();
            }
            while let Some(&(n, due_ns, before)) = self.queued.front()
                && before <= flood.arrived()
            {
                self.queued.pop_front();
                self.send(n, due_ns);
            }
            self.poll_responses(clock)?;
            let due = data_per_s * (now_ns - data_start_ns) as f64 / 1e9;
            if (sent as f64) < due {
                sent += flood.step()?;
            }
        }
    }

    /// Sends request `n`, which reopens a topic, creates a producer or fetches statistics.
    fn send(&mut self, n: u64, due_ns: u64) {
        let topic = &self.topics[n as usize % self.topics.len()];
        let request = match () {
            () if n % STATS_EVERY == STATS_EVERY - 1 => Request::Stats(self.engine.begin_metrics()),
            () if n.is_multiple_of(2) => {
                let again = self.engine.topic(topic.name());
                Request::Topic(again.durability(topic.durability()).begin())
            }
            () => Request::Producer(Box::new(topic.producer().queue(2).begin())),
        };
        self.in_flight.push((due_ns, request));
    }

    /// Records the latency of completed requests.
    fn poll_responses(&mut self, clock: &Clock) -> Result<(), LoadError> {
        let mut i = 0;
        while let Some((due_ns, request)) = self.in_flight.get_mut(i) {
            let Some(response) = request.try_take() else {
                i += 1;
                continue;
            };
            let took_ns = clock.now_ns() - *due_ns;
            match response? {
                Response::Stats => self.stats.record(took_ns),
                Response::Topic(_) | Response::Producer(_) => self.control.record(took_ns),
            }
            self.in_flight.swap_remove(i);
        }
        Ok(())
    }
}

impl Request {
    fn try_take(&mut self) -> Option<Result<Response, LoadError>> {
        Some(match self {
            Request::Topic(pending) => pending
                .try_take()?
                .map(Response::Topic)
                .map_err(LoadError::engine),
            Request::Producer(pending) => pending
                .try_take()?
                .map(|producer| Response::Producer(Box::new(producer)))
                .map_err(LoadError::engine),
            Request::Stats(pending) => pending
                .try_take()?
                .map(|_| Response::Stats)
                .map_err(LoadError::engine),
        })
    }
}
