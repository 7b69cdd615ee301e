//! Rate limiter timing: oversized entries, long idle periods and wall clock jumps.

use pelton::policy::DispatchRate;

use crate::error::LoadError;
use crate::flow::dispatches::{Dispatch, excess};
use crate::flow::figure::{Expected, Figure};
use crate::flow::harness::{START_NS, take};
use crate::flow::legacy::{Entry, Reader};
use crate::flow::legacy_limit::{Limit, Unit, simulate};
use crate::flow::limits::{MS, SECOND, limited, topic_limit};

const HOUR: u64 = 3_600 * SECOND;

/// Dispatches 20 entries of 1,000 messages at 100 messages per second.
pub(super) fn instants() -> Result<Vec<Figure>, LoadError> {
    const SHOWN: usize = 7;
    let per_s = 100;
    let until_ns = START_NS + 60 * SECOND;
    let entry = Entry {
        messages: 1_000,
        bytes: 8_000,
    };
    let (mut harness, topic) = limited(&topic_limit(DispatchRate::messages_per_second(100)))?;
    let mut consumer = harness.attach(topic.subscribe("all").window(1_000))?;
    let mut dispatched = Vec::new();
    harness.publish(&topic, &[entry; 20])?;
    harness.advance_to(until_ns, |now_ns| {
        let amount = take(&mut consumer, |_| ())?.messages;
        let at_ns = now_ns - START_NS;
        dispatched.extend((amount > 0).then_some(Dispatch { at_ns, amount }));
        Ok(amount > 0)
    })?;
    let backlog = [entry; 20];
    let mut limit = Limit::new(Unit::Messages, per_s);
    let readers = &mut [Reader::unlimited(&backlog)];
    let old = simulate(readers, &mut limit, 60 * SECOND).remove(0);
    let seconds = |dispatched: &[Dispatch]| -> Vec<f64> {
        let ms = dispatched.iter().map(|one| (one.at_ns + MS / 2) / MS);
        ms.take(SHOWN).map(|ms| ms as f64 / 1e3).collect()
    };
    Ok(vec![
        Figure::new(
            "seconds at which the first entries leave",
            Expected::be(vec![0.0, 9.01, 19.01, 29.01, 39.01, 49.01, 59.01]),
            seconds(&dispatched),
            seconds(&old),
        ),
        Figure::new(
            "messages beyond rate x window, in the worst one (burst + entry)",
            Expected::AtMost((per_s + entry.messages) as f64),
            excess(&dispatched, per_s),
            excess(&old, per_s),
        ),
    ])
}

/// Measures the burst after long idle periods and wall clock jumps.
pub(super) fn idle() -> Result<Vec<Figure>, LoadError> {
    let idle = |idle_ns| (idle_ns, 0);
    let (sent, old) = after(&[8_600 * MS, 17_200 * MS, 12 * HOUR, 400 * 24 * HOUR].map(idle))?;
    let (sent_then, old_then) = after(&[(SECOND, -1), (SECOND, 24)])?;
    Ok(vec![
        Figure::new(
            "messages at once after 8.6 s, 17.2 s, 12 h and 400 days",
            Expected::be([PER_S.cast_signed(); 4]),
            sent,
            old,
        ),
        Figure::new(
            "the same after a second in which the wall clock jumps by -1 h, +1 day",
            Expected::be([PER_S.cast_signed(); 2]),
            sent_then,
            old_then,
        ),
    ])
}

/// The idle topic's rate limit and burst size, in messages.
const PER_S: u64 = 100;

/// For each pause (idle nanoseconds, wall clock jump in hours), publishes more than one burst.
/// Returns the messages dispatched immediately by the engine and by the legacy model.
fn after(pauses: &[(u64, i64)]) -> Result<(Vec<f64>, Vec<f64>), LoadError> {
    const BYTES_PER_S: u64 = 1 << 30;
    const MESSAGES: u64 = 250;
    let batch = [Entry {
        messages: 1,
        bytes: 1_024,
    }; MESSAGES as usize];
    let rate = DispatchRate {
        messages: PER_S.cast_signed(),
        bytes: BYTES_PER_S.cast_signed(),
        ..DispatchRate::default()
    };
    let (mut harness, topic) = limited(&topic_limit(rate))?;
    let mut consumer = harness.attach(topic.subscribe("all"))?;
    let mut messages = Limit::new(Unit::Messages, PER_S);
    let mut bytes = Limit::new(Unit::Bytes, BYTES_PER_S);
    let mut sent = Vec::new();
    let mut old = Vec::new();
    for (idle_ns, jump_hours) in pauses {
        harness.jump_wall(jump_hours * 3_600_000);
        harness.set(harness.now_ns + idle_ns);
        harness.publish(&topic, &batch)?;
        harness.run_until_idle()?;
        sent.push(take(&mut consumer, |_| ())?.messages as f64);
        let now_ns = harness.now_ns;
        let tokens = messages.entries(now_ns).min(bytes.entries(now_ns));
        let at_once = &batch[..tokens.min(MESSAGES) as usize];
        old.push(at_once.len() as f64);
        messages.charge(at_once);
        bytes.charge(at_once);
        // Drain the remainder at the limit, which leaves the bucket empty.
        let token_ns = SECOND / PER_S;
        for at_ns in (1..=MESSAGES - PER_S).map(|number| now_ns + number * token_ns) {
            let one = messages.entries(at_ns).min(bytes.entries(at_ns)).min(1);
            messages.charge(&batch[..one as usize]);
            bytes.charge(&batch[..one as usize]);
        }
        harness.advance_to(now_ns + (MESSAGES - PER_S) * token_ns + MS, |_| {
            Ok(take(&mut consumer, |_| ())?.entries > 0)
        })?;
    }
    Ok((sent, old))
}
