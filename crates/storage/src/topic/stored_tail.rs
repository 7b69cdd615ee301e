//! The shared tail of a durable topic.
//!
//! Its blocks are the topic's buffers, and the log encodes the entries straight from them. A block is *pinned*
//! until its entries are in the log and no lessee needs it. The two kinds of tail differ in where the blocks lie:
//!
//! | Kind | Blocks | An entry is ready | A block that is unpinned |
//! |---|---|---|---|
//! | Watermarked | In ordinary memory | When it is as durable as its topic, in the log or in a spool | Joins the tail cache |
//! | Mapped | In the tail file | At once, since it survives the process | Returns to the file, and is copied to the tail cache if a subscription lags |

use std::ops::Range;

use crate::cache::Cache;
use crate::entry::{Durability, TopicKey, TopicSlot};
use crate::format::tail::Owner;
use crate::position::Position;
use crate::segment::table::{SegmentSlot, Segments};
use crate::shared_tail::SharedTail;
use crate::shared_tail::spool::Folds;
use crate::topic::TopicState;
use crate::topic::index::Location;
use crate::topic::watermarked::{Ready, WatermarkedTail};

/// It outlives each opening of the tail, whose entries may still be unwritten.
#[derive(Debug)]
pub(crate) struct StoredTail {
    kind: Kind,
    /// No block before this ordinal is pinned.
    pinned_from: u64,
    /// The end of the entries whose commits are complete. The topic counts [skipped](TopicState::skip) entries as
    /// written before that.
    pub(crate) logged: u64,
    /// The first ordinal that a lessee still needs, or `u64::MAX`.
    pub(crate) leased_from: u64,
    /// The first ordinal that a subscription has not acked, or `u64::MAX`.
    pub(crate) unacked_from: u64,
    /// The capacity of the open blocks that the log has last reserved space for.
    pub(crate) reserved_bytes: u64,
}

#[derive(Debug)]
enum Kind {
    Watermarked(WatermarkedTail),
    Mapped(Owner),
}

impl TopicState {
    /// Gives the topic a stored tail, unless it has one.
    fn ensure_stored_tail(&mut self, kind: impl FnOnce(&TopicState) -> Kind) {
        if self.stored_tail.is_none() {
            self.stored_tail = Some(Box::new(StoredTail {
                kind: kind(self),
                pinned_from: self.end,
                logged: self.written,
                leased_from: u64::MAX,
                unacked_from: 0,
                reserved_bytes: 0,
            }));
        }
    }

    /// Gives `tail` the topic's watermark. The topic must have a ledger, which then stays for as long as it is
    /// in this log.
    pub(crate) fn share_watermark(
        &mut self,
        tail: &SharedTail,
        topic: (TopicKey, Durability),
        folds: Option<&mut Folds>,
    ) {
        self.ensure_stored_tail(|it| {
            let mut new = WatermarkedTail::new(it.ready, it.end, it.next);
            new.spooler = folds.map(|it| it.spooler(topic, &new.watermark));
            Kind::Watermarked(new)
        });
        let own = self.watermarked().expect("it is not mapped");
        assert_eq!(own.watermark.ledger(), self.next.ledger);
        tail.set_watermark(&own.watermark, own.spooler.as_ref());
    }

    /// Makes the reconciled entries ready that their senders have written, and returns their number. It also decides
    /// whether the others are left to their senders, which they never are if the tail is closed.
    pub(crate) fn adopt_watermark(&mut self) -> u64 {
        let Some(tail) = &mut self.stored_tail else {
            return 0;
        };
        let Kind::Watermarked(own) = &mut tail.kind else {
            return 0;
        };
        own.is_left_to_senders =
            self.buffers.tail_view().is_some() && own.needs_no_commit(self.end);
        let Some(spooler) = own.used_spooler() else {
            return 0;
        };
        let adopted = own.passed().min(self.end).saturating_sub(self.ready);
        if adopted > 0 {
            self.ready += adopted;
            let ready = Ready::After(spooler.took_ns());
            own.note_ready(self.ready, ready, tail.pinned_from.max(self.first));
        }
        adopted
    }

    /// Returns the position of the last entry that is in a block of the log, or is skipped.
    pub(crate) fn last_encoded(&self) -> Option<Position> {
        let is_encoded = |it: Location| it.segment != SegmentSlot::PENDING;
        let (mut low, mut high) = (self.written, self.end);
        while low < high {
            let middle = low.midpoint(high);
            match self.index.get(middle).is_some_and(is_encoded) {
                true => low = middle + 1,
                false => high = middle,
            }
        }
        self.ledgers.before(low)
    }

    /// Starts to track what a mapped tail needs to know.
    pub(crate) fn prepare_mapped(&mut self, topic: TopicKey) {
        self.ensure_stored_tail(|_| {
            Kind::Mapped(Owner {
                topic,
                synced_end: 0,
            })
        });
    }

    #[inline]
    pub(crate) fn stored_tail(&self) -> Option<&StoredTail> {
        self.stored_tail.as_deref()
    }

    pub(crate) fn stored_tail_mut(&mut self) -> Option<&mut StoredTail> {
        self.stored_tail.as_deref_mut()
    }

    #[inline]
    pub(crate) fn watermarked(&self) -> Option<&WatermarkedTail> {
        match &self.stored_tail()?.kind {
            Kind::Watermarked(tail) => Some(tail),
            Kind::Mapped(_) => None,
        }
    }

    pub(crate) fn watermarked_mut(&mut self) -> Option<&mut WatermarkedTail> {
        match &mut self.stored_tail_mut()?.kind {
            Kind::Watermarked(tail) => Some(tail),
            Kind::Mapped(_) => None,
        }
    }

    /// Returns what the labels of its blocks say, if its tail is mapped.
    #[inline]
    pub(crate) fn owner(&self) -> Option<Owner> {
        match self.stored_tail()?.kind {
            Kind::Watermarked(_) => None,
            Kind::Mapped(owner) => Some(owner),
        }
    }

    /// Makes the entries from the tail file or a replay ready, although they are not written.
    pub(crate) fn set_all_ready(&mut self) {
        self.ready = self.end;
    }

    /// Wakes the receipts and the lessees that the watermark has passed by `now_ns`.
    pub(crate) fn announce_watermark(&mut self, now_ns: u64) {
        if let Some(tail) = &mut self.stored_tail
            && let Kind::Watermarked(watermarked) = &mut tail.kind
        {
            watermarked.watermark.wake();
            self.buffers.wake_lessees();
            match self.buffers.tail_view() {
                Some(_) => {
                    let needed_from = tail.pinned_from.max(self.first);
                    watermarked.note_ready(self.ready, Ready::At(now_ns), needed_from);
                }
                None => watermarked.forget_ready_times(),
            }
        }
    }

    /// Notes in a mapped tail's blocks that the entries before the ordinal `end` are synced.
    ///
    /// Recovery replays a block only if it continues the topic. Usually the log shows that. But once
    /// the previous entry is acked and its segment is freed, the log may have no trace of it.
    #[inline]
    pub(super) fn note_synced(&mut self, end: u64) {
        if let Some(Kind::Mapped(owner)) = self.stored_tail.as_mut().map(|it| &mut it.kind) {
            owner.synced_end = self.next.entry.saturating_sub(self.end - end);
            self.buffers.set_owner(*owner, end);
        }
    }

    /// Returns the end of the entries whose buffers can be released. After a crash, the blocks of skipped
    /// entries stand in for the record of the skip until that is written.
    #[inline]
    pub(super) fn releasable_end(&self) -> u64 {
        (self.stored_tail()).map_or(self.first, |it| it.logged.min(self.first))
    }

    /// Unpins the blocks that are in the log and that no lessee needs.
    pub(crate) fn unpin_blocks(&mut self, slot: TopicSlot, cache: &mut Cache) {
        self.buffers.trim(self.releasable_end(), cache);
        if let Some(tail) = &mut self.stored_tail {
            // A lessee at the end of a block still needs its link.
            let ordinals = tail.pinned_from..(tail.logged + 1).min(tail.leased_from);
            let unacked_from = tail.unacked_from.max(self.first);
            tail.pinned_from = self.buffers.unpin(slot, ordinals, unacked_from, cache);
        }
    }

    /// Returns whether blocks are short, and a lessee keeps the oldest pinned one although that is in the log.
    pub(crate) fn has_lagging_lessee(&self, cache: &Cache) -> bool {
        self.stored_tail().is_some_and(|tail| {
            let is_short = match tail.kind {
                Kind::Watermarked(_) => cache.has_too_many_pinned(),
                Kind::Mapped(_) => cache.lacks_mapped_blocks(),
            };
            let oldest = || self.buffers.get(tail.pinned_from.max(self.first));
            is_short
                && oldest().is_some_and(|it| (tail.leased_from..tail.logged).contains(&it.end()))
        })
    }

    /// Returns whether ready entries can be left out of the log. Those with sequences or ids cannot, because the log
    /// keeps these with them.
    pub(crate) fn can_skip(&self) -> bool {
        self.buffers.tail_view().is_some()
            && self.sequences.is_empty()
            && (self.owner().is_some() || self.ids.is_none())
    }

    /// Trims the entries before `end`, although some are not written.
    pub(crate) fn skip(&mut self, end: u64, cache: &mut Cache, segments: &mut Segments) {
        if end - self.written >= self.end - end {
            self.buffers.expect_skips();
        }
        self.written = end;
        self.trim_stored(end, cache, segments);
    }

    /// Adds reconciled entries to the index, from the first of `ordinals` up to the end of its block at most.
    /// Stops before they take more than `room` bytes of the log with `extra_bytes` for each, but takes at least `least`
    /// of them. Returns their number and their own bytes.
    pub(crate) fn index_appended(
        &mut self,
        ordinals: Range<u64>,
        (mut room, extra_bytes): (usize, usize),
        least: u32,
    ) -> (u32, usize) {
        let buf = self.buffers.get(ordinals.start);
        let buf = buf.expect("unwritten entries stay in memory");
        let (block, first) = (&**buf.entries(), buf.slot_of(ordinals.start));
        let (mut count, mut bytes) = (0, 0);
        for slot in first..buf.slot_of(buf.end().min(ordinals.end)) {
            // The records are in the cache of the producer's CPU.
            block.prefetch(slot.wrapping_add(8));
            let meta = block.meta(slot);
            room = room.saturating_sub(extra_bytes);
            if bytes + meta.stored_bytes() > room && count >= least {
                break;
            }
            let location = Location::new(SegmentSlot::PENDING, 0, meta.bytes, meta.messages);
            self.index.push(location, &meta.hints());
            (count, bytes) = (count + 1, bytes + meta.stored_bytes());
        }
        (count, bytes)
    }
}
