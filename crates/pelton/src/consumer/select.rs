//! A blocking wait on several consumers.

use std::borrow::BorrowMut;
use std::task::Waker;
use std::time::Duration;

use super::{Consumer, Delivery, ReceivedMessage};
use crate::error::{RecvError, SelectError};
use crate::wait::Waiter;

/// Returns a consumer's next item or the reason there will be none, after registering the waker.
pub(crate) type Take<T> = fn(&mut Consumer, Option<&Waker>) -> Option<Result<T, RecvError>>;

/// Receives from whichever of several consumers has something. They may belong to different engines.
///
/// Each call starts after the consumer that was served last, so keep the `Select` between calls and
/// none is starved. In async code, use your executor's `select!` instead.
///
/// # Examples
/// ```
/// # let engine = pelton::Engine::in_memory().open()?;
/// # let (orders, refunds) = (engine.topic("orders").open()?, engine.topic("refunds").open()?);
/// # let mut producer = refunds.producer().open()?;
/// let mut consumers = [orders.subscribe("billing").open()?, refunds.subscribe("billing").open()?];
/// producer.send("refund 1")?;
///
/// let mut select = pelton::Select::new();
/// let (index, message) = select.recv_message(&mut consumers)?;
/// assert_eq!((index, message.payload()), (1, &b"refund 1"[..]));
/// message.ack();
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Default)]
pub struct Select {
    next: usize,
}

impl Select {
    /// Creates a `Select` that starts with the first consumer.
    #[must_use]
    pub fn new() -> Select {
        Select::default()
    }

    /// Blocks until one of `consumers` has a message, and returns it with that consumer's index. The
    /// list holds consumers or mutable references to them, and may change between calls.
    ///
    /// # Errors
    /// Fails if the list is empty, or a consumer fails like [`Consumer::recv`]. One that has ended
    /// fails on each of its turns, so remove it from the list.
    pub fn recv_message(
        &mut self,
        consumers: &mut [impl BorrowMut<Consumer>],
    ) -> Result<(usize, ReceivedMessage), SelectError> {
        let found = self.wait(consumers, None, Consumer::take_message_or_end)?;
        Ok(found.expect("a wait without a timeout returns a value"))
    }

    /// Like [`Select::recv_message`], but returns `Ok(None)` after `timeout`.
    ///
    /// # Errors
    /// Same as [`Select::recv_message`].
    pub fn recv_message_timeout(
        &mut self,
        consumers: &mut [impl BorrowMut<Consumer>],
        timeout: Duration,
    ) -> Result<Option<(usize, ReceivedMessage)>, SelectError> {
        self.wait(consumers, Some(timeout), Consumer::take_message_or_end)
    }

    /// Like [`Select::recv_message`], for a whole entry.
    ///
    /// # Errors
    /// Same as [`Select::recv_message`].
    pub fn recv(
        &mut self,
        consumers: &mut [impl BorrowMut<Consumer>],
    ) -> Result<(usize, Delivery), SelectError> {
        let found = self.wait(consumers, None, Consumer::take_or_end)?;
        Ok(found.expect("a wait without a timeout returns a value"))
    }

    /// Like [`Select::recv`], but returns `Ok(None)` after `timeout`.
    ///
    /// # Errors
    /// Same as [`Select::recv_message`].
    pub fn recv_timeout(
        &mut self,
        consumers: &mut [impl BorrowMut<Consumer>],
        timeout: Duration,
    ) -> Result<Option<(usize, Delivery)>, SelectError> {
        self.wait(consumers, Some(timeout), Consumer::take_or_end)
    }

    fn wait<C: BorrowMut<Consumer>, T>(
        &mut self,
        consumers: &mut [C],
        timeout: Option<Duration>,
        take: Take<T>,
    ) -> Result<Option<(usize, T)>, SelectError> {
        if consumers.is_empty() {
            return Err(SelectError::Empty);
        }
        if let Some(found) = self.poll(consumers, None, take) {
            return found.map(Some);
        }
        for (index, consumer) in consumers.iter().map(C::borrow).enumerate() {
            if !consumer.waiter.may_block() {
                let error = consumer.would_block();
                return Err(SelectError::Recv { index, error });
            }
        }
        let attempt = |all: &mut [C], waker: Option<&Waker>| self.poll(all, waker, take);
        Waiter::wait_in(
            consumers,
            |all| &mut C::borrow_mut(&mut all[0]).waiter,
            timeout,
            attempt,
        )
        .transpose()
    }

    /// Polls each consumer once.
    fn poll<C: BorrowMut<Consumer>, T>(
        &mut self,
        consumers: &mut [C],
        waker: Option<&Waker>,
        take: Take<T>,
    ) -> Option<Result<(usize, T), SelectError>> {
        let first = self.next % consumers.len();
        (first..consumers.len()).chain(0..first).find_map(|index| {
            let taken = take(C::borrow_mut(&mut consumers[index]), waker)?;
            self.next = index + 1;
            Some(match taken {
                Ok(item) => Ok((index, item)),
                Err(error) => Err(SelectError::Recv { index, error }),
            })
        })
    }
}
