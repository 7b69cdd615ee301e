//! The tail of the latency in long rounds, beside the host's floor, Aeron and Chronicle Queue.
//!
//! `names` says which rows there are, `round` measures one, `blame` explains its slowest messages,
//! and `tables` formats the results. The README describes the method.

mod blame;
mod disturb;
mod names;
mod round;
mod spinning;
mod tables;

use std::cell::RefCell;
use std::io::Write;

use pelton_overview::{Plan, Row, measure, verdict};
use pelton_overview::{RunError, Watch};

pub use names::{Name, select};
pub use round::Load;
use tables::Results;

/// Measures the rows with these names, and writes Markdown tables to `out`.
///
/// # Errors
/// If a row cannot be run, or loses, repeats or reorders a message. A run is long, so the other
/// rows are still measured and written.
pub fn run(
    names: &[Name],
    load: &Load<'_>,
    plan: &Plan,
    watch: &Watch<'_>,
    out: &mut dyn Write,
) -> Result<(), RunError> {
    let remarks = Vec::from_iter(names.iter().map(|_| RefCell::new(Vec::new())));
    let rows = Vec::from_iter(names.iter().zip(&remarks).map(|(name, all)| {
        let mut row = Row::new(&name.name, move |setup| {
            let (round, remarks) = round::measure(name, load, setup.dir()?)?;
            all.borrow_mut().push(remarks);
            Ok(round)
        });
        row.runs_once = name.runs_once;
        row
    }));
    let measured = measure(&rows, plan, watch);
    let verdict = verdict(&measured);
    let rows = names.iter().zip(measured).zip(&remarks);
    let mut rows = Vec::from_iter(rows.map(|((name, measured), remarks)| Results {
        name,
        measured,
        remarks: remarks.take(),
    }));
    rows.retain(|it| !it.measured.rounds().is_empty());
    let written = out.write_all(tables::all(&rows, load).as_bytes());
    verdict
        .and(written.map_err(|why| RunError::Failed(format!("writing the tables failed: {why}"))))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn every_kind_of_row_is_measured_and_traced_although_one_fails() {
        let names = [
            "aeron",
            "ring+bursts",
            "memory+prepared",
            "memory+for_each",
            "mapped_file+parked",
            "written_file",
            "group_commit",
            "synced",
            "written+scrape+clients+replay+backup+top",
        ];
        let dir = tempfile::tempdir().unwrap();
        let plan = Plan {
            rounds: 1,
            dir: Some(dir.path().into()),
            ..Plan::default()
        };
        let load = Load {
            paced: Duration::from_millis(10),
            stream: Duration::from_millis(1),
            traces: true,
            jvm: &|_, _, _| Err("no Java".into()),
        };
        let mut out = Vec::new();
        let result = run(
            &select(&names.map(String::from)).unwrap(),
            &load,
            &plan,
            &Watch::new(&|_| ()),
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
                5 + usize::from(*name == "synced"),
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
