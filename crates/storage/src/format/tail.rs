//! The tail file, which holds the blocks of the shared tails of `Written` topics.
//!
//! ```text
//! header (64 bytes) | 768 blocks of 4 KiB | 178 blocks of 64 KiB | zeros up to 16 MiB
//!
//! header:  0 u32 magic "PTL1"    4 u32 flags: 1 if entries after a gap are replayed too, which repairs up to 0.7.0 have set
//! ```
//!
//! A block is a label, cells and stamped records; see [`pelton_rings::StoredBlock`] and, for the
//! records, `cache/record.rs`. Its label has these words, and lies within one sector:
//!
//! ```text
//! 0 serial number of this use of the block, or 0 if it is free
//! 1 topic key       2 ledger       3 entry number of the first record
//! 4 the entries of the ledger before this number are synced in the log
//! ```
//!
//! Each stamp covers the record, its cell, and words 0 to 3. So no part of an earlier use of the block
//! is mistaken for the present one, whichever versions of its sectors a power cut has left.

use std::sync::atomic::{AtomicU64, Ordering};

use pelton_rings::{LABEL_WORDS, Stamper, StoredBlock, StoredRecord, lent_words};

use crate::entry::TopicKey;

const FILE_BYTES: usize = 16 << 20;
pub(crate) const HEADER_WORDS: usize = 8;
const MAGIC: [u8; 4] = *b"PTL1";
const FLAGS_AT: usize = 4;
const ACCEPTS_GAPS: u8 = 1;

/// The capacities of the blocks, each with their number, in the order of the file.
pub(crate) const BLOCKS: [(usize, usize); 2] = [(4 << 10, 768), (64 << 10, 178)];

const SERIAL: usize = 0;
const TOPIC: usize = 1;
const LEDGER: usize = 2;
const FIRST: usize = 3;
const SYNCED_END: usize = 4;

/// The contents of a tail file.
#[derive(Debug)]
pub struct TailFile(Vec<u8>);

impl TailFile {
    /// The length with which a file is made.
    pub const BYTES: u64 = FILE_BYTES as u64;

    /// Returns the contents of a new file.
    #[must_use]
    pub fn empty() -> TailFile {
        let mut bytes = vec![0; FILE_BYTES];
        bytes[..MAGIC.len()].copy_from_slice(&MAGIC);
        TailFile(bytes)
    }

    /// Returns `None` if `bytes` are those of another kind of file. One whose creation was interrupted
    /// is short or zero, and has no entries. One of the right size may only have a damaged header, and
    /// its stamps tell what is intact.
    #[must_use]
    pub fn parse(mut bytes: Vec<u8>) -> Option<TailFile> {
        let is_whole = bytes.len() == FILE_BYTES;
        bytes.resize(FILE_BYTES, 0);
        let is_known = is_whole || bytes.starts_with(&MAGIC) || bytes.starts_with(&[0; 4]);
        if !bytes.starts_with(&MAGIC) {
            bytes[..MAGIC.len()].copy_from_slice(&MAGIC);
            bytes[FLAGS_AT] = 0;
        }
        is_known.then_some(TailFile(bytes))
    }

    /// Returns the bytes of the file.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the blocks that are in use and have an intact record, which also verifies their labels.
    pub(crate) fn runs(&self) -> impl Iterator<Item = StoredRun<'_>> {
        let gap = match self.0[FLAGS_AT] & ACCEPTS_GAPS {
            0 => Gap::PowerCut,
            _ => Gap::Known,
        };
        let mut offset = HEADER_WORDS * 8;
        let blocks = block_capacities().map_while(move |bytes| {
            let start = offset;
            offset += lent_words(bytes) * 8;
            Some((start, StoredBlock::new(&self.0[start..], bytes)?))
        });
        (blocks.filter(|(_, block)| block.label[SERIAL] != 0))
            .map(move |(offset, block)| StoredRun::of(offset, block, gap))
            .filter(|run| !run.records.is_empty())
    }
}

/// Returns the capacity of each block, in the order of the file.
pub(crate) fn block_capacities() -> impl Iterator<Item = usize> {
    (BLOCKS.into_iter()).flat_map(|(bytes, count)| std::iter::repeat_n(bytes, count))
}

/// The offset of a word in a tail file, and its new value. No stamp covers it, so the file is valid with
/// either value.
pub(crate) type LabelUpdate = (u64, [u8; 8]);

/// What it means if the entry before a run is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Gap {
    /// It was not synced, and the topic now ends before it.
    PowerCut,
    /// It was synced, so the disk has damaged it. The later entries are kept.
    Damage,
    /// A repair has reported that already.
    Known,
}

/// The intact records of a block of a [`TailFile`], or those of a frame of a [spool](super::spool).
#[derive(Debug)]
pub(crate) struct StoredRun<'a> {
    /// The offset of the block or the frame in its file.
    pub(super) offset: usize,
    pub(crate) topic: TopicKey,
    pub(crate) ledger: u64,
    /// The entry number of the record in the first cell.
    pub(crate) first: u64,
    /// The entries of the ledger before this number are known to be synced.
    pub(crate) synced_end: u64,
    pub(crate) gap: Gap,
    /// The tag of each is its number of messages.
    pub(crate) records: Vec<StoredRecord<'a>>,
}

impl StoredRun<'_> {
    /// Returns the update by which the block says that the entries before the number `entry` are synced.
    pub(crate) fn with_synced_end(&self, entry: u64) -> LabelUpdate {
        ((self.offset + SYNCED_END * 8) as u64, entry.to_le_bytes())
    }

    fn of(offset: usize, block: StoredBlock<'_>, gap: Gap) -> StoredRun<'_> {
        StoredRun {
            offset,
            topic: TopicKey(block.label[TOPIC]),
            ledger: block.label[LEDGER],
            first: block.label[FIRST],
            synced_end: block.label[SYNCED_END],
            gap,
            records: block.records(stamper(|at| block.label[at])).collect(),
        }
    }
}

fn stamper(word_at: impl Fn(usize) -> u64) -> Stamper {
    let words = [SERIAL, TOPIC, LEDGER, FIRST].map(|at| word_at(at).to_le_bytes());
    Stamper {
        checksum: crc_fast::crc32_iscsi,
        seed: crc_fast::crc32_iscsi(words.as_flattened()),
    }
}

/// The fields that a topic writes into the label of each new block.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Owner {
    pub(crate) topic: TopicKey,
    /// The entries of the topic's ledger before this number are synced.
    pub(crate) synced_end: u64,
}

/// The label of a block in the mapped file.
///
/// The process can die between any two stores, so they are ordered: the serial number changes first,
/// which invalidates every record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Label<'a>(pub(crate) &'a [AtomicU64; LABEL_WORDS]);

impl Label<'_> {
    fn set(self, at: usize, word: u64) {
        self.0[at].store(word, Ordering::Release);
    }

    /// Gives a block to a topic.
    pub(crate) fn assign(self, serial: u64, owner: Owner, ledger: u64) {
        self.set(SERIAL, serial);
        self.set(TOPIC, owner.topic.0);
        self.set(LEDGER, ledger);
        self.set_synced_end(owner.synced_end);
    }

    /// Keeps the block's records from being replayed.
    pub(crate) fn free(self) {
        self.set(SERIAL, 0);
    }

    pub(crate) fn set_first(self, entry: u64) {
        self.set(FIRST, entry);
    }

    pub(crate) fn set_synced_end(self, entry: u64) {
        self.set(SYNCED_END, entry);
    }

    /// Returns the stamper for the block's records. Its first entry must be set.
    pub(crate) fn stamper(self) -> Stamper {
        stamper(|at| self.0[at].load(Ordering::Acquire))
    }
}
