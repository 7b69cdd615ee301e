//! The log's side of a shared tail: offers blocks, and counts the entries in them.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};

use pelton_flow::LeaseRules;
use pelton_rings::{Found, Mark};

use super::Buffers;
use crate::cache::buffer::EntryBuf;
use crate::cache::mapped;
use crate::cache::pool::{CLASS_GROW_MAX, class_bytes, class_for, shared_charge};
use crate::cache::record::{Credit, Origin, id_of, label_of, set_first};
use crate::cache::{Cache, FrozenBuf, Spare};
use crate::entry::TopicSlot;
use crate::format::ids::SentId;
use crate::format::tail::Owner;
use crate::page::PAGE_BYTES;
use crate::position::Position;
use crate::shared_tail::{LeaseReader, SHARD, SharedTail, body_bytes_max};
use crate::topic::dedup::Sequences;
use crate::topic::index::Totals;

/// The size of a tail's first blocks, and the spare bytes that an idle one may keep.
const BYTES_MIN: usize = 4 << 10;
/// Tails beyond this many start with smaller blocks, since most of them stay idle.
const CROWD_TAILS: u64 = 16;
const CROWD_BYTES: usize = 1 << 10;
/// The most bytes that are kept spare: half a millisecond of the fastest stream.
const SPARE_BYTES_MAX: usize = 1 << 20;
/// Blocks grow once there are this many spares.
const SPARES_BEFORE_GROWTH: usize = 4;
/// The spares grow if they are refilled more often than this; see [`grow_ns`].
const GROW_NS: u64 = 10_000_000;
/// The least time between two refills of any tails that a shard should have to sustain.
const REFILL_GAP_NS: u64 = 100_000;
/// A tail that has grown rests, and then is too large, if it needed no refill for this long.
const REST_NS: u64 = 50_000_000;
const SHRINK_NS: u64 = 1_000_000_000;

/// Producers notify the shard after this much of a mapped tail, so that it writes no more at once. Without a CPU
/// of its own, it holds up a sender or a receiver for that long.
const WRITE_BYTES: usize = 64 << 10;

/// A shared tail while it is open. Its current block is the last of [`Buffers::frozen`].
#[derive(Debug)]
pub(super) struct OpenTail {
    shared: Arc<SharedTail>,
    /// The blocks that are linked after the current one.
    spares: VecDeque<Spare>,
    /// The ordinal of the first entry, or of the first that a lease can still start at.
    pub(super) opened_at: u64,
    /// See [`Origin::zero`].
    zero: Position,
    /// See [`Origin::opening`].
    opening: u64,
    credit: Credit,
    /// Present if the blocks lie in the tail file.
    owner: Option<Owner>,
    /// The size class of new blocks, which never falls.
    class: u8,
    spare_bytes: usize,
    refilled_ns: u64,
    /// Whether the next refill is the first, or replaces a spare that producers have used.
    has_demand: bool,
    /// Whether producers may be waiting for a spare that it has got, and have yet to be woken.
    is_awaited: bool,
    /// Whether the log has skipped most of its entries since the last refill.
    has_skipped: bool,
    /// Whether it has a watermark, and has grown.
    is_stream: bool,
    /// Whether the topic in `slot` has a reserve.
    has_reserve: bool,
    slot: TopicSlot,
}

/// How a shared tail is opened.
#[derive(Clone, Copy, Debug)]
pub struct Opening {
    /// Its blocks take bodies of at least this size.
    pub body_bytes: usize,
    /// What producers may append.
    pub credit: Credit,
    /// The most bytes that its blocks may offer.
    pub room_bytes: u64,
}

/// The state of an open tail, as of the last reconciliation.
#[derive(Clone, Copy, Debug)]
pub struct TailView {
    /// Identifies this opening. See [`Ids::credit`](crate::Ids::credit).
    pub opening: u64,
    /// What producers may append.
    pub credit: Credit,
    /// The ordinal of the first of its entries that a lease can start at.
    pub first: u64,
    /// The ordinal of the first entry of the current block.
    pub block_first: u64,
}

/// The entries that one call has counted into the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reconciled {
    /// The number of entries.
    pub entries: u64,
    /// The number of their messages.
    pub messages: u64,
    /// The size of their bodies.
    pub bytes: u64,
    /// If any of them may have a deadline, a time before which none does.
    pub deadline_ms: Option<u64>,
    /// Whether any of them may have an id.
    pub has_ids: bool,
    /// Whether senders have written entries to spools since the last call, or are doing so. Those can be earlier ones,
    /// and are committed only with a [fold](crate::Spooling::fold) or with other entries.
    pub has_spooled: bool,
}

/// Consecutive entries of one block.
#[derive(Debug)]
pub struct TailRun {
    /// The block.
    pub block: Arc<EntryBuf>,
    /// The slot of the first entry.
    pub first_slot: u32,
    /// The number of entries.
    pub count: u32,
    /// Their totals, if they are a whole block that has a successor.
    known: Option<Totals>,
}

impl TailRun {
    /// Returns the sums of their messages and of their bytes.
    #[must_use]
    #[inline]
    pub fn totals(&self) -> (u64, u64) {
        let count = || (self.block).totals(self.first_slot..self.first_slot + self.count);
        let totals = self.known.map_or_else(count, |it| (it.messages, it.bytes));
        debug_assert_eq!(totals, count());
        totals
    }
}

/// Records the highest sequence id of each producer among the entries in `slots`.
fn record_ids(buffer: &EntryBuf, slots: Range<u32>, sequences: &mut Sequences) {
    // The ids of an appender rise. So the search runs backwards, and with one producer it ends at the
    // first id that it finds.
    let numberings = buffer.shared_block().header().summary.numberings();
    let metas = slots.rev().map(|slot| buffer.meta(slot));
    let mut last = None;
    for meta in metas
        .take_while(|_| numberings > 0)
        .filter(|it| it.is_numbered)
    {
        if last.replace(meta.producer) != Some(meta.producer) {
            sequences.appended(meta.producer, meta.sequence);
        }
        if numberings == 1 {
            break;
        }
    }
}

/// Returns the time between two refills below which a tail's spares grow.
///
/// With hundreds of tails, each may need a refill only now and then, and yet all of them together keep
/// the shard so busy that producers run out of blocks. So the time rises with their number.
fn grow_ns(cache: &Cache) -> u64 {
    (cache.open_tails() * REFILL_GAP_NS).clamp(GROW_NS, REST_NS)
}

impl OpenTail {
    fn spares_wanted(&self) -> usize {
        (self.spare_bytes / class_bytes(self.class)).max(1)
    }

    fn use_spare(&mut self) -> Option<Spare> {
        let spare = self.spares.pop_front()?;
        self.has_demand = true;
        Some(spare)
    }

    /// Returns the number of spares after a refill. A memory topic has its whole reserve on top.
    fn spares_max(&self, cache: &Cache) -> usize {
        let reserved = match self.uses_reserve() && self.owner.is_some() {
            true => cache.reserves().bytes_of(self.slot) as usize / class_bytes(self.class),
            false => 0,
        };
        self.spares_wanted().max(reserved)
    }

    fn needs_refill(&self, cache: &Cache) -> bool {
        self.spares.len() + self.spares_wanted().div_ceil(2) <= self.spares_max(cache)
    }

    fn next_origin(&self) -> Origin {
        let number = self.shared.next_number();
        Origin {
            number,
            zero: self.zero,
            is_refill_due: number.is_multiple_of(self.spares_wanted().div_ceil(2) as u64),
            opening: self.opening,
            credit: self.credit,
            ..Origin::default()
        }
    }

    fn uses_reserve(&self) -> bool {
        self.has_reserve && self.class == CLASS_GROW_MAX
    }

    /// Changes to the large blocks of a reserve, unless a quota or the log has no room for two of them.
    fn grow_into_reserve(&mut self, room_bytes: u64, cache: &Cache) {
        if self.has_reserve && room_bytes >= 2 * class_bytes(CLASS_GROW_MAX) as u64 {
            let least = SPARE_BYTES_MAX.min(cache.reserves().bytes_of(self.slot) as usize / 4);
            (self.class, self.spare_bytes) = (CLASS_GROW_MAX, self.spare_bytes.max(least));
        }
    }

    fn reserved_block(&self, cache: &mut Cache) -> Option<Spare> {
        let reserves = self.uses_reserve().then_some(cache.reserves_mut())?;
        reserves.take(self.slot, || self.next_origin())
    }

    /// Links blocks after the last one, as long as there is room and `next` returns one.
    fn add_spares(
        &mut self,
        current: &Arc<EntryBuf>,
        room_bytes: &mut u64,
        mut next: impl FnMut(&OpenTail) -> Option<Spare>,
    ) {
        let mut is_awaited = false;
        while let Some(left) = room_bytes.checked_sub(class_bytes(self.class) as u64)
            && let Some(spare) = next(self)
        {
            let last = self.spares.back().map_or(current, Spare::entries);
            last.link(Some(spare.entries()));
            // A consumer that reaches a seal without a link cannot register in any cell, so nobody
            // else would wake it. This fence pairs with the one in `LeaseReader::enter_next_block`:
            // either the consumer sees the link, or we see the seal.
            fence(Ordering::SeqCst);
            is_awaited |= last.shared_block().is_sealed();
            self.spares.push_back(spare);
            *room_bytes = left;
        }
        // The seal does not record who is waiting, so wake every lease.
        match self.shared.has_watermark() {
            true => self.is_awaited |= is_awaited,
            false if is_awaited => self.shared.wake(u64::MAX),
            false => {}
        }
    }

    /// `charged` is what the entries of the topic take of the backlog.
    fn new_block(&self, charged: u64, cache: &mut Cache) -> Option<Spare> {
        let mut origin = Origin {
            keeper_budget: (self.owner.is_none()).then(|| Arc::clone(cache.keeper_budget())),
            ..self.next_origin()
        };
        match self.owner {
            Some(owner) => {
                let blocks_per_write = WRITE_BYTES.div_ceil(class_bytes(self.class)) as u64;
                origin.is_refill_due |=
                    !self.has_skipped && origin.number.is_multiple_of(blocks_per_write);
                cache.take_mapped(self.class, origin, owner)
            }
            None if self.shared.has_watermark() => Some(cache.take_pinned(self.class, origin)),
            None => {
                let spares = self.spares.len() as u64 * shared_charge(self.class);
                cache.take_spare(self.class, origin, charged + spares)
            }
        }
    }

    /// Doubles the spares, or quadruples them if producers have used them all. One of many tails has
    /// started smaller and waits longer for its refills, so it then grows eightfold.
    fn grow(&mut self, cache: &mut Cache) {
        if self.shared.has_watermark() && !std::mem::replace(&mut self.is_stream, true) {
            cache.count_streams(1);
        }
        let factor = match cache.open_tails() {
            _ if !self.spares.is_empty() => 2,
            ..=CROWD_TAILS => 4,
            _ => 8,
        };
        let most = match self.owner {
            // The blocks of durable topics take log space, which has to suffice for new tails too.
            Some(_) => SPARE_BYTES_MAX / cache.open_tails() as usize,
            None if self.shared.has_watermark() => SPARE_BYTES_MAX / cache.streams() as usize,
            None => SPARE_BYTES_MAX.min(cache.spare_share()),
        };
        self.spare_bytes = (factor * self.spare_bytes).min(most).max(BYTES_MIN);
        let class = class_for(self.spare_bytes / SPARES_BEFORE_GROWTH + 1).saturating_sub(1);
        let class = class.clamp(self.class.max(class_for(BYTES_MIN)), CLASS_GROW_MAX);
        if is_available(class, self.owner) {
            self.class = class;
        }
    }
}

/// The tail file has blocks of only some size classes.
fn is_available(class: u8, owner: Option<Owner>) -> bool {
    owner.is_none() || mapped::index_of(class).is_some()
}

impl Buffers {
    /// Opens a tail at the topic's `end`, whose position is `next`. There must be no open buffer.
    /// With an `owner`, its blocks lie in the tail file. Returns `false` if memory or room is short.
    pub(in crate::topic) fn open_tail(
        &mut self,
        shared: &Arc<SharedTail>,
        (opening, slot, owner): (Opening, TopicSlot, Option<Owner>),
        (end, next, totals): (u64, Position, Totals),
        now_ns: u64,
        cache: &mut Cache,
    ) -> bool {
        let fits = |&class: &u8| {
            opening.body_bytes <= body_bytes_max(class_bytes(class)) && is_available(class, owner)
        };
        let least = match cache.open_tails() {
            ..CROWD_TAILS => BYTES_MIN,
            _ => CROWD_BYTES,
        };
        let class = (class_for(least)..=CLASS_GROW_MAX).find(fits);
        // The first block needs a spare at once.
        let Some(class) = class.filter(|&it| 2 * class_bytes(it) as u64 <= opening.room_bytes)
        else {
            return false;
        };
        let mut tail = OpenTail {
            shared: Arc::clone(shared),
            spares: VecDeque::with_capacity(1),
            opened_at: end,
            zero: Position {
                entry: next.entry.wrapping_sub(end),
                ..next
            },
            opening: shared.next_number() + 1,
            credit: opening.credit,
            owner,
            class,
            spare_bytes: class_bytes(class),
            // The first refill says nothing about the rate.
            refilled_ns: now_ns.wrapping_sub(REST_NS),
            has_demand: true,
            is_awaited: false,
            has_skipped: false,
            is_stream: false,
            has_reserve: cache.reserves().bytes_of(slot) > 0,
            slot,
        };
        tail.grow_into_reserve(opening.room_bytes, cache);
        let Some(block) = tail
            .reserved_block(cache)
            .or_else(|| tail.new_block(self.charged, cache))
        else {
            return false;
        };
        cache.count_tails(1, shared.has_watermark());
        shared.set_opening(tail.opening, &tail.credit);
        self.tail = Some(Box::new(tail));
        self.enter(block, end, totals, cache);
        shared.set_current(Some(self.current().0));
        true
    }

    fn current(&self) -> (&Arc<EntryBuf>, u32) {
        let buf = &self.frozen.back().expect("an open tail has a block").buf;
        (buf.entries(), (buf.end() - buf.first()) as u32)
    }

    /// Makes a spare the current block.
    fn enter(&mut self, spare: Spare, first: u64, before: Totals, cache: &mut Cache) {
        let buf = cache.use_spare(spare, first);
        set_first(buf.entries().shared_block(), first);
        self.charged = self.charged.wrapping_add(buf.backlog_charge());
        self.push_frozen(buf, before);
    }

    /// Counts the entries that were appended after those in `totals`.
    pub(in crate::topic) fn reconcile_tail(
        &mut self,
        totals: Totals,
        sequences: &mut Sequences,
        cache: &mut Cache,
    ) -> Reconciled {
        let mut reconciled = Reconciled::default();
        let mut has_advanced = false;
        while self.tail.is_some() {
            let (buffer, start) = self.current();
            let block = buffer.shared_block();
            let end = start + block.count_records(start);
            let (messages, bytes) = block.totals(start..end);
            reconciled.messages += messages;
            reconciled.bytes += bytes;
            record_ids(buffer, start..end, sequences);
            let deadline_ms = block.header().summary.deadline_ms();
            if start < end && deadline_ms < reconciled.deadline_ms.unwrap_or(u64::MAX) {
                reconciled.deadline_ms = Some(deadline_ms);
            }
            reconciled.has_ids |= start < end && block.header().summary.has_ids();
            // If another record has arrived at `end` since the count, the next call finds it.
            let is_sealed = block.find(end) == Found::Seal;
            reconciled.entries += u64::from(end - start);
            let buf = &mut self.frozen.back_mut().expect("it was just read").buf;
            buf.grow(end - start);
            let next = buf.end();
            // Producers continue in the next spare after a seal, so follow them there.
            let tail = self.tail.as_mut().filter(|_| is_sealed);
            let Some(spare) = tail.and_then(|it| it.use_spare()) else {
                break;
            };
            let before = Totals {
                messages: totals.messages.wrapping_add(reconciled.messages),
                bytes: totals.bytes.wrapping_add(reconciled.bytes),
            };
            self.enter(spare, next, before, cache);
            has_advanced = true;
        }
        if let Some(tail) = self
            .tail
            .as_ref()
            .filter(|it| has_advanced && it.shared.is_open())
        {
            tail.shared.set_current(Some(self.current().0));
        }
        reconciled
    }

    /// See [`crate::Log::tail_run`].
    #[inline]
    pub(crate) fn tail_run(&self, ordinal: u64, max_entries: u32) -> Option<TailRun> {
        let (index, buf) = self.find(ordinal)?;
        let count = ((buf.end() - ordinal) as u32).min(max_entries);
        let is_whole = u64::from(count) == buf.end() - buf.first();
        let next = self.frozen.get(index + 1).filter(|_| is_whole);
        Some(TailRun {
            block: Arc::clone(buf.entries()),
            first_slot: buf.slot_of(ordinal),
            count,
            known: next.map(|it| it.before - self.frozen[index].before),
        })
    }

    /// Calls `visit` with the ids of reconciled entries that are still in their blocks, and with their marks.
    #[inline(always)]
    pub(crate) fn visit_ids(&self, mut ordinals: Range<u64>, mut visit: impl FnMut(SentId, Mark)) {
        while !ordinals.is_empty() {
            let buf = self
                .get(ordinals.start)
                .expect("the entries were just reconciled");
            let (block, end) = (buf.entries().shared_block(), buf.end().min(ordinals.end));
            let slots = buf.slot_of(ordinals.start)..buf.slot_of(end);
            for slot in slots.take_while(|_| block.header().summary.has_ids()) {
                // The records are in the cache of another CPU.
                block.prefetch(slot.wrapping_add(8));
                if let Some((sent, mark)) = id_of(block, slot) {
                    visit(sent, mark);
                }
            }
            ordinals.start = end;
        }
    }

    /// Links new spares in place of those that were used, as long as all blocks that producers can
    /// fill have at most `room_bytes`. Returns `false` if there is no spare.
    pub(crate) fn refill_tail(&mut self, room_bytes: u64, now_ns: u64, cache: &mut Cache) -> bool {
        if (self.tail.as_ref()).is_some_and(|it| !it.has_reserve && !it.needs_refill(cache)) {
            return true;
        }
        // The sum reads every spare, so it is left out where nothing limits them.
        let mut room_bytes = match room_bytes {
            u64::MAX => room_bytes,
            _ => room_bytes.saturating_sub(self.offered_bytes()),
        };
        let (Some(tail), Some(current)) = (&mut self.tail, self.frozen.back()) else {
            return false;
        };
        let current = current.buf.entries();
        tail.grow_into_reserve(room_bytes, cache);
        tail.add_spares(current, &mut room_bytes, |it| it.reserved_block(cache));
        if !tail.needs_refill(cache) {
            return true;
        }
        // While room or memory is short, every turn tries again. That says nothing about the rate.
        if std::mem::take(&mut tail.has_demand) {
            if now_ns.wrapping_sub(tail.refilled_ns) < grow_ns(cache) {
                tail.grow(cache);
            }
            tail.refilled_ns = now_ns;
        }
        let most = tail.spares_max(cache);
        tail.add_spares(current, &mut room_bytes, |it| {
            (it.spares.len() < most).then(|| it.new_block(self.charged, cache))?
        });
        tail.has_skipped = false;
        !tail.spares.is_empty()
    }

    /// Returns the capacity of the blocks that producers can fill.
    pub(crate) fn offered_bytes(&self) -> u64 {
        let Some(tail) = &self.tail else { return 0 };
        let blocks = (tail.spares.iter().map(Spare::entries)).chain([self.current().0]);
        blocks.map(|it| it.capacity() as u64).sum()
    }

    /// Returns the part of a memory topic's [`Buffers::offered_bytes`] that was never written.
    pub(crate) fn untouched_bytes(&self) -> u64 {
        // A block of up to a page has no such part, so the blocks of idle topics need not be read.
        let is_grown =
            |it: &&OpenTail| class_bytes(it.class) > PAGE_BYTES && !it.shared.has_watermark();
        let Some(tail) = self.tail.as_deref().filter(is_grown) else {
            return 0;
        };
        let blocks = (tail.spares.iter().map(Spare::entries)).chain([self.current().0]);
        blocks.map(|it| it.untouched_bytes()).sum()
    }

    /// Updates the labels of a mapped tail's blocks from the ordinal `end` on, and those of its next ones.
    pub(in crate::topic) fn set_owner(&mut self, owner: Owner, end: u64) {
        let spares = self.tail.iter_mut().flat_map(|tail| {
            tail.owner = Some(owner);
            tail.spares.iter().map(Spare::entries)
        });
        // The buffers of a long backlog precede the blocks, and need not be visited.
        let unsynced = self.frozen.iter().rev().map(|it| &it.buf);
        let unsynced = unsynced
            .take_while(|it| it.end() >= end)
            .filter(|it| it.is_mapped());
        let blocks = spares.chain(unsynced.map(FrozenBuf::entries));
        (blocks.filter_map(|it| label_of(it.shared_block())))
            .for_each(|label| label.set_synced_end(owner.synced_end));
    }

    /// Makes the next append tell the shard. Returns `false` if there is something to reconcile.
    pub(crate) fn watch_tail(&self) -> bool {
        let (buffer, end) = self.current();
        self.watch_cell(buffer, end)
    }

    fn watch_cell(&self, buffer: &EntryBuf, slot: u32) -> bool {
        // Nothing can be appended to a full block without a spare, so there is nothing to miss.
        let has_no_spare = self.tail.as_ref().is_some_and(|it| it.spares.is_empty());
        buffer.shared_block().sleep(slot, SHARD)
            || (has_no_spare && buffer.shared_block().find(slot) == Found::Seal)
    }

    /// Like [`Buffers::watch_tail`], for the first append after those that the current block has. Returns the ordinal of
    /// that, or `None` if there is a later block to reconcile or an append came in between.
    pub(crate) fn watch_after_appends(&self) -> Option<u64> {
        let (buffer, end) = self.current();
        let end = end + buffer.shared_block().count_records(end);
        let first = self.frozen.back()?.buf.first();
        self.watch_cell(buffer, end).then(|| first + u64::from(end))
    }

    #[inline]
    pub(crate) fn has_unreconciled_appends(&self) -> bool {
        let (buffer, end) = self.current();
        buffer.shared_block().find(end) != Found::Empty
    }

    /// Counts the entries that were appended since the last reconciliation, until it has found `enough`.
    #[inline]
    pub(crate) fn count_unreconciled(&self, enough: u64) -> u64 {
        let Some(tail) = self.tail.as_ref().filter(|_| enough > 0) else {
            return 0;
        };
        let spares = tail.spares.iter().map(|it| (it.entries(), 0));
        let mut count = 0;
        for (buffer, start) in std::iter::once(self.current()).chain(spares) {
            count += u64::from(buffer.shared_block().count_records(start));
            if count >= enough {
                break;
            }
        }
        count
    }

    /// Returns whether the tail has more than the least memory, and whether it should give it up.
    pub(crate) fn tail_size(&self, now_ns: u64) -> TailSize {
        match &self.tail {
            Some(tail) if tail.has_reserve => TailSize::Least,
            Some(tail) if tail.spare_bytes > BYTES_MIN || class_bytes(tail.class) > BYTES_MIN => {
                match now_ns.wrapping_sub(tail.refilled_ns) {
                    ..REST_NS => TailSize::Grown,
                    SHRINK_NS.. => TailSize::Oversized,
                    since_ns => TailSize::Resting(now_ns + (SHRINK_NS - since_ns)),
                }
            }
            _ => TailSize::Least,
        }
    }

    #[inline(always)]
    pub(crate) fn tail_view(&self) -> Option<TailView> {
        let (tail, current) = self.tail.as_ref().zip(self.frozen.back())?;
        Some(TailView {
            opening: tail.opening,
            credit: tail.credit,
            first: (tail.opened_at.max(self.holes_end)).max(self.frozen[0].buf.first()),
            block_first: current.buf.first(),
        })
    }

    /// Returns whether a refill of a tail with a watermark has to be followed by a wake-up of its producers.
    pub(crate) fn take_awaited(&mut self) -> bool {
        (self.tail.as_mut()).is_some_and(|it| std::mem::take(&mut it.is_awaited))
    }

    /// Wakes every lessee that sleeps. It must follow a `SeqCst` fence.
    pub(crate) fn wake_lessees(&self) {
        if let Some(tail) = &self.tail {
            tail.shared.wake(u64::MAX);
        }
    }

    /// Notes that most entries of a mapped tail are skipped, so that its next blocks need no write of their own.
    pub(in crate::topic) fn expect_skips(&mut self) {
        if let Some(tail) = &mut self.tail {
            tail.has_skipped = true;
        }
    }

    pub(crate) fn free_leases(&self) -> usize {
        self.tail.as_ref().map_or(0, |it| it.shared.free_leases())
    }

    /// See [`crate::Log::grant_lease`].
    pub(crate) fn grant_lease(&self, ordinal: u64, rules: LeaseRules) -> LeaseReader {
        let tail = self.tail.as_ref().filter(|it| it.opened_at <= ordinal);
        let tail = tail.expect("the entries are in the open tail");
        let buf = &self.frozen[self.index_after(ordinal) - 1].buf;
        (tail.shared).grant(
            buf.entries(),
            (ordinal - buf.first()) as u32,
            ordinal,
            rules,
        )
    }

    /// Ends the appends to an open tail. Returns the bits of the readers that have to be woken.
    fn seal_blocks(&self) -> u64 {
        let Some(tail) = &self.tail else { return 0 };
        let (current, end) = self.current();
        let mut sleepers = current.shared_block().seal(end).sleepers;
        for spare in &tail.spares {
            sleepers |= spare.entries().shared_block().seal(0).sleepers;
        }
        sleepers
    }

    /// Seals every block, and counts what producers have appended until then. The leases must be
    /// revoked.
    ///
    /// A producer may be in the middle of an append, and the shard does not wait for it. The append
    /// and the seal compete for the same cell. If the append wins, its entry is counted here. If
    /// the seal wins, the append fails and the entry goes through the ring. The spares are sealed
    /// too, because producers can reach them by their links.
    pub(in crate::topic) fn close_tail(
        &mut self,
        totals: Totals,
        sequences: &mut Sequences,
        cache: &mut Cache,
    ) -> Reconciled {
        let Some(tail) = &self.tail else {
            return Reconciled::default();
        };
        tail.shared.set_current(None);
        cache.count_streams(-i64::from(tail.is_stream));
        let sleepers = self.seal_blocks();
        // A sleeping consumer keeps its block alive. Once woken, it finds its lease revoked and
        // lets go of the block.
        let has_watermark = tail.shared.has_watermark();
        tail.shared.wake_appenders();
        // One that waits for a watermark sleeps on no cell.
        (tail.shared).wake(if has_watermark { u64::MAX } else { sleepers });
        tail.shared.clear_leases();
        tail.shared.set_id_marks(None);
        let reconciled = self.reconcile_tail(totals, sequences, cache);
        self.tail = None;
        cache.count_tails(-1, has_watermark);
        while let Some(empty) = self.frozen.pop_back_if(|it| it.buf.first() == it.buf.end()) {
            self.charged = self.charged.wrapping_sub(empty.buf.backlog_charge());
            cache.release(empty.buf);
        }
        if let Some(last) = self.frozen.back() {
            last.buf.entries().link(None);
        }
        reconciled
    }
}

impl Drop for Buffers {
    /// A shard that panics does not close its tails. A producer must not get a receipt for an append to the
    /// tail file that the next engine has not seen.
    fn drop(&mut self) {
        if self.tail.as_ref().is_some_and(|it| it.owner.is_some()) {
            let _sleepers = self.seal_blocks();
        }
    }
}

/// How much memory an open tail has for its rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TailSize {
    /// The least possible, or its reserve.
    Least,
    /// More, which it uses.
    Grown,
    /// More, which is too much unless it needs a refill before this time.
    Resting(u64),
    /// More than it has needed for a while.
    Oversized,
}
