//! Memory for entries: allocation, accounting and eviction order.

mod adopted;
pub(crate) mod buffer;
mod copies;
mod copy_charge;
pub(crate) mod eviction;
pub(crate) mod keepers;
pub(crate) mod limits;
pub(crate) mod mapped;
mod pinned;
pub(crate) mod pool;
pub(crate) mod record;
pub(crate) mod reserve;
pub(crate) mod shortage;
mod spare_reads;
mod tail_cache_limit;
mod tight;

use std::ops::Range;
use std::sync::Arc;

use crate::cache::buffer::EntryBuf;
use crate::cache::copies::Copies;
use crate::cache::eviction::{BufKey, EvictionList, Need, NodeId, Read, STALE_NS};
use crate::cache::keepers::KeeperBudget;
use crate::cache::limits::{
    BacklogLimit, COPY_DIVISOR, HeldLimit, LOW_DIVISOR, MemoryLimits, MemoryUse, StateBytes,
    TAIL_MIN_DIVISOR,
};
use crate::cache::mapped::MappedBlocks;
use crate::cache::pool::{
    BufKind, BufPool, Fit, Overhead, adopted_charge, class_bytes, class_charge, class_holding,
    condensed_charge, shared_charge,
};
use crate::cache::record::Origin;
use crate::cache::reserve::Reserves;
use crate::cache::tail_cache_limit::TailCacheLimit;
use crate::entry::EntryMeta;
use crate::event::{Events, LogEvent, Refused};
use crate::page::PageBuf;
use crate::stats::LogStats;

/// [Copies](Cache::copy_read) may always take this much, however few read buffers there are.
const COPY_BYTES_MIN: u64 = 1 << 20;

/// The smallest buffer that is [shrunk](Cache::shrink_for_loan).
const SHRUNK_BYTES_MIN: usize = 16 << 10;

/// Where a topic's entries are stored, which decides the limit that applies to deliveries of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Home {
    /// A durable topic, whose buffers are only a cache.
    Disk,
    /// A memory topic, whose buffers count in the backlog.
    Memory,
}

/// An empty block of a shared tail, which must be passed to [`Cache::use_spare`].
#[derive(Debug)]
pub(crate) struct Spare {
    entries: Arc<EntryBuf>,
    kind: BufKind,
}

impl Spare {
    pub(crate) fn entries(&self) -> &Arc<EntryBuf> {
        &self.entries
    }
}

/// Consecutive entries of a buffer, which never change. It must be returned with [`Cache::release`].
///
/// It has all entries of its buffer, unless that is [condensed](BufKind::Condensed).
#[derive(Debug)]
pub(crate) struct FrozenBuf {
    first: u64,
    count: u32,
    /// The slot of the entry `first`.
    first_slot: u32,
    /// `None` for memory topics, whose buffers cannot be evicted.
    node: Option<NodeId>,
    kind: BufKind,
    entries: Arc<EntryBuf>,
}

impl FrozenBuf {
    #[inline(always)]
    fn new(first: u64, entries: Arc<EntryBuf>, kind: BufKind, node: Option<NodeId>) -> FrozenBuf {
        FrozenBuf {
            first,
            count: entries.len(),
            first_slot: 0,
            node,
            kind,
            entries,
        }
    }

    /// Returns whether later entries of the same buffer follow after a hole.
    pub(crate) fn is_continued(&self) -> bool {
        self.kind == BufKind::Continued
    }

    /// Returns whether these are the last entries of a condensed buffer.
    pub(crate) fn is_condensed(&self) -> bool {
        matches!(self.kind, BufKind::Condensed(_))
    }

    /// Returns the slot of an entry in [`FrozenBuf::entries`].
    #[inline(always)]
    pub(crate) fn slot_of(&self, ordinal: u64) -> u32 {
        (ordinal.wrapping_sub(self.first) as u32).wrapping_add(self.first_slot)
    }

    pub(crate) fn slots(&self) -> Range<u32> {
        self.first_slot..self.first_slot + self.count
    }

    /// Returns the ordinal of the first entry.
    #[inline]
    pub(crate) fn first(&self) -> u64 {
        self.first
    }

    #[inline]
    pub(crate) fn end(&self) -> u64 {
        self.first.wrapping_add(self.count.into())
    }

    #[inline]
    pub(crate) fn entries(&self) -> &Arc<EntryBuf> {
        &self.entries
    }

    #[inline]
    pub(crate) fn is_in_tail_cache(&self) -> bool {
        self.node.is_some() && self.kind != BufKind::Read
    }

    pub(crate) fn is_reserved(&self) -> bool {
        self.kind == BufKind::Reserved
    }

    /// Counts entries that were appended to a block of a shared tail.
    pub(crate) fn grow(&mut self, entries: u32) {
        self.count += entries;
    }

    /// Returns the bytes counted against the memory backlog.
    pub(crate) fn backlog_charge(&self) -> u64 {
        match self.kind {
            BufKind::Memory(class) => class_charge(class),
            BufKind::Shared(class) => shared_charge(class),
            BufKind::Condensed(overhead) => condensed_charge(&self.entries, overhead),
            BufKind::Reserved | BufKind::Continued | BufKind::Mapped(_) => 0,
            BufKind::Adopted => adopted_charge(self.entries.capacity()),
            BufKind::SharedStored(_) | BufKind::TailCache(_) | BufKind::Read => 0,
            BufKind::AdoptedStored => 0,
        }
    }
}

/// The entry memory of one log.
///
/// A memory topic's buffer counts in `backlog_bytes` until the last delivery drops it. A durable
/// topic's buffer is in the eviction list from `freeze` until `release`.
#[derive(Debug)]
pub(crate) struct Cache {
    pool: BufPool,
    eviction: EvictionList,
    tail_limit: TailCacheLimit,
    backlog_bytes: u64,
    /// The part of it that waits for a first subscriber.
    unclaimed_bytes: u64,
    backlog_max: BacklogLimit,
    /// Below this, no topic has to wait.
    backlog_bytes_open: u64,
    held_max: HeldLimit,
    /// See [`crate::Options::lent_bytes_max`].
    lent_bytes_max: u64,
    /// While no more than this is lent, deliveries are within that and the limits for both kinds of topic.
    lent_bytes_safe: u64,
    /// The parts of `held_max` that the broker needs.
    state: StateBytes,
    /// The limit under which the present backlog was accepted, if those needs have lowered it since.
    accepted_max: u64,
    overdraft_bytes: u64,
    copies: Copies,
    copy_bytes_max: u64,
    /// Deliveries that were refused for lack of memory.
    withheld: u64,
    /// An append was refused and waits for a `Room` event.
    starved: bool,
    /// The part of `backlog_bytes` that is in spare blocks, and the number of open shared tails.
    spare_bytes: u64,
    open_tails: u64,
    /// The [pinned](pinned) blocks of durable topics, and the open tails that take such blocks.
    pinned_bytes: u64,
    pinning_tails: u64,
    /// Those of them that have grown.
    streams: u64,
    /// Its blocks are the kernel's memory, and count towards no limit here.
    mapped: Option<Box<MappedBlocks>>,
    reserves: Reserves,
    keeper_budget: Arc<KeeperBudget>,
}

impl Cache {
    pub(crate) fn new(
        pool: BufPool,
        tail_bytes_max: u64,
        backlog_bytes_max: u64,
        lent_bytes_max: u64,
    ) -> Cache {
        let backlog_max = BacklogLimit(backlog_bytes_max);
        Cache {
            pool,
            eviction: EvictionList::default(),
            tail_limit: TailCacheLimit {
                own_bytes: tail_bytes_max,
                loan_bytes: 0,
            },
            backlog_bytes: 0,
            unclaimed_bytes: 0,
            backlog_max,
            backlog_bytes_open: backlog_max.open(),
            held_max: HeldLimit::NONE,
            lent_bytes_max,
            lent_bytes_safe: backlog_max.deliveries().min(lent_bytes_max),
            state: StateBytes::default(),
            accepted_max: 0,
            overdraft_bytes: backlog_max.overdraft(),
            copies: Copies::default(),
            copy_bytes_max: u64::MAX,
            withheld: 0,
            starved: false,
            spare_bytes: 0,
            open_tails: 0,
            pinned_bytes: 0,
            pinning_tails: 0,
            streams: 0,
            mapped: None,
            reserves: Reserves::default(),
            keeper_budget: Arc::new(KeeperBudget::new(backlog_max.spares())),
        }
    }

    pub(crate) fn set_limits(&mut self, limits: &MemoryLimits) {
        self.pool.set_limits(limits);
        self.tail_limit.loan_bytes = limits.tail_loan_bytes;
        self.overdraft_bytes = limits.overdraft_bytes;
        self.copy_bytes_max = limits.copy_bytes;
        self.held_max = HeldLimit {
            bytes: limits.held_bytes,
            floor: limits.floor_bytes,
        };
        self.fit_limits();
    }

    /// Updates the thresholds below which appends and deliveries need no exact check.
    fn fit_limits(&mut self) {
        let limit = self.backlog_limit_beside(0);
        self.backlog_bytes_open = limit.open();
        self.lent_bytes_safe =
            (self.held_max.floor.min(limit.deliveries())).min(self.lent_bytes_max);
    }

    /// See [`crate::Log::set_state_needs`].
    pub(crate) fn set_state_needs(&mut self, needs: StateBytes) -> StateBytes {
        if needs != self.state {
            self.accepted_max = self.accepted_bytes_max().min(self.backlog_need());
            self.state = needs;
            self.fit_limits();
        }
        let (backlog, lent) = (self.needed_by_backlog(), self.pool.lent_stored_bytes());
        StateBytes {
            tracking: self.held_max.room_beside([backlog, lent, needs.ids]),
            ids: self.held_max.room_beside([backlog, lent, needs.tracking]),
        }
    }

    #[inline]
    pub(crate) fn pool(&self) -> &BufPool {
        &self.pool
    }

    #[inline]
    pub(crate) fn pool_mut(&mut self) -> &mut BufPool {
        &mut self.pool
    }

    /// Registers a buffer of appended entries.
    #[inline(always)]
    pub(crate) fn freeze(
        &mut self,
        key: BufKey,
        mut entries: Arc<EntryBuf>,
        kind: BufKind,
    ) -> FrozenBuf {
        let node = match kind {
            BufKind::TailCache(class) => {
                let charge = match self.has_tail_loan() {
                    false => class_charge(class),
                    true => self.shrink_for_loan(unshared(&mut entries), class),
                };
                Some(self.eviction.push(key.slot, key.first, charge))
            }
            _ => None,
        };
        FrozenBuf::new(key.first, entries, kind, node)
    }

    /// Prepares a buffer of the tail cache that goes into borrowed memory, and returns its charge. With entries
    /// of a kilobyte, the unused room for metadata would take almost half of the loan.
    #[cold]
    fn shrink_for_loan(&self, entries: &mut EntryBuf, class: u8) -> u64 {
        let is_loan = self.tail_limit.has_lasting_loan(self.eviction.tail_bytes());
        // The charge of a small buffer also has to cover its bookkeeping.
        match is_loan && class_bytes(class) >= SHRUNK_BYTES_MIN {
            true => class_charge(class).min((class_bytes(class) + entries.shrink_metas()) as u64),
            false => class_charge(class),
        }
    }

    /// Registers a condensed buffer whose entries have the ordinals in `runs`, and charges it to the backlog.
    pub(crate) fn freeze_condensed(
        &mut self,
        entries: EntryBuf,
        runs: &[Range<u64>],
        overhead: Overhead,
    ) -> impl Iterator<Item = FrozenBuf> {
        self.backlog_bytes += condensed_charge(&entries, overhead);
        let (entries, mut next_slot) = (Arc::new(entries), 0);
        runs.iter().map(move |run| {
            let (first_slot, count) = (next_slot, (run.end - run.start) as u32);
            next_slot += count;
            FrozenBuf {
                first: run.start,
                count,
                first_slot,
                node: None,
                kind: match next_slot == entries.len() {
                    true => BufKind::Condensed(overhead),
                    false => BufKind::Continued,
                },
                entries: Arc::clone(&entries),
            }
        })
    }

    /// Returns a block for a shared tail, unless memory is short. It counts in the backlog at once,
    /// because an append to it cannot be refused. Its topic has `held` of that, including its other spares.
    pub(crate) fn take_spare(&mut self, class: u8, origin: Origin, held: u64) -> Option<Spare> {
        let bytes = shared_charge(class);
        let lent = self.pool.lent_memory_bytes();
        let is_in_share = self.spare_bytes + lent + bytes <= self.backlog_max.spares();
        // Only an entry may exceed the limit, which a topic that holds nothing could.
        let has_room = self.backlog_has_room(bytes) || self.backlog_admits(held.max(1), bytes);
        (is_in_share && has_room).then(|| {
            self.backlog_bytes += bytes;
            self.spare_bytes += bytes;
            let entries = self.pool.take_shared(class, origin);
            let kind = BufKind::Shared(class);
            Spare { entries, kind }
        })
    }

    /// Registers a spare block as the one that holds the entries from `first` on.
    pub(crate) fn use_spare(&mut self, spare: Spare, first: u64) -> FrozenBuf {
        let Spare { entries, mut kind } = spare;
        if entries.shared_block().header().is_reserved {
            kind = BufKind::Reserved;
            self.reserves.on_used(&entries);
        } else if let BufKind::Shared(class) = kind {
            self.spare_bytes -= shared_charge(class);
        }
        FrozenBuf {
            first,
            count: 0,
            first_slot: 0,
            node: None,
            kind,
            entries,
        }
    }

    pub(crate) fn keeper_budget(&self) -> &Arc<KeeperBudget> {
        &self.keeper_budget
    }

    pub(crate) fn open_tails(&self) -> u64 {
        self.open_tails
    }

    pub(crate) fn count_tails(&mut self, change: i64, has_watermark: bool) {
        if has_watermark {
            self.pinning_tails = self.pinning_tails.strict_add_signed(change);
        }
        self.open_tails = self.open_tails.strict_add_signed(change);
    }

    /// Returns the spare bytes that each shared tail may have.
    pub(crate) fn spare_share(&self) -> usize {
        (self.backlog_max.spares_of_open_tails() / self.open_tails.max(1)) as usize
    }

    /// Wraps a read buffer, which `metas` describe, without copying it.
    pub(crate) fn adopt_read(
        &mut self,
        key: BufKey,
        buffer: PageBuf,
        metas: &[EntryMeta],
        is_awaited: bool,
        now_ns: u64,
    ) -> FrozenBuf {
        let is_large = self.pool.is_large_read(buffer.capacity());
        let read = Read::new(now_ns, metas.len() as u32, is_awaited, is_large);
        let mut entries = self.pool.take_shell();
        let inner = unshared(&mut entries);
        inner.install(buffer);
        for &meta in metas {
            inner.push_read(meta);
        }
        let node = self.eviction.push_read(key, read);
        FrozenBuf::new(key.first, entries, BufKind::Read, Some(node))
    }

    /// Copies the entries that `metas` describe out of a read buffer.
    pub(crate) fn copy_read(
        &mut self,
        key: BufKey,
        bytes: &[u8],
        metas: &[EntryMeta],
        now_ns: u64,
    ) -> FrozenBuf {
        let total = metas
            .iter()
            .map(|meta| meta.payload_bytes() as usize + buffer::PADDING_MAX)
            .sum();
        let (mut entries, class) = (self.pool).take(class_holding(metas.len(), total), Fit::Loose);
        let inner = unshared(&mut entries);
        for meta in metas {
            let start = (meta.offset - meta.properties_bytes) as usize;
            inner.push_copy(*meta, &bytes[start..][..meta.payload_bytes() as usize]);
        }
        let node = (self.eviction).push_copy(key, now_ns, class_charge(class) as u32);
        FrozenBuf::new(key.first, entries, BufKind::TailCache(class), Some(node))
    }

    /// Returns whether the copies take less than their part, or less than [`COPY_BYTES_MIN`].
    pub(crate) fn has_room_for_copy(&self) -> bool {
        self.eviction.copy_bytes() < (self.pool.read_bytes_max() / COPY_DIVISOR).max(COPY_BYTES_MIN)
    }

    /// Returns the copies that may be evicted to make room for others, oldest first.
    pub(crate) fn copy_victims(&self, now_ns: u64) -> impl Iterator<Item = BufKey> {
        self.eviction.spent_copies(now_ns.saturating_sub(STALE_NS))
    }

    /// Records an access to up to `entries`. A read buffer that is used up is the first to be evicted.
    #[inline(always)]
    pub(crate) fn touch(&mut self, buf: &FrozenBuf, entries: u32) {
        if let Some(node) = buf.node {
            self.eviction.touch(node, entries);
        }
    }

    #[inline(always)]
    pub(crate) fn release(&mut self, buf: FrozenBuf) {
        if let Some(node) = buf.node {
            self.eviction.remove(node);
        } else if let BufKind::Shared(_)
        | BufKind::SharedStored(_)
        | BufKind::Mapped(_)
        | BufKind::Reserved
        | BufKind::Continued = buf.kind
        {
            return self.release_block(buf.entries, buf.kind);
        }
        self.pool.put(buf.entries, buf.kind);
    }

    #[inline(never)]
    fn release_block(&mut self, entries: Arc<EntryBuf>, kind: BufKind) {
        if kind == BufKind::Continued {
            return;
        }
        entries.link(None);
        match kind {
            BufKind::SharedStored(class) => {
                self.pinned_bytes -= shared_charge(class);
                self.pool.put(entries, kind);
            }
            BufKind::Mapped(class) => {
                let mapped = self.mapped.as_mut().expect("it came from there");
                mapped.put(entries, class);
            }
            BufKind::Reserved => self.reserves.put(entries),
            _ => self.pool.put(entries, kind),
        }
    }

    /// Returns whether the open buffers of durable topics take half as much as the tail cache may.
    #[inline(always)]
    pub(crate) fn has_many_open_stored(&self) -> bool {
        self.pool.open_stored_bytes() > self.tail_limit.own_bytes / 2
    }

    /// See [`TailCacheLimit::has_loan`].
    #[inline(always)]
    pub(crate) fn has_tail_loan(&self) -> bool {
        self.tail_limit.has_loan(self.eviction.tail_bytes())
    }

    /// Returns the oldest appended buffer if the tail cache exceeds its limit.
    ///
    /// A consumer that pauses for a moment beside a fast producer would fall out of the cache, and its reads
    /// would then keep it from catching up. So the limit is higher for the entries that it has yet to read,
    /// until even that limit makes it lose one. `next` returns the buffer that follows another in its topic.
    pub(crate) fn tail_victim<'a>(
        &self,
        next: impl FnOnce(BufKey) -> Option<&'a FrozenBuf>,
    ) -> Option<BufKey> {
        let mut max = self.tail_limit.own_bytes.saturating_sub(self.pinned_bytes);
        if self.may_be_short_for_deliveries() {
            // Buffers that were delivered while cached count as lent only after their eviction.
            let (used, limit) = self.delivery_memory(Home::Disk);
            max = (max.saturating_sub(used.saturating_sub(limit))).max(max / TAIL_MIN_DIVISOR);
        }
        if self.eviction.tail_bytes() <= max {
            return None;
        }
        // Only unread entries get a loan. Stalled consumers could otherwise keep all of it after its end.
        if self.eviction.accessed_tail_bytes() <= max
            && self.eviction.is_oldest_tail_awaited(|key| next(key)?.node)
        {
            let state = self.state.tracking + self.state.ids;
            let held = self.backlog_with(state + self.reserves.memory_bytes());
            max += self.tail_limit.loan_beside(held);
        }
        (self.eviction.oldest_tail()).filter(|_| self.eviction.tail_bytes() > max)
    }

    /// Returns the buffer to evict for a read that the pool has refused.
    pub(crate) fn read_victim(&self, need: &Need, now_ns: u64) -> Option<BufKey> {
        let only_large = self.pool.free_reads() > 0;
        let victims = self.eviction.read_victims(need, only_large, now_ns);
        Some(victims.min_by_key(|it| it.0)?.1)
    }

    /// Returns whether an awaited read can get a buffer without another read ending first.
    pub(crate) fn expects_read_buffer(&self) -> bool {
        self.pool.has_read_buffer() || self.eviction.has_reads(self.pool.free_reads() > 0)
    }

    /// Counts a turn in which reads have waited, and returns how many can get a buffer now. With `is_idle`,
    /// everybody has had the chance to use the reads that have ended.
    pub(crate) fn offer_read_buffers(&mut self, is_idle: bool, now_ns: u64) -> usize {
        self.eviction.age_reads(if is_idle { u8::MAX } else { 1 });
        let (free, only_large) = match self.pool.has_read_buffer() {
            true => (self.pool.free_reads() as usize, false),
            false => (0, self.pool.free_reads() > 0),
        };
        free + (self
            .eviction
            .read_victims(&Need::Awaited, only_large, now_ns))
        .count()
    }

    /// Returns true if any topic may add `bytes`. If not, [`Cache::backlog_admits`] decides.
    #[inline]
    pub(crate) fn backlog_has_room(&self, bytes: u64) -> bool {
        self.backlog_with(bytes) <= self.backlog_bytes_open
    }

    /// Returns whether the backlog would take only a small part of its limit even with `bytes` more.
    ///
    /// A memory topic then gets an oversized buffer, which saves allocations and changes of buffer.
    /// A buffer counts with its whole size until its entries are trimmed, so beyond this it would
    /// take the place of other entries.
    #[inline]
    pub(crate) fn backlog_is_low(&self, bytes: u64) -> bool {
        self.backlog_with(bytes) <= self.backlog_bytes_open / LOW_DIVISOR
    }

    #[inline]
    fn backlog_with(&self, bytes: u64) -> u64 {
        // All three are sizes of memory.
        let used = self
            .backlog_bytes
            .wrapping_add(self.pool.lent_stored_bytes());
        used.wrapping_add(bytes)
    }

    /// Returns the size of the backlog and its limit, which falls while the other uses hold memory.
    pub(crate) fn backlog_memory(&self) -> (u64, u64) {
        (self.backlog_bytes, self.backlog_limit().0)
    }

    /// See [`crate::Log::backlog_max`].
    pub(crate) fn backlog_max(&self) -> BacklogLimit {
        BacklogLimit(self.backlog_limit_beside(0).0.max(self.accepted_max))
    }

    /// Returns the largest limit that fits with its overdraft, while deliveries hold `lent` bytes.
    fn backlog_limit_beside(&self, lent: u64) -> BacklogLimit {
        let room = (self.held_max).room_beside([lent, self.state.tracking, self.state.ids]);
        let limit = (room / 5 * 4).max(room.saturating_sub(self.overdraft_bytes));
        BacklogLimit(limit.min(self.backlog_max.0))
    }

    fn overdraft_of(&self, limit: BacklogLimit) -> u64 {
        limit.overdraft().min(self.overdraft_bytes)
    }

    /// Returns the limit under which the backlog would just reach its reserve.
    fn backlog_need(&self) -> u64 {
        self.backlog_bytes / 7 * 8
    }

    /// Returns what the other uses must leave to the backlog, so that the entries in it can drain.
    fn needed_by_backlog(&self) -> u64 {
        let limit = BacklogLimit(self.accepted_bytes_max().min(self.backlog_need()));
        (limit.0 + self.overdraft_of(limit)).max(self.backlog_bytes)
    }

    /// See [`crate::Shortage::accepted_limit`].
    fn accepted_bytes_max(&self) -> u64 {
        self.backlog_limit().0.max(self.accepted_max)
    }

    fn backlog_limit(&self) -> BacklogLimit {
        self.backlog_limit_beside(self.pool.lent_stored_bytes())
    }

    /// Returns whether a topic that holds `held` of the backlog may add `bytes`.
    pub(crate) fn backlog_admits(&self, held: u64, bytes: u64) -> bool {
        let limit = self.backlog_limit().shared();
        limit.has_room(self.counted_backlog(), held, bytes)
    }

    /// Returns the bytes of memory topics that only deliveries hold, if the backlog has reached its
    /// reserve, and otherwise 0.
    pub(crate) fn lent_bytes_if_in_reserve(&self) -> u64 {
        match self.counted_backlog() > self.backlog_limit().open() {
            true => self.pool.lent_memory_bytes(),
            false => 0,
        }
    }

    /// Returns the part of the backlog that counts against its limit.
    ///
    /// Trimmed entries that a stalled reader has prefetched cannot be taken back from it, and no ack frees
    /// unclaimed ones. Together they count only up to [`BacklogLimit::unackable_max`], so that readers never stop
    /// the producers. The limit on [deliveries](Cache::delivery_memory) bounds the rest.
    fn counted_backlog(&self) -> u64 {
        let unackable = self.pool.lent_memory_bytes() + self.unclaimed_bytes;
        let uncounted = unackable.saturating_sub(self.backlog_limit().unackable_max());
        self.backlog_bytes.saturating_sub(uncounted)
    }

    pub(crate) fn unclaimed_bytes(&self) -> u64 {
        self.unclaimed_bytes
    }

    pub(crate) fn replace_unclaimed(&mut self, old: u64, new: u64) {
        self.unclaimed_bytes = self.unclaimed_bytes + new - old;
    }

    /// Returns false if lent memory is certainly within all its limits.
    #[inline(always)]
    pub(crate) fn may_be_short_for_deliveries(&self) -> bool {
        self.pool.lent_bytes() > self.lent_bytes_safe
    }

    /// Returns the bytes of one kind of topic that only deliveries hold, and their limit.
    pub(crate) fn delivery_memory(&self, home: Home) -> (u64, u64) {
        if home == Home::Memory {
            return (
                self.pool.lent_memory_bytes(),
                self.backlog_limit().deliveries(),
            );
        }
        let others = [
            self.needed_by_backlog(),
            self.state.tracking,
            self.state.ids,
        ];
        let limit = (self.held_max.room_beside(others)).min(self.held_max.deliveries_max());
        (self.pool.lent_stored_bytes(), limit)
    }

    /// Returns whether [`Cache::delivery_memory`] is above either limit.
    #[inline(never)]
    pub(crate) fn is_short_for_deliveries(&self) -> bool {
        let memory = [Home::Disk, Home::Memory].map(|it| self.delivery_memory(it));
        memory.iter().any(|(used, limit)| used > limit)
    }

    /// See [`crate::Log::exceeds_lent_limit`].
    #[inline(never)]
    pub(crate) fn exceeds_lent_limit(&self) -> bool {
        self.pool.lent_bytes() > self.lent_bytes_max || self.is_short_for_deliveries()
    }

    /// Reclaims dropped buffers, and returns whether a large one may be delivered.
    pub(crate) fn admit_large_delivery(&mut self, home: Home, may_use_headroom: bool) -> bool {
        self.pool.sweep_lent();
        let (used, limit) = self.delivery_memory(home);
        // Buffers that were delivered in time can become lent after the limit is reached, so the
        // reserve starts above them: the tail cache and the large reads, or the rest of the backlog.
        let reserve = match home {
            Home::Disk => (self.tail_limit.own_bytes)
                .saturating_add(self.pool.large_read_bytes_max())
                .saturating_add(self.held_max.floor),
            Home::Memory => self.backlog_limit().deliveries_headroom(),
        };
        let has_room = used <= limit || (may_use_headroom && used - limit <= reserve);
        self.withheld += u64::from(!has_room);
        has_room
    }

    /// Reclaims dropped buffers and checks for room. After a refusal, a `Room` event follows.
    pub(crate) fn make_backlog_room(
        &mut self,
        held: u64,
        bytes: u64,
        events: &mut Events,
    ) -> Result<(), Refused> {
        self.pool.poll_lent();
        self.refund_recycled(events);
        self.accepted_max = self.accepted_max.min(self.backlog_need());
        if self.backlog_admits(held, bytes) {
            return Ok(());
        }
        self.starved = true;
        Err(Refused::NoMemory)
    }

    pub(crate) fn charge_backlog(&mut self, bytes: u64) {
        self.backlog_bytes += bytes;
    }

    /// Stops counting buffers that move to another log.
    pub(crate) fn refund_backlog(&mut self, bytes: u64) {
        self.backlog_bytes -= bytes;
    }

    /// Refunds the bytes of recycled buffers, and emits `Room` once a quarter of the backlog limit is free.
    #[inline]
    pub(crate) fn refund_recycled(&mut self, events: &mut Events) {
        self.backlog_bytes -= self.pool.take_recycled_backlog();
        if self.starved && self.backlog_bytes < self.backlog_limit().resume_below() {
            self.starved = false;
            events.push_back(LogEvent::Room);
        }
    }

    /// Returns the memory by use, except for writes.
    pub(crate) fn memory_use(&self) -> MemoryUse {
        MemoryUse {
            backlog: self.backlog_bytes + self.reserves.total_bytes(Home::Memory),
            tail: self.eviction.tail_bytes() + self.pinned_bytes + self.pool.open_stored_bytes(),
            reads: self.pool.read_bytes() + self.eviction.copy_bytes(),
            deliveries: self.pool.lent_stored_bytes() + self.copies.bytes(),
            writes: 0,
            index: 0,
            free: self.pool.free_bytes(),
        }
    }

    /// Returns the part of [`MemoryUse::free`] that was never written.
    pub(crate) fn untouched_free_bytes(&self) -> u64 {
        self.pool.untouched_bytes()
    }

    pub(crate) fn fill_stats(&self, stats: &mut LogStats) {
        stats.tail_bytes = self.eviction.tail_bytes() + self.pinned_bytes;
        stats.memory_bytes = self.backlog_bytes;
        stats.read_buffers_out = u64::from(self.pool.read_out());
    }
}

/// Returns mutable access to a buffer that has not been frozen since it left the pool.
#[inline(always)]
pub(crate) fn unshared(buf: &mut Arc<EntryBuf>) -> &mut EntryBuf {
    Arc::get_mut(buf).expect("only frozen buffers are shared")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_is_reported_once_when_a_quarter_is_free() {
        let mut cache = Cache::new(BufPool::new(0, 1, 4096), 0, 800, u64::MAX);
        let mut events = Events::new();
        cache.charge_backlog(800);
        assert_eq!(
            cache.make_backlog_room(800, 1, &mut events),
            Err(Refused::NoMemory)
        );
        for (freed, reported) in [(200, 0), (1, 1), (100, 1)] {
            cache.refund_backlog(freed);
            cache.refund_recycled(&mut events);
            assert_eq!(events.len(), reported);
        }
    }
}
