//! Assigns hashes to consumers.

use crate::keys::{AssignError, Changes, KeyRange, Ring, Split, Sticky};

/// The assignment strategy of a Key_Shared subscription, fixed while any consumer is attached.
///
/// Consumers are identified by their port slots, which must be distinct.
#[derive(Debug)]
pub enum Owners {
    /// Consistent hashing.
    Ring(Ring),
    /// The widest range is halved.
    Split(Split),
    /// Ranges chosen by the clients.
    Sticky(Sticky),
}

impl Owners {
    /// Adds a consumer. Only [`Owners::Sticky`] uses `ranges`, and only [`Owners::Ring`] uses
    /// `name`.
    ///
    /// # Errors
    /// Fails without changing anything if the hashes cannot be assigned.
    pub fn join(
        &mut self,
        consumer: u32,
        name: &str,
        ranges: &[KeyRange],
    ) -> Result<Changes, AssignError> {
        match self {
            Self::Ring(ring) => Ok(ring.join(consumer, name)),
            Self::Split(split) => split.join(consumer),
            Self::Sticky(sticky) => sticky.join(consumer, ranges),
        }
    }

    /// Removes a consumer, if present.
    pub fn leave(&mut self, consumer: u32) -> Changes {
        match self {
            Self::Ring(ring) => ring.leave(consumer),
            Self::Split(split) => split.leave(consumer),
            Self::Sticky(sticky) => sticky.leave(consumer),
        }
    }

    /// Returns the owner of `hash`, by binary search.
    #[must_use]
    pub fn owner(&self, hash: u16) -> Option<u32> {
        match self {
            Self::Ring(ring) => ring.owner(hash),
            Self::Split(split) => split.owner(hash),
            Self::Sticky(sticky) => sticky.owner(hash),
        }
    }

    /// Returns all ranges with their owners, ascending and coalesced (`keyHashRangeArrays`).
    #[must_use]
    pub fn ranges(&self) -> Vec<(KeyRange, u32)> {
        let mut ranges = match self {
            Self::Ring(ring) => ring.ranges(),
            Self::Split(split) => split.ranges(),
            Self::Sticky(sticky) => sticky.ranges(),
        };
        ranges.dedup_by(|(next, owner), (kept, keeper)| {
            let touch = owner == keeper && kept.last.checked_add(1) == Some(next.first);
            if touch {
                kept.last = next.last;
            }
            touch
        });
        ranges
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::Change;
    use proptest::prelude::*;

    fn table(owners: &Owners) -> Vec<Option<u32>> {
        (0..=u16::MAX).map(|hash| owners.owner(hash)).collect()
    }

    fn check_changes(before: &[Option<u32>], after: &[Option<u32>], changes: &[Change]) {
        let mut moved = before.to_vec();
        for change in changes {
            for hash in change.range.first..=change.range.last {
                assert_eq!(before[usize::from(hash)], change.old, "old owner of {hash}");
                moved[usize::from(hash)] = change.new;
            }
        }
        assert!(
            moved == after,
            "the changes lead from one table to the next"
        );
        let notified: usize = changes
            .iter()
            .map(|c| usize::from(c.range.last - c.range.first) + 1)
            .sum();
        let differ = before.iter().zip(after).filter(|(a, b)| a != b).count();
        assert_eq!(
            notified, differ,
            "no hash is reported twice, or without having moved"
        );
    }

    fn check_ranges(after: &[Option<u32>], owners: &Owners, consumers: &[u32]) {
        for &consumer in consumers {
            let own = owners.ranges().into_iter().filter(|it| it.1 == consumer);
            let ranges: Vec<_> = own.map(|(range, _)| range).collect();
            assert!(ranges.is_sorted_by(|a, b| u32::from(a.last) + 1 < u32::from(b.first)));
            let listed: usize = ranges
                .iter()
                .map(|r| {
                    let part = usize::from(r.first)..=usize::from(r.last);
                    assert!(after[part.clone()].iter().all(|&o| o == Some(consumer)));
                    part.count()
                })
                .sum();
            let owned = after.iter().filter(|&&o| o == Some(consumer)).count();
            assert_eq!(listed, owned);
        }
    }

    /// Returns a sticky consumer's ranges. Some overlap.
    fn ranges_for(consumer: u32) -> [KeyRange; 2] {
        let first = u16::try_from(consumer * 5_000).unwrap();
        [
            KeyRange {
                first,
                last: first + 3_000,
            },
            KeyRange {
                first: first + 3_500,
                last: first + 3_500 + (consumer % 3) as u16 * 1_000,
            },
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn changes_and_ranges_agree_with_the_owner_of_each_hash(
            policy in 0..3,
            steps in prop::collection::vec((0u32..12, any::<bool>()), 1..24),
        ) {
            let mut owners = match policy {
                0 => Owners::Ring(Ring::new(3)),
                1 => Owners::Split(Split::default()),
                _ => Owners::Sticky(Sticky::default()),
            };
            let mut inside: Vec<u32> = Vec::new();
            let mut before = table(&owners);
            for (consumer, join) in steps {
                let is_in = inside.contains(&consumer);
                let changes = if join && !is_in {
                    // Three names for twelve consumers, so that equal names and points occur.
                    let name = ["x", "y", "z"][consumer as usize % 3];
                    match owners.join(consumer, name, &ranges_for(consumer)) {
                        Ok(changes) => {
                            inside.push(consumer);
                            changes
                        }
                        Err(error) => {
                            let overlap = matches!(error, AssignError::Overlap { .. });
                            prop_assert!(overlap && policy == 2);
                            Vec::new()
                        }
                    }
                } else if !join {
                    inside.retain(|&c| c != consumer);
                    owners.leave(consumer)
                } else {
                    continue;
                };
                let after = table(&owners);
                check_changes(&before, &after, &changes);
                check_ranges(&after, &owners, &inside);
                let all_owned = after.iter().all(Option::is_some);
                prop_assert!(policy == 2 || all_owned != inside.is_empty());
                before = after;
            }
        }
    }

    #[test]
    fn a_range_lies_within_the_hashes() {
        assert_eq!(KeyRange::new(0, 65_535), Ok(KeyRange::ALL));
        for (first, last) in [(-1, 5), (0, 65_536), (7, 6), (i64::MIN, i64::MAX)] {
            assert_eq!(
                KeyRange::new(first, last),
                Err(AssignError::OutOfRange { first, last })
            );
        }
    }
}
