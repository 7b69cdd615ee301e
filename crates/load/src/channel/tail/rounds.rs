//! Runs all rows once in each round, in a new order, so that none always follows the same other.

use std::io::Write;

use super::names::Row;
use super::round::{Plan, Round, measure};
use super::tables::{self, Measured};
use crate::channel::Result;
use crate::error::LoadError;
use crate::units;
use crate::workdir::WorkDir;

/// Measures `rows`, reports each round to `progress`, and writes Markdown tables to `out`.
///
/// # Errors
/// If a row cannot be run, or loses, repeats or reorders a message. A run is long, so the other
/// rows are still measured and written.
pub fn run(
    rows: &[Row],
    plan: &Plan<'_>,
    progress: &dyn Fn(&str),
    out: &mut dyn Write,
) -> std::result::Result<(), LoadError> {
    let mut all = Vec::from_iter(rows.iter().map(|row| Measured {
        row,
        rounds: Vec::new(),
    }));
    let mut order = Vec::from_iter(0..rows.len());
    let mut failures = Vec::new();
    for number in 1..=plan.rounds {
        fastrand::Rng::with_seed(number).shuffle(&mut order);
        for &index in &order {
            let Measured { row, rounds } = &mut all[index];
            let name = &row.name;
            match in_new_directory(row, plan) {
                Ok(round) => {
                    let [p50, p99, .., max] = round.figures.latency_ns.map(units::duration);
                    let rate = round
                        .figures
                        .per_s
                        .map_or("none".into(), |it| units::rate(it, "msg"));
                    progress(&format!(
                        "round {number} of {}, {name}: p50 {p50}, p99 {p99}, max {max}, stream {rate}",
                        plan.rounds
                    ));
                    rounds.push(round);
                }
                Err(why) => {
                    let failure = format!("{name} failed: {why}");
                    progress(&failure);
                    failures.push(failure);
                    rounds.clear();
                }
            }
        }
        order.retain(|&it| !rows[it].runs_once && !all[it].rounds.is_empty());
    }
    all.retain(|it| !it.rounds.is_empty());
    if let Err(why) = out.write_all(tables::all(&all, plan).as_bytes()) {
        failures.push(format!("writing the tables failed: {why}"));
    }
    match failures.is_empty() {
        true => Ok(()),
        false => Err(LoadError::Engine(failures.join("; "))),
    }
}

pub(super) fn in_new_directory(row: &Row, plan: &Plan<'_>) -> Result<Round> {
    let dir = WorkDir::new(Some(plan.dir))?;
    // Otherwise the file system would commit the removal of the last round's files during this one.
    pelton_sys::sync_dir(plan.dir)?;
    measure(row, plan, dir.path())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::names::select;
    use super::*;

    #[test]
    fn every_kind_of_row_is_measured_and_traced_although_one_fails() {
        let names = [
            "aeron",
            "ring+bursts",
            "memory+prepared",
            "memory+for_each",
            "mapped_file",
            "group_commit",
            "synced",
            "written+scrape+clients+replay+backup+top",
        ];
        let dir = tempfile::tempdir().unwrap();
        let plan = Plan {
            rounds: 1,
            paced: Duration::from_millis(10),
            stream: Duration::from_millis(1),
            traces: true,
            dir: dir.path(),
            jvm: &|_, _, _| Err("no Java".into()),
        };
        let mut out = Vec::new();
        let result = run(
            &select(&names.map(String::from)).unwrap(),
            &plan,
            &|_| (),
            &mut out,
        );
        assert_eq!(result.unwrap_err().to_string(), "aeron failed: no Java");
        let out = String::from_utf8(out).unwrap();
        for name in &names[1..] {
            let tables = out
                .split("\n\n")
                .filter(|it| it.contains(&format!("\n| `{name}`")));
            assert_eq!(
                tables.count(),
                4 + usize::from(*name == "synced"),
                "{name}\n{out}"
            );
        }
        assert!(
            out.contains("1 replay of") && out.contains("1 backup of"),
            "{out}"
        );
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    }
}
