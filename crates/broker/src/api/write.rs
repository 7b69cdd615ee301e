//! Atomic writes. A client fills one, shares it with the shard, and reads its outcome in place.

use std::fmt::Debug;
use std::ops::{Deref, Range};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Waker;

use pelton_storage::{IdHash, Position};

use super::{ConsumerId, DeliveryId, ProducerId, Refusal, UnseenFailures};

/// Sends and acks that are stored together or not at all.
#[derive(Debug)]
pub struct AtomicWrite {
    /// The bodies of all sends.
    pub bodies: Vec<u8>,
    /// The entries to append, to `Synced` topics of one shard.
    pub sends: Vec<WriteSend>,
    /// The deliveries to ack, from durable subscriptions of that shard.
    pub inputs: Vec<(ConsumerId, DeliveryId)>,
    /// The requests that it must not overtake, with the writer's producer on the topic of each.
    pub earlier_requests: Vec<(ProducerId, Box<dyn EarlierRequests>)>,
    /// When it was committed, in monotonic nanoseconds.
    pub arrived_ns: u64,
    /// Present if it is the commit of a job, which is its last input. Jobs share their writer and do not
    /// depend on each other's writes, so the failure of such a write never stops the writer.
    pub job: Option<Arc<dyn JobOrigin>>,
    /// Set if a send that the job has made before its commit has failed. The write is then refused alike.
    pub failed_send: OnceLock<Refusal>,
    outcome: OnceLock<WriteOutcome>,
    /// The number of [`SubmittedWrite`]s that refer to it.
    holders: AtomicU32,
    waker: Waker,
}

/// Requests about a destination, such as a subscribe or a seek, that were begun before a write was
/// committed. They travel in another lane than the write, so the broker may not have seen them yet.
pub trait EarlierRequests: Debug + Send + Sync {
    /// Returns whether all are answered. If not, `shard` gets a turn once they may be. `slot` is that
    /// of a producer on their topic.
    fn poll(&self, shard: u32, slot: u32) -> bool;
}

/// The writer through which a job has committed.
pub trait JobOrigin: Debug + Send + Sync {
    /// Returns the error that the job's receipt reports for `outcome`, to be kept for its dead letter.
    fn error_text(&self, outcome: &WriteOutcome) -> String;
}

/// One message of an [`AtomicWrite`].
#[derive(Debug)]
pub struct WriteSend {
    /// The writer's producer on the destination.
    pub producer: ProducerId,
    /// Its part of [`AtomicWrite::bodies`].
    pub body: Range<usize>,
    /// See [`crate::Publish::key_hash`].
    pub key_hash: u32,
    /// The number of earlier sends of that producer.
    pub sequence: u64,
    /// See [`crate::Publish::deliver_at_ms`].
    pub deliver_at_ms: u64,
    /// See [`crate::Publish::deadline_ms`].
    pub deadline_ms: u64,
    /// Whether a job sends it to a topic that its workers serve, so that no quota may hold it.
    pub is_follow_up: bool,
    /// If the destination remembers this id, no send of the write is stored.
    pub id: Option<IdHash>,
    /// The shard sets it to the entry's position, or to that of the original of its id.
    pub position: OnceLock<Position>,
}

/// The outcome of an [`AtomicWrite`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteOutcome {
    /// Everything is synced.
    Stored,
    /// An earlier write with its id is synced, and so are the acks of this one.
    Duplicate,
    /// An input was stale or gone. Nothing is stored, and the other inputs are redelivered.
    Conflict,
    /// Nothing is stored, and the inputs are redelivered. The producer is that of the destination that
    /// has refused it or an earlier write, if there is one.
    Refused(Refusal, Option<ProducerId>),
    /// Like `Refused`, for the commit of a [job](AtomicWrite::job). The writer goes on.
    JobRefused(Refusal, Option<ProducerId>),
    /// The log has failed with this error or the shard has stopped. All of it is stored, or nothing.
    Unknown(Option<String>),
}

impl AtomicWrite {
    /// Creates an empty write. `waker` is called on the shard's thread once it has an outcome.
    #[must_use]
    pub fn new(waker: Waker) -> AtomicWrite {
        AtomicWrite {
            bodies: Vec::new(),
            sends: Vec::new(),
            inputs: Vec::new(),
            earlier_requests: Vec::new(),
            arrived_ns: 0,
            job: None,
            failed_send: OnceLock::new(),
            outcome: OnceLock::new(),
            holders: AtomicU32::new(0),
            waker,
        }
    }

    /// Empties it for reuse.
    pub fn clear(&mut self) {
        self.bodies.clear();
        self.sends.clear();
        self.inputs.clear();
        self.earlier_requests.clear();
        self.job = None;
        self.failed_send.take();
        self.outcome.take();
    }

    /// Returns the outcome, once it is known.
    pub fn outcome(&self) -> Option<&WriteOutcome> {
        self.outcome.get()
    }

    pub(crate) fn complete(&self, outcome: WriteOutcome) {
        if self.outcome.set(outcome).is_ok() {
            self.waker.wake_by_ref();
        }
    }
}

/// The state that a writer shares with its unfinished writes. Its topics stay on their shard while
/// this exists.
#[derive(Debug, Default)]
pub struct WriterState {
    /// The refusal that has stopped the writer, so that no write is stored after one that was not.
    pub stop: OnceLock<WriteOutcome>,
    /// The refused writes that the report of a shutdown would count. Receipts keep it, but not the topics.
    pub unseen: Arc<UnseenFailures>,
    /// The producers of a writer that was dropped before its writes had finished.
    pub orphans: OnceLock<Box<dyn Debug + Send + Sync>>,
}

/// The shard's reference to a write. If the last one is dropped without an outcome, as when the shard
/// stops, the outcome is unknown. So nobody waits for it forever.
#[derive(Debug)]
pub struct SubmittedWrite {
    write: Arc<AtomicWrite>,
    writer: Arc<WriterState>,
}

impl SubmittedWrite {
    /// Wraps a write for [`crate::Settlement::Write`].
    #[must_use]
    pub fn new(write: &Arc<AtomicWrite>, writer: &Arc<WriterState>) -> SubmittedWrite {
        write.holders.fetch_add(1, Ordering::Relaxed);
        SubmittedWrite {
            write: Arc::clone(write),
            writer: Arc::clone(writer),
        }
    }

    pub(crate) fn writer(&self) -> &Arc<WriterState> {
        &self.writer
    }
}

impl Deref for SubmittedWrite {
    type Target = AtomicWrite;

    fn deref(&self) -> &AtomicWrite {
        &self.write
    }
}

impl Clone for SubmittedWrite {
    fn clone(&self) -> SubmittedWrite {
        SubmittedWrite::new(&self.write, &self.writer)
    }
}

impl PartialEq for SubmittedWrite {
    fn eq(&self, other: &SubmittedWrite) -> bool {
        Arc::ptr_eq(&self.write, &other.write)
    }
}

impl Eq for SubmittedWrite {}

impl Drop for SubmittedWrite {
    #[cold]
    #[inline(never)]
    fn drop(&mut self) {
        if self.holders.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.complete(WriteOutcome::Unknown(None));
        }
    }
}
