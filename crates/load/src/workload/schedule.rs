//! Send schedules and generator lag.
//!
//! An open-loop load fixes its send times in advance and measures latency from them. Measuring from
//! the actual send would hide stalls of the system under test (coordinated omission).

use pelton_metrics::Histogram;

use crate::DIGITS;

const NS_PER_S: u128 = 1_000_000_000;

/// The source of send times.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Pace {
    /// Closed loop: send whenever the queue has space. The intended time is the actual time.
    Saturated,
    /// Evenly spaced entries. Both fields must be positive.
    Rate {
        /// Messages per second.
        messages_per_s: u64,
        /// Messages in an entry.
        batch: u64,
    },
    /// Entries with exponentially distributed gaps.
    Poisson { mean_gap_ns: f64, seed: u64 },
    /// Like `Rate`, with each entry moved to the start of its period.
    Burst {
        messages_per_s: u64,
        batch: u64,
        period_ns: u64,
    },
    /// Ascending offsets from the start, in nanoseconds.
    Times(Vec<u64>),
}

/// The send times of one producer thread.
#[derive(Clone, Debug)]
pub(crate) struct Schedule {
    pace: Pace,
    start_ns: u64,
    sent: u64,
    /// The next send time of a rate, from the start. It is read several times per send.
    offset_ns: u64,
    limit: u64,
    random: fastrand::Rng,
}

impl Schedule {
    /// Starts at `start_ns` on the monotonic clock the caller reads.
    ///
    /// # Panics
    /// If the rate or the batch is 0.
    #[must_use]
    pub(crate) fn new(pace: Pace, start_ns: u64) -> Schedule {
        if let Pace::Rate {
            messages_per_s,
            batch,
        } = pace
        {
            assert!(
                messages_per_s > 0 && batch > 0,
                "rate and batch must be positive: {pace:?}"
            );
        }
        let seed = match pace {
            Pace::Poisson { seed, .. } => seed,
            _ => 0,
        };
        Schedule {
            pace,
            random: fastrand::Rng::with_seed(seed),
            start_ns,
            sent: 0,
            offset_ns: 0,
            limit: u64::MAX,
        }
    }

    /// Limits the schedule to `entries` entries.
    #[must_use]
    pub(crate) fn at_most(mut self, entries: u64) -> Schedule {
        self.limit = entries;
        self
    }

    /// Returns whether send times are fixed in advance.
    #[must_use]
    pub(crate) fn is_open_loop(&self) -> bool {
        self.pace != Pace::Saturated
    }

    /// Returns the next send time (`now_ns` if saturated), or `None` at the end.
    #[inline]
    #[must_use]
    pub(crate) fn next_ns(&self, now_ns: u64) -> Option<u64> {
        if self.sent >= self.limit {
            return None;
        }
        match &self.pace {
            Pace::Saturated => Some(now_ns),
            Pace::Rate { .. } | Pace::Poisson { .. } | Pace::Burst { .. } => {
                Some(self.start_ns + self.offset_ns)
            }
            Pace::Times(offsets) => {
                let index = usize::try_from(self.sent).expect("an index");
                offsets
                    .get(index)
                    .map(|&offset| self.start_ns.saturating_add(offset))
            }
        }
    }

    /// Returns the next send time if it is not after `now_ns`.
    #[inline]
    pub(crate) fn due_ns(&self, now_ns: u64) -> Option<u64> {
        self.next_ns(now_ns).filter(|&due_ns| due_ns <= now_ns)
    }

    /// Marks the next entry as sent.
    #[inline]
    pub(crate) fn advance(&mut self) {
        self.sent += 1;
        // Computed from the start, so that rounding errors do not accumulate.
        let even_ns = |messages_per_s: u64, batch: u64| {
            let messages = u128::from(self.sent) * u128::from(batch);
            let offset = messages * NS_PER_S / u128::from(messages_per_s);
            u64::try_from(offset).expect("the offset fits in 64 bits")
        };
        self.offset_ns = match self.pace {
            Pace::Rate {
                messages_per_s,
                batch,
            } => even_ns(messages_per_s, batch),
            Pace::Burst {
                messages_per_s,
                batch,
                period_ns,
            } => even_ns(messages_per_s, batch) / period_ns * period_ns,
            Pace::Poisson { mean_gap_ns, .. } => {
                let gap_ns = -mean_gap_ns * (1.0 - self.random.f64()).ln();
                self.offset_ns + gap_ns.round() as u64
            }
            Pace::Saturated | Pace::Times(_) => return,
        };
    }

    /// Replaces `times` with those of up to `max` entries that are due, and marks these as sent.
    #[inline]
    pub(crate) fn take_due(&mut self, now_ns: u64, max: usize, times: &mut Vec<u64>) {
        times.clear();
        if !self.is_open_loop() {
            let count = self.left().min(max as u64);
            times.resize(count as usize, now_ns);
            self.sent += count;
        }
        while times.len() < max
            && let Some(due_ns) = self.due_ns(now_ns)
        {
            times.push(due_ns);
            self.advance();
        }
    }

    /// Undoes [`Schedule::take_due`] for the last of its `times`, which could not be sent. Random
    /// gaps after the first of them are drawn again.
    #[inline]
    pub(crate) fn put_back(&mut self, times: &[u64]) {
        if let Some(first_ns) = times.first() {
            self.sent -= times.len() as u64;
            self.offset_ns = first_ns.saturating_sub(self.start_ns);
        }
    }

    /// Returns the number of entries until the limit.
    #[must_use]
    pub(crate) fn left(&self) -> u64 {
        self.limit - self.sent
    }

    /// Returns the number of entries sent.
    #[must_use]
    pub(crate) fn sent(&self) -> u64 {
        self.sent
    }
}

/// How far sends fell behind their schedule, and whether backpressure was the cause.
#[derive(Clone, Debug)]
pub struct Lag {
    /// Actual minus intended send time, in nanoseconds.
    late: Histogram,
    /// Entries that found the producer's ring full when they were due.
    backpressured: u64,
}

/// The threshold for a late send: longer than a wake-up, shorter than a scheduler tick.
const LATE_NS: u64 = 1_000_000;

impl Lag {
    /// Creates an empty record.
    #[must_use]
    pub fn new() -> Lag {
        Lag {
            late: Histogram::unbounded(DIGITS),
            backpressured: 0,
        }
    }

    /// Records a send. `blocked` means that it was delayed by a full queue.
    #[inline]
    pub fn sent(&mut self, intended_ns: u64, sent_ns: u64, blocked: bool) {
        self.late.record(sent_ns.saturating_sub(intended_ns));
        self.backpressured += u64::from(blocked);
    }

    /// Adds the samples of `other`.
    pub fn merge(&mut self, other: &Lag) {
        self.late.merge(&other.late);
        self.backpressured += other.backpressured;
    }

    /// Returns how late each send was.
    pub(crate) fn histogram(&self) -> &Histogram {
        &self.late
    }

    /// Returns the number of sends more than 1 ms late.
    #[must_use]
    pub fn late(&self) -> u64 {
        self.late
            .recorded()
            .filter(|(value_ns, _)| *value_ns > LATE_NS)
            .map(|(_, count)| count)
            .sum()
    }

    /// Returns whether at least 0.1% of sends were more than 1 ms late.
    #[must_use]
    pub fn fell_behind(&self) -> bool {
        self.late() * 1_000 >= self.late.count().max(1)
    }

    /// Returns a summary for the report, or `None` if no send was scheduled.
    #[must_use]
    pub fn summary(&self) -> Option<String> {
        let sent = self.late.count();
        if sent == 0 {
            return None;
        }
        let worst = crate::units::duration(self.late.summary().max);
        let late = self.late();
        if late == 0 {
            return Some(format!("the generator kept its schedule (max lag {worst})"));
        }
        if !self.fell_behind() {
            return Some(format!(
                "the generator kept its schedule except for {late} of {sent} sends, max lag {worst}; latencies include the lag"
            ));
        }
        let share = crate::units::percent(late, sent);
        let why = match self.backpressured {
            0 => {
                "the generator itself was late: it lacked CPU time, so run again on a quieter host"
            }
            blocked if blocked >= late => {
                "the engine applied backpressure, so the offered rate exceeds its capacity"
            }
            _ => "caused by both backpressure and a late generator",
        };
        Some(format!(
            "FELL BEHIND: {share} of sends were more than 1 ms late, max lag {worst}; \
             latencies include the lag ({why})"
        ))
    }
}

impl Default for Lag {
    fn default() -> Lag {
        Lag::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rate(messages_per_s: u64, batch: u64) -> Schedule {
        let pace = Pace::Rate {
            messages_per_s,
            batch,
        };
        Schedule::new(pace, 1_000)
    }

    #[test]
    fn batch_interval_follows_message_rate() {
        let mut schedule = rate(10, 100);
        schedule.advance();
        assert_eq!(schedule.next_ns(0), Some(10_000_001_000));
    }

    #[test]
    fn fractional_interval_does_not_drift() {
        let mut schedule = rate(3, 1);
        let mut times = Vec::new();
        for _ in 0..4 {
            times.push(schedule.next_ns(0).unwrap());
            schedule.advance();
        }
        assert_eq!(times, [1_000, 333_334_333, 666_667_666, 1_000_001_000]);
        (4..3 * 86_400).for_each(|_| schedule.advance());
        assert_eq!(schedule.next_ns(0), Some(86_400_000_000_000 + 1_000));
    }

    #[test]
    fn intended_times_do_not_move_when_sends_are_late() {
        let mut schedule = rate(1_000, 1);
        schedule.advance();
        // The second entry is still due at 1 ms when polled a second late.
        assert_eq!(schedule.next_ns(1_000_000_000), Some(1_001_000));
    }

    fn times(pace: Pace, count: usize) -> Vec<u64> {
        let mut schedule = Schedule::new(pace, 0);
        let next = || schedule.next_ns(0).inspect(|_| schedule.advance());
        std::iter::from_fn(next).take(count).collect()
    }

    #[test]
    fn a_burst_keeps_the_rate() {
        let pace = Pace::Burst {
            messages_per_s: 1_000,
            batch: 1,
            period_ns: 3_000_000,
        };
        assert_eq!(
            times(pace, 7),
            [0, 0, 0, 3, 3, 3, 6].map(|ms| ms * 1_000_000)
        );
    }

    #[test]
    fn poisson_gaps_are_exponential() {
        let pace = Pace::Poisson {
            mean_gap_ns: 1_000.0,
            seed: 1,
        };
        let times = times(pace, 100_001);
        assert!(times[100_000].abs_diff(100_000_000) < 1_000_000);
        // A share of 1/e is longer than the mean.
        let long = times.windows(2).filter(|pair| pair[1] - pair[0] > 1_000);
        assert!(long.count().abs_diff(36_788) < 500);
    }

    #[test]
    fn explicit_times_are_used_in_order() {
        let mut schedule = Schedule::new(Pace::Times(vec![0, 5, 5]), 100);
        let mut times = Vec::new();
        while let Some(time) = schedule.next_ns(0) {
            times.push(time);
            schedule.advance();
        }
        assert_eq!(times, [100, 105, 105]);
        assert_eq!(schedule.sent(), 3);
    }

    #[test]
    fn a_saturated_schedule_is_due_now() {
        let mut schedule = Schedule::new(Pace::Saturated, 0).at_most(1);
        assert_eq!(schedule.left(), 1);
        assert_eq!(schedule.next_ns(77), Some(77));
        assert!(!schedule.is_open_loop());
        schedule.advance();
        assert_eq!(schedule.next_ns(77), None);
    }

    #[test]
    fn summary_reports_lag() {
        let mut lag = Lag::new();
        assert_eq!(lag.summary(), None);
        lag.sent(1_000, 3_000, false);
        assert!(
            lag.summary()
                .unwrap()
                .contains("kept its schedule (max lag 2.00 us")
        );
        lag.sent(0, 50_000_000, false);
        let summary = lag.summary().unwrap();
        assert!(summary.starts_with("FELL BEHIND: 50 %"), "{summary}");
        assert!(summary.contains("50.0 ms") && summary.contains("generator itself was late"));
    }

    #[test]
    fn rare_late_send_is_not_falling_behind() {
        let mut lag = Lag::new();
        (0..5_000).for_each(|_| lag.sent(0, 100, false));
        lag.sent(0, 2_000_000, false);
        let summary = lag.summary().unwrap();
        assert!(
            summary.contains("except for 1 of 5001 sends, max lag 2.00 ms"),
            "{summary}"
        );
        assert!(!lag.fell_behind());
    }

    #[test]
    fn lag_is_attributed_to_backpressure() {
        let mut lag = Lag::new();
        lag.sent(0, 50_000_000, true);
        assert!(
            lag.summary()
                .unwrap()
                .contains("the engine applied backpressure")
        );
    }

    #[test]
    fn entries_that_are_put_back_keep_their_times() {
        let pace = Pace::Rate {
            messages_per_s: 100_000_000,
            batch: 1,
        };
        let mut schedule = Schedule::new(pace, 100).at_most(5);
        let mut times = Vec::new();
        schedule.take_due(125, 64, &mut times);
        assert_eq!(times, [100, 110, 120]);
        schedule.put_back(&times[1..]);
        schedule.take_due(1_000, 64, &mut times);
        assert_eq!(times, [110, 120, 130, 140]);

        let mut schedule = Schedule::new(Pace::Saturated, 0).at_most(5);
        schedule.take_due(7, 4, &mut times);
        schedule.put_back(&times[3..]);
        schedule.take_due(8, 4, &mut times);
        assert_eq!(times, [8, 8]);
    }
}
