//! The handle of a producer, and the waits for its queue.

use std::mem::MaybeUninit;
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;
use std::time::Duration;

use pelton::Producer;
use pelton::producers::Claim;

use crate::arguments::{FOREVER, Pairs, required};
use crate::attributes::Staging;
use crate::error::{ErrorOut, Failure, Outcome, call, release};
use crate::misuse::{Call, Calls};
use crate::notifier::pelton_notifier;
use crate::options;
use crate::status::pelton_status::{self, *};
use crate::topic::pelton_topic;

/// Sends messages to one topic, in order. One thread at a time may use it, unlike a `pelton_sender`.
#[derive(Debug)]
pub struct pelton_producer {
    /// Borrows `inner`, so it must not outlive this handle or overlap another use of that.
    claim: Option<Claim<'static>>,
    /// An owned allocation. As a field or a `Box`, each `&mut self` would invalidate the claim's borrow.
    inner: NonNull<Inner>,
    calls: Calls,
}

#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) producer: Producer,
    pub(crate) staging: Staging,
    pub(crate) room: Room,
    claimed_key: Vec<u8>,
}

impl Inner {
    #[inline(always)]
    pub(crate) fn of(handle: Option<&mut pelton_producer>) -> Outcome<InUse<'_>> {
        let handle = required(handle, "producer")?;
        let Some(_call) = handle.calls.enter() else {
            let text = "another thread is using the producer; share a pelton_sender instead";
            return Err(Failure::new(PELTON_BUSY, text));
        };
        if handle.claim.is_some() {
            let text = "the producer has a claim; commit or cancel that first";
            return Err(Failure::new(PELTON_BUSY, text));
        }
        // SAFETY: the handle owns the allocation, and no claim borrows it.
        let inner = unsafe { handle.inner.as_mut() };
        Ok(InUse { inner, _call })
    }
}

/// A producer for the time of one call.
pub(crate) struct InUse<'a> {
    inner: &'a mut Inner,
    _call: Call<'a>,
}

impl Deref for InUse<'_> {
    type Target = Inner;

    #[inline(always)]
    fn deref(&self) -> &Inner {
        self.inner
    }
}

impl DerefMut for InUse<'_> {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut Inner {
        self.inner
    }
}

/// Gives a timeout to the sends that have none in Rust, by waiting for room before them.
#[derive(Debug, Default)]
pub(crate) struct Room {
    /// The producer's count of sends when `pelton_poll_ready` promised room for the next one.
    promised_at: Option<u64>,
}

impl Room {
    /// After this has succeeded, the next send finds room whatever its size.
    pub(crate) fn wait(&mut self, producer: &mut Producer, timeout_ns: u64) -> Outcome {
        // Asking again would withdraw the promise if another producer has used up the memory since.
        let has_room = self.promised_at.take() == Some(producer.sent())
            || producer.ready_timeout(Duration::from_nanos(timeout_ns))?;
        has_room.then_some(()).ok_or(Failure::again())
    }

    fn poll(&mut self, producer: &mut Producer, notifier: &pelton_notifier) -> Outcome {
        self.promised_at = None;
        notifier.poll(|it| producer.poll_ready(it))??;
        self.promised_at = Some(producer.sent());
        Ok(())
    }
}

impl pelton_producer {
    #[inline(always)]
    pub(crate) fn has_claim(&self) -> bool {
        self.claim.is_some()
    }

    pub(crate) fn start_claim(
        &mut self,
        key: Option<&[u8]>,
        size: usize,
        timeout_ns: u64,
    ) -> Outcome<&mut [u8]> {
        {
            let Inner { producer, room, .. } = &mut *Inner::of(Some(self))?;
            room.wait(producer, timeout_ns)?;
        }
        // SAFETY: there is no claim yet. The new one keeps this borrow, and `Inner::of` refuses others
        // until it is gone.
        let inner: &'static mut Inner = unsafe { self.inner.as_mut() };
        let claim = match key {
            Some(key) => {
                key.clone_into(&mut inner.claimed_key);
                inner.producer.claim_with_key(&inner.claimed_key, size)?
            }
            None => inner.producer.claim(size)?,
        };
        Ok(self.claim.insert(claim).payload_mut())
    }

    /// Removes the claim, cut to `size` bytes. It stays if it is shorter.
    pub(crate) fn take_claim(&mut self, size: usize) -> Outcome<Claim<'_>> {
        let missing = || Failure::invalid("the producer has no claim; call pelton_claim first");
        let claim = self.claim.as_mut().ok_or_else(missing)?;
        let claimed = claim.payload_mut().len();
        if size > claimed {
            return Err(Failure::invalid(format!(
                "`size` is {size}, but {claimed} bytes were claimed"
            )));
        }
        claim.truncate(size);
        self.claim.take().ok_or_else(missing)
    }
}

impl Drop for pelton_producer {
    fn drop(&mut self) {
        self.claim = None;
        // SAFETY: the pointer comes from a `Box`, and its only borrower is gone.
        drop(unsafe { Box::from_raw(self.inner.as_ptr()) });
    }
}

/// Opens a producer.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_producer_open(
    topic: Option<&pelton_topic>,
    options: Pairs,
    producer: Option<&mut MaybeUninit<Box<pelton_producer>>>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let builder = required(topic, "topic")?.0.producer();
        let out = required(producer, "producer")?;
        let inner = Box::new(Inner {
            producer: options::apply(options::PRODUCER, builder, options)?.open()?,
            staging: Staging::default(),
            room: Room::default(),
            claimed_key: Vec::new(),
        });
        out.write(Box::new(pelton_producer {
            claim: None,
            calls: Calls::default(),
            inner: Box::leak(inner).into(),
        }));
        Ok(())
    })
}

/// Frees the handle without waiting. Queued messages are still published, and a claim is cancelled.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_producer_close(producer: Option<Box<pelton_producer>>) {
    release(producer);
}

/// Returns the highest sequence id that was stored under the producer's name when it was opened, or
/// `PELTON_NOT_FOUND`.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_producer_last_sequence(
    producer: Option<&mut pelton_producer>,
    sequence: Option<&mut MaybeUninit<u64>>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let last = Inner::of(producer)?.producer.last_sequence();
        let text = "the topic has no sequence id of this producer, or no deduplication";
        let out = required(sequence, "sequence")?;
        out.write(last.ok_or_else(|| Failure::new(PELTON_NOT_FOUND, text))?);
        Ok(())
    })
}

/// Waits for the outcomes of all sends, and returns the first failure since the previous flush. The
/// other messages may have been stored.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_flush(
    producer: Option<&mut pelton_producer>,
    timeout_ns: u64,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let producer = &mut Inner::of(producer)?.producer;
        let is_flushed = match timeout_ns {
            FOREVER => producer.flush().map(|()| true)?,
            _ => producer.flush_timeout(Duration::from_nanos(timeout_ns))?,
        };
        is_flushed.then_some(()).ok_or(Failure::again())
    })
}

/// Like `pelton_flush`, for an event loop.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_poll_flush(
    producer: Option<&mut pelton_producer>,
    notifier: Option<&pelton_notifier>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let producer = &mut Inner::of(producer)?.producer;
        Ok(required(notifier, "notifier")?.poll(|it| producer.poll_flush(it))??)
    })
}

/// Returns `PELTON_OK` if the next send, claim or request will find room in the queue.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_poll_ready(
    producer: Option<&mut pelton_producer>,
    notifier: Option<&pelton_notifier>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let Inner { producer, room, .. } = &mut *Inner::of(producer)?;
        room.poll(producer, required(notifier, "notifier")?)
    })
}
