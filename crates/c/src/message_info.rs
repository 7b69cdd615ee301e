//! The metadata of a received message.

use std::ffi::{c_char, c_void};
use std::mem::MaybeUninit;
use std::ptr;

use crate::arguments::{Text, array_mut, required, struct_size};
use crate::error::{ErrorOut, call};
use crate::message::{held, pelton_message};
use crate::position::pelton_position;
use crate::status::pelton_status;

/// The key, position and times of a received message.
#[derive(Debug)]
#[repr(C)]
pub struct pelton_info {
    /// Set this to `sizeof(pelton_info)`, which lets later versions add fields.
    pub size: usize,
    /// Null if there is none. It is valid until the message is settled.
    pub key: *const c_void,
    /// The length of `key`.
    pub key_size: usize,
    /// The position of the message's entry.
    pub position: pelton_position,
    /// The message's index in its batch, or 0.
    pub index: u32,
    /// The number of failed attempts before this one.
    pub redelivery_count: u32,
    /// When the entry was published, in Unix milliseconds.
    pub publish_time_ms: u64,
    /// The event time that the sender has set, or 0.
    pub event_time_ms: u64,
    /// The sequence number of the entry.
    pub sequence: u64,
}

/// The size of the struct in the first release.
const FIRST_SIZE: usize = std::mem::offset_of!(pelton_info, sequence) + size_of::<u64>();

/// A property of a received message. Its strings have no terminator, and are valid until the message
/// is settled.
#[derive(Debug)]
#[repr(C)]
pub struct pelton_property {
    /// The name, in UTF-8.
    pub name: *const c_char,
    /// The length of `name`.
    pub name_size: usize,
    /// The value, in UTF-8.
    pub value: *const c_char,
    /// The length of `value`.
    pub value_size: usize,
}

/// Fills `info`. Fields that this version of the library does not know are left as they are.
///
/// # Safety
/// `info` must point to `info->size` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pelton_message_info(
    message: Option<&pelton_message>,
    info: *mut pelton_info,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let received = held(message)?;
        // SAFETY: the struct starts with its size.
        let size = unsafe { struct_size(info, FIRST_SIZE, "info") }?;
        let (message, entry) = (received.message(), received.entry());
        let filled = pelton_info {
            size,
            key: message.key.map_or(ptr::null(), |it| it.as_ptr().cast()),
            key_size: message.key.map_or(0, <[u8]>::len),
            position: entry.position().into(),
            index: received.index(),
            redelivery_count: entry.redelivery_count(),
            publish_time_ms: entry.publish_time_ms(),
            event_time_ms: message.event_time_ms,
            sequence: entry.sequence(),
        };
        let known = size.min(size_of_val(&filled));
        // SAFETY: both structs have at least `known` bytes.
        unsafe { ptr::copy_nonoverlapping::<u8>((&raw const filled).cast(), info.cast(), known) };
        Ok(())
    })
}

/// Looks up a property. `*value` is null if there is none. Otherwise it has no terminator, and is valid
/// until the message is settled.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_message_property(
    message: Option<&pelton_message>,
    name: Text,
    value: Option<&mut MaybeUninit<*const c_char>>,
    size: Option<&mut MaybeUninit<usize>>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let found = held(message)?.property(name.utf8("name")?);
        let (value, size) = (required(value, "value")?, required(size, "size")?);
        value.write(found.map_or(ptr::null(), |it| it.as_ptr().cast()));
        size.write(found.map_or(0, str::len));
        Ok(())
    })
}

/// Lists the first `capacity` properties, and sets `*count` to the number of all. The sender's come
/// first, then the engine's, such as the origin of a dead letter.
///
/// # Safety
/// `properties` must have room for `capacity` structs.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pelton_message_properties(
    message: Option<&pelton_message>,
    properties: *mut MaybeUninit<pelton_property>,
    capacity: usize,
    count: Option<&mut MaybeUninit<usize>>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let received = held(message)?;
        // SAFETY: the caller passes room for `capacity` structs, which need not be initialized.
        let room = unsafe { array_mut(properties, capacity, "properties") }?;
        let count = required(count, "count")?.write(0);
        let of_sender = received.message().properties.iter();
        for (name, value) in of_sender.chain(received.entry().properties()) {
            if let Some(out) = room.get_mut(*count) {
                out.write(pelton_property {
                    name: name.as_ptr().cast(),
                    name_size: name.len(),
                    value: value.as_ptr().cast(),
                    value_size: value.len(),
                });
            }
            *count += 1;
        }
        Ok(())
    })
}
