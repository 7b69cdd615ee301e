//! Carries figures from the steps to the parent process, which compares the sizes in a table.

use std::path::Path;

/// What a phase costs. A figure below the floor beside it is noise, and counts as that floor.
pub(super) const COSTS: [(&str, f64); 3] =
    [("cpu_s", 0.01), ("written_mib", 1.0), ("memory_mib", 1.0)];

/// How much a cost of a phase may grow at ten times the size.
const GROWTH_MAX: f64 = 15.0;

pub(super) const HEAD: &str = "\
| Row | Sizes | CPU, s | Written, MiB | Peak memory, MiB | Highest growth (<= 15) | Own targets | Result |
|---|---|---|---|---|---|---|---|";

/// A cost of a phase, or a figure with a target and an empty phase.
pub(super) struct Figure {
    pub(super) phase: String,
    pub(super) name: String,
    pub(super) value: f64,
    pub(super) max: Option<f64>,
}

impl Figure {
    pub(super) fn append(&self, dir: &Path) {
        let max = self.max.map(|it| it.to_string()).unwrap_or_default();
        let line = format!("{},{},{},{max}\n", self.phase, self.name, self.value);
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
            max: fields[3].parse().ok(),
        }
    }))
}

/// The figures of one row at one size.
pub(super) struct Outcome {
    pub(super) size: u64,
    pub(super) figures: Vec<Figure>,
    pub(super) is_complete: bool,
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
    for (name, max) in all().filter_map(|it| Some((&it.name, it.max?))) {
        let target = format!("`{name}` {} (<= {max})", cell(name, f64::max));
        if !targets.contains(&target) {
            targets.push(target);
        }
    }
    let growth = highest_growth(outcomes);
    let is_met = all().all(|it| it.max.is_none_or(|max| it.value <= max))
        && growth.is_none_or(|(ratio, _)| ratio <= GROWTH_MAX);
    let verdict = match (is_complete, is_met) {
        (false, _) => "MISSED: a step failed",
        (true, false) => "MISSED",
        (true, true) => "met",
    };
    let cells = [
        each_size(&|it| match it.size {
            0 => String::new(),
            100_000.. => format!("{} M", it.size as f64 / 1e6),
            size => size.to_string(),
        }),
        cell(COSTS[0].0, |a, b| a + b),
        cell(COSTS[1].0, |a, b| a + b),
        cell(COSTS[2].0, f64::max),
        growth.map_or(String::new(), |(ratio, it)| {
            format!("{ratio:.1} x, `{}` of {}", it.name, it.phase)
        }),
        targets.join("; "),
    ];
    Some(format!("| `{row}` | {} | {verdict} |", cells.join(" | ")))
}

fn highest_growth(outcomes: &[Outcome]) -> Option<(f64, &Figure)> {
    let [small, large] = outcomes else {
        return None;
    };
    let ratios = large.figures.iter().filter_map(|after| {
        let (_, floor) = COSTS.iter().find(|it| it.0 == after.name)?;
        let is_same = |it: &&Figure| it.phase == after.phase && it.name == after.name;
        let before = small.figures.iter().find(is_same)?;
        Some((after.value / before.value.max(*floor), after))
    });
    ratios.max_by(|a, b| a.0.total_cmp(&b.0))
}

fn number(value: f64) -> String {
    let decimals = usize::from(value < 10.0) + usize::from(value < 1.0);
    format!("{value:.decimals$}")
}
