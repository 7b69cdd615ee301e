//! A topic that goes to and fro between two busy shards.

use pelton::{Engine, MoveError, MoveRecord, Pending};
use pelton_metrics::Histogram;

use crate::DIGITS;
use crate::bench::{Bench, Meter, Shape, part_of, warm_up_ns};
use crate::client::embedded::Client;
use crate::error::LoadError;
use crate::report::{Moves, Part};
use crate::scenario::durability_name;
use crate::units;
use crate::workload::schedule::{Pace, Schedule};

/// Moves of one run, unless its time is over before.
const MOVES: u64 = 1_000;

/// Part of what goes through that the shards are given, in percent.
const LOAD_PERCENT: u64 = 70;

/// Time in which it is found out what goes through.
const FULL_SPEED_NS: u64 = 500_000_000;

/// Between two looks at the move that is going on.
const LOOK_NS: u64 = 20_000;

pub(crate) fn run(bench: &mut Bench<'_>, engine: &Engine, seconds: f64) -> Result<Part, LoadError> {
    let shape = Shape::one_to_one(bench.options);
    let mut client = bench.client(engine, "move", &shape)?;
    client.open_windows()?;
    bench.say("move: at full speed");
    let (start_ns, full_ns) = (client.now_ns(), warm_up_ns(FULL_SPEED_NS, seconds));
    client.run(&mut Schedule::new(Pace::Saturated, 0), start_ns + full_ns)?;
    client.drain()?;
    let full_s = (client.now_ns() - start_ns) as f64 / 1e9;
    let messages_per_s = (client.seen.messages as f64 / full_s) as u64 * LOAD_PERCENT / 100;
    client.restart();

    bench.say(&format!("move: {MOVES} times at {LOAD_PERCENT} % load"));
    let meter = Meter::start(engine)?;
    let start_ns = client.now_ns();
    let pace = Pace::Rate {
        messages_per_s: messages_per_s.max(1),
        batch: 1,
    };
    let mut schedule = Schedule::new(pace, start_ns);
    let mut mover = Mover::new(engine, &client);
    let end_ns = start_ns + (seconds * 1e9) as u64;
    while client.now_ns() < end_ns && !mover.is_done() && !bench.stopped() && !client.stalled {
        mover.step()?;
        let look_ns = client.now_ns() + LOOK_NS;
        client.run(&mut schedule, look_ns)?;
    }
    mover.finish()?;
    client.drain()?;
    let busy_s = (client.now_ns() - start_ns) as f64 / 1e9;
    let mut part = part_of("move", &shape, &mut client, busy_s);
    meter.stop(&mut client, &mut part)?;
    part.verdict = client.seen.verifier.verdict();
    part.offered_per_s = Some(messages_per_s as f64);
    part.title = format!(
        "a topic of single messages of {} B, {}, moved between {} shards at {LOAD_PERCENT} % load; 1 client thread",
        shape.message_bytes,
        durability_name(shape.durability),
        engine.shards()
    );
    part.meaning = "how long a topic stands still when the balancer takes it to another shard";
    mover.tell(&mut part);
    Ok(part)
}

/// Has a topic moved, again and again.
struct Mover<'e> {
    engine: &'e Engine,
    topic: String,
    /// Where it goes next.
    to: u32,
    under_way: Option<Pending<Result<MoveRecord, MoveError>>>,
    moves: Moves,
    pause: Histogram,
    /// From the request to its answer.
    whole: Histogram,
}

impl<'e> Mover<'e> {
    fn new(engine: &'e Engine, client: &Client) -> Mover<'e> {
        // The first one lives on the first shard.
        let (topic, ..) = client.subscriptions().swap_remove(0);
        Mover {
            engine,
            topic,
            to: 1,
            under_way: None,
            moves: Moves::default(),
            pause: Histogram::new(DIGITS),
            whole: Histogram::new(DIGITS),
        }
    }

    fn is_done(&self) -> bool {
        self.moves.count == MOVES
    }

    /// Begins a move if none is going on, else looks whether it is over.
    fn step(&mut self) -> Result<(), LoadError> {
        let Some(under_way) = &mut self.under_way else {
            let move_it = self.engine.begin_move_topic(&self.topic, self.to, "bench");
            self.under_way = Some(move_it);
            return Ok(());
        };
        if let Some(moved) = under_way.try_take() {
            self.under_way = None;
            self.count(&moved.map_err(LoadError::engine)?);
        }
        Ok(())
    }

    /// Waits for the move that is going on.
    fn finish(&mut self) -> Result<(), LoadError> {
        if let Some(Ok(moved)) = self.under_way.take().map(Pending::wait) {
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
        self.whole
            .record(record.prepare_ns + record.pause_ns + record.settle_ns);
    }

    fn tell(self, part: &mut Part) {
        part.figures.push((
            "moves",
            format!(
                "{}; {} acks and requests passed on, {} messages redelivered",
                units::count(self.moves.count),
                units::count(self.moves.passed_on),
                units::count(self.moves.redelivered_messages)
            ),
        ));
        part.verdict.duplicated += self.moves.redelivered_messages;
        part.moves = Some(self.moves);
        part.pause = self.pause;
        part.others.push(("whole move", self.whole));
    }
}
