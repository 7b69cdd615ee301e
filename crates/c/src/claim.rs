//! Sends that are written straight into the queue.

use std::ffi::c_void;
use std::mem::MaybeUninit;

use crate::arguments::{optional_bytes, required};
use crate::error::{ErrorOut, call};
use crate::producer::pelton_producer;
use crate::receipt::{pelton_receipt, with_receipt};
use crate::status::pelton_status;

/// Reserves `size` bytes in the queue for a payload. `key` is copied, and may be null.
///
/// `*data` is aligned to 8 bytes and holds bytes of earlier messages, so write all that you commit. It
/// is valid until the commit, cancel or close. Until then, other calls on the producer give `PELTON_BUSY`.
///
/// # Safety
/// `key` must point to `key_size` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pelton_claim(
    producer: Option<&mut pelton_producer>,
    key: *const c_void,
    key_size: usize,
    size: usize,
    timeout_ns: u64,
    data: Option<&mut MaybeUninit<*mut c_void>>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let (producer, out) = (required(producer, "producer")?, required(data, "data")?);
        // SAFETY: the caller passes `key_size` bytes, which are copied during the call.
        let key = unsafe { optional_bytes(key, key_size, "key") }?;
        let payload = producer.start_claim(key, size, timeout_ns)?;
        out.write(payload.as_mut_ptr().cast());
        Ok(())
    })
}

/// Sends the first `size` bytes of the claim. `receipt` may be null.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_claim_commit(
    producer: Option<&mut pelton_producer>,
    size: usize,
    receipt: Option<&mut pelton_receipt>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let producer = required(producer, "producer")?;
        with_receipt(receipt, || Ok(producer.take_claim(size)?.commit()))
    })
}

/// Ends the claim without sending anything.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_claim_cancel(
    producer: Option<&mut pelton_producer>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        required(producer, "producer")?.take_claim(0).map(drop)
    })
}
