//! Listing, returning and discarding dead letters.

use std::ffi::c_void;
use std::mem::MaybeUninit;

use pelton::Topic;
use pelton::consumers::Jobs;
use pelton::policy::Letters;

use crate::arguments::{Text, optional_bytes, required};
use crate::error::{ErrorOut, Failure, call};
use crate::position::pelton_position;
use crate::status::pelton_status;
use crate::steering::{list, select};
use crate::strings::StringOut;
use crate::topic::pelton_topic;

/// Like `pelton_topic_peek`, for the dead letters that a subscription has given up.
///
/// # Safety
/// `key` must be null, or point to `key_size` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pelton_topic_peek_dead_letters(
    topic: Option<&pelton_topic>,
    subscription: Text,
    key: *const c_void,
    key_size: usize,
    from: Text,
    count: u32,
    json: StringOut,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        // SAFETY: the caller vouches for the bytes.
        let key = unsafe { optional_bytes(key, key_size, "key") }?;
        list(
            Topic::peek_dead_letters,
            (topic, subscription),
            key,
            (from, count),
            json,
        )
    })
}

/// Gives a subscription its dead letters back as new messages: those with `key`, or the one that is listed at
/// `position`, or all if both are null. `count`, which may be null, gets their number.
///
/// # Safety
/// `key` must be null, or point to `key_size` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pelton_topic_return_dead_letters(
    topic: Option<&pelton_topic>,
    subscription: Text,
    key: *const c_void,
    key_size: usize,
    position: Option<&pelton_position>,
    count: Option<&mut MaybeUninit<u64>>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        // SAFETY: the caller vouches for the bytes.
        let key = unsafe { optional_bytes(key, key_size, "key") }?;
        settle(
            Topic::return_dead_letters,
            (topic, subscription),
            (key, position),
            count,
        )
    })
}

/// Like `pelton_topic_return_dead_letters`, but deletes them.
///
/// # Safety
/// `key` must be null, or point to `key_size` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pelton_topic_discard_dead_letters(
    topic: Option<&pelton_topic>,
    subscription: Text,
    key: *const c_void,
    key_size: usize,
    position: Option<&pelton_position>,
    count: Option<&mut MaybeUninit<u64>>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        // SAFETY: the caller vouches for the bytes.
        let key = unsafe { optional_bytes(key, key_size, "key") }?;
        settle(
            Topic::discard_dead_letters,
            (topic, subscription),
            (key, position),
            count,
        )
    })
}

fn settle(
    method: impl FnOnce(&Topic, &str, Letters<'_>) -> pelton::Result<u64>,
    (topic, subscription): (Option<&pelton_topic>, Text),
    (key, position): (Option<&[u8]>, Option<&pelton_position>),
    count: Option<&mut MaybeUninit<u64>>,
) -> Result<(), Failure> {
    let topic = &required(topic, "topic")?.0;
    let letters = match select(key, position)? {
        Jobs::All => Letters::All,
        Jobs::Key(key) => Letters::Key(key),
        Jobs::At(position) => Letters::At(&[position]),
    };
    let settled = method(topic, subscription.utf8("subscription")?, letters)?;
    if let Some(out) = count {
        out.write(settled);
    }
    Ok(())
}
