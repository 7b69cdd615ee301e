//! The shards that each node will have once the moves under way have ended.
//!
//! The partitions of a topic are on consecutive shards, so neighbours are kept on different nodes.

use std::collections::BTreeSet;

use super::weight;
use crate::membership::view::{NodeId, View};

/// Loads that differ by less than this part of their mean count as equal, as they do for the balancer.
const TOLERANCE: f64 = 0.3;

/// The number of consecutive shards that are spread best. It divides evenly among 2, 3, 4 and 6 nodes.
const PERIOD: u32 = 12;

/// The cost of two shards a whole number of periods apart. It outweighs that of close neighbours, so
/// that the layout repeats.
const REPETITION_COST: f64 = -10.0;

/// Divided by the distance, this keeps shards apart that share no period.
const NEARNESS_COST: f64 = 0.3;

pub(super) struct Layout<'a> {
    view: &'a View,
    shards: u32,
    mean_weight: f64,
    /// The number of shards that every preferred node gets if it has room, rounded down.
    share: usize,
    nodes: Vec<Holder<'a>>,
}

struct Holder<'a> {
    id: &'a NodeId,
    is_preferred: bool,
    shards: Vec<u32>,
    load: f64,
    /// A shard that is leaving still takes room.
    room: usize,
}

impl<'a> Layout<'a> {
    pub(super) fn new(view: &'a View, shards: u32) -> Layout<'a> {
        let mut nodes = Vec::from_iter(view.candidates().map(|id| Holder {
            id,
            is_preferred: view.is_preferred(id),
            shards: Vec::new(),
            load: 0.0,
            room: view.capacity(id) as usize,
        }));
        for shard in 0..shards {
            let ownership = view.ownership(shard).0;
            let Some(owner) = view.live_owner(&ownership) else {
                continue;
            };
            let next = ownership.successor.as_ref().unwrap_or(owner);
            for node in nodes.iter_mut().filter(|it| [owner, next].contains(&it.id)) {
                node.room = node.room.saturating_sub(1);
                if node.id == next {
                    node.shards.push(shard);
                    node.load += weight(view, shard);
                }
            }
        }
        let total_with = |share: usize| -> usize {
            let count = |it: &Holder<'_>| match it.is_preferred {
                true => share.min(it.shards.len() + it.room),
                false if view.is_drained(it.id) => 0,
                false => it.shards.len(),
            };
            nodes.iter().map(count).sum()
        };
        let shares = (1..=shards as usize).take_while(|it| total_with(*it) <= shards as usize);
        Layout {
            view,
            shards,
            mean_weight: (0..shards).map(|it| weight(view, it)).sum::<f64>() / f64::from(shards),
            share: shares.count(),
            nodes,
        }
    }

    /// Returns the number of further shards that a node can take.
    pub(super) fn room(&self, id: &NodeId) -> usize {
        let node = self.nodes.iter().find(|it| it.id == id);
        node.map_or(0, |it| it.room)
    }

    /// Gives a shard to the best of the nodes that have room and the lowest `rank`. One without a rank
    /// does not get it.
    pub(super) fn place<R: Ord>(
        &mut self,
        shard: u32,
        rank: impl Fn(&NodeId) -> Option<R>,
    ) -> Option<&'a NodeId> {
        let load_max = self.share as f64 * self.mean_weight * (1.0 + TOLERANCE / 2.0);
        let load_max = load_max - weight(self.view, shard);
        let choices = self.nodes.iter().enumerate().filter(|(_, it)| it.room > 0);
        let choices = choices.filter_map(|(index, it)| {
            let has_share = self.committed(it, shard) >= self.share || it.load > load_max;
            let cost = match has_share {
                true => it.load,
                false => self.crowding(index, shard),
            };
            Some(((rank(it.id)?, has_share), cost, index))
        });
        let (.., index) = choices.min_by(|a, b| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)))?;
        self.give(shard, index);
        Some(self.nodes[index].id)
    }

    /// Returns the moves that give the preferred nodes equally many shards, unless their loads would then
    /// differ.
    pub(super) fn level(mut self) -> Option<Vec<(u32, &'a NodeId)>> {
        self.nodes.retain(|it| it.is_preferred);
        let mut moves = Vec::new();
        for count in [self.share, self.share + 1] {
            for to in 0..self.nodes.len() {
                self.fill(to, count, &mut moves);
            }
        }
        let used = self.nodes.iter().filter(|it| !it.shards.is_empty());
        let means = used.map(|it| it.load / it.shards.len() as f64);
        let gap = means.clone().fold(0.0, f64::max) - means.fold(f64::MAX, f64::min);
        (gap < TOLERANCE * self.mean_weight).then_some(moves)
    }

    /// Brings a node up to `count` shards, from the nodes that have more.
    fn fill(&mut self, to: usize, count: usize, moves: &mut Vec<(u32, &'a NodeId)>) {
        let node = &self.nodes[to];
        let wanted = count.saturating_sub(node.shards.len()).min(node.room);
        let mut offers = Vec::new();
        for (from, node) in self.nodes.iter().enumerate().filter(|_| wanted > 0) {
            for &shard in node.shards.iter().filter(|it| self.view.is_movable(**it)) {
                let cost = self.crowding(to, shard) - self.crowding(from, shard);
                offers.push((shard, from, cost));
            }
        }
        for _ in 0..wanted {
            offers.retain(|(_, from, _)| self.nodes[*from].shards.len() > count);
            let Some(&(shard, from, _)) = offers.iter().min_by(|a, b| a.2.total_cmp(&b.2)) else {
                return;
            };
            self.give(shard, to);
            moves.push((shard, self.nodes[to].id));
            // An offer of the same node gains a neighbour at `to`, and also loses one where it is.
            offers.retain_mut(|(other, holder, cost)| {
                *cost += self.closeness(shard, *other) * if *holder == from { 2.0 } else { 1.0 };
                *other != shard
            });
        }
    }

    fn give(&mut self, shard: u32, to: usize) {
        let weight = weight(self.view, shard);
        if let Some(from) = self.nodes.iter_mut().find(|it| it.shards.contains(&shard)) {
            from.shards.retain(|it| *it != shard);
            from.load -= weight;
        }
        let to = &mut self.nodes[to];
        to.shards.push(shard);
        (to.load, to.room) = (to.load + weight, to.room - 1);
    }

    /// A small cluster repeats its layout every period, so that any period is as even as the whole.
    fn repeats(&self) -> bool {
        self.shards.is_multiple_of(PERIOD) && self.nodes.len() <= PERIOD as usize
    }

    /// Counts a node's shards, and the repetitions of them for which `shard` must leave room.
    fn committed(&self, node: &Holder<'_>, shard: u32) -> usize {
        let offsets = node.shards.iter().map(|it| it % PERIOD);
        let others =
            BTreeSet::from_iter(offsets.filter(|it| self.repeats() && *it != shard % PERIOD));
        node.shards
            .len()
            .max(others.len() * (self.shards / PERIOD) as usize)
    }

    fn crowding(&self, node: usize, shard: u32) -> f64 {
        let others = self.nodes[node].shards.iter();
        others.map(|it| self.closeness(shard, *it)).sum()
    }

    /// Returns the cost of having two shards on one node.
    fn closeness(&self, a: u32, b: u32) -> f64 {
        let distance = a.abs_diff(b).min(self.shards - a.abs_diff(b));
        match distance {
            0 => 0.0,
            _ if self.repeats() && distance.is_multiple_of(PERIOD) => REPETITION_COST,
            // The part of a period that they share, and a little that keeps any two apart.
            _ => {
                f64::from(PERIOD.saturating_sub(distance)) / f64::from(PERIOD)
                    + NEARNESS_COST / f64::from(distance)
            }
        }
    }
}
