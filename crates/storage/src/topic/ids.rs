//! The ids of a topic's recent idempotent sends.
//!
//! An id must survive a crash exactly if its entry does. Otherwise a resend would be stored twice, or
//! be dropped although the original is lost. So its record is in the same block as the entry, and a
//! checkpoint includes it only once that block has been encoded.
//!
//! Forgetting is not recorded. Recovery may find ids that had left the window, and they leave it again.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use pelton_rings::{IdMarks, Mark};

use crate::entry::IdHash;
use crate::format::ids::SentId;
use crate::position::Position;
use crate::topic::TopicState;
use crate::topic::buffers::Buffers;
use crate::topic::id_marks::{MarkTable, MarksFit};

/// The memory of one id, in a ring, its buckets and the table of marks.
pub const ID_MEMORY_BYTES: u64 = 128;

const CAPACITY_MIN: usize = 8;
const BUCKETS_PER_ID: usize = 2;

/// A step of the wall clock, which has also changed the apparent age of every id.
///
/// Each thread notices a step by itself, so for a moment new ids can have the time of either clock. The
/// step is therefore applied twice: at once to all ids, and after that moment to those that were sent in it.
#[derive(Clone, Copy, Debug)]
pub struct ClockStep {
    /// Negative for a step back.
    pub ms: i64,
    /// The new clock's time when the shard noticed it.
    pub seen_ms: u64,
    /// Whether this is the second time.
    pub is_settled: bool,
}

impl ClockStep {
    /// All ids whose clock is in doubt were sent within this time of [`ClockStep::seen_ms`].
    pub const DOUBT_MS: u64 = 1_000;

    fn is_near(self, ms: u64) -> bool {
        ms.abs_diff(self.seen_ms) <= ClockStep::DOUBT_MS
    }
}

/// The secret of the bucket function. Anyone can compute the hash of an id, so without it a sender could
/// choose ids that form one long chain.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IdSeed([u64; 2]);

impl IdSeed {
    pub(crate) fn new(random: u128) -> IdSeed {
        // Simulations have small numbers here, which would be poor multipliers.
        let mixed = (!random).wrapping_mul(0x2360_ed05_1fc6_5da4_4385_df64_9fcc_f645);
        IdSeed([mixed as u64 | 1, (mixed >> 64) as u64 | 1])
    }
}

#[derive(Debug)]
struct Link {
    sent: SentId,
    /// The number of the previous id in the same bucket.
    previous: u32,
    /// Valid while there is a table of marks.
    mark: Mark,
}

/// Ids in the order of their positions, with a chain from the newest to the oldest of each bucket.
///
/// Ids are numbered consecutively, and a chain ends at the first number that has left the ring. So
/// forgetting an id unlinks nothing. Once the numbers wrap, a stale one can lead into another chain,
/// which only costs a few comparisons.
#[derive(Debug)]
pub(crate) struct SentIds {
    ring: VecDeque<Link>,
    /// The number of the oldest id.
    start: u32,
    /// The number of each bucket's newest id. The length is a power of two.
    heads: Vec<u32>,
    seed: IdSeed,
    /// The entries up to this one are in blocks.
    stored_through: Option<Position>,
    marks: MarkTable,
}

impl SentIds {
    #[cold]
    fn new(seed: IdSeed) -> SentIds {
        SentIds {
            ring: VecDeque::new(),
            start: 1,
            heads: vec![0; CAPACITY_MIN * BUCKETS_PER_ID],
            seed,
            stored_through: None,
            marks: MarkTable::default(),
        }
    }

    #[inline]
    pub(crate) fn len(&self) -> u64 {
        self.ring.len() as u64
    }

    #[inline]
    fn capacity(&self) -> usize {
        self.heads.len() / BUCKETS_PER_ID
    }

    #[inline]
    fn bucket(&self, IdHash([low, high]): IdHash) -> usize {
        let IdSeed([a, b]) = self.seed;
        let hash = low.wrapping_mul(a).wrapping_add(high.wrapping_mul(b));
        ((u128::from(hash) * self.heads.len() as u128) >> 64) as usize
    }

    /// Returns the latest send with this id.
    #[inline]
    pub(crate) fn find(&self, id: IdHash) -> Option<&SentId> {
        let (mut number, mut end) = (self.heads[self.bucket(id)], self.ring.len());
        while let index = number.wrapping_sub(self.start) as usize
            && index < end
        {
            let link = &self.ring[index];
            if link.sent.id == id {
                return Some(&link.sent);
            }
            (number, end) = (link.previous, index);
        }
        None
    }

    /// Adds the id of the newest entry. It hides an earlier send with that id, which has expired.
    #[inline(always)]
    pub(crate) fn insert(&mut self, sent: SentId) {
        let mark = self.marks.add(sent.id);
        self.push(sent, mark);
    }

    #[inline(always)]
    fn push(&mut self, sent: SentId, mark: Mark) {
        debug_assert!(self.is_after_newest(sent.position));
        let len = self.ring.len();
        if len == self.capacity() {
            self.resize(2 * self.capacity());
        }
        // The ring is the largest part of an id's memory, so it grows in small steps.
        if len == self.ring.capacity() {
            self.ring.reserve_exact(len / 8 + 2);
        }
        let previous = self.replace_head(sent.id, len);
        self.ring.push_back(Link {
            sent,
            previous,
            mark,
        });
    }

    /// Returns the marks of all ids, for a tail that opens on a topic that remembers at most `window` ids.
    pub(super) fn share_marks(&mut self, window: u32) -> Option<Arc<IdMarks>> {
        let size = (window, self.ring.len(), self.seed.0);
        self.marks.share(size, |table| {
            (self.ring.iter_mut())
                .try_for_each(|it| table.add(it.sent.id.0).map(|mark| it.mark = mark))
        })
    }

    pub(super) fn unshare_marks(&mut self) {
        self.marks.unshare(self.ring.len());
    }

    pub(crate) fn marks_fit(&self) -> MarksFit {
        MarksFit {
            is_crowded: self.marks.is_crowded(),
            is_oversized: self.marks.is_oversized(self.ring.len()),
        }
    }

    /// Remembers the ids of the entries that were appended to the shared tail, which `has_closed` or not.
    #[inline(never)]
    pub(super) fn on_reconciled(
        &mut self,
        buffers: &Buffers,
        ordinals: Range<u64>,
        has_closed: bool,
    ) {
        let window = self.marks.window() as usize;
        buffers.visit_ids(
            ordinals,
            #[inline(always)]
            |sent, mark| {
                // Otherwise the ring would grow and shrink again with each burst.
                if self.ring.len() >= window {
                    self.pop_oldest();
                }
                self.push(sent, mark);
            },
        );
        if has_closed {
            self.unshare_marks();
        }
    }

    /// Makes the id at `index` the newest of its bucket. Returns the number of the one that was.
    #[inline(always)]
    fn replace_head(&mut self, id: IdHash, index: usize) -> u32 {
        let bucket = self.bucket(id);
        std::mem::replace(
            &mut self.heads[bucket],
            self.start.wrapping_add(index as u32),
        )
    }

    #[cold]
    fn resize(&mut self, capacity: usize) {
        (self.start, self.heads) = (1, vec![0; capacity * BUCKETS_PER_ID]);
        for index in 0..self.ring.len() {
            self.ring[index].previous = self.replace_head(self.ring[index].sent.id, index);
        }
    }

    fn is_after_newest(&self, position: Position) -> bool {
        (self.ring.back()).is_none_or(|it| it.sent.position < position)
    }

    /// Adds an id that was recovered or copied, unless it is known. They must come oldest first.
    pub(crate) fn restore(&mut self, sent: SentId) {
        if self.is_after_newest(sent.position) {
            self.insert(sent);
        }
        self.on_stored(sent.position);
    }

    pub(super) fn on_stored(&mut self, last: Position) {
        self.stored_through = self.stored_through.max(Some(last));
    }

    #[inline(always)]
    fn pop_oldest(&mut self) {
        if let Some(link) = self.ring.pop_front() {
            self.marks.release(link.mark);
            self.start = self.start.wrapping_add(1);
        }
    }

    #[inline]
    fn forget_oldest(&mut self) {
        self.pop_oldest();
        let len = self.ring.len();
        if self.ring.capacity() > len + len / 4 + 4 {
            self.ring.shrink_to(len + len / 8);
        }
        self.marks.shrink(len);
        // Shrinking at one half would resize again and again for a count that varies around it.
        if self.ring.len() < self.capacity() / 16 * 7 {
            self.resize(self.capacity() / 2);
        }
    }

    /// Forgets the oldest ids until at most `count_max` are left.
    #[inline]
    pub(crate) fn truncate(&mut self, count_max: u64) {
        while self.len() > count_max {
            self.forget_oldest();
        }
    }

    /// Moves the times of the ids to the new clock.
    pub(crate) fn follow(&mut self, step: ClockStep) {
        let mut is_recent = true;
        for Link { sent, .. } in self.ring.iter_mut().rev() {
            if is_recent && step.is_near(sent.publish_ms) {
                continue;
            }
            let moved_ms = sent.publish_ms.saturating_add_signed(step.ms);
            is_recent &= step.is_near(moved_ms);
            if step.is_settled && !is_recent {
                break;
            }
            sent.publish_ms = moved_ms;
        }
    }

    #[inline]
    pub(crate) fn oldest(&self) -> Option<&SentId> {
        Some(&self.ring.front()?.sent)
    }

    /// Returns the ids, oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = SentId> {
        self.ring.iter().map(|it| it.sent)
    }

    /// Returns the ids from a position on that a checkpoint may include, oldest first.
    pub(crate) fn stored_from(&self, from: Position) -> impl Iterator<Item = SentId> {
        let first = self.ring.partition_point(|it| it.sent.position < from);
        (self.ring.range(first..).map(|it| it.sent))
            .take_while(|it| Some(it.position) <= self.stored_through)
    }
}

impl TopicState {
    #[inline]
    pub(crate) fn ids(&self) -> Option<&SentIds> {
        self.ids.as_deref()
    }

    #[inline]
    pub(super) fn ids_mut(&mut self, seed: IdSeed) -> &mut SentIds {
        self.ids.get_or_insert_with(|| Box::new(SentIds::new(seed)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn sent(id: u64, entry: u64) -> SentId {
        SentId {
            id: IdHash([id, 7]),
            position: Position { ledger: 1, entry },
            publish_ms: 0,
        }
    }

    proptest! {
        /// The numbers are about to wrap, so the empty buckets soon point at ids of others.
        #[test]
        fn the_latest_send_of_each_remembered_id_is_found(
            steps in prop::collection::vec((0u64..50, 0usize..400), 1..200),
            window in prop::sample::select(vec![3, 7, 100]),
            seed in any::<u128>(),
        ) {
            let (mut ids, mut model) = (SentIds::new(IdSeed::new(seed)), VecDeque::new());
            ids.start = u32::MAX - 2;
            for (entry, (id, kept)) in (0..).zip(steps) {
                ids.insert(sent(id, entry));
                model.push_back((id, entry));
                while model.len() > kept.min(window) {
                    ids.forget_oldest();
                    model.pop_front();
                }
                prop_assert!(ids.iter().map(|it| it.position.entry).eq(model.iter().map(|it| it.1)));
                for id in 0..50 {
                    let found = ids.find(sent(id, 0).id).map(|it| it.position.entry);
                    prop_assert_eq!(found, model.iter().rfind(|it| it.0 == id).map(|it| it.1));
                }
            }
        }
    }

    #[test]
    fn exactly_the_remembered_ids_have_marks() {
        let mut ids = SentIds::new(IdSeed::new(0));
        for step in 0..2_000 {
            ids.insert(sent(step, step));
            ids.truncate(if step < 1_500 { 1_000 } else { 10 });
            if step % 100 == 0 {
                let marks = ids.share_marks(1_000).unwrap();
                for id in (0..=step).map(|it| sent(it, 0).id) {
                    assert_eq!(marks.may_contain(id.0), ids.find(id).is_some(), "{step}");
                }
                ids.unshare_marks();
            }
        }
    }

    #[test]
    fn the_memory_stays_within_its_charge_as_ids_come_and_go() {
        let mut ids = SentIds::new(IdSeed::new(0));
        for step in 0..10_000 {
            match step < 5_000 {
                true => ids.insert(sent(step, step)),
                false => ids.forget_oldest(),
            }
            let bytes = ids.ring.capacity() * size_of::<Link>() + size_of_val(&ids.heads[..]);
            if step % 500 == 499 {
                ids.share_marks(5_000).unwrap();
                ids.unshare_marks();
            }
            // The smallest table is a part of the tail's own memory.
            let bytes = bytes + ids.marks.bytes().saturating_sub(1 << 10);
            assert!(bytes as u64 <= ids.len().max(4) * ID_MEMORY_BYTES, "{step}");
        }
    }
}
