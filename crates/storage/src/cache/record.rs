//! The layout of the entries that producers append to a block in place.
//!
//! ```text
//! u64 sequence | u64 producer | u64 append time | u32 key hash | u48 publish time
//!     | [u64 arrival | [u63 deadline, u1 is numbered | [u128 id | u64 mark | u64 unused]]]
//!     | padding | body
//! ```
//!
//! The optional fields are left out while they have their usual values: an arrival at the append
//! time, no deadline, no sequence id and no id. The padding aligns the first payload, and is shorter than
//! a field, so the length of the head tells which fields it has. The number of messages is the cell's tag, and the cell's index gives the position.
//!
//! The tail file and the spools hold such records too, so this is a stored format. Those of the tail file have no ids.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use pelton_rings::{Block, Mark, Shape};

use crate::cache::keepers::KeeperBudget;
use crate::entry::{Encoding, EntryMeta, IdHash, PAYLOAD_ALIGN, TopicSlot};
use crate::format::ids::SentId;
use crate::format::tail::Label;
use crate::position::Position;

const HEAD_BYTES: usize = 34;
const OPTION_BYTES: usize = 8;
/// With the unused word, an entry and its id take at most half as much again in the log as they do here. The
/// space that a tail reserves relies on that.
const ID_BYTES: usize = 32;
const ID_START: usize = HEAD_BYTES + 2 * OPTION_BYTES;
const IS_NUMBERED: u64 = 1 << 63;

/// The most bytes that a record without an id takes in addition to its body.
pub(crate) const RECORD_OVERHEAD_MAX: usize = HEAD_BYTES + 2 * OPTION_BYTES + 2 * PAYLOAD_ALIGN;

pub(crate) type SharedBlock = Block<Origin>;

/// Where a block belongs in its topic.
#[derive(Debug, Default)]
pub(crate) struct Origin {
    /// Increases with each block of the topic.
    pub(crate) number: u64,
    /// The position that ordinal 0 would have, with a wrapping entry number.
    pub(crate) zero: Position,
    /// The ordinal of the first entry; see [`set_first`].
    pub(crate) first: AtomicU64,
    /// Whether a producer that enters the block asks the shard for more.
    pub(crate) is_refill_due: bool,
    /// Whether the block belongs to the reserve of the topic in `slot`.
    pub(crate) is_reserved: bool,
    pub(crate) slot: TopicSlot,
    /// Identifies the opening of the tail that the block belongs to. It is never 0.
    pub(crate) opening: u64,
    pub(crate) credit: Credit,
    pub(crate) summary: Summary,
    /// What lets further producers keep the block between appends. It is `None` in the tail file and in a
    /// reserve, whose blocks are too scarce for that.
    pub(crate) keeper_budget: Option<Arc<KeeperBudget>>,
}

/// What the log needs to know of a block's deadlines, sequence ids and ids. It spares the shard reading
/// each record, whose cache line is with a producer or a consumer.
///
/// An appender updates it before it fills a cell, which publishes the update. That happens about once
/// for each block, and it may count an entry that then goes to another block.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    /// The complement of the earliest deadline, so that the default stands for none.
    not_deadline_ms: AtomicU64,
    /// How often an appender has begun to add entries with the ids of a producer.
    numberings: AtomicU32,
    has_ids: AtomicBool,
}

impl Summary {
    pub(crate) fn add_deadline(&self, deadline_ms: u64) {
        (self.not_deadline_ms).fetch_max(!deadline_ms, Ordering::Relaxed);
    }

    /// Returns a time before which no entry of the block has its deadline, or `u64::MAX`.
    pub(crate) fn deadline_ms(&self) -> u64 {
        !self.not_deadline_ms.load(Ordering::Relaxed)
    }

    pub(crate) fn add_numbering(&self) {
        self.numberings.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns at least the number of producers whose entries in the block have sequence ids.
    pub(crate) fn numberings(&self) -> u32 {
        self.numberings.load(Ordering::Relaxed)
    }

    #[inline(always)]
    pub(crate) fn add_id(&self) {
        if !self.has_ids() {
            self.has_ids.store(true, Ordering::Relaxed);
        }
    }

    #[inline(always)]
    pub(crate) fn has_ids(&self) -> bool {
        self.has_ids.load(Ordering::Relaxed)
    }
}

/// What producers may append during one opening of a shared tail without a check by the shard.
///
/// Every block carries it. The shard withdraws it by closing the tail, which seals the blocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Credit {
    /// Entries are appended only before this Unix millisecond, when the backlog may become too old.
    pub until_ms: u64,
    /// Whether entries may have deadlines. Consumers then read the clock.
    pub takes_deadlines: bool,
    /// Whether the topic deduplicates, so that an entry with [`Ids`] needs [credit of its
    /// own](Ids::credit).
    pub deduplicates: bool,
    /// The most ids that the topic remembers, or 0 if entries may not have any. Each needs a
    /// [mark](pelton_rings::IdMarks).
    pub id_window: u32,
}

/// The sequence ids of an entry's messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ids {
    /// The highest id.
    pub highest: u64,
    /// The opening of the tail in which the ids are known not to be duplicates, or 0 for none.
    pub credit: u64,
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

/// An entry in the library's format, without a delivery time or properties.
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
    /// Its deadline in Unix milliseconds, or 0.
    pub deadline_ms: u64,
    /// Its sequence ids. If the topic deduplicates, the highest is stored in place of `sequence`.
    pub ids: Option<Ids>,
    /// The id of an idempotent send.
    pub id: Option<IdHash>,
}

impl PlainEntry {
    /// Returns the entry as a block with this origin stores it, or `None` if the block's credit does
    /// not cover it. `credit` is the caller's copy of that.
    #[inline(always)]
    pub(crate) fn within(&self, credit: &Credit, origin: &Origin) -> Option<PlainEntry> {
        let ids = self.ids.filter(|_| credit.deduplicates);
        let is_covered = self.publish_ms < credit.until_ms
            && (self.deadline_ms == 0 || credit.takes_deadlines && self.deadline_ms < IS_NUMBERED)
            && (self.id.is_none() || credit.id_window != 0)
            && ids.is_none_or(|ids| ids.credit == origin.opening);
        is_covered.then_some(PlainEntry { ids, ..*self })
    }

    /// The body must be shorter than 64 KiB.
    #[inline(always)]
    pub(crate) fn shape(&self) -> Shape {
        let fields = if self.id.is_some() {
            ID_START + ID_BYTES
        } else if self.has_options() {
            ID_START
        } else if self.arrived_ns != self.appended_ns {
            HEAD_BYTES + OPTION_BYTES
        } else {
            HEAD_BYTES
        };
        let padding = fields.wrapping_add(self.payload_offset).wrapping_neg() % PAYLOAD_ALIGN;
        Shape {
            head: (fields + padding) as u8,
            body: self.bytes as u16,
            tag: self.messages,
        }
    }

    #[inline(always)]
    fn has_options(&self) -> bool {
        self.deadline_ms != 0 || self.ids.is_some() || self.id.is_some()
    }

    /// `mark` is that of its id, if it has one.
    #[inline(always)]
    pub(crate) fn write_head(&self, head: &mut [u8], mark: Mark) {
        if let Some(IdHash([low, high])) = self.id {
            let words = [low, high, mark.0.into()].map(u64::to_le_bytes);
            head[ID_START..][..24].copy_from_slice(words.as_flattened());
        }
        let (fields, rest) = head.split_at_mut(HEAD_BYTES);
        let sequence = self.ids.map_or(self.sequence, |ids| ids.highest);
        fields[..8].copy_from_slice(&sequence.to_le_bytes());
        fields[8..16].copy_from_slice(&self.producer.to_le_bytes());
        fields[16..24].copy_from_slice(&self.appended_ns.to_le_bytes());
        fields[26..].copy_from_slice(&(self.publish_ms << 16).to_le_bytes());
        fields[24..28].copy_from_slice(&self.key_hash.to_le_bytes());
        if let Some(arrival) = rest.first_chunk_mut() {
            *arrival = self.arrived_ns.to_le_bytes();
        }
        if self.has_options() {
            let options = self.deadline_ms | self.ids.map_or(0, |_| IS_NUMBERED);
            rest[OPTION_BYTES..2 * OPTION_BYTES].copy_from_slice(&options.to_le_bytes());
        }
    }
}

/// Returns the label of a block that lies in the tail file.
#[inline]
pub(crate) fn label_of(block: &SharedBlock) -> Option<Label<'_>> {
    block.label().map(Label)
}

/// Sets the ordinal of a block's first entry. Producers and the shard may race to do so, which is
/// harmless: each computes the same value from the seal of the previous block.
pub(crate) fn set_first(block: &SharedBlock, ordinal: u64) {
    block.header().first.store(ordinal, Ordering::Relaxed);
    if let Some(label) = label_of(block) {
        label.set_first(block.header().position(0).entry);
    }
}

/// Returns the metadata of the record in `slot`.
#[inline(always)]
pub(crate) fn meta_of(block: &SharedBlock, slot: u32) -> EntryMeta {
    let (head, body, messages) = block.record(slot);
    let meta = parse_record(head, body.len(), messages, block.header().position(slot));
    meta.expect("an appender has written the head")
}

/// Returns the id of the record in `slot` and its mark, if it has one.
#[inline(always)]
pub(crate) fn id_of(block: &SharedBlock, slot: u32) -> Option<(SentId, Mark)> {
    parse_id(block.record(slot).0, block.header().position(slot))
}

/// Like [`id_of`], for the `head` of a record.
#[inline(always)]
pub(crate) fn parse_id(head: &[u8], position: Position) -> Option<(SentId, Mark)> {
    let head: &[u8; ID_START + ID_BYTES] = head.first_chunk()?;
    let word = |at: usize| u64::from_le_bytes(*head[at..].first_chunk().expect("in the head"));
    let sent = SentId {
        id: IdHash([word(ID_START), word(ID_START + 8)]),
        position,
        publish_ms: word(26) >> 16,
    };
    Some((sent, Mark(word(ID_START + 16) as u32)))
}

/// Returns the metadata of a record, or `None` if its head is too short.
#[inline(always)]
pub(crate) fn parse_record(
    head: &[u8],
    body_bytes: usize,
    messages: u32,
    position: Position,
) -> Option<EntryMeta> {
    let (fields, rest) = head.split_at_checked(HEAD_BYTES)?;
    let word = |at: usize| u64::from_le_bytes(*fields[at..].first_chunk().expect("in the head"));
    let options = rest.get(OPTION_BYTES..).and_then(<[u8]>::first_chunk);
    let options = options.map_or(0, |it| u64::from_le_bytes(*it));
    Some(EntryMeta {
        position,
        bytes: body_bytes as u32,
        messages,
        key_hash: word(24) as u32,
        producer: word(8),
        sequence: word(0),
        publish_ms: word(26) >> 16,
        arrived_ns: (rest.first_chunk()).map_or(word(16), |it| u64::from_le_bytes(*it)),
        appended_ns: word(16),
        deadline_ms: options & !IS_NUMBERED,
        is_numbered: options & IS_NUMBERED != 0,
        encoding: Encoding::Native,
        ..EntryMeta::default()
    })
}
