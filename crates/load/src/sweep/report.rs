//! The result of a sweep, as text, JSON, SVG and HTML.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde::Serialize;

use super::Objective;
use crate::render::{Curve, Plot, Scale, escape};
use crate::report::json::Messages;
use crate::report::{Part, html, table};
use crate::units;
use crate::verify::Verdict;

/// The medians over the rounds at one rate.
#[derive(Debug, Serialize)]
pub(super) struct Step {
    pub(super) offered_per_s: u64,
    /// Deliveries, over all subscriptions.
    pub(super) achieved_per_s: f64,
    /// By the name of the percentile.
    pub(super) latency_ns: BTreeMap<String, Option<u64>>,
    /// The objective that was missed, if any.
    pub(super) missed: Option<String>,
}

/// The result of [`sweep`](super::sweep).
#[derive(Debug)]
pub struct Sweep {
    target: String,
    workload: String,
    pub(super) objectives: Vec<Objective>,
    pub(super) closed_loop_per_s: Option<f64>,
    /// By rate.
    pub(super) steps: Vec<Step>,
    verdict: Verdict,
    broken: Vec<String>,
    pub(super) warnings: Vec<String>,
    pub(super) interrupted: bool,
}

impl Sweep {
    pub(super) fn new(target: String, workload: String, objectives: &[Objective]) -> Sweep {
        Sweep {
            target,
            workload,
            objectives: objectives.to_vec(),
            closed_loop_per_s: None,
            steps: Vec::new(),
            verdict: Verdict::default(),
            broken: Vec::new(),
            warnings: Vec::new(),
            interrupted: false,
        }
    }

    /// Takes over the checks of the latest round, which cover all earlier ones.
    pub(super) fn check(&mut self, part: &Part) {
        self.verdict = part.verdict.clone();
        self.broken = part.broken.clone();
        self.warnings.clone_from(&part.warnings);
    }

    pub(super) fn add(&mut self, step: Step) {
        self.steps.push(step);
        self.steps.sort_by_key(|step| step.offered_per_s);
    }

    pub(super) fn violations(&self) -> Vec<String> {
        [self.verdict.violations(), self.broken.clone()].concat()
    }

    /// Returns the highest rate that held all objectives.
    #[must_use]
    pub fn highest_per_s(&self) -> Option<u64> {
        let held = self.steps.iter().rfind(|step| step.missed.is_none());
        held.map(|step| step.offered_per_s)
    }

    /// Returns whether the sweep was complete, found a rate and had no violation.
    #[must_use]
    pub fn passed(&self) -> bool {
        self.highest_per_s().is_some() && self.violations().is_empty() && !self.interrupted
    }

    /// Returns the percentiles to show: the usual ones and those of the objectives.
    pub(super) fn columns(&self) -> Vec<Objective> {
        let mut columns = Vec::from([5_000, 9_900, 10_000].map(Objective::unbounded));
        for objective in &self.objectives {
            if columns
                .iter()
                .all(|column| column.name() != objective.name())
            {
                columns.push(*objective);
            }
        }
        columns
    }

    pub(super) fn step_line(&self, step: &Step) -> String {
        let mut line = format!("{:>13}", units::rate(step.offered_per_s as f64, "msg"));
        for name in self.columns().iter().map(Objective::name) {
            let value = step.latency_ns[&name].map_or_else(|| "-".into(), units::duration);
            let _ = write!(line, "  {name} {value:>7}");
        }
        match &step.missed {
            Some(what) => format!("{line}  missed: {what}"),
            None => format!("{line}  holds"),
        }
    }

    fn result(&self) -> String {
        let objectives =
            Vec::from_iter(self.objectives.iter().map(Objective::to_string)).join(" and ");
        match (self.highest_per_s(), self.steps.first()) {
            (Some(rate), _) => format!(
                "{} is the highest rate that held {objectives}",
                units::rate(rate as f64, "msg")
            ),
            (None, Some(lowest)) => format!(
                "no rate held {objectives}; none below {} was tried",
                units::rate(lowest.offered_per_s as f64, "msg")
            ),
            (None, None) => "no rate was measured".to_owned(),
        }
    }

    fn all_warnings(&self) -> Vec<String> {
        let highest = self.highest_per_s();
        let missed_below = self
            .steps
            .iter()
            .filter(|it| it.missed.is_some() && Some(it.offered_per_s) < highest);
        let missed_below = missed_below.count() as u64;
        let is_at_end =
            self.steps.last().is_some_and(|step| step.missed.is_none()) && !self.interrupted;
        // A search that finds nothing descends to the lowest rate that it can measure.
        let is_at_start = highest.is_none() && !self.interrupted && self.violations().is_empty();
        let found = [
            (
                is_at_start,
                "a lower rate may hold, but gives a round too few messages for the percentile; \
                 raise --duration or choose a lower percentile"
                    .to_owned(),
            ),
            (
                self.interrupted,
                "stopped early; results are partial".to_owned(),
            ),
            (
                is_at_end,
                "the highest rate that was tried held, so the limit may be higher; raise --rate"
                    .to_owned(),
            ),
            (
                missed_below > 0,
                format!(
                    "{} below the result missed, because of noise or the cost of wake-ups",
                    units::many(missed_below, "rate")
                ),
            ),
        ];
        let found = found
            .into_iter()
            .filter_map(|(applies, text)| applies.then_some(text));
        found.chain(self.warnings.clone()).collect()
    }

    /// Renders the result as newline-terminated text with ANSI colours.
    #[must_use]
    pub fn table(&self) -> String {
        let mut out = format!("sweep  {}\n", self.workload);
        self.steps
            .iter()
            .for_each(|step| _ = writeln!(out, "{}", self.step_line(step)));
        self.all_warnings()
            .iter()
            .for_each(|it| table::warning_line(&mut out, it));
        let _ = writeln!(out, "result: {}", self.result());
        table::verdict_lines(&mut out, &self.violations());
        out
    }

    /// Renders the result as a newline-terminated JSON object.
    #[must_use]
    pub fn json(&self) -> String {
        let object = serde_json::json!({
            "schema": 1,
            "scenario": "sweep",
            "target": self.target,
            "workload": self.workload,
            "objectives": Vec::from_iter(self.objectives.iter().map(Objective::to_string)),
            "highest_per_s": self.highest_per_s(),
            "closed_loop_per_s": self.closed_loop_per_s,
            "steps": self.steps,
            "messages": Messages::of(&self.verdict),
            "violations": self.violations(),
            "warnings": self.all_warnings(),
            "interrupted": self.interrupted,
        });
        format!("{object:#}\n")
    }

    /// Plots latency against the offered rate.
    #[must_use]
    pub fn svg(&self) -> String {
        let curve = |name: String| {
            let points = self
                .steps
                .iter()
                .filter_map(|it| Some((it.offered_per_s as f64, it.latency_ns[&name]? as f64)));
            Curve::new(&name, points)
        };
        let right = self
            .steps
            .last()
            .map_or(0.0, |step| step.offered_per_s as f64);
        let bound = |it: &Objective| {
            Curve::new(
                it.to_string(),
                [0.0, right].map(|x| (x, it.bound_ns as f64)),
            )
            .dotted()
        };
        let curves = self.columns().into_iter().map(|it| curve(it.name()));
        Plot::new(
            &self.result(),
            |rate| units::rate(rate, "msg"),
            Scale::Latency,
        )
        .curves(curves.chain(self.objectives.iter().map(bound)))
        .svg()
    }

    /// Renders a self-contained page.
    #[must_use]
    pub fn html(&self) -> String {
        let lines = Vec::from_iter(self.steps.iter().map(|step| self.step_line(step))).join("\n");
        let body = format!(
            "<p class=soft>{}</p>{}{}<pre>{}</pre>",
            escape(&format!("{}: {}", self.target, self.workload)),
            html::findings(&self.violations(), &self.all_warnings()),
            html::inline(self.svg()),
            escape(&lines),
        );
        html::page("pelton bench sweep", &body)
    }
}
