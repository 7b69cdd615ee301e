//! A chart of each shard's load per round, with one panel per run.

use pelton_balance::simulate::{FluidRound, Run};
use pelton_load::render::{Curve, Panel, Plot, Scale};

use super::table::format_number;
use super::{Simulation, issue};

/// Rounds shown after the last move.
const TAIL_ROUNDS: usize = 10;
const ROUNDS_MIN: usize = 20;

pub(super) fn svg(simulation: &Simulation) -> String {
    let last = simulation
        .runs
        .iter()
        .map(|(_, run)| run.last_round() as usize);
    let example = simulation.example.as_ref().map(|example| &example.half_gap);
    let last = last.max().unwrap_or(0);
    let last = last.max(example.map_or(0, |rounds| issue::last_move_round(rounds)));
    let shown = (last + TAIL_ROUNDS).max(ROUNDS_MIN).next_multiple_of(20);
    let shown = shown.min(simulation.scenario.rounds as usize);
    let example = example.map(|rounds| example_panel(&rounds[..shown]));
    let run_panels = simulation
        .runs
        .iter()
        .map(|(name, run)| run_panel(name, run, shown));
    let title = format!(
        "{}: {}",
        simulation.scenario.name, simulation.scenario.title
    );
    Plot::new(&title, format_number, Scale::Linear(format_number))
        .subtitle("load of each shard in points over rounds; 100 is a full shard")
        .steps()
        .panels(example.into_iter().chain(run_panels))
        .svg()
}

fn run_panel(strategy: &str, run: &Run, shown: usize) -> Panel {
    let load = |shard: usize| {
        let after = run.rounds[..shown].iter().map(|row| row.loads_after[shard]);
        curve(format!("shard {shard}"), run.rounds[0].loads[shard], after)
    };
    let title = format!(
        "{strategy}: {} moves, gap {}",
        run.moves().count(),
        format_number(run.final_gap())
    );
    Panel::new(title, (0..run.final_loads.len()).map(load)).short_legend()
}

fn example_panel(rounds: &[FluidRound]) -> Panel {
    let load = |shard: usize| {
        let after = rounds.iter().map(|round| round.loads[shard]);
        curve(format!("load {shard}"), issue::START[shard], after)
    };
    let score = |shard: usize| {
        let after = rounds.iter().map(|round| round.scores[shard]);
        curve(format!("score {shard}"), issue::START[shard], after)
            .colour_of(shard)
            .dotted()
    };
    Panel::new(
        "half the score gap, score with history",
        [load(0), load(1), score(0), score(1)],
    )
}

/// Returns a curve with `start` at round 0 and one value after each round.
fn curve(label: String, start: f64, after: impl Iterator<Item = f64>) -> Curve {
    Curve::new(
        label,
        (0..).map(f64::from).zip([start].into_iter().chain(after)),
    )
}
