//! The `channel` scenario of `pelton bench`: a stream and round trips, for a given time.
//!
//! The peer is that of the overview. It has the topic's capacity and guarantee, and spins as long.

use std::cell::RefCell;

use pelton::{Durability, Engine};

use super::checks::InOrder;
use super::measures::{Outcome, ends, round_trips, stream};
use super::peers::Like;
use super::queue::{CAPACITY, PerThread, Queue, Receiver, Sender};
use super::row::{RATE, Round, Row, STREAM_CPU};
use super::runner::{self, Plan};
use super::sending::Length;
use super::setup::watched;
use super::topics::SUBSCRIPTION;
use super::{peers, topics};
use crate::baseline::let_shards_park;
use crate::bench::rounds::ROUNDS;
use crate::bench::{Bench, Meter};
use crate::error::LoadError;
use crate::report::Part;
use crate::report::compare::Comparison;
use crate::scenario::durability_name;
use crate::verify::Verdict;

const MESSAGE_BYTES: usize = 64;

const TOPICS: [&str; 2] = ["channel-out", "channel-back"];

/// A queue in each direction between two threads.
trait Link {
    /// Measures a stream and round trips, and counts their messages.
    fn round(&mut self, each: Length, verdict: &mut Verdict) -> super::Result<Round>;
}

impl<S: Sender<MESSAGE_BYTES>, R: Receiver> Link for [Queue<S, PerThread<R>>; 2] {
    fn round(&mut self, each: Length, verdict: &mut Verdict) -> super::Result<Round> {
        let stream = count(stream(ends(&mut self[0]), each)?, verdict);
        Ok(count(round_trips(self, each)?, verdict).with_stream(stream))
    }
}

/// Adds the messages of `outcome` to `verdict`, and returns its round.
fn count(outcome: Outcome<InOrder<MESSAGE_BYTES>>, verdict: &mut Verdict) -> Round {
    let sent = outcome.sent[0];
    // The end marker counts, because it is acked.
    verdict.published += 1;
    verdict.delivered += 1;
    for InOrder { received, wrong } in outcome.checks {
        verdict.published += sent;
        verdict.delivered += received;
        verdict.out_of_order += wrong;
        verdict.lost += sent.saturating_sub(received);
        verdict.duplicated += received.saturating_sub(sent);
    }
    verdict.expected = verdict.published;
    outcome.round
}

/// For each ratio, its reading and what a report calls that.
const RATIOS: [(&str, &str); 4] = [
    (RATE, "rate"),
    (STREAM_CPU, "CPU time for a message"),
    ("p50", "request and reply p50"),
    ("p99", "request and reply p99"),
];

/// The names in a report, which differ by durability because `mix` has all three parts.
struct Labels {
    part: &'static str,
    peer: &'static str,
    keys: [&'static str; RATIOS.len()],
}

macro_rules! labels {
    ($part:literal, $peer:literal, $key:literal) => {
        Labels {
            part: $part,
            peer: concat!($peer, " with equal room and spinning"),
            keys: [
                concat!("rate_vs_equal_", $key),
                concat!("cpu_vs_equal_", $key),
                concat!("reply_p50_vs_equal_", $key),
                concat!("reply_p99_vs_equal_", $key),
            ],
        }
    };
}

impl Labels {
    fn of(durability: Durability) -> Labels {
        match durability {
            Durability::Memory | Durability::NonPersistent => {
                labels!("channel", "a crossbeam channel", "channel")
            }
            Durability::Written => {
                labels!("channel, written", "pwrite, then a channel", "written_file")
            }
            Durability::Synced => labels!(
                "channel, synced",
                "a group-commit thread between channels",
                "group_commit"
            ),
        }
    }
}

/// Opens a peer for each direction.
fn open_peer(bench: &mut Bench<'_>, durability: Durability) -> super::Result<Box<dyn Link>> {
    let out = Like::ROUND_TRIPS;
    // Only one reply is on its way at a time.
    let back = out.with_slots(CAPACITY);
    let mut dir = |name| bench.work()?.sub(&format!("peer-{name}"));
    Ok(match durability {
        Durability::Memory | Durability::NonPersistent => {
            Box::new([out, back].map(|like| peers::channel(like, 1, 1)))
        }
        Durability::Written => Box::new([
            peers::written(out, &dir("out")?)?,
            peers::written(back, &dir("back")?)?,
        ]),
        Durability::Synced => Box::new([
            peers::synced(out, &dir("out")?, 1)?,
            peers::synced(back, &dir("back")?, 1)?,
        ]),
    })
}

/// Measures a topic and its peer, for `seconds` in all.
pub(crate) fn run(
    bench: &mut Bench<'_>,
    engine: &Engine,
    durability: Durability,
    seconds: f64,
) -> Result<Part, LoadError> {
    let measure = || measure(bench, engine, durability, seconds);
    watched(engine, seconds, measure).map_err(LoadError::engine)?
}

fn measure(
    bench: &mut Bench<'_>,
    engine: &Engine,
    durability: Durability,
    seconds: f64,
) -> Result<Part, LoadError> {
    let labels = Labels::of(durability);
    let open = |name| topics::attach(&engine.topic(name).durability(durability).open()?, 1, 1);
    let [out, back] = TOPICS.map(|name| open(name).map_err(LoadError::engine));
    let ours = RefCell::new(([out?, back?], Verdict::default()));
    // In each round, both sides have a stream and round trips.
    let slice_ns = (seconds * 1e9) as u64 / ROUNDS / 4;
    let slice = Length::Ns(slice_ns);
    let mut rows = vec![Row::new(labels.part, |_| {
        let (topics, verdict) = &mut *ours.borrow_mut();
        topics.round(slice, verdict)
    })];
    if bench.options.baselines {
        let peer = RefCell::new(open_peer(bench, durability).map_err(LoadError::engine)?);
        rows.push(Row::new(labels.peer, move |_| {
            let_shards_park();
            peer.borrow_mut().round(slice, &mut Verdict::default())
        }));
    }
    let meter = Meter::start(engine)?;
    let mut measured = runner::measure(&rows, &Plan::default(), bench.watch());
    runner::verdict(&measured)?;
    measured.resize_with(2, Default::default);
    drop(rows);
    let mut part = Part::new(labels.part, durability_name(durability));
    let mut topics;
    (topics, part.verdict) = ours.into_inner();
    for (_, consumer) in topics.iter_mut().map(Queue::ends) {
        consumer.flush_acks().map_err(LoadError::engine)?;
    }
    let stats = meter.read(&mut part)?;
    let subscriptions = TOPICS
        .iter()
        .filter_map(|it| stats.subscription(it, SUBSCRIPTION));
    part.verdict.acked = subscriptions.map(|it| it.acked_messages).sum();
    let rounds = measured[0].rounds();
    part.rate_samples = rounds.iter().filter_map(|it| it.value(RATE)).collect();
    let seconds = rounds.len() as f64 * slice_ns as f64 / 1e9;
    let messages = (part.rate_samples.iter().sum::<f64>() * slice_ns as f64 / 1e9) as u64;
    part.set_rates(messages, messages * MESSAGE_BYTES as u64, seconds);
    let names = ["request and reply", "the same, equal peer"];
    part.others = Vec::from_iter(names.into_iter().zip(measured.iter().map(|it| it.waits())));
    for ((reading, what), name) in RATIOS.into_iter().zip(labels.keys) {
        // The busy threads are in this process, and their time would hide that of the queue.
        if reading == STREAM_CPU && bench.options.busy {
            continue;
        }
        let comparison = measured[0].against(&measured[1], reading);
        part.comparisons.extend(comparison.map(|it| Comparison {
            name,
            what,
            against: labels.peer,
            ..it
        }));
    }
    part.title = format!(
        "messages of {MESSAGE_BYTES} B, {}; one thread sends, and another receives and acks",
        part.durability
    );
    part.description = "a topic in place of a channel: a stream, and requests with replies";
    Ok(part)
}
