//! The driver's interface to an embedded engine or a server.
//!
//! Partitions are numbered over all topics. Producers and consumers each belong to one partition,
//! and are numbered in the order of those.

use std::fmt;

use pelton::SubscriptionKind;

use crate::driver::content::Received;
use crate::driver::deadline::Deadline;
use crate::driver::inbox::Inbox;
use crate::error::LoadError;

/// A transport's handle for an entry that is not yet settled.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntryId(pub(super) usize);

/// Entries to send. There are several only with bulk tuning, and then they have one message each.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outgoing<'a> {
    pub(super) key: Option<&'a [u8]>,
    /// The payloads of all messages, of `message_bytes` each.
    pub(super) payloads: &'a [u8],
    pub(super) message_bytes: usize,
    /// The intended time of each entry.
    pub(super) intended_ns: &'a [u64],
    /// The number of entries, from the first, whose receipts are reported. It is below the number
    /// of entries only with bulk tuning.
    pub(super) timed: usize,
}

/// The results of a poll, which the driver handles afterwards.
#[derive(Debug, Default)]
pub(crate) struct Arrivals {
    /// The intended times of the timed entries that have their receipts.
    pub(super) receipts: Vec<u64>,
    pub(super) events: Vec<Event>,
}

/// Where and how a consumer attaches.
#[derive(Clone, Debug)]
pub(crate) struct Attachment {
    pub(super) partition: usize,
    pub(super) subscription: String,
    pub(super) name: String,
    pub(super) kind: SubscriptionKind,
    pub(super) window: u32,
}

/// An attempt at a job.
#[derive(Debug)]
pub(crate) struct Finished {
    /// The pool's consumer on the job's partition.
    pub(super) consumer: usize,
    pub(super) received: Received,
    pub(super) started_ns: u64,
    /// How many jobs of its key were running then, with this one. It is 0 unless the pool is keyed.
    pub(super) running: usize,
    pub(super) has_failed: bool,
}

#[derive(Debug)]
pub(crate) enum Event {
    Entry {
        consumer: usize,
        entry: EntryId,
        received: Received,
    },
    /// A worker of a pool has finished a job.
    Job(Finished),
    /// A reader has sought an entry and read one, which `is_right` if it is that one.
    Read {
        received: Received,
        took_ns: u64,
        is_right: bool,
    },
    /// The producer has sent again the entries that had no receipt.
    Resent { producer: usize, entries: usize },
    /// The server closed the consumer, which is now attached again without permits.
    Reattached { consumer: usize },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Settlement {
    Ack,
    Nack,
    /// Leaves the entry unacked.
    Abandon,
    /// Acks the entry when the limits are lifted.
    Postpone,
}

pub(crate) trait Transport: fmt::Debug {
    /// Returns the name of a partition.
    fn partition_name(&self, partition: usize) -> &str;

    /// Returns whether this is Pelton, which promises more than the Pulsar protocol does: order at
    /// each consumer of a Shared subscription, and less than an entry beyond the permits.
    fn is_pelton(&self) -> bool;

    /// Limits how long the calls that follow wait for the target.
    fn set_deadline(&mut self, deadline: Deadline);

    /// Applies the workload's rate limits and the work of its pools and starts its readers, or ends
    /// all that.
    fn set_limited(&mut self, is_limited: bool) -> Result<(), LoadError>;

    /// Opens the next producer.
    fn open_producer(&mut self, partition: usize) -> Result<(), LoadError>;

    /// Attaches the next consumer or a detached one, without permits.
    fn attach(&mut self, consumer: usize, to: Attachment) -> Result<(), LoadError>;

    /// Closes a consumer after its acks.
    fn detach(&mut self, consumer: usize) -> Result<(), LoadError>;

    /// Returns the number of entries for which the producer's queue had room.
    fn try_send(&mut self, producer: usize, entries: Outgoing<'_>) -> Result<usize, LoadError>;

    fn grant(&mut self, consumer: usize, messages: u32) -> Result<(), LoadError>;

    fn settle(&mut self, consumer: usize, entry: EntryId, how: Settlement);

    /// Starts to move a partition, without waiting for the result.
    fn start_move(&mut self, partition: usize) -> Result<(), LoadError>;

    /// Appends what has happened to `arrivals`, without blocking. With bulk tuning, it passes
    /// entries to `inbox` instead, acks them and returns their number.
    fn poll(&mut self, inbox: &mut Inbox<'_>, arrivals: &mut Arrivals) -> Result<usize, LoadError>;

    /// Sleeps until there may be an event, and for at most `ns`.
    fn wait(&mut self, ns: u64) -> Result<(), LoadError>;

    /// Asks for a wake-up at the next event, and returns whether the thread may then sleep in the
    /// [`Transport::wait`] of another group.
    fn can_sleep(&mut self) -> Result<bool, LoadError> {
        Ok(false)
    }

    /// Lets a pool start no job before `until_ns`. Only an embedded engine has pools.
    fn stall_pool(&mut self, _pool: usize, _until_ns: u64) {}

    /// Waits until the moves have ended and the acks so far have taken effect. Returns a
    /// partition on which they have not, if the transport can tell.
    fn flush(&mut self) -> Result<Option<String>, LoadError>;

    /// Removes the run's topics. Returns a warning if they remain.
    fn close(self: Box<Self>) -> Option<String>;
}
