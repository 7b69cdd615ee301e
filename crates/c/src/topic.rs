//! Topics and their subscriptions.

use std::mem::MaybeUninit;

use pelton::{Cancellation, Position, Topic};

use crate::arguments::{Pairs, Text, required};
use crate::engine::pelton_engine;
use crate::error::{ErrorOut, Failure, call, release};
use crate::options;
use crate::position::{parse_initial, pelton_position};
use crate::status::pelton_status::{self, *};

/// An ordered log of messages with its subscriptions. Threads can share it.
#[derive(Debug)]
pub struct pelton_topic(pub(crate) Topic);

/// Opens or creates a topic. It keeps messages only for its subscriptions, so subscribe before you send.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_topic_open(
    engine: Option<&pelton_engine>,
    name: Text,
    options: Pairs,
    topic: Option<&mut MaybeUninit<Box<pelton_topic>>>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let builder = required(engine, "engine")?.0.topic(name.utf8("name")?);
        let out = required(topic, "topic")?;
        let topic = options::apply(options::TOPIC, builder, options)?.open()?;
        out.write(Box::new(pelton_topic(topic)));
        Ok(())
    })
}

/// Frees the handle. The topic, its producers and its consumers are not affected.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_topic_close(topic: Option<Box<pelton_topic>>) {
    release(topic);
}

/// Creates a subscription without a consumer, unless it exists. `initial` is "earliest", "latest",
/// "since:UNIX_MS" or "LEDGER:ENTRY".
#[unsafe(no_mangle)]
pub extern "C" fn pelton_topic_create_subscription(
    topic: Option<&pelton_topic>,
    subscription: Text,
    initial: Text,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let topic = &required(topic, "topic")?.0;
        let initial = options::parse("initial", initial.utf8("initial")?, parse_initial)?;
        Ok(topic.create_subscription(subscription.utf8("subscription")?, initial)?)
    })
}

/// Deletes a subscription and its backlog. Returns `PELTON_BUSY` while it has consumers.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_topic_unsubscribe(
    topic: Option<&pelton_topic>,
    subscription: Text,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let topic = &required(topic, "topic")?.0;
        Ok(topic.unsubscribe(subscription.utf8("subscription")?)?)
    })
}

/// Closes the topic to new messages for good. Consumers get `PELTON_END` after the backlog.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_topic_terminate(
    topic: Option<&pelton_topic>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || Ok(required(topic, "topic")?.0.terminate()?))
}

/// Removes an entry from one subscription. Returns `PELTON_NOT_FOUND` if it is not in the backlog.
///
/// `may_have_started`, which may be null, tells whether a consumer may have received it already.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_topic_cancel(
    topic: Option<&pelton_topic>,
    subscription: Text,
    position: Option<&pelton_position>,
    may_have_started: Option<&mut MaybeUninit<bool>>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let topic = &required(topic, "topic")?.0;
        let name = subscription.utf8("subscription")?;
        let position @ Position { ledger, entry } = required(position, "position")?.into();
        let outcome = topic.cancel(name, position)?;
        if outcome == Cancellation::NotFound {
            let text = format!("entry {ledger}:{entry} is not in the backlog of {name:?}");
            return Err(Failure::new(PELTON_NOT_FOUND, text));
        }
        if let Some(out) = may_have_started {
            out.write(outcome != Cancellation::Cancelled);
        }
        Ok(())
    })
}
