//! Rate limits at exact instants: when an entry leaves that is larger than its limit, and what buckets
//! hold after long pauses and while clocks jump.

use pelton::{DispatchRate, Durability, Engine, Policy, Topic};

use super::dispatches::{Handed, beyond};
use super::figure::{Figure, Must};
use super::harness::{START_NS, Stage, take};
use super::legacy::{Entry, Reader};
use super::legacy_limit::{Counts, Limit, play};
use crate::error::LoadError;

pub(super) const MS: u64 = 1_000_000;
pub(super) const SECOND: u64 = 1_000 * MS;
const HOUR: u64 = 3_600 * SECOND;

/// An engine in memory with a topic under this policy.
pub(super) fn limited(policy: &Policy) -> Result<(Stage, Topic), LoadError> {
    let mut stage = Stage::open(Engine::in_memory())?;
    let topic = stage.topic("limited", Durability::Memory)?;
    let setting = topic.begin_set_policy(policy);
    stage.wait(setting)?;
    Ok((stage, topic))
}

pub(super) fn topic_limit(dispatch_rate: DispatchRate) -> Policy {
    Policy {
        dispatch_rate,
        ..Policy::default()
    }
}

/// 20 entries of 1,000 messages at 100 a second.
pub(super) fn instants() -> Result<Vec<Figure>, LoadError> {
    const SHOWN: usize = 7;
    let (per_s, until_ns) = (100, START_NS + 60 * SECOND);
    let entry = Entry {
        messages: 1_000,
        bytes: 8_000,
    };
    let (mut stage, topic) = limited(&topic_limit(DispatchRate::messages_per_second(100)))?;
    let mut consumer = stage.attach(topic.subscribe("all").window(1_000))?;
    let mut handed = Vec::new();
    stage.publish(&topic, &[entry; 20])?;
    stage.pass(until_ns, |now_ns| {
        let amount = take(&mut consumer, |_| ())?.messages;
        let at_ns = now_ns - START_NS;
        handed.extend((amount > 0).then_some(Handed { at_ns, amount }));
        Ok(amount > 0)
    })?;
    let backlog = [entry; 20];
    let mut limit = Limit::new(Counts::Messages, per_s);
    let readers = &mut [Reader::ample(&backlog)];
    let old = play(readers, &mut limit, 60 * SECOND).remove(0);
    let seconds = |handed: &[Handed]| -> Vec<f64> {
        let ms = handed.iter().map(|one| (one.at_ns + MS / 2) / MS);
        ms.take(SHOWN).map(|ms| ms as f64 / 1e3).collect()
    };
    Ok(vec![
        Figure::new(
            "seconds at which the first entries leave",
            Must::be(vec![0.0, 9.01, 19.01, 29.01, 39.01, 49.01, 59.01]),
            seconds(&handed),
            seconds(&old),
        ),
        Figure::new(
            "messages beyond rate x window, in the worst one (burst + entry)",
            Must::AtMost((per_s + entry.messages) as f64),
            beyond(&handed, per_s),
            beyond(&old, per_s),
        ),
    ])
}

/// What buckets give after hours in which nobody asked, and when the wall clock jumps.
pub(super) fn idle() -> Result<Vec<Figure>, LoadError> {
    let idle = |idle_ns| (idle_ns, 0);
    let (sent, old) = after(&[8_600 * MS, 17_200 * MS, 12 * HOUR, 400 * 24 * HOUR].map(idle))?;
    let (sent_then, old_then) = after(&[(SECOND, -1), (SECOND, 24)])?;
    Ok(vec![
        Figure::new(
            "messages at once after 8.6 s, 17.2 s, 12 h and 400 days",
            Must::be([PER_S.cast_signed(); 4]),
            sent,
            old,
        ),
        Figure::new(
            "the same after a second in which the wall clock jumps by -1 h, +1 day",
            Must::be([PER_S.cast_signed(); 2]),
            sent_then,
            old_then,
        ),
    ])
}

/// Messages a second of the idle topic; as many at once.
const PER_S: u64 = 100;

/// Empties the buckets, lets so many nanoseconds pass in which the wall clock jumps by so many hours,
/// and publishes more than may go: how much goes at once, then the same by the old rule.
fn after(pauses: &[(u64, i64)]) -> Result<(Vec<f64>, Vec<f64>), LoadError> {
    const BYTES_PER_S: u64 = 1 << 30;
    const MESSAGES: u64 = 250;
    let some = [Entry {
        messages: 1,
        bytes: 1_024,
    }; MESSAGES as usize];
    let rate = DispatchRate {
        messages: PER_S.cast_signed(),
        bytes: BYTES_PER_S.cast_signed(),
        ..DispatchRate::default()
    };
    let (mut stage, topic) = limited(&topic_limit(rate))?;
    let mut consumer = stage.attach(topic.subscribe("all"))?;
    let mut messages = Limit::new(Counts::Messages, PER_S);
    let mut bytes = Limit::new(Counts::Bytes, BYTES_PER_S);
    let (mut sent, mut old) = (Vec::new(), Vec::new());
    for (idle_ns, jump_hours) in pauses {
        stage.jump_wall(jump_hours * 3_600_000);
        stage.set(stage.now_ns + idle_ns);
        stage.publish(&topic, &some)?;
        stage.settle()?;
        sent.push(take(&mut consumer, |_| ())?.messages as f64);
        let now_ns = stage.now_ns;
        let tokens = messages.entries(now_ns).min(bytes.entries(now_ns));
        let at_once = &some[..tokens.min(MESSAGES) as usize];
        old.push(at_once.len() as f64);
        messages.charge(at_once);
        bytes.charge(at_once);
        // The rest at the pace of the limit, and then the bucket is empty.
        let token_ns = SECOND / PER_S;
        for at_ns in (1..=MESSAGES - PER_S).map(|number| now_ns + number * token_ns) {
            let one = messages.entries(at_ns).min(bytes.entries(at_ns)).min(1);
            messages.charge(&some[..one as usize]);
            bytes.charge(&some[..one as usize]);
        }
        stage.pass(now_ns + (MESSAGES - PER_S) * token_ns + MS, |_| {
            Ok(take(&mut consumer, |_| ())?.entries > 0)
        })?;
    }
    Ok((sent, old))
}
