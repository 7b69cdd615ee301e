//! The keys that have no job, but have yet to regain the burst of their rate.
//!
//! If such a key were forgotten, its next job would get a new burst. Under a slow rate there can be
//! very many of them, so only the time at which each bucket is full again is kept.

use pelton_ordered::OrderedMap;

/// The memory of a bucket, in a map that is two thirds full.
const BUCKET_BYTES: u64 = 24;
/// The buckets that one step of a sweep examines.
const SWEPT_MAX: usize = 4_096;
/// The least pause after a sweep, and what each bucket adds to it. That bounds their share of the CPU.
const PAUSE_NS_MIN: u64 = 100_000_000;
const PAUSE_NS_PER_BUCKET: u64 = 2_000;

/// The hash of a key, and the index of one of its buckets.
type Bucket = (u32, u8);

#[derive(Debug, Default)]
pub(super) struct Resting {
    full_at_ns: OrderedMap<Bucket, u64>,
    /// The earliest of those times, apart from the buckets that a running sweep has yet to reach.
    earliest_ns: Option<u64>,
    /// Where that sweep continues.
    next: Option<Bucket>,
    not_before_ns: u64,
}

impl Resting {
    pub(super) fn buckets(&self) -> u64 {
        self.full_at_ns.len() as u64
    }

    pub(super) fn bytes(&self) -> u64 {
        self.buckets() * BUCKET_BYTES
    }

    pub(super) fn insert(&mut self, bucket: Bucket, full_at_ns: u64) {
        self.full_at_ns.insert(bucket, full_at_ns);
        self.note(full_at_ns);
    }

    fn note(&mut self, full_at_ns: u64) {
        self.earliest_ns = Some(full_at_ns.min(self.earliest_ns.unwrap_or(u64::MAX)));
    }

    pub(super) fn has(&self, hash: u32) -> bool {
        self.full_at_ns
            .range((hash, 0)..=(hash, u8::MAX))
            .next()
            .is_some()
    }

    /// Removes a bucket, and returns when it is full.
    pub(super) fn take(&mut self, bucket: Bucket) -> Option<u64> {
        self.full_at_ns.remove(&bucket)
    }

    /// Returns when [`Resting::sweep`] next has work.
    pub(super) fn next_sweep_ns(&self) -> Option<u64> {
        let due_ns = self.next.map(|_| 0).or(self.earliest_ns);
        (due_ns.filter(|_| !self.full_at_ns.is_empty())).map(|it| it.max(self.not_before_ns))
    }

    /// Forgets some buckets that are full, if that is due.
    pub(super) fn sweep(&mut self, now_ns: u64) {
        if self.next_sweep_ns().is_none_or(|it| it > now_ns) {
            return;
        }
        if self.next.is_none() {
            self.earliest_ns = None;
        }
        let mut rest = self.full_at_ns.range(self.next.unwrap_or_default()..);
        let step = Vec::from_iter(
            rest.by_ref()
                .take(SWEPT_MAX)
                .map(|(&bucket, &ns)| (bucket, ns)),
        );
        self.next = rest.next().map(|it| *it.0);
        for (bucket, full_at_ns) in step {
            match full_at_ns <= now_ns {
                true => drop(self.full_at_ns.remove(&bucket)),
                false => self.note(full_at_ns),
            }
        }
        // A timer that is due at once would fire again in this turn.
        self.not_before_ns = match self.next {
            Some(_) => now_ns + 1,
            None => now_ns + PAUSE_NS_MIN + self.buckets() * PAUSE_NS_PER_BUCKET,
        };
    }
}
