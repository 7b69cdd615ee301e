//! A backlog that a limit makes and one that slow consumers make look alike; the counters do not.

use pelton::{DispatchRate, SubscriptionStats};

use super::figure::{Figure, Must};
use super::harness::take;
use super::legacy::{Entry, Reader};
use super::legacy_limit::{Counts, Limit};
use super::limits::{SECOND, limited, topic_limit};
use crate::error::LoadError;

const PUBLISHED: usize = 1_000;
const SECONDS: u64 = 60;
/// What gets through in a second, by a limit or by what the consumer asks for.
const PER_S: u32 = 10;
/// Never reached.
const BYTES_PER_S: u64 = 1_000_000;
const SINGLE: Entry = Entry {
    messages: 1,
    bytes: 64,
};

/// A minute with a consumer that asks for `asks` each second, at so many messages a second.
fn minute(asks: u32, messages: i64) -> Result<SubscriptionStats, LoadError> {
    let rate = DispatchRate {
        messages,
        bytes: BYTES_PER_S.cast_signed(),
        ..DispatchRate::default()
    };
    let (mut stage, topic) = limited(&topic_limit(rate))?;
    let subscribe = topic.subscribe("all").window(PUBLISHED as u32);
    let mut consumer = stage.attach(subscribe.manual_permits())?;
    stage.publish(&topic, &[SINGLE; PUBLISHED])?;
    let start_ns = stage.now_ns;
    for second in 0..=SECONDS {
        stage.pass(start_ns + second * SECOND, |_| {
            Ok(take(&mut consumer, |_| ())?.entries > 0)
        })?;
        let missing = i64::from(asks) - consumer.permits();
        consumer
            .grant(missing.max(0) as u32)
            .map_err(LoadError::engine)?;
        stage.settle()?;
        take(&mut consumer, |_| ())?;
    }
    stage.settle()?;
    stage.subscription(&consumer)
}

/// Events by the old rule: each read whose budget a limit lowered.
fn old_events(asks: u32, messages: Option<u64>) -> i64 {
    let backlog = [SINGLE; PUBLISHED];
    let mut reader = Reader::ample(&backlog);
    let bytes = Limit::new(Counts::Bytes, BYTES_PER_S);
    let messages = messages.map(|per_s| Limit::new(Counts::Messages, per_s));
    let mut limits: Vec<Limit> = messages.into_iter().chain([bytes]).collect();
    let mut events = 0;
    for second in 0..=SECONDS {
        let now_ns = second * SECOND;
        reader.permits = asks.into();
        let (mut lowered, mut left) = (false, u64::MAX);
        for limit in &mut limits {
            lowered |= limit.lowers(now_ns, reader.batch_max);
            left = left.min(limit.entries(now_ns));
        }
        events += i64::from(lowered);
        let read = reader.read(left);
        limits.iter_mut().for_each(|limit| limit.charge(read));
    }
    events
}

pub(super) fn backlogs() -> Result<Vec<Figure>, LoadError> {
    let slow = minute(PER_S, 0)?;
    let limited = minute(PUBLISHED as u32, PER_S.into())?;
    let both = |count: fn(&SubscriptionStats) -> f64| vec![count(&slow), count(&limited)];
    let events = |stats: &SubscriptionStats| {
        let events = stats.throttled.events.iter().flatten();
        events.sum::<u64>() as f64
    };
    let seconds = |stats: &SubscriptionStats| {
        let ns = stats.throttled.throttled_ns.iter().flatten();
        ns.sum::<u64>() as f64 / 1e9
    };
    Ok(vec![
        Figure::alone(
            "backlog after a minute, messages: slow consumers / limit",
            Must::be([390, 390]),
            both(|stats| stats.backlog_messages as f64),
        ),
        Figure::new(
            "throttle events: slow consumers / limit",
            // One at the first refusal, and one after each token.
            Must::be([0, 601]),
            both(events),
            [
                old_events(PER_S, None),
                old_events(PUBLISHED as u32, Some(PER_S.into())),
            ],
        ),
        Figure::alone(
            "seconds in which a limit held it up: slow consumers / limit",
            Must::be([0, 60]),
            both(seconds),
        ),
    ])
}
