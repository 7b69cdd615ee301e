//! Hash ranges chosen by the clients.

use pelton_ordered::{CompactSort, OrderedMap};

use crate::keys::{AssignError, Change, Changes, KeyRange};

/// Disjoint ranges; a hash in a hole has no owner.
#[derive(Debug, Default)]
pub struct Sticky {
    /// Ascending. A leave only empties its ranges, so that many leaves in a row move nothing.
    ranges: Vec<(KeyRange, u32)>,
    has_empty: bool,
    /// The same, by owner.
    owned: OrderedMap<u32, Vec<(KeyRange, u32)>>,
}

impl Sticky {
    pub(super) fn join(
        &mut self,
        consumer: u32,
        ranges: &[KeyRange],
    ) -> Result<Changes, AssignError> {
        if ranges.is_empty() {
            return Err(AssignError::NoRanges);
        }
        if std::mem::take(&mut self.has_empty) {
            self.ranges.retain(is_owned);
        }
        let mut wanted = ranges.to_vec();
        wanted.compact_sort();
        for (at, &range) in wanted.iter().enumerate() {
            if range.first > range.last {
                let (first, last) = (range.first.into(), range.last.into());
                return Err(AssignError::OutOfRange { first, last });
            }
            let own = at.checked_sub(1).map(|before| wanted[before]);
            let own = own.filter(|before| before.last >= range.first);
            if let Some(other) = own.or_else(|| self.overlapping(range)) {
                return Err(AssignError::Overlap { range, other });
            }
        }
        let own = Vec::from_iter(wanted.iter().map(|&range| (range, consumer)));
        insert_all(&mut self.ranges, &own);
        self.owned.insert(consumer, own);
        let change = |range| Change {
            range,
            old: None,
            new: Some(consumer),
        };
        Ok(wanted.into_iter().map(change).collect())
    }

    pub(super) fn leave(&mut self, consumer: u32) -> Changes {
        let change = |range| Change {
            range,
            old: Some(consumer),
            new: None,
        };
        let own = self.owned.remove(&consumer).unwrap_or_default();
        for (range, _) in &own {
            let at = self.ranges.partition_point(|(it, _)| it.last < range.last);
            match range.last.checked_add(1) {
                Some(past) => self.ranges[at].0.first = past,
                None => self.ranges.truncate(at),
            }
            self.has_empty = true;
        }
        own.into_iter().map(|(range, _)| change(range)).collect()
    }

    pub(super) fn owner(&self, hash: u16) -> Option<u32> {
        let at = self.ranges.partition_point(|(range, _)| range.last < hash);
        let &(range, owner) = self.ranges.get(at)?;
        range.contains(hash).then_some(owner)
    }

    pub(super) fn ranges(&self) -> Vec<(KeyRange, u32)> {
        self.ranges.iter().copied().filter(is_owned).collect()
    }

    fn overlapping(&self, range: KeyRange) -> Option<KeyRange> {
        let at = self
            .ranges
            .partition_point(|(other, _)| other.last < range.first);
        let &(other, _) = self.ranges.get(at)?;
        (other.first <= range.last).then_some(other)
    }
}

fn is_owned((range, _): &(KeyRange, u32)) -> bool {
    range.first <= range.last
}

/// Inserts `items`, which must be ascending. The others move once, in blocks.
fn insert_all<T: Copy + Ord>(all: &mut Vec<T>, items: &[T]) {
    let mut end = all.len();
    all.extend_from_slice(items);
    for (before, item) in items.iter().enumerate().rev() {
        let at = all[..end].partition_point(|other| other < item);
        all.copy_within(at..end, at + before + 1);
        all[at + before] = *item;
        end = at;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(first: u16, last: u16) -> KeyRange {
        KeyRange { first, last }
    }

    #[test]
    fn every_subset_of_ranges_can_leave_and_join_again() {
        for subset in 1..63 {
            let owner = |hash: u16| (subset >> (u16::MAX - hash)) & 1_u32;
            let all =
                Vec::from_iter((u16::MAX - 5..=u16::MAX).map(|it| (range(it, it), owner(it))));
            let of = |owner| Vec::from_iter(all.iter().filter(|it| it.1 == owner).map(|it| it.0));
            let mut sticky = Sticky::default();
            sticky.join(0, &of(0)).unwrap();
            for _ in 0..2 {
                sticky.join(1, &of(1)).unwrap();
                assert_eq!(sticky.ranges(), all);
                sticky.leave(1);
                assert_eq!(sticky.ranges().len(), of(0).len());
                for &(range, owner) in &all {
                    assert_eq!(sticky.owner(range.last), (owner == 0).then_some(0));
                }
            }
        }
    }

    #[test]
    fn overlap_is_refused_and_changes_nothing() {
        let mut sticky = Sticky::default();
        sticky.join(1, &[range(100, 199), range(300, 399)]).unwrap();
        for (asked, other) in [
            (range(0, 100), range(100, 199)),
            (range(199, 250), range(100, 199)),
            (range(120, 130), range(100, 199)),
            (range(200, 65_535), range(300, 399)),
        ] {
            let refused = AssignError::Overlap {
                range: asked,
                other,
            };
            assert_eq!(sticky.join(2, &[range(500, 600), asked]), Err(refused));
            assert!(sticky.ranges().iter().all(|&(_, owner)| owner != 2));
        }
        let twice = [range(500, 600), range(600, 700)];
        assert!(matches!(
            sticky.join(2, &twice),
            Err(AssignError::Overlap { .. })
        ));
        assert_eq!(sticky.join(2, &[]), Err(AssignError::NoRanges));
        sticky.join(2, &[range(200, 299)]).unwrap();
        let owners: Vec<_> = [99, 100, 199, 200, 299, 300, 399, 400]
            .map(|hash| sticky.owner(hash))
            .into();
        let (one, two) = (Some(1), Some(2));
        assert_eq!(owners, [None, one, one, two, two, one, one, None]);
        assert_eq!(sticky.leave(1).len(), 2);
        assert_eq!((sticky.owner(150), sticky.owner(250)), (None, two));
    }
}
