//! Collects the chunks of messages that were too large for one entry.
//!
//! Redeliveries repeat and reorder chunks, so they are accepted in any order and any number of times.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use pelton_broker::storage::{EntryMeta, Position};
use pelton_wire::{Chunk, Entry};

use crate::error::{DECODED_BYTES_MAX, DecodeError, check_size};

/// Beyond either limit, the message that has waited longest for a chunk is given up.
const MESSAGES_MAX: usize = 1_000;
const HELD_BYTES_MAX: usize = 2 * DECODED_BYTES_MAX;

/// An upper bound on the bookkeeping for one chunk, so that empty ones count too.
const CHUNK_OVERHEAD_BYTES: usize = 128;

/// A message counts as abandoned once an entry arrives that was stored this long after its last
/// chunk. Unlike a timeout, that cannot be caused by a slow consumer.
const ABANDONED_AFTER_MS: u64 = 10 * 60_000;

/// It must also have waited this long, because new entries can overtake redelivered chunks.
const WAIT_MIN_NS: u64 = 60_000_000_000;

/// Entries that will not be delivered, with the reasons.
pub(crate) type Failures = VecDeque<(Position, DecodeError)>;

/// A reassembled payload, and the entries that hold it in log order.
pub(crate) type Assembled = (Vec<u8>, Box<[Position]>);

/// The incomplete messages of one consumer.
#[derive(Debug, Default)]
pub(crate) struct Chunks {
    /// In the order of their latest chunks.
    messages: VecDeque<Partial>,
    /// The sum of their `held_bytes`.
    held_bytes: usize,
}

#[derive(Debug, Default)]
struct Partial {
    uuid: String,
    /// A restarted producer can reuse a UUID, but not with the same publish time.
    publish_time: u64,
    count: u32,
    payloads: BTreeMap<u32, Vec<u8>>,
    payload_bytes: usize,
    /// More than `payloads` if a chunk was stored twice.
    entries: BTreeSet<Position>,
    stored_ms: u64,
    received_ns: u64,
}

impl Partial {
    fn held_bytes(&self) -> usize {
        let chunks = self.entries.len().max(self.payloads.len());
        self.payload_bytes + self.uuid.len() + chunks * CHUNK_OVERHEAD_BYTES
    }

    fn fail(self, error: &DecodeError, failures: &mut Failures) {
        failures.extend(self.entries.into_iter().map(|it| (it, error.clone())));
    }
}

impl Chunks {
    /// Adds a chunk. Returns its message if that is now complete.
    pub(crate) fn add(
        &mut self,
        chunk: Chunk<'_>,
        entry: &Entry<'_>,
        meta: &EntryMeta,
        now_ns: u64,
        failures: &mut Failures,
    ) -> Option<Assembled> {
        let mut message = self.take(chunk, entry.metadata.publish_time);
        message.entries.insert(meta.position);
        message.payloads.entry(chunk.id).or_insert_with(|| {
            message.payload_bytes += entry.payload.len();
            entry.payload.to_vec()
        });
        message.stored_ms = message.stored_ms.max(meta.publish_ms);
        message.received_ns = now_ns;
        if let Err(error) = check_size(message.payload_bytes) {
            message.fail(&error, failures);
            return None;
        }
        if message.payloads.len() == chunk.count as usize {
            let mut payload = Vec::with_capacity(message.payload_bytes);
            (message.payloads.into_values()).for_each(|part| payload.extend(part));
            return Some((payload, message.entries.into_iter().collect()));
        }
        self.held_bytes += message.held_bytes();
        self.messages.push_back(message);
        while self.messages.len() > MESSAGES_MAX || self.held_bytes > HELD_BYTES_MAX {
            self.give_up_oldest(failures);
        }
        None
    }

    /// Gives up the messages that an entry stored at `stored_ms` shows to be abandoned.
    pub(crate) fn expire(&mut self, stored_ms: u64, now_ns: u64, failures: &mut Failures) {
        while self.messages.front().is_some_and(|it| {
            stored_ms.saturating_sub(it.stored_ms) >= ABANDONED_AFTER_MS
                && now_ns.saturating_sub(it.received_ns) >= WAIT_MIN_NS
        }) {
            self.give_up_oldest(failures);
        }
    }

    #[inline(always)]
    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Returns the entries of the incomplete messages.
    pub(crate) fn entries(&self) -> impl Iterator<Item = Position> {
        self.messages.iter().flat_map(|it| &it.entries).copied()
    }

    /// Removes the message of `chunk`, or starts it.
    fn take(&mut self, chunk: Chunk<'_>, publish_time: u64) -> Partial {
        let found = self.messages.iter().rposition(|it| {
            (it.publish_time, it.count, &*it.uuid) == (publish_time, chunk.count, chunk.uuid)
        });
        let found = found.and_then(|index| self.remove(index));
        found.unwrap_or_else(|| Partial {
            uuid: chunk.uuid.to_owned(),
            publish_time,
            count: chunk.count,
            ..Partial::default()
        })
    }

    fn remove(&mut self, index: usize) -> Option<Partial> {
        let message = self.messages.remove(index)?;
        self.held_bytes -= message.held_bytes();
        Some(message)
    }

    fn give_up_oldest(&mut self, failures: &mut Failures) {
        if let Some(message) = self.remove(0) {
            let (received, chunks) = (message.payloads.len() as u32, message.count);
            message.fail(&DecodeError::Incomplete { received, chunks }, failures);
        }
    }
}
