//! The handle of one worker of a pool.

use std::mem::MaybeUninit;
use std::time::Duration;

use pelton::{SharedConsumer, SubscribeBuilder};

use crate::arguments::{FOREVER, Pairs, Text, required};
use crate::consumer::subscribe;
use crate::error::{ErrorOut, Failure, Outcome, call, release};
use crate::message::pelton_message;
use crate::options;
use crate::position::parse_target;
use crate::status::pelton_status;
use crate::stop::pelton_stop;
use crate::topic::pelton_topic;

/// A handle of a pool: one consumer whose messages go to whichever worker is free. One thread at a time
/// may use a handle, so clone one for each worker.
#[derive(Debug)]
pub struct pelton_pool(SharedConsumer);

/// Opens a pool with the options of a consumer, and creates its subscription if necessary.
///
/// The `kind` defaults to shared. With key_shared, a key's message starts only after the previous one is
/// acknowledged or a dead letter, also across retries.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_pool_open(
    topic: Option<&pelton_topic>,
    subscription: Text,
    options: Pairs,
    pool: Option<&mut MaybeUninit<Box<pelton_pool>>>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        open(subscribe(topic, subscription)?, options, pool)
    })
}

/// Like `pelton_pool_open`, for a pool whose receives `stop` ends.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_pool_open_with_stop(
    topic: Option<&pelton_topic>,
    subscription: Text,
    options: Pairs,
    stop: Option<&pelton_stop>,
    pool: Option<&mut MaybeUninit<Box<pelton_pool>>>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let builder = subscribe(topic, subscription)?.stop_on(&required(stop, "stop")?.0);
        open(builder, options, pool)
    })
}

fn open(
    builder: SubscribeBuilder,
    options: Pairs,
    pool: Option<&mut MaybeUninit<Box<pelton_pool>>>,
) -> Outcome {
    let out = required(pool, "pool")?;
    let builder = options::apply(options::CONSUMER, builder, options)?;
    out.write(Box::new(pelton_pool(builder.open_shared()?)));
    Ok(())
}

/// Creates another handle of the same pool. It does not block.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_pool_clone(
    pool: Option<&pelton_pool>,
    clone: Option<&mut MaybeUninit<Box<pelton_pool>>>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let pool = required(pool, "pool")?;
        required(clone, "clone")?.write(Box::new(pelton_pool(pool.0.clone())));
        Ok(())
    })
}

/// Frees one handle without waiting. With the last, the pool's unacknowledged messages are redelivered.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_pool_close(pool: Option<Box<pelton_pool>>) {
    release(pool);
}

/// Like `pelton_recv`. An entry that cannot be decoded becomes a dead letter.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_pool_recv(
    pool: Option<&mut pelton_pool>,
    timeout_ns: u64,
    message: Option<&mut pelton_message>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let (pool, out) = (
            &mut required(pool, "pool")?.0,
            required(message, "message")?,
        );
        out.check_empty()?;
        let received = match timeout_ns {
            0 => pool.try_recv_message()?,
            FOREVER => Some(pool.recv_message()?),
            _ => pool.recv_message_timeout(Duration::from_nanos(timeout_ns))?,
        };
        out.fill(received.ok_or(Failure::again())?);
        Ok(())
    })
}

/// Makes the receives of all handles of the pool return `PELTON_CLOSED`, including those that are waiting.
/// Messages that workers hold can still be settled. It does not block.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_pool_stop(pool: Option<&pelton_pool>, error: ErrorOut) -> pelton_status {
    call(error, || required(pool, "pool").map(|it| it.0.stop()))
}

/// Like `pelton_consumer_flush_acks`, for the acks of all workers.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_pool_flush_acks(
    pool: Option<&pelton_pool>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || Ok(required(pool, "pool")?.0.flush_acks()?))
}

/// Like `pelton_consumer_seek`.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_pool_seek(
    pool: Option<&pelton_pool>,
    to: Text,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let pool = &required(pool, "pool")?.0;
        Ok(pool.seek(options::parse("to", to.utf8("to")?, parse_target)?)?)
    })
}
