//! A table in which threads race for the right to append an entry with a given id.
//!
//! A *mark* is an id's fingerprint in one slot of the id's bucket, or of a later one if that is full. It stays in that
//! slot until its owner releases it. Each bucket counts the marks that have passed it, so a search ends at the first
//! that none has passed.
//!
//! A thread first occupies a slot, and then looks for the same fingerprint in the others. So of two threads with
//! the same id, at least one sees the other and gives up. Both may, and different ids can have the same
//! fingerprint. A failure therefore says only that the id *may* be a duplicate.
//!
//! A producer that finds the mark of its id taken uses its ring, and the shard looks up the id. If
//! there is no such entry, the mark may be that of a preempted producer, so the shard closes the
//! tail and looks again. A mark permits one append to one block, so a producer that finds its block
//! sealed needs a new one.

use std::ops::ControlFlow;

use crate::sync::{AtomicU32, Ordering, fence, prefetch_for_write};

const BUCKET_SLOTS: usize = if cfg!(all(test, loom)) { 1 } else { 15 };

/// The numbers of [`Mark`] that a bucket takes.
const BUCKET_MARKS: usize = 16;

/// With this many ids for each bucket, nine of ten searches read only one.
const IDS_PER_BUCKET: usize = 10;

/// A producer gives up after this many full buckets.
const PROBES_MAX: usize = 16;

#[derive(Debug, Default)]
#[repr(align(64))]
struct Bucket {
    slots: [AtomicU32; BUCKET_SLOTS],
    /// The marks in later buckets whose search begins here or earlier.
    passed: AtomicU32,
}

/// The marks of a set of ids, each of which is a 128-bit hash. The last 32 bits of that are ignored.
#[derive(Debug)]
pub struct IdMarks {
    buckets: Vec<Bucket>,
    /// The length of `buckets` once all are cleared.
    count: usize,
    seed: [u64; 2],
}

/// The slot of a mark in its table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mark(pub u32);

impl IdMarks {
    /// Allocates a table for `ids` marks, which has slots for half as many again. It cannot be used until it is
    /// [cleared](IdMarks::clear). The two odd numbers of `seed` must be secret, or else a sender could
    /// choose ids that share a bucket.
    #[must_use]
    pub fn allocate(ids: usize, seed: [u64; 2]) -> IdMarks {
        let count = (ids.div_ceil(IDS_PER_BUCKET)).clamp(1, u32::MAX as usize / BUCKET_MARKS);
        IdMarks {
            buckets: Vec::with_capacity(count),
            count,
            seed,
        }
    }

    /// Clears up to `buckets` more of a new table, and returns the number of marks that are cleared by now. Doing
    /// that in steps spreads the page faults of a large table.
    pub fn clear(&mut self, buckets: usize) -> usize {
        let len = self.buckets.len().saturating_add(buckets).min(self.count);
        self.buckets.resize_with(len, Bucket::default);
        len * BUCKET_MARKS
    }

    /// Returns the number of ids that it is made for.
    #[must_use]
    #[inline]
    pub fn capacity(&self) -> usize {
        self.count * IDS_PER_BUCKET
    }

    /// Returns a number that is above that of each mark. The table takes four bytes for each.
    #[must_use]
    #[inline]
    pub fn marks_end(&self) -> usize {
        self.count * BUCKET_MARKS
    }

    /// Returns the bucket and the fingerprint of an id. No fingerprint is 0, which is an empty slot.
    #[inline(always)]
    fn locate(&self, [low, high]: [u64; 2]) -> (usize, u32) {
        let high = u64::from(high as u32);
        let hash = (low.wrapping_mul(self.seed[0])).wrapping_add(high.wrapping_mul(self.seed[1]));
        let bucket = (u128::from(hash) * self.count as u128) >> 64;
        (bucket as usize, (hash as u32).max(1))
    }

    #[inline(always)]
    fn after(&self, bucket: usize) -> usize {
        if bucket + 1 == self.count {
            0
        } else {
            bucket + 1
        }
    }

    /// Calls `visit` with each mark that has the fingerprint of an id, until that breaks.
    #[inline(always)]
    pub fn search<T>(
        &self,
        id: [u64; 2],
        mut visit: impl FnMut(Mark) -> ControlFlow<T>,
    ) -> Option<T> {
        let (mut at, fingerprint) = self.locate(id);
        for _ in 0..self.count {
            let bucket = &self.buckets[at];
            let mut found = (bucket.slots.iter().rev()).fold(0u32, |bits, it| {
                bits << 1 | u32::from(it.load(Ordering::Relaxed) == fingerprint)
            });
            while found != 0 {
                let mark = Mark((at * BUCKET_MARKS) as u32 + found.trailing_zeros());
                if let ControlFlow::Break(value) = visit(mark) {
                    return Some(value);
                }
                found &= found - 1;
            }
            if bucket.passed.load(Ordering::Relaxed) == 0 {
                break;
            }
            at = self.after(at);
        }
        None
    }

    /// Adds `change` to the count of each bucket from `home` up to that of `mark`.
    #[inline(always)]
    fn pass(&self, mut home: usize, Mark(slot): Mark, change: u32) {
        while home != slot as usize / BUCKET_MARKS {
            (self.buckets[home].passed).fetch_add(change, Ordering::Relaxed);
            home = self.after(home);
        }
    }

    /// Fills an empty slot of one of the next `probes` buckets, if `fill` succeeds.
    #[inline(always)]
    fn occupy(
        &self,
        id: [u64; 2],
        probes: usize,
        fill: impl Fn(&AtomicU32, u32) -> bool,
    ) -> Option<Mark> {
        let (home, fingerprint) = self.locate(id);
        let mut at = home;
        for _ in 0..probes.min(self.count) {
            for (index, slot) in self.buckets[at].slots.iter().enumerate() {
                if slot.load(Ordering::Relaxed) == 0 && fill(slot, fingerprint) {
                    let mark = Mark((at * BUCKET_MARKS + index) as u32);
                    self.pass(home, mark, 1);
                    return Some(mark);
                }
            }
            at = self.after(at);
        }
        None
    }

    #[inline(always)]
    fn race(slot: &AtomicU32, fingerprint: u32) -> bool {
        (slot.compare_exchange(0, fingerprint, Ordering::Relaxed, Ordering::Relaxed)).is_ok()
    }

    /// Starts loading the bucket of an id, which is rarely in the cache. Returns its first mark.
    #[inline(always)]
    pub fn prefetch(&self, id: [u64; 2]) -> Mark {
        let home = self.locate(id).0;
        prefetch_for_write(self.buckets.as_ptr().wrapping_add(home));
        Mark((home * BUCKET_MARKS) as u32)
    }

    /// Marks an id, unless it may have a mark already or the table is nearly full.
    #[inline(always)]
    #[must_use]
    pub fn try_mark(&self, id: [u64; 2]) -> Option<Mark> {
        let mark = self.occupy(id, PROBES_MAX, IdMarks::race)?;
        // Of two threads that have occupied slots, the later at this fence sees the slot of the other.
        fence(Ordering::SeqCst);
        let other = self.search(id, |it| match it == mark {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(()),
        });
        if other.is_none() {
            return Some(mark);
        }
        self.release(id, mark);
        None
    }

    /// Marks an id even if it has other marks, unless the table is full. A [`IdMarks::try_mark`] is sure to see
    /// this mark only if it happens afterwards.
    #[inline]
    #[must_use]
    pub fn add(&self, id: [u64; 2]) -> Option<Mark> {
        self.occupy(id, usize::MAX, IdMarks::race)
    }

    /// Like [`IdMarks::add`], and faster because no other thread has the table.
    #[inline]
    #[must_use]
    pub fn add_alone(&mut self, id: [u64; 2]) -> Option<Mark> {
        self.occupy(id, usize::MAX, |slot, fingerprint| {
            slot.store(fingerprint, Ordering::Relaxed);
            true
        })
    }

    /// Returns whether an id may have a mark.
    #[must_use]
    pub fn may_contain(&self, id: [u64; 2]) -> bool {
        self.search(id, ControlFlow::Break).is_some()
    }

    /// Removes the mark of an id. Only its owner may do that, and only once.
    #[inline(always)]
    pub fn release(&self, id: [u64; 2], mark: Mark) {
        let slot = mark.0 as usize;
        self.buckets[slot / BUCKET_MARKS].slots[slot % BUCKET_MARKS].store(0, Ordering::Relaxed);
        self.pass(self.locate(id).0, mark, u32::MAX);
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    /// With this seed, the search for any small id begins at the first bucket.
    fn table(ids: usize) -> IdMarks {
        let mut marks = IdMarks::allocate(ids, [1, 1]);
        assert_eq!(marks.clear(usize::MAX), marks.marks_end());
        marks
    }

    #[test]
    fn an_id_is_marked_once_until_its_mark_is_released() {
        let marks = table(1);
        let first = marks.try_mark([5, 0]).unwrap();
        assert!(marks.may_contain([5, 0]) && !marks.may_contain([6, 0]));
        assert_eq!(marks.try_mark([5, 0]), None);
        let second = marks.add([5, 0]).unwrap();
        marks.release([5, 0], first);
        assert_eq!(marks.try_mark([5, 0]), None);
        marks.release([5, 0], second);
        assert!(marks.try_mark([5, 0]).is_some());
    }

    #[test]
    fn a_mark_beyond_a_full_bucket_is_found_after_that_has_emptied() {
        let marks = table(30);
        let all = Vec::from_iter((1..=45).map(|id| ([id, 0], marks.try_mark([id, 0]).unwrap())));
        assert_eq!((marks.try_mark([46, 0]), marks.add([46, 0])), (None, None));
        for (id, mark) in all {
            assert_eq!(marks.try_mark(id), None);
            marks.release(id, mark);
            assert!(!marks.may_contain(id));
        }
        let mut counts = marks.buckets.iter().map(|it| &it.passed);
        assert!(counts.all(|it| it.load(Ordering::Relaxed) == 0));
    }
}
