//! The worked example of pulsar#18173, round by round, and the effect of its proposed fix.

use std::fmt::Write as _;

use pelton_balance::simulate::{Amount, FluidRound, Run, history_delay, run_fluid};
use pelton_load::render::Table;
use pelton_load::render::style::{BOLD, DIM, PLAIN};

use super::table::format_number;

pub(super) const START: [f64; 2] = [90.0, 10.0];
const ROUNDS: u64 = 240;

/// Two shards with freely divisible load, balanced by a smoothed score.
pub(super) struct WorkedExample {
    pub(super) half_gap: Vec<FluidRound>,
    share: Vec<FluidRound>,
}

impl WorkedExample {
    pub(super) fn new() -> Self {
        Self {
            half_gap: run_fluid(Amount::HalfGap, START, ROUNDS),
            share: run_fluid(Amount::Share, START, ROUNDS),
        }
    }

    pub(super) fn table(&self, runs: &[(String, Run)]) -> String {
        let mut out = format!(
            "{BOLD}pulsar#18173{PLAIN}: two shards at 90 and 10, with freely divisible load\n\
             Score = 0.9 x old + 0.1 x load; a shard 10 above the mean score sheds half of the \
             score gap.\n\n"
        );
        let mut table = Table::new([">round", "scores", "real load", "moved", "load after"])
            .min_widths([0, 13, 13, 15, 0])
            .header_style(DIM);
        let mut loads = START;
        for round in &self.half_gap[..last_move_round(&self.half_gap)] {
            let moved = match round.moved {
                0.0 => "-".into(),
                moved if moved > 0.0 => format!("{moved:>6.2}  0 to 1"),
                moved => format!("{:>6.2}  1 to 0", -moved),
            };
            table.row([
                round.round.to_string(),
                pair(round.scores),
                pair(loads),
                moved,
                pair(round.loads),
            ]);
            loads = round.loads;
        }
        out.push_str(&table.text());
        let _ = writeln!(
            out,
            "\n{}\nWith the amount that `threshold` sheds: {}",
            outcome(&self.half_gap),
            outcome(&self.share)
        );
        let gap = START[0] - START[1];
        if let Some((rise, accused)) = history_delay(gap) {
            let _ = writeln!(
                out,
                "A smoothed score detects a new gap of {gap} after {rise} rounds, and keeps reporting it \
                 for {accused} more after a perfect repair."
            );
        }
        out.push_str("\nUsing the current load instead, in units of 1:\n");
        for (strategy, run) in runs {
            let acts = run.acting_rounds().count();
            let _ = writeln!(
                out,
                "  {BOLD}{strategy}{PLAIN}: {acts} rebalance, in round {}: {} units, {} points, then {} and {}",
                run.last_round(),
                run.moves().count(),
                format_number(run.points()),
                format_number(run.final_loads[0]),
                format_number(run.final_loads[1])
            );
        }
        out
    }
}

/// Returns the last round with a move, counted from 1, or 0 if there is none.
pub(super) fn last_move_round(rounds: &[FluidRound]) -> usize {
    let last = rounds.iter().rposition(|round| round.moved != 0.0);
    last.map_or(0, |last| last + 1)
}

fn outcome(rounds: &[FluidRound]) -> String {
    let points: f64 = rounds.iter().map(|round| round.moved.abs()).sum();
    let [a, b] = rounds[rounds.len() - 1].loads;
    format!(
        "{points:.2} points moved for an excess of 40, the last in round {}, ending at {a:.2} and {b:.2}.",
        last_move_round(rounds)
    )
}

fn pair([a, b]: [f64; 2]) -> String {
    format!("{} / {}", format_number(a), format_number(b))
}
