//! Simulation results as text tables.

use std::fmt::Write as _;

use pelton_balance::{
    Move, ShardId,
    simulate::{RoundRow, Run, Scenario},
};
use pelton_load::render::Table;
use pelton_load::render::style::{BOLD, DIM, PLAIN};
use pelton_load::text::printable;

/// More shards than this are shown as their highest, mean and lowest.
const SHARDS_SHOWN: usize = 12;

/// Renders each run's rounds with moves or reports, followed by a summary.
pub(super) fn rounds(scenario: &Scenario, runs: &[(String, Run)]) -> String {
    let mut out = heading(scenario);
    for (strategy, run) in runs {
        let _ = writeln!(out, "\n{BOLD}{strategy}{PLAIN}");
        let mut table =
            Table::new([">round", "load after", ">gap after", "moves"]).header_style(DIM);
        let start = &run.rounds[0];
        table.row([
            "-".into(),
            loads(&start.loads),
            format!("{:.1}", start.gap_before()),
            format!("{DIM}the start{PLAIN}"),
        ]);
        let mut reported: Vec<String> = Vec::new();
        for row in &run.rounds {
            // Repeated reports are only counted, in the summary.
            let events: Vec<String> = row.hot_units.iter().map(ToString::to_string).collect();
            let new_events = events.iter().filter(|event| !reported.contains(event));
            let new_events: Vec<String> = new_events.cloned().collect();
            if !row.moves.is_empty() || !new_events.is_empty() {
                table.row(round(row, &new_events));
            }
            reported.extend(new_events);
        }
        out.push_str(&table.text());
        out.push_str(&summary(scenario, run));
    }
    out
}

fn round(row: &RoundRow, events: &[String]) -> [String; 4] {
    let mut parts = moves(&row.moves);
    // Show the scores where they differ from the load.
    if !row.moves.is_empty() && row.scores != row.loads {
        parts.push(format!(
            "{DIM}at scores {}{PLAIN}",
            loads(&row.scores).trim()
        ));
    }
    parts.extend(events.iter().cloned());
    [
        row.round.to_string(),
        loads(&row.loads_after),
        format!("{:.1}", row.gap_after()),
        parts.join("; "),
    ]
}

/// Describes the moves, grouped by source and destination.
fn moves(moves: &[Move]) -> Vec<String> {
    let mut pairs: Vec<(ShardId, ShardId, usize, f64)> = Vec::new();
    for planned in moves {
        let load = planned.reason.load;
        let same = |(from, to, ..): &&mut (ShardId, ShardId, usize, f64)| {
            (*from, *to) == (planned.from, planned.to)
        };
        match pairs.iter_mut().find(same) {
            Some((_, _, count, points)) => {
                *count += 1;
                *points += load;
            }
            None => pairs.push((planned.from, planned.to, 1, load)),
        }
    }
    let text = |(from, to, count, points): &(ShardId, ShardId, usize, f64)| {
        let units = if *count == 1 { "unit" } else { "units" };
        format!(
            "{count} {units} of {} from {from} to {to}",
            format_number(*points)
        )
    };
    pairs.iter().map(text).collect()
}

fn loads(loads: &[f64]) -> String {
    if loads.len() <= SHARDS_SHOWN {
        let each = loads.iter().map(|load| format!("{load:>5.1}"));
        return each.collect::<Vec<_>>().join(" ");
    }
    let highest = loads.iter().copied().fold(f64::MIN, f64::max);
    let lowest = loads.iter().copied().fold(f64::MAX, f64::min);
    let mean = loads.iter().sum::<f64>() / loads.len() as f64;
    format!("highest {highest:>5.1}  mean {mean:>5.1}  lowest {lowest:>5.1}")
}

fn summary(scenario: &Scenario, run: &Run) -> String {
    let mut out = String::from("\n");
    let count = run.moves().count();
    let excess = format_number(scenario.excess());
    let _ = match (count, run.settled()) {
        (0, _) => writeln!(out, "Nothing moved; {excess} points are over the mean."),
        (_, false) => writeln!(
            out,
            "{BOLD}It never settles:{PLAIN} {count} moves in {} of {} rounds, {} points moved for \
             {excess} over the mean.",
            run.acting_rounds().count(),
            scenario.rounds,
            format_number(run.points())
        ),
        (_, true) => writeln!(
            out,
            "{count} moves, the last in round {}; {} points moved for {excess} over the mean.",
            run.last_round(),
            format_number(run.points())
        ),
    };
    if run.moves_back > 0 {
        let _ = writeln!(
            out,
            "{} of them returned a unit to a previous shard.",
            run.moves_back
        );
    }
    let gap = run.final_gap();
    let _ = writeln!(
        out,
        "In the end the shards are {} points apart.",
        format_number(gap)
    );
    if let Some(last) = run.hot_units().last() {
        let _ = writeln!(
            out,
            "Hot units were reported {} times, the last time in round {}.",
            run.hot_units().count(),
            last.round
        );
    }
    out
}

/// All strategies side by side.
pub(super) fn compare(scenario: &Scenario, runs: &[(String, Run)]) -> String {
    let mut out = heading(scenario);
    let header = [
        "strategy",
        ">last round",
        ">moves",
        ">back",
        ">points",
        ">peak",
        ">gap at end",
        ">hot units",
    ];
    let mut table = Table::new(header)
        .min_widths([16, 0, 6, 6, 8, 6, 0, 0])
        .gap(1)
        .header_style(DIM);
    for (strategy, run) in runs {
        let last = match run.settled() {
            true => run.last_round().to_string(),
            false => "never".into(),
        };
        table.row([
            strategy.clone(),
            last,
            run.moves().count().to_string(),
            run.moves_back.to_string(),
            format_number(run.points()),
            format_number(run.peak),
            format_number(run.final_gap()),
            run.hot_units().count().to_string(),
        ]);
    }
    let _ = write!(out, "\n{}", table.text());
    let _ = writeln!(
        out,
        "\nlast round: of the last move, or never if still moving in the last 60. back: moves to a \
         previous shard.\npoints: load moved. peak: highest load after any round. hot units: reports of \
         load that no move can fix."
    );
    out
}

fn heading(scenario: &Scenario) -> String {
    let units: usize = scenario.shards.iter().map(Vec::len).sum();
    let lag = match scenario.report_lag {
        0 => String::new(),
        lag => format!(", reports {lag} rounds old"),
    };
    format!(
        "{BOLD}{}{PLAIN}: {}\n{} shards, {units} units, {} rounds{lag}; {} points are over the mean, \
         the least that has to move\n",
        printable(&scenario.name),
        printable(&scenario.title),
        scenario.shards.len(),
        scenario.rounds,
        format_number(scenario.excess())
    )
}

/// Rounds to two decimal places, without trailing zeros.
pub(super) fn format_number(number: f64) -> String {
    ((number * 100.0).round() / 100.0).to_string()
}
