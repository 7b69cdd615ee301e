//! The example from apache/pulsar#18173: two shards with divisible load, balanced by smoothed
//! scores.

use crate::{Round, history::History, view::EPSILON};

/// The amount that the higher shard sheds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Amount {
    /// Half the gap between the scores, up to the shard's load.
    HalfGap,
    /// A share of the load, as in `threshold`.
    Share,
}

/// One round of two shards; scores and loads in points.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct FluidRound {
    /// The round number, from 1.
    pub round: Round,
    /// The score used for each shard.
    pub scores: [f64; 2],
    /// Load moved from shard 0 to shard 1. Negative for the other direction.
    pub moved: f64,
    /// Load per shard after the move.
    pub loads: [f64; 2],
}

/// Weight of the previous score in the moving average.
const HISTORY: f64 = 0.9;
const MARGIN: f64 = 10.0;
/// The additional percentage that `threshold` sheds.
const EXTRA: f64 = 5.0;

/// Simulates `rounds` rounds, starting from `loads`.
#[must_use]
pub fn run_fluid(amount: Amount, mut loads: [f64; 2], rounds: Round) -> Vec<FluidRound> {
    let mut history = History::new(HISTORY, 2);
    let mut step = |round| {
        let scores = [0, 1].map(|shard| history.step(shard, loads[shard]));
        let mean = (scores[0] + scores[1]) / 2.0;
        let (high, low) = if scores[0] >= scores[1] {
            (0, 1)
        } else {
            (1, 0)
        };
        let mut moved = 0.0;
        if scores[high] >= mean + MARGIN {
            let wanted = match amount {
                Amount::HalfGap => (scores[high] - scores[low]) / 2.0,
                Amount::Share => loads[high] * (scores[high] - mean - MARGIN + EXTRA) / 100.0,
            };
            moved = wanted.min(loads[high]);
            loads[high] -= moved;
            loads[low] += moved;
        }
        FluidRound {
            round,
            scores,
            moved: if high == 0 { moved } else { -moved },
            loads,
        }
    };
    (1..=rounds).map(&mut step).collect()
}

/// Returns the rounds until smoothed scores detect a load gap, and the rounds for which they still
/// show it after it is closed. Returns `None` for gaps of up to 20 points, which are never
/// detected.
#[must_use]
pub fn history_delay(gap: f64) -> Option<(Round, Round)> {
    if gap.is_nan() || gap <= 2.0 * MARGIN {
        return None;
    }
    let limit = 2.0 * MARGIN - EPSILON;
    let (mut rise, mut score) = (0, 0.0);
    while score < limit {
        score = score * HISTORY + (1.0 - HISTORY) * gap;
        rise += 1;
    }
    let (mut decay, mut score) = (0, gap);
    while score >= limit {
        score *= HISTORY;
        decay += 1;
    }
    Some((rise, decay))
}
