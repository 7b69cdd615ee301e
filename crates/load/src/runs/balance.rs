//! The `balance` scenario: overloads one shard and lets the balancer move topics off it.

use std::{collections::BTreeMap, time::Duration};

use crossbeam_channel::{Receiver, Sender as Arrivals, after, unbounded};
use pelton::balancing::TopicMoved;
use pelton::threading::Clock;
use pelton::{Durability, Engine, HandlerGuard, InitialPosition, Topic};
use pelton_metrics::Histogram;

use crate::DIGITS;
use crate::bench::{Bench, Meter};
use crate::error::LoadError;
use crate::report::Part;
use crate::runs::sender::Sender;
use crate::scenario::durability_name;
use crate::units;
use crate::verify::Verifier;
use crate::workload::payload::Header;
use crate::workload::schedule::{Lag, Pace, Schedule};
use crate::workload::wait::STALL_NS;

/// The n-th topic gets n times the rate of the first.
const TOPICS: usize = 20;

/// Simulated processing time per message.
const WORK_NS: u64 = 20_000;

/// Total handler load as a percentage of one shard's capacity.
const LOAD_PERCENT: u64 = 130;

/// Polling interval of the send loop.
const TICK: Duration = Duration::from_micros(500);

const SECOND_NS: u64 = 1_000_000_000;

pub(crate) fn run(bench: &mut Bench<'_>, engine: &Engine, seconds: f64) -> Result<Part, LoadError> {
    let messages = &bench.options.workloads[0];
    let (durability, message_bytes) = (messages.durability, messages.sizes.largest());
    let topics = topics_on_first_shard(engine, durability)?;
    let mut workload = Workload::attach(&bench.clock, &topics, message_bytes)?;
    let meter = Meter::start(engine)?;
    // Run unbalanced for a sixth of the time, as a reference.
    let before = (seconds / 6.0).ceil() as usize;
    bench.progress(&format!("balance: {TOPICS} topics on one shard"));
    let mut measured = Vec::new();
    while measured.len() < before && !bench.stopped() {
        measured.push(workload.second()?);
    }
    bench.progress("balance: balancer enabled");
    let acting_ns = bench.clock.now_ns();
    engine.balance().act().map_err(LoadError::engine)?;
    while (measured.len() as f64) < seconds && !bench.stopped() {
        measured.push(workload.second()?);
    }
    engine.balance().pause().map_err(LoadError::engine)?;
    let moved = engine.balance().history().map_err(LoadError::engine)?;
    workload.drain();

    let mut part = Part::new("balance", durability_name(durability));
    let stats = meter.read(&mut part, [0; 2], 0)?;
    for topic in &topics {
        if let Some(found) = stats.subscription(topic.name(), SUBSCRIPTION) {
            workload
                .verifier
                .engine_acked(topic.name(), found.acked_messages);
        }
    }
    part.verdict = workload.verifier.verdict();
    part.title = format!(
        "{TOPICS} unevenly loaded topics totalling {LOAD_PERCENT} % of one shard's capacity, all on the first of {} shards; {} us of work per message; 1 client thread",
        engine.shards(),
        WORK_NS / 1_000
    );
    part.description = "time to rebalance an overloaded shard, and the effect on moved topics";
    part.offered_per_s = Some(workload.offered_per_s as f64);
    part.lag = workload.lag;
    report(&mut part, measured, before, acting_ns, &moved);
    part.bytes_per_s = part.achieved_per_s * message_bytes as f64;
    Ok(part)
}

const SUBSCRIPTION: &str = "work";

fn topics_on_first_shard(engine: &Engine, durability: Durability) -> Result<Vec<Topic>, LoadError> {
    let mut found = Vec::new();
    for i in 0.. {
        if found.len() == TOPICS {
            break;
        }
        let name = format!("balance-{i}");
        let topic = engine.topic(&name).durability(durability).open();
        let topic = topic.map_err(LoadError::engine)?;
        match topic.shard() {
            0 => found.push(topic),
            _ => engine.delete_topic(&name).map_err(LoadError::engine)?,
        }
    }
    Ok(found)
}

/// The topic index, header and arrival time of a delivery.
type Arrival = (usize, Option<Header>, u64);

/// The producers and handlers of all topics.
struct Workload {
    clock: Clock,
    senders: Vec<(Sender, Schedule)>,
    verifier: Verifier,
    arrived: Receiver<Arrival>,
    offered_per_s: u64,
    lag: Lag,
    next_second_ns: u64,
    _guards: Vec<HandlerGuard>,
}

/// The deliveries of one second.
struct Second {
    latency: Histogram,
    end_ns: u64,
}

impl Workload {
    fn attach(
        clock: &Clock,
        topics: &[Topic],
        message_bytes: usize,
    ) -> Result<Workload, LoadError> {
        let (arrivals, arrived) = unbounded();
        let mut senders = Vec::new();
        let mut guards = Vec::new();
        let mut verifier = Verifier::new(topics.len(), topics.len());
        let offered_per_s = SECOND_NS / WORK_NS * LOAD_PERCENT / 100;
        let shares = (1..=topics.len() as u64).sum::<u64>();
        let start_ns = clock.now_ns();
        for (index, topic) in topics.iter().enumerate() {
            let subscription = verifier.add_subscription(topic.name(), index..index + 1);
            verifier.add_consumer(subscription);
            guards.push(attach_handler(
                topic,
                clock.clone(),
                index,
                arrivals.clone(),
            )?);
            let sender = Sender::open(topic, index, message_bytes)?;
            let pace = Pace::Rate {
                messages_per_s: offered_per_s * (index as u64 + 1) / shares,
                batch: 1,
            };
            senders.push((sender, Schedule::new(pace, start_ns)));
        }
        Ok(Workload {
            clock: clock.clone(),
            senders,
            verifier,
            arrived,
            offered_per_s,
            lag: Lag::new(),
            next_second_ns: start_ns + SECOND_NS,
            _guards: guards,
        })
    }

    /// Runs the schedule for one second. Messages that find a full queue are skipped.
    fn second(&mut self) -> Result<Second, LoadError> {
        let mut latency = Histogram::unbounded(DIGITS);
        loop {
            let now_ns = self.clock.now_ns();
            for (sender, schedule) in &mut self.senders {
                while let Some(due_ns) = schedule.next_ns(now_ns).filter(|&ns| ns <= now_ns) {
                    let taken = sender.try_send(&mut self.verifier, due_ns)?;
                    self.lag.sent(due_ns, now_ns, !taken);
                    schedule.advance();
                }
            }
            self.collect(&mut latency);
            if now_ns >= self.next_second_ns {
                self.next_second_ns += SECOND_NS;
                let end_ns = now_ns;
                return Ok(Second { latency, end_ns });
            }
            let _ = after(TICK).recv();
        }
    }

    /// Verifies and times pending deliveries. Returns their number.
    fn collect(&mut self, latency: &mut Histogram) -> usize {
        let mut count = 0;
        for (index, header, arrived_ns) in self.arrived.try_iter() {
            count += 1;
            // Handlers do not use permits, so grant one per delivery.
            self.verifier.granted(index, 1);
            self.verifier.delivered_entry(index, 1);
            self.verifier.delivered(index, header);
            self.verifier.acked(index, 1);
            if let Some(header) = header {
                latency.record(arrived_ns.saturating_sub(header.intended_ns));
            }
        }
        count
    }

    /// Waits for all deliveries, giving up after [`STALL_NS`] without progress.
    fn drain(&mut self) {
        let mut rest = Histogram::unbounded(DIGITS);
        let mut progress_ns = self.clock.now_ns();
        while self.verifier.outstanding() > 0 {
            let now_ns = self.clock.now_ns();
            if self.collect(&mut rest) > 0 {
                progress_ns = now_ns;
            } else if now_ns - progress_ns > STALL_NS {
                break;
            }
            let _ = after(TICK).recv();
        }
    }
}

/// Attaches a handler that reports each message and spins for [`WORK_NS`].
fn attach_handler(
    topic: &Topic,
    clock: Clock,
    index: usize,
    arrivals: Arrivals<Arrival>,
) -> Result<HandlerGuard, LoadError> {
    let subscribe = topic.subscribe(SUBSCRIPTION);
    let handler = subscribe
        .initial(InitialPosition::Earliest)
        .handler(move |delivery| {
            let start_ns = clock.now_ns();
            // The receiver is gone if the run was stopped early.
            let _ = arrivals.send((index, Header::of_first(delivery.messages()), start_ns));
            while clock.now_ns() < start_ns + WORK_NS {
                std::hint::spin_loop();
            }
            pelton::Verdict::Ack
        });
    handler.map_err(LoadError::engine)
}

/// Reports the phases before, during and after balancing.
fn report(
    part: &mut Part,
    measured: Vec<Second>,
    before: usize,
    acting_ns: u64,
    moved: &[TopicMoved],
) {
    let done: Vec<_> = moved
        .iter()
        .filter_map(|one| one.ended.as_ref().ok())
        .collect();
    let last_ns = done
        .iter()
        .map(|it| it.requested_ns + it.prepare_ns + it.pause_ns)
        .max();
    let balanced_ns = last_ns.unwrap_or(acting_ns);
    let mut phases = ["before", "until balanced", "balanced"]
        .map(|name| (name, 0_u32, Histogram::unbounded(DIGITS)));
    for (i, second) in measured.into_iter().enumerate() {
        let phase = match () {
            () if i < before => 0,
            // The second that contains the last move counts as balancing.
            () if second.end_ns < balanced_ns + SECOND_NS => 1,
            () => 2,
        };
        phases[phase].1 += 1;
        phases[phase].2.merge(&second.latency);
    }
    let per_s = |(_, seconds, latency): &(&str, u32, Histogram)| {
        latency.count() as f64 / f64::from((*seconds).max(1))
    };
    let [before_per_s, _, after_per_s] = phases.each_ref().map(per_s);
    part.seconds = phases.iter().map(|phase| f64::from(phase.1)).sum();
    let arrived: u64 = phases.iter().map(|phase| phase.2.count()).sum();
    part.achieved_per_s = arrived as f64 / part.seconds.max(1.0);
    let mut by_topic = BTreeMap::<&str, u32>::new();
    for record in &done {
        *by_topic.entry(&record.topic).or_default() += 1;
    }
    for (topic, times) in by_topic.into_iter().filter(|&(_, times)| times > 1) {
        part.broken
            .push(format!("topic {topic} was moved {times} times"));
    }
    let pause_max_ns = done.iter().map(|record| record.pause_ns).max().unwrap_or(0);
    let balanced_s = (balanced_ns - acting_ns) as f64 / 1e9;
    part.figures.push((
        "balancer",
        format!(
            "{} topics moved in {balanced_s:.1} s, {} failed; longest pause {}",
            done.len(),
            moved.len() - done.len(),
            units::duration(pause_max_ns)
        ),
    ));
    part.figures.push((
        "messages/s",
        format!(
            "{} before, {} after",
            units::rate(before_per_s, "msg"),
            units::rate(after_per_s, "msg")
        ),
    ));
    part.numbers.extend([
        ("moves".to_owned(), done.len() as f64),
        ("balanced_after_s".to_owned(), balanced_s),
        ("pause_max_ns".to_owned(), pause_max_ns as f64),
        ("before_messages_per_s".to_owned(), before_per_s),
        ("after_messages_per_s".to_owned(), after_per_s),
    ]);
    part.others = phases.map(|(name, _, latency)| (name, latency)).into();
}
