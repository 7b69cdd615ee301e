//! The `move` scenario: repeatedly moves a topic between two busy shards.

use pelton::balancing::MoveRecord;
use pelton::{Engine, Pending};
use pelton_metrics::Histogram;

use crate::DIGITS;
use crate::bench::Bench;
use crate::error::LoadError;
use crate::report::{Moves, Part};
use crate::runs::session::{Session, Target};
use crate::scenario::{durability_name, warm_up_ns};
use crate::units;
use crate::workload::schedule::{Pace, Schedule};
use crate::workload::spec::Workload;

/// Maximum moves per run.
const MOVES: u64 = 1_000;

/// Offered load as a percentage of the saturated throughput.
const LOAD_PERCENT: u64 = 70;

/// Time spent measuring the saturated throughput.
const FULL_SPEED_NS: u64 = 500_000_000;

/// Each consumer's permits.
const WINDOW: u32 = 512;

/// Polling interval for the pending move.
const POLL_NS: u64 = 20_000;

pub(crate) fn run(bench: &mut Bench<'_>, engine: &Engine, seconds: f64) -> Result<Part, LoadError> {
    let workload = Workload {
        topics: engine.shards(),
        bulk: true,
        window: WINDOW,
        ..bench.options.workloads[0].clone()
    };
    let mut session = Session::open(
        bench,
        Target::Engine(engine),
        std::slice::from_ref(&workload),
        Vec::new(),
    )?;
    let driver = &mut session.drivers[0];
    // The first topic is on shard 0.
    let mut mover = Mover::new(engine, driver.partition_name(0).to_owned());
    driver.start()?;
    bench.progress("move: measuring peak throughput");
    let start_ns = driver.now_ns();
    driver.run(
        &mut workload.schedule(start_ns),
        start_ns + warm_up_ns(FULL_SPEED_NS, seconds),
    )?;
    driver.drain()?;
    let full_per_s =
        driver.measurements.messages as f64 * 1e9 / (driver.now_ns() - start_ns) as f64;
    let messages_per_s = full_per_s as u64 * LOAD_PERCENT / 100;

    bench.progress(&format!("move: {MOVES} times at {LOAD_PERCENT} % load"));
    session.begin()?;
    let driver = &mut session.drivers[0];
    let start_ns = driver.now_ns();
    let pace = Pace::Rate {
        messages_per_s: messages_per_s.max(1),
        batch: 1,
    };
    let mut schedule = Schedule::new(pace, start_ns);
    let end_ns = start_ns + (seconds * 1e9) as u64;
    while driver.now_ns() < end_ns && !mover.is_done() && !bench.stopped() && !driver.is_stalled() {
        mover.step()?;
        let poll_ns = driver.now_ns() + POLL_NS;
        driver.run(&mut schedule, poll_ns)?;
    }
    mover.finish()?;
    driver.drain()?;
    let busy_s = (driver.now_ns() - start_ns) as f64 / 1e9;
    let mut part = session.parts(busy_s)?.remove(0);
    part.name = bench.options.name.into();
    part.offered_per_s = Some(messages_per_s as f64);
    part.title = format!(
        "a topic of single messages of {}, {}, moved between {} shards at {LOAD_PERCENT} % load; 1 client thread",
        workload.sizes,
        durability_name(workload.durability),
        engine.shards()
    );
    part.description = "how long a topic is paused while it moves to another shard";
    mover.report(&mut part);
    Ok(part)
}

/// Moves one topic back and forth.
struct Mover<'e> {
    engine: &'e Engine,
    topic: String,
    /// The next destination shard.
    to: u32,
    in_flight: Option<Pending<Result<MoveRecord, pelton::Error>>>,
    moves: Moves,
    pause: Histogram,
    /// Time from the request to its response.
    total: Histogram,
}

impl<'e> Mover<'e> {
    fn new(engine: &'e Engine, topic: String) -> Mover<'e> {
        Mover {
            engine,
            topic,
            to: 1,
            in_flight: None,
            moves: Moves::default(),
            pause: Histogram::unbounded(DIGITS),
            total: Histogram::unbounded(DIGITS),
        }
    }

    fn is_done(&self) -> bool {
        self.moves.count == MOVES
    }

    /// Starts a move, or polls the pending one.
    fn step(&mut self) -> Result<(), LoadError> {
        let Some(in_flight) = &mut self.in_flight else {
            let pending = self.engine.begin_move_topic(&self.topic, self.to, "bench");
            self.in_flight = Some(pending);
            return Ok(());
        };
        if let Some(moved) = in_flight.try_take() {
            self.in_flight = None;
            self.count(&moved.map_err(LoadError::engine)?);
        }
        Ok(())
    }

    /// Waits for the pending move.
    fn finish(&mut self) -> Result<(), LoadError> {
        if let Some(Ok(moved)) = self.in_flight.take().map(Pending::wait) {
            self.count(&moved.map_err(LoadError::engine)?);
        }
        Ok(())
    }

    fn count(&mut self, record: &MoveRecord) {
        self.to = record.from;
        self.moves.count += 1;
        self.moves.passed_on += record.passed_on;
        self.moves.redelivered_messages += record.redelivered_messages;
        self.pause.record(record.pause_ns);
        self.total
            .record(record.prepare_ns + record.pause_ns + record.settle_ns);
    }

    fn report(self, part: &mut Part) {
        part.figures.push((
            "moves",
            format!(
                "{}; {} acks and requests forwarded, {} messages redelivered",
                units::count(self.moves.count),
                units::count(self.moves.passed_on),
                units::count(self.moves.redelivered_messages)
            ),
        ));
        part.verdict.duplicated += self.moves.redelivered_messages;
        part.moves = Some(self.moves);
        part.pause = self.pause;
        part.others.push(("whole move", self.total));
    }
}
