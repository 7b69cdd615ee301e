//! Control requests beside data: none, half of what the engine can do, all of it, and more than that.
//!
//! The same requests are also sent as if there were one queue for both: each waits until as many
//! deliveries were made as were owed when it was due. That is what a FIFO in front of the same engine
//! would make of them, and it is measured in turns with the real thing.

use std::collections::VecDeque;

use pelton::{
    Clock, Engine, EngineStats, Pending, Producer, ProducerError, StatsError, Topic, TopicError,
};
use pelton_metrics::Histogram;

use crate::DIGITS;
use crate::baseline::neighbours::Neighbours;
use crate::bench::{Bench, Meter, ROUNDS, Shape, topics_on_all_shards, warm_up_ns};
use crate::error::LoadError;
use crate::report::Part;
use crate::report::compare::{Comparison, Figure, Round};
use crate::runs::flood::Flood;
use crate::scenario::durability_name;
use crate::units;
use crate::workload::schedule::{Lag, Pace, Schedule};

/// Producers, so that their queues together hold more work than the shard gets through in the time
/// of a request: 32 queues of 1,024 entries are some milliseconds.
const PRODUCERS: usize = 32;

/// Requests that are due in a second, evenly spaced, whatever became of the last one.
const REQUESTS_PER_S: u64 = 2_000;

/// The same where it is looked at what they take from the data.
const FEW_REQUESTS_PER_S: u64 = 100;

/// Time in which queues fill up before the first request.
const FILL_NS: u64 = 5_000_000;

/// Every so many requests one asks for statistics.
const STATS_EVERY: u64 = 50;

/// What is sent beside the requests.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Data {
    Nothing,
    /// So much of what the engine got through when its queues were full.
    Share(f64),
    /// As much as the queues take.
    Full,
}

/// Each with the name of its latencies, and of those through one FIFO.
const LOADS: [(Data, &str, Option<&str>); 4] = [
    (Data::Nothing, "no data", None),
    (Data::Share(0.5), "50 % data", Some("50 %, one FIFO")),
    (Data::Share(1.0), "100 % data", Some("100 %, one FIFO")),
    (Data::Full, "control", Some("full, one FIFO")),
];

/// Times of the same length that a round has: a load each, with and without a FIFO, and full queues
/// without and with few requests.
const SLICES: u64 = 9;

pub(crate) fn run(bench: &mut Bench<'_>, engine: &Engine, seconds: f64) -> Result<Part, LoadError> {
    let shape = Shape {
        producers: PRODUCERS,
        ..Shape::one_to_one(bench.options)
    };
    let topics = topics_on_all_shards(engine, "control-other", shape.durability)?;
    let flooded_topics = topics_on_all_shards(engine, "control", shape.durability)?;
    let mut measured = Measured {
        flood: Flood::attach(&bench.clock, flooded_topics, &shape)?,
        engine,
        topics: &topics,
        full_per_s: 0.0,
    };
    bench.say("control: warming up");
    let warm_up_ns = warm_up_ns(200_000_000, seconds);
    measured.slice(bench, (Data::Full, false), REQUESTS_PER_S, warm_up_ns)?;

    let slice_ns = (seconds * 1e9) as u64 / ROUNDS / SLICES;
    let mut found = Found::new();
    let meter = Meter::start(engine)?;
    let end_ns = bench.clock.now_ns() + (seconds * 1e9) as u64;
    for n in 1..=ROUNDS {
        // On a slow machine emptying the queues takes longer than filling them was to take.
        if bench.stopped() || (n > 1 && bench.clock.now_ns() > end_ns) {
            break;
        }
        bench.say(&format!("control: round {n} of {ROUNDS}"));
        found.round(bench, &mut measured, slice_ns)?;
    }
    bench.ring_rtt_ns(50_000_000)?;
    let mut part = Part::new("control", durability_name(shape.durability));
    let stats_read = meter.read(&mut part)?;
    part.verdict = measured.flood.verdict(&stats_read);
    part.title = format!(
        "topic and producer requests while {PRODUCERS} producers keep their queues full of {} B {} messages for four handlers; 1 client thread",
        shape.message_bytes,
        durability_name(shape.durability)
    );
    part.meaning = "whether the engine still answers when it is flooded: control goes before data";
    found.tell(&mut part, shape.message_bytes);
    let cost = pelton::limits::lane_cost((seconds * 1e9) as u64 / 50);
    part.figures.push((
        "second lane",
        format!(
            "{:.1} ns per data item through the inbox with it, {:.1} without: {:+.1} ns",
            cost.two_lanes_ns,
            cost.one_ring_ns,
            cost.two_lanes_ns - cost.one_ring_ns
        ),
    ));
    part.numbers.extend([
        ("data_item_two_lanes_ns".into(), cost.two_lanes_ns),
        ("data_item_one_ring_ns".into(), cost.one_ring_ns),
    ]);
    Ok(part)
}

/// The engine under test with its data.
struct Measured<'e> {
    flood: Flood,
    engine: &'e Engine,
    topics: &'e [Topic],
    /// Messages a second that went through when the queues were last kept full.
    full_per_s: f64,
}

impl<'e> Measured<'e> {
    /// Asks for `for_ns` beside that data, by way of one FIFO or not, and waits until all is done.
    fn slice(
        &mut self,
        bench: &Bench<'_>,
        (data, fifo): (Data, bool),
        requests_per_s: u64,
        for_ns: u64,
    ) -> Result<Asking<'e>, LoadError> {
        let mut asking = Asking::new(self.engine, self.topics, (requests_per_s, fifo));
        let data_per_s = match data {
            Data::Nothing => 0.0,
            Data::Share(share) => share * self.full_per_s,
            Data::Full => f64::INFINITY,
        };
        let (before, start_ns) = (self.flood.arrived(), bench.clock.now_ns());
        asking.run(bench, &mut self.flood, data_per_s, for_ns)?;
        self.flood.drain()?;
        asking.seconds = (bench.clock.now_ns() - start_ns) as f64 / 1e9;
        asking.arrived = self.flood.arrived() - before;
        if data == Data::Full && !fifo {
            let per_message = self.flood.expected() as f64 / self.flood.sent() as f64;
            self.full_per_s = asking.arrived as f64 / per_message / asking.seconds;
        }
        Ok(asking)
    }
}

/// What the rounds came to.
struct Found {
    /// By load: both lanes, one FIFO.
    latencies: Vec<[Histogram; 2]>,
    stats: Histogram,
    lag: Lag,
    full_percent: Histogram,
    /// With full queues.
    seconds: f64,
    arrived: u64,
    against_idle: Vec<Round>,
    against_fifo: Vec<Round>,
    against_no_control: Vec<Round>,
}

impl Found {
    fn new() -> Found {
        let empty = || Histogram::new(DIGITS);
        Found {
            latencies: LOADS.map(|_| [empty(), empty()]).into(),
            stats: empty(),
            lag: Lag::new(),
            full_percent: empty(),
            seconds: 0.0,
            arrived: 0,
            against_idle: Vec::new(),
            against_fifo: Vec::new(),
            against_no_control: Vec::new(),
        }
    }

    /// Every load, one after the other.
    fn round(
        &mut self,
        bench: &Bench<'_>,
        measured: &mut Measured<'_>,
        slice_ns: u64,
    ) -> Result<(), LoadError> {
        let neighbours = Neighbours::now();
        let mut p99 = [[None; 2]; LOADS.len()];
        for (load, (data, _, fifo)) in LOADS.into_iter().enumerate() {
            for by_fifo in [false, true] {
                if by_fifo && fifo.is_none() {
                    continue;
                }
                let asking = measured.slice(bench, (data, by_fifo), REQUESTS_PER_S, slice_ns)?;
                let way = usize::from(by_fifo);
                self.latencies[load][way].merge(&asking.control);
                p99[load][way] = asking.control.quantile(9_900).map(|ns| ns as f64);
                if data == Data::Full && !by_fifo {
                    self.stats.merge(&asking.stats);
                    self.lag.merge(&asking.lag);
                    self.full_percent.merge(&asking.full_percent);
                    self.seconds += asking.seconds;
                    self.arrived += asking.arrived;
                }
            }
        }
        let mut data_per_s = |requests_per_s| {
            let asking = measured.slice(bench, (Data::Full, false), requests_per_s, slice_ns)?;
            Ok::<f64, LoadError>(asking.arrived as f64 / asking.seconds)
        };
        let (alone_per_s, beside_per_s) = (data_per_s(0)?, data_per_s(FEW_REQUESTS_PER_S)?);
        let others = neighbours.share();
        let round = |product, raw| Round {
            product,
            raw,
            others,
        };
        let [[idle, _], .., [full, fifo]] = p99;
        let of_full = |raw: Option<f64>| Some(round(full?, raw?));
        self.against_idle.extend(of_full(idle));
        self.against_fifo.extend(of_full(fifo));
        self.against_no_control
            .push(round(beside_per_s, alone_per_s));
        Ok(())
    }

    fn tell(self, part: &mut Part, message_bytes: usize) {
        part.seconds = self.seconds;
        if self.seconds > 0.0 {
            part.achieved_per_s = self.arrived as f64 / self.seconds;
        }
        part.bytes_per_s = part.achieved_per_s * message_bytes as f64;
        for ((data, name, fifo_name), [lanes, fifo]) in LOADS.into_iter().zip(self.latencies) {
            match data {
                Data::Full => part.control = lanes,
                _ => part.others.push((name, lanes)),
            }
            part.others.extend(fifo_name.map(|name| (name, fifo)));
        }
        let requests = part.control.count() + self.stats.count();
        part.figures.push((
            "requests",
            format!(
                "{} at fixed times, {REQUESTS_PER_S} a second; {} % of the queues full at the median request",
                units::count(requests),
                self.full_percent.quantile(5_000).unwrap_or(0)
            ),
        ));
        part.notes.push(
            "open loop: latency counts from the time a request was due to the answer in hand"
                .into(),
        );
        part.notes.push(
            "one FIFO: the request is sent when as much was delivered as was owed when it was due"
                .into(),
        );
        part.others.push(("statistics", self.stats));
        part.lag = self.lag;
        let compared = [
            Comparison::of_rounds(
                "control_p99_vs_idle_p99",
                "p99",
                "the same requests with nothing else to do",
                Figure::LatencyNs,
                &self.against_idle,
            ),
            Comparison::of_rounds(
                "control_p99_vs_one_fifo_p99",
                "p99",
                "the same requests behind the data, in one FIFO",
                Figure::LatencyNs,
                &self.against_fifo,
            ),
            Comparison::of_rounds(
                "data_rate_vs_no_control",
                "data with 100 requests/s",
                "the same data with none",
                Figure::MessagesPerSecond,
                &self.against_no_control,
            ),
        ];
        part.comparisons.extend(compared.into_iter().flatten());
        if self.against_idle.is_empty() {
            part.notes.push(
                "no ratio of latencies: too few requests for a p99 in a round; give a --duration of 30 or more"
                    .into(),
            );
        }
    }
}

/// Requests at fixed times, and what became of them.
struct Asking<'e> {
    engine: &'e Engine,
    topics: &'e [Topic],
    requests_per_s: u64,
    /// They go behind the data that was there when they were due.
    fifo: bool,
    /// Their numbers and due times, and the deliveries that are before them.
    queued: VecDeque<(u64, u64, u64)>,
    /// Due times and answers to come.
    under_way: Vec<(u64, Asked)>,
    /// Due time to answer, in nanoseconds.
    control: Histogram,
    stats: Histogram,
    lag: Lag,
    /// How many of the queues were full when a request was due.
    full_percent: Histogram,
    /// How long it took until everything was done, and the deliveries until then.
    seconds: f64,
    arrived: u64,
}

/// A request whose answer has not been seen.
enum Asked {
    Topic(Pending<Result<Topic, TopicError>>),
    Producer(Box<Pending<Result<Producer, ProducerError>>>),
    Stats(Pending<Result<EngineStats, StatsError>>),
}

/// What an answer brings; dropped outside the measured time. That a producer goes is a request of its
/// own that nobody waits for.
enum Answered {
    Topic(#[expect(dead_code, reason = "kept until it was timed")] Topic),
    Producer(#[expect(dead_code, reason = "kept until it was timed")] Box<Producer>),
    Stats,
}

impl<'e> Asking<'e> {
    fn new(
        engine: &'e Engine,
        topics: &'e [Topic],
        (requests_per_s, fifo): (u64, bool),
    ) -> Asking<'e> {
        Asking {
            engine,
            topics,
            requests_per_s,
            fifo,
            queued: VecDeque::new(),
            under_way: Vec::new(),
            control: Histogram::new(DIGITS),
            stats: Histogram::new(DIGITS),
            lag: Lag::new(),
            full_percent: Histogram::new(DIGITS),
            seconds: 0.0,
            arrived: 0,
        }
    }

    /// Asks for `for_ns` beside so much data, and waits for the last answers.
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
        let (data_start_ns, start_ns) = (clock.now_ns(), clock.now_ns() + FILL_NS);
        let mut schedule = Schedule::new(pace, start_ns);
        let mut sent = 0;
        loop {
            let now_ns = clock.now_ns();
            let over = now_ns >= start_ns + for_ns || bench.stopped();
            if over && self.queued.is_empty() && self.under_way.is_empty() {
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
                self.ask(n, due_ns);
            }
            self.settle(clock)?;
            let due = data_per_s * (now_ns - data_start_ns) as f64 / 1e9;
            if (sent as f64) < due {
                sent += flood.step()?;
            }
        }
    }

    /// Opening a topic that is open, a producer, or now and then statistics.
    fn ask(&mut self, n: u64, due_ns: u64) {
        let topic = &self.topics[n as usize % self.topics.len()];
        let asked = match () {
            () if n % STATS_EVERY == STATS_EVERY - 1 => Asked::Stats(self.engine.begin_stats()),
            () if n.is_multiple_of(2) => {
                let again = self.engine.topic(topic.name());
                Asked::Topic(again.durability(topic.durability()).begin())
            }
            () => Asked::Producer(Box::new(topic.producer().queue(2).begin())),
        };
        self.under_way.push((due_ns, asked));
    }

    /// Times the answers that have come.
    fn settle(&mut self, clock: &Clock) -> Result<(), LoadError> {
        let mut i = 0;
        while let Some((due_ns, asked)) = self.under_way.get_mut(i) {
            let Some(answer) = asked.try_take() else {
                i += 1;
                continue;
            };
            let took_ns = clock.now_ns() - *due_ns;
            match answer? {
                Answered::Stats => self.stats.record(took_ns),
                Answered::Topic(_) | Answered::Producer(_) => self.control.record(took_ns),
            }
            self.under_way.swap_remove(i);
        }
        Ok(())
    }
}

impl Asked {
    fn try_take(&mut self) -> Option<Result<Answered, LoadError>> {
        Some(match self {
            Asked::Topic(pending) => pending
                .try_take()?
                .map(Answered::Topic)
                .map_err(LoadError::engine),
            Asked::Producer(pending) => pending
                .try_take()?
                .map(|producer| Answered::Producer(Box::new(producer)))
                .map_err(LoadError::engine),
            Asked::Stats(pending) => pending
                .try_take()?
                .map(|_| Answered::Stats)
                .map_err(LoadError::engine),
        })
    }
}
