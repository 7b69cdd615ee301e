//! Requests and their replies.

use std::ffi::c_void;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::time::Duration;

use pelton::producers::Reply;
use pelton::{PendingReply, ReplyError};

use crate::arguments::{bytes, required};
use crate::attributes::{pelton_attributes, pelton_batch_item};
use crate::error::{ErrorOut, Failure, Outcome, call, release};
use crate::message::{held, pelton_message};
use crate::notifier::pelton_notifier;
use crate::producer::{Inner, pelton_producer};
use crate::slot::Slot;
use crate::status::pelton_status::{self, *};

/// The future reply to a request. Zero it before its first use, and end each use with
/// `pelton_reply_drop`. It may be moved with `memcpy`, after which only the new copy may be used.
#[derive(Debug)]
#[repr(C)]
pub struct pelton_reply {
    /// Null until a wait or poll has succeeded. It is then aligned to 8 bytes, and valid until the drop.
    pub data: *const c_void,
    /// The length of `data`.
    pub size: usize,
    /// Private to the library.
    opaque: [MaybeUninit<u64>; 38],
}

struct Exchange {
    pending: PendingReply,
    /// Owns the heap buffer that `data` points to.
    reply: Option<Reply>,
}

impl pelton_reply {
    fn slot(&mut self) -> &mut Slot<Exchange> {
        // SAFETY: the caller has zeroed the words and uses one copy, and only this slot writes them.
        unsafe { Slot::of_mut(&mut self.opaque) }
    }

    /// Calls `wait` unless the reply has arrived already.
    fn complete(
        &mut self,
        wait: impl FnOnce(&mut PendingReply) -> Outcome<Result<Reply, ReplyError>>,
    ) -> Outcome {
        let empty = || Failure::invalid("`reply` is empty: it was dropped, or nothing was sent");
        let exchange = self.slot().get_mut().ok_or_else(empty)?;
        if exchange.reply.is_none() {
            let reply = wait(&mut exchange.pending)??;
            let payload = exchange.reply.insert(reply).payload();
            (self.data, self.size) = (payload.as_ptr().cast(), payload.len());
        }
        Ok(())
    }
}

/// Like `pelton_send_message`, for a message that a consumer in this process answers with
/// `pelton_message_reply`. It has `reply_timeout_ns` for that once the request is queued.
///
/// # Safety
/// `data`, `attributes` and the pointers in those must be valid for their sizes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pelton_send_request(
    producer: Option<&mut pelton_producer>,
    data: *const c_void,
    size: usize,
    attributes: *const pelton_attributes,
    timeout_ns: u64,
    reply_timeout_ns: u64,
    reply: Option<&mut pelton_reply>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let inner = &mut *Inner::of(producer)?;
        let slot = required(reply, "reply")?.slot();
        slot.check_empty("reply")?;
        let item = pelton_batch_item {
            data,
            size,
            attributes,
        };
        // SAFETY: the caller's pointers are valid during the call, which `staged` does not outlive.
        let staged = unsafe { inner.staging.stage(&[item]) }?;
        inner.room.wait(&mut inner.producer, timeout_ns)?;
        let timeout = Duration::from_nanos(reply_timeout_ns);
        let pending = inner.producer.try_request(staged.get(0), timeout)?;
        slot.put(Exchange {
            pending,
            reply: None,
        });
        Ok(())
    })
}

/// Waits for the reply. After `PELTON_AGAIN` the call can be repeated. `PELTON_UNKNOWN` means that the
/// request's own time is up or the engine has stopped; the request may still be processed.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_reply_wait(
    reply: Option<&mut pelton_reply>,
    timeout_ns: u64,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        required(reply, "reply")?.complete(|pending| {
            let outcome = match timeout_ns {
                0 => pending.try_take(),
                _ => pending.wait_timeout(Duration::from_nanos(timeout_ns)),
            };
            outcome.ok_or(Failure::again())
        })
    })
}

/// Like `pelton_reply_wait`, for an event loop. The end of the request's time also wakes the loop.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_poll_reply(
    reply: Option<&mut pelton_reply>,
    notifier: Option<&pelton_notifier>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let (reply, notifier) = (required(reply, "reply")?, required(notifier, "notifier")?);
        reply.complete(|pending| notifier.poll(|it| Pin::new(pending).poll(it)))
    })
}

/// Empties the reply, unless it is null or empty. The request is not withdrawn.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_reply_drop(reply: Option<&mut pelton_reply>) {
    if let Some(reply) = reply {
        (reply.data, reply.size) = (std::ptr::null(), 0);
        release(reply.slot().take());
    }
}

/// Answers a request with a copy of `data`. This neither blocks nor settles the message. Returns
/// `PELTON_NOT_FOUND` if nobody waits for the reply.
///
/// # Safety
/// `data` must point to `size` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pelton_message_reply(
    message: Option<&pelton_message>,
    data: *const c_void,
    size: usize,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        // SAFETY: the caller passes `size` bytes, which are copied during the call.
        let payload = unsafe { bytes(data, size, "data") }?;
        let text = match held(message)?.message().reply_to() {
            Some(to) if to.reply(payload) => return Ok(()),
            Some(_) => "nobody waits for the reply: the request was answered or given up",
            None => "nobody waits for the reply: the message is not a request",
        };
        Err(Failure::new(PELTON_NOT_FOUND, text))
    })
}
