//! Chooses the rates that a sweep measures.
//!
//! Latency need not rise with load: at a low rate, threads have to be woken for each message. The
//! search therefore climbs a whole ladder before it narrows in on the highest rate that held.
//!
//! The ladder has nine rates, from 1% to 100% of that of the closed loop.

/// Shares of the highest rate, in percent.
const LADDER: [u64; 9] = [1, 3, 10, 20, 35, 50, 65, 80, 100];

/// The search ends when the next rate that missed is within this factor.
const PRECISION: f64 = 1.05;

/// Calls `holds` for rates from `lowest` to `highest`, until the search ends or `holds` returns
/// `None`.
pub(super) fn search<E>(
    (lowest, highest): (u64, u64),
    mut holds: impl FnMut(u64) -> Result<Option<bool>, E>,
) -> Result<(), E> {
    let mut ladder = Vec::from(
        LADDER.map(|percent| three_digits(highest.saturating_mul(percent) / 100).max(lowest)),
    );
    ladder.dedup();
    let mut held = None;
    let mut missed = Vec::new();
    let mut ladder = ladder.into_iter();
    loop {
        let above = missed
            .iter()
            .copied()
            .filter(|&rate| Some(rate) > held)
            .min();
        let rate = match (ladder.next(), held, above) {
            (Some(rate), ..) => rate,
            (None, None, Some(above)) if above > lowest => three_digits(above / 4).max(lowest),
            (None, Some(held), Some(above)) if above as f64 > held as f64 * PRECISION => {
                match three_digits((held as f64 * above as f64).sqrt() as u64) {
                    middle if middle > held => middle,
                    _ => return Ok(()),
                }
            }
            _ => return Ok(()),
        };
        match holds(rate)? {
            Some(true) => held = held.max(Some(rate)),
            Some(false) => missed.push(rate),
            None => return Ok(()),
        }
    }
}

/// Rounds down to three significant digits.
fn three_digits(rate: u64) -> u64 {
    rate - rate % 10_u64.pow(rate.max(100).ilog10() - 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn highest_that_holds(range: std::ops::RangeInclusive<u64>) -> Option<u64> {
        let mut held = Vec::new();
        let holds = |rate| {
            held.push(Some(rate).filter(|rate| range.contains(rate)));
            Ok::<_, ()>(Some(range.contains(&rate)))
        };
        search((10, 1_000_000), holds).unwrap();
        assert!(held.len() <= 20, "{held:?}");
        held.into_iter().max().flatten()
    }

    #[test]
    fn the_limit_is_found_within_5_percent() {
        for limit in [10, 11, 777, 9_999, 123_456, 999_999, 1_000_000] {
            let found = highest_that_holds(0..=limit).unwrap();
            assert!(
                found <= limit && found as f64 * PRECISION >= limit as f64,
                "{limit}: {found}"
            );
        }
        assert_eq!(highest_that_holds(0..=9), None);
    }

    #[test]
    fn misses_at_low_rates_do_not_end_the_search() {
        assert!(highest_that_holds(150_000..=400_000) > Some(380_000));
    }
}
