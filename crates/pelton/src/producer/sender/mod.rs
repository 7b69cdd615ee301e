//! One handle for all threads and tasks.
//!
//! Each thread sends through [`Producer`](crate::Producer)s of its own, so a send shares nothing with other
//! threads but the count that keeps their [order](pelton_shard::port::SendOrder). A task uses those of the thread that polls it, and holds none while it
//! waits.

mod builder;
mod flush;
mod outcomes;
mod queue;
mod wait_list;

use std::cell::RefCell;
use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use crossbeam_utils::CachePadded;

pub(super) use self::outcomes::Outcomes;
use self::queue::{Partition, Queue};
use super::Receipt;
use crate::error::{SendError, StoreError, TrySendError};
use crate::message::{AsMessage, Message, partition_of};
use crate::port::{Exemption, OnceBox, PerThread};
use crate::wait::WaitPolicy;
use crate::{Position, job_sends};

pub use builder::SenderBuilder;

/// Sends to a topic from any thread or task. Opened with [`Topic::sender`](crate::Topic::sender).
///
/// Share it by reference, or clone it like an `Arc`. [`store`](Sender::store) waits until a message is
/// stored, and [`send`](Sender::send) only until it is queued. Both take a [`Message`], bytes or a
/// string.
///
/// # Order
/// A send that has returned precedes any later send of this sender and its clones, on any thread or task.
/// Only the [follow-ups](crate::workers::Workers#sends-of-jobs) of jobs overtake other sends, which a quota
/// may be holding.
///
/// On a partitioned topic, order and positions are per partition. A message goes to the
/// [partition of](crate::Topic::partition_of) its key, or else of its [id](Message::id). Other
/// messages go to each partition in turn.
///
/// # Queues
/// Each thread that sends has its own queue to each partition, so one that is preempted holds up no other.
/// Tasks and clones add none, and a new thread takes over the queues of one that has exited. A thread's first
/// send may wait for the shard to open its queue. Statistics count each queue as a producer. The queues count
/// against the [memory limit](crate::Builder::memory_limit), so they take fewer messages while that is reached.
///
/// Dropping the last clone closes all queues, and their messages are still published.
///
/// # Examples
/// ```
/// # let engine = pelton::Engine::in_memory().open()?;
/// # let topic = engine.topic("orders").open()?;
/// # topic.create_subscription("billing", pelton::InitialPosition::Earliest)?;
/// let sender = topic.sender().open()?;
/// println!("stored at {}", sender.store("order 1")?);
///
/// std::thread::scope(|scope| {
///     scope.spawn(|| sender.send("order 2"));
///     scope.spawn(|| sender.send(pelton::Message::from("order 3").key(b"ann")));
/// });
/// sender.flush()?;
/// assert_eq!(topic.subscriptions()?[0].backlog_messages, 3);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct Sender(Arc<Shared>);

/// Aligned, so that the counts which each clone changes are not in a cache line that each send reads.
#[repr(align(128))]
struct Shared {
    topic: String,
    partitions: Vec<Partition>,
    threads: PerThread<CachePadded<RefCell<Local>>>,
    /// The queues for the follow-ups of jobs. In the others, they would wait behind the sends that
    /// a quota holds.
    follow_ups: OnceBox<Sender>,
    is_for_follow_ups: bool,
}

/// The state of one thread.
struct Local {
    /// By partition.
    queues: Box<[Queue]>,
    /// The partition of the last message without a key.
    last: usize,
}

impl Local {
    /// Begins to open every queue except `used`, so that sends which cannot wait are not refused at each new partition.
    #[cold]
    fn open_others(&mut self, used: usize, partitions: &[Partition]) {
        for index in (0..partitions.len()).filter(|&it| it != used) {
            self.queues[index].open_ahead(&partitions[index]);
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn route(&mut self, message: &Message<'_>) -> usize {
        match (self.queues.len(), message.key.or(message.id)) {
            (1, _) => 0,
            (partitions, Some(key)) => partition_of(key, partitions),
            (partitions, None) => {
                self.last = (self.last + 1) % partitions;
                self.last
            }
        }
    }
}

impl Sender {
    fn new(topic: String, partitions: Vec<Partition>, is_for_follow_ups: bool) -> Sender {
        Sender(Arc::new(Shared {
            topic,
            partitions,
            threads: PerThread::default(),
            follow_ups: OnceBox::default(),
            is_for_follow_ups,
        }))
    }

    /// Returns a sender to the same partitions whose messages pass the backlog quota. A flush of
    /// this one covers them.
    pub(crate) fn for_follow_ups(&self) -> &Sender {
        self.0.follow_ups.get_or_init(|| {
            let partitions = self.0.partitions.iter().map(Partition::for_follow_ups);
            Sender::new(self.0.topic.clone(), partitions.collect(), true)
        })
    }

    /// Returns the sender whose queues take a message that is sent now, on this thread.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn for_caller(&self) -> &Sender {
        match job_sends::is_in_job() {
            true => self.for_job(),
            false => self,
        }
    }

    #[inline(never)]
    fn for_job(&self) -> &Sender {
        let engine_id = self.wait_policy().engine_id();
        match !self.0.is_for_follow_ups
            && job_sends::exemption(engine_id, &self.0.topic) != Exemption::None
        {
            true => self.for_follow_ups(),
            false => self,
        }
    }

    /// Returns the topic's name.
    #[must_use]
    pub fn topic(&self) -> &str {
        &self.0.topic
    }

    /// Sends a message, and blocks until it has reached the topic's durability. Returns its position, as
    /// [`Receipt::wait`] does.
    ///
    /// This is faster than a `send` and a wait, because the calling thread
    /// [usually writes the message](crate::threading#threads-that-write) without waking the shard.
    ///
    /// # Errors
    /// Fails like [`Sender::send`] and [`Receipt::wait`]. On a thread that runs a shard, it sends nothing.
    pub fn store(&self, message: impl AsMessage) -> Result<Position, StoreError> {
        if !self.wait_policy().may_block() {
            return Err(StoreError::WouldBlock {
                topic: self.0.topic.clone(),
            });
        }
        Ok(self.send_and_write(message)?.wait()?)
    }

    /// The part of [`Sender::store`] that does not wait for the receipt, for simulations.
    #[doc(hidden)]
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn send_and_write(&self, message: impl AsMessage) -> Result<Receipt, SendError> {
        self.send_with(message.as_message(), Queue::append_and_write)
    }

    /// Like [`Sender::store`], but waits asynchronously, on any executor.
    ///
    /// # Errors
    /// Same as [`Sender::store`], except for `WouldBlock`.
    ///
    /// # Cancel safety
    /// If the future is dropped, the message may or may not be stored. With an [id](Message::id), it is safe
    /// to send again.
    pub async fn store_async(&self, message: impl AsMessage) -> Result<Position, StoreError> {
        Ok(self.send_async(message).await?.await?)
    }

    /// Sends a message without waiting for storage. Blocks while this thread's queue is full.
    ///
    /// Within a job, the job's ack [waits for the message](crate::workers::Workers#sends-of-jobs).
    ///
    /// On a memory topic, most receipts are complete at once, possibly just before those of earlier
    /// sends.
    ///
    /// # Errors
    /// Fails like [`Producer::send`](crate::Producer::send), if the message has a
    /// [sequence id](Message::sequence), or if this thread's queue cannot be opened. The message is then not
    /// queued. Later failures are reported by the [`Receipt`] and by [`Sender::flush`].
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn send(&self, message: impl AsMessage) -> Result<Receipt, SendError> {
        self.send_with(
            message.as_message(),
            #[cfg_attr(not(debug_assertions), inline(always))]
            |queue, message| queue.append(message),
        )
    }

    /// Tries `append`, and then the queue.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn send_with(
        &self,
        message: Message<'_>,
        append: impl FnOnce(&mut Queue, &Message<'_>) -> Option<Receipt>,
    ) -> Result<Receipt, SendError> {
        let this = self.for_caller();
        this.with_local(
            #[cfg_attr(not(debug_assertions), inline(always))]
            |local| {
                let index = local.route(&message);
                let queue = &mut local.queues[index];
                if let Some(receipt) = append(queue, &message) {
                    return Ok(receipt);
                }
                // Not a tail call, for the same reason as in `Producer::send`.
                let receipt = queue.send(&this.0.partitions[index], &message.for_slow_path())?;
                Ok(receipt)
            },
        )
    }

    /// Like [`Sender::send`], but never blocks.
    ///
    /// The error does not return the message, so pass a reference if you want to try again.
    ///
    /// # Errors
    /// Returns [`TrySendError::Full`] if this thread's queue is full or is still being opened, as it can be
    /// at the thread's first send. Otherwise fails like [`Sender::send`].
    #[inline]
    pub fn try_send(&self, message: impl AsMessage) -> Result<Receipt, TrySendError<()>> {
        self.send_timeout(message, Duration::ZERO)
    }

    /// Like [`Sender::send`], but waits for at most `timeout`.
    ///
    /// # Errors
    /// Returns [`TrySendError::Full`] after the timeout, and otherwise fails like [`Sender::send`].
    #[inline]
    pub fn send_timeout(
        &self,
        message: impl AsMessage,
        timeout: Duration,
    ) -> Result<Receipt, TrySendError<()>> {
        let (message, this) = (message.as_message(), self.for_caller());
        let sent = this.with_local(|local| {
            let index = local.route(&message);
            if !local.queues[index].is_open() {
                local.open_others(index, &this.0.partitions);
            }
            let queue = &mut local.queues[index];
            match queue.append(&message) {
                None => {
                    queue.send_timeout(&this.0.partitions[index], &message.for_slow_path(), timeout)
                }
                appended => Ok(appended),
            }
        });
        sent.map_err(|error| TrySendError::Failed { payload: (), error })?
            .ok_or(TrySendError::Full(()))
    }

    /// Like [`Sender::send`], but waits asynchronously. A loop of sends
    /// [yields](crate::threading#cooperative-yielding) to other tasks. See also [Order](Sender#order).
    ///
    /// # Errors
    /// Same as [`Sender::send`], except for `WouldBlock`.
    ///
    /// # Cancel safety
    /// This method is cancel safe: the message is queued only by the poll that returns its receipt.
    pub async fn send_async(&self, message: impl AsMessage) -> Result<Receipt, SendError> {
        let (message, mut partition, mut wait) = (message.as_message(), None, Default::default());
        let this = self.for_caller();
        poll_fn(|context| -> Poll<Result<Receipt, SendError>> {
            this.with_local(|local| {
                let index = *partition.get_or_insert_with(|| local.route(&message));
                Ok(local.queues[index].poll_send(
                    &this.0.partitions[index],
                    &message,
                    &mut wait,
                    context,
                ))
            })?
        })
        .await
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn with_local<T>(
        &self,
        send: impl FnOnce(&mut Local) -> Result<T, SendError>,
    ) -> Result<T, SendError> {
        let create = || {
            let queues = self.0.partitions.iter().map(|_| Queue::default()).collect();
            CachePadded::new(RefCell::new(Local { queues, last: 0 }))
        };
        self.0.threads.with(
            create,
            #[cfg_attr(not(debug_assertions), inline(always))]
            |local| match local.try_borrow_mut() {
                Ok(mut local) => send(&mut local),
                Err(_) => Err(self.nested_error()),
            },
        )
    }

    #[cold]
    fn nested_error(&self) -> SendError {
        SendError::Nested {
            topic: self.0.topic.clone(),
        }
    }

    fn wait_policy(&self) -> WaitPolicy {
        self.0.partitions[0].options.topic().wait_policy()
    }
}

impl fmt::Debug for Sender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sender")
            .field("topic", &self.topic())
            .finish_non_exhaustive()
    }
}
