//! A wait on several consumers.

mod long_list;
pub(super) mod ranked;
pub(super) mod selectable;
pub(super) mod selected;

use std::future::poll_fn;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use self::long_list::{LongList, SHORT_LIST_MAX};
use self::selectable::{Selectable, Source, Waiting, take_entry, take_message};
use super::{Delivery, ReceivedMessage};
use crate::error::{Error, ErrorKind, RecvError};
use crate::wait::{Waiter, may_always_block};

/// Returns the next item of a consumer or a pool, or the reason there will be none, after registering the waker.
type TakeFrom<T> = fn(Source<'_>, Option<&Waker>) -> Option<Result<T, RecvError>>;

/// The index of a consumer, and its item or error.
type Polled<T> = (usize, Result<T, RecvError>);

fn to_result<T>((index, taken): Polled<T>) -> Result<(usize, T), Error> {
    match taken {
        Ok(item) => Ok((index, item)),
        Err(error) => Err(Error::of_consumer(index, error)),
    }
}

/// Receives from whichever of several consumers or pools has something. They may belong to different engines.
///
/// Each call starts after the consumer that was served last, so keep the `Select` between calls and
/// none is starved. For priorities, use [`Select::biased`].
///
/// Unless it is biased, it skips the idle [`Consumer`](crate::Consumer)s of a long list. That is cheapest in
/// [`Select::messages`], whose list cannot change.
///
/// # Examples
/// ```
/// # let engine = pelton::Engine::in_memory().open()?;
/// # let (orders, refunds) = (engine.topic("orders").open()?, engine.topic("refunds").open()?);
/// # let mut producer = refunds.producer().open()?;
/// let mut consumers = [orders.subscribe("billing").open()?, refunds.subscribe("billing").open()?];
/// producer.send("refund 1")?;
///
/// let mut select = pelton::consumers::Select::new();
/// let (index, message) = select.recv_message(&mut consumers)?;
/// assert_eq!((index, message.payload()), (1, &b"refund 1"[..]));
/// message.ack();
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Default)]
pub struct Select {
    next: usize,
    is_biased: bool,
    long_list: Option<Box<LongList>>,
}

impl Clone for Select {
    fn clone(&self) -> Select {
        Select {
            long_list: None,
            ..*self
        }
    }
}

/// Its wakers have no state that a panic could leave half changed.
impl UnwindSafe for Select {}
impl RefUnwindSafe for Select {}

impl Select {
    /// Creates a `Select` that starts with the first consumer.
    #[must_use]
    pub fn new() -> Select {
        Select::default()
    }

    /// Creates a `Select` that always prefers its earlier consumers. A later one is served only while all
    /// before it have nothing ready, so it can starve.
    ///
    /// That includes a backlog beyond their windows. So when an earlier consumer runs empty, a call may wait
    /// for its shard to confirm that. A call that cannot wait any longer takes what is prefetched.
    ///
    /// Entries that another consumer has prefetched do not count as ready. So give several workers
    /// clones of one pool for each topic.
    #[must_use]
    pub fn biased() -> Select {
        Select {
            is_biased: true,
            ..Select::default()
        }
    }

    /// Blocks until one of `consumers` has a message, and returns it with that consumer's index. The
    /// list holds [consumers or clones of pools](Selectable), and may change between calls.
    ///
    /// # Errors
    /// Fails if the list is empty, or a consumer fails like [`Consumer::recv`](crate::Consumer::recv); [`Error::consumer_index`]
    /// tells which. One that has ended fails on each of its turns, so remove it from the list.
    pub fn recv_message(
        &mut self,
        consumers: &mut [impl Selectable],
    ) -> Result<(usize, ReceivedMessage), Error> {
        self.begin_call(consumers)?;
        let found = self.wait(consumers, None, take_message);
        to_result(found.expect("a wait without a timeout returns a value"))
    }

    /// Like [`Select::recv_message`], but returns `Ok(None)` after `timeout`.
    ///
    /// # Errors
    /// Same as [`Select::recv_message`].
    pub fn recv_message_timeout(
        &mut self,
        consumers: &mut [impl Selectable],
        timeout: Duration,
    ) -> Result<Option<(usize, ReceivedMessage)>, Error> {
        self.begin_call(consumers)?;
        self.wait(consumers, Some(timeout), take_message)
            .map(to_result)
            .transpose()
    }

    /// Like [`Select::recv_message`], for a whole entry.
    ///
    /// # Errors
    /// Same as [`Select::recv_message`].
    pub fn recv(&mut self, consumers: &mut [impl Selectable]) -> Result<(usize, Delivery), Error> {
        self.begin_call(consumers)?;
        let found = self.wait(consumers, None, take_entry);
        to_result(found.expect("a wait without a timeout returns a value"))
    }

    /// Like [`Select::recv`], but returns `Ok(None)` after `timeout`.
    ///
    /// # Errors
    /// Same as [`Select::recv_message`].
    pub fn recv_timeout(
        &mut self,
        consumers: &mut [impl Selectable],
        timeout: Duration,
    ) -> Result<Option<(usize, Delivery)>, Error> {
        self.begin_call(consumers)?;
        self.wait(consumers, Some(timeout), take_entry)
            .map(to_result)
            .transpose()
    }

    /// Like [`Select::recv_message`], on any executor. It is cancel safe, and
    /// [yields](crate::threading#cooperative-yielding) without giving a turn to a later consumer.
    ///
    /// # Errors
    /// Same as [`Select::recv_message`].
    pub async fn recv_message_async(
        &mut self,
        consumers: &mut [impl Selectable],
    ) -> Result<(usize, ReceivedMessage), Error> {
        self.begin_call(consumers)?;
        let waiting = Waiting(consumers);
        to_result(poll_fn(|context| self.poll_in_task(waiting.0, context, take_message)).await)
    }

    /// Like [`Select::recv_message_async`], for a whole entry.
    ///
    /// # Errors
    /// Same as [`Select::recv_message`].
    pub async fn recv_async(
        &mut self,
        consumers: &mut [impl Selectable],
    ) -> Result<(usize, Delivery), Error> {
        self.begin_call(consumers)?;
        let waiting = Waiting(consumers);
        to_result(poll_fn(|context| self.poll_in_task(waiting.0, context, take_entry)).await)
    }

    fn begin_call<C>(&mut self, consumers: &[C]) -> Result<(), Error> {
        self.distrust_list();
        let text = "waiting on several consumers failed: the list is empty; pass at least one";
        match consumers {
            [] => Err(Error::new(ErrorKind::Invalid, text)),
            _ => Ok(()),
        }
    }

    fn distrust_list(&mut self) {
        self.long_list.iter_mut().for_each(|it| it.distrust());
    }

    pub(super) fn poll_in_task<C: Selectable, T>(
        &mut self,
        consumers: &mut [C],
        context: &mut Context<'_>,
        take: TakeFrom<T>,
    ) -> Poll<Polled<T>> {
        ready!(consumers[0].select_source().coop().poll_proceed(context));
        let found = self.poll(consumers, None, take, true).or_else(|| {
            (consumers.iter_mut()).for_each(|it| it.select_source().expect_unpolled());
            self.poll(consumers, Some(context.waker()), take, true)
        });
        let polled = found.map_or(Poll::Pending, Poll::Ready);
        consumers[0].select_source().coop().record(context, polled)
    }

    fn wait<C: Selectable, T>(
        &mut self,
        consumers: &mut [C],
        timeout: Option<Duration>,
        take: TakeFrom<T>,
    ) -> Option<Polled<T>> {
        if let found @ Some(_) = self.poll(consumers, None, take, true) {
            return found;
        }
        if !may_always_block()
            && let Some(index) = consumers
                .iter_mut()
                .position(|it| !it.select_source().waiter().may_block())
        {
            let found = self.poll(consumers, None, take, false);
            return found
                .or_else(|| Some((index, Err(consumers[index].select_source().would_block()))));
        }
        let attempt = |all: &mut [C], waker: Option<&Waker>| self.poll(all, waker, take, true);
        let waiting = Waiting(consumers);
        let consumers = &mut *waiting.0;
        Waiter::wait_in(
            consumers,
            |all| all[0].select_source().waiter(),
            timeout,
            attempt,
        )
        .or_else(|| self.poll(consumers, None, take, false))
    }

    /// Polls each consumer once. If the caller `can_wait`, stops at a preferred one that may get more.
    fn poll<C: Selectable, T>(
        &mut self,
        consumers: &mut [C],
        waker: Option<&Waker>,
        take: TakeFrom<T>,
        can_wait: bool,
    ) -> Option<Polled<T>> {
        let (first, count) = (self.next % consumers.len(), consumers.len());
        // Wakers pay off only for a `Select` that is kept, which this one is if it has served a consumer. A
        // biased one never counts as that. The last look of a call is complete, because an entry is queued a
        // moment before its waker is called.
        if count > SHORT_LIST_MAX && self.next > 0 && can_wait {
            let list = self.long_list.get_or_insert_default();
            let found = list.poll(consumers, first, waker, take);
            return found.inspect(|it| self.next = it.0 + 1);
        }
        if !can_wait {
            // This look can move the start of the next pass past places that were not checked.
            self.distrust_list();
        }
        for index in (first..count).chain(0..first) {
            let consumer = &mut consumers[index];
            let must_be_drained = self.is_biased && can_wait && index + 1 < count;
            if must_be_drained {
                consumer.select_source().expect_questions();
            }
            if let Some(taken) = take(consumer.select_source(), waker) {
                self.next = if self.is_biased { 0 } else { index + 1 };
                return Some((index, taken));
            }
            if must_be_drained && !consumer.select_source().check_drained(waker) {
                break;
            }
        }
        None
    }
}
