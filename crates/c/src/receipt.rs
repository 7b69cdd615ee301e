//! The outcome of a send.

use std::mem::MaybeUninit;
use std::pin::Pin;
use std::time::Duration;

use pelton::{Position, Receipt};

use crate::arguments::{FOREVER, required};
use crate::error::{ErrorOut, Failure, Outcome, call, release};
use crate::notifier::pelton_notifier;
use crate::position::pelton_position;
use crate::slot::Slot;
use crate::status::pelton_status;

/// The future outcome of a send. Zero it before its first use, and end each use with
/// `pelton_receipt_drop`. It may be moved with `memcpy`, after which only the new copy may be used.
#[derive(Debug)]
#[repr(C)]
pub struct pelton_receipt {
    /// Private to the library.
    opaque: [MaybeUninit<u64>; 12],
}

impl pelton_receipt {
    #[inline(always)]
    fn slot(&mut self) -> &mut Slot<Receipt> {
        // SAFETY: the caller has zeroed the words and uses one copy, and only this slot writes them.
        unsafe { Slot::of_mut(&mut self.opaque) }
    }
}

/// Calls `send` unless `out` is in use, and keeps the receipt if the caller wants it.
#[inline(always)]
pub(crate) fn with_receipt(
    out: Option<&mut pelton_receipt>,
    send: impl FnOnce() -> Outcome<Receipt>,
) -> Outcome {
    let slot = out.map(pelton_receipt::slot);
    if let Some(slot) = &slot {
        slot.check_empty("receipt")?;
    }
    let receipt = send()?;
    if let Some(slot) = slot {
        slot.put(receipt);
    }
    Ok(())
}

fn held(receipt: Option<&mut pelton_receipt>) -> Outcome<&mut Receipt> {
    let held = required(receipt, "receipt")?.slot().get_mut();
    held.ok_or_else(|| Failure::invalid("`receipt` is empty: it was dropped, or nothing was sent"))
}

pub(crate) fn give(out: Option<&mut MaybeUninit<pelton_position>>, position: Position) {
    if let Some(out) = out {
        out.write(position.into());
    }
}

/// Waits until the message has reached the topic's durability. `position` may be null, and the call can
/// be repeated. After `PELTON_UNKNOWN` the message may be stored; after a refusal it is not.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_receipt_wait(
    receipt: Option<&mut pelton_receipt>,
    timeout_ns: u64,
    position: Option<&mut MaybeUninit<pelton_position>>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let stored = match timeout_ns {
            0 => held(receipt)?.try_get().transpose()?,
            FOREVER => Some(held(receipt)?.wait()?),
            _ => held(receipt)?.wait_timeout(Duration::from_nanos(timeout_ns))?,
        };
        give(position, stored.ok_or(Failure::again())?);
        Ok(())
    })
}

/// Like `pelton_receipt_wait`, for an event loop.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_poll_receipt(
    receipt: Option<&mut pelton_receipt>,
    notifier: Option<&pelton_notifier>,
    position: Option<&mut MaybeUninit<pelton_position>>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let receipt = Pin::new(held(receipt)?);
        let stored = required(notifier, "notifier")?.poll(|it| receipt.poll(it))??;
        give(position, stored);
        Ok(())
    })
}

/// Returns whether the topic already had the message's id or sequence. It is false until the outcome
/// is known, and for a receipt that is null or empty.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_receipt_is_duplicate(receipt: Option<&mut pelton_receipt>) -> bool {
    let mut is_duplicate = false;
    call(None, || {
        held(receipt).map(|it| is_duplicate = it.is_duplicate())
    });
    is_duplicate
}

/// Empties the receipt, unless it is null or empty. The send is not cancelled.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_receipt_drop(receipt: Option<&mut pelton_receipt>) {
    release(receipt.and_then(|it| it.slot().take()));
}
