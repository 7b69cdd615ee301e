//! The interface between the core and the workers of a pool.
//!
//! A pool is one consumer, from which any number of workers take entries. The core does not hand its runs
//! over, but publishes them as [`Offer`]s. An entry counts as received when a worker takes it, and until
//! then the core can take it back.

use std::fmt::Debug;
use std::ops::Range;
use std::sync::Arc;

use pelton_flow::{AckSender, Granter};
use pelton_rings::{OfferReader, OfferWriter};
pub use pelton_rings::{Offered, TakeOutcome};
use pelton_storage::{EntryBuf, PoolLease};

use super::{ConsumerId, DeliveryId, KeyLimits};

/// The bounds on the offers that are published at a time. Further ones wait in the core.
const SLOTS_MIN: u32 = 8;
const SLOTS_MAX: u32 = 256;

/// The workers' end of a pool's offers.
pub type Offers = OfferReader<Offer>;

/// Makes a consumer a pool. See [`crate::Subscribe::pool`].
#[derive(Debug)]
pub struct NewPool {
    pub(crate) writer: OfferWriter<Offer>,
    pub(crate) granter: Granter,
    pub(crate) window: u32,
    pub(crate) workers: Arc<dyn PoolWorkers>,
    /// These apply if the subscription is KeyShared.
    pub key_limits: KeyLimits,
    /// Whether the library runs the pool's loop, and not the application.
    ///
    /// Such a pool closes only when its workers stop, so that costs its running jobs no attempt. And each of
    /// its workers receives again as soon as its job has returned, so one that does not is still in that job.
    pub runs_jobs: bool,
}

impl NewPool {
    /// Prepares a pool that has up to `window` messages on offer. `granter` is the other side of the
    /// request's account, without permits. `workers` creates the workers' side, which is also returned.
    pub fn new<W: PoolWorkers + 'static>(
        window: u32,
        granter: Granter,
        workers: impl FnOnce(Offers) -> W,
    ) -> (Box<NewPool>, Arc<W>) {
        let (writer, reader) = pelton_rings::offers(window.clamp(SLOTS_MIN, SLOTS_MAX) as usize);
        let workers = Arc::new(workers(reader));
        let pool = NewPool {
            writer,
            granter,
            window,
            workers: workers.clone(),
            key_limits: KeyLimits::default(),
            runs_jobs: false,
        };
        (Box::new(pool), workers)
    }
}

/// The workers of a pool, as the core sees them.
///
/// Workers see an offer at once, and an [`Effect`](super::Effect) only later. So what they must know
/// before the next offer is passed through these calls. None of them may block.
pub trait PoolWorkers: Debug + Send + Sync {
    /// Sets the id and the ack counter for the offers that follow: at the start, and after each seek.
    fn attach(&self, id: ConsumerId, acks: AckSender);

    /// Lets the workers take entries from the shared tail, or forgets a lease that has ended. Nothing is on
    /// offer while a lease lasts.
    fn set_lease(&self, lease: Option<Arc<PoolLease>>);

    /// Tells the workers that are running these entries that they no longer hold them. Returns whether
    /// there were any.
    fn interrupt(&self, ordinals: Range<u64>, why: Interruption) -> bool;

    /// Makes all receives fail from now on.
    fn stop(&self);

    /// Returns whether the application or the core has stopped the pool.
    fn is_stopped(&self) -> bool;

    /// Returns the number of workers that wait for an entry.
    fn waiting(&self) -> u32;

    /// Returns the most workers to wake for new offers. Each wakes another if entries are left. Only
    /// a pool of threads has such a limit, because waking a task is cheap.
    fn wake_ups_max(&self) -> Option<u32>;

    /// Returns whether the wake-up for a new offer may be lost, while another worker waits.
    fn may_lose_wake_up(&self) -> bool;

    /// Returns whether a producer has sent such a wake-up for an entry of the lease, since the last
    /// [`PoolWorkers::begin_check`]. The first one to do so has notified the shard.
    fn is_check_requested(&self) -> bool;

    /// Precedes a look at what the workers have taken. Later wake-ups request another.
    fn begin_check(&self);

    /// Wakes every worker that waits.
    fn wake_all(&self);

    /// Passes the ordinal of each worker's last entry to `visit`, with the monotonic time of its take.
    /// The entry may have been settled since.
    fn for_each_job(&self, visit: &mut dyn FnMut(u64, u64));

    /// Returns the entries that were taken from threads which have not received again since, with an
    /// ordinal for each thread. A pool of tasks has none, because a task can be dropped.
    fn overruns(&self) -> Vec<u64>;

    /// Counts the workers by what has become of their last entry.
    fn interrupted(&self) -> Interrupted;
}

/// The workers that have not received again since their entry was taken from them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Interrupted {
    /// Those whose entry is of this partition, and has [timed out](Interruption::TimedOut).
    pub timed_out: u32,
    /// Those whose entry is of this partition, and was [cancelled](Interruption::Cancelled).
    pub cancelled: u32,
    /// The pool's workers that are not interrupted on any partition.
    pub others: u32,
}

/// Why an entry was taken from the worker that runs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interruption {
    /// Its ack timeout has passed.
    TimedOut,
    /// It was cancelled, skipped, removed or acked by an earlier attempt, or there has been a seek.
    Cancelled,
}

/// Consecutive entries of one block that workers can take: either single messages, or one batch.
#[derive(Clone, Debug)]
pub struct Offer {
    /// The block that contains the entries.
    pub block: Arc<EntryBuf>,
    /// The slot of the first entry in the block.
    pub first_slot: u32,
    /// The number of entries, at least 1.
    pub count: u32,
    /// The ordinal of the first entry.
    pub first_ordinal: u64,
    /// The messages that the pool had been given up to and including the first entry.
    pub first_number: u64,
    /// The unacked messages of each entry.
    pub messages_each: u32,
    /// The redelivery count of each entry.
    pub redeliveries: u32,
    /// The attempts that each entry has used, as the limits count them. A policy can hide the redelivery
    /// count, but not this.
    pub used_attempts: u32,
    /// See [`crate::Run::missed`]. The worker that takes the first entry reports them.
    pub missed: u32,
    /// The serial of the id that the pool had at the dispatch.
    pub serial: u32,
    /// The Unix millisecond from which the entries must not start, or `u64::MAX`.
    pub expires_ms: u64,
    /// Present if the only entry is not the whole of its delivery.
    pub part: Option<Arc<OfferPart>>,
}

/// See [`Offer::part`].
#[derive(Debug)]
pub enum OfferPart {
    /// The entry is a batch, of which only these messages are unacked.
    Unacked(Box<[u64]>),
    /// The entry is a chunk, and these are the earlier ones of its message.
    Chunks(Vec<Offer>),
}

impl Offer {
    /// Returns the delivery of the entry at `index`.
    #[inline(always)]
    #[must_use]
    pub fn delivery(&self, index: u32) -> DeliveryId {
        DeliveryId {
            ordinal: self.first_ordinal.wrapping_add(index.into()),
            number: (self.first_number as u32).wrapping_add(index),
        }
    }

    /// Returns the earlier chunks of the entry's message.
    #[must_use]
    pub fn earlier_chunks(&self) -> &[Offer] {
        match self.part.as_deref() {
            Some(OfferPart::Chunks(chunks)) => chunks,
            _ => &[],
        }
    }

    pub(crate) fn ordinals(&self) -> Range<u64> {
        self.first_ordinal..self.first_ordinal + u64::from(self.count)
    }
}
