//! A latency histogram: an [`hdrhistogram::Histogram`] with its exact sum and extremes.

use std::fmt;

/// The largest value that has a bucket, in nanoseconds: 60 s. Larger ones count in its bucket.
pub const MAX_NS: u64 = 60_000_000_000;

/// The samples needed above a quantile for it to be meaningful.
const SAMPLES_ABOVE_MIN: u128 = 10;

/// A latency histogram in nanoseconds, up to [`MAX_NS`], with a relative error of at most 1 % at two
/// digits (shards: 30 KiB each) and 0.1 % at three (the load generator: 216 KiB).
///
/// Memory is allocated by [`Histogram::new`] only. Every value is counted: one above [`MAX_NS`]
/// counts in the top bucket and in [`Histogram::clamped`]. `min` and the sum are exact, `max` is
/// exact up to [`MAX_NS`]. Counts and sum saturate: they stay at their largest value, never wrap.
///
/// [`Histogram::unbounded`] creates one without that limit.
///
/// The samples are kept in an [`hdrhistogram::Histogram`], which [`Histogram::as_hdr`] returns.
#[derive(Clone)]
pub struct Histogram {
    hdr: hdrhistogram::Histogram<u64>,
    exact: Exact,
}

/// The figures that buckets cannot hold.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Exact {
    /// The sum of the values before clamping.
    sum_ns: u128,
    /// The smallest non-zero value, or `u64::MAX` if there is none.
    min_ns: u64,
    max_ns: u64,
    clamped: u64,
}

impl Exact {
    pub(crate) const EMPTY: Exact = Exact {
        sum_ns: 0,
        min_ns: u64::MAX,
        max_ns: 0,
        clamped: 0,
    };

    /// Includes a value `count` times, where neither is 0. Returns the value, clamped.
    #[inline(always)]
    pub(crate) fn record(&mut self, value_ns: u64, count: u64) -> u64 {
        self.record_up_to(MAX_NS, value_ns, count)
    }

    #[inline(always)]
    fn record_up_to(&mut self, limit_ns: u64, value_ns: u64, count: u64) -> u64 {
        let bounded_ns = value_ns.min(limit_ns);
        self.sum_ns = self
            .sum_ns
            .saturating_add(u128::from(value_ns) * u128::from(count));
        self.min_ns = self.min_ns.min(bounded_ns);
        self.max_ns = self.max_ns.max(bounded_ns);
        if value_ns > limit_ns {
            self.clamped = self.clamped.saturating_add(count);
        }
        bounded_ns
    }

    fn merge(&mut self, other: &Exact) {
        self.sum_ns = self.sum_ns.saturating_add(other.sum_ns);
        self.min_ns = self.min_ns.min(other.min_ns);
        self.max_ns = self.max_ns.max(other.max_ns);
        self.clamped = self.clamped.saturating_add(other.clamped);
    }
}

/// One bucket in use. Values in nanoseconds, both ends included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Bucket {
    pub(crate) low_ns: u64,
    pub(crate) high_ns: u64,
    pub(crate) count: u64,
}

impl Histogram {
    /// Creates an empty histogram that keeps `digits` significant decimal digits.
    ///
    /// # Panics
    /// If `digits` is not 1 to 5.
    #[must_use]
    pub fn new(digits: u8) -> Histogram {
        assert!(
            (1..=5).contains(&digits),
            "a histogram keeps 1 to 5 digits, not {digits}"
        );
        let hdr = hdrhistogram::Histogram::new_with_max(MAX_NS, digits);
        Histogram {
            hdr: hdr.expect("the range and the digits are valid"),
            exact: Exact::EMPTY,
        }
    }

    /// Like [`Histogram::new`], but values above [`MAX_NS`] keep their size. Recording one may
    /// allocate.
    ///
    /// # Panics
    /// If `digits` is not 1 to 5.
    #[must_use]
    pub fn unbounded(digits: u8) -> Histogram {
        let mut histogram = Histogram::new(digits);
        histogram.hdr.auto(true);
        histogram
    }

    /// Returns the value to which larger ones are clamped.
    fn limit_ns(&self) -> u64 {
        if self.hdr.is_auto_resize() {
            u64::MAX
        } else {
            MAX_NS
        }
    }

    /// Returns the samples, in nanoseconds, for use with the [`hdrhistogram`] crate.
    #[must_use]
    pub fn as_hdr(&self) -> &hdrhistogram::Histogram<u64> {
        &self.hdr
    }

    /// Records one value in nanoseconds.
    #[inline]
    pub fn record(&mut self, value_ns: u64) {
        self.record_n(value_ns, 1);
    }

    /// Records a value `count` times in constant time.
    pub fn record_n(&mut self, value_ns: u64, count: u64) {
        let bounded_ns = match (value_ns, count) {
            (_, 0) => return,
            (0, _) => 0,
            _ => self.exact.record_up_to(self.limit_ns(), value_ns, count),
        };
        self.count_in_bucket(bounded_ns, count);
    }

    #[inline]
    fn count_in_bucket(&mut self, value_ns: u64, count: u64) {
        let counted = self.hdr.record_n(value_ns.min(self.limit_ns()), count);
        counted.expect("every value up to the limit has a bucket");
    }

    /// Adds the samples of `other`. If the precisions differ, the result has the lower one.
    pub fn merge(&mut self, other: &Histogram) {
        if other.exact.max_ns > self.limit_ns() {
            let above = other.buckets().filter(|it| it.low_ns > MAX_NS);
            let exact = Exact {
                min_ns: other.exact.min_ns.min(MAX_NS),
                max_ns: MAX_NS,
                clamped: above.fold(other.clamped(), |sum, it| sum.saturating_add(it.count)),
                ..other.exact
            };
            self.add_buckets(other.recorded(), &exact);
        } else if self.digits() == other.digits() {
            self.hdr.add(&other.hdr).expect("its values are in range");
            self.exact.merge(&other.exact);
        } else {
            // The crate would take the lower bound of each bucket, and so understate latencies.
            self.add_buckets(other.recorded(), &other.exact);
        }
    }

    /// Adds values with their non-zero counts, and the exact figures of the same samples.
    pub(crate) fn add_buckets(&mut self, buckets: impl Iterator<Item = (u64, u64)>, exact: &Exact) {
        buckets.for_each(|(value_ns, count)| self.count_in_bucket(value_ns, count));
        self.exact.merge(exact);
    }

    /// Returns the samples that were added since `earlier`, a snapshot of the same histogram.
    ///
    /// The minimum and maximum of the result are only as precise as its buckets. If `earlier` has
    /// samples that `self` lacks, as after a restart, the result is a copy of `self`.
    #[must_use]
    pub fn since(&self, earlier: &Histogram) -> Histogram {
        let (mut hdr, all) = (self.hdr.clone(), self.exact);
        if hdr.subtract(&earlier.hdr).is_err() {
            return self.clone();
        }
        let exact = Exact {
            sum_ns: all.sum_ns.saturating_sub(earlier.exact.sum_ns),
            min_ns: hdr.min_nz().max(all.min_ns),
            max_ns: hdr.max().min(all.max_ns),
            clamped: all.clamped.saturating_sub(earlier.exact.clamped),
        };
        Histogram { hdr, exact }
    }

    /// Removes all samples, keeping the histogram memory.
    pub fn clear(&mut self) {
        if !self.hdr.is_empty() {
            self.hdr.reset();
        }
        self.exact = Exact::EMPTY;
    }

    /// Returns the number of samples, saturating.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.hdr.len()
    }

    /// Returns the exact sum of all values, in nanoseconds, clamped ones with their true size;
    /// saturates.
    #[must_use]
    pub fn sum_ns(&self) -> u128 {
        self.exact.sum_ns
    }

    /// Returns the number of samples that were clamped to [`MAX_NS`], saturating.
    #[must_use]
    pub fn clamped(&self) -> u64 {
        self.exact.clamped
    }

    /// Returns the number of significant decimal digits kept.
    #[must_use]
    pub fn digits(&self) -> u8 {
        self.hdr.sigfig()
    }

    /// Returns the value in nanoseconds that `per_10_000` ten-thousandths of the records do not
    /// exceed (9990 is p99.9), or `None` if fewer than 10 records lie above it.
    ///
    /// # Panics
    /// If `per_10_000` is above 10,000.
    #[must_use]
    pub fn quantile(&self, per_10_000: u16) -> Option<u64> {
        self.quantiles([per_10_000])[0]
    }

    /// Returns the usual quantiles in one pass.
    #[must_use]
    pub fn summary(&self) -> Summary {
        let [p50, p90, p99, p999, p9999] = self.quantiles([5_000, 9_000, 9_900, 9_990, 9_999]);
        let count = self.count();
        let min = if self.hdr.count_at(0) > 0 || count == 0 {
            0
        } else {
            self.exact.min_ns
        };
        Summary {
            count,
            min,
            p50,
            p90,
            p99,
            p999,
            p9999,
            max: self.exact.max_ns,
        }
    }

    /// Returns each non-empty bucket's upper bound in nanoseconds and its count, in ascending
    /// order.
    pub fn recorded(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.buckets().map(|bucket| (bucket.high_ns, bucket.count))
    }

    pub(crate) fn buckets(&self) -> impl Iterator<Item = Bucket> + '_ {
        self.hdr.iter_recorded().map(|bucket| Bucket {
            low_ns: self.hdr.lowest_equivalent(bucket.value_iterated_to()),
            high_ns: bucket.value_iterated_to().min(self.limit_ns()),
            count: bucket.count_at_value(),
        })
    }

    /// `wanted` must be ascending. Ranks are integers, because the crate's floating-point ones can
    /// be off by one, and it overflows once the count has saturated.
    fn quantiles<const N: usize>(&self, wanted: [u16; N]) -> [Option<u64>; N] {
        let total: u128 = self.buckets().map(|it| u128::from(it.count)).sum();
        let mut found = [None; N];
        let mut next = 0;
        let mut seen = 0_u128;
        for bucket in self.buckets() {
            seen += u128::from(bucket.count);
            while next < N {
                assert!(
                    wanted[next] <= 10_000,
                    "quantile {} exceeds 10,000",
                    wanted[next]
                );
                let rank = (total * u128::from(wanted[next])).div_ceil(10_000).max(1);
                if seen < rank {
                    break;
                }
                if total - rank >= SAMPLES_ABOVE_MIN {
                    found[next] = Some(bucket.high_ns.min(self.exact.max_ns));
                }
                next += 1;
            }
        }
        found
    }
}

impl fmt::Debug for Histogram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omit the buckets, of which there are thousands.
        f.debug_struct("Histogram")
            .field("digits", &self.digits())
            .field("summary", &self.summary())
            .field("sum_ns", &self.exact.sum_ns)
            .field("clamped", &self.exact.clamped)
            .finish()
    }
}

/// Summary statistics of a histogram, in nanoseconds.
///
/// A quantile with fewer than 10 records above it is `None`, printed as "-". With a `count` of zero,
/// `min` and `max` are 0 and mean nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Summary {
    /// The number of samples.
    pub count: u64,
    /// The exact minimum.
    pub min: u64,
    /// The median.
    pub p50: Option<u64>,
    /// The 90th percentile.
    pub p90: Option<u64>,
    /// The 99th percentile.
    pub p99: Option<u64>,
    /// The 99.9th percentile.
    pub p999: Option<u64>,
    /// The 99.99th percentile.
    pub p9999: Option<u64>,
    /// The exact maximum, at most [`MAX_NS`] unless the histogram is [unbounded](Histogram::unbounded).
    pub max: u64,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn of(digits: u8, values: impl IntoIterator<Item = u64>) -> Histogram {
        let mut histogram = Histogram::new(digits);
        for value in values {
            histogram.record(value);
        }
        histogram
    }

    #[test]
    fn hist_clamp_every_value_counts_and_none_panics() {
        for digits in 1..=5 {
            let mut shard = of(digits, [0, 1, MAX_NS, MAX_NS + 1_000_000_000, u64::MAX]);
            assert_eq!((shard.count(), shard.clamped()), (5, 2), "{digits} digits");
            assert_eq!((shard.summary().min, shard.summary().max), (0, MAX_NS));
            let top: u64 = shard
                .recorded()
                .filter(|(v, _)| *v == MAX_NS)
                .map(|(_, n)| n)
                .sum();
            assert_eq!(top, 3, "60 s, 61 s and 2^64-1 share the top bucket");
            assert_eq!(
                shard.sum_ns(),
                1 + 2 * u128::from(MAX_NS) + 1_000_000_000 + u128::from(u64::MAX)
            );

            shard.record_n(7, (1 << 32) + 5);
            assert_eq!(shard.count(), (1 << 32) + 10);
        }
    }

    #[test]
    fn an_unbounded_histogram_keeps_long_times_through_copies_and_merges() {
        let mut long = Histogram::unbounded(3).clone();
        long.record(u64::MAX);
        long.clear();
        (1..=1_000).for_each(|seconds| long.record(seconds * 1_000_000_000));
        for (mut merged, expected) in [
            (Histogram::unbounded(3), (99, 100, 0)),
            (Histogram::unbounded(2), (99, 100, 0)),
            (Histogram::new(3), (6, 6, 940)),
        ] {
            merged.merge(&long.since(&Histogram::unbounded(3)));
            let Summary { p99, max, .. } = merged.summary();
            let [p99, max] = [p99.unwrap(), max].map(|ns| ns / 10_000_000_000);
            assert_eq!((p99, max, merged.clamped()), expected);
        }
    }

    /// The shards have different value ranges and precisions.
    #[test]
    fn hist_clamp_a_merged_maximum_is_at_least_each_of_the_shards() {
        let shards = [
            of(2, 1..=100),
            of(3, (1..=100).map(|ms| ms * 1_000_000)),
            of(1, [MAX_NS - 1, MAX_NS, u64::MAX]),
            Histogram::new(2),
        ];
        for order in [[0, 1, 2, 3], [3, 2, 1, 0], [2, 0, 3, 1]] {
            for digits in [1, 2, 3] {
                let mut merged = Histogram::new(digits);
                order
                    .iter()
                    .for_each(|&shard: &usize| merged.merge(&shards[shard]));
                assert_eq!(merged.count(), 203);
                assert_eq!(merged.clamped(), 1);
                assert_eq!(merged.summary().min, 1);
                assert!(
                    shards
                        .iter()
                        .all(|s| merged.summary().max >= s.summary().max)
                );
                let sum: u128 = shards.iter().map(Histogram::sum_ns).sum();
                assert_eq!(
                    merged.sum_ns(),
                    sum,
                    "the sum stays exact whatever the digits"
                );
            }
        }
    }

    #[test]
    fn hist_clamp_counts_saturate_and_quantiles_of_full_buckets_are_right() {
        let mut full = Histogram::new(2);
        full.record_n(5, u64::MAX - 1);
        full.record_n(5, 2);
        full.record_n(u64::MAX, u64::MAX);
        full.record_n(u64::MAX, u64::MAX);
        assert_eq!((full.count(), full.clamped()), (u64::MAX, u64::MAX));
        // Two full buckets: ranks are exact although the printed count has saturated.
        assert_eq!(
            (full.quantile(5_000), full.quantile(5_001)),
            (Some(5), Some(MAX_NS))
        );

        let mut merged = full.clone();
        (0..3).for_each(|_| merged.merge(&full));
        assert_eq!((merged.count(), merged.clamped()), (u64::MAX, u64::MAX));
        assert_eq!(
            (merged.quantile(5_000), merged.quantile(5_001)),
            (Some(5), Some(MAX_NS))
        );
        assert_eq!(merged.sum_ns(), u128::MAX, "4 x 2 x (2^64-1)^2 do not fit");
        full.record_n(7, 0);
        assert_eq!(full.recorded().count(), 2, "nothing of 7 was recorded");
    }

    #[test]
    fn a_quantile_needs_ten_samples_above_it() {
        // (records 1..=n, quantile in ten-thousandths, expected)
        let table = [
            (19, 5_000, None),
            (20, 5_000, Some(10)),
            (99, 9_000, None),
            (100, 9_000, Some(90)),
            (999, 9_900, None),
            (1_000, 9_900, Some(990)),
            (99_999, 9_999, None),
            (100_000, 9_999, Some(99_990)),
            (100_000, 10_000, None),
            (11, 0, Some(1)),
            (0, 5_000, None),
        ];
        for (n, per_10_000, expected) in table {
            // Five digits keep values below 200,000 apart, so the answer is exact.
            assert_eq!(
                of(5, 1..=n).quantile(per_10_000),
                expected,
                "{n} records, {per_10_000}"
            );
        }
    }

    #[test]
    fn an_empty_histogram_has_no_quantiles() {
        let empty = Histogram::new(2);
        assert_eq!(empty.summary(), Summary::default());
    }

    #[test]
    fn clearing_leaves_nothing_behind() {
        let mut histogram = of(2, [3, u64::MAX]);
        histogram.clear();
        histogram.merge(&Histogram::new(2));
        assert_eq!(histogram.summary(), Summary::default());
        assert_eq!((histogram.sum_ns(), histogram.clamped()), (0, 0));
        histogram.record(8);
        assert_eq!((histogram.summary().min, histogram.summary().max), (8, 8));
    }

    #[test]
    #[should_panic(expected = "1 to 5 digits, not 6")]
    fn six_digits_are_refused() {
        let _ = Histogram::new(6);
    }

    #[test]
    fn the_samples_are_those_of_an_hdrhistogram() {
        let histogram = of(3, [0, 1_000, 2_000, u64::MAX]);
        let hdr = histogram.as_hdr();
        assert_eq!((hdr.len(), hdr.sigfig()), (4, 3));
        assert_eq!((hdr.min(), hdr.value_at_quantile(0.5)), (0, 1_000));
        assert!(hdr.equivalent(hdr.max(), MAX_NS));
    }

    #[test]
    fn the_difference_of_two_snapshots_has_the_samples_in_between() {
        let earlier = of(2, [0, 5, 1_000_000, u64::MAX]);
        let mut later = earlier.clone();
        assert_eq!(later.since(&earlier).summary(), Summary::default());
        later.merge(&of(2, [7, 100]));
        let between = later.since(&earlier);
        assert_eq!(between.summary(), of(2, [7, 100]).summary());
        assert_eq!((between.sum_ns(), between.clamped()), (107, 0));
        assert_eq!(earlier.since(&later).summary(), earlier.summary());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn every_quantile_is_within_one_percent_of_the_sorted_values(
            mut values in prop::collection::vec(0..=MAX_NS, 1..2_000),
            per_10_000 in 0_u16..=10_000,
        ) {
            let histogram = of(2, values.iter().copied());
            values.sort_unstable();
            let rank = (values.len() * usize::from(per_10_000)).div_ceil(10_000).max(1);
            let exact = values[rank - 1];
            match histogram.quantile(per_10_000) {
                Some(value) => {
                    prop_assert!(values.len() - rank >= 10);
                    prop_assert!(value >= exact && value - exact <= exact / 100);
                }
                None => prop_assert!(values.len() - rank < 10),
            }
            let sum: u128 = values.iter().map(|v| u128::from(*v)).sum();
            prop_assert_eq!(histogram.sum_ns(), sum);
            prop_assert_eq!(histogram.summary().max, values[values.len() - 1]);
        }

        #[test]
        fn merging_parts_is_recording_everything_at_once(
            parts in prop::collection::vec(prop::collection::vec(any::<u64>(), 0..50), 0..6),
        ) {
            let mut merged = Histogram::new(2);
            for part in &parts {
                merged.merge(&of(2, part.iter().copied()));
            }
            let whole = of(2, parts.concat());
            prop_assert_eq!(merged.summary(), whole.summary());
            prop_assert_eq!(merged.sum_ns(), whole.sum_ns());
            prop_assert_eq!(merged.clamped(), whole.clamped());
            prop_assert!(merged.recorded().eq(whole.recorded()));
        }
    }
}
