//! Carries figures from the steps to the parent process, which compares the sizes in a table.

use std::path::Path;

use crate::bound::{Bound, Verdict};

/// How much a cost of a phase may grow at ten times the size.
const GROWTH_MAX: f64 = 15.0;

/// The costs of a phase: the name, a floor, and the bound on growth. A figure below the floor is
/// noise, and counts as the floor.
pub(super) const COSTS: [(&str, f64, Bound); 3] = [
    ("cpu_s", 0.01, Bound::Timing(GROWTH_MAX)),
    ("written_mib", 1.0, Bound::Resource(GROWTH_MAX)),
    ("memory_mib", 1.0, Bound::Resource(GROWTH_MAX)),
];

pub(super) const HEAD: &str = "\
| Row | Sizes | CPU, s | Written, MiB | Peak memory, MiB | Highest growth (<= 15) | Own targets | Result |
|---|---|---|---|---|---|---|---|";

/// A cost of a phase, or a figure with a target and an empty phase.
pub(super) struct Figure {
    pub(super) phase: String,
    pub(super) name: String,
    pub(super) value: f64,
    pub(super) bound: Option<Bound>,
}

impl Figure {
    pub(super) fn append(&self, dir: &Path) {
        let bound = match self.bound {
            None => String::new(),
            Some(Bound::Timing(max)) => format!("timing,{max}"),
            Some(Bound::Resource(max)) => format!("resource,{max}"),
        };
        let line = format!("{},{},{},{bound}\n", self.phase, self.name, self.value);
        std::fs::write(dir.join("figures"), read(dir) + &line).unwrap();
    }
}

fn read(dir: &Path) -> String {
    std::fs::read_to_string(dir.join("figures")).unwrap_or_default()
}

pub(super) fn load(dir: &Path) -> Vec<Figure> {
    Vec::from_iter(read(dir).lines().map(|line| {
        let fields = Vec::from_iter(line.split(','));
        Figure {
            phase: fields[0].to_owned(),
            name: fields[1].to_owned(),
            value: fields[2].parse().unwrap(),
            bound: match fields[3..] {
                ["timing", max] => Some(Bound::Timing(max.parse().unwrap())),
                ["resource", max] => Some(Bound::Resource(max.parse().unwrap())),
                _ => None,
            },
        }
    }))
}

/// The figures of one row at one size.
pub(super) struct Outcome {
    pub(super) size: u64,
    pub(super) figures: Vec<Figure>,
    pub(super) is_complete: bool,
}

/// Returns the worst result of a row's steps, its own targets and the growth of its costs.
pub(super) fn verdict(outcomes: &[Outcome]) -> Verdict {
    if outcomes.iter().any(|it| !it.is_complete) {
        return Verdict::StepFailed;
    }
    let figures = outcomes.iter().flat_map(|it| &it.figures);
    let of_targets = figures.filter_map(|it| Some(it.bound?.judge(it.value)));
    let of_growth = growths(outcomes).into_iter().map(|it| it.verdict);
    of_targets.chain(of_growth).max().unwrap_or(Verdict::Met)
}

/// Returns the row's line of the table, if it has phases or has failed.
pub(super) fn line(row: &str, outcomes: &[Outcome]) -> Option<String> {
    let all = || outcomes.iter().flat_map(|it| &it.figures);
    let is_complete = outcomes.iter().all(|it| it.is_complete);
    if is_complete && all().all(|it| it.phase.is_empty()) {
        return None;
    }
    let each_size =
        |cell: &dyn Fn(&Outcome) -> String| Vec::from_iter(outcomes.iter().map(cell)).join(", ");
    let cell = |name: &str, combine: fn(f64, f64) -> f64| {
        each_size(&|outcome| {
            let figures = outcome.figures.iter().filter(|it| it.name == name);
            figures
                .map(|it| it.value)
                .reduce(combine)
                .map_or("-".to_owned(), number)
        })
    };
    let mut targets = Vec::new();
    for (name, max) in all().filter_map(|it| Some((&it.name, it.bound?.max()))) {
        let target = format!("`{name}` {} (<= {max})", cell(name, f64::max));
        if !targets.contains(&target) {
            targets.push(target);
        }
    }
    // A cost that fails the run is shown even if CPU time grew more.
    let growth = growths(outcomes)
        .into_iter()
        .max_by(|a, b| a.verdict.cmp(&b.verdict).then(a.ratio.total_cmp(&b.ratio)));
    let verdict = verdict(outcomes);
    let cells = [
        each_size(&|it| match it.size {
            0 => String::new(),
            100_000.. => format!("{} M", it.size as f64 / 1e6),
            size => size.to_string(),
        }),
        cell(COSTS[0].0, |a, b| a + b),
        cell(COSTS[1].0, |a, b| a + b),
        cell(COSTS[2].0, f64::max),
        growth.map_or(String::new(), |Growth { ratio, cost, .. }| {
            format!("{ratio:.1} x, `{}` of {}", cost.name, cost.phase)
        }),
        targets.join("; "),
    ];
    Some(format!("| `{row}` | {} | {verdict} |", cells.join(" | ")))
}

/// How a cost of a phase grew from the small size to the large one.
struct Growth<'a> {
    cost: &'a Figure,
    ratio: f64,
    verdict: Verdict,
}

fn growths(outcomes: &[Outcome]) -> Vec<Growth<'_>> {
    let [small, large] = outcomes else {
        return Vec::new();
    };
    Vec::from_iter(large.figures.iter().filter_map(|cost| {
        let (_, floor, bound) = COSTS.iter().find(|it| it.0 == cost.name)?;
        let is_same = |it: &&Figure| it.phase == cost.phase && it.name == cost.name;
        let before = small.figures.iter().find(is_same)?;
        let ratio = cost.value / before.value.max(*floor);
        Some(Growth {
            cost,
            ratio,
            verdict: bound.judge(ratio),
        })
    }))
}

fn number(value: f64) -> String {
    let decimals = usize::from(value < 10.0) + usize::from(value < 1.0);
    format!("{value:.decimals$}")
}
