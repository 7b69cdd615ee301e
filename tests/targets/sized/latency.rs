//! Publish latency at a fixed rate: during collection, and over a long time.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use pelton::{Engine, Message, Producer, SubscriptionKind, Verdict};

use super::run::{
    LARGE, MIB, Run, SMALL, SUBSCRIPTION, backlog, backlogged, consumed, memory_mib, mib, option,
    percentile, segment_bytes, send, shrunk,
};
use crate::bound::Bound::{Resource, Timing};

const TICK: Duration = Duration::from_millis(1);
/// Collection is detected in windows of this many ticks.
const WINDOW_TICKS: usize = 50;
const SOAK_PERIODS: usize = 10;

/// Publishes `bytes_per_s` for `ticks`. Returns the milliseconds from each tick to its receipts, so
/// that a stall counts for every tick that it delays.
fn publish(producer: &mut Producer, bytes_per_s: u64, ticks: usize) -> Vec<f64> {
    let due = |tick: usize| tick as u64 * bytes_per_s / 1_000 / LARGE.len() as u64;
    let start = Instant::now();
    let mut latencies = Vec::with_capacity(ticks);
    while latencies.len() < ticks {
        let first = latencies.len();
        thread::sleep((TICK * first as u32).saturating_sub(start.elapsed()));
        let end = (start.elapsed().as_millis() as usize + 1).min(ticks);
        send(producer, LARGE, (due(end) - due(first)).max(1));
        let now_ms = start.elapsed().as_secs_f64() * 1e3;
        latencies.extend((first..end).map(|tick| now_ms - tick as f64));
    }
    latencies
}

/// Alternates between two engines, a segment at a time, so that a noisy host affects both alike. In
/// one everything is acked at once. In the other nothing is, so every byte is collected.
pub(super) fn collection(run: &Run) {
    let baseline = run.beside("baseline");
    let acking = baseline.open(1);
    let collecting = run.open(1);
    let (topic, _guard) = consumed(&acking, "acked");
    let mut acked = topic.producer().open().unwrap();
    let mut unacked = backlogged(&collecting, "t");
    for producer in [&mut acked, &mut unacked] {
        send(producer, LARGE, 4 * segment_bytes() / LARGE.len() as u64);
    }
    let bytes_per_s = shrunk(32 * MIB);
    let ticks = (segment_bytes() * 1_000 / bytes_per_s) as usize;
    let mut all_without = Vec::new();
    let mut all_during = Vec::new();
    let mut ratios = Vec::new();
    for _ in 0..run.size.div_ceil(segment_bytes()) {
        run.wait_for_packs_unchanged(300 * TICK);
        let without = publish(&mut acked, bytes_per_s, ticks);
        let during = while_collecting(run, ticks, || publish(&mut unacked, bytes_per_s, ticks));
        all_without.extend(&without);
        all_during.extend(&during);
        if !during.is_empty() {
            ratios.push(percentile(99, during) / percentile(99, without));
        }
    }
    let share = all_during.len() as f64 / all_without.len() as f64;
    run.note("collecting_percent", 100.0 * share);
    run.note("without_ms", percentile(99, all_without));
    run.note("during_ms", percentile(99, all_during));
    run.target("median_ratio", percentile(50, ratios), Timing(2.0));
}

/// Returns the latencies of those ticks in which the collector worked.
fn while_collecting(
    run: &Run,
    ticks: usize,
    publish: impl FnOnce() -> Vec<f64> + Send,
) -> Vec<f64> {
    let (latencies, packed) = thread::scope(|scope| {
        let publisher = scope.spawn(publish);
        let start = Instant::now();
        let packed = (0..=ticks / WINDOW_TICKS + 2).map(|window| {
            thread::sleep((TICK * (window * WINDOW_TICKS) as u32).saturating_sub(start.elapsed()));
            run.disk_bytes("pack-")
        });
        let packed = Vec::from_iter(packed);
        (publisher.join().unwrap(), packed)
    });
    let windows = latencies.chunks(WINDOW_TICKS).enumerate();
    // A pack is read for before it grows, and written to after.
    let busy = windows.filter(|(at, _)| packed[at.saturating_sub(1)] != packed[at + 2]);
    busy.flat_map(|(_, ticks)| ticks).copied().collect()
}

/// A hot topic runs beside a slow one, a delayed one and clients that come and go. The last three of
/// ten periods are compared with the three after the warm-up.
pub(super) fn soak(run: &Run) {
    let period = Duration::from_secs_f64(option("soak-seconds", 1_800.0)) / SOAK_PERIODS as u32;
    let engine = run.open(1);
    let is_done = AtomicBool::new(false);
    let (hot, _guard) = consumed(&engine, "hot");
    let mut producer = hot.producer().open().unwrap();
    let running = || !is_done.load(Ordering::Relaxed);
    let periods = thread::scope(|scope| {
        scope.spawn(|| slow(&engine, period / 2, running));
        scope.spawn(|| delayed(&engine, period / 2, running));
        scope.spawn(|| churn(&engine, running));
        let _stop = Stop(&is_done);
        Vec::from_iter((0..SOAK_PERIODS).map(|index| {
            let ticks = period.as_millis() as usize;
            let publisher = || publish(&mut producer, shrunk(16 * MIB), ticks);
            let mut memory = 0.0_f64;
            let mut disk = 0;
            let p99 = thread::scope(|scope| {
                let publisher = scope.spawn(publisher);
                while !publisher.is_finished() {
                    memory = memory.max(memory_mib("VmRSS"));
                    disk = disk.max(run.disk_bytes(""));
                    thread::sleep(Duration::from_millis(250));
                }
                percentile(99, publisher.join().unwrap())
            });
            let [slow, delayed] = ["slow", "delayed"].map(|topic| backlog(&engine, topic));
            let disk = mib(disk);
            println!(
                "soak period {index}: memory {memory:.0} MiB, disk {disk:.0} MiB, p99 {p99:.2} ms, \
                 {slow} slow and {delayed} delayed messages"
            );
            [memory, disk, p99]
        }))
    });
    let figures = [
        ("memory_mib", Resource(1.1)),
        ("disk_mib", Resource(1.1)),
        ("p99_ms", Timing(1.5)),
    ];
    for (index, (figure, growth)) in figures.into_iter().enumerate() {
        let median = |of: &[[f64; 3]]| percentile(50, of.iter().map(|it| it[index]).collect());
        let early = median(&periods[2..5]);
        let late = median(&periods[7..]);
        run.note(&format!("early_{figure}"), early);
        let bound = match growth {
            Resource(factor) => Resource(factor * early),
            Timing(factor) => Timing(factor * early),
        };
        run.target(&format!("late_{figure}"), late, bound);
    }
}

/// Ends the other threads of the soak, also after a panic.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Sends 1 MiB a second, and reads and acks each message `lag` later.
fn slow(engine: &Engine, lag: Duration, running: impl Fn() -> bool) {
    let topic = engine.topic("slow").open().unwrap();
    let mut consumer = topic.subscribe(SUBSCRIPTION).open().unwrap();
    let mut producer = topic.producer().open().unwrap();
    let mut sent = VecDeque::new();
    let burst = shrunk(20).max(1);
    while running() {
        send(&mut producer, LARGE, burst);
        sent.push_back(Instant::now());
        while sent.pop_front_if(|at| at.elapsed() > lag).is_some() {
            (0..burst).for_each(|_| consumer.recv().unwrap().ack());
        }
        thread::sleep(20 * TICK);
    }
}

/// Sends messages with delays of up to `delay_max`, behind one that never becomes due.
fn delayed(engine: &Engine, delay_max: Duration, running: impl Fn() -> bool) {
    let topic = engine.topic("delayed").open().unwrap();
    let shared = topic.subscribe(SUBSCRIPTION).kind(SubscriptionKind::Shared);
    let _guard = shared.handler(|_| Verdict::Ack).unwrap();
    let mut producer = topic.producer().open().unwrap();
    let delays = (0..100)
        .cycle()
        .map(|step| delay_max * (step * 37 % 100) / 100);
    for delay in std::iter::once(delay_max * 1_000)
        .chain(delays)
        .take_while(|_| running())
    {
        producer
            .send_message(Message::new(SMALL).deliver_after(delay))
            .unwrap();
        thread::sleep(2 * TICK);
    }
}

/// Creates, uses and deletes topics, and attaches short-lived clients to the hot one.
fn churn(engine: &Engine, running: impl Fn() -> bool) {
    let hot = engine.topic("hot").open().unwrap();
    for round in (0_u64..).take_while(|_| running()) {
        let name = format!("churn-{round}");
        send(&mut backlogged(engine, &name), SMALL, 10);
        engine.delete_topic(&name).unwrap();
        let mut consumer = hot.subscribe(&name).non_durable().open().unwrap();
        send(&mut hot.producer().name(&name).open().unwrap(), SMALL, 1);
        consumer.recv().unwrap().ack();
        drop(consumer);
        thread::sleep(100 * TICK);
    }
}
