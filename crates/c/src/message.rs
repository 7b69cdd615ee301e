//! A received message, and the ways to settle it.

use std::ffi::c_void;
use std::mem::{ManuallyDrop, MaybeUninit};
use std::time::Duration;

use pelton::ReceivedMessage;

use crate::arguments::{array_mut, required};
use crate::error::{ErrorOut, Failure, Outcome, call, release};
use crate::slot::Slot;
use crate::status::pelton_status;

/// For `pelton_settle`: like `pelton_ack`.
pub const PELTON_SETTLE_ACK: i32 = 1;
/// For `pelton_settle`: like `pelton_nack`.
pub const PELTON_SETTLE_NACK: i32 = 2;
/// For `pelton_settle`: like `pelton_reject`.
pub const PELTON_SETTLE_REJECT: i32 = 3;

/// A received message. Zero it before its first use. An ack, nack, reject or drop settles it, on any
/// thread. Its public fields are then zero again, and it can be reused. It may be moved with `memcpy`,
/// after which only the new copy may be used.
#[derive(Debug)]
#[repr(C)]
pub struct pelton_message {
    /// The payload, in the engine's memory. It is valid until the message is settled, even if the engine
    /// is closed. It is aligned to 8 bytes if the library has sent it alone or as the first of a batch.
    pub data: *const c_void,
    /// The length of `data`.
    pub size: usize,
    /// The number of messages just before this one that the subscription has dropped or that expired.
    pub missed: u64,
    /// Private to the library.
    opaque: [MaybeUninit<u64>; 17],
}

impl pelton_message {
    #[inline(always)]
    fn slot(&self) -> &Slot<ReceivedMessage> {
        // SAFETY: the caller has zeroed the words and uses one copy, and only this slot writes them.
        unsafe { Slot::of(&self.opaque) }
    }

    #[inline(always)]
    fn slot_mut(&mut self) -> &mut Slot<ReceivedMessage> {
        // SAFETY: as in `slot`.
        unsafe { Slot::of_mut(&mut self.opaque) }
    }

    #[inline(always)]
    pub(crate) fn check_empty(&self) -> Outcome {
        self.slot().check_empty("message")
    }

    #[inline(always)]
    pub(crate) fn is_empty(&self) -> bool {
        self.slot().is_empty()
    }

    /// The payload lies in a block that `message` refers to, so it stays in place if the struct moves.
    #[inline(always)]
    pub(crate) fn fill(&mut self, message: ReceivedMessage) {
        // If a panic had to drop the message, it would first be copied to the stack.
        let message = ManuallyDrop::new(message);
        // The fast path of a receive sets this to zero, so the compiler skips the test there, and
        // needs no register for the value.
        if message.missed() != 0 {
            self.slot_mut().put(ManuallyDrop::into_inner(message));
            return self.set_public_fields();
        }
        let payload = self
            .slot_mut()
            .put(ManuallyDrop::into_inner(message))
            .payload();
        (self.data, self.size, self.missed) = (payload.as_ptr().cast(), payload.len(), 0);
    }

    #[cold]
    #[inline(never)]
    fn set_public_fields(&mut self) {
        if let Some(message) = self.slot().get() {
            let (missed, payload) = (message.missed(), message.payload());
            (self.data, self.size, self.missed) = (payload.as_ptr().cast(), payload.len(), missed);
        }
    }

    #[inline(always)]
    fn take(&mut self) -> Option<ReceivedMessage> {
        self.slot().get()?;
        (self.data, self.size, self.missed) = (std::ptr::null(), 0, 0);
        self.slot_mut().take()
    }
}

/// Hides the status from the compiler, which would otherwise load it in every ack.
#[cold]
#[inline(never)]
fn refuse_ack() -> pelton_status {
    std::hint::black_box(pelton_status::PELTON_INVALID)
}

#[cold]
fn settled() -> Failure {
    Failure::invalid("`message` is empty: it is already settled, or was never received")
}

pub(crate) fn held(message: Option<&pelton_message>) -> Outcome<&ReceivedMessage> {
    required(message, "message")?
        .slot()
        .get()
        .ok_or_else(settled)
}

#[inline(always)]
fn take(message: Option<&mut pelton_message>) -> Outcome<ReceivedMessage> {
    required(message, "message")?.take().ok_or_else(settled)
}

#[cold]
fn too_late() -> Failure {
    Failure::new(
        pelton_status::PELTON_CLOSED,
        "the consumer has closed or the engine has shut down, so the message stays unacknowledged; \
         settle messages before that",
    )
}

/// Acks or rejects a message. Either would otherwise seem to have ended it.
#[inline(always)]
fn finish(message: ReceivedMessage, settle: impl FnOnce(ReceivedMessage)) -> Outcome {
    let is_late = message.is_closed();
    settle(message);
    if is_late { Err(too_late()) } else { Ok(()) }
}

/// Acknowledges the message, so that its subscription does not deliver it again. Returns
/// `PELTON_INVALID` if it is null or already settled. Returns `PELTON_CLOSED` if its consumer has closed
/// or the engine has shut down: the message is then freed, but stays unacknowledged.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_ack(message: Option<&mut pelton_message>) -> pelton_status {
    // There is no error to fill in, so a failure needs no text.
    let Some(message) = message.and_then(pelton_message::take) else {
        return refuse_ack();
    };
    call(
        None,
        #[inline(always)]
        move || finish(message, ReceivedMessage::ack),
    )
}

/// Has the message redelivered, after the consumer's backoff. Fails if it is null or settled.
///
/// In a batch, a nack, reject or drop takes effect once all of its messages are settled. Those that are
/// neither acknowledged nor rejected come again together, and among them a nack overrides a drop.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_nack(message: Option<&mut pelton_message>) -> pelton_status {
    pelton_settle(message, PELTON_SETTLE_NACK, None)
}

/// Makes the message a dead letter, by default in the topic `TOPIC-SUBSCRIPTION-DLQ`. Fails like
/// `pelton_ack`.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_reject(message: Option<&mut pelton_message>) -> pelton_status {
    pelton_settle(message, PELTON_SETTLE_REJECT, None)
}

/// Acks, nacks or rejects, with an error for a failure. `how` is a `PELTON_SETTLE_` constant.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_settle(
    message: Option<&mut pelton_message>,
    how: i32,
    error: ErrorOut,
) -> pelton_status {
    call(error, || match how {
        PELTON_SETTLE_ACK => finish(take(message)?, ReceivedMessage::ack),
        PELTON_SETTLE_NACK => take(message).map(ReceivedMessage::nack),
        PELTON_SETTLE_REJECT => finish(take(message)?, ReceivedMessage::reject),
        _ => Err(Failure::invalid(format!(
            "`how` is {how}; use a PELTON_SETTLE_ constant"
        ))),
    })
}

/// Has the message redelivered after `delay_ns`. An ordered subscription, or the key, waits for it.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_nack_after(
    message: Option<&mut pelton_message>,
    delay_ns: u64,
    error: ErrorOut,
) -> pelton_status {
    let delay = Duration::from_nanos(delay_ns);
    call(error, || take(message).map(|it| it.nack_after(delay)))
}

/// Like `pelton_nack_after`, but uses no attempt, so the message cannot become a dead letter by this.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_postpone(
    message: Option<&mut pelton_message>,
    delay_ns: u64,
    error: ErrorOut,
) -> pelton_status {
    let delay = Duration::from_nanos(delay_ns);
    call(error, || take(message).map(|it| it.postpone(delay)))
}

/// Acknowledges `count` messages, or none if one of them is empty.
///
/// # Safety
/// `messages` must point to `count` structs.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pelton_ack_many(
    messages: *mut pelton_message,
    count: usize,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        // SAFETY: the caller passes `count` structs, and does not use them during the call.
        let messages = unsafe { array_mut(messages, count, "messages") }?;
        if let Some(index) = messages.iter().position(|it| it.slot().get().is_none()) {
            let text = format!("`messages[{index}]` is already settled, or was never received");
            return Err(Failure::invalid(text));
        }
        let taken = messages.iter_mut().filter_map(pelton_message::take);
        let mut outcome = Ok(());
        taken.for_each(|it| {
            if let Err(failure) = finish(it, ReceivedMessage::ack) {
                outcome = Err(failure);
            }
        });
        outcome
    })
}

/// Settles the message as the consumer's option `on_drop` says, by default with a nack. It is meant for
/// cleaning up, so it also succeeds for a message that is null or empty.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_message_drop(message: Option<&mut pelton_message>) -> pelton_status {
    release(message.and_then(pelton_message::take))
}

/// Keeps the message from reaching the consumer's `ack_timeout` for `time_ns` from now.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_message_extend_ack_timeout(
    message: Option<&pelton_message>,
    time_ns: u64,
    error: ErrorOut,
) -> pelton_status {
    let time = Duration::from_nanos(time_ns);
    call(error, || {
        held(message).map(|it| it.extend_ack_timeout(time))
    })
}
