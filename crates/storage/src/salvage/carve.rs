//! Finds intact entries among damaged bytes by their checksums, and works out whose they are.

use std::ops::Range;

use pelton_ordered::{OrderedMap, OrderedSet};

use crate::entry::TopicKey;
use crate::format::entry::{StoredEntry, decode_entry};
use crate::format::run::{Leader, RUN_BYTES, seed_of};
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
/// Bounds the possible leaders among damaged bytes, each of which a follower could match by chance.
const LEADERS_MAX: usize = 16;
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
    has_followers: bool,
    /// See [`Run::leader`].
    leader: Option<Box<Leader>>,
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
            has_followers: self.has_followers,
            leader: self.leader.clone(),
        }
    }
}

/// Returns the intact entries within `range`.
pub(super) fn carve(bytes: &[u8], range: Range<usize>) -> Vec<Carved> {
    let (bytes, mut runs) = (&bytes[..range.end], Vec::<Carved>::new());
    let (mut from, mut leaders) = (range.start, Vec::new());
    while let Some((start, entry)) = next_entry(bytes, from, &mut leaders) {
        let StoredEntry { meta, .. } = entry;
        let (at, end) = (meta.position, start + (meta.offset + meta.bytes) as usize);
        let leader = (leaders.first().filter(|it| it.0 < start)).map(|it| &it.1);
        match runs.last_mut() {
            Some(run) if start == from && run.last.ledger == at.ledger && run.last < at => {
                (run.bytes.end, run.last, run.count) = (end, at, run.count + 1);
                run.has_followers |= leader.is_some();
            }
            _ => runs.push(Carved {
                bytes: start..end,
                first: at,
                last: at,
                count: 1,
                head: find_head(&bytes[from..start], &entry),
                has_followers: leader.is_some(),
                leader: leader.copied().map(Box::new),
            }),
        }
        from = end;
    }
    runs
}

/// Returns the first intact entry from `from` on, with its offset. `leaders` has the full header that the
/// previous entry used, with its offset, and afterwards has that of this one.
fn next_entry(
    bytes: &[u8],
    from: usize,
    leaders: &mut Vec<(usize, Leader)>,
) -> Option<(usize, StoredEntry)> {
    let full_at = |at| is_plausible(bytes, at).then(|| Some((at, decode_entry(&bytes[at..])?)))?;
    for at in from..bytes.len() {
        leaders.retain(|it| at - it.0 < RUN_BYTES);
        if !leaders.is_empty()
            && let Some(seed) = seed_of(&bytes[at..])
            && let Some(&leader) = leaders.iter().find(|it| it.1.seed == seed)
            && let Some(entry) = leader.1.decode_follower(&bytes[at..])
        {
            *leaders = vec![leader];
            return Some((at, entry));
        }
        let found = match at == from {
            true => DISTANCES.into_iter().find_map(|by| full_at(from + by)),
            false => full_at(at),
        };
        if let Some((start, entry)) = found {
            *leaders = vec![(start, Leader::decode(&bytes[start..])?)];
            return Some((start, entry));
        }
        // A leader whose body is damaged still has its followers.
        if leaders.len() < LEADERS_MAX && is_plausible(bytes, at) {
            let may_lead = |it: &Leader| it.entry.meta.messages > 0 && it.entry.epoch > 0;
            leaders.extend(
                Leader::decode(&bytes[at..])
                    .filter(may_lead)
                    .map(|it| (at, it)),
            );
        }
    }
    None
}

/// Returns whether a full header may start at `at`. This saves computing a checksum at nearly every offset.
fn is_plausible(bytes: &[u8], at: usize) -> bool {
    u64_at(bytes, at + 8).is_some_and(|it| (1..LEDGER_LIMIT).contains(&it))
        && u64_at(bytes, at + 16).is_some_and(|it| it < ENTRY_LIMIT)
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
