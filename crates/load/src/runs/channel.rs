//! The `channel` scenario: a memory topic in place of a channel, with default handles and the calls
//! of the README. Both run the same loops, which do no more than check the order.

use std::thread;

use pelton::{Clock, Consumer, Durability, Engine, Producer};
use pelton_metrics::Histogram;

use crate::DIGITS;
use crate::bench::rounds::{ROUNDS, Rounds, Sample};
use crate::bench::{Bench, Meter};
use crate::error::LoadError;
use crate::report::Part;
use crate::report::compare::{Comparison, Figure};

const MESSAGE_BYTES: usize = 64;

/// As much as a producer's queue holds by default.
const CAPACITY: usize = 1_024;

/// The number that ends a receiver.
const LAST: u64 = u64::MAX;

type Payload = [u8; MESSAGE_BYTES];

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

impl Sender for crossbeam_channel::Sender<Payload> {
    #[inline(always)]
    fn send(&mut self, number: u64) -> Result<(), LoadError> {
        crossbeam_channel::Sender::send(self, payload(number)).map_err(LoadError::engine)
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

fn open(engine: &Engine, name: &str) -> Result<(Producer, Consumer), LoadError> {
    let topic = engine.topic(name).durability(Durability::Memory).open();
    let topic = topic.map_err(LoadError::engine)?;
    let consumer = topic.subscribe(SUBSCRIPTION).open();
    let producer = topic.producer().open().map_err(LoadError::engine)?;
    Ok((producer, consumer.map_err(LoadError::engine)?))
}

pub(crate) fn run(bench: &mut Bench<'_>, engine: &Engine, seconds: f64) -> Result<Part, LoadError> {
    let mut topics = Link::new(open(engine, TOPICS[0])?, open(engine, TOPICS[1])?);
    let bounded = || crossbeam_channel::bounded::<Payload>(CAPACITY);
    let mut channels = Link::new(bounded(), bounded());
    let slice_ns = (seconds * 1e9) as u64 / ROUNDS / 4;
    let mut part = Part::new("channel", "memory");
    let meter = Meter::start(engine)?;
    let mut times = Histogram::new(DIGITS);
    let [rates, trips] = Rounds::new("channel:").run(bench, |bench, _| {
        let clock = &bench.clock;
        let mut rate = Sample {
            measured: topics.stream(clock, slice_ns)?,
            baseline: 0.0,
        };
        let trip_times = topics.round_trips(clock, slice_ns)?;
        let mut channel_p50 = None;
        if bench.options.baselines {
            rate.baseline = channels.stream(clock, slice_ns)?;
            channel_p50 = channels.round_trips(clock, slice_ns)?.quantile(5_000);
        }
        times.merge(&trip_times);
        let trip = channel_p50.and_then(|ns| Sample::of_median(&trip_times, ns as f64));
        Ok([Some(rate), trip])
    })?;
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
    let against = "a bounded crossbeam channel";
    let rate = Comparison::from_rounds(
        "rate_vs_channel",
        "rate",
        against,
        Figure::MessagesPerSecond,
        &rates,
    );
    let trip = Comparison::from_rounds(
        "reply_p50_vs_channel",
        "request and reply p50",
        against,
        Figure::LatencyNs,
        &trips,
    );
    part.comparisons.extend(rate.into_iter().chain(trip));
    part.title = format!(
        "messages of {MESSAGE_BYTES} B, memory; one thread sends, and another receives and acks"
    );
    part.description = "a topic in place of a channel: a stream, and requests with replies";
    Ok(part)
}
