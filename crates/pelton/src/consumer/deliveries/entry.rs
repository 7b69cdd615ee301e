//! A borrowed view of an entry.

use std::fmt;

use crate::message::Messages;
use crate::port::{EntryBuf, EntryMeta, narrow_hash};
use crate::{Position, Properties};

/// A borrowed entry: one or more messages, and their metadata.
#[derive(Clone, Copy)]
pub struct Entry<'a> {
    body: &'a [u8],
    meta: Meta<'a>,
    batch_messages: u32,
    redeliveries: u32,
    unacked: Option<&'a [u64]>,
    missed: u64,
}

/// Where an entry's metadata and encoded properties are. Most programs never read them.
#[derive(Clone, Copy)]
pub(in crate::consumer) enum Meta<'a> {
    InBlock(&'a EntryBuf, u32),
    Own(&'a EntryMeta, &'a [u8]),
}

impl<'a> Entry<'a> {
    #[inline]
    pub(in crate::consumer) fn new(
        body: &'a [u8],
        meta: Meta<'a>,
        batch_messages: u32,
        redeliveries: u32,
        unacked: Option<&'a [u64]>,
    ) -> Entry<'a> {
        Entry {
            body,
            meta,
            batch_messages,
            redeliveries,
            unacked,
            missed: 0,
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::consumer) fn after_missing(self, missed: u64) -> Entry<'a> {
        Entry { missed, ..self }
    }

    /// Returns the entry's position. Positions increase within a topic, but may have gaps.
    ///
    /// A chunked message has the position of its last chunk.
    #[must_use]
    #[inline]
    pub fn position(&self) -> Position {
        match self.meta {
            Meta::InBlock(block, slot) => block.position(slot),
            Meta::Own(meta, _) => meta.position,
        }
    }

    /// Returns the number of unacknowledged messages, which is the entry's cost in permits.
    #[must_use]
    #[inline]
    pub fn message_count(&self) -> u32 {
        match self.unacked {
            None => self.batch_messages,
            Some(words) => words.iter().map(|word| word.count_ones()).sum(),
        }
    }

    /// Returns whether [`Entry::body`] may have messages that [`Entry::messages`] leaves out.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::consumer) fn is_partly_acked(&self) -> bool {
        self.unacked.is_some()
    }

    /// Returns the number of messages that the entry was published with.
    #[must_use]
    #[inline]
    pub fn batch_messages(&self) -> u32 {
        self.batch_messages
    }

    /// Returns an iterator over the unacknowledged messages, in publish order.
    #[must_use]
    #[inline]
    pub fn messages(&self) -> Messages<'a> {
        Messages::of(self.body).only(self.unacked)
    }

    /// Returns the [hash](crate::key_hash) of the first message's key, or 0 if it has no key.
    #[must_use]
    #[inline]
    pub fn key_hash(&self) -> u32 {
        narrow_hash(self.stored_hash()).into()
    }

    /// Returns the whole hash, which a copy of the entry must keep.
    #[inline]
    pub(crate) fn stored_hash(&self) -> u32 {
        self.meta().key_hash
    }

    /// Returns the time the entry was stored, in Unix milliseconds. It is not monotonic.
    #[must_use]
    pub fn publish_time_ms(&self) -> u64 {
        self.meta().publish_ms
    }

    /// Returns the [delivery time](crate::Message::deliver_at_ms) in Unix milliseconds, or 0 if there is
    /// none.
    #[must_use]
    pub fn deliver_at_ms(&self) -> u64 {
        self.meta().deliver_at_ms
    }

    /// Returns the entry's own [deadline](crate::Message::deadline_ms) in Unix milliseconds, or 0 if there
    /// is none.
    #[must_use]
    pub fn deadline_ms(&self) -> u64 {
        self.meta().deadline_ms
    }

    /// Returns the actual or [intended](crate::Message::intended_ns) send time on the engine's clock, or 0
    /// if the entry was read from disk.
    #[must_use]
    pub fn arrived_ns(&self) -> u64 {
        self.meta().arrived_ns
    }

    /// Returns the time of the append to the log on the engine's clock, or 0 if the entry was read
    /// from disk.
    #[must_use]
    pub fn appended_ns(&self) -> u64 {
        self.meta().appended_ns
    }

    /// Returns the producer's sequence number for the entry. By default, entries are numbered from
    /// 0.
    #[must_use]
    pub fn sequence(&self) -> u64 {
        self.meta().sequence
    }

    /// Returns how many messages the subscription has missed just before this entry: those that were
    /// [dropped](crate::SubscribeBuilder::keep_newest), evicted, expired, trimmed, damaged or passed
    /// by a seek.
    ///
    /// Each is reported once, to the consumer that receives the next entry. A seek or a restart of the
    /// engine discards a count that has not been reported. A count above `u32::MAX` may be spread over
    /// consecutive entries.
    ///
    /// If that consumer closes first, the count goes to another. An entry that is removed after it
    /// was prefetched counts only if the program never receives it. Messages that were cancelled,
    /// skipped by an operator or superseded in a compacted view do not count.
    #[must_use]
    #[inline]
    pub fn missed(&self) -> u64 {
        self.missed
    }

    /// Returns how often the entry was nacked or has timed out.
    ///
    /// On a durable topic, the count survives a restart if attempts are limited or the
    /// entry has had a redelivery delay.
    #[must_use]
    pub fn redelivery_count(&self) -> u32 {
        self.redeliveries
    }

    /// Returns the entry's properties, in which a dead letter records its origin and reason. Those
    /// that a producer sets are in [`Message::properties`](struct@crate::Message#structfield.properties).
    #[must_use]
    pub fn properties(&self) -> Properties<'a> {
        Properties::of(match self.meta {
            Meta::InBlock(block, slot) => block.properties(slot),
            Meta::Own(_, properties) => properties,
        })
    }

    /// Returns the encoded messages. See [`Messages`] for the format, to which the entries of Pulsar
    /// clients are converted.
    #[must_use]
    #[inline]
    pub fn body(&self) -> &'a [u8] {
        self.body
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn meta(&self) -> EntryMeta {
        match self.meta {
            Meta::InBlock(block, slot) => block.meta(slot),
            Meta::Own(meta, _) => *meta,
        }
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
