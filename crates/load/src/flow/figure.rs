//! A row of the flow report: the measured, expected and legacy values.

use std::fmt;

use serde::{Serialize, Serializer, ser::SerializeSeq as _};

use crate::units;

/// One measurement of a scene.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Figure {
    /// A description, including the unit.
    pub what: String,
    /// The expected value or range.
    pub expected: Expected,
    /// The engine's result.
    pub pelton: Value,
    /// The legacy model's result for the same input, if it has an equivalent.
    pub old: Option<Value>,
}

/// One number or a sequence of related numbers.
#[derive(Clone, Debug, PartialEq)]
pub struct Value(Vec<f64>);

/// The expectation for a [`Value`]. Bounds apply to each of its numbers.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Expected {
    /// An exact value.
    Be(Value),
    /// An inclusive upper bound.
    AtMost(f64),
    /// An inclusive range.
    Between(f64, f64),
}

impl Figure {
    pub(super) fn new(
        what: impl Into<String>,
        expected: Expected,
        pelton: impl Into<Value>,
        old: impl Into<Value>,
    ) -> Figure {
        Figure {
            what: what.into(),
            expected,
            pelton: pelton.into(),
            old: Some(old.into()),
        }
    }

    /// Creates a figure that has no legacy equivalent.
    pub(super) fn without_legacy(
        what: impl Into<String>,
        expected: Expected,
        pelton: impl Into<Value>,
    ) -> Figure {
        Figure {
            what: what.into(),
            expected,
            pelton: pelton.into(),
            old: None,
        }
    }

    /// Returns whether the engine's result meets the expectation.
    #[must_use]
    pub fn holds(&self) -> bool {
        let Value(numbers) = &self.pelton;
        !numbers.is_empty()
            && match &self.expected {
                Expected::Be(value) => value == &self.pelton,
                Expected::AtMost(most) => numbers.iter().all(|number| number <= most),
                Expected::Between(least, most) => numbers
                    .iter()
                    .all(|number| (least..=most).contains(&number)),
            }
    }
}

impl Expected {
    pub(super) fn be(value: impl Into<Value>) -> Expected {
        Expected::Be(value.into())
    }

    /// Expects a value within `percent` percent of `of`.
    #[cfg(test)]
    pub(super) fn within(percent: f64, of: f64) -> Expected {
        let off = of * percent / 100.0;
        Expected::Between(of - off, of + off)
    }
}

impl From<f64> for Value {
    fn from(number: f64) -> Value {
        Value(vec![number])
    }
}

impl From<u64> for Value {
    fn from(number: u64) -> Value {
        Value(vec![number as f64])
    }
}

impl From<i64> for Value {
    fn from(number: i64) -> Value {
        Value(vec![number as f64])
    }
}

impl From<Vec<f64>> for Value {
    fn from(numbers: Vec<f64>) -> Value {
        Value(numbers)
    }
}

impl<const N: usize> From<[i64; N]> for Value {
    fn from(numbers: [i64; N]) -> Value {
        Value(numbers.map(|number| number as f64).into())
    }
}

/// Serializes whole numbers as integers.
impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Value(numbers) = self;
        if let [number] = numbers[..] {
            return match as_integer(number) {
                Some(number) => serializer.serialize_i64(number),
                None => serializer.serialize_f64(number),
            };
        }
        let mut list = serializer.serialize_seq(Some(numbers.len()))?;
        for &number in numbers {
            list.serialize_element(&Value(vec![number]))?;
        }
        list.end()
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Value(numbers) = self;
        let all: Vec<String> = numbers.iter().copied().map(format_number).collect();
        f.write_str(&all.join(" / "))
    }
}

impl fmt::Display for Expected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Expected::Be(value) => value.fmt(f),
            Expected::AtMost(most) => write!(f, "<= {}", format_number(*most)),
            Expected::Between(least, most) => {
                write!(f, "{} to {}", format_number(*least), format_number(*most))
            }
        }
    }
}

fn as_integer(number: f64) -> Option<i64> {
    let is_whole = number.fract() == 0.0 && number.abs() < 1e15;
    is_whole.then_some(number as i64)
}

fn format_number(number: f64) -> String {
    match as_integer(number) {
        Some(number) => {
            let sign = if number < 0 { "-" } else { "" };
            format!("{sign}{}", units::count(number.unsigned_abs()))
        }
        None => {
            let text = format!("{number:.3}");
            let text = text.trim_end_matches('0').trim_end_matches('.');
            text.to_owned()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_number_must_meet_the_expectation() {
        let holds =
            |expected, numbers: &[f64]| Figure::new("x", expected, numbers.to_vec(), 0_u64).holds();
        assert!(holds(Expected::be([1, 2]), &[1.0, 2.0]));
        assert!(!holds(Expected::be([1, 2]), &[1.0]));
        assert!(holds(Expected::AtMost(1.001), &[1.0, 1.001]));
        assert!(!holds(Expected::AtMost(1.001), &[1.0, 1.002]));
        assert!(holds(Expected::within(1.0, 200.0), &[198.0, 202.0]));
        assert!(!holds(Expected::within(1.0, 200.0), &[197.9]));
        assert!(!holds(Expected::AtMost(1.0), &[f64::NAN]), "NaN must fail");
        assert!(!holds(Expected::AtMost(1.0), &[]), "nothing was measured");
    }

    #[test]
    fn whole_numbers_have_no_fraction() {
        let value = Value::from(vec![0.0, 9.01, -19_800.0, 1.0004]);
        assert_eq!(value.to_string(), "0 / 9.01 / -19,800 / 1");
        assert_eq!(
            serde_json::to_string(&value).unwrap(),
            "[0,9.01,-19800,1.0004]"
        );
        assert_eq!(serde_json::to_string(&Value::from(7_u64)).unwrap(), "7");
    }
}
