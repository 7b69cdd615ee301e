//! The layout of the entries that producers append to a block in place.
//!
//! ```text
//! u64 sequence | u64 producer | u64 append time | u32 key hash | u48 publish time | [u64 arrival] | padding | body
//! ```
//!
//! The arrival time is present only if it differs from the append time. The padding aligns the
//! first payload. The number of messages is the cell's tag, and the cell's index gives the position.

use std::sync::atomic::{AtomicU64, Ordering};

use pelton_rings::{Block, Shape};

use crate::entry::{Encoding, EntryMeta, PAYLOAD_ALIGN};
use crate::position::Position;

const HEAD_BYTES: usize = 34;
const ARRIVAL_BYTES: usize = 8;

/// The most bytes that a record takes in addition to its body.
pub(crate) const RECORD_OVERHEAD_MAX: usize = HEAD_BYTES + ARRIVAL_BYTES + 2 * PAYLOAD_ALIGN;

pub(crate) type SharedBlock = Block<Origin>;

/// Where a block belongs in its topic.
#[derive(Debug, Default)]
pub(crate) struct Origin {
    /// Increases with each block of the topic.
    pub(crate) number: u64,
    /// The position that ordinal 0 would have, with a wrapping entry number.
    pub(crate) zero: Position,
    /// The ordinal of the first entry. Whoever comes from the previous block stores the same value.
    pub(crate) first: AtomicU64,
    /// Whether a producer that enters the block asks the shard for more.
    pub(crate) is_refill_due: bool,
}

impl Origin {
    #[inline(always)]
    pub(crate) fn position(&self, slot: u32) -> Position {
        let ordinal = self.first.load(Ordering::Relaxed).wrapping_add(slot.into());
        Position {
            ledger: self.zero.ledger,
            entry: self.zero.entry.wrapping_add(ordinal),
        }
    }
}

/// An entry in the library's format, without delivery options or properties.
#[derive(Clone, Copy, Debug, Default)]
pub struct PlainEntry {
    /// Length of the body in bytes.
    pub bytes: usize,
    /// The offset in the body that is aligned to 8 bytes.
    pub payload_offset: usize,
    /// Number of messages, from 1 to 2^21.
    pub messages: u32,
    /// Hash of its key, 0 if it has none.
    pub key_hash: u32,
    /// Durable id of the producer.
    pub producer: u64,
    /// Sequence number assigned by the producer.
    pub sequence: u64,
    /// Publish time in Unix milliseconds.
    pub publish_ms: u64,
    /// Arrival time in monotonic nanoseconds.
    pub arrived_ns: u64,
    /// Append time in monotonic nanoseconds.
    pub appended_ns: u64,
}

impl PlainEntry {
    /// The body must be shorter than 64 KiB.
    #[inline(always)]
    pub(crate) fn shape(&self) -> Shape {
        let fields = match self.arrived_ns == self.appended_ns {
            true => HEAD_BYTES,
            false => HEAD_BYTES + ARRIVAL_BYTES,
        };
        let padding = fields.wrapping_add(self.payload_offset).wrapping_neg() % PAYLOAD_ALIGN;
        Shape {
            head: (fields + padding) as u8,
            body: self.bytes as u16,
            tag: self.messages,
        }
    }

    #[inline(always)]
    pub(crate) fn write_head(&self, head: &mut [u8]) {
        let (fields, rest) = head.split_at_mut(HEAD_BYTES);
        fields[..8].copy_from_slice(&self.sequence.to_le_bytes());
        fields[8..16].copy_from_slice(&self.producer.to_le_bytes());
        fields[16..24].copy_from_slice(&self.appended_ns.to_le_bytes());
        fields[26..].copy_from_slice(&(self.publish_ms << 16).to_le_bytes());
        fields[24..28].copy_from_slice(&self.key_hash.to_le_bytes());
        if let Some(arrival) = rest.first_chunk_mut() {
            *arrival = self.arrived_ns.to_le_bytes();
        }
    }
}

/// Returns the metadata of the record in `slot`.
#[inline(always)]
pub(crate) fn meta_of(block: &SharedBlock, slot: u32) -> EntryMeta {
    let (head, body, messages) = block.record(slot);
    let (fields, rest) = head.split_at(HEAD_BYTES);
    let word = |at: usize| u64::from_le_bytes(*fields[at..].first_chunk().expect("in the head"));
    EntryMeta {
        position: block.header().position(slot),
        bytes: body.len() as u32,
        messages,
        key_hash: word(24) as u32,
        producer: word(8),
        sequence: word(0),
        publish_ms: word(26) >> 16,
        arrived_ns: (rest.first_chunk()).map_or(word(16), |it| u64::from_le_bytes(*it)),
        appended_ns: word(16),
        encoding: Encoding::Native,
        ..EntryMeta::default()
    }
}
