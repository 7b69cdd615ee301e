//! Automatic assignment by consistent hashing.
//!
//! Each consumer has the same number of points on a ring of 65,536 places. A hash belongs to the
//! next point at or above it, wrapping around. If points collide, the earliest consumer owns the
//! place and the others queue for it.

use pelton_ordered::{OrderedMap, OrderedSet};

use crate::keys::hash::{Murmur3, fold};
use crate::keys::points::{Point, Points};
use crate::keys::{Change, Changes, KeyRange};

/// A hash ring. The cost of a join or leave does not depend on the number of consumers.
#[derive(Debug)]
pub struct Ring {
    points_per_consumer: u32,
    points: Points,
    members: OrderedMap<u32, Member>,
    /// Indexes in use among consumers of equal name.
    names: OrderedMap<Box<str>, Indexes>,
}

/// The indexes below `used + free.len()` that are not in `free`.
#[derive(Debug, Default)]
struct Indexes {
    used: u32,
    free: OrderedSet<u32>,
}

#[derive(Debug)]
struct Member {
    name: Box<str>,
    /// The lowest index that was free among consumers of this name, as in Pulsar.
    index: u32,
}

impl Ring {
    /// Creates a ring with at least one point per consumer
    /// (`subscriptionKeySharedConsistentHashingReplicaPoints`).
    #[must_use]
    pub fn new(points_per_consumer: u32) -> Self {
        Self {
            points_per_consumer: points_per_consumer.max(1),
            points: Points::new(),
            members: OrderedMap::new(),
            names: OrderedMap::new(),
        }
    }

    pub(super) fn join(&mut self, consumer: u32, name: &str) -> Changes {
        let indexes = self.names.entry(name.into()).or_default();
        let index = indexes.free.pop_first().unwrap_or(indexes.used);
        indexes.used += 1;
        let member = Member {
            name: name.into(),
            index,
        };
        let places = member.places(self.points_per_consumer);
        self.members.insert(consumer, member);
        let olds = Vec::from_iter(places.iter().map(|&place| self.points.next(place)));
        for &place in &places {
            self.points.insert(Point {
                place,
                owner: consumer,
            });
        }
        let mut changes = Changes::new();
        for (place, old) in places.into_iter().zip(olds) {
            if old.is_none_or(|it| it.place != place) {
                let old = old.map(|it| it.owner);
                self.push_changes(&mut changes, place, (old, Some(consumer)));
            }
        }
        changes
    }

    pub(super) fn leave(&mut self, consumer: u32) -> Changes {
        let Some(member) = self.members.remove(&consumer) else {
            return Vec::new();
        };
        self.forget_name(&member);
        let places = member.places(self.points_per_consumer);
        // Compute the consumer's ranges before its points are removed.
        let mut changes = Changes::new();
        for &place in &places {
            if self.owner(place) == Some(consumer) {
                self.push_changes(&mut changes, place, (Some(consumer), None));
            }
        }
        for place in places {
            self.points.remove(Point {
                place,
                owner: consumer,
            });
        }
        for change in &mut changes {
            change.new = self.owner(change.range.last);
        }
        changes
    }

    pub(super) fn owner(&self, hash: u16) -> Option<u32> {
        Some(self.points.next(hash)?.owner)
    }

    pub(super) fn ranges(&self) -> Vec<(KeyRange, u32)> {
        let mut previous = None;
        let owned = (self.points.iter()).filter(|it| previous.replace(it.place) != Some(it.place));
        let ends = owned.map(|point| (point.place, point.owner));
        let wrapped = self.owner(0).map(|lowest| (u16::MAX, lowest));
        let ranges = ends.chain(wrapped).scan(Some(0), |next, (last, owner)| {
            let first = std::mem::replace(next, last.checked_add(1))?;
            Some((KeyRange { first, last }, owner))
        });
        ranges.collect()
    }

    /// Adds the ranges of the point at `place`. Those of the lowest point wrap around.
    fn push_changes(
        &self,
        changes: &mut Changes,
        place: u16,
        (old, new): (Option<u32>, Option<u32>),
    ) {
        let mut push = |first, last| {
            let range = KeyRange { first, last };
            changes.push(Change { range, old, new });
        };
        if let Some(below) = self.points.below(place) {
            push(below + 1, place);
            return;
        }
        push(0, place);
        let highest = self.points.iter().next_back().map_or(place, |it| it.place);
        if highest < u16::MAX {
            push(highest + 1, u16::MAX);
        }
    }

    fn forget_name(&mut self, member: &Member) {
        let indexes = self
            .names
            .get_mut(&member.name)
            .expect("name is registered");
        indexes.free.insert(member.index);
        indexes.used -= 1;
        if indexes.used == 0 {
            self.names.remove(&member.name);
        }
    }
}

impl Member {
    /// Returns the member's places, sorted and deduplicated.
    fn places(&self, points: u32) -> Vec<u16> {
        let mut named = Murmur3::default();
        named.write(self.name.as_bytes());
        named.write(b"\0");
        named.write_decimal(u64::from(self.index));
        named.write(b"\0");
        let place = |point| {
            let mut hash = named;
            hash.write_decimal(u64::from(point));
            fold(hash.finish())
        };
        let mut places: Vec<u16> = (0..points).map(place).collect();
        places.sort_unstable();
        places.dedup();
        places
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::key_hash;
    use proptest::prelude::*;

    /// Computes the owner from scratch.
    fn naive_owner(ring: &Ring, joins: &[u32], hash: u16) -> Option<u32> {
        let mut bids: Vec<(u16, Option<usize>, u32)> = Vec::new();
        for (&consumer, member) in &ring.members {
            let join = joins.iter().rposition(|&it| it == consumer);
            for point in 0..ring.points_per_consumer {
                let text = format!("{}\0{}\0{point}", member.name, member.index);
                bids.push((key_hash(text.as_bytes()), join, consumer));
            }
        }
        let at_or_above = bids.iter().filter(|bid| bid.0 >= hash).min();
        at_or_above.or_else(|| bids.iter().min()).map(|bid| bid.2)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn owners_match_the_naive_model(
            steps in prop::collection::vec((0u32..40, any::<bool>()), 1..60),
            points in 1u32..200,
            hashes in prop::collection::vec(any::<u16>(), 50),
        ) {
            let (mut ring, mut joins) = (Ring::new(points), Vec::new());
            for (consumer, join) in steps {
                match (join, ring.members.contains_key(&consumer)) {
                    (true, false) => {
                        ring.join(consumer, ["a", "b"][consumer as usize % 2]);
                        joins.push(consumer);
                    }
                    (false, _) => drop(ring.leave(consumer)),
                    _ => {}
                }
            }
            for hash in hashes {
                prop_assert_eq!(ring.owner(hash), naive_owner(&ring, &joins, hash));
            }
            let bids: usize = ring.members.values().map(|m| m.places(points).len()).sum();
            prop_assert_eq!(ring.points.iter().count(), bids);
        }
    }

    #[test]
    fn colliding_points_are_owned_in_join_order() {
        let mut ring = Ring::new(1);
        ring.join(1, "same");
        let place = ring.points.next(0).unwrap().place;
        // The same name again gets index 1. When the first goes, index 0 is free for a third.
        ring.join(2, "same");
        ring.leave(1);
        ring.join(3, "same");
        assert_eq!(ring.points.next(place), Some(Point { place, owner: 3 }));
        // Insert a collision directly, rather than search for a colliding name.
        ring.points.insert(Point { place, owner: 2 });
        assert!(ring.ranges().iter().all(|(it, _)| it.first <= it.last));
        assert_eq!(ring.owner(place), Some(3));
        ring.leave(3);
        assert_eq!(ring.owner(place), Some(2));
        assert_eq!(ring.points.iter().count(), 2);
    }

    #[test]
    fn equal_names_share_the_hashes() {
        let mut ring = Ring::new(100);
        for consumer in 0..4 {
            ring.join(consumer, "worker");
        }
        for consumer in 0..4 {
            let owned: u32 = ring
                .ranges()
                .into_iter()
                .filter_map(|(range, owner)| (owner == consumer).then_some(range))
                .map(|range| u32::from(range.last - range.first) + 1)
                .sum();
            assert!((9_000..26_000).contains(&owned), "{consumer}: {owned}");
        }
    }
}
