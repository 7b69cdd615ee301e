//! The driver's interface to an embedded engine or a server.
//!
//! Partitions are numbered over all topics. Producers and consumers each belong to one partition,
//! and are numbered in the order of those.

use std::fmt;

use pelton::SubscriptionKind;

use crate::driver::content::{Content, Received};
use crate::error::LoadError;

/// A transport's handle for an entry that is not yet settled.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntryId(pub(super) usize);

/// An entry to send.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outgoing<'a> {
    pub(super) key: Option<&'a [u8]>,
    /// The payloads of its messages, of `message_bytes` each.
    pub(super) payloads: &'a [u8],
    pub(super) message_bytes: usize,
    pub(super) intended_ns: u64,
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

#[derive(Debug)]
pub(crate) enum Event {
    Receipt {
        intended_ns: u64,
    },
    Entry {
        consumer: usize,
        entry: EntryId,
        received: Received,
    },
    /// The producer has sent again the entries that had no receipt.
    Resent {
        producer: usize,
        entries: usize,
    },
    /// The server closed the consumer, which is now attached again without permits.
    Reattached {
        consumer: usize,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Settlement {
    Ack,
    Nack,
    /// Leaves the entry unacked.
    Abandon,
}

pub(crate) trait Transport: fmt::Debug {
    /// Returns the name of a partition.
    fn partition_name(&self, partition: usize) -> &str;

    /// Returns whether this is Pelton, which promises more than the Pulsar protocol does: order at
    /// each consumer of a Shared subscription, and less than an entry beyond the permits.
    fn is_pelton(&self) -> bool;

    /// Opens the next producer.
    fn open_producer(&mut self, partition: usize) -> Result<(), LoadError>;

    /// Attaches the next consumer or a detached one, without permits.
    fn attach(&mut self, consumer: usize, to: Attachment) -> Result<(), LoadError>;

    /// Closes a consumer after its acks.
    fn detach(&mut self, consumer: usize) -> Result<(), LoadError>;

    /// Returns false if the producer's queue is full.
    fn try_send(&mut self, producer: usize, entry: Outgoing<'_>) -> Result<bool, LoadError>;

    fn grant(&mut self, consumer: usize, messages: u32) -> Result<(), LoadError>;

    fn settle(&mut self, consumer: usize, entry: EntryId, how: Settlement);

    /// Starts to move a partition, without waiting for the result.
    fn start_move(&mut self, partition: usize) -> Result<(), LoadError>;

    /// Appends what has happened to `events`, without blocking.
    fn poll(&mut self, content: &Content, events: &mut Vec<Event>) -> Result<(), LoadError>;

    /// Sleeps until there may be an event, and for at most `ns`.
    fn wait(&mut self, ns: u64) -> Result<(), LoadError>;

    /// Waits until the moves have ended and the acks so far have taken effect. Returns a
    /// partition on which they have not, if the transport can tell.
    fn flush(&mut self) -> Result<Option<String>, LoadError>;

    /// Removes the run's topics. Returns a warning if they remain.
    fn close(self: Box<Self>) -> Option<String>;
}
