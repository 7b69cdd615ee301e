//! When the messages of a paced round are due.

/// A sender spins between steady arrivals that are closer than this, because a sleep would take
/// longer.
const SHORTEST_SLEEP_NS: u64 = 100_000;

/// How messages are spaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrivals {
    /// At equal intervals.
    Steady,
    /// Independently of each other, as in a Poisson process. Every round has the same times.
    Random,
}

/// A schedule that is fixed in advance, so a stall counts against every message that it delays.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    arrivals: Arrivals,
    /// The mean time between two messages.
    interval_ns: u64,
    /// The messages of the warm-up, which come first.
    pub(crate) untimed: u64,
    /// The number of messages after the warm-up.
    pub timed: u64,
    /// The number of timed messages that follow each pause.
    burst: u64,
    pause_ns: u64,
}

impl Pace {
    /// Creates the schedule of a warm-up and then `timed` messages, at `per_s` a second.
    pub fn new(arrivals: Arrivals, per_s: u64, warm_up_ns: u64, timed: u64) -> Pace {
        let interval_ns = 1_000_000_000 / per_s;
        Pace {
            arrivals,
            interval_ns,
            untimed: warm_up_ns / interval_ns,
            timed,
            burst: timed,
            pause_ns: 0,
        }
    }

    /// Keeps only the timed messages in the last twentieth of each period.
    #[must_use]
    pub fn in_bursts(self, period_ns: u64) -> Pace {
        let period = (period_ns / self.interval_ns).min(self.timed);
        let burst = period.div_ceil(20);
        Pace {
            timed: self.timed / period * burst,
            burst,
            pause_ns: (period - burst) * self.interval_ns,
            ..self
        }
    }

    pub(crate) fn messages(self) -> u64 {
        self.untimed + self.timed
    }

    /// Returns whether the sender sleeps until a message is due.
    pub(crate) fn sleeps(self) -> bool {
        self.arrivals == Arrivals::Random || self.interval_ns >= SHORTEST_SLEEP_NS
    }

    /// Returns the time from the start of the round until each message is due.
    pub(crate) fn offsets_ns(self) -> impl Iterator<Item = u64> {
        let mut random = fastrand::Rng::with_seed(1);
        let mut last_ns = 0.0;
        (0..self.messages()).map(move |sequence| match self.arrivals {
            Arrivals::Steady => self.offset_ns(sequence),
            Arrivals::Random => {
                last_ns -= (1.0 - random.f64()).ln() * self.interval_ns as f64;
                last_ns as u64
            }
        })
    }

    /// Returns the offset of a message if arrivals are steady.
    #[inline]
    pub(crate) fn offset_ns(self, sequence: u64) -> u64 {
        let pauses = sequence
            .checked_sub(self.untimed)
            .map_or(0, |it| it / self.burst + 1);
        sequence * self.interval_ns + pauses * self.pause_ns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_burst_follows_a_pause() {
        let pace = Pace::new(Arrivals::Steady, 1_000_000_000, 2, 80).in_bursts(40);
        let offsets = Vec::from_iter(pace.offsets_ns());
        assert_eq!(offsets, [0, 1, 40, 41, 80, 81]);
    }

    #[test]
    fn random_arrivals_have_exponential_gaps_and_a_sender_that_sleeps() {
        let pace = Pace::new(Arrivals::Random, 100_000, 0, 10_000);
        assert!(pace.sleeps() && !Pace::new(Arrivals::Steady, 100_000, 0, 1).sleeps());
        let offsets = Vec::from_iter(pace.offsets_ns());
        assert!(pace.offsets_ns().eq(offsets.iter().copied()));
        assert!((97_000_000..103_000_000).contains(&offsets[9_999]));
        // Of exponential gaps, one in e is longer than the mean.
        let long = offsets
            .windows(2)
            .filter(|it| it[1] - it[0] > 10_000)
            .count();
        assert!((3_500..3_850).contains(&long), "{long}");
    }
}
