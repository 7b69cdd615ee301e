//! Target selection for `threshold`, `overload` and `uniform`. Its known flaws are kept for
//! comparison.

use crate::{
    UnitLoad,
    history::History,
    lcg::Lcg,
    view::{EPSILON, Pick, View, mean},
};

/// Picks a random shard whose smoothed score is `margin` below the mean. Falls back to any shard,
/// including an overloaded one. Its history advances once per placed unit.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct LeastUsage {
    history: History,
    margin: f64,
    rng: Lcg,
}

impl LeastUsage {
    pub(crate) fn new(history: History, margin: f64, seed: u64) -> Self {
        Self {
            history,
            margin,
            rng: Lcg::new(seed),
        }
    }

    pub(crate) fn place(&mut self, view: &View<'_>, picked: Vec<(UnitLoad, usize)>) -> Vec<Pick> {
        let place = |(unit, from)| Pick {
            unit,
            from,
            to: self.target(view),
        };
        picked.into_iter().map(place).collect()
    }

    fn target(&mut self, view: &View<'_>) -> usize {
        let step = |&shard: &usize| (shard, self.history.step(shard, view.score(shard)));
        let scores: Vec<(usize, f64)> = view.shards.iter().map(step).collect();
        let mean = mean(scores.iter().map(|(_, score)| *score));
        let under = |(shard, score): &(usize, f64)| {
            (score + self.margin <= mean + EPSILON).then_some(*shard)
        };
        let fit: Vec<usize> = scores.iter().filter_map(under).collect();
        let fit = if fit.is_empty() { view.shards } else { &fit };
        fit[self.rng.below(fit.len())]
    }
}

/// A shard above this is full.
const FULL: f64 = 85.0;

/// Picks the shard with the lowest score plus planned load. Ties are broken randomly, and full
/// shards all tie.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct LeastRate {
    rng: Lcg,
}

impl LeastRate {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            rng: Lcg::new(seed),
        }
    }

    pub(crate) fn place(&mut self, view: &View<'_>, picked: Vec<(UnitLoad, usize)>) -> Vec<Pick> {
        let mut placed = vec![0.0; view.reports.len()];
        let place = |(unit, from): (UnitLoad, usize)| {
            let to = self.target(view, &placed);
            placed[to] += unit.load;
            Pick { unit, from, to }
        };
        picked.into_iter().map(place).collect()
    }

    fn target(&mut self, view: &View<'_>, placed: &[f64]) -> usize {
        let rate = |shard: usize| match view.score(shard) > FULL {
            true => f64::INFINITY,
            false => view.score(shard) + placed[shard],
        };
        let shards = || view.shards.iter().copied();
        let least = shards().map(rate).fold(f64::INFINITY, f64::min);
        let fit: Vec<usize> = shards().filter(|&shard| rate(shard) == least).collect();
        fit[self.rng.below(fit.len())]
    }
}
