//! Measures how soon a throttled subscription reacts to new permits, nacks and unblocked keys.
//!
//! In `wake`, an event arrives halfway between two tokens.

use pelton::policy::DispatchRate;
use pelton::{Consumer, Delivery, Message, Policy, SubscriptionKind};

use crate::error::LoadError;
use crate::flow::figure::{Expected, Figure};
use crate::flow::harness::{Harness, take};
use crate::flow::legacy::{Entry, Reader};
use crate::flow::legacy_limit::{Limit, Unit, simulate};
use crate::flow::limits::{MS, SECOND, limited, topic_limit};

/// The rate limit and burst size, in messages.
const PER_S: u64 = 10;
const SINGLE: Entry = Entry {
    messages: 1,
    bytes: 64,
};

/// Triggers each event halfway between two token refills.
pub(super) fn wake() -> Result<Vec<Figure>, LoadError> {
    let backlog = [SINGLE; 20];
    let mut limit = Limit::new(Unit::Messages, PER_S);
    let old = simulate(&mut [Reader::unlimited(&backlog)], &mut limit, 2 * SECOND).remove(0);
    let next = old.iter().find(|one| one.at_ns > 0);
    let old_ms = next.map_or(f64::NAN, |one| one.at_ns as f64 / 1e6);
    let figure =
        |what: &str, must_ms: u64, ms: f64| Figure::new(what, Expected::be(must_ms), ms, old_ms);
    Ok(vec![
        figure(
            "ms at which the first message for permits of 50 ms leaves",
            200,
            permits()?,
        ),
        figure("the same for a nack", 100, nack()?),
        figure("the same for a key that is free again", 100, key()?),
    ])
}

/// Advances two seconds and returns the milliseconds until the first matching delivery, or NaN.
fn ms_until(
    harness: &mut Harness,
    consumer: &mut Consumer,
    mut is_expected: impl FnMut(&Delivery) -> bool,
) -> Result<f64, LoadError> {
    let start_ns = harness.now_ns;
    let mut found = f64::NAN;
    harness.advance_to(start_ns + 2 * SECOND, |now_ns| {
        let received = take(consumer, |delivery| {
            if found.is_nan() && is_expected(delivery) {
                found = ((now_ns - start_ns + MS / 2) / MS) as f64;
            }
        })?;
        Ok(received.entries > 0)
    })?;
    Ok(found)
}

fn limit() -> Policy {
    topic_limit(DispatchRate::messages_per_second(PER_S.cast_signed()))
}

/// Grants one permit more than the burst, so that the twelfth message needs a new grant.
fn permits() -> Result<f64, LoadError> {
    let (mut harness, topic) = limited(&limit())?;
    let mut consumer = harness.attach(topic.subscribe("all").manual_permits())?;
    harness.publish(&topic, &[SINGLE; 20])?;
    consumer.grant(11).map_err(LoadError::engine)?;
    harness.run_until_idle()?;
    let mut received = take(&mut consumer, |_| ())?.messages;
    harness.advance_to(harness.now_ns + 50 * MS, |_| Ok(false))?;
    consumer.grant(5).map_err(LoadError::engine)?;
    let after = ms_until(&mut harness, &mut consumer, |_| {
        received += 1;
        received == 12
    })?;
    Ok(50.0 + after)
}

/// Nacks the first message, which must be redelivered before unsent ones.
fn nack() -> Result<f64, LoadError> {
    let (mut harness, topic) = limited(&limit())?;
    let mut consumer = harness.attach(topic.subscribe("all").kind(SubscriptionKind::Shared))?;
    harness.publish(&topic, &[SINGLE; 20])?;
    harness.run_until_idle()?;
    let first = consumer.try_recv().map_err(LoadError::engine)?;
    let first = first.ok_or_else(|| LoadError::Engine("nothing was sent".into()))?;
    take(&mut consumer, |_| ())?;
    harness.advance_to(harness.now_ns + 50 * MS, |_| Ok(false))?;
    let position = first.position();
    first.nack();
    let after = ms_until(&mut harness, &mut consumer, |one| {
        one.position() == position
    })?;
    Ok(50.0 + after)
}

/// Moves a key to a second consumer, then acks the message that blocks it.
fn key() -> Result<f64, LoadError> {
    let (mut harness, topic) = limited(&limit())?;
    let subscribe = || topic.subscribe("all").kind(SubscriptionKind::KeyShared);
    let mut producer = harness.wait(topic.producer().begin())?;
    let mut publish = |harness: &mut Harness, keys: &[u8]| {
        for key in keys {
            let message = Message::new(&[0; 8]).key(std::slice::from_ref(key));
            let sent = producer.send_message(message).map_err(LoadError::engine)?;
            harness.wait(sent)?;
        }
        harness.run_until_idle()
    };
    let mut former = harness.attach(subscribe().name("former"))?;
    let keys: Vec<u8> = (0..PER_S as u8).collect();
    publish(&mut harness, &keys)?;
    let mut held = Vec::new();
    // A consumer gets a part of the burst in each of the shard's turns.
    for _ in &keys {
        held.extend(former.try_recv().map_err(LoadError::engine)?);
        harness.run_until_idle()?;
    }
    let mut owner = harness.attach(subscribe().name("owner"))?;
    harness.advance_to(harness.now_ns + SECOND, |_| Ok(false))?;
    publish(&mut harness, &keys)?;
    let mut kept = Vec::new();
    take(&mut former, |delivery| {
        kept.extend(
            delivery
                .messages()
                .filter_map(|it| it.key.map(<[u8]>::to_vec)),
        )
    })?;
    let moved = held.iter().position(|one| {
        one.messages()
            .filter_map(|it| it.key)
            .any(|key| !kept.contains(&key.to_vec()))
    });
    let (Some(moved), Some(kept)) = (moved, kept.first()) else {
        return Err(LoadError::Engine(
            "no key moved to the second consumer".into(),
        ));
    };
    // Exhaust the tokens with a key that did not move.
    harness.advance_to(harness.now_ns + SECOND, |_| Ok(false))?;
    publish(&mut harness, &[kept[0]; 2 * PER_S as usize])?;
    harness.advance_to(harness.now_ns + 50 * MS, |_| Ok(false))?;
    held.swap_remove(moved).ack();
    Ok(50.0 + ms_until(&mut harness, &mut owner, |_| true)?)
}
