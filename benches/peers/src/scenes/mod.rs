//! Pelton in place of a channel, with default options and the calls of the README.

mod channels;
mod pipeline;

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use self::channels::{Channel, Crossbeam, ForEach, Pelton};
use self::pipeline::{Handlers, Threads};
use crate::ROUNDS;
use crate::workload::{CAPACITY, Checker, Due, Schedule, histogram, message};

const STREAM_MESSAGES: u64 = 1_000_000;
const ROUND_TRIPS: u64 = 10_000;
const PACED: Duration = Duration::from_millis(400);
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// The sequence number that ends a consumer.
const LAST: u64 = u64::MAX;

/// A measurement, in microseconds or millions of messages per second.
type Measure = fn() -> Result<f64>;

/// The name, the unit, and the measurements of Pelton and of its peer.
#[rustfmt::skip]
const SCENES: [(&str, &str, [Measure; 2]); 18] = [
    ("Send to receive at 1,000 msg/s, p50, 64 B", "us", [paced::<64, Pelton>, paced::<64, Crossbeam>]),
    ("The same, 1 KiB", "us", [paced::<1_024, Pelton>, paced::<1_024, Crossbeam>]),
    ("Request and reply between two threads, 256 B", "us", [round_trip::<Pelton>, round_trip::<Crossbeam>]),
    ("The same between two tokio tasks (peer: tokio's mpsc)", "us", [pelton_tasks, tokio_tasks]),
    ("`request` and `reply` between two threads (peer: two plain topics)", "us", [requests, round_trip::<Pelton>]),
    ("The same between two tokio tasks (peer: two plain topics)", "us", [request_tasks, pelton_tasks]),
    ("Stream, 64 B", "M/s", [stream::<64, Pelton, 1, 1>, stream::<64, Crossbeam, 1, 1>]),
    ("Stream, 256 B", "M/s", [stream::<256, Pelton, 1, 1>, stream::<256, Crossbeam, 1, 1>]),
    ("Stream with `for_each`, 64 B", "M/s", [stream::<64, ForEach, 1, 1>, stream::<64, Crossbeam, 1, 1>]),
    ("Stream with `for_each`, 256 B", "M/s", [stream::<256, ForEach, 1, 1>, stream::<256, Crossbeam, 1, 1>]),
    ("Four producers, one consumer, 64 B", "M/s", [stream::<64, Pelton, 4, 1>, stream::<64, Crossbeam, 4, 1>]),
    ("Three competing consumers, 64 B", "M/s", [stream::<64, Pelton, 1, 3>, stream::<64, Crossbeam, 1, 3>]),
    ("500 topics in turn, 64 B", "M/s", [in_turn::<Pelton>, in_turn::<Crossbeam>]),
    ("Three stages at 1,000 msg/s, p50, 64 B", "us", [paced::<64, Handlers<3, false>>, paced::<64, Threads<3>>]),
    ("The same, exactly once", "us", [paced::<64, Handlers<3, true>>, paced::<64, Threads<3>>]),
    ("Stream through three stages, 64 B", "M/s", [stream::<64, Handlers<3, false>, 1, 1>, stream::<64, Threads<3>, 1, 1>]),
    ("The same, exactly once", "M/s", [stream::<64, Handlers<3, true>, 1, 1>, stream::<64, Threads<3>, 1, 1>]),
    ("Stream through four stages, 64 B", "M/s", [stream::<64, Handlers<4, false>, 1, 1>, stream::<64, Threads<4>, 1, 1>]),
];

/// Prints the median of each scene's rounds, and that of their ratios.
pub fn run() -> Result<()> {
    println!("| Scene | Pelton | crossbeam-channel | Ratio |\n|---|--:|--:|--:|");
    for (name, unit, [pelton, peer]) in SCENES {
        let round = |_| Ok((pelton()?, peer()?));
        let rounds = (0..ROUNDS).map(round).collect::<Result<Vec<_>>>()?;
        let median = |figure: fn(&(f64, f64)) -> f64| {
            let mut all = Vec::from_iter(rounds.iter().map(figure));
            all.sort_by(f64::total_cmp);
            all[all.len() / 2]
        };
        let (ours, theirs) = (median(|it| it.0), median(|it| it.1));
        let ratio = median(|it| it.0 / it.1);
        println!("| {name} | {ours:.2} {unit} | {theirs:.2} {unit} | {ratio:.2} |");
    }
    Ok(())
}

fn word(message: &[u8], index: usize) -> u64 {
    u64::from_le_bytes(message.as_chunks().0[index])
}

fn join<T>(thread: thread::JoinHandle<Result<T>>) -> Result<T> {
    thread.join().expect("a thread of the scene has panicked")
}

fn millions_per_s(messages: u64, start: Instant) -> f64 {
    messages as f64 / start.elapsed().as_secs_f64() / 1e6
}

fn paced<const BYTES: usize, C: Channel<BYTES>>() -> Result<f64> {
    let (mut channel, epoch) = (C::new()?, Instant::now());
    let ([mut sender], [mut receiver]) = channel.open()?;
    let receiving = thread::spawn(move || {
        let (mut checker, mut latency) = (Checker::<BYTES>::default(), histogram());
        C::receive_while(&mut receiver, |message| {
            checker.check(message);
            let due_ns = word(message, 1);
            if due_ns != 0 && due_ns != LAST {
                latency.saturating_record(epoch.elapsed().as_nanos() as u64 - due_ns);
            }
            due_ns != LAST
        })?;
        Ok((checker, latency))
    });
    let (mut schedule, mut sent) = (Schedule::new(PACED), 0);
    let mut send = |due_ns: u64| {
        let mut message = message(sent);
        message[8..16].copy_from_slice(&due_ns.to_le_bytes());
        sent += 1;
        C::send(&mut sender, message)
    };
    while schedule.wait() {
        while let Some(Due(due)) = schedule.take() {
            send(due.map_or(0, |due| (due - epoch).as_nanos() as u64))?;
        }
    }
    send(LAST)?;
    let (checker, latency) = join(receiving)?;
    checker.verdict(sent)?;
    Ok(latency.value_at_quantile(0.5) as f64 / 1e3)
}

fn round_trip<C: Channel<256>>() -> Result<f64> {
    let mut channel = C::new()?;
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
    Ok(took.as_secs_f64() * 1e6 / ROUND_TRIPS as f64)
}

/// Does the work of [`round_trip`] with one topic.
fn requests() -> Result<f64> {
    let mut channel = <Pelton as Channel<256>>::new()?;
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
    Ok(took.as_secs_f64() * 1e6 / ROUND_TRIPS as f64)
}

/// Runs both tasks on tokio's default runtime, and returns the mean time of a round trip.
fn time_tasks(
    echo: impl Future<Output = Result<()>> + Send + 'static,
    client: impl Future<Output = Result<Checker<256>>> + Send + 'static,
) -> Result<f64> {
    let (runtime, start) = (tokio::runtime::Runtime::new()?, Instant::now());
    let (echo, client) = (runtime.spawn(echo), runtime.spawn(client));
    let checker = runtime.block_on(client)??;
    let took = start.elapsed();
    runtime.block_on(echo)??;
    checker.verdict(ROUND_TRIPS)?;
    Ok(took.as_secs_f64() * 1e6 / ROUND_TRIPS as f64)
}

fn pelton_tasks() -> Result<f64> {
    let mut channel = <Pelton as Channel<256>>::new()?;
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

fn request_tasks() -> Result<f64> {
    let mut channel = <Pelton as Channel<256>>::new()?;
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

fn tokio_tasks() -> Result<f64> {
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

/// Checks the number and the sum of the messages. They have no order with several threads on a side.
fn stream<const BYTES: usize, C: Channel<BYTES>, const SENDERS: usize, const RECEIVERS: usize>()
-> Result<f64> {
    let mut channel = C::new()?;
    let (senders, receivers) = channel.open::<SENDERS, RECEIVERS>()?;
    let (each, start) = (STREAM_MESSAGES / SENDERS as u64, Instant::now());
    let receiving = receivers.map(|mut receiver| {
        thread::spawn(move || {
            let (mut count, mut sum) = (0, 0);
            C::receive_while(&mut receiver, |message| match word(message, 0) {
                LAST => false,
                sequence => {
                    (count, sum) = (count + 1, sum + sequence);
                    true
                }
            })?;
            Ok((count, sum))
        })
    });
    let sending = senders.map(|mut sender| {
        thread::spawn(move || {
            (0..each).try_for_each(|sequence| C::send(&mut sender, message(sequence)))?;
            C::flush(&mut sender).map(|()| sender)
        })
    });
    let mut senders = sending.into_iter().map(join).collect::<Result<Vec<_>>>()?;
    (0..RECEIVERS).try_for_each(|_| C::send(&mut senders[0], message(LAST)))?;
    let mut total = (0, 0);
    for thread in receiving {
        let (count, sum) = join(thread)?;
        total = (total.0 + count, total.1 + sum);
    }
    let (rate, sent) = (millions_per_s(total.0, start), each * SENDERS as u64);
    let is_complete = total == (sent, sent * (each - 1) / 2);
    ensure!(is_complete, "messages are missing or repeated");
    Ok(rate)
}

fn in_turn<C: Channel<64>>() -> Result<f64> {
    const TOPICS: u64 = 500;
    let (mut channel, mut senders, mut receivers) = (C::new()?, Vec::new(), Vec::new());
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
