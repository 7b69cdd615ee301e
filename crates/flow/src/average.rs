//! Moving average of messages per entry.

use crate::{Entries, Messages};

/// `avg_messages_per_entry` of one consumer, subscription or topic, in messages per entry.
///
/// Starts at the first sample, then follows `0.9 * old + 0.1 * new`, and is never below 1. Samples
/// without entries are ignored. See apache/pulsar#18553.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Average(
    /// 0 before the first sample.
    f64,
);

impl Average {
    /// Records the deliveries of one pass. Partly acked batches count at their full size.
    pub fn observe(&mut self, messages: Messages, entries: Entries) {
        if entries.0 == 0 {
            return;
        }
        // Signed numbers convert in one instruction.
        let sample = messages.0.cast_signed() as f64 / entries.0.cast_signed() as f64;
        let mixed = self.get().map_or(sample, |old| 0.9 * old + 0.1 * sample);
        self.0 = if mixed > 1.0 { mixed } else { 1.0 };
    }

    /// Returns the average, or `None` before the first observation.
    #[must_use]
    pub fn get(&self) -> Option<f64> {
        (self.0 > 0.0).then_some(self.0)
    }

    /// Returns the average rounded half up, or 0 before the first sample.
    #[must_use]
    pub fn rounded(&self) -> u64 {
        self.0.round() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ema_estimate() {
        let mut average = Average::default();
        assert_eq!(average.get(), None);
        average.observe(Messages(1000), Entries(10));
        let mut values = vec![average.get().unwrap()];
        average.observe(Messages(0), Entries(0));
        let mut below_two = None;
        for single in 1..=60 {
            average.observe(Messages(1), Entries(1));
            values.push(average.get().unwrap());
            if below_two.is_none() && average.get().unwrap() < 2.0 {
                below_two = Some(single);
            }
        }
        for (got, expected) in values.iter().zip([100.0, 90.1, 81.19, 73.171]) {
            assert!((got - expected).abs() < 1e-9, "{got} is not {expected}");
        }
        assert_eq!(below_two, Some(44));
    }

    #[test]
    fn ema_estimate_is_finite_and_at_least_one() {
        for (messages, entries) in [(0, 1), (u64::MAX, 1), (u64::MAX, u64::MAX), (0, u64::MAX)] {
            let mut average = Average::default();
            for _ in 0..2000 {
                average.observe(Messages(messages), Entries(entries));
                average.observe(Messages(messages), Entries(0));
                let value = average.get().unwrap();
                assert!(value.is_finite() && value >= 1.0, "{value}");
            }
        }
    }

    #[test]
    fn ema_estimate_is_shown_rounded_half_up() {
        let mut average = Average::default();
        assert_eq!(average.rounded(), 0);
        average.observe(Messages(5), Entries(2));
        assert_eq!(average.rounded(), 3);
    }

    #[test]
    fn the_average_is_never_below_one() {
        let mut average = Average::default();
        average.observe(Messages(1), Entries(4));
        assert_eq!(average.get(), Some(1.0));
    }
}
