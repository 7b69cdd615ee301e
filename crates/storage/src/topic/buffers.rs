//! The entries of one topic that are in memory.

mod condense;
mod holes;
mod pinned;
mod shared;

use std::collections::VecDeque;
use std::sync::Arc;

use self::shared::OpenTail;
use crate::cache::buffer::{EntryBuf, PADDING_MAX};
use crate::cache::eviction::BufKey;
use crate::cache::pool::{
    BufKind, BufPool, CLASS_GROW_MAX, Fit, class_charge, class_for, class_holding,
};
use crate::cache::{Cache, FrozenBuf, unshared};
use crate::entry::{EntryMeta, NewEntry, TopicSlot};
use crate::position::Position;
use crate::topic::index::Totals;

pub use condense::{Condensation, Kept, Thinned};
pub use shared::{Opening, Reconciled, TailRun, TailSize, TailView};

/// The list of buffers keeps room for this many, so that light traffic never allocates.
const LIST_CAPACITY_MIN: usize = 4;

#[derive(Debug)]
struct Frozen {
    buf: FrozenBuf,
    /// The topic's totals before the first entry. Only used for memory topics and the blocks of shared tails.
    before: Totals,
    /// [`Buffers::charged`] including this buffer.
    charged: u64,
}

/// One open buffer that takes appends, preceded by frozen buffers that deliveries share.
///
/// Buffers are sorted by ordinal and do not overlap. A gap in a memory topic is a hole. `open` is
/// empty unless there is a `shell`. There is none while a shared tail is open, whose blocks may be empty.
#[derive(Debug, Default)]
pub(crate) struct Buffers {
    /// Held by value, so that an append touches no atomic.
    open: EntryBuf,
    /// The allocation that `open` moves into when it is frozen.
    shell: Option<Arc<EntryBuf>>,
    open_first: u64,
    open_before: Totals,
    open_class: u8,
    /// Whether the entries of `open` are [copied tightly](Cache::copy_tightly) instead of being frozen in it.
    is_open_tight: bool,
    /// Size class of the next buffer, adapted to the traffic per turn.
    next_class: u8,
    frozen: VecDeque<Frozen>,
    /// The wrapping sum of the backlog charges of all buffers that are or were frozen, and of the
    /// open one. A sum of only the live ones would have to be updated with each trim.
    charged: u64,
    tail: Option<Box<OpenTail>>,
    /// No hole of a memory topic, and no copy that replaces a buffer, lies after this ordinal.
    holes_end: u64,
    /// The ordinal after the last batch that has lost some of its messages, or 0.
    thinned_end: u64,
}

impl Buffers {
    /// Returns the memory of the list of buffers, which keeps the capacity that a backlog gave it.
    pub(super) fn list_bytes(&self) -> usize {
        self.frozen.capacity() * size_of::<Frozen>()
    }

    #[inline]
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        // Without a shell, `open` has no capacity.
        debug_assert!(self.shell.is_some() || !self.open.has_room(0));
        self.open.has_room(bytes)
    }

    /// Returns the size class for a new buffer that must hold `bytes`.
    #[inline]
    pub(super) fn next_class(&self, bytes: usize) -> u8 {
        self.next_class.max(class_for(bytes))
    }

    /// Like [`Buffers::next_class`], but no larger than the latest entries have needed.
    ///
    /// A large buffer can still end up almost empty, but only after one that was well used. So apart
    /// from its oldest buffer, a topic's memory stays in proportion to its entries.
    pub(super) fn tight_class(&self, bytes: usize) -> u8 {
        let needed = if !self.open.is_empty() {
            // The open buffer has no room for `bytes`, and more entries may follow in this turn.
            class_holding(self.open.len() as usize + 1, self.open.data_bytes() + bytes)
        } else if let Some(Frozen { buf, .. }) = self.frozen.back() {
            let (entries, (_, bytes)) = (buf.slots().len(), buf.entries().totals(buf.slots()));
            class_holding(entries, bytes as usize + entries * PADDING_MAX)
        } else {
            // There is nothing to measure. Starting from the smallest class would make a topic whose
            // consumers keep up go through every class in each turn.
            self.next_class
        };
        needed.min(self.next_class).max(class_for(bytes))
    }

    /// Like [`Buffers::tight_class`], but each commit's entries start in the smallest buffer.
    #[cold]
    pub(super) fn least_class(&self, bytes: usize) -> u8 {
        match self.open.is_empty() {
            true => class_for(bytes),
            false => self.tight_class(bytes),
        }
    }

    #[inline(always)]
    pub(super) fn push<const IN_REGISTERS: bool>(
        &mut self,
        entry: &NewEntry<'_>,
        position: &Position,
        now_ns: u64,
    ) {
        self.open.push::<IN_REGISTERS>(entry, position, now_ns);
    }

    /// Opens a buffer of at least `class` for the ordinals from `first` on, and returns its class.
    /// The previous one must be frozen or empty.
    #[inline(always)]
    pub(super) fn open(
        &mut self,
        (class, fit): (u8, Fit),
        first: u64,
        before: Totals,
        durable: bool,
        pool: &mut BufPool,
    ) -> u8 {
        assert!(self.tail.is_none(), "the shared tail is open");
        let (mut shell, class) = pool.take(class, fit);
        self.discard_open(durable, pool);
        unshared(&mut shell).swap(&mut self.open);
        self.shell = Some(shell);
        (self.open_first, self.open_before, self.open_class) = (first, before, class);
        if durable {
            pool.count_open_stored(class, true);
        } else {
            self.is_open_tight = false;
            self.charged = self.charged.wrapping_add(class_charge(class));
        }
        class
    }

    /// Returns the open buffer to the pool, dropping its entries.
    #[inline(always)]
    pub(super) fn discard_open(&mut self, durable: bool, pool: &mut BufPool) {
        if let Some(mut shell) = self.shell.take() {
            unshared(&mut shell).swap(&mut self.open);
            pool.put(shell, self.open_kind(durable));
            if durable {
                pool.count_open_stored(self.open_class, false);
            } else {
                self.charged = self.charged.wrapping_sub(class_charge(self.open_class));
            }
        }
    }

    /// Returns a memory topic's open buffer to the pool if it is empty.
    pub(super) fn shrink(&mut self, pool: &mut BufPool) {
        if self.open.is_empty() {
            self.discard_open(false, pool);
        }
    }

    /// Freezes the open buffer unless it is empty. The next one is a class larger if this one was
    /// `full`. Otherwise it is sized for twice the contents, but `next_class` falls by at most one.
    #[inline(always)]
    pub(super) fn freeze(&mut self, slot: TopicSlot, durable: bool, full: bool, cache: &mut Cache) {
        if self.open.is_empty() {
            return;
        }
        if self.is_open_tight {
            return self.freeze_tightly(cache);
        }
        let Some(mut shell) = self.shell.take() else {
            return;
        };
        self.next_class = if full {
            (self.open_class + 1).min(CLASS_GROW_MAX)
        } else {
            let (entries, bytes) = (self.open.len() as usize, self.open.data_bytes());
            let wanted = class_holding(2 * entries, bytes.saturating_mul(2)).min(CLASS_GROW_MAX);
            // The pool may have given a larger buffer than was asked for. Falling from `open_class`
            // would ask for a large one again, and so on for as long as the pool has any.
            wanted.max(self.next_class.saturating_sub(1))
        };
        unshared(&mut shell).swap(&mut self.open);
        if durable {
            cache.pool_mut().count_open_stored(self.open_class, false);
        }
        let (first, before) = (self.open_first, self.open_before);
        let buf = cache.freeze(BufKey { slot, first }, shell, self.open_kind(durable));
        self.push_frozen(buf, before);
    }

    /// Makes a memory topic's open buffer give way to tight copies when it is frozen.
    pub(crate) fn tighten_open(&mut self) {
        self.is_open_tight = true;
    }

    #[cold]
    #[inline(never)]
    fn freeze_tightly(&mut self, cache: &mut Cache) {
        let copies = cache.copy_tightly(&self.open, self.open_first);
        self.discard_open(false, cache.pool_mut());
        let mut before = self.open_before;
        for buf in copies {
            let (messages, bytes) = buf.entries().totals(buf.slots());
            self.push_adopted(buf, before);
            before = before + Totals { messages, bytes };
        }
    }

    /// Freezes or discards the open buffer, so that the next entry can be in a buffer of its own.
    pub(super) fn close_open(&mut self, slot: TopicSlot, durable: bool, cache: &mut Cache) {
        self.freeze(slot, durable, false, cache);
        self.discard_open(durable, cache.pool_mut());
    }

    /// Adds the next entries, which the cache has adopted or copied. There must be no open buffer.
    pub(super) fn push_adopted(&mut self, buf: FrozenBuf, before: Totals) {
        assert!(self.tail.is_none(), "the shared tail is open");
        self.charged = self.charged.wrapping_add(buf.backlog_charge());
        self.push_frozen(buf, before);
    }

    #[inline(always)]
    fn push_frozen(&mut self, buf: FrozenBuf, before: Totals) {
        // Most topics are idle, and need less than the four places that a first push allocates.
        if self.frozen.capacity() == 0 {
            self.frozen.reserve_exact(2);
        }
        let charged = self.charged;
        self.frozen.push_back(Frozen {
            buf,
            before,
            charged,
        });
    }

    #[inline(always)]
    fn open_kind(&self, durable: bool) -> BufKind {
        if durable {
            BufKind::TailCache(self.open_class)
        } else {
            BufKind::Memory(self.open_class)
        }
    }

    /// Returns whether `ordinal`, which must be below the topic's end, is in the open buffer.
    #[inline]
    pub(super) fn is_open(&self, ordinal: u64) -> bool {
        self.shell.is_some() && ordinal >= self.open_first
    }

    /// Returns the frozen buffer that holds `ordinal`.
    #[inline(always)]
    pub(crate) fn get(&self, ordinal: u64) -> Option<&FrozenBuf> {
        Some(self.find(ordinal)?.1)
    }

    #[inline(always)]
    fn find(&self, ordinal: u64) -> Option<(usize, &FrozenBuf)> {
        // Most readers are at one of the two ends.
        let last = self.frozen.len().checked_sub(1)?;
        let buf = &self.frozen[last].buf;
        if buf.first() <= ordinal {
            return (ordinal < buf.end()).then_some((last, buf));
        }
        let buf = &self.frozen[0].buf;
        if ordinal < buf.end() {
            return (buf.first() <= ordinal).then_some((0, buf));
        }
        let index = self.index_after(ordinal).checked_sub(1)?;
        let buf = &self.frozen[index].buf;
        (ordinal < buf.end()).then_some((index, buf))
    }

    /// Returns the first frozen buffer that starts after `ordinal`.
    pub(super) fn after(&self, ordinal: u64) -> Option<&FrozenBuf> {
        Some(&self.frozen.get(self.index_after(ordinal))?.buf)
    }

    fn index_after(&self, ordinal: u64) -> usize {
        self.frozen.partition_point(|it| it.buf.first() <= ordinal)
    }

    #[inline(always)]
    pub(crate) fn meta(&self, ordinal: u64) -> Option<EntryMeta> {
        if self.is_open(ordinal) {
            let index = (ordinal - self.open_first) as usize;
            return self.open.metas().get(index).copied();
        }
        let buf = self.get(ordinal)?;
        Some(buf.entries().meta(buf.slot_of(ordinal)))
    }

    /// Returns all entries with their ordinals, including trimmed ones that are still buffered.
    pub(super) fn metas(&self) -> impl Iterator<Item = (u64, EntryMeta)> {
        let frozen = self.frozen.iter().flat_map(|Frozen { buf, .. }| {
            let ordinals = (buf.first()..buf.end()).zip(buf.slots());
            ordinals.map(|(ordinal, slot)| (ordinal, buf.entries().meta(slot)))
        });
        frozen.chain((self.open_first..).zip(self.open.metas().iter().copied()))
    }

    /// Returns the first ordinal from `ordinal` on that is in memory.
    pub(super) fn next_cached(&self, ordinal: u64) -> Option<u64> {
        if self.get(ordinal).is_some() {
            return Some(ordinal);
        }
        let frozen = self.frozen.get(self.index_after(ordinal));
        let open = (!self.open.is_empty()).then_some(self.open_first.max(ordinal));
        frozen.map(|it| it.buf.first()).or(open)
    }

    /// Adds a buffer that was read from disk.
    pub(super) fn insert(&mut self, buf: FrozenBuf) {
        let index = self
            .frozen
            .partition_point(|it| it.buf.first() < buf.first());
        let (before, charged) = (Totals::default(), 0);
        self.frozen.insert(
            index,
            Frozen {
                buf,
                before,
                charged,
            },
        );
    }

    /// Removes the buffer that holds `ordinal`, unless it extends past `limit`.
    pub(super) fn remove(&mut self, ordinal: u64, limit: u64) -> Option<FrozenBuf> {
        let (index, _) = self.find(ordinal).filter(|(_, buf)| buf.end() <= limit)?;
        Some(self.frozen.remove(index)?.buf)
    }

    /// Releases the frozen buffers that lie below `before`.
    #[inline(always)]
    pub(super) fn trim(&mut self, before: u64, cache: &mut Cache) {
        if self.frozen.front().is_some_and(|it| it.buf.end() <= before) {
            self.release_below(before, cache);
        }
    }

    #[inline(never)]
    fn release_below(&mut self, before: u64, cache: &mut Cache) {
        // A block of an open shared tail may grow, or a lease at its end may need its link.
        let opened_at = self.tail.as_ref().map_or(u64::MAX, |it| it.opened_at);
        let is_free = |buf: &FrozenBuf| buf.end() + u64::from(buf.first() >= opened_at) <= before;
        while let Some(frozen) = self.frozen.pop_front_if(|it| is_free(&it.buf)) {
            cache.release(frozen.buf);
        }
    }

    /// Releases the first buffers while they are in the tail cache and below `before`. A read buffer
    /// stays, since its reader may not have used it yet.
    #[inline]
    pub(super) fn evict_below(&mut self, before: u64, cache: &mut Cache) {
        let is_due = |buf: &FrozenBuf| buf.end() <= before && buf.is_in_tail_cache();
        while let Some(frozen) = self.frozen.pop_front_if(|it| is_due(&it.buf)) {
            cache.release(frozen.buf);
        }
    }

    pub(super) fn shrink_list(&mut self) {
        let needed = self.frozen.len().max(LIST_CAPACITY_MIN);
        if needed < self.frozen.capacity() / 4 {
            self.frozen.shrink_to(needed * 2);
        }
    }

    /// Empties the open buffer, which then continues at ordinal `first`.
    #[inline(always)]
    pub(super) fn clear_open(&mut self, first: u64, before: &Totals) {
        if !self.open.is_empty() {
            self.open.clear();
            (self.open_first, self.open_before) = (first, *before);
        }
    }

    /// Sums a memory topic's entries from `ordinal` on, given the totals of `all` entries.
    pub(super) fn totals_from(&self, ordinal: u64, all: Totals) -> Totals {
        let next = (ordinal < self.holes_end).then(|| self.run_from(ordinal));
        let ordinal = next.flatten().map_or(ordinal, |it| it.start);
        let (entries, slots, through) = match self.find(ordinal) {
            Some((index, buf)) => {
                let through = match self.frozen.get(index + 1) {
                    Some(next) => next.before,
                    None if self.open.is_empty() => all,
                    None => self.open_before,
                };
                let slots = buf.slot_of(ordinal)..buf.slots().end;
                (&**buf.entries(), slots, through)
            }
            None => {
                let slots = (ordinal - self.open_first) as u32..self.open.len();
                (&self.open, slots, all)
            }
        };
        let mut totals = all - through;
        entries.visit_sizes(slots, |size| {
            totals.count(size.messages, size.bytes);
            true
        });
        totals
    }

    pub(super) fn backlog_charge(&self) -> u64 {
        self.charge_from(self.frozen.front())
    }

    /// Returns the charge of the buffer that holds `ordinal`, or of the next one, and of all later ones.
    pub(super) fn backlog_charge_from(&self, ordinal: u64) -> u64 {
        let index = self.frozen.partition_point(|it| it.buf.end() <= ordinal);
        self.charge_from(self.frozen.get(index))
    }

    /// Sums the charges of the frozen buffers from `first` on, and that of the open one.
    fn charge_from(&self, first: Option<&Frozen>) -> u64 {
        match first {
            Some(first) => self.charged.wrapping_sub(first.charged) + first.buf.backlog_charge(),
            None if self.shell.is_some() => class_charge(self.open_class),
            None => 0,
        }
    }
}
