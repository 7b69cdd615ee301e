//! A compacted feed of 200 keys at 100,000 msg/s, with a healthy subscriber and one that joins late.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use pelton::{Consumer, Engine, Message};

use super::median;

const KEYS: u64 = 200;
const MESSAGES: u64 = 300_000;
const INTERVAL_NS: u64 = 10_000;

/// Receives `count` messages, counting the missed ones. They must be numbered without another gap.
/// Returns the median time from when a message was due, in microseconds.
fn follow(mut consumer: Consumer, count: u64, start: Instant) -> Result<f64> {
    let (mut latencies, mut seen, mut first) = (Vec::with_capacity(count as usize), 0, None);
    while seen < count {
        let message = consumer.recv_message()?;
        let number = u64::from_le_bytes(message.payload()[..8].try_into()?);
        latencies.push((start.elapsed().as_nanos() as u64 - number * INTERVAL_NS) as f64 / 1e3);
        seen += message.missed();
        ensure!(
            *first.get_or_insert(number - seen) + seen == number,
            "message {number} follows a gap"
        );
        seen += 1;
        message.ack();
    }
    Ok(median(latencies))
}

pub(super) fn measure(has_stalled: bool) -> Result<[f64; 4]> {
    let engine = Engine::in_memory().open()?;
    let topic = engine.topic("feed").open()?;
    topic.set_compaction(true)?;
    let subscribe = |name| topic.subscribe(name).keep_newest(10_000);
    let stalled = has_stalled
        .then(|| subscribe("stalled").open())
        .transpose()?;
    let (healthy, mut producer) = (subscribe("healthy").open()?, topic.producer().open()?);
    let backlog_mib = || anyhow::Ok(engine.memory()?[0].backlog as f64 / f64::from(1 << 20));

    let start = Instant::now();
    let figures = thread::scope(|scope| {
        let healthy = scope.spawn(|| follow(healthy, MESSAGES, start));
        let late = scope.spawn(|| {
            thread::sleep(Duration::from_nanos(MESSAGES * INTERVAL_NS / 2));
            let memory = backlog_mib()?;
            // Two busy threads are all that two CPUs can time, so it leaves after some live messages.
            follow(
                subscribe("late").read_compacted().open()?,
                KEYS + 1_000,
                start,
            )?;
            topic.unsubscribe("late")?;
            anyhow::Ok(memory)
        });
        let mut payload = [0; 64];
        for number in 0..MESSAGES {
            while start.elapsed() < Duration::from_nanos(number * INTERVAL_NS) {}
            payload[..8].copy_from_slice(&number.to_le_bytes());
            producer.send_message(Message::new(&payload).key(&(number % KEYS).to_le_bytes()))?;
        }
        let rate = MESSAGES as f64 / start.elapsed().as_secs_f64() / 1e3;
        let [p50, halfway] =
            [healthy, late].map(|it| it.join().expect("a subscriber has panicked"));
        anyhow::Ok([rate, p50?, halfway?, backlog_mib()?])
    })?;
    stalled.map(|it| follow(it, MESSAGES, start)).transpose()?;
    Ok(figures)
}
