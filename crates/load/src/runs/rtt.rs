//! The `rtt` scenario: publish-to-delivery latency with one message in flight.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Acquire, Ordering::Relaxed, Ordering::Release},
};

use pelton::threading::Clock;
use pelton::{Engine, InitialPosition, Message, Topic, Verdict as HandlerVerdict};
use pelton_metrics::Histogram;

use crate::DIGITS;
use crate::bench::rounds::{ROUNDS, Rounds};
use crate::bench::{Bench, Shape, topics_on_all_shards, warm_up_ns};
use crate::error::LoadError;
use crate::report::Part;
use crate::runs::session::Session;
use crate::scenario::durability_name;
use crate::units;
use crate::verify::Verdict;
use crate::workload::payload::Header;

/// Warm-up messages, which let the shard's adaptive spin budget converge.
const WARM_UP: u64 = 20_000;
/// Warm-up time limit. If both threads share a CPU, each message takes a time slice.
const WARM_UP_NS: u64 = 500_000_000;
/// The fewest messages in a round, since a histogram reports no median of fewer.
const ROUND_MESSAGES_MIN: u64 = 20;

pub(crate) fn run(bench: &mut Bench<'_>, engine: &Engine, seconds: f64) -> Result<Part, LoadError> {
    let shape = Shape::one_to_one(bench.options);
    let mut session = Session::on_all_shards(bench, engine, "rtt", &shape)?;
    session.driver.open_windows()?;
    let topics = topics_on_all_shards(engine, "rtt-handler", shape.durability)?;
    let mut probe = HandlerProbe::attach(&topics[0], shape.message_bytes)?;
    bench.progress("rtt: warming up");
    let warm_ns = session.driver.now_ns() + warm_up_ns(WARM_UP_NS, seconds);
    for n in 0..WARM_UP {
        if bench.stopped() || (n > 0 && session.driver.now_ns() >= warm_ns) {
            break;
        }
        session.driver.round_trip()?;
        probe.once(&bench.clock)?;
    }
    session.driver.drain()?;
    probe.latency.clear();
    let round_ns = (seconds * 1e9) as u64 / ROUNDS;
    let mut busy_s = 0.0;
    session.begin()?;
    Rounds::new("rtt:").run(bench, |bench, _| {
        let start_ns = session.driver.now_ns();
        repeat(bench, round_ns * 3 / 4, || session.driver.round_trip())?;
        busy_s += (session.driver.now_ns() - start_ns) as f64 / 1e9;
        repeat(bench, round_ns / 4, || probe.once(&bench.clock))?;
        Ok([])
    })?;
    session.driver.drain()?;
    let mut part = session.part("rtt", busy_s)?;
    part.verdict.merge(&probe.verdict());
    part.others.push(("handler", probe.latency.clone()));
    part.title = format!(
        "one message of {} B in flight, {}; 1 shard thread, 1 client thread, both spinning",
        shape.message_bytes,
        durability_name(shape.durability)
    );
    part.description = "publish-to-delivery latency on an otherwise idle engine; on a memory topic, only the handler is on another thread";
    Ok(part)
}

/// Calls `send` for `for_ns`. On a busy host each message can take a time slice, so a short round
/// continues until it has a median.
fn repeat(
    bench: &Bench<'_>,
    for_ns: u64,
    mut send: impl FnMut() -> Result<(), LoadError>,
) -> Result<(), LoadError> {
    let start_ns = bench.clock.now_ns();
    let mut sent = 0;
    while (sent < ROUND_MESSAGES_MIN || bench.clock.now_ns() - start_ns < for_ns)
        && !bench.stopped()
    {
        send()?;
        sent += 1;
    }
    Ok(())
}

/// Measures delivery to a handler on the shard thread.
struct HandlerProbe {
    producer: pelton::Producer,
    state: Arc<HandlerState>,
    _guard: pelton::HandlerGuard,
    payload: Vec<u8>,
    sent: u64,
    latency: Histogram,
}

/// Written by the shard's thread, read by the client's.
#[derive(Default)]
struct HandlerState {
    at_ns: AtomicU64,
    count: AtomicU64,
    out_of_order: AtomicU64,
}

impl HandlerProbe {
    fn attach(topic: &Topic, message_bytes: usize) -> Result<HandlerProbe, LoadError> {
        let state = Arc::new(HandlerState::default());
        let shared = Arc::clone(&state);
        let clock = Clock::new();
        let guard = topic
            .subscribe("handler")
            .initial(InitialPosition::Earliest)
            .handler(move |delivery| {
                let now_ns = clock.now_ns();
                let count = shared.count.load(Relaxed);
                let expected = Header::of_first(delivery.messages()).map(|header| header.sequence);
                if expected != Some(count) {
                    shared.out_of_order.fetch_add(1, Relaxed);
                }
                shared.count.store(count + 1, Relaxed);
                shared.at_ns.store(now_ns, Release);
                HandlerVerdict::Ack
            })
            .map_err(LoadError::engine)?;
        Ok(HandlerProbe {
            producer: topic.producer().open().map_err(LoadError::engine)?,
            state,
            _guard: guard,
            payload: vec![crate::workload::payload::FILL; message_bytes],
            sent: 0,
            latency: Histogram::unbounded(DIGITS),
        })
    }

    fn once(&mut self, clock: &Clock) -> Result<(), LoadError> {
        self.state.at_ns.store(0, Relaxed);
        let intended_ns = clock.now_ns();
        let header = Header {
            producer: 0,
            key: 0,
            sequence: self.sent,
            intended_ns,
        };
        header.write(&mut self.payload);
        let message = Message::new(&self.payload).intended_ns(intended_ns);
        self.producer
            .send_message(message)
            .map_err(LoadError::engine)?;
        self.sent += 1;
        let mut polls = 0_u64;
        loop {
            let at_ns = self.state.at_ns.load(Acquire);
            if at_ns != 0 {
                self.latency.record(at_ns.saturating_sub(intended_ns));
                return Ok(());
            }
            std::hint::spin_loop();
            polls += 1;
            if polls.is_multiple_of(1 << 20) && clock.now_ns() - intended_ns > 10_000_000_000 {
                return Err(LoadError::engine(format!(
                    "a handler was not called within {} of a publish; please report this bug",
                    units::duration(10_000_000_000)
                )));
            }
        }
    }

    fn verdict(&self) -> Verdict {
        let delivered = self.state.count.load(Relaxed);
        Verdict {
            published: self.sent,
            expected: self.sent,
            delivered: delivered.min(self.sent),
            acked: delivered.min(self.sent),
            lost: self.sent.saturating_sub(delivered),
            duplicated: delivered.saturating_sub(self.sent),
            out_of_order: self.state.out_of_order.load(Relaxed),
            ..Verdict::default()
        }
    }
}
