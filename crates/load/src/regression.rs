//! Compares saved reports, and tells a regression from noise.
//!
//! With three or more reports, a side's range is that of the runs, without the highest and lowest
//! tenth. Otherwise it is as wide as that of the seconds or rounds within a run. With fewer than
//! three samples the noise is unknown. The threshold alone then decides, except that p90 and p99
//! are judged only beyond the factor of 3. A figure that is missing only from the first side, or
//! from some reports, gets a warning.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{collections::BTreeSet, fs};

use serde::Serialize;
use serde_json::Value;

use crate::error::LoadError;
use crate::render::Table;
use crate::report::Part;
use crate::syntax::json_cause;
use crate::text::printable;
use crate::units;
use pelton_measure::compare::{median, trimmed_range};

/// The compared figures and their labels. Ratios are compared too.
const FIGURES: [(&str, &str); 8] = [
    ("rate.achieved_per_s", "rate"),
    ("highest_per_s", "highest rate"),
    ("latency_ns.end_to_end.p50", "p50"),
    ("latency_ns.end_to_end.p99", "p99"),
    ("latency_ns.publish_receipt.p50", "receipt p50"),
    ("latency_ns.publish_receipt.p99", "receipt p99"),
    ("latency_ns.control.p50", "control p50"),
    ("latency_ns.control.p99", "control p99"),
];

/// Reports of 0.7.0 also compare with the host and with channels. Only the ratios of `control`
/// remain, and no part has a name that starts like this.
const RETIRED_PARTS: &str = "channel";

/// No noise excuses a change by more than this factor. Otherwise one wild run could hide any.
const EXCUSED_FACTOR_MAX: f64 = 3.0;

const UNKNOWN_NOISE: &str = "\
note: where the noise is unknown, the threshold alone decides, and a p99 is not judged
      within a factor of 3. Give each side three reports, or run for 3 s or more.
";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Judgement {
    Regression,
    Improvement,
    Unchanged,
    /// A tail percentile whose noise is unknown.
    Unknown,
}

#[derive(Debug, Serialize)]
struct Change {
    part: String,
    /// Its path in a report.
    figure: String,
    #[serde(skip)]
    label: String,
    before: f64,
    after: f64,
    /// `after / before - 1`.
    change: f64,
    /// The relative change at which the ranges of the two sides would touch.
    noise: Option<f64>,
    judgement: Judgement,
}

impl Change {
    fn cells(&self) -> [String; 6] {
        let show = |value: f64| match &self.figure {
            figure if figure.starts_with("ratio") => units::ratio(value),
            figure if figure.starts_with("latency") => units::duration(value as u64),
            _ => units::rate(value, "msg"),
        };
        let noise = match self.noise {
            Some(noise) => format!("±{:.0} %", noise * 100.0),
            None => "unknown".to_owned(),
        };
        let judgement = match self.judgement {
            Judgement::Regression => "REGRESSION",
            Judgement::Improvement => "better",
            Judgement::Unchanged => "",
            Judgement::Unknown => "not judged",
        };
        [
            format!("  {}", printable(&self.label)),
            show(self.before),
            show(self.after),
            format!("{:+.1} %", self.change * 100.0),
            noise,
            judgement.to_owned(),
        ]
    }
}

/// The differences between two runs, or two sets of runs.
#[derive(Debug, Serialize)]
pub struct Changes {
    threshold: f64,
    changes: Vec<Change>,
    /// The checks that the second side has failed.
    violations: Vec<String>,
    warnings: Vec<String>,
}

/// The reports of one side.
struct Runs(Vec<Value>);

/// One side's values of a figure.
#[derive(Clone, Copy)]
struct Side {
    median: f64,
    /// The factors by which its samples reach below and above the median, if they are known.
    reach: Option<[f64; 2]>,
    /// The number of reports that lack the figure.
    lacking: usize,
}

impl Changes {
    /// Reads and compares two JSON reports, or two directories of them. A figure has regressed if it
    /// is worse by more than its noise and by more than the share `threshold`. One that only the
    /// first side has is a failed check.
    ///
    /// # Errors
    /// If a file is not a report, or the reports are of different scenarios.
    pub fn between(before: &Path, after: &Path, threshold: f64) -> Result<Changes, LoadError> {
        Changes::of(&Runs::read(before)?, &Runs::read(after)?, threshold)
    }

    fn of(before: &Runs, after: &Runs, threshold: f64) -> Result<Changes, LoadError> {
        let all = || before.0.iter().chain(&after.0);
        let values = |key: &str| BTreeSet::from_iter(all().filter_map(|run| run[key].as_str()));
        if values("scenario").len() > 1 {
            return Err(LoadError::Options {
                why: format!(
                    "the reports are of different scenarios: {:?}",
                    values("scenario")
                ),
                remedy: "compare runs of the same command",
            });
        }
        let mut changes = Vec::new();
        let mut warnings = Vec::new();
        let mut violations = Vec::from_iter(after.0.iter().flat_map(failures));
        warnings.extend(
            before
                .0
                .iter()
                .flat_map(failures)
                .map(|it| format!("on the first side, {it}")),
        );
        let all_parts = all().flat_map(parts);
        for name in distinct(all_parts.filter_map(|part| part["scenario"].as_str())) {
            let is_retired = name.starts_with(RETIRED_PARTS) && values("scenario").contains("mix");
            if after.parts(name).next().is_none() {
                if is_retired {
                    continue;
                }
                violations.push(format!("the second side lacks {name}"));
                continue;
            }
            if before.parts(name).next().is_none() {
                warnings.push(format!("the first side lacks {name}"));
                continue;
            }
            let [first, second] = [before, after].map(|side| {
                BTreeSet::from_iter(side.parts(name).filter_map(|it| it["workload"].as_str()))
            });
            if first.union(&second).count() > 1 {
                let [first, second] = [first, second].map(|it| Vec::from_iter(it).join(" / "));
                warnings.push(format!(
                    "the workloads differ. Before: {first}. After: {second}"
                ));
            }
            for (path, label) in figures(before.parts(name).chain(after.parts(name))) {
                // Their percentiles move with the groups' shares, and each group has its own.
                if name == Part::ALL_GROUPS && path.starts_with("latency") {
                    continue;
                }
                let what = format!("the {label} of {name}");
                match [before, after].map(|side| side.figure(name, &path)) {
                    [None, None] => {}
                    [Some(_), None] => violations.push(why_lacking(&path, &what)),
                    [None, Some(_)] => warnings.push(format!("the first side lacks {what}")),
                    [Some(first), _] if first.median <= 0.0 => {
                        warnings.push(format!("{what} is 0 on the first side"));
                    }
                    [Some(first), Some(second)] => {
                        for (side, count) in [("first", first.lacking), ("second", second.lacking)]
                        {
                            let reports = units::many(count as u64, "report");
                            let warning =
                                format!("{what} is missing in {reports} of the {side} side");
                            warnings.extend((count > 0).then_some(warning));
                        }
                        changes.push(compare(name, path, label, [first, second], threshold));
                    }
                }
            }
        }
        if changes.is_empty() && violations.is_empty() {
            return Err(LoadError::Options {
                why: "the reports have no figure in common".into(),
                remedy: "compare runs that measure a rate or a latency",
            });
        }
        Ok(Changes {
            threshold,
            changes,
            violations,
            warnings,
        })
    }

    /// Returns the number of figures that regressed and of checks that failed.
    #[must_use]
    pub fn regressions(&self) -> usize {
        let regressed = self
            .changes
            .iter()
            .filter(|it| it.judgement == Judgement::Regression);
        regressed.count() + self.violations.len()
    }

    /// Renders the changes as a newline-terminated JSON object.
    #[must_use]
    pub fn json(&self) -> String {
        let mut object = serde_json::json!(self);
        object["regressions"] = self.regressions().into();
        format!("{object:#}\n")
    }

    /// Renders the changes as newline-terminated text.
    #[must_use]
    pub fn table(&self) -> String {
        let mut out = String::new();
        for changes in self.changes.chunk_by(|one, other| one.part == other.part) {
            let part = printable(&changes[0].part);
            let mut table = Table::new([&part, ">before", ">after", ">change", ">noise", ""])
                .min_widths([34, 12, 12, 8, 7, 0]);
            changes.iter().for_each(|change| table.row(change.cells()));
            out.push_str(&table.text());
        }
        self.warnings
            .iter()
            .for_each(|it| _ = writeln!(out, "warning: {}", printable(it)));
        self.violations
            .iter()
            .for_each(|it| _ = writeln!(out, "BROKEN: {}", printable(it)));
        let count = units::many(self.regressions() as u64, "regression");
        let percent = self.threshold * 100.0;
        let mut noise = "the noise and ";
        if self.changes.iter().any(|it| it.noise.is_none()) {
            out.push_str(UNKNOWN_NOISE);
            noise = match self.changes.iter().any(|it| it.noise.is_some()) {
                true => "the noise, where it is known, and ",
                false => "",
            };
        }
        let _ = writeln!(out, "{count} beyond {noise}a threshold of {percent:.0} %");
        out
    }
}

/// Returns each name once, in the order of their first occurrences.
fn distinct<'a>(names: impl Iterator<Item = &'a str>) -> impl Iterator<Item = &'a str> {
    let mut seen = BTreeSet::new();
    names.filter(move |name| seen.insert(*name))
}

/// Returns the path and the label of each figure that one of `parts` may have.
fn figures<'a>(parts: impl Iterator<Item = &'a Value>) -> Vec<(String, String)> {
    let ratios = parts.filter_map(|part| part["ratio"].as_object()).flatten();
    let ratios = distinct(ratios.map(|(name, _)| name.as_str()))
        .filter(|name| name.contains("control"))
        .map(|name| (format!("ratio.{name}"), name.replace('_', " ")));
    let fixed = FIGURES.map(|(path, label)| (path.to_owned(), label.to_owned()));
    fixed.into_iter().chain(ratios).collect()
}

fn why_lacking(path: &str, what: &str) -> String {
    match path {
        "highest_per_s" => "no rate holds the objective any more".to_owned(),
        _ if path.contains("p99") => {
            format!("the second side lacks {what}, which needs 1,000 samples")
        }
        _ => format!("the second side lacks {what}"),
    }
}

fn compare(part: &str, figure: String, label: String, sides: [Side; 2], threshold: f64) -> Change {
    let [before, after] = sides.map(|side| side.median);
    let [lower, higher] = if before <= after {
        sides
    } else {
        [sides[1], sides[0]]
    };
    // A sample that is even further from the other side is no reason to doubt the change.
    let reaches = lower.reach.zip(higher.reach);
    let noise = reaches
        .map(|([_, up], [down, _])| up * down - 1.0)
        .filter(|it| it.is_finite());
    let is_tail = figure.contains("p90") || figure.contains("p99");
    // The name of a time, or of a ratio of times, has its percentile.
    let is_time = is_tail || figure.contains("p50");
    // As a factor, so that halving a rate counts like doubling a latency.
    let worse = if is_time {
        after / before
    } else {
        before / after
    };
    let is_unknown = is_tail && noise.is_none();
    let excused = if is_unknown {
        EXCUSED_FACTOR_MAX
    } else {
        EXCUSED_FACTOR_MAX.min(1.0 + noise.unwrap_or(0.0))
    };
    let limit = excused.max(1.0 + threshold);
    let judgement = match () {
        () if worse > limit => Judgement::Regression,
        () if worse < 1.0 / limit => Judgement::Improvement,
        () if is_unknown => Judgement::Unknown,
        () => Judgement::Unchanged,
    };
    Change {
        part: part.to_owned(),
        figure,
        label,
        before,
        after,
        change: after / before - 1.0,
        noise,
        judgement,
    }
}

/// Returns why a run has not passed.
fn failures(run: &Value) -> Vec<String> {
    let listed = run["violations"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str);
    let mut failures = Vec::from_iter(listed.map(str::to_owned));
    // Older reports have only the counts.
    let count = |name: &str| run["messages"][name].as_u64().unwrap_or(0);
    let is_broken = count("acked") < count("published")
        || ["lost", "duplicated", "out_of_order"]
            .into_iter()
            .any(|it| count(it) > 0);
    if is_broken && failures.is_empty() {
        failures.push("messages were lost, duplicated, reordered or left unacked".into());
    }
    failures.extend((run["interrupted"] == true).then(|| "a run was interrupted".into()));
    failures
}

/// Returns the parts of a report. One that has a single part is that part.
fn parts(report: &Value) -> &[Value] {
    report["parts"]
        .as_array()
        .map_or(std::slice::from_ref(report), Vec::as_slice)
}

impl Runs {
    fn read(path: &Path) -> Result<Runs, LoadError> {
        let invalid = |path: &Path, why: String| LoadError::Input {
            path: path.to_owned(),
            why,
            remedy: "give a file that `pelton bench --json FILE` wrote, or a directory of them",
        };
        let files: BTreeSet<PathBuf> = match fs::read_dir(path) {
            Ok(entries) => entries
                .flatten()
                .map(|it| it.path())
                .filter(|it| {
                    it.extension()
                        .is_some_and(|it| it.eq_ignore_ascii_case("json"))
                })
                .collect(),
            Err(_) => [path.to_owned()].into(),
        };
        let read = |file: &PathBuf| {
            let text = pelton_text::read(file).map_err(|error| invalid(file, error.to_string()))?;
            match serde_json::from_str::<Value>(&text) {
                Ok(report) if report["schema"] == 1 && report["scenario"].is_string() => Ok(report),
                Ok(_) => Err(invalid(
                    file,
                    "it is not a benchmark report of schema 1".into(),
                )),
                Err(error) => {
                    let (line, cause) = (error.line(), json_cause(&text, &error));
                    Err(invalid(
                        file,
                        format!("it is not JSON: line {line}: {cause}"),
                    ))
                }
            }
        };
        match files.is_empty() {
            true => Err(invalid(path, "it has no .json files".into())),
            false => files.iter().map(read).collect::<Result<_, _>>().map(Runs),
        }
    }

    fn parts(&self, name: &str) -> impl Iterator<Item = &Value> {
        self.0
            .iter()
            .flat_map(parts)
            .filter(move |part| part["scenario"] == name)
    }

    /// Returns the median of a figure and its noise: that between the runs if there are enough of
    /// them, or else that within them.
    fn figure(&self, part: &str, path: &str) -> Option<Side> {
        let values = || {
            self.parts(part)
                .filter_map(|part| path.split('.').fold(part, |it, key| &it[key]).as_f64())
        };
        let within = || {
            median(
                self.parts(part)
                    .filter_map(|part| part["noise"][path].as_f64()),
            )
        };
        let middle = median(values())?;
        let between = trimmed_range(values()).map(|[low, high]| [middle / low, high / middle]);
        Some(Side {
            median: middle,
            reach: between.or_else(|| Some([1.0 + within()?; 2])),
            lacking: self.0.len().saturating_sub(values().count()),
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use Judgement::{Improvement, Regression, Unchanged, Unknown};

    fn run(rate: f64, latency_ns: u64, noise: Option<f64>) -> Value {
        json!({
            "schema": 1, "scenario": "run", "rate": { "achieved_per_s": rate },
            "latency_ns": { "end_to_end": { "p50": latency_ns, "p99": latency_ns } },
            "noise": { "rate.achieved_per_s": noise, "latency_ns.end_to_end.p50": noise, "latency_ns.end_to_end.p99": noise },
        })
    }

    fn judge(before: &[Value], after: &[Value]) -> Vec<Judgement> {
        let changes = Changes::of(&Runs(before.into()), &Runs(after.into()), 0.1).unwrap();
        changes.changes.iter().map(|it| it.judgement).collect()
    }

    #[test]
    fn a_regression_must_exceed_both_the_noise_and_the_threshold() {
        let against = |after, noise| judge(&[run(100.0, 100, noise)], &[after]);
        let quiet = Some(0.01);
        let noisy = Some(0.2);
        assert_eq!(against(run(80.0, 120, quiet), quiet), [Regression; 3]);
        assert_eq!(against(run(120.0, 80, quiet), quiet), [Improvement; 3]);
        assert_eq!(against(run(95.0, 105, quiet), quiet), [Unchanged; 3]);
        assert_eq!(against(run(80.0, 120, noisy), noisy), [Unchanged; 3]);
        assert_eq!(
            against(run(80.0, 120, quiet), None),
            [Regression, Regression, Unknown]
        );
    }

    #[test]
    fn the_conclusion_claims_no_noise_that_is_unknown() {
        let table = |noise| {
            let [before, after] = [100.0, 50.0].map(|rate| Runs(vec![run(rate, 100, noise)]));
            Changes::of(&before, &after, 0.1).unwrap().table()
        };
        assert!(table(Some(0.01)).ends_with("beyond the noise and a threshold of 10 %\n"));
        let expected = format!("{UNKNOWN_NOISE}1 regression beyond a threshold of 10 %\n");
        assert!(table(None).ends_with(&expected));
    }

    #[test]
    fn repeated_runs_give_the_noise() {
        let runs = |rates: [f64; 3]| rates.map(|rate| run(rate, 100, Some(0.0)));
        assert_eq!(
            judge(&runs([70.0, 100.0, 130.0]), &runs([60.0, 80.0, 90.0]))[0],
            Unchanged
        );
        assert_eq!(
            judge(&runs([99.0, 100.0, 101.0]), &runs([79.0, 80.0, 81.0]))[0],
            Regression
        );
    }

    #[test]
    fn a_failed_run_is_a_regression_and_another_scenario_is_an_error() {
        let before = Runs(vec![run(1.0, 1, None)]);
        let mut after = run(1.0, 1, None);
        for (key, value) in [
            ("messages", json!({ "lost": 1 })),
            ("messages", json!({ "published": 2, "acked": 1 })),
            ("violations", json!(["1 entry got no receipt"])),
            ("interrupted", json!(true)),
        ] {
            let mut failed = after.clone();
            failed[key] = value;
            assert_eq!(
                Changes::of(&before, &Runs(vec![failed]), 0.1)
                    .unwrap()
                    .regressions(),
                1
            );
        }
        after["scenario"] = json!("rtt");
        assert!(
            Changes::of(&before, &Runs(vec![after]), 0.1)
                .unwrap_err()
                .is_usage()
        );
    }

    #[test]
    fn one_wild_run_hides_no_regression() {
        let p99 = |before: [u64; 3], after: [u64; 3]| {
            let [before, after] = [before, after].map(|side| side.map(|ns| run(1.0, ns, None)));
            judge(&before, &after)[2]
        };
        assert_eq!(p99([100; 3], [1_000, 1_000, 20_000]), Regression);
        assert_eq!(p99([100; 3], [150, 150, 20_000]), Regression);
        assert_eq!(p99([100, 100, 20_000], [1_000; 3]), Regression);
        assert_eq!(p99([100; 3], [90, 1_000, 1_000]), Regression);
        assert_eq!(p99([100; 3], [90, 150, 150]), Unchanged);
        assert_eq!(p99([150, 150, 20_000], [100; 3]), Improvement);
    }

    #[test]
    fn neither_large_nor_unknown_noise_excuses_a_tenfold_change() {
        for noise in [Some(20.0), None] {
            let (before, after) = (run(100.0, 100, noise), run(10.0, 1_000, noise));
            assert_eq!(judge(&[before], &[after]), [Regression; 3]);
        }
        let runs = |rate| vec![run(rate, 100, None); 3];
        assert_eq!(judge(&runs(100.0), &runs(0.0))[0], Regression);
    }

    #[test]
    fn what_only_a_report_of_0_7_0_has_is_no_regression() {
        let mix = |parts: &[Value]| Runs(vec![json!({ "scenario": "mix", "parts": parts })]);
        let now = run(1.0, 1, None);
        let (mut old, mut channel) = (now.clone(), now.clone());
        old["ratio"] = json!({ "throughput_vs_crossbeam": 1 });
        channel["scenario"] = json!("channel, synced");
        let changes = Changes::of(&mix(&[old, channel]), &mix(&[now]), 0.1).unwrap();
        assert_eq!((changes.changes.len(), changes.regressions()), (3, 0));
    }

    #[test]
    fn no_figure_is_dropped_silently() {
        let whole = run(1.0, 1, None);
        let mut short = whole.clone();
        short["latency_ns"]["end_to_end"]["p50"] = Value::Null;
        let of = |before: &[&Value], after: &[&Value]| {
            let [before, after] =
                [before, after].map(|it| Runs(it.iter().copied().cloned().collect()));
            Changes::of(&before, &after, 0.1).unwrap()
        };
        assert_eq!(
            of(&[&whole], &[&short]).violations,
            ["the second side lacks the p50 of run"]
        );
        assert_eq!(
            of(&[&short], &[&whole]).warnings,
            ["the first side lacks the p50 of run"]
        );
        assert_eq!(
            of(&[&whole], &[&whole, &short]).warnings,
            ["the p50 of run is missing in 1 report of the second side"]
        );
        let mut more = whole.clone();
        more["ratio"] = json!({ "data_rate_vs_no_control": 1 });
        assert_eq!(of(&[&whole, &more], &[&whole]).regressions(), 1);
    }
}
