//! Consumers that run on the shard's thread.

use std::cell::OnceCell;
use std::fmt;
use std::task::Waker;

use pelton_broker::Run;
use pelton_broker::storage::{EntryBuf, Position};

use crate::port::catch_panic;

/// How many entries ahead a run is loaded, since another core has usually written it.
const PREFETCH_ENTRIES: u32 = 8;

/// Code that consumes entries on the shard's thread. No method may block.
pub trait Handle: Send {
    /// Handles an entry.
    fn call(&mut self, delivery: &HandlerDelivery<'_>) -> Called;

    /// Handles the entries of a run from `delivery` on, while each is acked at once, and moves
    /// `delivery` past those. Returns the first other result.
    ///
    /// As a provided method, the loop is compiled with the handler, which saves most of a call's cost.
    fn call_while_acked(&mut self, delivery: &mut HandlerDelivery<'_>) -> Option<Called> {
        let end = delivery.run.first_slot + delivery.run.count;
        while delivery.slot < end {
            let ahead = delivery.slot.wrapping_add(PREFETCH_ENTRIES);
            if ahead < end {
                delivery.block.prefetch(ahead);
            }
            let called = self.call(delivery);
            if called != Called::Settled(Verdict::Ack) || delivery.settles.get().is_some() {
                return Some(called);
            }
            delivery.slot += 1;
        }
        None
    }

    /// Continues to forward, and passes the entries whose outputs are all stored to `ack`. It is
    /// called after each run, and after `waker` has been woken.
    fn advance(&mut self, _waker: &Waker, _ack: &mut dyn FnMut(Position)) -> Forwarding {
        Forwarding::default()
    }

    /// Forgets the entries so far, which a seek has revoked.
    fn reset(&mut self) {}

    /// Tells the handler that it is held at a gap, whose first entry may still have a position.
    fn on_gap(&mut self, _first: Option<Position>) {}
}

impl<F: FnMut(&HandlerDelivery<'_>) -> Verdict + Send> Handle for F {
    fn call(&mut self, delivery: &HandlerDelivery<'_>) -> Called {
        Called::Settled(self(delivery))
    }
}

/// The result of [`Handle::call`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Called {
    /// The verdict applies at once.
    Settled(Verdict),
    /// [`Handle::advance`] acks the entry once its outputs are stored.
    Sent,
    /// Like `Sent`, but some outputs wait for room, and so must the next entry.
    Unsent,
    /// The entry comes again once the delivery's waker is woken, or after this many nanoseconds.
    Postponed(u64),
}

/// The state of a handler's outputs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Forwarding {
    /// The handler takes no entry.
    pub is_blocked: bool,
    /// A shard has yet to store or refuse an output.
    pub is_pending: bool,
}

/// A boxed [`Handle`].
///
/// A handler that panics is detached and its entries are redelivered. A panic while dropping it is
/// caught too.
pub struct Handler(Option<Box<dyn Handle>>);

impl Handler {
    /// Wraps a closure that is called for each entry.
    pub fn new(handle: impl FnMut(&HandlerDelivery<'_>) -> Verdict + Send + 'static) -> Handler {
        Handler::of(handle)
    }

    /// Wraps a handler that may forward or postpone.
    pub fn of(handle: impl Handle + 'static) -> Handler {
        Handler(Some(Box::new(handle)))
    }

    /// Returns `None` if the handler panicked, after which it must not be called again.
    #[inline(always)]
    pub(crate) fn with<T>(&mut self, call: impl FnOnce(&mut dyn Handle) -> T) -> Option<T> {
        let handle = self.0.as_deref_mut()?;
        catch_panic(|| call(handle))
    }
}

impl fmt::Debug for Handler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handler").finish_non_exhaustive()
    }
}

impl Drop for Handler {
    fn drop(&mut self) {
        catch_panic(|| self.0 = None);
    }
}

/// The outcome of handling an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Verdict {
    /// Acknowledge the entry. If the handler forwarded messages, the entry is acknowledged once all
    /// of them are stored.
    Ack,
    /// Redeliver the entry. Forwarded messages are discarded.
    Nack,
    /// Send the entry to the dead-letter topic or, if there is none, drop and count it. Forwarded
    /// messages are discarded.
    Reject,
}

/// An entry passed to a handler.
#[derive(Debug)]
pub struct HandlerDelivery<'a> {
    run: &'a Run,
    block: &'a EntryBuf,
    slot: u32,
    waker: &'a Waker,
    is_stopping: bool,
    is_run_short: bool,
    settles: OnceCell<Box<[Position]>>,
}

impl<'a> HandlerDelivery<'a> {
    #[inline(always)]
    pub(crate) fn new(
        run: &'a Run,
        waker: &'a Waker,
        is_stopping: bool,
        is_run_short: bool,
    ) -> HandlerDelivery<'a> {
        HandlerDelivery {
            run,
            block: &run.block,
            slot: run.first_slot,
            waker,
            is_stopping,
            is_run_short,
            settles: OnceCell::new(),
        }
    }

    /// Returns the entry's block, and its slot in that.
    #[inline(always)]
    #[must_use]
    pub fn place(&self) -> (&'a EntryBuf, u32) {
        (self.block, self.slot)
    }

    /// Returns the encoded messages.
    #[inline(always)]
    #[must_use]
    pub fn body(&self) -> &'a [u8] {
        self.block.body(self.slot)
    }

    /// Returns the entry's position.
    #[inline(always)]
    #[must_use]
    pub fn position(&self) -> Position {
        self.block.position(self.slot)
    }

    /// Returns the number of redeliveries.
    #[inline(always)]
    #[must_use]
    pub fn redelivery_count(&self) -> u32 {
        self.run.redeliveries
    }

    /// Returns the messages that were missed before this entry.
    #[inline(always)]
    #[must_use]
    pub fn missed(&self) -> u64 {
        if self.slot == self.run.first_slot {
            self.run.missed
        } else {
            0
        }
    }

    /// Returns the bitmap of unacknowledged messages, if the entry is partly acknowledged.
    #[inline(always)]
    #[must_use]
    pub fn still(&self) -> Option<&'a [u64]> {
        self.run.still.as_deref()
    }

    /// Returns the waker that resumes the handler.
    #[inline(always)]
    #[must_use]
    pub fn waker(&self) -> &'a Waker {
        self.waker
    }

    /// Returns whether the shard is shutting down. The handler must then send no more outputs.
    #[inline(always)]
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    /// Returns whether the run is expected to take about as long as waking a thread, or less.
    #[inline(always)]
    #[must_use]
    pub fn is_run_short(&self) -> bool {
        self.is_run_short
    }

    /// Makes the verdict apply to `entries` instead of this entry. With none, the handler keeps this
    /// entry unacknowledged. Only the first call has an effect.
    pub fn settle_instead(&self, entries: Box<[Position]>) {
        let _ = self.settles.set(entries);
    }

    /// Returns the argument of [`HandlerDelivery::settle_instead`], if that was called.
    #[inline(always)]
    pub(crate) fn into_settled(self) -> Option<Box<[Position]>> {
        self.settles.into_inner()
    }
}
