//! The shared tail of a topic: the blocks that producers append to, and that consumers read,
//! without the shard.
//!
//! The log links spare blocks after the current one, and counts the entries afterwards. It ends a
//! link when it releases the block, so an idle handle keeps at most one block alive.

mod appender;
mod guests;
mod lease;
mod pooled;
mod reader;
pub(crate) mod spool;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use pelton_flow::{Filter, LeaseRules};
use pelton_rings::{AtomicArc, IdMarks, OVERDUE, Watermark};

use self::guests::Guests;
use self::spool::Spooler;
use crate::cache::buffer::EntryBuf;
use crate::cache::record::Credit;
use crate::entry::IdHash;

pub use appender::Appender;
pub(crate) use appender::body_bytes_max;
pub use lease::ReadLease;
pub use pooled::{AtCursor, PoolLease, PoolReader};
pub use reader::{LeaseReader, Taken, TakenRun};

/// The largest body that is appended to a shared tail.
pub const SHARED_BODY_BYTES_MAX: usize = 16 << 10;

/// The most read leases on one topic. Each costs a producer one wake-up.
pub const LEASES_MAX: usize = 32;

/// The shard's bit among the sleepers of a cell. The lower ones belong to the leases.
pub(crate) const SHARD: u64 = 1 << LEASES_MAX;

/// The state that a topic's producers share with its log. It outlives each opening of the tail.
#[derive(Debug, Default)]
pub struct SharedTail {
    /// The last block that the log has entered, while the tail is open.
    current: AtomicArc<EntryBuf>,
    is_open: AtomicBool,
    /// The present opening if the topic deduplicates, or else 0.
    checks_sequences: AtomicU64,
    /// The lease that owns each bit of a cell. A grant replaces the whole table, so that a producer
    /// loads it once however many consumers it wakes.
    leases: AtomicArc<Vec<Arc<ReadLease>>>,
    /// The bits of the leases that skip some entries.
    filtered: AtomicU32,
    /// The marks of the ids that may not be appended, while the tail is open and takes ids.
    id_marks: AtomicArc<IdMarks>,
    /// The number of blocks so far. Only the log uses it.
    blocks: AtomicU64,
    guests: Guests,
    /// Whether entries count as stored only below a watermark, and the watermark of the last opening.
    has_watermark: bool,
    watermark: AtomicArc<Watermark>,
    spooler: AtomicArc<Spooler>,
    /// See [`SharedTail::note_wait`].
    awaited: AtomicU64,
}

impl SharedTail {
    /// Creates the tail of a durable topic whose blocks lie in ordinary memory.
    #[must_use]
    pub fn with_watermark() -> SharedTail {
        SharedTail {
            has_watermark: true,
            ..SharedTail::default()
        }
    }

    /// Returns whether an appended entry is stored only once its [watermark](SharedTail::watermark) has
    /// passed it.
    #[inline(always)]
    #[must_use]
    pub fn has_watermark(&self) -> bool {
        self.has_watermark
    }

    /// Returns the watermark of the last opening. It is replaced only when the topic has a new ledger, and
    /// has then passed all entries of the old one.
    ///
    /// Its waiters are also woken when the tail closes, and when it gets a block after it has had none.
    #[must_use]
    pub fn watermark(&self) -> Option<Arc<Watermark>> {
        self.watermark.load()
    }

    /// Returns the spooler for the ledger of that watermark, if the log has spools.
    #[must_use]
    pub fn spooler(&self) -> Option<Arc<Spooler>> {
        self.spooler.load()
    }

    /// Records that a producer waits for the watermark to reach `end`. It is only a hint for the shard, which the
    /// caller has to notify.
    pub fn note_wait(&self, end: u64) {
        self.awaited.store(end, Ordering::Relaxed);
    }

    /// Returns the `end` of the last [`SharedTail::note_wait`].
    #[must_use]
    pub fn awaited(&self) -> u64 {
        self.awaited.load(Ordering::Relaxed)
    }

    pub(crate) fn set_watermark(&self, watermark: &Arc<Watermark>, spooler: Option<&Arc<Spooler>>) {
        self.spooler.store(spooler.cloned());
        self.watermark.store(Some(Arc::clone(watermark)));
    }

    /// Wakes the producers that wait for a block.
    pub(crate) fn wake_appenders(&self) {
        if let Some(watermark) = self.has_watermark.then(|| self.watermark()).flatten() {
            watermark.wake();
        }
    }

    /// Returns whether an append may succeed.
    #[inline(always)]
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Relaxed)
    }

    /// Returns whether a producer with this [credit](crate::Ids::credit) may be able to append entries
    /// with sequence ids.
    #[must_use]
    pub fn takes_sequences(&self, credit: u64) -> bool {
        [0, credit].contains(&self.checks_sequences.load(Ordering::Relaxed))
    }

    /// Returns whether entries may have the ids of idempotent sends.
    #[inline(always)]
    #[must_use]
    pub fn marks_ids(&self) -> bool {
        !self.id_marks.is_none()
    }

    /// Returns whether an entry with this id could be appended now.
    #[must_use]
    pub fn is_id_unmarked(&self, id: IdHash) -> bool {
        self.id_marks.load().is_some_and(|it| !it.may_contain(id.0))
    }

    pub(crate) fn set_id_marks(&self, marks: Option<Arc<IdMarks>>) {
        if marks.is_some() || self.marks_ids() {
            self.id_marks.store(marks);
        }
    }

    pub(crate) fn set_opening(&self, opening: u64, credit: &Credit) {
        let checks_sequences = if credit.deduplicates { opening } else { 0 };
        self.checks_sequences
            .store(checks_sequences, Ordering::Relaxed);
    }

    pub(crate) fn set_current(&self, block: Option<&Arc<EntryBuf>>) {
        self.current.store(block.cloned());
        if self.is_open() != block.is_some() {
            self.is_open.store(block.is_some(), Ordering::Relaxed);
        }
        let number = block.map(|it| it.shared_block().header().number);
        self.guests.take_back(number.unwrap_or(u64::MAX));
    }

    pub(crate) fn current_block(&self) -> Option<Arc<EntryBuf>> {
        self.current.load()
    }

    pub(crate) fn next_number(&self) -> u64 {
        self.blocks.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the number of leases that can still be granted.
    pub(crate) fn free_leases(&self) -> usize {
        let leases = self.leases.load();
        let leases = leases.iter().flat_map(|it| it.iter());
        LEASES_MAX - leases.filter(|it| !it.is_revoked()).count()
    }

    /// Grants a lease from `ordinal` on, which is in `slot` of `block`. One must be
    /// [free](SharedTail::free_leases).
    pub(crate) fn grant(
        &self,
        block: &Arc<EntryBuf>,
        slot: u32,
        ordinal: u64,
        rules: LeaseRules,
    ) -> LeaseReader {
        let mut leases = (self.leases.load().as_deref().cloned()).unwrap_or_default();
        let index = leases.iter().position(|it| it.is_revoked());
        let index = index.unwrap_or(leases.len());
        assert!(index < LEASES_MAX, "a lease is free");
        let (bit, filtered) = (1 << index, self.filtered());
        let filtered = match rules.filter {
            Filter::All => filtered & !bit,
            _ => filtered | bit,
        };
        self.filtered.store(filtered as u32, Ordering::Relaxed);
        let lease = Arc::new(ReadLease::new(ordinal, rules));
        match leases.get_mut(index) {
            Some(revoked) => *revoked = Arc::clone(&lease),
            None => {
                leases.reserve_exact(1);
                leases.push(Arc::clone(&lease));
            }
        }
        self.leases.store(Some(Arc::new(leases)));
        let watermark = self.has_watermark.then(|| self.watermark()).flatten();
        LeaseReader::new(lease, Arc::clone(block), slot, bit, watermark)
    }

    /// Returns which of the `sleepers` on a cell must be woken for the entry that has filled it. The
    /// others would skip that entry, and now sleep on the next cell.
    #[inline(never)]
    fn to_wake(&self, buffer: &EntryBuf, slot: u32, sleepers: u64) -> u64 {
        if sleepers & OVERDUE != 0 {
            let overdue = buffer.shared_block().take_overdue(sleepers);
            return overdue | self.to_wake(buffer, slot, sleepers & !OVERDUE);
        }
        let filtered = sleepers & self.filtered();
        if filtered == 0 {
            return sleepers;
        }
        let block = buffer.shared_block();
        let ordinal = block.header().first.load(Ordering::Relaxed) + u64::from(slot);
        let entry = buffer.appended_from(slot, ordinal).next();
        let (entry, mut skipping) = (entry.expect("the cell is filled"), 0);
        self.for_each_lease(filtered, |lease, bit| {
            skipping |= if lease.skips(&entry) { bit } else { 0 };
        });
        match skipping != 0 && block.pass_over(slot, skipping) {
            true => sleepers & !skipping,
            false => sleepers,
        }
    }

    /// Returns the bits of all leases that take every entry, whether or not they exist.
    fn unfiltered(&self) -> u64 {
        (SHARD - 1) & !self.filtered()
    }

    #[inline(always)]
    fn filtered(&self) -> u64 {
        const { assert!(LEASES_MAX <= u32::BITS as usize) };
        self.filtered.load(Ordering::Relaxed).into()
    }

    /// Wakes the holders of the leases whose bits are set.
    pub(crate) fn wake(&self, sleepers: u64) {
        self.for_each_lease(sleepers, |lease, _| lease.wake());
    }

    #[inline(always)]
    fn for_each_lease(&self, mut bits: u64, mut visit: impl FnMut(&ReadLease, u64)) {
        if bits & !SHARD == 0 {
            return;
        }
        let Some(leases) = self.leases.load() else {
            return;
        };
        while let Some(lease) = leases.get(bits.trailing_zeros() as usize) {
            let bit = bits.isolate_lowest_one();
            visit(lease, bit);
            bits ^= bit;
        }
    }

    /// Drops the leases, and with them the wakers of their holders.
    pub(crate) fn clear_leases(&self) {
        self.leases.store(None);
    }
}
