//! Picks the messages whose latency is measured.
//!
//! This is stratified sampling. A stream is cut into *strata* of consecutive messages. One message of
//! each is picked at random, and its weight is the size of the stratum. That size is fixed before the
//! stratum begins, so every message has an expected weight of 1, whatever the pattern of arrivals.

/// The size up to which strata grow in order to last an interval.
const USUAL_SIZE_MAX: u64 = 64;
/// In a fast stream they grow further, until they last this long, so that samples cost little.
const SHORTEST_NS: u64 = 128_000;
/// This leaves four samples above the p99 of 100,000 messages.
const SIZE_MAX: u64 = 256;
/// A stratum is cut short after this many intervals, or a stream that slows down would have no samples.
const INTERVALS_MAX: u64 = 4;

/// Consecutive entries of a stream.
#[derive(Clone, Copy, Debug)]
pub struct Stretch {
    /// The ordinal of the first.
    pub first: u64,
    /// Their number.
    pub entries: u64,
    /// The number of their messages.
    pub messages: u64,
    /// The monotonic time at which they came.
    pub at_ns: u64,
}

/// The place in the current stratum of one stream.
#[derive(Debug, Default)]
pub struct Picker {
    /// The messages before `stop`.
    left: u64,
    /// The offset of the pick in the stratum, or its size once the pick has passed.
    stop: u64,
    size: u64,
    started_ns: u64,
    deadline_ns: u64,
    random: u64,
    /// The weight of picks that could not be measured. The next one stands for them too.
    carried: u32,
}

impl Picker {
    /// Passes over messages if none of them can be picked. Otherwise [`Picker::pick`] must follow.
    #[inline(always)]
    pub fn skips(&mut self, messages: u64, at_ns: u64) -> bool {
        let skips = messages <= self.left && at_ns < self.deadline_ns;
        if skips {
            self.left = self.left.wrapping_sub(messages);
        }
        skips
    }

    /// Calls `measure` with the ordinal and the weight of each picked entry. It returns whether it could.
    /// Picks are about `interval_ns` apart. `messages_of` takes an ordinal, and is called only for batches.
    pub fn pick(
        &mut self,
        stretch: Stretch,
        interval_ns: u64,
        messages_of: impl Fn(u64) -> u32,
        mut measure: impl FnMut(u64, u32) -> bool,
    ) {
        let (mut ordinal, end) = (stretch.first, stretch.first + stretch.entries);
        // Streams with the same pattern should not pick alike.
        self.random ^= ordinal;
        while ordinal < end {
            let mut messages = 1;
            if stretch.messages > stretch.entries {
                messages = messages_of(ordinal).into();
            } else if self.left > 0
                && let singles = self.left.min(end - ordinal)
                && self.skips(singles, stretch.at_ns)
            {
                ordinal += singles;
                continue;
            }
            if let weight @ 1.. = self.weigh(messages, stretch.at_ns, interval_ns) {
                let weight = self.carried.saturating_add(weight);
                self.carried = if measure(ordinal, weight) { 0 } else { weight };
            }
            ordinal += 1;
        }
    }

    /// Passes over the messages of one entry, and returns the weight of those that are picked.
    fn weigh(&mut self, mut messages: u64, at_ns: u64, interval_ns: u64) -> u32 {
        let mut weight = 0_u32;
        if at_ns >= self.deadline_ns {
            self.begin_stratum(at_ns, interval_ns);
        }
        while messages > self.left {
            messages -= std::mem::take(&mut self.left);
            if self.stop == self.size {
                self.begin_stratum(at_ns, interval_ns);
            } else {
                weight = weight.saturating_add(self.size as u32);
                (self.left, self.stop) = (self.size - self.stop, self.size);
            }
        }
        self.left -= messages;
        weight
    }

    fn begin_stratum(&mut self, at_ns: u64, interval_ns: u64) {
        let (seen, took_ns) = (self.stop - self.left, at_ns.saturating_sub(self.started_ns));
        let messages_in = |ns: u64| seen.saturating_mul(ns).div_ceil(took_ns.max(1));
        let usual = messages_in(interval_ns).min(USUAL_SIZE_MAX);
        // A burst may end at any message, so strata grow only as it goes on.
        let wanted = usual.max(messages_in(SHORTEST_NS)).min(2 * self.size);
        self.size = wanted.clamp(1, SIZE_MAX);
        self.stop = self.below(self.size);
        (self.left, self.started_ns) = (self.stop, at_ns);
        self.deadline_ns = at_ns.saturating_add(interval_ns.saturating_mul(INTERVALS_MAX));
    }

    /// Returns a random number below `end`. The generator is SplitMix64, so a simulation repeats.
    pub fn below(&mut self, end: u64) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ self.random >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (u128::from(mixed).wrapping_mul(end.into()) >> 64) as u64
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    /// Returns the weight of each place in a repeated burst of entries of these sizes, and the picks.
    fn weights(sizes: &[u32], bursts: u64, gap_ns: u64) -> (Vec<u64>, u64) {
        let (mut picker, mut weights, mut picks) = (Picker::default(), vec![0; sizes.len()], 0);
        let place = |ordinal| ordinal as usize % sizes.len();
        for burst in 0..bursts {
            let stretch = Stretch {
                first: burst * sizes.len() as u64,
                entries: sizes.len() as u64,
                messages: sizes.iter().sum::<u32>().into(),
                at_ns: burst * gap_ns,
            };
            let measure = |ordinal, weight| {
                weights[place(ordinal)] += u64::from(weight);
                picks += 1;
                true
            };
            if !picker.skips(stretch.messages, stretch.at_ns) {
                picker.pick(stretch, MS, |it| sizes[place(it)], measure);
            }
        }
        (weights, picks)
    }

    #[test]
    fn every_message_of_a_burst_has_the_same_weight() {
        for sizes in [&[1; 2][..], &[1; 16], &[1, 300, 1, 20]] {
            for gap_ns in [1_000, MS, 100 * MS] {
                for (weight, &size) in weights(sizes, 100_000, gap_ns).0.iter().zip(sizes) {
                    let each = weight / u64::from(size);
                    assert!(each.abs_diff(100_000) < 17_000, "{each} in {sizes:?}");
                }
            }
        }
    }

    #[test]
    fn a_slow_stream_is_measured_whole_and_a_fast_one_rarely() {
        assert_eq!(weights(&[1], 1_000, MS), (vec![1_000], 1_000));
        assert!((1_000..1_010).contains(&weights(&[1], 64_000, 10_000).1));
        assert!((1_000..1_010).contains(&weights(&[1], 256_000, 50).1));
    }
}
