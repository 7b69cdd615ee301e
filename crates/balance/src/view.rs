//! A strategy's view of one round, and shared selection helpers.
//!
//! Shards are numbered by their position in the reports. Ties go to the lower shard and the lower
//! unit; sums run in that order, so that results are bit-for-bit reproducible.

use std::{cmp::Ordering, collections::BTreeMap};

use crate::{Move, Report, Round, UnitId, UnitLoad};

/// Absorbs the rounding of loads that add up to a limit.
pub(crate) const EPSILON: f64 = 1e-9;

/// One round as a strategy sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct View<'a> {
    pub(crate) round: Round,
    pub(crate) reports: &'a [Report],
    /// The shards with fresh reports, in order.
    pub(crate) shards: &'a [usize],
    /// Moves in progress.
    pub(crate) running: &'a [Move],
    /// Units that must stay where they are for now.
    pub(crate) held: &'a BTreeMap<UnitId, Round>,
    /// The cost of a move, in points.
    pub(crate) move_cost: f64,
}

/// A selected move, with shards given by report position.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Pick {
    pub(crate) unit: UnitLoad,
    pub(crate) from: usize,
    pub(crate) to: usize,
}

impl<'a> View<'a> {
    pub(crate) fn score(&self, shard: usize) -> f64 {
        self.reports[shard].score
    }

    pub(crate) fn as_of(&self, shard: usize) -> Round {
        self.reports[shard].as_of
    }

    pub(crate) fn units(&self, shard: usize) -> &'a [UnitLoad] {
        &self.reports[shard].units
    }

    /// Returns whether a unit may move now.
    pub(crate) fn may_move(&self, unit: &UnitLoad) -> bool {
        unit.load >= self.move_cost
            && !self.held.contains_key(&unit.unit)
            && self.running.iter().all(|running| running.unit != unit.unit)
    }

    /// Returns whether a move from or to this shard is under way.
    pub(crate) fn is_moving(&self, shard: usize) -> bool {
        let shard = self.reports[shard].shard;
        let mut running = self.running.iter();
        running.any(|running| running.from == shard || running.to == shard)
    }

    /// Returns the mean score of `shards`.
    pub(crate) fn mean(&self, shards: &[usize]) -> f64 {
        mean(shards.iter().map(|&shard| self.score(shard)))
    }

    /// Returns the reported scores, in report order.
    pub(crate) fn raw_scores(&self) -> Vec<f64> {
        self.reports.iter().map(|report| report.score).collect()
    }

    /// Returns units that may move now, largest first.
    pub(crate) fn movable(&self, shard: usize) -> Vec<UnitLoad> {
        let units = self.units(shard).iter().copied();
        largest_first(units.filter(|unit| self.may_move(unit)).collect())
    }

    /// Like `movable`, but empty if the shard has only one unit.
    pub(crate) fn may_leave(&self, shard: usize) -> Vec<UnitLoad> {
        match self.units(shard).len() {
            0 | 1 => Vec::new(),
            _ => self.movable(shard),
        }
    }
}

/// Returns the mean, summing from left to right.
pub(crate) fn mean(values: impl ExactSizeIterator<Item = f64>) -> f64 {
    let count = values.len() as f64;
    total(values) / count
}

/// Returns the sum from left to right, starting at 0.
pub(crate) fn total(values: impl Iterator<Item = f64>) -> f64 {
    values.fold(0.0, |sum, value| sum + value)
}

/// Compares finite values, treating -0 and 0 as equal.
fn by_value(a: f64, b: f64) -> Ordering {
    (a + 0.0).total_cmp(&(b + 0.0))
}

/// Sorts units by descending load.
pub(crate) fn largest_first(mut units: Vec<UnitLoad>) -> Vec<UnitLoad> {
    units.sort_by(|a, b| by_value(b.load, a.load).then(a.unit.cmp(&b.unit)));
    units
}

/// Returns shards by value, lowest first.
pub(crate) fn lowest_first(shards: &[usize], value: impl Fn(usize) -> f64) -> Vec<usize> {
    let mut order = shards.to_vec();
    order.sort_by(|&a, &b| by_value(value(a), value(b)).then(a.cmp(&b)));
    order
}

/// Returns shards by value, highest first.
pub(crate) fn highest_first(shards: &[usize], value: impl Fn(usize) -> f64) -> Vec<usize> {
    lowest_first(shards, |shard| -value(shard))
}

/// Returns the shard of the lowest value; `shards` is not empty.
pub(crate) fn lowest(shards: impl Iterator<Item = usize>, value: impl Fn(usize) -> f64) -> usize {
    shards
        .min_by(|&a, &b| by_value(value(a), value(b)).then(a.cmp(&b)))
        .expect("at least one shard is live")
}

/// Returns the shard of the highest value; `shards` is not empty.
pub(crate) fn highest(shards: impl Iterator<Item = usize>, value: impl Fn(usize) -> f64) -> usize {
    lowest(shards, |shard| -value(shard))
}

/// Takes units in order until `target` is reached. Takes at least one and may overshoot.
pub(crate) fn at_least(units: Vec<UnitLoad>, target: f64) -> impl Iterator<Item = UnitLoad> {
    let mut done = None;
    units.into_iter().take_while(move |unit| {
        let wanted = done.is_none_or(|done| done < target);
        done = Some(done.unwrap_or(0.0) + unit.load);
        wanted
    })
}

/// Takes units in order up to `target`, skipping those that do not fit.
pub(crate) fn at_most(units: Vec<UnitLoad>, target: f64) -> impl Iterator<Item = UnitLoad> {
    let mut left = target;
    units.into_iter().filter(move |unit| {
        let fits = 0.0 < unit.load && unit.load <= left + EPSILON;
        if fits {
            left -= unit.load;
        }
        fits
    })
}

/// Returns the unit with the greatest value, breaking ties by the lowest id.
pub(crate) fn best(units: &[UnitLoad], value: impl Fn(&UnitLoad) -> f64) -> Option<UnitLoad> {
    let order =
        |a: &&UnitLoad, b: &&UnitLoad| by_value(value(a), value(b)).then(b.unit.cmp(&a.unit));
    units.iter().max_by(order).copied()
}
