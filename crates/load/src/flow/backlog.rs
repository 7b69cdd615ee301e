//! Checks that the counters distinguish a throttled backlog from one caused by slow consumers.

use pelton::policy::DispatchRate;
use pelton::stats::SubscriptionStats;

use super::figure::{Expected, Figure};
use super::harness::take;
use super::legacy::{Entry, Reader};
use super::legacy_limit::{Limit, Unit};
use super::limits::{SECOND, limited, topic_limit};
use crate::error::LoadError;

const PUBLISHED: usize = 1_000;
const SECONDS: u64 = 60;
/// Messages per second, imposed by either the limit or the consumer.
const PER_S: u32 = 10;
/// A byte limit that is never reached.
const BYTES_PER_S: u64 = 1_000_000;
const SINGLE: Entry = Entry {
    messages: 1,
    bytes: 64,
};

/// Runs for a minute under a limit of `messages` per second, topping the consumer up to `permits`
/// every second.
fn run_minute(permits: u32, messages: i64) -> Result<SubscriptionStats, LoadError> {
    let rate = DispatchRate {
        messages,
        bytes: BYTES_PER_S.cast_signed(),
        ..DispatchRate::default()
    };
    let (mut harness, topic) = limited(&topic_limit(rate))?;
    let subscribe = topic.subscribe("all").window(PUBLISHED as u32);
    let mut consumer = harness.attach(subscribe.manual_permits())?;
    harness.publish(&topic, &[SINGLE; PUBLISHED])?;
    let start_ns = harness.now_ns;
    for second in 0..=SECONDS {
        harness.advance_to(start_ns + second * SECOND, |_| {
            Ok(take(&mut consumer, |_| ())?.entries > 0)
        })?;
        let missing = i64::from(permits) - consumer.permits();
        consumer
            .grant(missing.max(0) as u32)
            .map_err(LoadError::engine)?;
        harness.run_until_idle()?;
        take(&mut consumer, |_| ())?;
    }
    harness.run_until_idle()?;
    harness.subscription(&consumer)
}

/// Counts the legacy model's throttle events: one per read that a limit reduced.
fn legacy_events(permits: u32, messages: Option<u64>) -> i64 {
    let backlog = [SINGLE; PUBLISHED];
    let mut reader = Reader::unlimited(&backlog);
    let bytes = Limit::new(Unit::Bytes, BYTES_PER_S);
    let messages = messages.map(|per_s| Limit::new(Unit::Messages, per_s));
    let mut limits: Vec<Limit> = messages.into_iter().chain([bytes]).collect();
    let mut events = 0;
    for second in 0..=SECONDS {
        let now_ns = second * SECOND;
        reader.permits = permits.into();
        let mut lowered = false;
        let mut left = u64::MAX;
        for limit in &mut limits {
            lowered |= limit.throttles(now_ns, reader.batch_max);
            left = left.min(limit.entries(now_ns));
        }
        events += i64::from(lowered);
        let read = reader.read(left);
        limits.iter_mut().for_each(|limit| limit.charge(read));
    }
    events
}

pub(super) fn throttle_events(stats: &SubscriptionStats) -> f64 {
    stats.throttled.events.iter().flatten().sum::<u64>() as f64
}

pub(super) fn throttled_seconds(stats: &SubscriptionStats) -> f64 {
    stats.throttled.throttled_ns.iter().flatten().sum::<u64>() as f64 / 1e9
}

pub(super) fn backlogs() -> Result<Vec<Figure>, LoadError> {
    let slow = run_minute(PER_S, 0)?;
    let limited = run_minute(PUBLISHED as u32, PER_S.into())?;
    let both = |count: fn(&SubscriptionStats) -> f64| vec![count(&slow), count(&limited)];
    Ok(vec![
        Figure::without_legacy(
            "backlog after a minute, messages: slow consumers / limit",
            Expected::be([390, 390]),
            both(|stats| stats.backlog_messages as f64),
        ),
        Figure::new(
            "throttle events: slow consumers / limit",
            // One when throttling starts and one after each token.
            Expected::be([0, 601]),
            both(throttle_events),
            [
                legacy_events(PER_S, None),
                legacy_events(PUBLISHED as u32, Some(PER_S.into())),
            ],
        ),
        Figure::without_legacy(
            "seconds in which a limit held it up: slow consumers / limit",
            Expected::be([0, 60]),
            both(throttled_seconds),
        ),
    ])
}
