//! Compares engine results with baselines measured in alternating rounds.

use crate::spread::Spread;
use crate::units;

/// The unit of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Figure {
    /// A latency in nanoseconds: a lower ratio is better.
    LatencyNs,
    /// Messages per second: a higher ratio is better.
    MessagesPerSecond,
}

impl Figure {
    /// Formats `value` with its unit.
    #[must_use]
    pub fn show(self, value: f64) -> String {
        match self {
            Figure::LatencyNs => units::duration(value.max(0.0) as u64),
            Figure::MessagesPerSecond => units::rate(value, "msg"),
        }
    }

    /// Formats the range of a table's cell. A rate has no unit, which the column must name.
    pub fn range(self, spread: Spread) -> String {
        spread.range(|it| {
            self.show(it)
                .trim_end_matches("msg/s")
                .trim_end()
                .to_owned()
        })
    }

    fn is_lower_better(self) -> bool {
        self == Figure::LatencyNs
    }

    /// Returns the index of the side that was better in all its rounds than the other was in any.
    pub fn leader(self, sides: [Spread; 2]) -> Option<usize> {
        let lower = (0..2).find(|&it| sides[it].is_below(sides[1 - it]))?;
        Some(if self.is_lower_better() {
            lower
        } else {
            1 - lower
        })
    }
}

/// The results of one round.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Round {
    /// The engine's result.
    pub measured: f64,
    /// The baseline's result.
    pub baseline: f64,
    /// Share of all CPUs that other processes used meanwhile, 0 to 1.
    pub others: f64,
}

/// A round is noisy if its baseline deviates from the median by more than this fraction.
const SPREAD_MAX: f64 = 0.25;

/// A round is noisy if other processes used more than this share of the CPUs.
const OTHERS_MAX: f64 = 0.10;

/// An engine result relative to a baseline, as the median over all rounds.
#[derive(Clone, Debug, PartialEq)]
pub struct Comparison {
    /// Key in the JSON object `ratio`.
    pub name: &'static str,
    /// The compared metric, such as "p50" or "rate".
    pub what: &'static str,
    /// A description of the baseline.
    pub against: &'static str,
    /// The unit of both values.
    pub figure: Figure,
    /// The engine's results and the baseline's.
    pub spreads: [Spread; 2],
    /// The median of each round's ratio.
    pub ratio: f64,
    /// Rounds measured.
    pub rounds: usize,
    /// Rounds whose baseline was over 25% off its median, or in which other processes used over 10%
    /// of the CPUs. They count like the others.
    pub noisy: usize,
    /// Mean share of all CPUs that other processes used, 0 to 1.
    pub others: f64,
    /// Range of the ratios, relative to their median.
    pub spread: f64,
    /// The relative variation of the ratio over all rounds, if there are enough of them.
    pub ratio_noise: Option<f64>,
}

/// Returns the lowest and the highest of `samples`. The highest and the lowest tenth do not count,
/// and fewer than three samples give no result.
pub fn trimmed_range(samples: impl Iterator<Item = f64>) -> Option<[f64; 2]> {
    let mut sorted = Vec::from_iter(samples);
    sorted.sort_by(f64::total_cmp);
    let trimmed = sorted.len() / 10;
    (sorted.len() >= 3).then(|| [sorted[trimmed], sorted[sorted.len() - 1 - trimmed]])
}

/// Returns half the [`trimmed_range`] of `samples`, relative to their median.
pub fn noise_of(samples: impl Iterator<Item = f64>) -> Option<f64> {
    let samples = Vec::from_iter(samples);
    let middle = median(samples.iter().copied()).filter(|&it| it > 0.0)?;
    let [lowest, highest] = trimmed_range(samples.into_iter())?;
    Some((highest - lowest) / 2.0 / middle)
}

impl Comparison {
    /// Summarizes `rounds`. Returns `None` if no round has two positive values.
    #[must_use]
    pub fn from_rounds(
        name: &'static str,
        what: &'static str,
        against: &'static str,
        figure: Figure,
        rounds: &[Round],
    ) -> Option<Comparison> {
        Comparison::summarize(name, what, against, figure, rounds, SPREAD_MAX)
    }

    /// Like [`Comparison::from_rounds`], for a high percentile of latency. Its baseline varies
    /// between rounds even on a quiet host, so that does not make a round noisy.
    pub fn from_tails(
        name: &'static str,
        what: &'static str,
        against: &'static str,
        rounds: &[Round],
    ) -> Option<Comparison> {
        Comparison::summarize(
            name,
            what,
            against,
            Figure::LatencyNs,
            rounds,
            f64::INFINITY,
        )
    }

    fn summarize(
        name: &'static str,
        what: &'static str,
        against: &'static str,
        figure: Figure,
        rounds: &[Round],
        spread_max: f64,
    ) -> Option<Comparison> {
        let usable: Vec<Round> = rounds
            .iter()
            .copied()
            .filter(|round| round.measured > 0.0 && round.baseline > 0.0)
            .collect();
        let spread = |value: fn(&Round) -> f64| Spread::of(usable.iter().map(value));
        let baseline = spread(|it| it.baseline)?;
        let ratios = spread(|it| it.measured / it.baseline)?;
        let is_noisy = |round: &&Round| {
            (round.baseline - baseline.median).abs() > spread_max * baseline.median
                || round.others > OTHERS_MAX
        };
        Some(Comparison {
            name,
            what,
            against,
            figure,
            spreads: [spread(|it| it.measured)?, baseline],
            ratio: ratios.median,
            rounds: usable.len(),
            noisy: usable.iter().filter(is_noisy).count(),
            others: usable.iter().map(|round| round.others).sum::<f64>() / usable.len() as f64,
            spread: (ratios.highest - ratios.lowest) / ratios.median,
            ratio_noise: noise_of(usable.iter().map(|round| round.measured / round.baseline)),
        })
    }

    /// Formats the comparison for the report.
    #[must_use]
    pub fn summary(&self) -> String {
        // Name the method, because the ratio differs from the quotient of the printed medians.
        let rounds = match self.rounds {
            1 => "one round".to_owned(),
            n => format!("median of the ratios of {n} rounds"),
        };
        let show = |value| self.figure.show(value);
        let [measured, baseline] = self.spreads.map(|it| show(it.median));
        let ranges = match self.spreads.map(|it| it.range(show)) {
            [ours, theirs] if self.rounds > 1 => format!("; {ours} against {theirs}"),
            _ => String::new(),
        };
        let better = if self.figure.is_lower_better() {
            "lower"
        } else {
            "higher"
        };
        format!(
            "{} {measured} = {} {} ({baseline}; {rounds}, {better} is better{ranges})",
            self.what,
            units::ratio(self.ratio),
            self.against,
        )
    }

    /// Returns a warning if the measurement was noisy.
    #[must_use]
    pub fn noise(&self) -> Option<String> {
        if self.noisy * 2 > self.rounds {
            let cause = match self.others * 100.0 {
                share if self.others > OTHERS_MAX => {
                    format!(
                        "other processes used {share:.0} % of the CPUs; stop them and run again"
                    )
                }
                _ => "so the host's speed is changing; use a longer --duration".to_owned(),
            };
            let noisy = self.noisy;
            let rounds = self.rounds;
            return Some(format!(
                "too noisy to judge: {noisy} of {rounds} rounds were noisy, {cause}"
            ));
        }
        (self.spread > SPREAD_MAX).then(|| {
            format!(
                "the ratio varied by {:.0} % between rounds; the host is noisy, so run again to confirm",
                self.spread * 100.0
            )
        })
    }
}

/// Returns the median, averaging the two middle values of an even count.
pub fn median(values: impl Iterator<Item = f64>) -> Option<f64> {
    Spread::of(values).map(|it| it.median)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compare(rounds: &[(f64, f64)]) -> Comparison {
        let rounds: Vec<Round> = rounds
            .iter()
            .map(|&(measured, baseline)| Round {
                measured,
                baseline,
                others: 0.0,
            })
            .collect();
        Comparison::from_rounds(
            "throughput_vs_crossbeam",
            "rate",
            "the crossbeam pipeline",
            Figure::MessagesPerSecond,
            &rounds,
        )
        .unwrap()
    }

    #[test]
    fn ratio_is_the_median_of_per_round_ratios() {
        let quiet = compare(&[
            (10.0, 10.0),
            (12.0, 10.0),
            (9.0, 9.0),
            (8.0, 10.0),
            (11.0, 11.0),
        ]);
        assert!((quiet.ratio - 1.0).abs() < 1e-9);
        assert!(quiet.summary().contains("= 1.00 x the crossbeam pipeline"));
        assert_eq!(quiet.noisy, 0);
    }

    #[test]
    fn a_round_with_an_outlying_baseline_is_counted_and_kept() {
        let disturbed = compare(&[(10.0, 10.0), (10.0, 2.0), (20.0, 10.0), (10.0, 10.0)]);
        assert_eq!((disturbed.noisy, disturbed.rounds), (1, 4));
        assert!((disturbed.ratio - 1.5).abs() < 1e-9);
        assert!(disturbed.noise().unwrap().contains("the ratio varied"));
    }

    #[test]
    fn the_summary_has_the_medians_and_ranges_of_all_rounds() {
        let line = compare(&[(50.0, 10.0), (60.0, 10.0), (900.0, 90.0)]).summary();
        assert!(line.starts_with("rate 60.0 msg/s = 6.00 x "), "{line}");
        let end = "(10.0 msg/s; median of the ratios of 3 rounds, higher is better; \
                   50.0-900 msg/s against 10.0-90.0 msg/s)";
        assert!(line.ends_with(end), "{line}");
    }

    #[test]
    fn the_lower_latency_and_the_higher_rate_lead() {
        let sides = compare(&[(1.0, 2.0); 3]).spreads;
        assert_eq!(Figure::LatencyNs.leader(sides), Some(0));
        assert_eq!(Figure::MessagesPerSecond.leader(sides), Some(1));
        assert_eq!(Figure::LatencyNs.leader([sides[0]; 2]), None);
    }

    #[test]
    fn warns_about_spread_and_noisy_majority() {
        let varied = compare(&[(10.0, 10.0), (14.0, 10.0), (10.0, 10.0)]);
        assert!(varied.noise().unwrap().contains("varied by 40 %"));
        let noisy = compare(&[(1.0, 1.0), (1.0, 5.0), (1.0, 10.0), (1.0, 100.0)]);
        assert!(noisy.noise().unwrap().contains("too noisy to judge"));
        assert!(!noisy.noise().unwrap().contains("other processes"));
    }

    #[test]
    fn a_round_with_background_load_is_counted_and_kept() {
        let rounds = [(10.0, 0.0), (10.0, 0.05), (5.0, 0.5)].map(|(measured, others)| Round {
            measured,
            baseline: 10.0,
            others,
        });
        let figure = Figure::MessagesPerSecond;
        let judged = Comparison::from_rounds("a", "rate", "b", figure, &rounds).unwrap();
        assert_eq!((judged.noisy, judged.spreads[0].lowest), (1, 5.0));
        assert!((judged.ratio - 1.0).abs() < 1e-9);
        let busy = rounds.map(|round| Round {
            others: 0.4,
            ..round
        });
        let judged = Comparison::from_rounds("a", "rate", "b", figure, &busy).unwrap();
        assert!(
            judged
                .noise()
                .unwrap()
                .contains("other processes used 40 %")
        );
    }

    #[test]
    fn no_usable_round_gives_no_comparison() {
        let figure = Figure::LatencyNs;
        assert_eq!(Comparison::from_rounds("a", "b", "c", figure, &[]), None);
        let nothing = Round {
            measured: 0.0,
            baseline: 1.0,
            others: 0.0,
        };
        assert_eq!(
            Comparison::from_rounds("a", "b", "c", figure, &[nothing]),
            None
        );
    }
}
