//! A table in which threads race for the right to append an entry with a given id.
//!
//! A *mark* is an id's fingerprint in one slot of the id's bucket. It stays in that slot until its owner releases
//! it. A thread first claims a slot, and then looks for the same fingerprint in the others. So of two threads with
//! the same id, at least one sees the other and gives up. Both may, and different ids can have the same
//! fingerprint. A failure therefore says only that the id *may* be a duplicate.
//!
//! A producer that finds the mark of its id taken uses its ring, and the shard looks up the id. If
//! there is no such entry, the mark may be that of a preempted producer, so the shard closes the
//! tail and looks again. A mark permits one append to one block, so a producer that finds its block
//! sealed needs a new one.

use crate::sync::{AtomicBool, AtomicU32, Ordering, fence, prefetch_for_write};

const BUCKET_SLOTS: usize = if cfg!(all(test, loom)) { 3 } else { 16 };

/// With this many ids for each bucket, one id in 200,000 finds its bucket full.
const IDS_PER_BUCKET: usize = 4;

#[derive(Debug, Default)]
#[repr(align(64))]
struct Bucket([AtomicU32; BUCKET_SLOTS]);

/// The marks of a set of ids, each of which is a 128-bit hash.
#[derive(Debug)]
pub struct IdMarks {
    buckets: Box<[Bucket]>,
    seed: [u64; 2],
    was_full: AtomicBool,
}

/// The slot of a mark in its table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mark(pub u32);

impl IdMarks {
    /// Creates a table for about `ids` marks. The two odd numbers of `seed` must be secret, or else a sender could
    /// choose ids that share a bucket.
    #[must_use]
    pub fn new(ids: usize, seed: [u64; 2]) -> IdMarks {
        let buckets = ids
            .div_ceil(IDS_PER_BUCKET)
            .clamp(1, u32::MAX as usize / BUCKET_SLOTS);
        IdMarks {
            buckets: (0..buckets).map(|_| Bucket::default()).collect(),
            seed,
            was_full: AtomicBool::new(false),
        }
    }

    /// Returns the number of ids that it is made for.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.buckets.len() * IDS_PER_BUCKET
    }

    /// Returns the size of its slots.
    #[must_use]
    pub fn bytes(&self) -> usize {
        size_of_val(&*self.buckets)
    }

    /// Returns whether an id has ever found its bucket full.
    #[must_use]
    pub fn was_full(&self) -> bool {
        self.was_full.load(Ordering::Relaxed)
    }

    /// Returns the bucket and the fingerprint of an id. No fingerprint is 0, which is an empty slot.
    #[inline(always)]
    fn locate(&self, [low, high]: [u64; 2]) -> (usize, u32) {
        let hash = (low.wrapping_mul(self.seed[0])).wrapping_add(high.wrapping_mul(self.seed[1]));
        let bucket = (u128::from(hash) * self.buckets.len() as u128) >> 64;
        (bucket as usize, (hash as u32).max(1))
    }

    #[inline(always)]
    fn count(&self, bucket: usize, fingerprint: u32) -> u32 {
        let slots = self.buckets[bucket].0.iter();
        slots.fold(0, |count, it| {
            count.wrapping_add((it.load(Ordering::Relaxed) == fingerprint).into())
        })
    }

    #[inline(always)]
    fn claim(&self, bucket: usize, fingerprint: u32) -> Option<Mark> {
        let slots = &self.buckets[bucket].0;
        for step in 0..BUCKET_SLOTS {
            let index = (fingerprint as usize).wrapping_add(step) % BUCKET_SLOTS;
            let slot = &slots[index];
            if slot.load(Ordering::Relaxed) == 0
                && (slot.compare_exchange(0, fingerprint, Ordering::Relaxed, Ordering::Relaxed))
                    .is_ok()
            {
                return Some(Mark((bucket * BUCKET_SLOTS + index) as u32));
            }
        }
        self.was_full.store(true, Ordering::Relaxed);
        None
    }

    /// Starts loading the bucket of an id, which is rarely in the cache.
    #[inline(always)]
    pub fn prefetch(&self, id: [u64; 2]) {
        prefetch_for_write(self.buckets.as_ptr().wrapping_add(self.locate(id).0));
    }

    /// Marks an id, unless it may have a mark already or its bucket is full.
    #[inline(always)]
    #[must_use]
    pub fn try_mark(&self, id: [u64; 2]) -> Option<Mark> {
        let (bucket, fingerprint) = self.locate(id);
        let mark = self.claim(bucket, fingerprint)?;
        // Of two threads that have claimed slots, the later at this fence sees the claim of the other.
        fence(Ordering::SeqCst);
        if self.count(bucket, fingerprint) == 1 {
            return Some(mark);
        }
        self.release(mark);
        None
    }

    /// Marks an id even if it has other marks, unless its bucket is full. A [`IdMarks::try_mark`] is sure to see
    /// this mark only if it happens afterwards.
    #[inline]
    #[must_use]
    pub fn add(&self, id: [u64; 2]) -> Option<Mark> {
        let (bucket, fingerprint) = self.locate(id);
        self.claim(bucket, fingerprint)
    }

    /// Returns whether an id may have a mark.
    #[must_use]
    pub fn may_contain(&self, id: [u64; 2]) -> bool {
        let (bucket, fingerprint) = self.locate(id);
        self.count(bucket, fingerprint) > 0
    }

    /// Removes a mark. Only its owner may do that, and only once.
    #[inline(always)]
    pub fn release(&self, Mark(slot): Mark) {
        let slot = slot as usize;
        self.buckets[slot / BUCKET_SLOTS].0[slot % BUCKET_SLOTS].store(0, Ordering::Relaxed);
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_marked_once_until_its_mark_is_released() {
        let marks = IdMarks::new(1, [1, 1]);
        let first = marks.try_mark([5, 0]).unwrap();
        assert!(marks.may_contain([5, 0]) && !marks.may_contain([6, 0]));
        assert_eq!(marks.try_mark([5, 0]), None);
        let second = marks.add([5, 0]).unwrap();
        marks.release(first);
        assert_eq!(marks.try_mark([5, 0]), None);
        marks.release(second);
        assert!(marks.try_mark([5, 0]).is_some());
    }

    #[test]
    fn a_full_bucket_takes_no_mark_and_says_so() {
        let marks = IdMarks::new(1, [1, 1]);
        assert!((1..=16).all(|id| marks.try_mark([id, 0]).is_some()) && !marks.was_full());
        assert_eq!((marks.try_mark([17, 0]), marks.add([17, 0])), (None, None));
        assert!(marks.was_full());
    }
}
