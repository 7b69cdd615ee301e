//! The handle of a consumer, and its receives.

use std::hint::cold_path;
use std::mem::MaybeUninit;
use std::time::Duration;

use pelton::{Consumer, RecvError, SubscribeBuilder};

use crate::arguments::{FOREVER, Pairs, Text, array_mut, required};
use crate::error::{ErrorOut, Failure, Outcome, call, release};
use crate::message::pelton_message;
use crate::notifier::pelton_notifier;
use crate::options;
use crate::position::{parse_target, pelton_position};
use crate::status::pelton_status;
use crate::stop::pelton_stop;
use crate::topic::pelton_topic;

/// Receives the messages of a subscription. One thread at a time may use it.
#[derive(Debug)]
pub struct pelton_consumer {
    inner: Consumer,
    deferred: Deferred,
    notifier: Option<pelton_notifier>,
}

/// An error that is reported only once, and that came after the messages of a `pelton_recv_many`.
#[derive(Debug)]
struct Deferred {
    failure: Option<Failure>,
    /// `pelton_recv` takes its fast path for a timeout above this, which is `FOREVER` or, while there
    /// is a failure, none. One comparison thus tests both.
    slow_timeout_max: u64,
}

impl Deferred {
    fn new(failure: Option<Failure>) -> Deferred {
        Deferred {
            slow_timeout_max: FOREVER - u64::from(failure.is_none()),
            failure,
        }
    }

    #[inline(always)]
    fn check(&mut self) -> Outcome {
        let Some(failure) = self.failure.take() else {
            return Ok(());
        };
        *self = Deferred::new(None);
        Err(failure)
    }
}

impl pelton_consumer {
    fn recv_within(&mut self, timeout_ns: u64, out: &mut pelton_message) -> Outcome {
        self.deferred.check()?;
        let received = match Duration::from_nanos(timeout_ns) {
            Duration::ZERO => self.inner.try_recv_message()?,
            timeout => self.inner.recv_message_timeout(timeout)?,
        };
        out.fill(received.ok_or(Failure::again())?);
        Ok(())
    }
}

/// Opens a consumer, and creates its subscription if necessary.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_consumer_open(
    topic: Option<&pelton_topic>,
    subscription: Text,
    options: Pairs,
    consumer: Option<&mut MaybeUninit<Box<pelton_consumer>>>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        open(subscribe(topic, subscription)?, options, consumer)
    })
}

/// Like `pelton_consumer_open`, for a consumer whose receives `stop` ends.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_consumer_open_with_stop(
    topic: Option<&pelton_topic>,
    subscription: Text,
    options: Pairs,
    stop: Option<&pelton_stop>,
    consumer: Option<&mut MaybeUninit<Box<pelton_consumer>>>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let builder = subscribe(topic, subscription)?.stop_on(&required(stop, "stop")?.0);
        open(builder, options, consumer)
    })
}

pub(crate) fn subscribe(topic: Option<&pelton_topic>, name: Text) -> Outcome<SubscribeBuilder> {
    let topic = &required(topic, "topic")?.0;
    Ok(topic.subscribe(name.utf8("subscription")?))
}

fn open(
    builder: SubscribeBuilder,
    options: Pairs,
    consumer: Option<&mut MaybeUninit<Box<pelton_consumer>>>,
) -> Outcome {
    let out = required(consumer, "consumer")?;
    let builder = options::apply(options::CONSUMER, builder, options)?;
    out.write(Box::new(pelton_consumer {
        inner: builder.open()?,
        deferred: Deferred::new(None),
        notifier: None,
    }));
    Ok(())
}

/// Frees the handle without waiting. Its unacknowledged messages are redelivered. Those that the
/// program holds stay readable, and must still be settled.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_consumer_close(consumer: Option<Box<pelton_consumer>>) {
    release(consumer);
}

/// Receives the next message into `message`, which must be empty.
///
/// `PELTON_UNSUPPORTED` names an entry of a Pulsar client that cannot be decoded. It stays
/// unacknowledged, and later ones can still be received.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_recv(
    consumer: Option<&mut pelton_consumer>,
    timeout_ns: u64,
    message: Option<&mut pelton_message>,
    error: ErrorOut,
) -> pelton_status {
    match (consumer, message) {
        (Some(consumer), Some(out))
            if timeout_ns > consumer.deferred.slow_timeout_max && out.is_empty() =>
        {
            call(
                error,
                #[inline(always)]
                move || {
                    out.fill(consumer.inner.recv_message()?);
                    Ok(())
                },
            )
        }
        (consumer, message) => {
            cold_path();
            recv_general(consumer, timeout_ns, message, error)
        }
    }
}

/// `pelton_recv` for all arguments. It has the same signature and cannot unwind, so calling it is a jump.
#[inline(never)]
extern "C" fn recv_general(
    consumer: Option<&mut pelton_consumer>,
    timeout_ns: u64,
    message: Option<&mut pelton_message>,
    error: ErrorOut,
) -> pelton_status {
    call(error, move || {
        let consumer = required(consumer, "consumer")?;
        let out = required(message, "message")?;
        out.check_empty()?;
        consumer.recv_within(timeout_ns, out)
    })
}

/// Receives 1 to `capacity` messages, and waits only for the first. All of `messages` must be empty.
/// `*count` is 0 if the call fails.
///
/// # Safety
/// `messages` must point to `capacity` structs.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pelton_recv_many(
    consumer: Option<&mut pelton_consumer>,
    timeout_ns: u64,
    messages: *mut pelton_message,
    capacity: usize,
    count: Option<&mut MaybeUninit<usize>>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let count = required(count, "count")?.write(0);
        let consumer = required(consumer, "consumer")?;
        // SAFETY: the caller passes `capacity` structs, and does not use them during the call.
        let messages = unsafe { array_mut(messages, capacity, "messages") }?;
        messages.iter().try_for_each(pelton_message::check_empty)?;
        let [first, rest @ ..] = messages else {
            return Err(Failure::invalid("`capacity` is 0"));
        };
        consumer.recv_within(timeout_ns, first)?;
        *count = 1;
        for out in rest {
            match consumer.inner.try_recv_message() {
                Ok(Some(message)) => out.fill(message),
                // The next receive finds these again.
                Ok(None)
                | Err(
                    RecvError::EndOfTopic { .. }
                    | RecvError::Closed { .. }
                    | RecvError::Stopped { .. },
                ) => break,
                Err(error) => {
                    consumer.deferred = Deferred::new(Some(error.into()));
                    break;
                }
            }
            *count += 1;
        }
        if *count > 1 {
            consumer.inner.forget_job();
        }
        Ok(())
    })
}

/// Like `pelton_recv`, for an event loop.
///
/// Within a backlog it returns `PELTON_AGAIN` after 128 messages or 50 us, with the descriptor already
/// readable, so that the loop serves its other descriptors.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_poll_recv(
    consumer: Option<&mut pelton_consumer>,
    notifier: Option<&pelton_notifier>,
    message: Option<&mut pelton_message>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let consumer = required(consumer, "consumer")?;
        let notifier = required(notifier, "notifier")?;
        let out = required(message, "message")?;
        out.check_empty()?;
        consumer.deferred.check()?;
        let notifier = notifier.as_own_task(&mut consumer.notifier);
        out.fill(notifier.poll(|it| consumer.inner.poll_recv_message(it))??);
        Ok(())
    })
}

/// Blocks until all earlier acks have reached the topic's durability. Without this call, they are
/// stored within `ack_flush_max_delay`. After a failure, their messages may be redelivered.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_consumer_flush_acks(
    consumer: Option<&mut pelton_consumer>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        Ok(required(consumer, "consumer")?.inner.flush_acks()?)
    })
}

/// Moves the subscription to "earliest", "latest", "since:UNIX_MS", "LEDGER:ENTRY" or, within a batch,
/// "LEDGER:ENTRY:INDEX". Acknowledged messages return only if the topic's policy has a retention.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_consumer_seek(
    consumer: Option<&mut pelton_consumer>,
    to: Text,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let consumer = required(consumer, "consumer")?;
        let target = options::parse("to", to.utf8("to")?, parse_target)?;
        consumer.inner.seek(target)?;
        consumer.deferred = Deferred::new(None);
        Ok(())
    })
}

/// Lets a consumer with `manual_permits` receive more messages, within its `window`.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_consumer_grant(
    consumer: Option<&mut pelton_consumer>,
    messages: u32,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        Ok(required(consumer, "consumer")?.inner.grant(messages)?)
    })
}

/// Acknowledges a whole entry that the program does not hold, such as one that cannot be decoded.
/// An unknown position is ignored.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_consumer_ack_position(
    consumer: Option<&mut pelton_consumer>,
    position: Option<&pelton_position>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let consumer = &mut required(consumer, "consumer")?.inner;
        consumer.ack_position(required(position, "position")?.into())?;
        Ok(())
    })
}
