//! A scene's two sides, what they measure, and how a name selects them.

use std::fmt;

use pelton_metrics::Histogram;

use super::setup::Setup;
use crate::error::LoadError;
use crate::report::compare::Figure;

/// One figure of one side in one round.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    pub(super) what: &'static str,
    /// Formats a value with its unit.
    pub(super) show: fn(f64) -> String,
    pub(super) value: f64,
    /// Present if `value` is a median of enough samples to also give their 99th percentile.
    pub(super) p99: Option<f64>,
}

impl Reading {
    /// Returns a time in nanoseconds. `what` is a word or two for the table.
    #[must_use]
    pub fn time(what: &'static str, ns: f64) -> Reading {
        Reading {
            what,
            show: |it| Figure::LatencyNs.show(it),
            value: ns,
            p99: None,
        }
    }

    pub(super) fn rate(per_s: f64) -> Reading {
        Reading {
            what: "rate",
            show: |it| Figure::MessagesPerSecond.show(it),
            value: per_s,
            p99: None,
        }
    }

    pub(super) fn bytes(what: &'static str, bytes: f64) -> Reading {
        Reading {
            what,
            show: crate::units::bytes,
            value: bytes,
            p99: None,
        }
    }

    pub(super) fn latency(times: &Histogram) -> Reading {
        let [p50, p99] = [5_000, 9_900].map(|it| times.quantile(it).map(|ns| ns as f64));
        Reading {
            p99,
            ..Reading::time("p50", p50.expect("a round has at least 100 messages"))
        }
    }
}

/// Runs one round of one side.
pub(super) type Side = Box<dyn Fn(&Setup) -> super::Result<Vec<Reading>>>;

/// A scene, or one of its measures.
pub struct Row {
    /// `SCENE`, or `SCENE.MEASURE`.
    pub(super) name: String,
    pub(super) pelton: Side,
    pub(super) peer: Side,
}

impl fmt::Debug for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl Row {
    /// Pairs two functions that each run a round, and return the same kinds of readings.
    pub fn new(
        name: &str,
        pelton: impl Fn(&Setup) -> super::Result<Vec<Reading>> + 'static,
        peer: impl Fn(&Setup) -> super::Result<Vec<Reading>> + 'static,
    ) -> Row {
        Row {
            name: name.to_owned(),
            pelton: Box::new(pelton),
            peer: Box::new(peer),
        }
    }

    /// Returns the name that selects this row alone.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    fn scene(&self) -> &str {
        self.name.split_once('.').map_or(&self.name, |it| it.0)
    }
}

/// Keeps the rows that `names` select. No names, or `all`, select every row.
///
/// A name selects the row or the scene that has it. If there is none, it is a prefix.
///
/// # Errors
/// If a name selects nothing. The error lists the known names.
pub fn select(mut rows: Vec<Row>, names: &[String]) -> Result<Vec<Row>, LoadError> {
    let mut selected = Vec::new();
    for name in names {
        let has_name = |row: &&Row| ["all", &row.name, row.scene()].contains(&name.as_str());
        let mut found = Vec::from_iter(rows.iter().filter(has_name));
        if found.is_empty() && !name.is_empty() {
            found.extend(rows.iter().filter(|row| row.name.starts_with(name)));
        }
        if found.is_empty() {
            let known = Vec::from_iter(rows.iter().map(|row| row.name.as_str()));
            return Err(LoadError::Options {
                why: format!("no scene is named {name:?}; there are {}", known.join(", ")),
                remedy: "give one of these, its beginning, or all",
            });
        }
        selected.extend(found.into_iter().map(|row| row.name.clone()));
    }
    rows.retain(|row| names.is_empty() || selected.contains(&row.name));
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(names: &[&str]) -> Result<String, LoadError> {
        let rows = ["a.x", "a.xy", "a.z", "ab.x", "cd", "ce"];
        let rows = rows.map(|name| Row::new(name, |_| Ok(vec![]), |_| Ok(vec![])));
        let names = Vec::from_iter(names.iter().map(|&it| it.to_owned()));
        Ok(format!("{:?}", select(rows.into(), &names)?))
    }

    #[test]
    fn a_name_selects_a_row_or_a_scene_and_is_otherwise_a_prefix() {
        assert_eq!(selected(&["a.x"]).unwrap(), "[a.x]");
        assert_eq!(
            selected(&["ce", "a", "a.z"]).unwrap(),
            "[a.x, a.xy, a.z, ce]"
        );
        assert_eq!(selected(&["c"]).unwrap(), "[cd, ce]");
        for all in [&["all"][..], &[]] {
            assert_eq!(selected(all).unwrap(), "[a.x, a.xy, a.z, ab.x, cd, ce]");
        }
    }

    #[test]
    fn an_unknown_name_is_refused_with_the_known_ones() {
        for unknown in ["x", "ab.z", ""] {
            let error = selected(&["a", unknown]).unwrap_err().to_string();
            assert!(error.contains(&format!("{unknown:?}")), "{error}");
            assert!(error.contains("ab.x, cd"), "{error}");
        }
    }
}
