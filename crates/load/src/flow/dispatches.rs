//! Rate and burst statistics over timestamped dispatches.

/// A number of messages or bytes dispatched at one instant of the engine's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Dispatch {
    pub(super) at_ns: u64,
    pub(super) amount: u64,
}

/// Merges several series in time order.
pub(super) fn merged(some: &[Vec<Dispatch>]) -> Vec<Dispatch> {
    let mut all = some.concat();
    all.sort_by_key(|dispatched| dispatched.at_ns);
    all
}

/// Returns the largest excess over `per_s` in any window. For an exact limiter, this is at most its
/// burst plus one entry.
#[cfg(test)]
pub(super) fn excess(dispatched: &[Dispatch], per_s: u64) -> f64 {
    let mut worst = 0.0_f64;
    let mut excess = 0.0_f64;
    let mut before_ns = 0;
    for Dispatch { at_ns, amount } in dispatched {
        let refilled = per_s as f64 * (at_ns - before_ns) as f64 / 1e9;
        excess = (excess - refilled).max(0.0) + *amount as f64;
        worst = worst.max(excess);
        before_ns = *at_ns;
    }
    worst
}

/// Returns the largest total in any window of `window_ns`.
pub(super) fn max_in_window(dispatched: &[Dispatch], window_ns: u64) -> u64 {
    let mut most = 0;
    let mut sum = 0;
    let mut first = 0;
    for last in dispatched {
        sum += last.amount;
        while last.at_ns - dispatched[first].at_ns >= window_ns {
            sum -= dispatched[first].amount;
            first += 1;
        }
        most = most.max(sum);
    }
    most
}

/// Returns the mean rate in `from_ns..to_ns`.
#[cfg(test)]
pub(super) fn per_second(dispatched: &[Dispatch], from_ns: u64, to_ns: u64) -> f64 {
    let within = |one: &&Dispatch| (from_ns..to_ns).contains(&one.at_ns);
    let sum: u64 = dispatched.iter().filter(within).map(|one| one.amount).sum();
    sum as f64 * 1e9 / (to_ns - from_ns) as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    fn dispatched(list: &[(u64, u64)]) -> Vec<Dispatch> {
        let one = |&(tenths, amount)| Dispatch {
            at_ns: tenths * SECOND / 10,
            amount,
        };
        list.iter().map(one).collect()
    }

    #[test]
    fn a_burst_counts_against_the_rate_in_the_worst_window() {
        let steady = dispatched(&[(0, 10), (1, 10), (2, 10), (3, 10)]);
        assert_eq!(excess(&steady, 100), 10.0);
        assert_eq!(excess(&steady, 50), 25.0);
        let pause = dispatched(&[(0, 10), (50, 30), (51, 30)]);
        assert_eq!(excess(&pause, 100), 50.0);
    }

    #[test]
    fn windows_are_half_open() {
        let list = dispatched(&[(0, 1), (1, 2), (2, 4), (9, 8)]);
        assert_eq!(max_in_window(&list, SECOND / 10), 8);
        assert_eq!(max_in_window(&list, SECOND / 5), 8);
        assert_eq!(max_in_window(&list, 3 * SECOND / 10), 8);
        assert_eq!(max_in_window(&list, SECOND), 15);
        assert_eq!(per_second(&list, 0, SECOND / 5), 15.0);
    }
}
