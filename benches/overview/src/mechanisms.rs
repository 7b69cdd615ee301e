//! The first lines of the overview: each mechanism of dispatch at work in a real engine.
//!
//! `pelton bench flow`, `control` and `balance` examine the same mechanisms in depth. Their code
//! would lengthen the overview's build, so these lines make only a few calls of the library.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use pelton::policy::DispatchRate;
use pelton::threading::Clock;
use pelton::{Driver, Durability, Engine, Topic, Verdict};

use crate::setup::Setup;
use crate::{Result, work};
use pelton_measure::units::count;

/// Returns whole lines of at most 80 columns. The flag asks it to end early.
type Show = fn(&Setup, &AtomicBool) -> Result<String>;

pub(crate) const ALL: [Show; 4] = [
    |setup, _| permits(setup),
    |setup, _| setup.in_memory(&rate_limit),
    |_, _| control(),
    |setup, stop| setup.with(Engine::in_memory().shards(2), &|it| shedding(it, stop)),
];

const PAYLOAD: &[u8] = &[0; 8];
const NO_STATS: &str = "a topic is missing from the statistics";

fn store(topic: &Topic, entries: u64, batch: usize) -> Result<()> {
    let mut producer = topic.producer().open()?;
    for _ in 0..entries {
        producer.send_batch(std::iter::repeat_n(PAYLOAD, batch))?;
    }
    Ok(producer.flush()?)
}

/// Grants permits for a small part of a backlog of batches.
fn permits(setup: &Setup) -> Result<String> {
    const ENTRIES: u64 = 500;
    const PERMITS: u32 = 1_000;
    let open = |engine: &Engine| {
        let topic = engine.topic("t").durability(Durability::Written).open()?;
        let consumer = topic.subscribe("s").manual_permits().open()?;
        Result::Ok((topic, consumer))
    };
    // After a restart the backlog is only on disk, so the engine counts each entry that it reads.
    setup.with(Engine::builder(setup.dir()?), &|engine| {
        store(&open(engine)?.0, ENTRIES, 100)
    })?;
    setup.with(Engine::builder(setup.dir()?), &|engine| {
        let (_, mut consumer) = open(engine)?;
        consumer.grant(PERMITS)?;
        let mut received = 0;
        while received < PERMITS {
            let delivery = consumer.recv()?;
            received += delivery.message_count();
            delivery.ack();
        }
        let stats = engine.metrics()?;
        let read = stats.topic("t").ok_or(NO_STATS)?.entries_read;
        let delivered = stats
            .subscription("t", "s")
            .ok_or(NO_STATS)?
            .delivered_messages;
        Ok(format!(
            "Permits     {} permits read {read} of {ENTRIES} batches, and delivered {} messages\n",
            count(PERMITS.into()),
            count(delivered),
        ))
    })
}

/// Gives two subscriptions the same backlog and limit. Only one has a consumer that keeps up.
fn rate_limit(engine: &Engine) -> Result<String> {
    const PER_S: u64 = 500;
    const BURST: u64 = 100;
    const MESSAGES: u64 = PER_S + BURST;
    let rate = DispatchRate {
        burst_messages: Some(BURST),
        ..DispatchRate::messages_per_second(PER_S.cast_signed())
    };
    let topic = engine.topic("t").open()?;
    let open = |name: &str| {
        let consumer = topic.subscribe(name).manual_permits().open()?;
        topic.set_subscription_dispatch_rate(name, Some(rate))?;
        Result::Ok(consumer)
    };
    let (mut fast, mut slow) = (open("fast")?, open("slow")?);
    store(&topic, MESSAGES, 1)?;
    let clock = Clock::new();
    let start_ns = clock.now_ns();
    fast.grant(MESSAGES as u32)?;
    for index in 0..MESSAGES {
        fast.recv()?.ack();
        if index % 10 == 0 {
            slow.grant(1)?;
            slow.recv()?.ack();
        }
    }
    let seconds = seconds_since(&clock, start_ns);
    let stats = engine.metrics()?;
    let events = |name| {
        let throttled = stats.subscription("t", name).ok_or(NO_STATS)?.throttled;
        Result::Ok(throttled.events.as_flattened().iter().sum::<u64>())
    };
    Ok(format!(
        "Rate limit  {MESSAGES} messages took {seconds:.3} s, at {PER_S} a second \
         after a burst of {BURST}\n\
         Throttling  counted {} times for that backlog, {} times for a slow consumer's\n",
        events("fast")?,
        events("slow")?,
    ))
}

/// Asks for statistics behind a queue of sends. The answer shows how many of those went first.
fn control() -> Result<String> {
    const SENDS: u64 = 10_000;
    // This thread runs the shard, so the sends stay queued until the request has been made.
    let (engine, mut driver) = Engine::in_memory().open_driven()?;
    let topic = driver.run_until(engine.topic("t").begin())?;
    let mut producer = driver.run_until(topic.producer().queue(SENDS as usize).begin())?;
    for _ in 1..SENDS {
        producer.send(PAYLOAD)?;
    }
    let last = producer.send(PAYLOAD)?;
    let published = |driver: &mut Driver| {
        let stats = driver.run_until(engine.begin_metrics())?;
        Result::Ok(stats.topic("t").ok_or(NO_STATS)?.messages)
    };
    let before = published(&mut driver)?;
    driver.run_until(last)?;
    let overtaken = published(&mut driver)? - before;
    Ok(format!(
        "Control     a request overtook {} of the {} sends queued before it\n",
        count(overtaken),
        count(SENDS),
    ))
}

/// Saturates one of two shards, first for less than a sample of the balancer, and then for good.
fn shedding(engine: &Engine, stop: &AtomicBool) -> Result<String> {
    const TOPICS: usize = 8;
    const SPIKE_S: f64 = 0.6;
    /// With the spike, this covers two samples.
    const PAUSE: Duration = Duration::from_millis(1_450);
    const PATIENCE_S: f64 = 60.0;
    let mut topics = Vec::new();
    for index in 0..TOPICS {
        let topic = engine.topic(format!("t{index}")).open()?;
        if topic.shard() != 0 {
            // A move is called off if the host stalls the other shard for seconds.
            let attempt = || engine.move_topic(topic.name(), 0, "to overload a shard");
            attempt().or_else(|_| attempt())?;
        }
        let (finish, finished) = crossbeam_channel::bounded(1);
        let guard = topic.subscribe("s").handler(move |_| {
            work::compute(Duration::from_millis(2));
            // The receiver is gone if the run has failed.
            let _ = finish.send(());
            Verdict::Ack
        })?;
        topics.push((topic.producer().open()?, finished, guard));
    }
    let (balance, clock) = (engine.balance(), Clock::new());
    let moves = || {
        Result::Ok(
            balance
                .history()?
                .iter()
                .filter(|it| it.ended.is_ok())
                .count(),
        )
    };
    // Ends early if a topic moves, and returns the seconds that it took.
    let mut overload = |seconds| {
        let (before, start_ns) = (moves()?, clock.now_ns());
        while moves()? == before && seconds_since(&clock, start_ns) < seconds && !stop.load(Relaxed)
        {
            for (producer, ..) in &mut topics {
                producer.send(PAYLOAD)?;
            }
            for (_, finished, _) in &topics {
                finished.recv()?;
            }
        }
        Result::Ok(seconds_since(&clock, start_ns))
    };
    balance.act()?;
    let spike_s = overload(SPIKE_S)?;
    work::sleep(PAUSE);
    let for_spike = moves()?;
    let lasting_s = overload(PATIENCE_S)?;
    Ok(format!(
        "Shedding    a spike of {spike_s:.1} s moved {for_spike} of {TOPICS} topics, \
         and {lasting_s:.1} s of overload moved {}\n",
        moves()? - for_spike,
    ))
}

fn seconds_since(clock: &Clock, start_ns: u64) -> f64 {
    (clock.now_ns() - start_ns) as f64 / 1e9
}
