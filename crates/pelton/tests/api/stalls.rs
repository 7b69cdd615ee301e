//! A trace names short stalls beside a slow subscriber, and blames each message only for its own
//! time.

use std::collections::BTreeSet;
use std::sync::mpsc;
use std::time::Duration;

use pelton::SubscriptionKind::{self, Exclusive, KeyShared, Shared};
use pelton::diagnostics::{SlowMessage, Trace};
use pelton::policy::DispatchRate;
use pelton::threading::Clock;
use pelton::{Consumer, Delivery, Driver, Durability, Engine, Message, Position, Verdict};

use crate::fixture::Fixture;

const US: u64 = 1_000;
const MS: u64 = 1_000_000;
const STALL_NS: u64 = 20 * MS;
const ORDERS: u32 = 6_000;

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn recording(durability: Durability) -> Fixture {
    Fixture::open(Engine::simulated(1).flight_recorder(true), durability)
}

fn trace(engine: &Engine, driver: &mut Driver) -> Trace {
    while driver.run_once().items > 0 {}
    driver.run_until(engine.begin_trace()).unwrap().unwrap()
}

fn rows(trace: &Trace, subscription: &str, cause: &str) -> Vec<SlowMessage> {
    let own = trace.clone().of_subscription(subscription);
    let all = own.slow_messages().iter();
    all.filter(|it| it.cause() == cause).cloned().collect()
}

/// Asserts that the `rows` are exactly the stalls of these messages.
#[track_caller]
fn assert_stalls(rows: &[SlowMessage], stalled: impl IntoIterator<Item = Position>) {
    let mut named = Vec::from_iter(rows.iter().map(|it| (it.position, it.took_ns / MS)));
    named.sort_unstable();
    let planted = Vec::from_iter(stalled.into_iter().map(|it| (it, STALL_NS / MS)));
    assert!(!planted.is_empty());
    assert_eq!(named, planted);
}

fn number(mut messages: pelton::consumers::Messages<'_>) -> u32 {
    u32::from_le_bytes(messages.next().unwrap().payload.try_into().unwrap())
}

/// A subscriber that needs 30 ms for each message.
struct Slow(Consumer, Option<(u64, Delivery)>);

impl Slow {
    fn poll(&mut self, now_ns: u64) {
        if let Some((_, delivery)) = self.1.take_if(|it| it.0 <= now_ns) {
            delivery.ack();
        }
        if self.1.is_none() {
            self.1 = (self.0.try_recv().unwrap()).map(|it| (now_ns + 30 * MS, it));
        }
    }
}

/// The shard does not run during these stalls, so no look can find them.
#[test]
fn stalls_of_a_handler_a_consumer_and_a_stage_are_named_beside_a_slow_subscriber() {
    let (clock, manual) = Clock::manual();
    let builder = Engine::in_memory().clock(clock.clone());
    let (engine, mut driver) = builder.flight_recorder(true).open_driven().unwrap();
    let topic = driver.run_until(engine.topic("orders").begin()).unwrap();
    let (sender, stalled) = mpsc::channel();
    let clocks = (clock.clone(), manual.clone());
    let work = move |name: &'static str, at: u32, number: u32, position: Position| {
        if number % 2_000 == at {
            clocks.1.set_ns(clocks.0.now_ns() + STALL_NS);
            sender.send((name, position)).unwrap();
        }
        Verdict::Ack
    };
    let handle = work.clone();
    let risk = (topic.subscribe("risk"))
        .begin_handler(move |it| handle("risk", 333, number(it.messages()), it.position()));
    let _risk = driver.run_until(risk).unwrap();
    let audit = topic.subscribe("audit").begin_handler(|_| Verdict::Ack);
    let _audit = driver.run_until(audit).unwrap();
    let [mut fast, mut each, slow] =
        ["fast", "each", "slow"].map(|it| driver.run_until(topic.subscribe(it).begin()).unwrap());
    let stage = topic.subscribe("stage").exactly_once().begin();
    let mut stage = driver.run_until(stage).unwrap();
    let mut producer = driver.run_until(topic.producer().begin()).unwrap();
    let mut slow = Slow(slow, None);
    for first in (0..ORDERS).step_by(10) {
        manual.set_ns(clock.now_ns() + 500 * US);
        (first..first + 10).for_each(|it| drop(producer.send(it.to_le_bytes()).unwrap()));
        while driver.run_once().items > 0 {}
        slow.poll(clock.now_ns());
        while let Some(it) = fast.try_recv().unwrap() {
            let _ = work("fast", 777, number(it.messages()), it.position());
            it.ack();
        }
        each.try_for_each(100, |it| {
            work("each", 1_234, number(it.messages()), it.position())
        })
        .unwrap();
        while let Some(it) = stage.try_recv().unwrap() {
            let _ = work("stage", 1_555, number(it.messages()), it.position());
            it.ack();
        }
        while driver.run_once().items > 0 {}
    }
    let (trace, stalled) = (
        trace(&engine, &mut driver),
        Vec::from_iter(stalled.try_iter()),
    );
    for (name, cause) in [
        ("risk", "slow handler"),
        ("fast", "slow job"),
        ("each", "slow job"),
        ("stage", "slow job"),
    ] {
        let own = stalled.iter().filter(|it| it.0 == name);
        assert_stalls(&rows(&trace, name, cause), own.map(|it| it.1));
    }
    assert_eq!(rows(&trace, "slow", "slow job").len(), 5);
    let audit = trace.clone().of_subscription("audit");
    let causes = BTreeSet::from_iter(audit.slow_messages().iter().map(SlowMessage::cause));
    assert!(causes.iter().all(|&it| it == "long turn"), "{causes:?}");

    let all = trace.slow_messages();
    let of = |topic: &str| trace.clone().of_topic(topic).slow_messages().len();
    let topics = ["orders", "persistent://public/default/orders", "order"];
    assert_eq!(topics.map(of), [all.len(), all.len(), 0]);
}

#[test]
fn stalls_on_the_fast_path_are_named_and_leave_the_consumer_on_it() {
    let mut f = recording(Durability::Memory);
    let mut fast = f.join(Exclusive, |it| it);
    let slow = f.driver.run_until(f.topic.subscribe("slow").begin());
    let (mut slow, mut stalled) = (Slow(slow.unwrap(), None), Vec::new());
    for order in 0..ORDERS {
        f.producer.send(order.to_le_bytes()).unwrap();
        f.driver.run_for(Duration::from_micros(50));
        slow.poll(f.engine.clock().now_ns());
        while let Some(it) = fast.try_recv().unwrap() {
            if number(it.messages()) % 2_000 == 777 {
                f.driver.run_for(Duration::from_nanos(STALL_NS));
                stalled.push(it.position());
            }
            it.ack();
        }
    }
    let metrics = f.driver.run_until(f.engine.begin_metrics()).unwrap();
    let path = metrics.fast_paths().next().unwrap();
    assert_eq!(path.subscription("s").unwrap().receive_fallback, None);
    let trace = trace(&f.engine, &mut f.driver);
    assert_stalls(&rows(&trace, "s", "slow job"), stalled);
}

/// How a worker ends a job.
#[derive(Clone, Copy, Debug)]
enum Ending {
    Ack,
    Reject,
    Write,
}

/// Sends 2,000 jobs a second to a pool, of which five stall. They start at different times between
/// two looks of the shard.
fn check_pool(durability: Durability, kind: SubscriptionKind, workers: usize, ending: Ending) {
    let mut f = recording(durability);
    let pool = f.topic.subscribe("s").kind(kind).begin_shared();
    let mut workers = vec![f.driver.run_until(pool).unwrap(); workers];
    let mut writer = matches!(ending, Ending::Write).then(|| {
        let writer = f.engine.atomic_writer().source(&f.topic).begin();
        f.driver.run_until(writer).unwrap()
    });
    let mut running = Vec::from_iter(workers.iter().map(|_| None::<(u32, Delivery)>));
    let mut stalled = Vec::new();
    for step in 0..650_u32 {
        let number_bytes = step.to_le_bytes();
        let job = Message::new(&number_bytes).key(&number_bytes);
        f.producer.send_message(job).unwrap();
        f.driver.run_for(Duration::from_micros(500));
        for (worker, running) in workers.iter_mut().zip(&mut running) {
            match (running.take_if(|it| it.0 == step), ending) {
                (None, _) => {}
                (Some((_, job)), Ending::Ack) => job.ack(),
                (Some((_, job)), Ending::Reject) => job.reject(),
                (Some((_, job)), Ending::Write) => {
                    let mut write = writer.as_mut().unwrap().try_write().unwrap().unwrap();
                    write.ack(job).unwrap();
                    drop(write.commit());
                    while f.driver.run_once().items > 0 {}
                }
            }
            while running.is_none()
                && let Some(job) = worker.try_recv().unwrap()
            {
                if number(job.messages()) % 123 == 77 {
                    stalled.push(job.position());
                    *running = Some((step + 40, job));
                } else {
                    job.ack();
                }
            }
        }
    }
    let trace = trace(&f.engine, &mut f.driver);
    println!(
        "{durability:?}, {kind:?}, {} workers, {ending:?}",
        workers.len()
    );
    let jobs = rows(&trace, "s", "slow job");
    assert_eq!(
        BTreeSet::from_iter(jobs.iter().map(|it| it.position)),
        BTreeSet::from_iter(stalled.iter().copied())
    );
    // The time of a job that is also sampled lasts until its atomic write is stored.
    let most_ns = STALL_NS + if writer.is_some() { 2 * MS } else { MS };
    let is_exact = |it: &SlowMessage| (STALL_NS..most_ns).contains(&it.took_ns);
    assert!(jobs.len() == 5 && jobs.iter().all(is_exact), "{jobs:?}");
    let waits = rows(&trace, "s", "no free worker");
    let is_blamed = |it: &SlowMessage| stalled.contains(&it.position) && it.took_ns > STALL_NS / 4;
    assert!(!waits.iter().any(is_blamed), "{waits:?}");
}

#[test]
fn every_short_stall_of_a_worker_is_named() {
    for durability in [Durability::Memory, Durability::Synced] {
        check_pool(durability, Shared, 1, Ending::Ack);
        check_pool(durability, Shared, 3, Ending::Reject);
        check_pool(durability, KeyShared, 2, Ending::Ack);
    }
    check_pool(Durability::Synced, Shared, 2, Ending::Write);
}

#[test]
fn a_message_in_the_window_of_a_sleeping_consumer_is_no_slow_job() {
    for durability in [Durability::Memory, Durability::Synced] {
        let mut f = recording(durability);
        let mut consumer = f.join(Exclusive, |it| it);
        f.send("abc");
        for _ in 0..3 {
            f.next(&mut consumer).unwrap().ack();
            f.driver.run_for(ms(500));
        }
        let trace = trace(&f.engine, &mut f.driver);
        let long = Vec::from_iter(
            trace
                .slow_messages()
                .iter()
                .filter(|it| it.took_ns > 300 * MS),
        );
        assert!(
            !long.is_empty() && long.iter().all(|it| !it.is_job),
            "{long:?}"
        );
    }
}

#[test]
fn a_slow_attempt_is_named_while_its_retry_waits_and_the_retry_is_not_blamed() {
    for is_pool in [false, true] {
        let mut f = recording(Durability::Memory);
        let subscribe = f.topic.subscribe("s").kind(Shared);
        let subscribe = subscribe.redelivery_backoff(ms(5_000), ms(5_000));
        let mut receive: Box<dyn FnMut() -> Option<Delivery>> = if is_pool {
            let mut worker = f.driver.run_until(subscribe.begin_shared()).unwrap();
            Box::new(move || worker.try_recv().unwrap())
        } else {
            let mut consumer = f.driver.run_until(subscribe.begin()).unwrap();
            Box::new(move || consumer.try_recv().unwrap())
        };
        let sent = f.send("a");
        f.run_briefly();
        let job = receive().unwrap();
        f.driver.run_for(ms(300));
        job.nack();
        let jobs = |f: &mut Fixture| {
            let all = rows(&trace(&f.engine, &mut f.driver), "s", "slow job").into_iter();
            Vec::from_iter(all.map(|it| (it.position, it.attempt, it.took_ns / (10 * MS))))
        };
        assert_eq!(jobs(&mut f), [(sent[0], 1, 30)], "pool: {is_pool}");
        f.driver.run_for(ms(5_100));
        receive().unwrap().ack();
        f.run_briefly();
        assert_eq!(jobs(&mut f), [(sent[0], 1, 30)], "pool: {is_pool}");
    }
}

#[test]
fn a_slow_job_is_named_while_hundreds_wait_for_a_retry() {
    let mut f = recording(Durability::Memory);
    let hour = Duration::from_secs(3_600);
    let pool = f.topic.subscribe("s").redelivery_backoff(hour, hour);
    let mut worker = f.driver.run_until(pool.begin_shared()).unwrap();
    // In a burst, few jobs are sampled.
    (0..600).for_each(|_| drop(f.producer.send("job").unwrap()));
    for _ in 0..300 {
        let job = f.driver.run_until(worker.recv_async()).unwrap();
        f.driver.run_for(ms(120));
        job.nack();
    }
    let mut slowest = Vec::new();
    for _ in 0..5 {
        let job = f.driver.run_until(worker.recv_async()).unwrap();
        f.driver.run_for(ms(1_000));
        slowest.push(job.position());
        job.ack();
    }
    let jobs = rows(&trace(&f.engine, &mut f.driver), "s", "slow job");
    let named = jobs.iter().filter(|it| it.took_ns > 900 * MS);
    assert_eq!(
        BTreeSet::from_iter(named.map(|it| it.position)),
        BTreeSet::from_iter(slowest)
    );
}

#[test]
fn a_job_behind_its_busy_key_is_not_blamed_on_the_rate_of_another_key() {
    let mut f = recording(Durability::Memory);
    let rate = DispatchRate::messages_per_second(2);
    let pool = f.topic.subscribe("s").key_concurrency(1).key_rate(rate);
    let mut worker = f.driver.run_until(pool.begin_shared()).unwrap();
    let mut sent = Vec::new();
    // They are far enough apart for all to be sampled.
    for key in [b"b", b"b", b"t", b"t", b"t", b"t", b"t", b"t"] {
        let receipt = f.producer.send_message(Message::new(key).key(key));
        sent.push(f.driver.run_until(receipt.unwrap()).unwrap());
        f.driver.run_for(ms(10));
    }
    let mut busy = Some(f.driver.run_until(worker.recv_async()).unwrap());
    for step in 0..400 {
        while let Some(job) = worker.try_recv().unwrap() {
            job.ack();
        }
        if let Some(job) = busy.take_if(|_| step == 300) {
            job.ack();
        }
        f.driver.run_for(ms(10));
    }
    let trace = trace(&f.engine, &mut f.driver);
    let long = |cause| {
        let all = rows(&trace, "s", cause).into_iter();
        Vec::from_iter(
            all.filter(|it| it.took_ns > 1_200 * MS)
                .map(|it| it.position),
        )
    };
    assert_eq!(long("slow job"), [sent[0]]);
    assert_eq!(long("no free worker"), [sent[1]]);
    assert_eq!(long("rate limit"), [sent[7], sent[6]]);
}

#[test]
fn a_topic_selects_the_slow_messages_of_its_partitions() {
    let mut f = recording(Durability::Memory);
    let topic = f.driver.run_until(f.engine.topic("p-partition-3").begin());
    let topic = topic.unwrap();
    let mut consumer = f.driver.run_until(topic.subscribe("s").begin()).unwrap();
    let mut producer = f.driver.run_until(topic.producer().begin()).unwrap();
    producer.send("a").unwrap();
    let job = f.driver.run_until(consumer.recv_async()).unwrap();
    f.driver.run_for(Duration::from_nanos(STALL_NS));
    job.ack();
    let trace = trace(&f.engine, &mut f.driver);
    let jobs = |topic: &str| rows(&trace.clone().of_topic(topic), "s", "slow job").len();
    assert_eq!(
        ["p", "p-partition-3", "p-partition-1", "t"].map(jobs),
        [1, 1, 0, 0]
    );
}

#[test]
fn a_pause_of_a_consumer_between_two_messages_is_named_by_the_waits_that_it_causes() {
    for durability in [Durability::Memory, Durability::Synced] {
        let mut f = recording(durability);
        let mut fast = f.join(Exclusive, |it| it);
        let slow = f.driver.run_until(f.topic.subscribe("slow").begin());
        let mut slow = Slow(slow.unwrap(), None);
        for order in 0..2_000_u32 {
            f.producer.send(order.to_le_bytes()).unwrap();
            f.driver.run_for(Duration::from_micros(100));
            slow.poll(f.engine.clock().now_ns());
            if !(1_000..1_200).contains(&order) {
                fast.try_for_each(1_000, |_| Verdict::Ack).unwrap();
            }
        }
        let trace = trace(&f.engine, &mut f.driver).of_subscription("s");
        let worst = &trace.slow_messages()[0];
        assert!(
            matches!(worst.cause(), "late receive" | "held by consumer"),
            "{worst:?}"
        );
        assert!(
            (STALL_NS / 2..=STALL_NS + MS).contains(&worst.took_ns),
            "{worst:?}"
        );
        assert_eq!(rows(&trace, "s", "slow job"), []);
    }
}
