//! The kinds of consumer that a [`Select`](crate::Select) can wait on.

use std::borrow::BorrowMut;
use std::task::Waker;

use crate::consumer::{Consumer, Delivery, ReceivedMessage, SharedConsumer};
use crate::coop::Coop;
use crate::error::RecvError;
use crate::wait::Waiter;

/// An element of the list of a [`Select`](crate::Select): a [`Consumer`], a clone of a
/// [pool](SharedConsumer), or a mutable reference to either. A list of `&mut dyn Selectable` can mix them.
///
/// This trait is sealed.
pub trait Selectable: Sealed {}

impl<T: BorrowMut<Consumer>> Selectable for T {}
impl Selectable for SharedConsumer {}
impl Selectable for &mut SharedConsumer {}
impl Selectable for &mut (dyn Selectable + '_) {}
impl Selectable for &mut (dyn Selectable + Send + '_) {}

#[expect(unnameable_types, reason = "seals `Selectable`")]
pub trait Sealed {
    fn select_source(&mut self) -> Source<'_>;
}

impl<T: BorrowMut<Consumer>> Sealed for T {
    #[inline]
    fn select_source(&mut self) -> Source<'_> {
        Source::Consumer(self.borrow_mut())
    }
}

impl Sealed for SharedConsumer {
    fn select_source(&mut self) -> Source<'_> {
        Source::Pool(self)
    }
}

impl Sealed for &mut SharedConsumer {
    fn select_source(&mut self) -> Source<'_> {
        Source::Pool(self)
    }
}

impl Sealed for &mut (dyn Selectable + '_) {
    fn select_source(&mut self) -> Source<'_> {
        (**self).select_source()
    }
}

impl Sealed for &mut (dyn Selectable + Send + '_) {
    fn select_source(&mut self) -> Source<'_> {
        (**self).select_source()
    }
}

#[derive(Debug)]
#[expect(unnameable_types, reason = "part of a sealed trait")]
pub enum Source<'a> {
    Consumer(&'a mut Consumer),
    Pool(&'a mut SharedConsumer),
}

/// Returns the next entry or the reason there will be none, after registering `waker`.
pub(super) fn take_entry(
    source: Source<'_>,
    waker: Option<&Waker>,
) -> Option<Result<Delivery, RecvError>> {
    match source {
        Source::Consumer(it) => it.take_or_end(waker),
        Source::Pool(it) => it.register(waker).take(),
    }
}

/// Like [`take_entry`], for one message.
pub(in crate::consumer) fn take_message(
    source: Source<'_>,
    waker: Option<&Waker>,
) -> Option<Result<ReceivedMessage, RecvError>> {
    match source {
        Source::Consumer(it) => it.take_message_or_end(waker),
        Source::Pool(it) => it.register(waker).take_message(),
    }
}

impl<'a> Source<'a> {
    pub(in crate::consumer) fn waiter(self) -> &'a mut Waiter {
        match self {
            Source::Consumer(it) => &mut it.waiter,
            Source::Pool(it) => &mut it.waiter,
        }
    }

    pub(in crate::consumer) fn coop(self) -> &'a mut Coop {
        match self {
            Source::Consumer(it) => &mut it.coop,
            Source::Pool(it) => &mut it.coop,
        }
    }

    /// See [`SharedConsumer::expect_unpolled`]. No other worker depends on the wake-up of a consumer.
    pub(in crate::consumer) fn expect_unpolled(self) {
        if let Source::Pool(it) = self {
            it.expect_unpolled();
        }
    }

    pub(in crate::consumer) fn check_drained(self, waker: Option<&Waker>) -> bool {
        match self {
            Source::Consumer(it) => it.is_drained(),
            Source::Pool(it) => it.is_drained(waker),
        }
    }

    /// Must precede the take after which [`Source::check_drained`] is called.
    pub(in crate::consumer) fn expect_questions(self) {
        if let Source::Pool(it) = self {
            it.expect_questions();
        }
    }

    pub(in crate::consumer) fn would_block(self) -> RecvError {
        match self {
            Source::Consumer(it) => it.would_block(),
            Source::Pool(it) => it.would_block(),
        }
    }
}

/// Ends the waits of the pools in a list when it is dropped, so that their offers wake other workers.
pub(in crate::consumer) struct Waiting<'a, C: Selectable>(pub(in crate::consumer) &'a mut [C]);

impl<C: Selectable> Drop for Waiting<'_, C> {
    fn drop(&mut self) {
        for consumer in &mut *self.0 {
            if let Source::Pool(pool) = consumer.select_source() {
                pool.end_wait();
            }
        }
    }
}
