//! Percentile distribution in the text format of HdrHistogram (`.hgrm`), which its plotters read.

use std::fmt::Write as _;

use pelton_metrics::Histogram;

/// Points per halving of the distance to 100 %, as the reference tools use.
const TICKS_PER_HALF: u32 = 5;

/// One row of the distribution.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Point {
    /// The latency.
    pub(crate) value_ns: u64,
    /// Fraction of samples at or below this value.
    pub(crate) share: f64,
    /// Number of samples at or below this value.
    pub(crate) samples: u64,
}

/// Returns points at shrinking percentile steps, ending at the maximum. Empty without samples.
pub(crate) fn points(histogram: &Histogram) -> Vec<Point> {
    let max_ns = histogram.summary().max;
    let ticks = histogram.as_hdr().iter_quantiles(TICKS_PER_HALF);
    // A bucket that spans several ticks is listed once.
    let buckets = ticks.filter(|tick| tick.count_since_last_iteration() > 0);
    let points = buckets.scan(0, |samples, tick| {
        *samples += tick.count_since_last_iteration();
        Some(Point {
            value_ns: tick.value_iterated_to().min(max_ns),
            share: tick.quantile(),
            samples: *samples,
        })
    });
    points.collect()
}

/// Renders `histogram` in the `.hgrm` format, in microseconds.
#[must_use]
pub fn hgrm(histogram: &Histogram) -> String {
    let mut out = format!(
        "{:>12} {:>14} {:>10} {:>14}\n\n",
        "Value", "Percentile", "TotalCount", "1/(1-Percentile)"
    );
    for Point {
        value_ns,
        share,
        samples,
    } in points(histogram)
    {
        let value_us = value_ns as f64 / 1e3;
        let _ = write!(out, "{value_us:>12.3} {share:>14.12} {samples:>10}");
        if samples < histogram.count() {
            let _ = write!(out, " {:>14.2}", 1.0 / (1.0 - share));
        }
        out.push('\n');
    }
    let count = histogram.count();
    let mean_us = histogram.sum_ns() as f64 / 1e3 / count.max(1) as f64;
    let max_us = histogram.summary().max as f64 / 1e3;
    let deviation_us = histogram.as_hdr().stdev() / 1e3;
    let _ = writeln!(
        out,
        "#[Mean    = {mean_us:>12.3}, StdDeviation   = {deviation_us:>12.3}]"
    );
    let _ = writeln!(
        out,
        "#[Max     = {max_us:>12.3}, Total count    = {count:>12}]"
    );
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DIGITS;

    #[test]
    fn distribution_is_monotonic_and_ends_at_maximum() {
        let mut histogram = Histogram::unbounded(DIGITS);
        (1..=100_000).for_each(|ns| histogram.record(ns));
        let points = points(&histogram);
        assert!((30..200).contains(&points.len()), "{}", points.len());
        assert!(
            points
                .windows(2)
                .all(|w| w[0].share < w[1].share && w[0].value_ns < w[1].value_ns)
        );
        let last = points.last().unwrap();
        assert_eq!((last.value_ns, last.samples), (100_000, 100_000));
        let half = points.iter().find(|p| p.share >= 0.5).unwrap();
        assert!((49_900..=50_200).contains(&half.value_ns), "{half:?}");
        let text = hgrm(&histogram);
        assert!(text.starts_with("       Value     Percentile TotalCount 1/(1-Percentile)\n\n"));
        assert!(text.contains("Total count    =       100000]"));
    }

    #[test]
    fn empty_histogram_has_no_points() {
        assert_eq!(points(&Histogram::unbounded(DIGITS)), []);
    }

    #[test]
    fn single_value_gives_one_point() {
        let mut histogram = Histogram::unbounded(DIGITS);
        histogram.record_n(5_000, 1_000_000);
        let points = points(&histogram);
        assert_eq!(points.len(), 1);
        assert!((points[0].share - 1.0).abs() < 1e-12);
    }
}
