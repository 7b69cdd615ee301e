//! The one runner of all rows. It keeps every round.

use std::path::PathBuf;
use std::sync::atomic::Ordering;

use pelton_metrics::Histogram;

use crate::error::RunError;
use crate::row::{Round, Row};
use crate::setup::Setup;
use crate::watch::Watch;
use pelton_measure::DIGITS;
use pelton_measure::Neighbours;
use pelton_measure::ROUNDS;
use pelton_measure::Spread;
use pelton_measure::compare::{self, Comparison};

/// How to [`measure`] rows.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The rounds of each row.
    pub rounds: u64,
    /// A factor for the number of messages in a round.
    pub scale: f64,
    /// Whether scenes leave out their peers, so that a profile shows only Pelton.
    pub pelton_only: bool,
    /// The existing parent of the working directories. Defaults to the current directory.
    pub dir: Option<PathBuf>,
}

impl Default for Plan {
    fn default() -> Plan {
        Plan {
            rounds: ROUNDS,
            scale: 1.0,
            pelton_only: false,
            dir: None,
        }
    }
}

/// All rounds of a row.
#[derive(Debug, Default)]
pub struct Measured {
    pub(crate) name: String,
    pub(crate) rounds: Vec<Round>,
    /// Why a round failed. The row then has no rounds.
    pub(crate) failure: Option<String>,
}

/// Runs all rows once in each round, until the rounds are done or the run is stopped.
///
/// Each round has a new order, so that no row always follows the same other one. A run can be long,
/// so the other rows go on if one fails; see [`verdict`].
#[must_use]
pub fn measure(rows: &[Row<'_>], plan: &Plan, watch: &Watch<'_>) -> Vec<Measured> {
    let mut all = Vec::from_iter(rows.iter().map(|row| Measured {
        name: row.name.clone(),
        ..Measured::default()
    }));
    let mut order = Vec::from_iter(0..rows.len());
    for number in 1..=plan.rounds {
        fastrand::Rng::with_seed(number).shuffle(&mut order);
        for &index in &order {
            if watch.stop.load(Ordering::Relaxed) {
                return all;
            }
            let Row { name, round, .. } = &rows[index];
            let report = |text: &str| {
                (watch.progress)(&format!("round {number} of {}, {name}{text}", plan.rounds));
            };
            report("");
            let setup = Setup::new(plan.dir.clone(), plan.scale);
            let neighbours = Neighbours::now();
            match round(&setup) {
                Ok(round) => {
                    let others = neighbours.share();
                    all[index].rounds.push(Round { others, ..round });
                }
                Err(why) => {
                    report(&format!(" failed: {why}"));
                    all[index].rounds.clear();
                    all[index].failure = Some(format!("{name} failed: {why}"));
                }
            }
        }
        order.retain(|&it| !rows[it].runs_once && all[it].failure.is_none());
    }
    all
}

/// Checks that no row has failed.
///
/// # Errors
/// If a row could not be run, or has lost, repeated or reordered a message.
pub fn verdict(rows: &[Measured]) -> Result<(), RunError> {
    let failures = Vec::from_iter(rows.iter().filter_map(|it| it.failure.as_deref()));
    match failures.is_empty() {
        true => Ok(()),
        false => Err(RunError::Failed(failures.join("; "))),
    }
}

impl Measured {
    /// Returns the name of the row.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the rounds in the order in which they ran.
    #[must_use]
    pub fn rounds(&self) -> &[Round] {
        &self.rounds
    }

    /// Summarizes the reading with this name. Returns `None` unless every round has it.
    #[must_use]
    pub fn spread(&self, what: &str) -> Option<Spread> {
        let values = self.rounds.iter().map(|it| it.value(what));
        Spread::of(values.collect::<Option<Vec<_>>>()?)
    }

    /// Returns the latencies of all rounds together.
    #[must_use]
    pub fn waits(&self) -> Histogram {
        let mut all = Histogram::unbounded(DIGITS);
        let each = self.rounds.iter().filter_map(Round::waits);
        each.for_each(|it| all.merge(it));
        all
    }

    /// Compares a reading with that of `peer`, round by round. Every round must have it.
    pub(crate) fn against(&self, peer: &Measured, what: &'static str) -> Option<Comparison> {
        let first = &self.rounds.first()?.readings;
        let figure = first.iter().find(|it| it.what == what)?.figure;
        let pairs = self.rounds.iter().zip(&peer.rounds).map(|(ours, theirs)| {
            Some(compare::Round {
                measured: ours.value(what)?,
                baseline: theirs.value(what)?,
                others: f64::midpoint(ours.others, theirs.others),
            })
        });
        let pairs = pairs.collect::<Option<Vec<_>>>()?;
        match what {
            "p99" => Comparison::from_tails("", what, "", &pairs),
            _ => Comparison::from_rounds("", what, "", figure, &pairs),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;
    use crate::row::{RATE, Reading};

    #[test]
    fn every_round_is_kept_and_a_failure_ends_only_its_row() {
        let calls = RefCell::new(String::new());
        let row = |name: &'static str, rates: &'static [f64]| {
            let calls = &calls;
            Row::new(name, move |_| {
                let number = calls.borrow().matches(name).count();
                calls.borrow_mut().push_str(name);
                let rate = rates.get(number).ok_or("a message is missing")?;
                Ok(Round::new([Reading::rate(*rate)]))
            })
        };
        let mut rows = [
            row("a", &[5.0, 900.0, 5.0, 1.0, 5.0]),
            row("b", &[1.0]),
            row("c", &[2.0]),
            row("d", &[1.0; 5]),
        ];
        rows[2].runs_once = true;
        let all = measure(&rows, &Plan::default(), &Watch::new(&|_| ()));
        let spread = all[0].spread(RATE).unwrap();
        assert_eq!([spread.lowest, spread.highest], [1.0, 900.0]);
        assert_eq!(
            Vec::from_iter(all.iter().map(|it| it.rounds.len())),
            [5, 0, 1, 5]
        );
        let error = verdict(&all).unwrap_err().to_string();
        assert_eq!(error, "b failed: a message is missing");
        let order = calls.borrow().replace(['b', 'c'], "");
        assert!(order.contains("aa") || order.contains("dd"), "{order}");
    }
}
