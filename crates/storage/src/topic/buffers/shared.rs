//! The log's side of a shared tail: offers blocks, and counts the entries in them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};

use pelton_rings::Found;

use super::{Buffers, Frozen};
use crate::cache::buffer::EntryBuf;
use crate::cache::pool::{CLASS_GROW_MAX, class_bytes, class_for};
use crate::cache::record::Origin;
use crate::cache::{Cache, Spare};
use crate::position::Position;
use crate::shared_tail::{LeaseReader, SHARD, SharedTail, body_bytes_max};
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
/// The spares grow if they are refilled more often than this.
const GROW_NS: u64 = 10_000_000;
/// A tail that has grown rests, and then is too large, if it needed no refill for this long.
const REST_NS: u64 = 50_000_000;
const SHRINK_NS: u64 = 1_000_000_000;

/// A shared tail while it is open. Its current block is the last of [`Buffers::frozen`].
#[derive(Debug)]
pub(super) struct OpenTail {
    shared: Arc<SharedTail>,
    /// The blocks that are linked after the current one.
    spares: VecDeque<Spare>,
    /// The ordinal of the first entry.
    pub(super) opened_at: u64,
    /// See [`Origin::zero`].
    zero: Position,
    /// The size class of new blocks, which never falls.
    class: u8,
    spare_bytes: usize,
    refilled_ns: u64,
}

/// The entries that one call has counted into the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Settled {
    /// The number of entries.
    pub entries: u64,
    /// The number of their messages.
    pub messages: u64,
    /// The size of their bodies.
    pub bytes: u64,
}

impl OpenTail {
    fn spares_wanted(&self) -> usize {
        (self.spare_bytes / class_bytes(self.class)).max(1)
    }

    fn new_block(&self, cache: &mut Cache) -> Option<Spare> {
        let number = self.shared.next_number();
        let origin = Origin {
            number,
            zero: self.zero,
            is_refill_due: number.is_multiple_of(self.spares_wanted().div_ceil(2) as u64),
            ..Origin::default()
        };
        cache.take_spare(self.class, origin)
    }

    /// Doubles the spares, or quadruples them if producers have used them all.
    fn grow(&mut self, cache: &Cache) {
        let factor = if self.spares.is_empty() { 4 } else { 2 };
        let most = SPARE_BYTES_MAX.min(cache.spare_share());
        self.spare_bytes = (factor * self.spare_bytes).min(most).max(BYTES_MIN);
        let class = class_for(self.spare_bytes / SPARES_BEFORE_GROWTH + 1).saturating_sub(1);
        self.class = class.clamp(self.class.max(class_for(BYTES_MIN)), CLASS_GROW_MAX);
    }
}

impl Buffers {
    /// Opens a tail that takes bodies of `body_bytes`, at the topic's `end`, whose position is
    /// `next`. There must be no open buffer. Returns `false` if memory is short.
    pub(in crate::topic) fn open_tail(
        &mut self,
        shared: &Arc<SharedTail>,
        body_bytes: usize,
        (end, next, totals): (u64, Position, Totals),
        now_ns: u64,
        cache: &mut Cache,
    ) -> bool {
        let fits = |class: &u8| body_bytes <= body_bytes_max(class_bytes(*class));
        let least = match cache.open_tails() {
            ..CROWD_TAILS => BYTES_MIN,
            _ => CROWD_BYTES,
        };
        let Some(class) = (class_for(least)..=CLASS_GROW_MAX).find(fits) else {
            return false;
        };
        let tail = OpenTail {
            shared: Arc::clone(shared),
            spares: VecDeque::new(),
            opened_at: end,
            zero: Position {
                entry: next.entry.wrapping_sub(end),
                ..next
            },
            class,
            spare_bytes: class_bytes(class),
            // The first refill says nothing about the rate.
            refilled_ns: now_ns.wrapping_sub(GROW_NS),
        };
        let Some(block) = tail.new_block(cache) else {
            return false;
        };
        cache.count_tails(1);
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
        let origin = buf.entries().shared_block().header();
        origin.first.store(first, Ordering::Relaxed);
        self.charged = self.charged.wrapping_add(buf.backlog_charge());
        let charged = self.charged;
        self.frozen.push_back(Frozen {
            buf,
            before,
            charged,
        });
    }

    /// Counts the entries that were appended after those in `totals`.
    pub(in crate::topic) fn settle_tail(&mut self, totals: Totals, cache: &mut Cache) -> Settled {
        let mut settled = Settled::default();
        let mut has_advanced = false;
        while self.tail.is_some() {
            let (buffer, start) = self.current();
            let block = buffer.shared_block();
            let end = start + block.count_records(start);
            let (messages, bytes) = block.totals(start..end);
            settled.messages += messages;
            settled.bytes += bytes;
            let is_sealed = block.find(end) == Found::Seal;
            settled.entries += u64::from(end - start);
            let buf = &mut self.frozen.back_mut().expect("it was just read").buf;
            buf.grow(end - start);
            let next = buf.end();
            let tail = self.tail.as_mut().filter(|_| is_sealed);
            let Some(spare) = tail.and_then(|it| it.spares.pop_front()) else {
                break;
            };
            let before = Totals {
                messages: totals.messages.wrapping_add(settled.messages),
                bytes: totals.bytes.wrapping_add(settled.bytes),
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
        settled
    }

    /// Links new spares in place of those that were used. Returns `false` if there is none.
    pub(crate) fn refill_tail(&mut self, now_ns: u64, cache: &mut Cache) -> bool {
        let (Some(tail), Some(current)) = (&mut self.tail, self.frozen.back()) else {
            return false;
        };
        if tail.spares.len() > tail.spares_wanted() / 2 {
            return true;
        }
        if now_ns.wrapping_sub(tail.refilled_ns) < GROW_NS {
            tail.grow(cache);
        }
        tail.refilled_ns = now_ns;
        let mut is_awaited = false;
        while tail.spares.len() < tail.spares_wanted()
            && let Some(spare) = tail.new_block(cache)
        {
            let last = tail
                .spares
                .back()
                .map_or(current.buf.entries(), Spare::entries);
            last.link(Some(spare.entries()));
            // Pairs with the fence of a consumer that has found the seal and no link.
            fence(Ordering::SeqCst);
            is_awaited |= last.shared_block().is_sealed();
            tail.spares.push_back(spare);
        }
        if is_awaited {
            tail.shared.wake(u8::MAX);
        }
        !tail.spares.is_empty()
    }

    /// Makes the next append tell the shard. Returns `false` if there is something to settle.
    pub(crate) fn watch_tail(&self) -> bool {
        let (buffer, end) = self.current();
        buffer.shared_block().sleep(end, SHARD)
    }

    #[inline]
    pub(crate) fn has_unsettled_appends(&self) -> bool {
        let (buffer, end) = self.current();
        buffer.shared_block().find(end) != Found::Empty
    }

    /// Returns whether the tail has more than the least memory, and whether it should give it up.
    pub(crate) fn tail_size(&self, now_ns: u64) -> TailSize {
        match &self.tail {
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

    /// Grants a read lease on the entries from `ordinal` on, if they are all in the tail.
    pub(crate) fn grant_lease(&self, ordinal: u64) -> Option<LeaseReader> {
        let tail = self.tail.as_ref().filter(|it| it.opened_at <= ordinal)?;
        let buf = &self.frozen[self.index_after(ordinal).checked_sub(1)?].buf;
        (tail.shared).grant(buf.entries(), (ordinal - buf.first()) as u32, ordinal)
    }

    /// Seals every block, and counts what producers have appended until then. The leases must be
    /// revoked.
    pub(in crate::topic) fn close_tail(&mut self, totals: Totals, cache: &mut Cache) -> Settled {
        let Some(tail) = &self.tail else {
            return Settled::default();
        };
        tail.shared.set_current(None);
        let (current, end) = self.current();
        let mut sleepers = current.shared_block().seal(end).sleepers;
        for spare in &tail.spares {
            sleepers |= spare.entries().shared_block().seal(0).sleepers;
        }
        // A consumer that wakes lets go of its block.
        tail.shared.wake(sleepers);
        tail.shared.clear_leases();
        let settled = self.settle_tail(totals, cache);
        self.tail = None;
        cache.count_tails(-1);
        while let Some(empty) = self.frozen.pop_back_if(|it| it.buf.first() == it.buf.end()) {
            self.charged = self.charged.wrapping_sub(empty.buf.backlog_charge());
            cache.release(empty.buf);
        }
        if let Some(last) = self.frozen.back() {
            last.buf.entries().link(None);
        }
        settled
    }
}

/// How much memory an open tail has for its rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TailSize {
    /// The least possible.
    Least,
    /// More, which it uses.
    Grown,
    /// More, which is too much unless it needs a refill before this time.
    Resting(u64),
    /// More than it has needed for a while.
    Oversized,
}
