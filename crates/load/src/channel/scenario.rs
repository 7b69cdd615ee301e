//! The `channel` scenario of `pelton bench`: a stream and round trips, for a given time.

use pelton::{Durability, Engine};
use pelton_metrics::Histogram;

use super::checks::InOrder;
use super::measures::{Length, Outcome, round_trips, stream};
use super::queue::{PerThread, Queue, Receiver, Sender};
use super::setup::watched;
use super::topics::SUBSCRIPTION;
use super::{peers, topics};
use crate::DIGITS;
use crate::baseline::let_shards_park;
use crate::bench::rounds::{ROUNDS, Rounds, Sample};
use crate::bench::{Bench, Meter};
use crate::error::LoadError;
use crate::report::Part;
use crate::report::compare::{Comparison, Figure};
use crate::scenario::durability_name;
use crate::verify::Verdict;

const MESSAGE_BYTES: usize = 64;

const TOPICS: [&str; 2] = ["channel-out", "channel-back"];

/// A queue in each direction between two threads.
trait Link {
    /// Returns the rate of a stream and the times of round trips, and counts their messages.
    fn round(&mut self, each: Length, verdict: &mut Verdict)
    -> Result<(f64, Histogram), LoadError>;
}

impl<S: Sender<MESSAGE_BYTES>, R: Receiver> Link for [Queue<S, PerThread<R>>; 2] {
    fn round(
        &mut self,
        each: Length,
        verdict: &mut Verdict,
    ) -> Result<(f64, Histogram), LoadError> {
        let rate = stream(&mut self[0], each).map_err(LoadError::engine)?;
        let times = round_trips(self, each).map_err(LoadError::engine)?;
        Ok((count(rate, verdict), count(times, verdict)))
    }
}

/// Adds the messages of `outcome` to `verdict`, and returns its value.
fn count<T>(outcome: Outcome<T, InOrder<MESSAGE_BYTES>>, verdict: &mut Verdict) -> T {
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
    outcome.value
}

/// The names in a report, which differ by durability because `mix` has all three parts.
struct Labels {
    part: &'static str,
    peer: &'static str,
    rate_ratio: &'static str,
    reply_ratio: &'static str,
}

impl Labels {
    fn of(durability: Durability) -> Labels {
        match durability {
            Durability::Memory | Durability::NonPersistent => Labels {
                part: "channel",
                peer: "a bounded crossbeam channel",
                rate_ratio: "rate_vs_channel",
                reply_ratio: "reply_p50_vs_channel",
            },
            Durability::Written => Labels {
                part: "channel, written",
                peer: "a mapped file, then a channel",
                rate_ratio: "rate_vs_written_channel",
                reply_ratio: "reply_p50_vs_written_channel",
            },
            Durability::Synced => Labels {
                part: "channel, synced",
                peer: "a group-commit thread between channels",
                rate_ratio: "rate_vs_group_commit",
                reply_ratio: "reply_p50_vs_group_commit",
            },
        }
    }
}

/// Opens a peer for each direction.
fn open_peers(bench: &mut Bench<'_>, durability: Durability) -> super::Result<Box<dyn Link>> {
    let mut dir = |name| bench.work()?.sub(name);
    Ok(match durability {
        Durability::Memory | Durability::NonPersistent => {
            Box::new([(); 2].map(|()| peers::channel(1, 1)))
        }
        Durability::Written => Box::new([
            peers::written(&dir("peer-out")?)?,
            peers::written(&dir("peer-back")?)?,
        ]),
        Durability::Synced => Box::new([
            peers::synced(&dir("peer-out")?, 1)?,
            peers::synced(&dir("peer-back")?, 1)?,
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
    let mut topics = [out?, back?];
    let has_peers = bench.options.baselines;
    let peers = has_peers.then(|| open_peers(bench, durability));
    let mut peers = peers.transpose().map_err(LoadError::engine)?;
    let slice_ns = (seconds * 1e9) as u64 / ROUNDS / 4;
    let mut part = Part::new(labels.part, durability_name(durability));
    let meter = Meter::start(engine)?;
    let mut times = Histogram::new(DIGITS);
    let mut peer_times = Histogram::new(DIGITS);
    let [rates, trips] = Rounds::new(format!("{}:", labels.part)).run(bench, |_, _| {
        let slice = Length::Ns(slice_ns);
        let (measured, trip_times) = topics.round(slice, &mut part.verdict)?;
        let mut rate = Sample {
            measured,
            baseline: 0.0,
        };
        let mut peer_p50 = None;
        if let Some(peers) = &mut peers {
            let_shards_park();
            let (per_s, trip_times) = peers.round(slice, &mut Verdict::default())?;
            rate.baseline = per_s;
            peer_p50 = trip_times.quantile(5_000);
            peer_times.merge(&trip_times);
        }
        times.merge(&trip_times);
        let trip = peer_p50.and_then(|ns| Sample::of_median(&trip_times, ns as f64));
        Ok([Some(rate), trip])
    })?;
    for (_, consumer) in topics.iter_mut().map(Queue::ends) {
        consumer.flush_acks().map_err(LoadError::engine)?;
    }
    let stats = meter.read(&mut part)?;
    let subscriptions = TOPICS
        .iter()
        .filter_map(|it| stats.subscription(it, SUBSCRIPTION));
    part.verdict.acked = subscriptions.map(|it| it.acked_messages).sum();
    part.rate_samples = rates.iter().map(|it| it.measured).collect();
    let seconds = rates.len() as f64 * slice_ns as f64 / 1e9;
    let messages = (part.rate_samples.iter().sum::<f64>() * slice_ns as f64 / 1e9) as u64;
    part.set_rates(messages, messages * MESSAGE_BYTES as u64, seconds);
    part.others.push(("request and reply", times));
    part.others.push(("the same, peer", peer_times));
    let rate = Comparison::from_rounds(
        labels.rate_ratio,
        "rate",
        labels.peer,
        Figure::MessagesPerSecond,
        &rates,
    );
    let trip = Comparison::from_rounds(
        labels.reply_ratio,
        "request and reply p50",
        labels.peer,
        Figure::LatencyNs,
        &trips,
    );
    part.comparisons.extend(rate.into_iter().chain(trip));
    part.title = format!(
        "messages of {MESSAGE_BYTES} B, {}; one thread sends, and another receives and acks",
        part.durability
    );
    part.description = "a topic in place of a channel: a stream, and requests with replies";
    Ok(part)
}
