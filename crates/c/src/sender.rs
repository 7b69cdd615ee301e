//! The handle through which any thread sends.

use std::ffi::c_void;
use std::mem::MaybeUninit;
use std::time::Duration;

use pelton::{Message, Receipt, Sender, SenderBuilder};

use crate::arguments::{FOREVER, Pairs, bytes, required};
use crate::attributes::{pelton_attributes, pelton_batch_item};
use crate::error::{ErrorOut, Failure, Outcome, call, release};
use crate::options;
use crate::partitioned::pelton_partitioned_topic;
use crate::position::pelton_position;
use crate::receipt::{give, pelton_receipt, with_receipt};
use crate::status::pelton_status;
use crate::topic::pelton_topic;

/// A message with more properties allocates.
const PROPERTIES_ON_STACK: usize = 16;

/// Sends to a topic. Threads can share it, and a send that has returned precedes any later one.
#[derive(Debug)]
pub struct pelton_sender(Sender);

impl pelton_sender {
    /// # Safety
    /// The pointers of `item` and of its attributes must be null, or valid for their sizes.
    #[inline(always)]
    unsafe fn send(&self, item: pelton_batch_item, timeout_ns: u64) -> Outcome<Receipt> {
        // SAFETY: the requirements are the same.
        unsafe {
            with_message(
                item,
                #[inline(always)]
                |message| self.send_within(message, timeout_ns),
            )
        }
    }

    #[inline(always)]
    fn send_within(&self, message: Message, timeout_ns: u64) -> Outcome<Receipt> {
        Ok(match timeout_ns {
            FOREVER => self.0.send(message)?,
            _ => self
                .0
                .send_timeout(message, Duration::from_nanos(timeout_ns))?,
        })
    }
}

/// Passes the message of `item` to `send`.
///
/// # Safety
/// Same as [`pelton_sender::send`].
#[inline(always)]
unsafe fn with_message<T>(
    item: pelton_batch_item,
    send: impl FnOnce(Message) -> Outcome<T>,
) -> Outcome<T> {
    if !item.attributes.is_null() {
        // SAFETY: the requirements are the same.
        return unsafe { with_attributes(item, send) };
    }
    // SAFETY: the caller passes `size` bytes, which are used only during the call.
    let payload = unsafe { bytes(item.data, item.size, "data") }?;
    send(Message::new(payload))
}

/// # Safety
/// Same as [`pelton_sender::send`].
#[inline(never)]
unsafe fn with_attributes<T>(
    item: pelton_batch_item,
    send: impl FnOnce(Message) -> Outcome<T>,
) -> Outcome<T> {
    // Threads share the handle, so it has no buffer for properties as a producer does.
    let (mut few, mut many, mut count) = ([("", ""); PROPERTIES_ON_STACK], Vec::new(), 0);
    let add = |property| {
        match few.get_mut(count) {
            Some(free) => *free = property,
            None => many.push(property),
        }
        count += 1;
    };
    // SAFETY: the caller's pointers are valid during the call, which the message does not outlive.
    let message = unsafe { item.read(add) }?;
    let properties = few.get(..count).unwrap_or_else(|| {
        many.splice(..0, few);
        &many
    });
    send(message.properties(properties))
}

fn open_sender(
    builder: SenderBuilder,
    options: Pairs,
    out: Option<&mut MaybeUninit<Box<pelton_sender>>>,
) -> Outcome {
    let out = required(out, "sender")?;
    let sender = options::apply(options::SENDER, builder, options)?.open()?;
    out.write(Box::new(pelton_sender(sender)));
    Ok(())
}

/// Opens a sender.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_sender_open(
    topic: Option<&pelton_topic>,
    options: Pairs,
    sender: Option<&mut MaybeUninit<Box<pelton_sender>>>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        open_sender(required(topic, "topic")?.0.sender(), options, sender)
    })
}

/// Opens a sender that chooses a partition by each message's key, or else by its id, or else in turn. Order
/// and positions are per partition.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_sender_open_partitioned(
    topic: Option<&pelton_partitioned_topic>,
    options: Pairs,
    sender: Option<&mut MaybeUninit<Box<pelton_sender>>>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        open_sender(required(topic, "topic")?.0.sender(), options, sender)
    })
}

/// Creates another handle with the same queues, which can be closed on its own. It does not block.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_sender_clone(
    sender: Option<&pelton_sender>,
    clone: Option<&mut MaybeUninit<Box<pelton_sender>>>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let copy = pelton_sender(required(sender, "sender")?.0.clone());
        required(clone, "clone")?.write(Box::new(copy));
        Ok(())
    })
}

/// Frees one handle without waiting. Queued messages are still published.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_sender_close(sender: Option<Box<pelton_sender>>) {
    release(sender);
}

/// Like `pelton_send_message`, but refuses a sequence id. A thread's first send may have to wait for its
/// queue to open, which counts towards `timeout_ns`.
///
/// # Safety
/// `data`, `attributes` and the pointers in those must be valid for their sizes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pelton_sender_send(
    sender: Option<&pelton_sender>,
    data: *const c_void,
    size: usize,
    attributes: *const pelton_attributes,
    timeout_ns: u64,
    receipt: Option<&mut pelton_receipt>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let (sender, item) = (
            required(sender, "sender")?,
            pelton_batch_item {
                data,
                size,
                attributes,
            },
        );
        // SAFETY: the requirements are the same.
        with_receipt(receipt, || unsafe { sender.send(item, timeout_ns) })
    })
}

/// `pelton_sender_send` and `pelton_receipt_wait` in one call, without a timeout. `attributes` and
/// `position` may be null.
///
/// # Safety
/// `data`, `attributes` and the pointers in those must be valid for their sizes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pelton_sender_store(
    sender: Option<&pelton_sender>,
    data: *const c_void,
    size: usize,
    attributes: *const pelton_attributes,
    position: Option<&mut MaybeUninit<pelton_position>>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let (sender, item) = (
            required(sender, "sender")?,
            pelton_batch_item {
                data,
                size,
                attributes,
            },
        );
        // SAFETY: the requirements are the same.
        let stored = unsafe { with_message(item, |message| Ok(sender.0.store(message)?)) }?;
        give(position, stored);
        Ok(())
    })
}

/// Waits for the outcomes of the sends that have returned on any thread, and returns one of the failures
/// that no flush has covered, or one of this thread's since its own previous flush.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_sender_flush(
    sender: Option<&pelton_sender>,
    timeout_ns: u64,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let sender = &required(sender, "sender")?.0;
        let is_flushed = match timeout_ns {
            FOREVER => sender.flush().map(|()| true)?,
            _ => sender.flush_timeout(Duration::from_nanos(timeout_ns))?,
        };
        is_flushed.then_some(()).ok_or(Failure::again())
    })
}
