//! What is heeded while a limit holds a backlog up: new permits, nacks, keys that are free again.

use pelton::{Consumer, Delivery, DispatchRate, Message, Policy, SubscriptionKind};

use super::figure::{Figure, Must};
use super::harness::{Stage, take};
use super::legacy::{Entry, Reader};
use super::legacy_limit::{Counts, Limit, play};
use super::limits::{MS, SECOND, limited, topic_limit};
use crate::error::LoadError;

/// Messages a second; as many at once.
const PER_S: u64 = 10;
const SINGLE: Entry = Entry {
    messages: 1,
    bytes: 64,
};

/// Something comes halfway between two tokens.
pub(super) fn wake() -> Result<Vec<Figure>, LoadError> {
    let backlog = [SINGLE; 20];
    let mut limit = Limit::new(Counts::Messages, PER_S);
    let old = play(&mut [Reader::ample(&backlog)], &mut limit, 2 * SECOND).remove(0);
    let next = old.iter().find(|one| one.at_ns > 0);
    let old_ms = next.map_or(f64::NAN, |one| one.at_ns as f64 / 1e6);
    let figure =
        |what: &str, must_ms: u64, ms: f64| Figure::new(what, Must::be(must_ms), ms, old_ms);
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

/// Lets two seconds pass and gives the time, in milliseconds from now, at which what is sought comes.
fn comes(
    stage: &mut Stage,
    consumer: &mut Consumer,
    mut sought: impl FnMut(&Delivery) -> bool,
) -> Result<f64, LoadError> {
    let (start_ns, mut found) = (stage.now_ns, f64::NAN);
    stage.pass(start_ns + 2 * SECOND, |now_ns| {
        let got = take(consumer, |delivery| {
            if found.is_nan() && sought(delivery) {
                found = ((now_ns - start_ns + MS / 2) / MS) as f64;
            }
        })?;
        Ok(got.entries > 0)
    })?;
    Ok(found)
}

fn limit() -> Policy {
    topic_limit(DispatchRate::messages_per_second(PER_S.cast_signed()))
}

/// One permit more than tokens; the twelfth message needs new ones.
fn permits() -> Result<f64, LoadError> {
    let (mut stage, topic) = limited(&limit())?;
    let mut consumer = stage.attach(topic.subscribe("all").manual_permits())?;
    stage.publish(&topic, &[SINGLE; 20])?;
    consumer.grant(11).map_err(LoadError::engine)?;
    stage.settle()?;
    let mut got = take(&mut consumer, |_| ())?.messages;
    stage.pass(stage.now_ns + 50 * MS, |_| Ok(false))?;
    consumer.grant(5).map_err(LoadError::engine)?;
    let after = comes(&mut stage, &mut consumer, |_| {
        got += 1;
        got == 12
    })?;
    Ok(50.0 + after)
}

/// The first message comes back, and goes before those that have not been sent.
fn nack() -> Result<f64, LoadError> {
    let (mut stage, topic) = limited(&limit())?;
    let mut consumer = stage.attach(topic.subscribe("all").kind(SubscriptionKind::Shared))?;
    stage.publish(&topic, &[SINGLE; 20])?;
    stage.settle()?;
    let first = consumer.try_recv().map_err(LoadError::engine)?;
    let first = first.ok_or_else(|| LoadError::Engine("nothing was sent".into()))?;
    take(&mut consumer, |_| ())?;
    stage.pass(stage.now_ns + 50 * MS, |_| Ok(false))?;
    let position = first.position();
    first.nack();
    let after = comes(&mut stage, &mut consumer, |one| one.position() == position)?;
    Ok(50.0 + after)
}

/// A second consumer owns a key of which the first one still holds a message. It is acked.
fn key() -> Result<f64, LoadError> {
    let (mut stage, topic) = limited(&limit())?;
    let subscribe = || topic.subscribe("all").kind(SubscriptionKind::KeyShared);
    let mut producer = stage.wait(topic.producer().begin())?;
    let mut publish = |stage: &mut Stage, keys: &[u8]| {
        for key in keys {
            let message = Message::new(&[0; 8]).key(std::slice::from_ref(key));
            let sent = producer.send_message(message).map_err(LoadError::engine)?;
            stage.wait(sent)?;
        }
        stage.settle()
    };
    let mut former = stage.attach(subscribe().name("former"))?;
    let keys: Vec<u8> = (0..PER_S as u8).collect();
    publish(&mut stage, &keys)?;
    let mut held = Vec::new();
    while let Some(delivery) = former.try_recv().map_err(LoadError::engine)? {
        held.push(delivery);
    }
    let mut owner = stage.attach(subscribe().name("owner"))?;
    stage.pass(stage.now_ns + SECOND, |_| Ok(false))?;
    publish(&mut stage, &keys)?;
    let mut kept = Vec::new();
    take(&mut former, |delivery| {
        kept.extend(delivery.key().map(<[u8]>::to_vec))
    })?;
    let moved = held
        .iter()
        .position(|one| one.key().is_some_and(|key| !kept.contains(&key.to_vec())));
    let (Some(moved), Some(kept)) = (moved, kept.first()) else {
        return Err(LoadError::Engine(
            "no key moved to the second consumer".into(),
        ));
    };
    // Of a key that stays: more than there are tokens.
    stage.pass(stage.now_ns + SECOND, |_| Ok(false))?;
    publish(&mut stage, &[kept[0]; 2 * PER_S as usize])?;
    stage.pass(stage.now_ns + 50 * MS, |_| Ok(false))?;
    held.swap_remove(moved).ack();
    Ok(50.0 + comes(&mut stage, &mut owner, |_| true)?)
}
