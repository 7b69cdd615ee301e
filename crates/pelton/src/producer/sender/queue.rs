//! The queue of one thread to one partition.

use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use arc_swap::ArcSwap;
use crossbeam_utils::atomic::AtomicCell;

use super::outcomes::{Outcomes, Recorder};
use super::wait_list::{Ticket, Waiters};
use crate::Clock;
use crate::coop::Yielded;
use crate::error::{Error, SendError, TrySendError, producer_fenced};
use crate::message::Message;
use crate::pending::Pending;
use crate::port::{ProducerSignal, ProducerState};
use crate::producer::{Producer, ProducerBuilder, Receipt};

/// What the queues of all threads to one partition share. A plain topic counts as one partition.
pub(super) struct Partition {
    pub(super) options: ProducerBuilder,
    /// Opened with the sender, for the first thread that sends.
    first: AtomicCell<Option<Box<Producer>>>,
    /// The state of that producer, which a thread can hold without ever sending through it.
    first_signal: Arc<ProducerSignal>,
    pub(super) outcomes: ArcSwap<Vec<Arc<Outcomes>>>,
}

impl Partition {
    pub(super) fn new(options: ProducerBuilder, first: Producer) -> Partition {
        Partition {
            options,
            first_signal: Arc::clone(first.handle.signal()),
            first: AtomicCell::new(Some(Box::new(first))),
            outcomes: ArcSwap::default(),
        }
    }

    /// Returns the same partition without any queue, for messages that pass the backlog quota.
    pub(super) fn for_follow_ups(&self) -> Partition {
        Partition {
            options: self.options.clone().for_follow_ups(),
            first: AtomicCell::new(None),
            first_signal: Arc::clone(&self.first_signal),
            outcomes: ArcSwap::default(),
        }
    }

    fn is_fenced(&self) -> bool {
        self.first_signal.state() == ProducerState::Fenced
            || self.outcomes.load().iter().any(|it| it.is_fenced())
    }

    fn begin_open(&self) -> Box<Opening> {
        Box::new(match self.first.take() {
            Some(first) => Pending::ready(Ok(*first)),
            // Otherwise a fenced sender would go on from new threads, once the exclusive producer has left.
            None if self.is_fenced() => {
                Pending::ready(Err(producer_fenced(&self.options.topic().name)))
            }
            None => self.options.clone().begin(),
        })
    }
}

type Opening = Pending<Result<Producer, Error>>;

struct Open {
    producer: Producer,
    recorder: Recorder,
    /// Common to all tasks, or new ones would keep the queue from draining while the oldest wait for that.
    waits_for_drain: bool,
}

impl Open {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn record(&mut self, receipt: Receipt) -> Receipt {
        if let Some(place) = receipt.place() {
            self.recorder.record(place, self.producer.handle.sent());
        }
        receipt
    }
}

/// The tasks that wait for a queue to open or to have room. The producer knows only `waker`.
struct Tasks {
    list: Arc<Waiters>,
    waker: Waker,
}

/// It opens with its first send.
#[derive(Default)]
pub(super) struct Queue {
    open: Option<Box<Open>>,
    opening: Option<Box<Opening>>,
    /// `opening` was not begun for the next send that waits for it.
    opens_ahead: bool,
    tasks: Option<Tasks>,
}

impl Queue {
    /// The fast path of a send. Returns `None` if it does not apply, or the message is invalid.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn append(&mut self, message: &Message<'_>) -> Option<Receipt> {
        let producer = &mut self.open.as_mut()?.producer;
        producer.check_message(message).ok()?;
        producer.append(message)
    }

    /// Like [`Queue::append`]; see [`Producer::append_and_write`].
    #[inline]
    pub(super) fn append_and_write(&mut self, message: &Message<'_>) -> Option<Receipt> {
        let producer = &mut self.open.as_mut()?.producer;
        producer.check_message(message).ok()?;
        producer.append_and_write(message)
    }

    /// See [`Producer::write_appended`].
    pub(super) fn write_appended(&self) {
        self.open
            .as_ref()
            .inspect(|it| it.producer.write_appended());
    }

    /// Sends a message that [`Queue::append`] has not taken.
    #[inline(never)]
    pub(super) fn send(
        &mut self,
        to: &Partition,
        message: &Message<'_>,
    ) -> Result<Receipt, SendError> {
        self.before_blocking();
        let Some(open) = &mut self.open else {
            // A send that gave up long ago may have begun the open.
            self.opens_ahead = self.opening.is_some();
            let sent = self.send_timeout(to, message, Duration::MAX)?;
            return Ok(sent.expect("a wait without a timeout returns a value"));
        };
        open.producer.check_message(message)?;
        let receipt = open.producer.queue(message)?;
        Ok(open.record(receipt))
    }

    pub(super) fn outcomes(&self) -> Option<&Arc<Outcomes>> {
        self.open.as_ref().map(|it| &it.recorder.outcomes)
    }

    pub(super) fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Begins to open the queue before any message needs it.
    pub(super) fn open_ahead(&mut self, to: &Partition) {
        if !self.is_open() && self.opening.is_none() {
            (self.opening, self.opens_ahead) = (Some(to.begin_open()), true);
        }
    }

    /// Returns the open that a send has to wait for. One that was begun ahead and has failed is tried again,
    /// because its error can be from long before this send.
    fn opening(&mut self, to: &Partition) -> &mut Opening {
        let opening = self.opening.get_or_insert_with(|| to.begin_open());
        if std::mem::take(&mut self.opens_ahead) {
            match opening.try_take() {
                Some(Ok(producer)) => **opening = Pending::ready(Ok(producer)),
                Some(Err(_)) => *opening = to.begin_open(),
                None => {}
            }
        }
        opening
    }

    /// Returns `None` after `timeout`.
    #[inline(never)]
    pub(super) fn send_timeout(
        &mut self,
        to: &Partition,
        message: &Message<'_>,
        mut timeout: Duration,
    ) -> Result<Option<Receipt>, SendError> {
        if !timeout.is_zero() {
            self.before_blocking();
        }
        if self.open.is_none() {
            timeout = self.open_within(to, timeout)?;
        }
        let Some(open) = &mut self.open else {
            return Ok(None);
        };
        let sent = match timeout.is_zero() {
            true => open.producer.try_send_borrowed(*message),
            false => open.producer.send_within(*message, timeout),
        };
        match sent {
            Ok(receipt) => Ok(Some(open.record(receipt))),
            Err(TrySendError::Full(_)) => Ok(None),
            Err(TrySendError::Failed { error, .. }) => Err(error),
        }
    }

    /// A blocking wait replaces the waker of the tasks. So one of them is woken, which registers it again
    /// later, or moves to another thread's queue and wakes the next.
    #[inline]
    fn before_blocking(&self) {
        if let Some(tasks) = &self.tasks {
            tasks.list.unregister();
        }
    }

    #[inline]
    pub(super) fn poll_send(
        &mut self,
        to: &Partition,
        message: &Message<'_>,
        (ticket, yielded): &mut (Ticket, Yielded),
        context: &Context<'_>,
    ) -> Poll<Result<Receipt, SendError>> {
        if let Some(open) = &mut self.open {
            ready!(open.producer.coop.poll_proceed_as(yielded, context));
        }
        let polled = match self.append(message) {
            Some(receipt) => Poll::Ready(Ok(receipt)),
            None => self.poll_queued(to, &message.for_slow_path(), ticket, context.waker()),
        };
        match &mut self.open {
            Some(open) => open.producer.coop.record(context, polled),
            None => polled,
        }
    }

    #[inline(never)]
    fn poll_queued(
        &mut self,
        to: &Partition,
        message: &Message<'_>,
        ticket: &mut Ticket,
        task: &Waker,
    ) -> Poll<Result<Receipt, SendError>> {
        let tasks = self.tasks.take().unwrap_or_else(|| {
            let list = Waiters::new(to.options.topic().shard());
            Tasks {
                waker: Arc::clone(&list).into(),
                list,
            }
        });
        let mut attempt = || {
            let context = &mut Context::from_waker(&tasks.waker);
            if self.open.is_none() {
                let opened = ready!(std::pin::Pin::new(self.opening(to)).poll(context));
                self.finish_open(to, opened)?;
            }
            let open = self.open.as_mut().expect("it has been opened");
            let sent = open
                .producer
                .poll_send(*message, &mut open.waits_for_drain, context);
            open.waits_for_drain &= sent.is_pending();
            sent.map_ok(|receipt| open.record(receipt))
        };
        let mut polled = attempt();
        if polled.is_pending() {
            ticket.join(&tasks.list, task);
            polled = attempt();
        }
        self.tasks = Some(tasks);
        polled
    }

    /// Waits for the queue to open, and returns the rest of `timeout`.
    #[cold]
    fn open_within(&mut self, to: &Partition, timeout: Duration) -> Result<Duration, SendError> {
        let (clock, topic) = (Clock::new(), to.options.topic());
        let start_ns = clock.now_ns();
        let opening = self.opening(to);
        let opened = match timeout.is_zero() {
            true => opening.try_take(),
            false => opening.wait_timeout(timeout),
        };
        match opened {
            Some(opened) => self.finish_open(to, opened)?,
            None if timeout.is_zero() || topic.wait_policy().may_block() => {}
            None => {
                return Err(SendError::WouldBlock {
                    topic: topic.name.clone(),
                });
            }
        }
        Ok(timeout.saturating_sub(Duration::from_nanos(
            clock.now_ns().saturating_sub(start_ns),
        )))
    }

    #[cold]
    fn finish_open(
        &mut self,
        to: &Partition,
        opened: Result<Producer, Error>,
    ) -> Result<(), SendError> {
        self.opening = None;
        let mut producer =
            opened.map_err(|it| SendError::not_opened(&to.options.topic().name, it))?;
        let recorder = Recorder::new(producer.handle.signal());
        producer.outcomes = Some(Arc::clone(&recorder.outcomes));
        to.outcomes
            .rcu(|all| Vec::from_iter(all.iter().chain([&recorder.outcomes]).cloned()));
        self.open = Some(Box::new(Open {
            producer,
            recorder,
            waits_for_drain: false,
        }));
        Ok(())
    }
}
