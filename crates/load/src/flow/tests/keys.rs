//! Checks that the keys of a pool take turns, and keep to their own limits.
//!
//! A key's tokens are spent at the offer, so after a pause it may start its burst and the jobs that
//! were on offer.

use std::iter::repeat_n;

use std::time::Duration;

use pelton::policy::DispatchRate;
use pelton::{Delivery, Message, Policy, Position, Producer, SharedConsumer, Topic};

use crate::error::LoadError;
use crate::flow::dispatches::{Dispatch, excess, max_in_window, per_second};
use crate::flow::figure::{Expected, Figure};
use crate::flow::harness::{Harness, START_NS};
use crate::flow::limits::{MS, SECOND, limited};

const SUBSCRIPTION: &str = "all";
const FLOOD: u8 = 0;
const QUIET: u8 = 1;

/// A keyed pool. Each job is one byte, which is also its key.
struct Pool {
    /// The jobs that have started, and never end.
    hanging: Vec<Delivery>,
    worker: SharedConsumer,
    producer: Producer,
    topic: Topic,
    harness: Harness,
    /// The key of each start, with its time from the beginning.
    starts: Vec<(u8, u64)>,
}

/// The outcome of each job that starts.
#[derive(Clone, Copy)]
enum Outcome {
    Succeeds,
    Fails,
    Hangs,
}

impl Pool {
    fn open(key_concurrency: usize, key_rate: Option<DispatchRate>) -> Result<Pool, LoadError> {
        let (mut harness, topic) = limited(&Policy::default())?;
        let mut subscribe = topic
            .subscribe(SUBSCRIPTION)
            // A backoff would hide the limits of a key whose jobs fail.
            .redelivery_backoff(Duration::ZERO, Duration::ZERO)
            .key_concurrency(key_concurrency);
        if let Some(rate) = key_rate {
            subscribe = subscribe.key_rate(rate);
        }
        Ok(Pool {
            hanging: Vec::new(),
            worker: harness.wait(subscribe.begin_shared())?,
            producer: harness.wait(topic.producer().begin())?,
            topic,
            harness,
            starts: Vec::new(),
        })
    }

    /// Sends jobs of one key, and lets the shard find them. Returns the position of the last.
    fn send(&mut self, key: u8, jobs: usize) -> Result<Position, LoadError> {
        let key = [key];
        let mut jobs = repeat_n(Message::new(&key).key(&key), jobs);
        loop {
            let (_, receipt) = self
                .producer
                .try_send_each(&mut jobs)
                .map_err(LoadError::engine)?;
            let receipt = receipt.ok_or_else(|| LoadError::engine("an empty queue took no job"))?;
            let position = self.harness.wait(receipt)?;
            if jobs.len() == 0 {
                return self.harness.run_until_idle().map(|()| position);
            }
        }
    }

    /// Starts at most `jobs`, each as soon as it can, until `until_ns` after the beginning.
    fn work(&mut self, mut jobs: usize, until_ns: u64, outcome: Outcome) -> Result<(), LoadError> {
        self.harness.advance_to(START_NS + until_ns, |now_ns| {
            let job = (jobs > 0).then(|| self.worker.try_recv()).transpose();
            let Some(job) = job.map_err(LoadError::engine)?.flatten() else {
                return Ok(false);
            };
            jobs -= 1;
            let starts = job.messages().map(|it| (it.payload[0], now_ns - START_NS));
            self.starts.extend(starts);
            match outcome {
                Outcome::Succeeds => job.ack(),
                Outcome::Fails => job.nack(),
                Outcome::Hangs => self.hanging.push(job),
            }
            Ok(true)
        })
    }

    fn starts_of(&self, key: u8) -> Vec<Dispatch> {
        let of_key = self.starts.iter().filter(|it| it.0 == key);
        of_key
            .map(|&(_, at_ns)| Dispatch { at_ns, amount: 1 })
            .collect()
    }

    fn count(&self, key: u8) -> i64 {
        self.starts_of(key).len() as i64
    }
}

/// Only the offers of the flooding key, and one more of its jobs, may start first.
fn behind_a_flood(key_concurrency: usize) -> Result<Figure, LoadError> {
    const JOBS: usize = 50_000;
    let mut pool = Pool::open(key_concurrency, None)?;
    pool.send(FLOOD, JOBS)?;
    pool.send(QUIET, 1)?;
    pool.work(100, 0, Outcome::Succeeds)?;
    let before = pool.starts.iter().position(|it| it.0 == QUIET);
    Ok(Figure::without_legacy(
        format!(
            "starts before a quiet key's, behind 50,000 jobs of one that runs {key_concurrency} at once"
        ),
        Expected::AtMost(key_concurrency as f64 + 1.0),
        before.map_or(f64::NAN, |it| it as f64),
    ))
}

pub(super) fn turns() -> Result<Vec<Figure>, LoadError> {
    let mut uneven = Pool::open(1, None)?;
    for (key, jobs) in (0..).zip([5_000, 1_000, 200]) {
        uneven.send(key, jobs)?;
    }
    uneven.work(300, 0, Outcome::Succeeds)?;

    let mut stuck = Pool::open(4, None)?;
    stuck.send(FLOOD, 1_000)?;
    stuck.work(usize::MAX, 0, Outcome::Hangs)?;
    stuck.send(QUIET, 100)?;
    stuck.work(usize::MAX, 0, Outcome::Succeeds)?;
    Ok(vec![
        behind_a_flood(1)?,
        behind_a_flood(4)?,
        Figure::without_legacy(
            "shares of 300 starts, for keys that have sent 5,000 / 1,000 / 200 in a row",
            Expected::be([100; 3]),
            [0, 1, 2].map(|key| uneven.count(key)),
        ),
        Figure::without_legacy(
            "starts with a limit of 4: a key whose jobs hang / another with 100 jobs",
            Expected::be([4, 100]),
            [FLOOD, QUIET].map(|key| stuck.count(key)),
        ),
    ])
}

/// Returns how many jobs of a key start at 20 an hour, after 30 of its offers were cancelled.
fn starts_after_cancels() -> Result<i64, LoadError> {
    let rate = DispatchRate {
        period_s: 3_600,
        ..DispatchRate::messages_per_second(20)
    };
    let mut pool = Pool::open(4, Some(rate))?;
    for _ in 0..30 {
        let position = pool.send(FLOOD, 1)?;
        pool.harness
            .wait(pool.topic.begin_cancel(SUBSCRIPTION, position))?;
    }
    pool.send(FLOOD, 30)?;
    pool.work(usize::MAX, 0, Outcome::Succeeds)?;
    Ok(pool.count(FLOOD))
}

pub(super) fn rates() -> Result<Vec<Figure>, LoadError> {
    const BUSY: [u8; 3] = [2, 3, 4];
    const PER_S: u64 = 10;
    // The burst, and the offers that were made before a pause.
    const BOUND: f64 = PER_S as f64 + 4.0;
    let open = || {
        Pool::open(
            4,
            Some(DispatchRate::messages_per_second(PER_S.cast_signed())),
        )
    };
    let steady = |starts: &[Dispatch]| per_second(starts, 2 * SECOND, 12 * SECOND);

    let mut pool = open()?;
    for key in BUSY {
        pool.send(key, 1_000)?;
    }
    let between_tokens_ns = 12 * SECOND + 50 * MS;
    pool.work(usize::MAX, between_tokens_ns, Outcome::Succeeds)?;
    pool.send(QUIET, 1)?;
    pool.work(usize::MAX, 13 * SECOND, Outcome::Succeeds)?;
    pool.work(0, 18 * SECOND, Outcome::Succeeds)?;
    pool.work(usize::MAX, 20 * SECOND, Outcome::Succeeds)?;
    let each =
        |figure: fn(&[Dispatch]) -> f64| BUSY.map(|key| figure(&pool.starts_of(key))).to_vec();
    let waits = pool
        .starts_of(QUIET)
        .into_iter()
        .map(|it| (it.at_ns - between_tokens_ns) as f64 / MS as f64);

    let mut failing = open()?;
    failing.send(FLOOD, 1)?;
    failing.work(1_000, 12 * SECOND, Outcome::Fails)?;
    Ok(vec![
        Figure::without_legacy(
            "starts/s of 3 keys, at 10 for each",
            Expected::within(1.0, PER_S as f64),
            each(steady),
        ),
        Figure::without_legacy(
            "most at once, with a pause of 5 s (burst + limit of 4)",
            Expected::Between(PER_S as f64, BOUND),
            each(|it| max_in_window(it, MS) as f64),
        ),
        Figure::without_legacy(
            "starts beyond rate x window, in the worst one",
            Expected::AtMost(BOUND),
            each(|it| excess(it, PER_S)),
        ),
        Figure::without_legacy(
            "ms that another key's job waits while they are throttled",
            Expected::be(0_u64),
            Vec::from_iter(waits),
        ),
        Figure::without_legacy(
            "starts/s of a job that always fails",
            Expected::within(1.0, PER_S as f64),
            steady(&failing.starts_of(FLOOD)),
        ),
        Figure::without_legacy(
            "jobs of a key that start at 20 an hour, after 30 cancellations",
            Expected::be(20_u64),
            starts_after_cancels()?,
        ),
    ])
}
