//! The engine's percentiles against those of a program that times every message, on a simulated clock.

use std::collections::VecDeque;
use std::sync::mpsc;
use std::time::Duration;

use pelton::SubscriptionKind::{Exclusive, KeyShared, Shared};
use pelton::threading::Clock;
use pelton::{Delivery, Driver, Durability, Engine, Message, Producer, SubscriptionKind, Verdict};

use crate::fixture::Fixture;

const MESSAGES: u64 = 100_000;
const US: u64 = 1_000;
const MS: u64 = 1_000_000;
/// While a job of this length runs, no other starts.
const STALL_NS: u64 = 400 * MS;

#[derive(Clone, Copy, Debug)]
enum Load {
    /// Random arrivals and job times.
    Steady,
    /// Bursts of this many jobs of this length.
    Bursts(u64, u64),
    /// Most entries are single messages, but most messages are in batches, which take longer.
    Batches,
    /// All workers stop once, while 4% of the messages arrive.
    Stall,
    /// Long quiet periods, and short ones of overload.
    Changing,
    /// A tenth of the jobs ask for a delay of 2 s.
    Delays,
}

const LOADS: [Load; 7] = [
    Load::Bursts(100, MS),
    Load::Stall,
    Load::Batches,
    Load::Changing,
    Load::Bursts(7, 10 * US),
    Load::Bursts(25_000, 10 * US),
    Load::Steady,
];

#[derive(Clone, Copy, Debug)]
struct Job {
    send_ns: u64,
    messages: u64,
    work_ns: u64,
    delay_ns: u64,
}

impl Load {
    fn jobs(self, workers: u64, start_ns: u64) -> VecDeque<Job> {
        let (random, mut jobs) = (Engine::simulated(7), VecDeque::new());
        let (mut sent, mut send_ns) = (0, start_ns);
        while sent < MESSAGES {
            let burst = |length, gap_ns| if sent % length == 0 { gap_ns } else { 0 };
            let (gap_ns, messages, work_ns) = match self {
                Load::Steady => (random.below(200 * US), 1, random.below(100 * US)),
                Load::Bursts(length, ns) => (burst(length, 2 * length * ns), 1, ns),
                Load::Batches if random.below(20) == 0 => (5 * MS, 100, MS + random.below(MS)),
                Load::Batches => (5 * MS, 1, 10 * US),
                Load::Stall if sent == MESSAGES / 2 => (0, 1, STALL_NS.div_ceil(workers)),
                Load::Stall => (100 * US, 1, 20 * US),
                Load::Changing if sent % 10_000 < 1_000 => (5 * MS, 1, 20 * US),
                Load::Changing => (5 * US, 1, 20 * US),
                Load::Delays => (burst(100, 200 * MS), 1, MS),
            };
            let is_delayed = matches!(self, Load::Delays) && sent % 10 == 0;
            (sent, send_ns) = (sent + messages, send_ns + gap_ns);
            jobs.push_back(Job {
                send_ns,
                messages,
                work_ns: work_ns * workers,
                delay_ns: if is_delayed { 2_000 * MS } else { 0 },
            });
        }
        jobs
    }
}

impl Job {
    /// Returns whether there was room. The payload has the due time and the length of the job.
    fn send(self, producer: &mut Producer, key: usize, now_ns: u64) -> bool {
        let payload = [now_ns + self.delay_ns, self.work_ns].map(u64::to_le_bytes);
        let key = [key as u8];
        let mut message = Message::new(payload.as_flattened()).key(&key);
        if self.delay_ns > 0 {
            message = message.deliver_after(Duration::from_nanos(self.delay_ns));
        }
        match self.messages {
            1 => producer.try_send(message).is_ok(),
            count => producer.send_batch((0..count).map(|_| message)).is_ok(),
        }
    }
}

fn times(payload: &[u8]) -> [u64; 2] {
    [0, 1].map(|it| u64::from_le_bytes(payload.as_chunks().0[it]))
}

fn compare(name: &str, mut all_ns: Vec<u64>, engine: &Engine, driver: &mut Driver) {
    while driver.run_once().items > 0 {}
    let metrics = driver.run_until(engine.begin_metrics()).unwrap().merged();
    let sampled = metrics.stages.end_to_end();
    let sum_ns: u128 = metrics.stages.iter().map(|it| it.1.sum_ns()).sum();
    assert_eq!(sum_ns, sampled.sum_ns());
    all_ns.sort_unstable();
    let [p50, p99] = [0.5, 0.99].map(|it| {
        let rank = (all_ns.len() as f64 * it) as usize;
        (all_ns[rank], sampled.as_hdr().value_at_quantile(it))
    });
    let count = (all_ns.len() as u64, sampled.count());
    println!("{name}: p50 {p50:?}, p99 {p99:?}, count {count:?}");
    for (truth, found) in [p50, p99, count] {
        assert!(truth.abs_diff(found) <= truth / 5, "{name}");
    }
}

#[derive(Clone, Copy, Debug)]
enum Receivers {
    Consumers(SubscriptionKind, u64),
    Pool(SubscriptionKind, u64),
}

fn run(durability: Durability, receivers: Receivers, load: Load) {
    let mut f = Fixture::open(Engine::simulated(1).mapped_tail(true), durability);
    let mut workers: Vec<Box<dyn FnMut() -> Option<Delivery>>> = Vec::new();
    match receivers {
        Receivers::Consumers(kind, count) => (0..count).for_each(|_| {
            let mut consumer = f.join(kind, |it| it);
            workers.push(Box::new(move || consumer.try_recv().unwrap()));
        }),
        Receivers::Pool(kind, count) => {
            let pool = f.topic.subscribe("s").kind(kind).begin_shared();
            for mut worker in vec![f.driver.run_until(pool).unwrap(); count as usize] {
                workers.push(Box::new(move || worker.try_recv().unwrap()));
            }
        }
    }
    let clock = f.engine.clock();
    let mut jobs = load.jobs(workers.len() as u64, clock.now_ns());
    let total: u64 = jobs.iter().map(|it| it.messages).sum();
    let mut running = Vec::from_iter(workers.iter().map(|_| None::<(u64, u64, Delivery)>));
    let (mut all_ns, mut resume_ns) = (Vec::new(), 0);
    while all_ns.len() < total as usize {
        let now_ns = clock.now_ns();
        while let Some(job) = jobs.front().filter(|it| it.send_ns <= now_ns)
            && job.send(&mut f.producer, jobs.len(), now_ns)
        {
            jobs.pop_front();
        }
        for (receive, running) in workers.iter_mut().zip(&mut running) {
            if let Some((_, due_ns, delivery)) = running.take_if(|it| it.0 <= now_ns) {
                all_ns.extend(delivery.messages().map(|_| now_ns.saturating_sub(due_ns)));
                delivery.ack();
            }
            if running.is_none() && now_ns >= resume_ns {
                *running = receive().map(|delivery| {
                    let [due_ns, work_ns] = times(delivery.messages().next().unwrap().payload);
                    if work_ns >= STALL_NS {
                        resume_ns = now_ns + work_ns;
                    }
                    (now_ns + work_ns, due_ns, delivery)
                });
            }
        }
        let work = f.driver.run_once();
        if work.items == 0 && !work.more {
            let ends = running.iter().flatten().map(|it| it.0);
            let next_send = jobs.front().map(|it| it.send_ns).filter(|&it| it > now_ns);
            let next_ns = ends.chain(next_send).min().unwrap_or(now_ns + MS);
            f.driver
                .park(Duration::from_nanos(next_ns.saturating_sub(clock.now_ns())));
        }
    }
    let name = format!("{durability:?}, {receivers:?}, {load:?}");
    compare(&name, all_ns, &f.engine, &mut f.driver);
}

/// Runs the jobs in a closure that is called for many at once: a handler, or that of `try_for_each`.
fn run_in_closure(is_handler: bool, load: Load) {
    let (clock, manual) = Clock::manual();
    let (engine, mut driver) = Engine::in_memory()
        .clock(clock.clone())
        .open_driven()
        .unwrap();
    let topic = driver.run_until(engine.topic("t").begin()).unwrap();
    let ((sender, latencies), clocks) = (mpsc::channel(), (clock.clone(), manual.clone()));
    let work = move |mut messages: pelton::consumers::Messages<'_>| {
        let [due_ns, work_ns] = times(messages.next().unwrap().payload);
        let end_ns = clocks.0.now_ns() + work_ns;
        clocks.1.set_ns(end_ns);
        (0..=messages.count()).for_each(|_| sender.send(end_ns - due_ns).unwrap());
        Verdict::Ack
    };
    let (subscribe, handle) = (topic.subscribe("s"), work.clone());
    let (_guard, mut consumer) = if is_handler {
        let guard = subscribe.begin_handler(move |it| handle(it.messages()));
        (Some(driver.run_until(guard).unwrap()), None)
    } else {
        (None, Some(driver.run_until(subscribe.begin()).unwrap()))
    };
    let mut producer = driver.run_until(topic.producer().begin()).unwrap();
    let mut jobs = load.jobs(1, MS);
    while let Some(next) = jobs.front() {
        let now_ns = clock.now_ns().max(next.send_ns);
        manual.set_ns(now_ns);
        while (jobs.front())
            .is_some_and(|it| it.send_ns <= now_ns && it.send(&mut producer, 0, now_ns))
        {
            jobs.pop_front();
        }
        let drain =
            |it: &mut pelton::Consumer| it.try_for_each(1_000, |it| work(it.messages())).unwrap();
        while driver.run_once().items as usize + consumer.as_mut().map_or(0, drain) > 0 {}
    }
    let name = format!("handler: {is_handler}, {load:?}");
    compare(&name, latencies.try_iter().collect(), &engine, &mut driver);
}

/// Returns the load that a path gets by default, or all with `PELTON_ALL_LOADS=1`.
fn loads(index: usize) -> impl Iterator<Item = Load> {
    let has_all = std::env::var_os("PELTON_ALL_LOADS").is_some();
    (0..LOADS.len())
        .filter(move |&it| has_all || it == index)
        .map(|it| LOADS[it])
}

#[test]
fn percentiles_of_one_worker() {
    loads(0).for_each(|it| run(Durability::Memory, Receivers::Pool(Shared, 1), it));
}

#[test]
fn percentiles_of_a_lessee() {
    loads(1).for_each(|it| run(Durability::Memory, Receivers::Consumers(Exclusive, 1), it));
}

#[test]
fn percentiles_of_shared_consumers() {
    loads(2).for_each(|it| run(Durability::Memory, Receivers::Consumers(Shared, 3), it));
}

#[test]
fn percentiles_of_a_pool_on_a_mapped_tail() {
    loads(3).for_each(|it| run(Durability::Written, Receivers::Pool(Shared, 8), it));
}

#[test]
fn percentiles_of_a_keyed_pool() {
    loads(4).for_each(|it| run(Durability::Memory, Receivers::Pool(KeyShared, 8), it));
}

#[test]
fn percentiles_of_a_synced_topic() {
    loads(5).for_each(|it| run(Durability::Synced, Receivers::Consumers(Shared, 8), it));
}

#[test]
fn percentiles_of_key_shared_consumers() {
    loads(6).for_each(|it| run(Durability::Memory, Receivers::Consumers(KeyShared, 2), it));
}

#[test]
fn percentiles_of_a_handler() {
    loads(0).for_each(|it| run_in_closure(true, it));
}

#[test]
fn percentiles_of_for_each() {
    loads(0).for_each(|it| run_in_closure(false, it));
}

#[test]
fn latency_counts_from_the_due_time() {
    run(Durability::Memory, Receivers::Pool(Shared, 2), Load::Delays);
}
