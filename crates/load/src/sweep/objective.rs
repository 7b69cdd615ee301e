//! Latency objectives.

use std::fmt;
use std::str::FromStr;

use pelton_sys::nanos;

use crate::report::Part;
use crate::{parse, units};

/// A quantile needs this many samples above it.
const SAMPLES_ABOVE: u64 = 10;

const ALL: u16 = 10_000;

/// A bound on a percentile of latency, such as `p99<1ms`, `max<20ms` or `receipt.p99.9<5ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Objective {
    /// Whether it concerns receipts, and not deliveries.
    is_receipt: bool,
    per_10_000: u16,
    pub(super) bound_ns: u64,
}

impl Objective {
    /// Returns an objective that only names a percentile of deliveries.
    pub(super) fn unbounded(per_10_000: u16) -> Objective {
        Objective {
            is_receipt: false,
            per_10_000,
            bound_ns: u64::MAX,
        }
    }

    /// Returns the name of the percentile.
    pub(super) fn name(&self) -> String {
        let prefix = if self.is_receipt { "receipt." } else { "" };
        match self.per_10_000 {
            ALL => format!("{prefix}max"),
            share => format!("{prefix}p{}", f64::from(share) / 100.0),
        }
    }

    /// Returns the number of entries from which the percentile can be told.
    pub(super) fn samples_min(&self) -> u64 {
        match ALL - self.per_10_000 {
            0 => SAMPLES_ABOVE,
            above => (SAMPLES_ABOVE * u64::from(ALL)).div_ceil(above.into()),
        }
    }

    pub(super) fn value_ns(&self, part: &Part) -> Option<u64> {
        let histogram = if self.is_receipt {
            &part.publish_receipt
        } else {
            &part.end_to_end
        };
        match self.per_10_000 {
            ALL => (histogram.count() > 0).then(|| histogram.summary().max),
            share => histogram.quantile(share),
        }
    }
}

impl FromStr for Objective {
    type Err = String;

    fn from_str(text: &str) -> Result<Objective, String> {
        let text = text.replace(' ', "").to_lowercase();
        let parse = || {
            let (name, bound) = text.split_once('<')?;
            let percentile = name.strip_prefix("receipt.").unwrap_or(name);
            let per_10_000 = match percentile {
                "max" => ALL,
                "p999" => 9_990,
                "p9999" => 9_999,
                _ => {
                    let hundredths = percentile.strip_prefix('p')?.parse::<f64>().ok()? * 100.0;
                    let is_exact = (hundredths - hundredths.round()).abs() < 1e-6;
                    Some(hundredths.round() as u16)
                        .filter(|it| is_exact && (1..=ALL).contains(it))?
                }
            };
            // A bare number would be seconds, which is rarely what is meant here.
            let bound = Some(bound.trim_start_matches('='))
                .filter(|it| it.ends_with(char::is_alphabetic))?;
            Some(Objective {
                is_receipt: percentile != name,
                per_10_000,
                bound_ns: nanos(parse::duration(bound).ok()?),
            })
        };
        parse().ok_or_else(|| "expected a percentile and a bound with its unit, such as 'p99<1ms' or 'receipt.max<20ms'".into())
    }
}

impl fmt::Display for Objective {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} < {}", self.name(), units::duration(self.bound_ns))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objectives_name_a_percentile_and_a_bound() {
        for (text, shown, samples) in [
            ("p99<1ms", "p99 < 1.00 ms", 1_000),
            ("P99.9 <= 500us", "p99.9 < 500 us", 10_000),
            ("receipt.max<1s", "receipt.max < 1.00 s", 10),
        ] {
            let objective: Objective = text.parse().unwrap();
            assert_eq!(
                (&*objective.to_string(), objective.samples_min()),
                (shown, samples)
            );
        }
        for text in [
            "",
            "p99",
            "p99<1",
            "p99>1ms",
            "p0<1ms",
            "p101<1ms",
            "p99.999<1ms",
            "mean<1ms",
        ] {
            assert!(text.parse::<Objective>().is_err(), "{text}");
        }
    }
}
