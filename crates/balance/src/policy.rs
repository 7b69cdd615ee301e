//! Balancing policies and strategy parameters.
//!
//! A policy may change between two rounds; that clears all counters. Distances are in points, hits
//! in consecutive rounds, shares between 0 and 1.

use crate::Round;

/// A strategy and the settings common to all strategies.
#[derive(Clone, Debug, PartialEq)]
pub struct Policy {
    /// The strategy that selects moves.
    pub strategy: Strategy,
    /// The cost of a move in points: 0 within a process, 1 between machines. Smaller units never
    /// move, and pair-fill adds it to its minimum gain.
    pub move_cost: f64,
    /// The maximum number of moves in a plan.
    pub max_moves_per_round: Option<usize>,
    /// A unit moved in round m may move again from round m + 1 + this.
    pub grace_rounds: Round,
    /// Maximum report age. A shard with an older report is neither source nor target.
    pub stale_rounds: Round,
}

impl Default for Policy {
    /// Pair-fill between the shards of a process.
    fn default() -> Self {
        Self::new(Strategy::default())
    }
}

impl Policy {
    /// Creates a policy for the shards of one process.
    #[must_use]
    pub fn new(strategy: Strategy) -> Self {
        Self {
            strategy,
            move_cost: 0.0,
            max_moves_per_round: None,
            grace_rounds: 30,
            stale_rounds: 8,
        }
    }

    /// Creates a policy for machines, where a move costs one point.
    #[must_use]
    pub fn between_machines(strategy: Strategy) -> Self {
        Self {
            move_cost: 1.0,
            ..Self::new(strategy)
        }
    }
}

/// A balancing strategy. Pair-fill is recommended; the others exist for comparison.
#[derive(Clone, Debug, PartialEq)]
pub enum Strategy {
    /// Compares smoothed scores with the mean and picks a random target.
    Threshold(ThresholdParams),
    /// Sheds load above an absolute limit.
    Overload(OverloadParams),
    /// Compares the highest and lowest message rates.
    Uniform(UniformParams),
    /// Levels the cluster after repeated deviations from the mean (apache/pulsar#18173).
    MultiHit(MultiHitParams),
    /// Sheds load after three consecutive rounds above the mean plus a margin.
    MultiHit3(MultiHit3Params),
    /// Pairs the highest and lowest shards and moves a share of each gap.
    Avg(AvgParams),
    /// A deliberately flawed `Avg` with per-pair counters. Never triggers if two shards alternate
    /// as the maximum.
    AvgPairKeyed(AvgParams),
    /// Limits the standard deviation of smoothed scores by moving or swapping small units.
    Transfer(TransferParams),
    /// Triggers on pair gaps, then fills every shard below the mean.
    PairFill(PairFillParams),
}

impl Default for Strategy {
    fn default() -> Self {
        Self::PairFill(PairFillParams::default())
    }
}

impl Strategy {
    /// The names of the presets to compare, in display order.
    pub const NAMES: [&str; 11] = [
        "threshold",
        "threshold-fresh",
        "threshold-lower",
        "uniform",
        "overload",
        "multi-hit",
        "multi-hit-3",
        "avg",
        "avg-0.2",
        "transfer",
        "pair-fill",
    ];

    /// Returns the preset called `name`: one of [`Strategy::NAMES`] or `avg-pair-keyed`.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        let threshold = ThresholdParams::default();
        Some(match name {
            "threshold" => Self::Threshold(threshold),
            "threshold-fresh" => Self::Threshold(ThresholdParams {
                history: 0.0,
                ..threshold
            }),
            "threshold-lower" => Self::Threshold(ThresholdParams {
                lower_boundary: true,
                ..threshold
            }),
            "uniform" => Self::Uniform(UniformParams::default()),
            "overload" => Self::Overload(OverloadParams::default()),
            "multi-hit" => Self::MultiHit(MultiHitParams::default()),
            "multi-hit-3" => Self::MultiHit3(MultiHit3Params::default()),
            "avg" => Self::Avg(AvgParams::default()),
            "avg-0.2" => Self::Avg(AvgParams {
                share: 0.2,
                ..AvgParams::default()
            }),
            "avg-pair-keyed" => Self::AvgPairKeyed(AvgParams {
                min_target: 0.0,
                ..AvgParams::default()
            }),
            "transfer" => Self::Transfer(TransferParams::default()),
            "pair-fill" => Self::PairFill(PairFillParams::default()),
            _ => return None,
        })
    }

    /// Returns the family name used in move reasons and records.
    #[must_use]
    pub fn family(&self) -> &'static str {
        match self {
            Self::Threshold(_) => "threshold",
            Self::Overload(_) => "overload",
            Self::Uniform(_) => "uniform",
            Self::MultiHit(_) => "multi-hit",
            Self::MultiHit3(_) => "multi-hit-3",
            Self::Avg(_) => "avg",
            Self::AvgPairKeyed(_) => "avg-pair-keyed",
            Self::Transfer(_) => "transfer",
            Self::PairFill(_) => "pair-fill",
        }
    }
}

/// The placement seed used by the reference vectors.
const PLACEMENT_SEED: u64 = 7;

/// Parameters of `threshold`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ThresholdParams {
    /// Weight of the previous score in the moving average. Zero disables smoothing.
    pub history: f64,
    /// A shard sheds when its score is this much over the mean.
    pub margin: f64,
    /// Percentage of the shard's load to shed in addition to its excess.
    pub extra: f64,
    /// The minimum load to shed.
    pub min_target: f64,
    /// Whether the highest shard sheds when one is `margin` under the mean.
    pub lower_boundary: bool,
    /// Seed of the random targets.
    pub placement_seed: u64,
}

impl Default for ThresholdParams {
    fn default() -> Self {
        Self {
            history: 0.9,
            margin: 10.0,
            extra: 5.0,
            min_target: 1.0,
            lower_boundary: false,
            placement_seed: PLACEMENT_SEED,
        }
    }
}

/// Parameters of `overload`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct OverloadParams {
    /// The score at which a shard starts shedding.
    pub limit: f64,
    /// Percentage of the shard's load to shed in addition to its excess.
    pub extra: f64,
    /// Seed for breaking ties between targets.
    pub placement_seed: u64,
}

impl Default for OverloadParams {
    fn default() -> Self {
        Self {
            limit: 85.0,
            extra: 5.0,
            placement_seed: PLACEMENT_SEED,
        }
    }
}

/// Parameters of `uniform`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct UniformParams {
    /// Triggers when the highest rate exceeds the lowest by more than this percentage.
    pub ratio_percent: f64,
    /// Share of the difference that moves.
    pub share: f64,
    /// The minimum rate to move, in messages per second.
    pub min_rate: f64,
    /// Seed for breaking ties between targets.
    pub placement_seed: u64,
}

impl Default for UniformParams {
    fn default() -> Self {
        Self {
            ratio_percent: 50.0,
            share: 0.2,
            min_rate: 1000.0,
            placement_seed: PLACEMENT_SEED,
        }
    }
}

/// Parameters of `multi-hit`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct MultiHitParams {
    /// Distance from the mean beyond which a round counts as low.
    pub low: f64,
    /// Distance from the mean beyond which a round counts as high.
    pub high: f64,
    /// Consecutive low hits needed to trigger.
    pub hits_low: u32,
    /// Consecutive high hits needed to trigger.
    pub hits_high: u32,
}

impl Default for MultiHitParams {
    fn default() -> Self {
        Self {
            low: 10.0,
            high: 40.0,
            hits_low: 5,
            hits_high: 1,
        }
    }
}

/// Parameters of `multi-hit-3`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct MultiHit3Params {
    /// Consecutive rounds above the limit needed to trigger.
    pub hits: u32,
    /// The limit's distance above the mean.
    pub margin: f64,
}

impl Default for MultiHit3Params {
    fn default() -> Self {
        Self {
            hits: 3,
            margin: 10.0,
        }
    }
}

/// Parameters of `avg`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct AvgParams {
    /// Share of its gap that a pair moves.
    pub share: f64,
    /// The minimum gap for a low hit.
    pub low: f64,
    /// The minimum gap for a high hit, which is also a low hit.
    pub high: f64,
    /// Consecutive low hits needed to trigger.
    pub hits_low: u32,
    /// Consecutive high hits needed to trigger.
    pub hits_high: u32,
    /// The load to move must exceed this.
    pub min_target: f64,
}

impl Default for AvgParams {
    fn default() -> Self {
        Self {
            share: 0.5,
            low: 15.0,
            high: 40.0,
            hits_low: 8,
            hits_high: 2,
            min_target: 1.0,
        }
    }
}

/// Parameters of `transfer`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct TransferParams {
    /// The acceptable standard deviation of smoothed scores, as a fraction of one shard.
    pub target_std: f64,
    /// Triggers after more than this many consecutive imbalanced rounds.
    pub hits: u32,
    /// Rounds by which a source's report must postdate its last move.
    pub cool_down_rounds: Round,
    /// The maximum number of pairs in a plan.
    pub max_pairs: usize,
    /// The number of largest units considered per shard.
    pub report_top: usize,
    /// Weight of the previous score in the moving average. Zero disables smoothing.
    pub history: f64,
}

impl Default for TransferParams {
    fn default() -> Self {
        Self {
            target_std: 0.25,
            hits: 3,
            cool_down_rounds: 3,
            max_pairs: 3,
            report_top: 10,
            history: 0.9,
        }
    }
}

/// Parameters of `pair-fill`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct PairFillParams {
    /// The minimum gap for a low hit.
    pub low: f64,
    /// The minimum gap for a high hit, which is also a low hit.
    pub high: f64,
    /// Consecutive low hits needed to trigger.
    pub hits_low: u32,
    /// Consecutive high hits needed to trigger.
    pub hits_high: u32,
    /// The minimum gain that justifies a move.
    pub min_gain: f64,
    /// Rounds for which a shard is left alone after its hot unit was reported.
    pub backoff_rounds: Round,
}

impl Default for PairFillParams {
    fn default() -> Self {
        Self {
            low: 15.0,
            high: 40.0,
            hits_low: 8,
            hits_high: 2,
            min_gain: 2.0,
            backoff_rounds: 8,
        }
    }
}
