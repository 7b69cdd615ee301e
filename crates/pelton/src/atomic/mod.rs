//! Atomic writes.

mod builder;
mod in_flight;
mod receipt;
mod write;

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};

use self::in_flight::{IN_FLIGHT_BYTES_MAX, InFlight};
use self::receipt::Origin;
use crate::context::EngineContext;
use crate::error::WriteError;
use crate::job_sends::Route;
use crate::port::{Refusal, RequestOrder, TopicId, WriteOutcome, WriterState};
use crate::wait::Waiter;
use crate::{Delivery, Producer};

pub use builder::AtomicWriterBuilder;
pub use receipt::{StoredWrite, WriteReceipt};
pub use write::{WRITE_OPERATIONS_MAX, Write};

/// A write must fit one block of the log, and must not make a turn of its shard long.
const WRITE_BYTES_MAX: u64 = 256 << 10;

/// Stores sends to several topics and the acks of their inputs together, or not at all. Opened with
/// [`Engine::atomic_writer`](crate::Engine::atomic_writer).
///
/// A pool of workers that handles each input in one write never repeats or loses an output, whatever
/// crashes or times out. A writer's writes are stored in order, and many can share one commit. They wait
/// while a destination is at its backlog quota, or while the disk is full unless they only ack. Their
/// inputs do not time out meanwhile. Use one writer per thread or task.
///
/// A topic can be both a source and a destination. A write then passes the quota of its inputs' subscription
/// if it acks at least as many bytes as it sends, or if its acks bring that backlog below the limit.
/// Otherwise other consumers have to make room. Once quotas have held it for 30 seconds, it is refused with
/// [`ReceiptError::BacklogQuota`](crate::ReceiptError::BacklogQuota). So is a write in a cycle of
/// writers, where each waits for a topic that the next one consumes.
///
/// An age quota of the inputs' subscription never holds a write, and the topic's other
/// subscriptions hold it as usual. Once there is room, the whole write is stored, so it can exceed
/// a quota by its own size. No quota holds a write that only acks. A shutdown refuses the writes
/// that are waiting for a quota or for disk space.
///
/// Like a send, a write does not overtake a subscribe, seek or policy change of a destination that
/// was begun before its commit.
///
/// If a write fails, its inputs come again. On a KeyShared consumer so do the later entries of their keys, and
/// a write that acks an earlier delivery of those is a conflict.
///
/// A waiting write fails if the consumer of one of its inputs closes, so flush the writer first.
///
/// A write has at most 1,000 sends and acks. A writer has about 1 MiB in flight, beyond which
/// `write` waits. It keeps some of that for reuse, outside the memory limit.
///
/// # Examples
/// ```
/// # let dir = tempfile::tempdir()?;
/// # let engine = pelton::Engine::builder(dir.path()).open()?;
/// # let transfers = engine.topic("transfers").open()?;
/// # let (debits, credits) = (engine.topic("debits").open()?, engine.topic("credits").open()?);
/// let mut consumer = transfers.subscribe("post").kind(pelton::SubscriptionKind::Shared).open()?;
/// let mut writer = engine
///     .atomic_writer()
///     .source(&transfers)
///     .destination(&debits)
///     .destination(&credits)
///     .open()?;
/// # transfers.producer().open()?.send("7 from a to b")?;
///
/// let transfer = consumer.recv()?;
/// let mut write = writer.write()?;
/// for message in transfer.messages() {
///     write.send(&debits, message.payload)?;
///     write.send(&credits, message.payload)?;
/// }
/// write.ack(transfer)?;
/// assert_eq!(write.commit().wait()?.positions.len(), 2);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct AtomicWriter {
    engine: EngineContext,
    shard: u32,
    sources: Vec<TopicId>,
    destinations: Vec<Destination>,
    origin: Arc<Origin>,
    state: Arc<WriterState>,
    in_flight: InFlight,
    /// The deliveries of the write that is being built.
    inputs: Vec<Delivery>,
    waiter: Waiter,
}

/// A topic to send to. Its producer subjects the writer to access modes and keeps the topic from deletion.
#[derive(Debug)]
struct Destination {
    topic: TopicId,
    producer: Producer,
    /// The requests that a write must not overtake. It is `None` only in a forked child.
    order: Option<Arc<RequestOrder>>,
    sent: u64,
    /// The route of the last job that has committed a send to it.
    route: Option<Arc<Route>>,
}

type Attempt = fn(&mut AtomicWriter, Option<&Waker>) -> Option<Result<(), WriteError>>;

impl AtomicWriter {
    /// Starts a write. Blocks while 1 MiB of earlier ones is unfinished.
    ///
    /// # Errors
    /// Fails with [`WriteError::Refused`] if the writer or the engine has stopped, or if it would block
    /// a thread that runs a shard.
    pub fn write(&mut self) -> Result<Write<'_>, WriteError> {
        self.block_on(Self::poll_room)?;
        Ok(Write::new(self))
    }

    /// Like [`AtomicWriter::write`], but returns `Ok(None)` instead of blocking.
    ///
    /// # Errors
    /// Fails if the writer or the engine has stopped.
    pub fn try_write(&mut self) -> Result<Option<Write<'_>>, WriteError> {
        Ok(self.poll_room(None).transpose()?.map(|()| Write::new(self)))
    }

    /// Like [`AtomicWriter::write`], on any executor. It is cancel safe.
    ///
    /// # Errors
    /// Same as [`AtomicWriter::try_write`].
    pub async fn write_async(&mut self) -> Result<Write<'_>, WriteError> {
        self.until(Self::poll_room).await?;
        Ok(Write::new(self))
    }

    /// Blocks until every committed write has finished. Dropping the writer does not wait, and does not
    /// cancel them.
    ///
    /// # Errors
    /// Returns the first failure since the last flush. It is a [`WriteError::Conflict`] only if there
    /// was no other kind, and the refusal of a job only if none has stopped the writer.
    pub fn flush(&mut self) -> Result<(), WriteError> {
        self.block_on(Self::poll_flushed)
    }

    /// Like [`AtomicWriter::flush`], on any executor. It is cancel safe.
    ///
    /// # Errors
    /// Same as [`AtomicWriter::flush`].
    pub async fn flush_async(&mut self) -> Result<(), WriteError> {
        self.until(Self::poll_flushed).await
    }

    /// Returns the largest size of a write: 256 KiB, or a quarter of a smaller
    /// [segment](crate::Builder::segment_bytes). A send counts its
    /// [framed bytes](crate::Message::framed_bytes) and 120 more, and an ack 56 bytes.
    #[must_use]
    pub fn bytes_max(&self) -> usize {
        WRITE_BYTES_MAX.min(self.engine.log.segment_bytes / 4) as usize
    }

    fn poll_room(&mut self, waker: Option<&Waker>) -> Option<Result<(), WriteError>> {
        let shards = &self.engine.shards;
        if let Some(stop) = self.state.stop.get() {
            return Some(self.origin.check(stop));
        }
        if self.origin.wait.is_forked() || shards.at(self.shard).is_closed() {
            return Some(
                self.origin
                    .check(&WriteOutcome::Refused(Refusal::Closed, None)),
            );
        }
        self.in_flight
            .poll_at_most(IN_FLIGHT_BYTES_MAX, waker)
            .then_some(Ok(()))
    }

    fn poll_flushed(&mut self, waker: Option<&Waker>) -> Option<Result<(), WriteError>> {
        if !self.in_flight.poll_at_most(0, waker) {
            return self.origin.check_process().err().map(Err);
        }
        Some(
            self.in_flight
                .take_failure()
                .map_or(Ok(()), |it| self.origin.check(&it)),
        )
    }

    fn block_on(&mut self, attempt: Attempt) -> Result<(), WriteError> {
        match attempt(self, None) {
            Some(result) => result,
            None if !self.waiter.may_block() => Err(WriteError::WouldBlock),
            None => Waiter::wait_in(self, |it| &mut it.waiter, None, attempt)
                .expect("a wait without a timeout returns a value"),
        }
    }

    async fn until(&mut self, attempt: Attempt) -> Result<(), WriteError> {
        poll_fn(|context| attempt(self, Some(context.waker())).map_or(Poll::Pending, Poll::Ready))
            .await
    }
}

impl Drop for AtomicWriter {
    fn drop(&mut self) {
        // Dropping the destinations closes their producers, and a close could reach the shard
        // before the unfinished writes that send through them. So move them to the state that those
        // writes share, which drops them after the last one.
        if !self.in_flight.poll_at_most(0, None) {
            let destinations = std::mem::take(&mut self.destinations);
            self.state.orphans.get_or_init(|| Box::new(destinations));
        }
    }
}

impl fmt::Debug for AtomicWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AtomicWriter")
            .field("shard", &self.shard)
            .field("destinations", &self.destinations)
            .finish_non_exhaustive()
    }
}
