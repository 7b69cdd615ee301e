//! The range of a figure over all rounds, and the rule for claiming a lead.

use serde::Serialize;

/// Two equal queues have separate ranges by chance in a third of all runs of two rounds, in a tenth
/// with three, and in one of 126 with five.
const LEAD_ROUNDS_MIN: usize = 3;

/// One figure over all rounds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Spread {
    /// The lowest value of a round.
    pub lowest: f64,
    /// The median, which for an even count is the mean of the two middle values.
    pub median: f64,
    /// The highest value of a round.
    pub highest: f64,
    /// The number of rounds.
    pub rounds: usize,
}

impl Spread {
    /// Returns `None` if there are no values.
    pub fn of(values: impl IntoIterator<Item = f64>) -> Option<Spread> {
        let mut values = Vec::from_iter(values);
        values.sort_by(f64::total_cmp);
        let rounds = values.len();
        Some(Spread {
            lowest: *values.first()?,
            median: f64::midpoint(values[(rounds - 1) / 2], values[rounds / 2]),
            highest: values[rounds - 1],
            rounds,
        })
    }

    /// Returns whether every round is below every round of `other`, and both have enough of them.
    #[must_use]
    pub fn is_below(self, other: Spread) -> bool {
        self.rounds.min(other.rounds) >= LEAD_ROUNDS_MIN && self.highest < other.lowest
    }

    /// Formats the range as `9.80-11.3 us`, or as `812 us-1.20 ms` if the units differ.
    pub fn range(self, show: impl Fn(f64) -> String) -> String {
        let [lowest, highest] = [self.lowest, self.highest].map(show);
        match (lowest.split_once(' '), highest.split_once(' ')) {
            _ if lowest == highest => highest,
            (Some((number, unit)), Some((_, same))) if unit == same => {
                format!("{number}-{highest}")
            }
            _ => format!("{lowest}-{highest}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::units;

    fn of(values: &[f64]) -> Spread {
        Spread::of(values.iter().copied()).unwrap()
    }

    #[test]
    fn a_lead_needs_separate_ranges_of_three_rounds() {
        let high = of(&[5.0, 4.0, 6.0]);
        assert!(of(&[1.0, 3.0, 2.0]).is_below(high));
        assert!(!high.is_below(of(&[1.0, 3.0, 2.0])));
        assert!(!of(&[1.0, 4.0, 1.0]).is_below(high), "the ranges touch");
        assert!(!of(&[1.0, 2.0]).is_below(high), "too few rounds");
    }

    #[test]
    fn a_range_has_the_extremes_and_names_a_common_unit_once() {
        let range = |values| of(values).range(|ns| units::duration(ns as u64));
        assert_eq!(range(&[11_300.0, 9_800.0, 10_000.0]), "9.80-11.3 us");
        assert_eq!(range(&[812e3, 1.2e6]), "812 us-1.20 ms");
        assert_eq!(range(&[5.0]), "5 ns");
        assert_eq!(of(&[9.0, 1.0, 2.0, 4.0]).median, 3.0);
        assert_eq!(Spread::of([]), None);
    }
}
