//! One round of each kind of measurement.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::channels::{Channel, Pelton};
use super::checks::{Check, END, word};
use crate::workload::{CAPACITY, Checker, Due, Pace, Schedule, histogram, message};

const STREAM_MESSAGES: u64 = 1_000_000;
const ROUND_TRIPS: u64 = 10_000;
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of a round.
#[derive(Clone, Copy)]
pub struct Figure {
    pub value: f64,
    pub unit: &'static str,
    /// Present if `value` is a median of enough samples to also give their 99th percentile.
    pub p99: Option<f64>,
}

fn join<T>(thread: thread::JoinHandle<Result<T>>) -> Result<T> {
    thread.join().expect("a thread of the scene has panicked")
}

fn millions_per_s(messages: u64, start: Instant) -> Figure {
    Figure {
        value: messages as f64 / start.elapsed().as_secs_f64() / 1e6,
        unit: "M/s",
        p99: None,
    }
}

fn us_per_round_trip(took: Duration) -> Figure {
    Figure {
        value: took.as_secs_f64() * 1e6 / ROUND_TRIPS as f64,
        unit: "us",
        p99: None,
    }
}

fn send_end_markers<const BYTES: usize, C: Channel<BYTES>, K: Check>(
    sender: &mut C::Sender,
    receivers: usize,
) -> Result<()> {
    let mut markers = (END..).take(K::end_markers(receivers));
    markers.try_for_each(|sequence| C::send(sender, message(sequence)))
}

/// Sends on a schedule for `duration`, and returns the latency over all receivers.
pub fn paced<const BYTES: usize, C: Channel<BYTES>, K: Check, const RECEIVERS: usize>(
    dir: &Path,
    pace: Pace,
    duration: Duration,
) -> Result<Figure> {
    let (mut channel, epoch) = (C::new(dir)?, Instant::now());
    let ([mut sender], receivers) = channel.open::<1, RECEIVERS>()?;
    let receiving = receivers.map(|mut receiver| {
        thread::spawn(move || {
            let (mut check, mut latency) = (K::default(), histogram());
            C::receive_while(&mut receiver, |message| {
                let goes_on = check.record(message);
                let due_ns = word(message, 1);
                if due_ns != 0 && word(message, 0) < END {
                    latency.saturating_record(epoch.elapsed().as_nanos() as u64 - due_ns);
                }
                goes_on
            })?;
            Ok((check, latency))
        })
    });
    let (mut schedule, mut sent) = (Schedule::with_pace(pace, duration), 0);
    while schedule.wait() {
        while let Some(Due(due)) = schedule.take() {
            let due_ns = due.map_or(0, |due| (due - epoch).as_nanos() as u64);
            let mut message = message(sent);
            message[8..16].copy_from_slice(&due_ns.to_le_bytes());
            sent += 1;
            C::send(&mut sender, message)?;
        }
    }
    send_end_markers::<BYTES, C, K>(&mut sender, RECEIVERS)?;
    let (mut checks, mut latency) = (Vec::new(), histogram());
    for thread in receiving {
        let (check, part) = join(thread)?;
        checks.push(check);
        latency += part;
    }
    K::verify(&checks, 1, sent)?;
    let us = |quantile| latency.value_at_quantile(quantile) as f64 / 1e3;
    Ok(Figure {
        value: us(0.5),
        unit: "us",
        p99: (pace == Pace::Spinning).then(|| us(0.99)),
    })
}

pub fn round_trip<C: Channel<256>>(dir: &Path) -> Result<Figure> {
    let mut channel = C::new(dir)?;
    let ([mut request], [mut requests]) = channel.open()?;
    let ([mut reply], [mut replies]) = channel.open()?;
    let echo = thread::spawn(move || {
        (0..ROUND_TRIPS).try_for_each(|_| {
            let sequence = C::receive(&mut requests, |message| word(message, 0))?;
            C::send(&mut reply, message(sequence))
        })
    });
    let (mut checker, start) = (Checker::<256>::default(), Instant::now());
    for sequence in 0..ROUND_TRIPS {
        C::send(&mut request, message(sequence))?;
        C::receive(&mut replies, |message| checker.check(message))?;
    }
    let took = start.elapsed();
    join(echo)?;
    checker.verdict(ROUND_TRIPS)?;
    Ok(us_per_round_trip(took))
}

/// Does the work of [`round_trip`] with one topic.
pub fn requests(dir: &Path) -> Result<Figure> {
    let mut channel = <Pelton as Channel<256>>::new(dir)?;
    let ([mut requester], [mut requests]) = Channel::<256>::open(&mut channel)?;
    let echo = thread::spawn(move || {
        (0..ROUND_TRIPS).try_for_each(|_| -> Result<()> {
            let request = requests.recv_message()?;
            let is_awaited = request.reply(message::<256>(word(request.payload(), 0)));
            request.ack();
            ensure!(is_awaited, "a reply was discarded");
            Ok(())
        })
    });
    let (mut checker, start) = (Checker::<256>::default(), Instant::now());
    for sequence in 0..ROUND_TRIPS {
        let reply = requester.request(&message::<256>(sequence), REPLY_TIMEOUT)?;
        checker.check(reply.payload());
    }
    let took = start.elapsed();
    join(echo)?;
    checker.verdict(ROUND_TRIPS)?;
    Ok(us_per_round_trip(took))
}

/// Runs both tasks on tokio's default runtime, and returns the mean time of a round trip.
fn time_tasks(
    echo: impl Future<Output = Result<()>> + Send + 'static,
    client: impl Future<Output = Result<Checker<256>>> + Send + 'static,
) -> Result<Figure> {
    let (runtime, start) = (tokio::runtime::Runtime::new()?, Instant::now());
    let (echo, client) = (runtime.spawn(echo), runtime.spawn(client));
    let checker = runtime.block_on(client)??;
    let took = start.elapsed();
    runtime.block_on(echo)??;
    checker.verdict(ROUND_TRIPS)?;
    Ok(us_per_round_trip(took))
}

pub fn pelton_tasks(dir: &Path) -> Result<Figure> {
    let mut channel = <Pelton as Channel<256>>::new(dir)?;
    let ([mut request], [mut requests]) = Channel::<256>::open(&mut channel)?;
    let ([mut reply], [mut replies]) = Channel::<256>::open(&mut channel)?;
    let echo = async move {
        for _ in 0..ROUND_TRIPS {
            let received = requests.recv_message_async().await?;
            reply.send_async(received.payload()).await?;
            received.ack();
        }
        Ok(())
    };
    time_tasks(echo, async move {
        let mut checker = Checker::default();
        for sequence in 0..ROUND_TRIPS {
            request.send_async(message::<256>(sequence)).await?;
            let received = replies.recv_message_async().await?;
            checker.check(received.payload());
            received.ack();
        }
        Ok(checker)
    })
}

pub fn request_tasks(dir: &Path) -> Result<Figure> {
    let mut channel = <Pelton as Channel<256>>::new(dir)?;
    let ([mut requester], [mut requests]) = Channel::<256>::open(&mut channel)?;
    let echo = async move {
        for _ in 0..ROUND_TRIPS {
            let request = requests.recv_message_async().await?;
            ensure!(request.reply(request.payload()), "a reply was discarded");
            request.ack();
        }
        Ok(())
    };
    time_tasks(echo, async move {
        let mut checker = Checker::default();
        for sequence in 0..ROUND_TRIPS {
            let request = message::<256>(sequence);
            let reply = requester.request_async(&request, REPLY_TIMEOUT).await?;
            checker.check(reply.payload());
        }
        Ok(checker)
    })
}

pub fn tokio_tasks(_: &Path) -> Result<Figure> {
    let open = || tokio::sync::mpsc::channel::<[u8; 256]>(CAPACITY);
    let ((request, mut requests), (reply, mut replies)) = (open(), open());
    let echo = async move {
        while let Some(received) = requests.recv().await {
            reply.send(received).await?;
        }
        Ok(())
    };
    time_tasks(echo, async move {
        let mut checker = Checker::default();
        for sequence in 0..ROUND_TRIPS {
            request.send(message(sequence)).await?;
            replies.recv().await.inspect(|it| checker.check(it));
        }
        Ok(checker)
    })
}

/// Returns the rate of sends. A message that several receivers get counts once.
pub fn stream<
    const BYTES: usize,
    C: Channel<BYTES>,
    K: Check,
    const SENDERS: usize,
    const RECEIVERS: usize,
>(
    dir: &Path,
) -> Result<Figure> {
    let mut channel = C::new(dir)?;
    let (senders, receivers) = channel.open::<SENDERS, RECEIVERS>()?;
    let (each, start) = (STREAM_MESSAGES / SENDERS as u64, Instant::now());
    let receiving = receivers.map(|mut receiver| {
        thread::spawn(move || {
            let mut check = K::default();
            C::receive_while(&mut receiver, |message| check.record(message))?;
            Ok(check)
        })
    });
    let sending = senders.map(|mut sender| {
        thread::spawn(move || {
            (0..each).try_for_each(|sequence| C::send(&mut sender, message(sequence)))?;
            C::flush(&mut sender).map(|()| sender)
        })
    });
    let mut senders = sending.into_iter().map(join).collect::<Result<Vec<_>>>()?;
    send_end_markers::<BYTES, C, K>(&mut senders[0], RECEIVERS)?;
    let checks = receiving
        .into_iter()
        .map(join)
        .collect::<Result<Vec<_>>>()?;
    let rate = millions_per_s(each * SENDERS as u64, start);
    K::verify(&checks, SENDERS as u64, each).map(|()| rate)
}

pub fn in_turn<C: Channel<64>>(dir: &Path) -> Result<Figure> {
    const TOPICS: u64 = 500;
    let (mut channel, mut senders, mut receivers) = (C::new(dir)?, Vec::new(), Vec::new());
    for _ in 0..TOPICS {
        let ([sender], [receiver]) = channel.open()?;
        senders.push(sender);
        receivers.push(receiver);
    }
    let (turns, start) = (STREAM_MESSAGES / TOPICS, Instant::now());
    let receiving = thread::spawn(move || {
        let mut checker = Checker::<64>::default();
        for _ in 0..turns {
            for receiver in &mut receivers {
                C::receive(receiver, |message| checker.check(message))?;
            }
        }
        Ok((checker, millions_per_s(STREAM_MESSAGES, start)))
    });
    for turn in 0..turns {
        for (sender, sequence) in senders.iter_mut().zip(turn * TOPICS..) {
            C::send(sender, message(sequence))?;
        }
    }
    let (checker, rate) = join(receiving)?;
    checker.verdict(STREAM_MESSAGES).map(|()| rate)
}
