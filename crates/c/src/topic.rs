//! Topics and their subscriptions.

use std::mem::MaybeUninit;

use pelton::{Cancellation, Topic};

use crate::arguments::{Pairs, Text, required};
use crate::engine::pelton_engine;
use crate::error::{ErrorOut, Failure, call, release};
use crate::options::{self, TopicOptions};
use crate::position::{parse_initial, pelton_position};
use crate::status::pelton_status;

/// From `pelton_topic_cancel`: the entry was waiting, and is not delivered.
pub const PELTON_CANCEL_CANCELLED: i32 = 1;
/// From `pelton_topic_cancel`: a consumer may have received the entry. It is not redelivered.
pub const PELTON_CANCEL_MAY_HAVE_STARTED: i32 = 2;
/// From `pelton_topic_cancel`: the entry was already acknowledged or removed, or never existed.
pub const PELTON_CANCEL_NOT_IN_BACKLOG: i32 = 3;

/// An ordered log of messages with its subscriptions. Threads can share it.
#[derive(Debug)]
pub struct pelton_topic(pub(crate) Topic);

/// Opens or creates a topic. Its messages wait for the first subscription. Once it is full of them, sends are refused.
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
        let chosen = TopicOptions::parse(builder, options)?;
        let topic = chosen.builder.open()?;
        // A `pelton_topic` is one log: the positions and deliveries of this API name no partition.
        if topic.partitions()[0].name() != topic.name() {
            let name = topic.name();
            let why = format!("opening topic {name:?} failed: it has partitions; use those");
            return Err(Failure::new(pelton_status::PELTON_REFUSED, why));
        }
        if let Some(is_on) = chosen.compaction {
            topic.set_compaction(is_on)?;
        }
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

/// Delivers a subscription's messages from `to` on again, which is "earliest", "since:UNIX_MS" or
/// "LEDGER:ENTRY". Unlike a seek, it skips no unacknowledged message.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_topic_rewind(
    topic: Option<&pelton_topic>,
    subscription: Text,
    to: Text,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let topic = &required(topic, "topic")?.0;
        let to = options::parse("to", to.utf8("to")?, parse_initial)?;
        Ok(topic.rewind(subscription.utf8("subscription")?, to)?)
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

/// Sets at least `bytes` of memory aside for a memory topic or a mapped tail, so that its messages keep
/// passing while the shard is busy. The reserve ends with the engine, so ask for it at each start.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_topic_reserve(
    topic: Option<&pelton_topic>,
    bytes: u64,
    error: ErrorOut,
) -> pelton_status {
    call(error, || Ok(required(topic, "topic")?.0.reserve(bytes)?))
}

/// Closes the topic to new messages for good. Consumers get `PELTON_END` after the backlog.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_topic_terminate(
    topic: Option<&pelton_topic>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || Ok(required(topic, "topic")?.0.terminate()?))
}

/// Removes an entry from one subscription. `outcome`, which may be null, gets a `PELTON_CANCEL_`
/// constant. `PELTON_NOT_FOUND` means that the subscription does not exist.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_topic_cancel(
    topic: Option<&pelton_topic>,
    subscription: Text,
    position: Option<&pelton_position>,
    outcome: Option<&mut MaybeUninit<i32>>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let topic = &required(topic, "topic")?.0;
        let name = subscription.utf8("subscription")?;
        let cancellation = topic.cancel(name, required(position, "position")?.into())?;
        if let Some(out) = outcome {
            out.write(match cancellation {
                Cancellation::Cancelled => PELTON_CANCEL_CANCELLED,
                Cancellation::NotFound => PELTON_CANCEL_NOT_IN_BACKLOG,
                _ => PELTON_CANCEL_MAY_HAVE_STARTED,
            });
        }
        Ok(())
    })
}
