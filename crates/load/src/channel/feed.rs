//! The cost of a stalled subscriber in a compacted feed, which also has a healthy subscriber and one
//! that joins late. The peer is the same feed without the stalled one.

use crossbeam_channel::bounded;
use pelton::threading::Clock;
use pelton::{Consumer, Engine, Message};
use pelton_metrics::Histogram;

use super::Result;
use super::checks::{message, sequence};
use super::queue::beside;
use super::row::{CpuMeter, Reading, Round};
use super::scene::Scene;
use super::setup::Setup;
use crate::DIGITS;
use crate::report::compare::Figure;

const KEYS: u64 = 200;
const MESSAGES: u64 = 300_000;
const INTERVAL_NS: u64 = 10_000;

/// Two busy threads are all that two CPUs can time, so the late subscriber leaves after this many
/// live messages.
const LIVE: u64 = 1_000;

pub(super) fn scene() -> Scene {
    let side = |has_stalled| {
        move |setup: &Setup| {
            let messages = setup.scaled(MESSAGES).max(3 * LIVE);
            setup.in_memory(&|engine| measure(engine, messages, has_stalled))
        }
    };
    Scene::new("stalled_feed", side(true), side(false))
}

/// Receives `count` messages, counting the missed ones. They must be numbered without another gap.
/// Returns the times from when they were due.
fn follow(mut consumer: Consumer, count: u64, start_ns: u64) -> Result<Histogram> {
    let clock = Clock::new();
    let mut waits = Histogram::unbounded(DIGITS);
    let mut seen = 0;
    let mut first = None;
    while seen < count {
        let message = consumer.recv_message()?;
        let number = sequence(message.payload());
        waits.record(
            clock
                .now_ns()
                .saturating_sub(start_ns + number * INTERVAL_NS),
        );
        seen += message.missed();
        if *first.get_or_insert(number - seen) + seen != number {
            return Err(format!("message {number} follows a gap").into());
        }
        seen += 1;
        message.ack();
    }
    Ok(waits)
}

fn measure(engine: &Engine, messages: u64, has_stalled: bool) -> Result<Round> {
    let topic = engine.topic("feed").open()?;
    topic.set_compaction(true)?;
    let subscribe = |name| topic.subscribe(name).keep_newest(10_000);
    let stalled = has_stalled
        .then(|| subscribe("stalled").open())
        .transpose()?;
    let healthy = subscribe("healthy").open()?;
    let mut producer = topic.producer().open()?;
    let backlog = |what| -> Result<_> {
        Ok(Reading::new(
            what,
            Figure::Bytes,
            engine.memory()?[0].backlog as f64,
        ))
    };

    let [(reach_half, half), (join, joined)] = [(); 2].map(|()| bounded::<()>(0));
    let mut reach_half = Some(reach_half);
    let [mut rate, mut halfway] = [None; 2];
    let mut waits = Histogram::unbounded(DIGITS);
    let cpu = CpuMeter::start();
    let clock = Clock::new();
    let start_ns = clock.now_ns();
    let healthy = Box::new(|| {
        waits = follow(healthy, messages, start_ns)?;
        Ok(())
    });
    let late = Box::new(|| {
        // The threads signal by dropping a sender, which also happens if one of them fails.
        let _ = half.recv();
        halfway = Some(backlog("halfway")?);
        let late = subscribe("late").read_compacted().open()?;
        drop(join);
        follow(late, KEYS + LIVE, start_ns)?;
        Ok(topic.unsubscribe("late")?)
    });
    beside(vec![healthy, late], &mut || {
        let mut reach_half = reach_half.take();
        for number in 0..messages {
            reach_half.take_if(|_| number == messages / 2);
            if number == messages - LIVE {
                let _ = joined.recv();
            }
            while clock.now_ns() < start_ns + number * INTERVAL_NS {}
            let key = (number % KEYS).to_le_bytes();
            producer.send_message(Message::new(&message::<64>(number)).key(&key))?;
        }
        rate = Some(Reading::rate(
            messages as f64 * 1e9 / (clock.now_ns() - start_ns) as f64,
        ));
        Ok(())
    })?;
    let cpu = Some(cpu.each(messages));
    let readings = [halfway, Some(backlog("at end")?), rate, cpu];
    stalled
        .map(|it| follow(it, messages, start_ns))
        .transpose()?;
    Ok(Round::latency(waits, readings.into_iter().flatten()))
}
