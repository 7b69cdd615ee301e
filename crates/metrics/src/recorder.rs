//! A buffer for the samples that a shard takes in every turn.

use crate::histogram::{Exact, Histogram, MAX_NS};
use crate::snapshot::SHARD_DIGITS;

/// Each power of two is cut into 2^`HALF_BITS` buckets of equal width. The precision requires one
/// bucket per value below 2 x 10^digits.
const HALF_BITS: u32 = (10_u64.pow(SHARD_DIGITS as u32))
    .next_power_of_two()
    .ilog2();

const BUCKETS: usize = index(MAX_NS) + 1;

/// Counts samples in the buckets of a [`Histogram`] of [`SHARD_DIGITS`], but can only be drained
/// into one. Not part of the public API.
///
/// It exists because its layout is constant, which makes recording cheaper. The benchmark
/// `histogram` and the instruction counts compare the two.
#[derive(Debug)]
pub struct Recorder {
    /// A count cannot overflow, because it rises by one at a time.
    counts: Box<[u64; BUCKETS]>,
    exact: Exact,
}

impl Default for Recorder {
    fn default() -> Recorder {
        Recorder {
            counts: Box::new([0; BUCKETS]),
            exact: Exact::EMPTY,
        }
    }
}

impl Recorder {
    /// Records one value in nanoseconds.
    #[inline(always)]
    pub fn record(&mut self, value_ns: u64) {
        let count = match value_ns {
            0 => &mut self.counts[0],
            _ => &mut self.counts[index(self.exact.record(value_ns, 1))],
        };
        *count = count.wrapping_add(1);
    }

    /// Moves the samples into `histogram`.
    pub fn drain_into(&mut self, histogram: &mut Histogram) {
        let used = self.counts.iter_mut().enumerate().filter(|it| *it.1 > 0);
        let buckets = used.map(|(index, count)| (lowest_ns(index), std::mem::take(count)));
        histogram.add_buckets(buckets, &std::mem::replace(&mut self.exact, Exact::EMPTY));
    }
}

/// Returns the bucket of a value. Below 2^(`HALF_BITS` + 1) it is the value itself; above, the bits
/// that follow the highest one tell the buckets of a power of two apart.
#[inline(always)]
const fn index(value_ns: u64) -> usize {
    // `shift` is below 64, so nothing overflows. Wrapping operations avoid the cost of checks.
    let shift = (value_ns | 1 << HALF_BITS).ilog2().wrapping_sub(HALF_BITS);
    ((shift as u64) << HALF_BITS).wrapping_add(value_ns.wrapping_shr(shift)) as usize
}

/// The inverse of [`index`].
fn lowest_ns(index: usize) -> u64 {
    let shift = (index >> HALF_BITS).saturating_sub(1);
    ((index - (shift << HALF_BITS)) as u64) << shift
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn assert_same_as_histogram(recorder: &mut Recorder, values: &[u64]) {
        let [mut direct, mut drained] = [SHARD_DIGITS; 2].map(Histogram::new);
        for &value in values {
            direct.record(value);
            recorder.record(value);
        }
        recorder.drain_into(&mut drained);
        assert!(drained.as_hdr() == direct.as_hdr(), "{values:?}");
        let exact = |it: &Histogram| (it.summary(), it.sum_ns(), it.clamped());
        assert_eq!(exact(&drained), exact(&direct));
    }

    #[test]
    fn bucket_edges_match_hdrhistogram_and_draining_leaves_nothing() {
        let mut recorder = Recorder::default();
        let edges = (0..64).flat_map(|bits| [(1 << bits) - 1, 1 << bits, (1 << bits) + 1]);
        for value in edges.chain([MAX_NS - 1, MAX_NS, MAX_NS + 1, u64::MAX]) {
            assert_same_as_histogram(&mut recorder, &[value]);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn recorded_buckets_match_hdrhistogram(
            bits in prop::collection::vec((any::<u64>(), 0..64_u32), 1..500),
        ) {
            let values = Vec::from_iter(bits.iter().map(|(value, shift)| value >> shift));
            assert_same_as_histogram(&mut Recorder::default(), &values);
        }
    }
}
