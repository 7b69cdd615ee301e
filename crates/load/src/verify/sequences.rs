//! A compact set of received sequence numbers.
//!
//! It consists of a low watermark and a bitmap of the sequences above it. The bitmap stays empty
//! while messages arrive in order.

use std::collections::VecDeque;

/// The sequences that one subscription received from one producer.
#[derive(Debug, Default)]
pub(crate) struct Sequences {
    /// All lower sequences have been received.
    low: u64,
    /// Sequence of bit 0 of the first word; a multiple of 64.
    base: u64,
    /// One bit per sequence from `base`. Empty if nothing above `low` has been received.
    above: VecDeque<u64>,
}

impl Sequences {
    /// Adds a run if it starts at the watermark and there are no gaps. Returns whether it did.
    pub(crate) fn take_run(&mut self, first: u64, count: u64) -> bool {
        let next = first == self.low && self.above.is_empty();
        if next {
            self.low += count;
        }
        next
    }

    /// Adds `sequence` and returns whether it was new.
    #[inline]
    pub(crate) fn observe(&mut self, sequence: u64) -> bool {
        if sequence == self.low && self.above.is_empty() {
            self.low += 1;
            return true;
        }
        self.observe_out_of_line(sequence)
    }

    #[cold]
    #[inline(never)]
    fn observe_out_of_line(&mut self, sequence: u64) -> bool {
        if sequence < self.low {
            return false;
        }
        if self.above.is_empty() {
            self.base = self.low & !63;
            self.above.push_back((1 << (self.low & 63)) - 1);
        }
        let word = usize::try_from((sequence - self.base) / 64).expect("bounded by published");
        while self.above.len() <= word {
            self.above.push_back(0);
        }
        let bit = 1_u64 << (sequence & 63);
        if self.above[word] & bit != 0 {
            return false;
        }
        self.above[word] |= bit;
        self.raise_low_mark();
        true
    }

    fn raise_low_mark(&mut self) {
        while self.above.front() == Some(&u64::MAX) {
            self.above.pop_front();
            self.base += 64;
        }
        let front = self.above.front().copied().unwrap_or(0);
        let ones = front.trailing_ones();
        self.low = self.base + u64::from(ones);
        // No gaps remain, so return to the fast path.
        if self.above.len() == 1 && front == (1 << ones) - 1 {
            self.above.clear();
        }
    }

    /// Returns the number of distinct sequences.
    pub(crate) fn distinct(&self) -> u64 {
        let known = if self.above.is_empty() {
            return self.low;
        } else {
            self.base
        };
        let bits: u32 = self.above.iter().map(|word| word.count_ones()).sum();
        known + u64::from(bits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_a_set_model() {
        for seed in 1..200_u64 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut random = |below: u64| rng.u64(..below);
            let published = 1 + random(300);
            let mut sequences = Sequences::default();
            let mut model = std::collections::BTreeSet::new();
            for _ in 0..random(600) {
                let sequence = random(published);
                assert_eq!(
                    sequences.observe(sequence),
                    model.insert(sequence),
                    "seed {seed}, sequence {sequence}"
                );
                assert_eq!(sequences.distinct(), model.len() as u64, "seed {seed}");
            }
        }
    }
}
