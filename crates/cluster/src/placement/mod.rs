//! The coordinator's decisions: an owner for each shard that has none, and moves that level the load.

mod layout;

use std::collections::BTreeMap;
use std::time::Duration;

use pelton_shard::balance::{
    self, Outcome, PairFillParams, Policy, Report, ShardId, State, Strategy, UnitId, UnitLoad,
};
use tokio::time::Instant;

use self::layout::Layout;
use crate::membership::view::{NO_ROOM, NodeId, Ownership, View};

/// The load that every shard counts with besides its work, in percent of one CPU. Without it, an idle
/// cluster would stay on the node that started first.
const BASE_LOAD: f64 = 25.0;

/// Loads are scaled to this mean per node, so that the balancer's thresholds are shares of it.
const MEAN_POINTS: f64 = 50.0;

/// How long a directive does not send a shard back to a node on which it has failed.
const RETURN_DELAY: Duration = Duration::from_secs(60);

/// The rounds in which a shard that has just started may report no load: two samples and a heartbeat.
const UNMEASURED_ROUNDS: u32 = 3;

/// A new ownership record, and the revision that it replaces.
#[derive(Debug)]
pub(crate) struct Change {
    pub(crate) shard: u32,
    pub(crate) ownership: Ownership,
    pub(crate) revision: u64,
}

/// Gives each shard without a live owner to a node that has room.
fn assign(view: &View, shards: u32) -> Vec<Change> {
    let mut layout = None;
    let adopt = |shard| {
        let (mut ownership, revision) = view.ownership(shard);
        if view.live_owner(&ownership).is_some() {
            return None;
        }
        // Any node is better than none. If all are failing, the shard at least goes to another than the
        // last.
        let rank = |id: &NodeId| {
            Some((
                view.is_failing(id),
                ownership.failure.as_ref().is_some_and(|(on, _)| on == id),
                view.is_drained(id),
                !view.is_pinned_to(shard, id),
            ))
        };
        let layout = layout.get_or_insert_with(|| Layout::new(view, shards));
        let owner = layout.place(shard, rank)?;
        ownership.reached = ownership.reached.max(view.activity(shard).sequence);
        (ownership.owner, ownership.endpoints, ownership.successor) =
            (Some(owner.clone()), None, None);
        Some(Change {
            shard,
            ownership,
            revision,
        })
    };
    pinned_first(view, shards).filter_map(adopt).collect()
}

/// Returns all shards, in an order in which no other takes the room of a pinned one.
fn pinned_first(view: &View, shards: u32) -> impl Iterator<Item = u32> {
    let all = move |is_pinned| (0..shards).filter(move |it| view.pin(*it).is_some() == is_pinned);
    all(true).chain(all(false))
}

fn handover(view: &View, shard: u32, to: &NodeId) -> Change {
    let (mut ownership, revision) = view.ownership(shard);
    ownership.successor = Some(to.clone());
    Change {
        shard,
        ownership,
        revision,
    }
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
    /// The sum of the epochs of the served shards, and the rounds to skip since it has changed.
    epochs: u64,
    unmeasured_rounds: u32,
    /// Where and when each shard was last seen to fail.
    failures: BTreeMap<u32, (NodeId, Instant)>,
}

impl Balancer {
    /// Must be called at every change of the view, so that a node that has lost its shards counts as new
    /// when it returns, even between two rounds. A coordinator that was paused or cut off has missed its
    /// own absence, so it forgets all nodes while it is replaced.
    pub(crate) fn observe(&mut self, view: &View) {
        let is_coordinator = view.is_coordinator();
        self.nodes
            .retain(|id| is_coordinator && !view.is_dead(id) && !view.is_drained(id));
    }

    /// Returns the most urgent kind of changes. Only a round levels the load.
    pub(crate) fn changes(&mut self, view: &View, shards: u32, is_round: bool) -> Vec<Change> {
        let mut changes = assign(view, shards);
        if changes.is_empty() {
            changes = self.follow_directives(view, shards);
        }
        if is_round && changes.is_empty() {
            changes = self.plan(view, shards);
        }
        changes
    }

    /// Moves pinned shards to their nodes, and all shards off drained nodes.
    fn follow_directives(&mut self, view: &View, shards: u32) -> Vec<Change> {
        let mut layout = None;
        let follow = |shard| {
            let ownership = view.ownership(shard).0;
            // Two coordinators can overfill a node, which says nothing about the shard.
            if let Some((on, reason)) = &ownership.failure
                && !reason.ends_with(NO_ROOM)
            {
                self.failures.insert(shard, (on.clone(), Instant::now()));
            }
            let owner = view
                .live_owner(&ownership)
                .filter(|_| ownership.is_stable())?;
            let must_leave = view.is_drained(owner);
            if !must_leave && view.pin(shard).is_none_or(|it| it == view.name(owner)) {
                return None;
            }
            let rank = |id: &NodeId| {
                let is_pinned = view.is_pinned_to(shard, id);
                let can_take = self.can_take(view, id, shard);
                (can_take && (must_leave || is_pinned)).then_some(!is_pinned)
            };
            let layout = layout.get_or_insert_with(|| Layout::new(view, shards));
            Some(handover(view, shard, layout.place(shard, rank)?))
        };
        let changes = Vec::from_iter(pinned_first(view, shards).filter_map(follow));
        match changes.is_empty() {
            true => self.swap_for_pin(view, shards).unwrap_or_default(),
            false => changes,
        }
    }

    /// Exchanges a shard that is pinned to a full node for one of that node's. This needs no room
    /// anywhere, since each owner waits for its old shard to stop before it starts the new one.
    fn swap_for_pin(&self, view: &View, shards: u32) -> Option<Vec<Change>> {
        let mut unmet = (0..shards).filter(|it| view.pin(*it).is_some() && view.may_leave(*it));
        unmet.find_map(|shard| {
            let from = view.ownership(shard).0.owner?;
            let from = view.candidates().find(|id| **id == from)?;
            let is_target =
                |id: &&NodeId| view.is_pinned_to(shard, id) && self.can_take(view, id, shard);
            let to = view.candidates().find(is_target)?;
            let held = (0..shards).filter(|it| view.ownership(*it).0.owner.as_ref() == Some(to));
            // A shard that is leaving makes room by itself.
            if held.clone().any(|it| !view.ownership(it).0.is_stable()) {
                return None;
            }
            let other = held
                .filter(|it| view.is_movable(*it) && self.can_take(view, from, *it))
                .min_by_key(|it| !view.is_pinned_to(*it, from))?;
            Some(vec![handover(view, other, from), handover(view, shard, to)])
        })
    }

    fn can_take(&self, view: &View, id: &NodeId, shard: u32) -> bool {
        let failure = self.failures.get(&shard);
        view.is_preferred(id)
            && failure.is_none_or(|(on, at)| on != id || at.elapsed() >= RETURN_DELAY)
    }

    /// Plans one round, unless a shard is changing hands.
    fn plan(&mut self, view: &View, shards: u32) -> Vec<Change> {
        let nodes = Vec::from_iter(
            view.candidates()
                .filter(|id| view.is_preferred(id))
                .cloned(),
        );
        if nodes.iter().any(|id| !self.nodes.contains(id)) {
            // This ends the grace periods, so that the new node can take any shard.
            (self.has_newcomer, self.state) = (true, State::default());
        }
        self.nodes = nodes;
        let Some(reports) = self.reports(view, shards) else {
            return Vec::new();
        };
        if !self.are_loads_measured(view, shards) && !self.has_newcomer {
            return Vec::new();
        }
        // Equal numbers of shards are tried first, because the noise in their loads does not change them.
        let is_eager = std::mem::take(&mut self.has_newcomer);
        let changes = match is_eager
            .then(|| Layout::new(view, shards).level())
            .flatten()
        {
            Some(moves) => Vec::from_iter(
                moves
                    .into_iter()
                    .map(|(shard, to)| handover(view, shard, to)),
            ),
            None => self.level_loads(view, shards, reports, is_eager),
        };
        // The eager rounds take no time, so the grace period starts after them.
        let grace_end = self.round + 1 + Policy::default().grace_rounds;
        for change in &changes {
            self.state.forbid(UnitId(change.shard.into()), grace_end);
        }
        changes
    }

    /// Counts a round. A node that has just taken busy shards looks idle, and would attract more.
    fn are_loads_measured(&mut self, view: &View, shards: u32) -> bool {
        let ownerships = (0..shards).map(|shard| view.ownership(shard).0);
        let epochs: u64 = ownerships
            .filter(Ownership::is_stable)
            .map(|it| it.epoch)
            .sum();
        self.unmeasured_rounds = match std::mem::replace(&mut self.epochs, epochs) == epochs {
            true => self.unmeasured_rounds.saturating_sub(1),
            false => UNMEASURED_ROUNDS,
        };
        self.unmeasured_rounds == 0
    }

    /// Load must stay uneven for some rounds before anything moves, but an empty node is no noise. The
    /// balancer is then asked again with its own moves applied, because it leaves a unit in place that is
    /// slightly larger than a node's excess.
    fn level_loads(
        &mut self,
        view: &View,
        shards: u32,
        mut reports: Vec<Report>,
        is_eager: bool,
    ) -> Vec<Change> {
        let layout = Layout::new(view, shards);
        let mut room = Vec::from_iter(self.nodes.iter().map(|id| layout.room(id)));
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
            // A full node with little load would attract every move.
            let mut open = reports.clone();
            open.retain(|it| room[it.shard.0 as usize] > 0 || it.score > MEAN_POINTS);
            for planned in balance::plan(&open, self.round, &policy, &mut self.state).moves {
                self.state.finish(&planned, self.round, Outcome::Done);
                let [from, to] = [planned.from, planned.to].map(|it| it.0 as usize);
                if room[to] == 0 {
                    continue;
                }
                room[to] -= 1;
                reports[from].units.retain(|it| it.unit != planned.unit);
                reports[from].score -= planned.reason.load;
                // It is not listed as a unit there, so it moves only once.
                reports[to].score += planned.reason.load;
                changes.insert(planned.unit.0 as u32, to);
            }
        }
        let change = |(shard, to): (u32, usize)| handover(view, shard, &self.nodes[to]);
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
            let ownership = view.ownership(shard).0;
            let owner = self
                .nodes
                .iter()
                .position(|id| ownership.owner.as_ref() == Some(id));
            match owner.filter(|_| ownership.is_stable()) {
                Some(index) => {
                    let (unit, load) = (UnitId(shard.into()), points * weight(view, shard));
                    reports[index].score += load;
                    if view.is_movable(shard) {
                        reports[index].units.push(UnitLoad { unit, load });
                    }
                }
                None if ownership.failure.is_some()
                    || ownership
                        .owner
                        .as_ref()
                        .is_some_and(|id| view.is_failing(id)) => {}
                // A drained node keeps what the others cannot take.
                None if ownership.is_stable()
                    && ownership
                        .owner
                        .as_ref()
                        .is_some_and(|id| view.is_drained(id)) => {}
                None => return None,
            }
        }
        Some(reports)
    }
}

#[cfg(test)]
mod tests;
