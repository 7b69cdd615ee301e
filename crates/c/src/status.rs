//! Status codes.

use std::ffi::{CStr, c_char};

/// The outcome of a call. Treat a value that is not listed like `PELTON_UNKNOWN`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i32)]
pub enum pelton_status {
    /// The call has succeeded.
    PELTON_OK = 0,
    /// The queue is full, nothing has arrived, or the time is up. There is no error to free.
    PELTON_AGAIN = 1,
    /// The topic is terminated, and all of its messages are acknowledged.
    PELTON_END = 2,
    /// The message, ack or request may or may not have taken effect.
    PELTON_UNKNOWN = 3,
    /// An argument is invalid.
    PELTON_INVALID = 4,
    /// The topic, subscription, entry or sequence id does not exist.
    PELTON_NOT_FOUND = 5,
    /// Another process, handle or claim is in the way.
    PELTON_BUSY = 6,
    /// A policy or the state of the topic forbids it.
    PELTON_REFUSED = 7,
    /// The engine has shut down, or belongs to the parent of this process.
    PELTON_CLOSED = 8,
    /// The disk or the operating system has failed.
    PELTON_IO = 9,
    /// This build or version of the library cannot do it.
    PELTON_UNSUPPORTED = 10,
    /// A panic was caught. Close the handle, and do nothing else with it.
    PELTON_INTERNAL = 11,
    /// The `pelton_stop` of the consumer or pool has been given.
    PELTON_STOPPED = 12,
}

/// By the value of the status.
const TEXTS: [&CStr; pelton_status::PELTON_STOPPED as usize + 1] = [
    c"success",
    c"the queue is full, nothing has arrived, or the time is up",
    c"the topic is terminated and read to its end",
    c"the outcome is unknown",
    c"an argument is null or invalid, or the message is already settled",
    c"not found",
    c"in use",
    c"refused",
    c"the engine is closed",
    c"the disk or the operating system has failed",
    c"not supported by this library",
    c"internal error",
    c"the stop was given",
];

/// Describes a status in a static string. The text of a `pelton_error` is more specific.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_status_text(status: i32) -> *const c_char {
    let text = usize::try_from(status).ok().and_then(|it| TEXTS.get(it));
    text.unwrap_or(&c"not a status").as_ptr()
}
