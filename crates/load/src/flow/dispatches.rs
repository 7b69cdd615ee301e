//! What was handed over when, held against a rate.

/// So many messages, or bytes, at one instant of the engine's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Handed {
    pub(super) at_ns: u64,
    pub(super) amount: u64,
}

/// In the order in which it happened.
pub(super) fn merged(some: &[Vec<Handed>]) -> Vec<Handed> {
    let mut all = some.concat();
    all.sort_by_key(|handed| handed.at_ns);
    all
}

/// The most that was handed over beyond `per_s` x window, in any window whatever its length: of an exact
/// limit never more than its burst and one entry.
pub(super) fn beyond(handed: &[Handed], per_s: u64) -> f64 {
    let (mut worst, mut beyond, mut before_ns) = (0.0_f64, 0.0_f64, 0);
    for Handed { at_ns, amount } in handed {
        let refilled = per_s as f64 * (at_ns - before_ns) as f64 / 1e9;
        beyond = (beyond - refilled).max(0.0) + *amount as f64;
        worst = worst.max(beyond);
        before_ns = *at_ns;
    }
    worst
}

/// The most in any window of this length.
pub(super) fn most_within(handed: &[Handed], window_ns: u64) -> u64 {
    let (mut most, mut sum, mut first) = (0, 0, 0);
    for last in handed {
        sum += last.amount;
        while last.at_ns - handed[first].at_ns >= window_ns {
            sum -= handed[first].amount;
            first += 1;
        }
        most = most.max(sum);
    }
    most
}

/// How much a second, from one instant up to the other.
pub(super) fn per_second(handed: &[Handed], from_ns: u64, to_ns: u64) -> f64 {
    let within = |one: &&Handed| (from_ns..to_ns).contains(&one.at_ns);
    let sum: u64 = handed.iter().filter(within).map(|one| one.amount).sum();
    sum as f64 * 1e9 / (to_ns - from_ns) as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    fn handed(list: &[(u64, u64)]) -> Vec<Handed> {
        let one = |&(tenths, amount)| Handed {
            at_ns: tenths * SECOND / 10,
            amount,
        };
        list.iter().map(one).collect()
    }

    #[test]
    fn a_burst_counts_against_the_rate_in_the_worst_window() {
        let steady = handed(&[(0, 10), (1, 10), (2, 10), (3, 10)]);
        assert_eq!(beyond(&steady, 100), 10.0);
        assert_eq!(beyond(&steady, 50), 25.0);
        let pause = handed(&[(0, 10), (50, 30), (51, 30)]);
        assert_eq!(beyond(&pause, 100), 50.0);
    }

    #[test]
    fn windows_are_half_open() {
        let list = handed(&[(0, 1), (1, 2), (2, 4), (9, 8)]);
        assert_eq!(most_within(&list, SECOND / 10), 8);
        assert_eq!(most_within(&list, SECOND / 5), 8);
        assert_eq!(most_within(&list, 3 * SECOND / 10), 8);
        assert_eq!(most_within(&list, SECOND), 15);
        assert_eq!(per_second(&list, 0, SECOND / 5), 15.0);
    }
}
