//! Checks the permits, rates and throttle counters of a worker pool.
//!
//! The shard spends permits and tokens when it offers an entry, which a worker may receive much later.
//! So rates are judged at the receive.
//!
//! Four clones of a `SharedConsumer` receive in turn. `pool-rates` has limits of 100 messages/s and
//! of 100 KB/s. After a pause, the workers may get the burst and what was still on offer, which is
//! at most 20 ms of the rate and one entry.

use pelton::policy::DispatchRate;
use pelton::stats::SubscriptionStats;
use pelton::{Policy, SharedConsumer};

use crate::error::LoadError;
use crate::flow::backlog::{throttle_events, throttled_seconds};
use crate::flow::dispatches::{Dispatch, excess, max_in_window, per_second};
use crate::flow::figure::{Expected, Figure};
use crate::flow::harness::{Harness, START_NS};
use crate::flow::legacy::Entry;
use crate::flow::limits::{MS, SECOND, limited, topic_limit};

const WORKERS: usize = 4;
const WINDOW: u32 = 1_000;
const SINGLE: Entry = Entry {
    messages: 1,
    bytes: 1_000,
};

/// A pool with a backlog, whose workers receive in turn.
struct Pool {
    workers: Vec<SharedConsumer>,
    harness: Harness,
    /// The messages of each receive, with its time from the start.
    receives: Vec<Dispatch>,
}

impl Pool {
    fn open(policy: &Policy, backlog: &[Entry]) -> Result<Pool, LoadError> {
        let (mut harness, topic) = limited(policy)?;
        let pool = harness.wait(topic.subscribe("all").window(WINDOW).begin_shared())?;
        harness.publish(&topic, backlog)?;
        harness.run_until_idle()?;
        Ok(Pool {
            workers: vec![pool; WORKERS],
            harness,
            receives: Vec::new(),
        })
    }

    /// Runs until `until_ns` after the start. The workers receive and ack at most `entries`, each as
    /// soon as they can.
    fn work(&mut self, mut entries: u64, until_ns: u64) -> Result<(), LoadError> {
        self.harness.advance_to(START_NS + until_ns, |now_ns| {
            if entries == 0 {
                return Ok(false);
            }
            let worker = &mut self.workers[self.receives.len() % WORKERS];
            let Some(delivery) = worker.try_recv().map_err(LoadError::engine)? else {
                return Ok(false);
            };
            self.receives.push(Dispatch {
                at_ns: now_ns - START_NS,
                amount: delivery.message_count().into(),
            });
            delivery.ack();
            entries -= 1;
            Ok(true)
        })
    }

    fn received(&self) -> u64 {
        self.receives.iter().map(|it| it.amount).sum()
    }

    fn stats(&mut self) -> Result<SubscriptionStats, LoadError> {
        let pool = &self.workers[0];
        self.harness
            .subscription_named(pool.topic(), pool.subscription())
    }
}

pub(super) fn permits() -> Result<Vec<Figure>, LoadError> {
    const BATCHES: [u64; 4] = [1, 7, 100, 1_000];
    let unclaimed = Pool::open(&Policy::default(), &[SINGLE; 3_000])?.stats()?;

    let mut random = fastrand::Rng::with_seed(1);
    let mut backlog = BATCHES
        .map(|messages| Entry {
            messages,
            bytes: 8 * messages,
        })
        .repeat(50);
    random.shuffle(&mut backlog);
    let mut pool = Pool::open(&Policy::default(), &backlog)?;
    let mut most_offered = 0;
    for _ in &backlog {
        most_offered = most_offered.max(pool.stats()?.delivered_messages - pool.received());
        pool.work(1, 0)?;
    }
    let stats = pool.stats()?;
    let sent = backlog.iter().map(|it| it.messages).sum::<u64>();
    let counts = [
        pool.received(),
        stats.delivered_messages,
        stats.acked_messages,
    ];
    Ok(vec![
        Figure::without_legacy(
            "messages on offer to 4 busy workers, with a window of 1,000",
            Expected::be(u64::from(WINDOW)),
            unclaimed.delivered_messages,
        ),
        Figure::without_legacy(
            "most on offer with batches of 1 to 1,000 (window + entry - 1)",
            Expected::AtMost(f64::from(WINDOW) + 999.0),
            most_offered,
        ),
        Figure::without_legacy(
            "their messages: received / counted as delivered / as acked",
            Expected::be([sent.cast_signed(); 3]),
            counts.map(u64::cast_signed),
        ),
    ])
}

/// Returns the figures of workers that receive for 12 s, pause for 5 s and go on, under a limit of
/// `per_s` of `unit`. `delivered` reads the subscription's count of that unit.
fn paused(
    rate: DispatchRate,
    per_s: u64,
    unit: &str,
    delivered: fn(&SubscriptionStats) -> u64,
) -> Result<[Figure; 3], LoadError> {
    let mut pool = Pool::open(&topic_limit(rate), &[SINGLE; 3_000])?;
    pool.work(u64::MAX, 12 * SECOND)?;
    pool.work(0, 17 * SECOND)?;
    let before_pause = pool.receives.len();
    pool.work(u64::MAX, 20 * SECOND)?;
    let stats = pool.stats()?;
    let entry = delivered(&stats) / stats.delivered_messages.max(1);
    let receives = Vec::from_iter(pool.receives.iter().map(|&it| Dispatch {
        amount: entry,
        ..it
    }));
    // Any consumer may get the burst and an entry. A pool adds 20 ms of the rate and another entry.
    let bound = (per_s + per_s / 50 + 2 * entry) as f64;
    Ok([
        Figure::without_legacy(
            format!("{unit}/s that 4 workers receive"),
            Expected::within(1.0, per_s as f64),
            per_second(&receives, 2 * SECOND, 12 * SECOND),
        ),
        Figure::without_legacy(
            format!("{unit} at once after they pause for 5 s (burst + 20 ms + 2 entries)"),
            Expected::Between(per_s as f64, bound),
            max_in_window(&receives[before_pause..], MS),
        ),
        Figure::without_legacy(
            format!("{unit} beyond rate x window, in the worst one"),
            Expected::AtMost(bound),
            excess(&receives, per_s),
        ),
    ])
}

pub(super) fn rates() -> Result<Vec<Figure>, LoadError> {
    let messages = DispatchRate::messages_per_second(100);
    let bytes = DispatchRate {
        bytes: 100_000,
        ..DispatchRate::default()
    };
    Ok([
        paused(messages, 100, "messages", |it| it.delivered_messages)?,
        paused(bytes, 100_000, "bytes", |it| it.delivered_bytes)?,
    ]
    .concat())
}

/// Runs for a minute under a `limit` of messages per second, with workers that receive at most
/// `per_s`.
fn run_minute(limit: i64, per_s: u64) -> Result<SubscriptionStats, LoadError> {
    let policy = topic_limit(DispatchRate::messages_per_second(limit));
    let mut pool = Pool::open(&policy, &[SINGLE; 1_000])?;
    (0..=60).try_for_each(|second| pool.work(per_s, second * SECOND))?;
    pool.stats()
}

/// The slow workers have a limit too. It shrinks their window, which must not count as throttling.
pub(super) fn backlogs() -> Result<Vec<Figure>, LoadError> {
    let runs = [run_minute(100, 10)?, run_minute(10, u64::MAX)?];
    let both = |count: fn(&SubscriptionStats) -> f64| Vec::from_iter(runs.iter().map(count));
    Ok(vec![
        Figure::without_legacy(
            "backlog after a minute, messages: slow workers / limit",
            Expected::be([390, 390]),
            both(|stats| stats.backlog_messages as f64),
        ),
        Figure::without_legacy(
            "throttle events: slow workers / limit",
            // One when throttling starts and one after each token.
            Expected::be([0, 601]),
            both(throttle_events),
        ),
        Figure::without_legacy(
            "seconds in which a limit held it up: slow workers / limit",
            Expected::be([0, 60]),
            both(throttled_seconds),
        ),
    ])
}
