//! `pelton check`: reports whether the host is suitable for an engine.
//!
//! `--json` prints `{"verdict", "facts": [{"name", "value", "verdict", "remedy"}]}`.

use std::{
    fmt::Write as _,
    fs::{self, OpenOptions},
    path::Path,
    time::Duration,
};

use pelton::diagnostics::{Fact, FactVerdict, HostReport};
use pelton_load::render::Table;
use pelton_load::render::style::{BOLD_RED, GREEN, PLAIN, YELLOW};
use pelton_load::text::printable;
use pelton_load::units;
use serde_json::json;

use crate::{
    args::Check,
    outcome::{CliError, print},
};

/// Long enough for a stable median of the sync latency.
const PROBE: Duration = Duration::from_secs(2);

pub(crate) fn run(check: &Check) -> Result<(), CliError> {
    if !check.dir.is_dir() {
        return Err(CliError::Failed(format!(
            "checking {} failed: not a directory; specify one with --dir DIR",
            check.dir.display()
        )));
    }
    if !check.no_probe {
        check_writable(&check.dir)?;
    }
    let probe = (!check.no_probe).then_some(PROBE);
    let shards = check.shards.count(None, Some(&check.dir));
    let report = pelton::diagnostics::host_report(Some(&check.dir), shards, probe);
    print(&match check.json {
        true => to_json(&report),
        false => to_text(&report),
    })?;
    match report.verdict() {
        FactVerdict::Fail => Err(CliError::Reported),
        _ => Ok(()),
    }
}

fn to_json(report: &HostReport) -> String {
    let fact = |fact: &Fact| {
        json!({
            "name": fact.name,
            "value": fact.value,
            "verdict": fact.verdict.to_string(),
            "remedy": (!fact.remedy.is_empty()).then_some(&fact.remedy),
        })
    };
    let facts = Vec::from_iter(report.facts.iter().map(fact));
    let verdict = report.verdict().to_string();
    format!("{:#}\n", json!({ "verdict": verdict, "facts": facts }))
}

fn to_text(report: &HostReport) -> String {
    let mut out = facts_table(&report.facts);
    let count = |verdict| {
        report
            .facts
            .iter()
            .filter(|fact| fact.verdict == verdict)
            .count()
    };
    let failed = count(FactVerdict::Fail);
    let warned = count(FactVerdict::Warn);
    let _ = match (failed as u64, warned as u64) {
        (0, 0) => writeln!(out, "\nAll checks passed."),
        (0, n) => writeln!(
            out,
            "\nPelton can run here, with {}.",
            units::many(n, "warning")
        ),
        (n, _) => writeln!(out, "\n{} failed.", units::many(n, "check")),
    };
    out
}

/// Fails once for a read-only directory, which would otherwise fail every measurement separately.
fn check_writable(dir: &Path) -> Result<(), CliError> {
    let path = dir.join(format!(".pelton-check-{}", std::process::id()));
    let created = OpenOptions::new().write(true).create_new(true).open(&path);
    created.and_then(|_| fs::remove_file(&path)).map_err(|error| {
        CliError::Failed(format!(
            "checking {} failed: cannot create a file ({error}); choose a writable directory with \
             --dir DIR, or skip the measurement with --no-probe",
            dir.display()
        ))
    })
}

fn facts_table(facts: &[Fact]) -> String {
    let mut table = Table::new([""; 3]).min_widths([4, 0, 0]);
    for fact in facts {
        let verdict = match fact.verdict {
            FactVerdict::Ok => format!("{GREEN}ok{PLAIN}"),
            FactVerdict::Warn => format!("{YELLOW}warn{PLAIN}"),
            FactVerdict::Fail => format!("{BOLD_RED}FAIL{PLAIN}"),
        };
        table.row([
            verdict,
            fact.name.to_owned(),
            printable(&fact.value).into_owned(),
        ]);
        if !fact.remedy.is_empty() {
            table.row([String::new(), String::new(), format!("-> {}", fact.remedy)]);
        }
    }
    table.text()
}
