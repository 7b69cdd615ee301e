//! Finds intact entries among damaged bytes by their checksums, and works out whose they are.

use std::ops::Range;

use pelton_ordered::{OrderedMap, OrderedSet};

use crate::entry::TopicKey;
use crate::format::entry::{StoredEntry, decode_entry};
use crate::format::{ENTRIES_HEADER_BYTES, Reader, SECTION_HEADER_BYTES};
use crate::options::LEDGER_LIMIT;
use crate::position::Position;
use crate::salvage::contents::{Run, u64_at};

/// The distances from the end of one entry to the next: in the same run, extent or block.
const DISTANCES: [usize; 3] = [
    0,
    ENTRIES_HEADER_BYTES,
    SECTION_HEADER_BYTES + ENTRIES_HEADER_BYTES,
];
/// No entry number gets this high.
const ENTRY_LIMIT: u64 = 1 << 48;
/// With the ledger id, forms the key for entries whose topic cannot be told.
const STRAY_BIT: u64 = 1 << 63;

/// The head of an `entries` section or an extent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Head {
    pub(super) topic: TopicKey,
    pub(super) first: Position,
    pub(super) epoch: u32,
    pub(super) count: u32,
}

impl Head {
    pub(super) fn decode(bytes: &[u8]) -> Option<Head> {
        let mut r = Reader::new(bytes);
        Some(Head {
            topic: TopicKey(r.u64()?),
            first: r.position()?,
            epoch: r.u32()?,
            count: r.u32()?,
        })
    }
}

/// Adjacent intact entries of one ledger.
#[derive(Debug)]
pub(super) struct Carved {
    pub(super) bytes: Range<usize>,
    pub(super) first: Position,
    last: Position,
    pub(super) count: u64,
    /// Their probable head, from the bytes since the previous run. No checksum covers it.
    head: Option<Head>,
}

impl Carved {
    /// Returns the head if it directly precedes the run.
    pub(super) fn own_head(&self) -> Option<Head> {
        self.head.filter(|head| head.first == self.first)
    }

    pub(super) fn to_run(&self, topic: TopicKey) -> Run {
        Run {
            topic,
            first: self.first,
            bytes: self.bytes.clone(),
            is_stray: topic.0 & STRAY_BIT != 0,
        }
    }
}

/// Returns the intact entries within `range`.
pub(super) fn carve(bytes: &[u8], range: Range<usize>) -> Vec<Carved> {
    let (bytes, mut runs) = (&bytes[..range.end], Vec::<Carved>::new());
    let mut from = range.start;
    loop {
        let mut starts = (DISTANCES.map(|by| from + by).into_iter()).chain(from + 1..range.end);
        let Some((start, entry)) = starts.find_map(|at| Some((at, entry_at(bytes, at)?))) else {
            return runs;
        };
        let (at, end) = (entry.meta.position, start + entry.meta.stored_bytes());
        match runs.last_mut() {
            Some(run) if start == from && run.last.ledger == at.ledger && run.last < at => {
                (run.bytes.end, run.last, run.count) = (end, at, run.count + 1);
            }
            _ => runs.push(Carved {
                bytes: start..end,
                first: at,
                last: at,
                count: 1,
                head: find_head(&bytes[from..start], &entry),
            }),
        }
        from = end;
    }
}

fn entry_at(bytes: &[u8], at: usize) -> Option<StoredEntry> {
    // This saves computing a checksum at nearly every offset.
    let is_plausible = (1..LEDGER_LIMIT).contains(&u64_at(bytes, at + 8)?)
        && u64_at(bytes, at + 16)? < ENTRY_LIMIT;
    is_plausible.then(|| decode_entry(&bytes[at..]))?
}

fn find_head(skipped: &[u8], entry: &StoredEntry) -> Option<Head> {
    let at = entry.meta.position;
    let fits = |it: &Head| (it.first.ledger, it.epoch) == (at.ledger, entry.epoch);
    let heads = || {
        skipped
            .windows(ENTRIES_HEADER_BYTES)
            .filter_map(Head::decode)
    };
    // The headers of damaged entries look like heads too, but follow the real one.
    (heads().next_back().filter(|it| fits(it) && it.first == at))
        .or_else(|| heads().find(|it| fits(it) && it.first < at))
}

/// The topics and ledgers that intact data shows.
#[derive(Debug, Default)]
pub(super) struct Owners {
    topics: OrderedSet<TopicKey>,
    /// `None` if several topics have the ledger: a topic keeps its ledger ids when it moves here.
    ledgers: OrderedMap<u64, Option<TopicKey>>,
}

impl Owners {
    pub(super) fn add(&mut self, topic: TopicKey, ledger: Option<u64>) {
        self.topics.insert(topic);
        if let Some(ledger) = ledger {
            let owner = self.ledgers.entry(ledger).or_insert(Some(topic));
            *owner = owner.filter(|&owner| owner == topic);
        }
    }

    pub(super) fn knows(&self, topic: TopicKey) -> bool {
        self.topics.contains(&topic)
    }

    /// Returns the topic of each run that no index lists. `trusts_heads` accepts unknown topics.
    pub(super) fn attribute(&self, runs: &[Carved], trusts_heads: bool) -> Vec<TopicKey> {
        let mut topics = Vec::<TopicKey>::new();
        for (index, run) in runs.iter().enumerate() {
            let (ledger, is_headed) = (run.first.ledger, run.own_head().is_some());
            let named = run.head.map(|head| head.topic);
            let named = named.filter(|&topic| self.knows(topic) || trusts_heads && is_headed);
            let continues = |it: &Carved| it.last.ledger == ledger && it.last < run.first;
            let previous = (topics.last().copied()).filter(|_| continues(&runs[index - 1]));
            let topic = named.or(previous).or_else(|| *self.ledgers.get(&ledger)?);
            topics.push(topic.unwrap_or(TopicKey(STRAY_BIT | ledger)));
        }
        topics
    }
}
