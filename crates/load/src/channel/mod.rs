//! The `channel` scenario: a topic in place of a channel, with default handles and the calls of the
//! README. The topic and its [`Peer`] run the same loops, which do no more than check the order.

pub(crate) mod overview;

use std::thread;
use std::time::Duration;

use crossbeam_channel::RecvTimeoutError;
use pelton::{Clock, Consumer, Durability, Engine, Producer};
use pelton_metrics::Histogram;

use crate::DIGITS;
use crate::baseline::channel::{CAPACITY, MESSAGE_BYTES, Payload, Peer};
use crate::baseline::let_shards_park;
use crate::bench::rounds::{ROUNDS, Rounds, Sample};
use crate::bench::{Bench, Meter};
use crate::error::LoadError;
use crate::report::Part;
use crate::report::compare::{Comparison, Figure};
use crate::scenario::durability_name;

/// A run that takes this much longer than planned is waiting for a message that will not come.
const OVERTIME: Duration = Duration::from_secs(60);

/// The number that ends a receiver.
const LAST: u64 = u64::MAX;

trait Sender: Send {
    fn send(&mut self, number: u64) -> Result<(), LoadError>;
}

trait Receiver: Send {
    fn receive(&mut self) -> Result<u64, LoadError>;
}

#[inline(always)]
fn payload(number: u64) -> Payload {
    let mut payload = [0; MESSAGE_BYTES];
    payload[..8].copy_from_slice(&number.to_le_bytes());
    payload
}

#[inline(always)]
fn number(payload: &[u8]) -> u64 {
    payload
        .first_chunk()
        .map_or(0, |it| u64::from_le_bytes(*it))
}

impl Sender for Producer {
    #[inline(always)]
    fn send(&mut self, number: u64) -> Result<(), LoadError> {
        let receipt = Producer::send(self, payload(number));
        receipt.map(drop).map_err(LoadError::engine)
    }
}

impl Receiver for Consumer {
    #[inline(always)]
    fn receive(&mut self) -> Result<u64, LoadError> {
        let message = self.recv_message().map_err(LoadError::engine)?;
        let number = number(message.payload());
        message.ack();
        Ok(number)
    }
}

impl Sender for Peer {
    #[inline(always)]
    fn send(&mut self, number: u64) -> Result<(), LoadError> {
        Peer::send(self, payload(number))
    }
}

impl Receiver for crossbeam_channel::Receiver<Payload> {
    #[inline(always)]
    fn receive(&mut self) -> Result<u64, LoadError> {
        let payload = self.recv().map_err(LoadError::engine)?;
        Ok(number(&payload))
    }
}

/// A queue in each direction between two threads, and what has passed through them.
struct Link<S, R> {
    out: (S, R),
    back: (S, R),
    sent: u64,
    received: u64,
    out_of_order: u64,
}

impl<S: Sender, R: Receiver> Link<S, R> {
    fn new(out: (S, R), back: (S, R)) -> Self {
        Link {
            out,
            back,
            sent: 0,
            received: 0,
            out_of_order: 0,
        }
    }

    /// Calls `client`, which sends consecutive numbers and returns how many. Another thread receives
    /// them, and returns them if `ECHOES`.
    fn run<const ECHOES: bool>(
        &mut self,
        client: impl FnOnce(&mut S, &mut R) -> Result<u64, LoadError>,
    ) -> Result<u64, LoadError> {
        let ((sender, receiver), (replier, replies)) = (&mut self.out, &mut self.back);
        let (sent, served) = thread::scope(|scope| {
            let server = scope.spawn(move || -> Result<_, LoadError> {
                let mut received = 0;
                let mut out_of_order = 0;
                while let number = receiver.receive()?
                    && number != LAST
                {
                    out_of_order += u64::from(number != received);
                    received += 1;
                    if ECHOES {
                        replier.send(number)?;
                    }
                }
                Ok((received, out_of_order))
            });
            let sent = client(sender, replies);
            let sent = sender.send(LAST).and(sent);
            (sent, server.join().expect("the receiver does not panic"))
        });
        let sent = sent?;
        let (received, out_of_order) = served?;
        // Replies count, and so does the last message.
        self.sent += sent + 1 + if ECHOES { received } else { 0 };
        self.received += received + 1 + if ECHOES { sent } else { 0 };
        self.out_of_order += out_of_order;
        Ok(sent)
    }

    /// Returns the messages per second in one direction.
    fn stream(&mut self, clock: &Clock, for_ns: u64) -> Result<f64, LoadError> {
        let start_ns = clock.now_ns();
        let sent = self.run::<false>(|sender, _| {
            let mut sent = 0;
            while sent == 0 || clock.now_ns() - start_ns < for_ns {
                (sent..sent + CAPACITY as u64).try_for_each(|number| sender.send(number))?;
                sent += CAPACITY as u64;
            }
            Ok(sent)
        })?;
        Ok(sent as f64 * 1e9 / (clock.now_ns() - start_ns) as f64)
    }

    /// Returns the times of requests with their replies.
    fn round_trips(&mut self, clock: &Clock, for_ns: u64) -> Result<Histogram, LoadError> {
        let mut times = Histogram::new(DIGITS);
        let mut out_of_order = 0;
        self.run::<true>(|sender, replies| {
            let mut sent = 0;
            let start_ns = clock.now_ns();
            let mut sent_ns = start_ns;
            while sent == 0 || sent_ns - start_ns < for_ns {
                sender.send(sent)?;
                out_of_order += u64::from(replies.receive()? != sent);
                let now_ns = clock.now_ns();
                times.record(now_ns - sent_ns);
                sent += 1;
                sent_ns = now_ns;
            }
            Ok(sent)
        })?;
        self.out_of_order += out_of_order;
        Ok(times)
    }
}

const TOPICS: [&str; 2] = ["channel-out", "channel-back"];
const SUBSCRIPTION: &str = "sub";

fn open(
    engine: &Engine,
    name: &str,
    durability: Durability,
) -> Result<(Producer, Consumer), LoadError> {
    let topic = engine.topic(name).durability(durability).open();
    let topic = topic.map_err(LoadError::engine)?;
    let consumer = topic.subscribe(SUBSCRIPTION).open();
    let producer = topic.producer().open().map_err(LoadError::engine)?;
    Ok((producer, consumer.map_err(LoadError::engine)?))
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
                peer: "a write to a file, then a channel",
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
fn open_peers(
    bench: &mut Bench<'_>,
    durability: Durability,
) -> Result<Link<Peer, crossbeam_channel::Receiver<Payload>>, LoadError> {
    let mut open = |name| {
        let has_file = matches!(durability, Durability::Written | Durability::Synced);
        let dir = has_file.then(|| bench.work()?.sub(name)).transpose()?;
        Peer::open(durability, dir.as_deref())
    };
    Ok(Link::new(open("peer-out")?, open("peer-back")?))
}

/// Measures a topic and its peer, for `seconds` in all.
pub(crate) fn run(
    bench: &mut Bench<'_>,
    engine: &Engine,
    durability: Durability,
    seconds: f64,
) -> Result<Part, LoadError> {
    // The loops wait for each message without a timeout, and ignore receipts. If a message is lost,
    // or refused by a full disk, only shutting the engine down ends that wait.
    let patience = Duration::from_nanos((seconds * 2e9) as u64) + OVERTIME;
    let (running, ended) = crossbeam_channel::bounded::<()>(0);
    thread::scope(|scope| {
        let watchdog = scope.spawn(move || {
            // Waiting a second at a time leaves out the time for which the process is suspended.
            let times_out =
                |_| ended.recv_timeout(Duration::from_secs(1)) == Err(RecvTimeoutError::Timeout);
            let is_stuck = (0..patience.as_secs()).all(times_out);
            is_stuck.then(|| engine.shutdown(Duration::ZERO)).is_some()
        });
        let part = measure(bench, engine, durability, seconds);
        drop(running);
        if watchdog.join().expect("it does not panic") {
            return Err(LoadError::engine(match durability.is_stored() {
                true => "a message did not arrive; check that the disk of --dir has free space",
                false => "a message did not arrive",
            }));
        }
        part
    })
}

fn measure(
    bench: &mut Bench<'_>,
    engine: &Engine,
    durability: Durability,
    seconds: f64,
) -> Result<Part, LoadError> {
    let labels = Labels::of(durability);
    let [out, back] = TOPICS.map(|name| open(engine, name, durability));
    let mut topics = Link::new(out?, back?);
    let has_peers = bench.options.baselines;
    let mut peers = has_peers
        .then(|| open_peers(bench, durability))
        .transpose()?;
    let slice_ns = (seconds * 1e9) as u64 / ROUNDS / 4;
    let mut part = Part::new(labels.part, durability_name(durability));
    let meter = Meter::start(engine)?;
    let mut times = Histogram::new(DIGITS);
    let mut peer_times = Histogram::new(DIGITS);
    let [rates, trips] = Rounds::new(format!("{}:", labels.part)).run(bench, |bench, _| {
        let clock = &bench.clock;
        let mut rate = Sample {
            measured: topics.stream(clock, slice_ns)?,
            baseline: 0.0,
        };
        let trip_times = topics.round_trips(clock, slice_ns)?;
        let mut peer_p50 = None;
        if let Some(peers) = &mut peers {
            let_shards_park();
            rate.baseline = peers.stream(clock, slice_ns)?;
            let trip_times = peers.round_trips(clock, slice_ns)?;
            peer_p50 = trip_times.quantile(5_000);
            peer_times.merge(&trip_times);
        }
        times.merge(&trip_times);
        let trip = peer_p50.and_then(|ns| Sample::of_median(&trip_times, ns as f64));
        Ok([Some(rate), trip])
    })?;
    if let Some(peers) = peers {
        peers.out.0.close()?;
        peers.back.0.close()?;
    }
    for consumer in [&mut topics.out.1, &mut topics.back.1] {
        consumer.flush_acks().map_err(LoadError::engine)?;
    }
    let stats = meter.read(&mut part)?;
    let subscriptions = TOPICS
        .iter()
        .filter_map(|it| stats.subscription(it, SUBSCRIPTION));
    let verdict = &mut part.verdict;
    verdict.published = topics.sent;
    verdict.expected = topics.sent;
    verdict.delivered = topics.received;
    verdict.out_of_order = topics.out_of_order;
    verdict.lost = topics.sent.saturating_sub(topics.received);
    verdict.duplicated = topics.received.saturating_sub(topics.sent);
    verdict.acked = subscriptions.map(|it| it.acked_messages).sum();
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
