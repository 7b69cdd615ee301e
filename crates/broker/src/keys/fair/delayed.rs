//! The jobs that wait for a redelivery delay, by their keys.
//!
//! They are not in the table of keys, and a key that has no other job leaves that table. So such a job
//! takes little memory even if it has a key of its own.

use pelton_ordered::OrderedSet;

/// The memory of a job, in a set that is two thirds full.
const JOB_BYTES: u64 = 18;

/// The halves of the key's hash are swapped, so that a narrow key is next to its wide ones. The ordinal
/// is split to avoid padding.
type Job = (u32, [u32; 2]);

fn job(hash: u32, ordinal: u64) -> Job {
    (
        hash.rotate_left(16),
        [(ordinal >> 32) as u32, ordinal as u32],
    )
}

#[derive(Debug, Default)]
pub(super) struct Delayed(OrderedSet<Job>);

impl Delayed {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.0.len() as u64 * JOB_BYTES
    }

    pub(super) fn insert(&mut self, hash: u32, ordinal: u64) {
        self.0.insert(job(hash, ordinal));
    }

    pub(super) fn remove(&mut self, hash: u32, ordinal: u64) -> bool {
        self.0.remove(&job(hash, ordinal))
    }

    /// Returns the jobs of a key, oldest first.
    pub(super) fn of(&self, hash: u32) -> impl Iterator<Item = u64> {
        let jobs = self.0.range(job(hash, 0)..=job(hash, u64::MAX));
        jobs.map(|&(_, [high, low])| u64::from(high) << 32 | u64::from(low))
    }

    /// Returns whether a wide key with this lower `half` has a job.
    pub(super) fn has_wide_key(&self, half: u32) -> bool {
        let wide = job(1 << 16 | half, 0)..=job(0xffff << 16 | half, u64::MAX);
        self.0.range(wide).next().is_some()
    }
}
