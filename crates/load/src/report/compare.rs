//! Compares engine results with baselines measured in alternating rounds.

use crate::units;

/// The unit of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Figure {
    /// A latency in nanoseconds: a lower ratio is better.
    LatencyNs,
    /// Messages per second: a higher ratio is better.
    MessagesPerSecond,
    /// Payload bytes per second: a higher ratio is better.
    BytesPerSecond,
}

impl Figure {
    /// Formats `value` with its unit.
    #[must_use]
    pub fn show(self, value: f64) -> String {
        match self {
            Figure::LatencyNs => units::duration(value.max(0.0) as u64),
            Figure::MessagesPerSecond => units::rate(value, "msg"),
            Figure::BytesPerSecond => format!("{}/s", units::bytes(value)),
        }
    }

    fn better(self) -> &'static str {
        match self {
            Figure::LatencyNs => "lower is better",
            Figure::MessagesPerSecond | Figure::BytesPerSecond => "higher is better",
        }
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

/// An engine result relative to a baseline, as the median over rounds.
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
    /// Median engine result of the accepted rounds.
    pub measured: f64,
    /// Median baseline of the accepted rounds.
    pub baseline: f64,
    /// Median ratio of the accepted rounds.
    pub ratio: f64,
    /// Rounds measured.
    pub rounds: usize,
    /// Rounds whose baseline was over 25% off its median, or in which other processes used over 10%
    /// of the CPUs. They are excluded unless all rounds are noisy.
    pub noisy: usize,
    /// Mean share of all CPUs that other processes used, 0 to 1.
    pub others: f64,
    /// Range of the accepted ratios, relative to their median.
    pub spread: f64,
    /// The relative variation of the ratio over all rounds, if there are enough of them.
    pub ratio_noise: Option<f64>,
}

/// Returns half the range of `samples`, relative to their median. The highest and the lowest tenth
/// do not count, and fewer than three samples give no result.
pub(crate) fn noise_of(samples: impl Iterator<Item = f64>) -> Option<f64> {
    let mut sorted = Vec::from_iter(samples);
    sorted.sort_by(f64::total_cmp);
    let middle = median(sorted.iter().copied()).filter(|&it| it > 0.0 && sorted.len() >= 3)?;
    let trimmed = sorted.len() / 10;
    Some((sorted[sorted.len() - 1 - trimmed] - sorted[trimmed]) / 2.0 / middle)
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
    /// between rounds even on a quiet host, so that does not exclude a round.
    pub(crate) fn from_tails(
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
        let baseline = median(usable.iter().map(|round| round.baseline))?;
        let is_quiet = |round: &&Round| {
            (round.baseline - baseline).abs() <= spread_max * baseline && round.others <= OTHERS_MAX
        };
        let quiet: Vec<Round> = usable.iter().filter(is_quiet).copied().collect();
        // With an even count, even the two rounds next to the median can be outliers.
        let counted = if quiet.is_empty() { &usable } else { &quiet };
        let ratios = || counted.iter().map(|round| round.measured / round.baseline);
        let ratio = median(ratios())?;
        let high = ratios().fold(f64::MIN, f64::max);
        let low = ratios().fold(f64::MAX, f64::min);
        Some(Comparison {
            name,
            what,
            against,
            figure,
            measured: median(counted.iter().map(|round| round.measured))?,
            baseline: median(counted.iter().map(|round| round.baseline))?,
            ratio,
            rounds: usable.len(),
            noisy: usable.len() - quiet.len(),
            others: usable.iter().map(|round| round.others).sum::<f64>() / usable.len() as f64,
            spread: (high - low) / ratio,
            ratio_noise: noise_of(usable.iter().map(|round| round.measured / round.baseline)),
        })
    }

    /// Formats the comparison for the report.
    #[must_use]
    pub fn summary(&self) -> String {
        // Name the method, because the ratio differs from the quotient of the printed medians.
        let rounds = match self.rounds - self.noisy {
            1 => "one round".to_owned(),
            0 if self.rounds == 1 => "one noisy round".to_owned(),
            0 => format!("median of the ratios of {} noisy rounds", self.rounds),
            n => format!("median of the ratios of {n} rounds"),
        };
        format!(
            "{} {} = {} {} ({}; {rounds}, {})",
            self.what,
            self.figure.show(self.measured),
            units::ratio(self.ratio),
            self.against,
            self.figure.show(self.baseline),
            self.figure.better(),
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
pub(crate) fn median(values: impl Iterator<Item = f64>) -> Option<f64> {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    match values.len() {
        0 => None,
        n if n % 2 == 1 => Some(values[middle]),
        _ => Some(f64::midpoint(values[middle - 1], values[middle])),
    }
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
    fn baseline_outlier_is_excluded() {
        let disturbed = compare(&[(10.0, 10.0), (10.0, 2.0), (10.0, 10.0), (10.0, 10.0)]);
        assert_eq!((disturbed.noisy, disturbed.rounds), (1, 4));
        assert!((disturbed.ratio - 1.0).abs() < 1e-9);
        assert_eq!(disturbed.noise(), None);
    }

    #[test]
    fn printed_medians_use_only_accepted_rounds() {
        let shown = compare(&[(50.0, 10.0), (50.0, 10.0), (9_000.0, 90.0)]);
        assert_eq!((shown.noisy, shown.rounds), (1, 3));
        let line = shown.summary();
        assert!(line.starts_with("rate 50.0 msg/s = 5.00 x "), "{line}");
        assert!(
            line.contains("(10.0 msg/s; median of the ratios of 2 rounds"),
            "{line}"
        );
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
    fn round_with_background_load_is_excluded() {
        let rounds = [(10.0, 0.0), (10.0, 0.05), (5.0, 0.5)].map(|(measured, others)| Round {
            measured,
            baseline: 10.0,
            others,
        });
        let figure = Figure::MessagesPerSecond;
        let judged = Comparison::from_rounds("a", "rate", "b", figure, &rounds).unwrap();
        assert_eq!((judged.noisy, judged.noise()), (1, None));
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
