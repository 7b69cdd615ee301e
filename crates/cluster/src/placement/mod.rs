//! The coordinator's decisions: an owner for each shard that has none, and moves that level the load.

use std::collections::BTreeMap;

use pelton_shard::balance::{
    self, Outcome, PairFillParams, Policy, Report, ShardId, State, Strategy, UnitId, UnitLoad,
};

use crate::view::{Lease, NodeId, View};

/// The load that every shard counts with besides its work, in percent of one CPU. Without it, an idle
/// cluster would stay on the node that started first.
const BASE_LOAD: f64 = 25.0;

/// Loads are scaled to this mean per node, so that the balancer's thresholds are shares of it.
const MEAN_POINTS: f64 = 50.0;

/// A new lease, and the revision that it replaces.
#[derive(Debug)]
pub(crate) struct Change {
    pub(crate) shard: u32,
    pub(crate) lease: Lease,
    pub(crate) revision: u64,
}

/// Gives each shard without a live owner to the node with the least load.
pub(crate) fn assign(view: &View, shards: u32) -> Vec<Change> {
    let mut loads = BTreeMap::from_iter(view.candidates().map(|id| (id, 0.0)));
    let mut orphans = Vec::new();
    for shard in 0..shards {
        let (lease, revision) = view.lease(shard);
        match lease.owner.as_ref().filter(|it| !view.is_dead(it)) {
            Some(owner) => {
                let next = lease.successor.as_ref().unwrap_or(owner);
                loads
                    .get_mut(next)
                    .into_iter()
                    .for_each(|it| *it += weight(view, shard));
            }
            None => orphans.push(Change {
                shard,
                lease,
                revision,
            }),
        }
    }
    orphans.retain_mut(|Change { shard, lease, .. }| {
        // If all nodes are failing, the shard at least goes to another than the last.
        let has_failed = |id: &NodeId| {
            (
                view.is_failing(id),
                lease.failure.as_ref().is_some_and(|(on, _)| on == id),
            )
        };
        let least = loads.iter_mut().min_by(|a, b| {
            has_failed(a.0)
                .cmp(&has_failed(b.0))
                .then(a.1.total_cmp(b.1))
        });
        let Some((&owner, load)) = least else {
            return false;
        };
        *load += weight(view, *shard);
        lease.reached = lease.reached.max(view.activity(*shard).sequence);
        (lease.owner, lease.endpoints, lease.successor) = (Some(owner.clone()), None, None);
        true
    });
    orphans
}

fn weight(view: &View, shard: u32) -> f64 {
    BASE_LOAD + view.activity(shard).load
}

/// Runs the balancer that also moves topics between the shards of a process.
#[derive(Debug, Default)]
pub(crate) struct Balancer {
    nodes: Vec<NodeId>,
    /// Whether a node has joined and not yet got its share.
    has_newcomer: bool,
    state: State,
    round: u64,
}

impl Balancer {
    /// Must be called at every change of the view, so that a node that has lost its shards counts as new
    /// when it returns, even between two rounds. A coordinator that was paused or cut off has missed its
    /// own absence, so it forgets all nodes while it is replaced.
    pub(crate) fn observe(&mut self, view: &View) {
        let is_coordinator = view.is_coordinator();
        self.nodes.retain(|id| is_coordinator && !view.is_dead(id));
    }

    /// Plans one round, unless a shard is changing hands.
    pub(crate) fn plan(&mut self, view: &View, shards: u32) -> Vec<Change> {
        let nodes = Vec::from_iter(view.candidates().filter(|id| !view.is_failing(id)).cloned());
        if nodes.iter().any(|id| !self.nodes.contains(id)) {
            // This ends the grace periods, so that the new node can take any shard.
            (self.has_newcomer, self.state) = (true, State::default());
        }
        self.nodes = nodes;
        let Some(mut reports) = self.reports(view, shards) else {
            return Vec::new();
        };
        // Load must stay uneven for some rounds before anything moves, but an empty node is no noise. The
        // balancer is then asked again with its own moves applied, because it leaves a unit in place that
        // is slightly larger than a node's excess.
        let is_eager = std::mem::take(&mut self.has_newcomer);
        let params = match is_eager {
            true => PairFillParams {
                hits_low: 1,
                hits_high: 1,
                ..PairFillParams::default()
            },
            false => PairFillParams::default(),
        };
        let (policy, mut changes) = (
            Policy::between_machines(Strategy::PairFill(params)),
            BTreeMap::new(),
        );
        for _ in 0..if is_eager { policy.grace_rounds } else { 1 } {
            self.round += 1;
            reports.iter_mut().for_each(|it| it.as_of = self.round);
            for planned in balance::plan(&reports, self.round, &policy, &mut self.state).moves {
                self.state.finish(&planned, self.round, Outcome::Done);
                let [from, to] = [planned.from, planned.to].map(|it| it.0 as usize);
                reports[from].units.retain(|it| it.unit != planned.unit);
                reports[from].score -= planned.reason.load;
                // It is not listed as a unit there, so it moves only once.
                reports[to].score += planned.reason.load;
                changes.insert(planned.unit.0 as u32, to);
            }
        }
        let change = |(shard, to): (u32, usize)| {
            // The eager rounds take no time, so the grace period starts after them.
            self.state
                .forbid(UnitId(shard.into()), self.round + 1 + policy.grace_rounds);
            let (mut lease, revision) = view.lease(shard);
            lease.successor = Some(self.nodes[to].clone());
            Change {
                shard,
                lease,
                revision,
            }
        };
        changes.into_iter().map(change).collect()
    }

    fn reports(&self, view: &View, shards: u32) -> Option<Vec<Report>> {
        let total: f64 = (0..shards).map(|shard| weight(view, shard)).sum();
        let points = MEAN_POINTS * self.nodes.len() as f64 / total;
        let mut reports = Vec::from_iter((0..self.nodes.len() as u32).map(|index| Report {
            shard: ShardId(index),
            as_of: self.round,
            score: 0.0,
            throughput: None,
            units: Vec::new(),
        }));
        for shard in 0..shards {
            let lease = view.lease(shard).0;
            let owner = self
                .nodes
                .iter()
                .position(|id| lease.owner.as_ref() == Some(id));
            match owner.filter(|_| lease.endpoints.is_some() && lease.successor.is_none()) {
                Some(index) => {
                    let (unit, load) = (UnitId(shard.into()), points * weight(view, shard));
                    reports[index].score += load;
                    reports[index].units.push(UnitLoad { unit, load });
                }
                None if lease.failure.is_some()
                    || lease.owner.is_some_and(|id| view.is_failing(&id)) => {}
                None => return None,
            }
        }
        Some(reports)
    }
}

#[cfg(test)]
mod tests;
