//! Sends that copy their payload.

use std::ffi::c_void;
use std::hint::cold_path;
use std::time::Duration;

use pelton::producers::MESSAGES_PER_ENTRY_MAX;
use pelton::{Message, Producer, Receipt};

use crate::arguments::{FOREVER, array, bytes};
use crate::attributes::{pelton_attributes, pelton_batch_item};
use crate::error::{ErrorOut, Failure, Outcome, call};
use crate::producer::{Inner, pelton_producer};
use crate::receipt::{pelton_receipt, with_receipt};
use crate::status::pelton_status;

/// The largest payload on the fast path of `pelton_send`. With this bound, the compiler drops several
/// checks of the size from the inlined send.
const SMALL_BYTES_MAX: usize = 512;

/// Sends a copy of `data`. Waits for room in the queue for at most `timeout_ns`, but not for storage:
/// `receipt`, which may be null, and `pelton_flush` tell whether the message was stored.
///
/// # Safety
/// `data` must point to `size` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pelton_send(
    producer: Option<&mut pelton_producer>,
    data: *const c_void,
    size: usize,
    timeout_ns: u64,
    receipt: Option<&mut pelton_receipt>,
    error: ErrorOut,
) -> pelton_status {
    // The fast path has no timeout or receipt to keep in a register, and no argument to report.
    let is_fast = producer.as_ref().is_some_and(|it| !it.has_claim())
        && timeout_ns == FOREVER
        && receipt.is_none()
        && !data.is_null()
        && size <= SMALL_BYTES_MAX;
    if !is_fast {
        cold_path();
        // SAFETY: the requirements are the same.
        return unsafe { send_general(producer, data, size, timeout_ns, receipt, error) };
    }
    call(
        error,
        #[inline(always)]
        move || {
            let producer = &mut Inner::of(producer)?.producer;
            // SAFETY: the caller passes `size` bytes, which are used only during the call.
            let payload = unsafe { bytes(data, size, "data") }?;
            // With `?`, the compiler would build the unused receipt on the stack.
            match producer.send(payload) {
                Ok(receipt) => {
                    drop(receipt);
                    Ok(())
                }
                Err(error) => Err(error.into()),
            }
        },
    )
}

/// `pelton_send` for all arguments. It has the same signature and cannot unwind, so calling it is a jump.
///
/// # Safety
/// Same as [`pelton_send`].
#[inline(never)]
unsafe extern "C" fn send_general(
    producer: Option<&mut pelton_producer>,
    data: *const c_void,
    size: usize,
    timeout_ns: u64,
    receipt: Option<&mut pelton_receipt>,
    error: ErrorOut,
) -> pelton_status {
    call(
        error,
        #[inline(always)]
        move || {
            let producer = &mut Inner::of(producer)?.producer;
            // SAFETY: the caller passes `size` bytes, which are used only during the call.
            let payload = unsafe { bytes(data, size, "data") }?;
            if timeout_ns != FOREVER {
                return send_plain_within(producer, payload, timeout_ns, receipt);
            }
            with_receipt(receipt, || Ok(producer.send(payload)?))
        },
    )
}

/// Not inlined, so that the send without a timeout keeps its values in registers.
#[inline(never)]
fn send_plain_within(
    producer: &mut Producer,
    payload: &[u8],
    timeout_ns: u64,
    receipt: Option<&mut pelton_receipt>,
) -> Outcome {
    with_receipt(receipt, || {
        send_within(producer, Message::new(payload), timeout_ns)
    })
}

#[inline(always)]
fn send_within(producer: &mut Producer, message: Message, timeout_ns: u64) -> Outcome<Receipt> {
    Ok(match timeout_ns {
        0 => producer.try_send(message)?,
        FOREVER => producer.send_message(message)?,
        _ => producer.send_timeout(message, Duration::from_nanos(timeout_ns))?,
    })
}

/// Like `pelton_send`, with a key, an id, properties or times. `attributes` may be null.
///
/// # Safety
/// `data`, `attributes` and the pointers in those must be valid for their sizes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pelton_send_message(
    producer: Option<&mut pelton_producer>,
    data: *const c_void,
    size: usize,
    attributes: *const pelton_attributes,
    timeout_ns: u64,
    receipt: Option<&mut pelton_receipt>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let inner = &mut *Inner::of(producer)?;
        let item = pelton_batch_item {
            data,
            size,
            attributes,
        };
        // SAFETY: the caller's pointers are valid during the call, which `staged` does not outlive.
        let staged = unsafe { inner.staging.stage(&[item]) }?;
        with_receipt(receipt, || {
            send_within(&mut inner.producer, staged.get(0), timeout_ns)
        })
    })
}

/// Like `pelton_send`, for 1 to 100,000 messages that are stored atomically as one entry. They are
/// dispatched together, by the key of the first, and received one by one.
///
/// # Safety
/// `items` must point to `count` items, whose pointers must be valid for their sizes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pelton_send_batch(
    producer: Option<&mut pelton_producer>,
    items: *const pelton_batch_item,
    count: usize,
    timeout_ns: u64,
    receipt: Option<&mut pelton_receipt>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let inner = &mut *Inner::of(producer)?;
        if !(1..=MESSAGES_PER_ENTRY_MAX as usize).contains(&count) {
            let text = format!("`count` is {count}; use 1 to {MESSAGES_PER_ENTRY_MAX} messages");
            return Err(Failure::invalid(text));
        }
        // SAFETY: the caller passes `count` items.
        let items = unsafe { array(items, count, "items") }?;
        // SAFETY: their pointers are valid during the call, which `staged` does not outlive.
        let staged = unsafe { inner.staging.stage(items) }?;
        with_receipt(receipt, || {
            if timeout_ns != FOREVER {
                inner.room.wait(&mut inner.producer, timeout_ns)?;
            }
            let messages = (0..count).map(|index| staged.get(index));
            Ok(inner.producer.send_batch(messages)?)
        })
    })
}
