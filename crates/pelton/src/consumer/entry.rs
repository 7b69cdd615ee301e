//! A borrowed view of an entry.

use std::fmt;

use crate::message::{Message, Messages};
use crate::port::EntryMeta;
use crate::{Position, Properties};

/// An entry as it can be read: its messages, and what the log knows of it.
#[derive(Clone, Copy)]
pub struct Entry<'a> {
    body: &'a [u8],
    properties: &'a [u8],
    meta: &'a EntryMeta,
    redeliveries: u32,
    unacked: Option<&'a [u64]>,
}

impl<'a> Entry<'a> {
    pub(super) fn new(
        properties: &'a [u8],
        body: &'a [u8],
        meta: &'a EntryMeta,
        redeliveries: u32,
        unacked: Option<&'a [u64]>,
    ) -> Entry<'a> {
        Entry {
            body,
            properties,
            meta,
            redeliveries,
            unacked,
        }
    }

    /// Where it is stored; rises along a topic, with gaps.
    #[must_use]
    pub fn position(&self) -> Position {
        self.meta.position
    }

    /// Messages in it that are not acked, 1 or more: what it costs in permits.
    #[must_use]
    pub fn message_count(&self) -> u32 {
        match self.unacked {
            None => self.meta.messages,
            Some(words) => words.iter().map(|word| word.count_ones()).sum(),
        }
    }

    /// Messages it was published with.
    #[must_use]
    pub fn batch_messages(&self) -> u32 {
        self.meta.messages
    }

    /// Its messages that are not acked, in the order they were sent; [`Messages::index`] tells the
    /// place of each in the batch.
    #[must_use]
    pub fn messages(&self) -> Messages<'a> {
        Messages::of(self.body).only(self.unacked)
    }

    /// The payload of its first message; empty if the body holds none.
    #[must_use]
    pub fn payload(&self) -> &'a [u8] {
        self.first().payload
    }

    /// The key of its first message.
    #[must_use]
    pub fn key(&self) -> Option<&'a [u8]> {
        self.first().key
    }

    /// Hash of the key of its first message ([`crate::key_hash`]), 0 without one.
    #[must_use]
    pub fn key_hash(&self) -> u32 {
        self.meta.key_hash
    }

    /// When it was stored, in Unix milliseconds of a clock that may step.
    #[must_use]
    pub fn publish_time_ms(&self) -> u64 {
        self.meta.publish_ms
    }

    /// The time it is not delivered before ([`Message::deliver_at_ms`]), in Unix milliseconds; 0 if it
    /// has none.
    #[must_use]
    pub fn deliver_at_ms(&self) -> u64 {
        self.meta.deliver_at_ms
    }

    /// The time from which it is not delivered ([`Message::deadline_ms`]), in Unix milliseconds; 0 if
    /// it has none of its own.
    #[must_use]
    pub fn deadline_ms(&self) -> u64 {
        self.meta.deadline_ms
    }

    /// When the producer sent it, or meant to ([`Message::intended_ns`]), in nanoseconds of the
    /// engine's clock; 0 if it was read from disk.
    #[must_use]
    pub fn arrived_ns(&self) -> u64 {
        self.meta.arrived_ns
    }

    /// When the log took it, in nanoseconds of the engine's clock; 0 if it was read from disk.
    #[must_use]
    pub fn appended_ns(&self) -> u64 {
        self.meta.appended_ns
    }

    /// The producer's number for it: from 0, rising by one an entry.
    #[must_use]
    pub fn sequence(&self) -> u64 {
        self.meta.sequence
    }

    /// How often it was nacked before, in this run of the engine; 0 on Exclusive and Failover.
    #[must_use]
    pub fn redelivery_count(&self) -> u32 {
        self.redeliveries
    }

    /// Properties of the entry as a whole: what the engine says of a dead letter (rule D121).
    #[must_use]
    pub fn properties(&self) -> Properties<'a> {
        Properties::of(self.properties)
    }

    /// Its body as stored: framed messages.
    #[must_use]
    pub fn body(&self) -> &'a [u8] {
        self.body
    }

    fn first(&self) -> Message<'a> {
        self.messages().next().unwrap_or_default()
    }
}

impl fmt::Debug for Entry<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entry")
            .field("position", &self.position())
            .field("messages", &self.message_count())
            .field("bytes", &self.body.len())
            .field("redeliveries", &self.redeliveries)
            .finish()
    }
}
