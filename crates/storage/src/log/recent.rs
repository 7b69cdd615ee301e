//! Tells which entries are in the newest segments, where keeping them pins little disk space.
use std::ops::Range;

use crate::entry::TopicSlot;
use crate::index::Spot;
use crate::log::Log;
use crate::op::SegmentId;
use crate::segments::SegmentState;

/// The active segment and the newest sealed one. While no segment can be created, only the active one.
#[derive(Debug, Default)]
pub struct RecentSegments {
    /// The active segment at the last refresh, and whether the disk was full.
    seen: Option<(Option<SegmentId>, bool)>,
    sealed: Option<SegmentId>,
}

impl RecentSegments {
    /// Catches up with the log. Returns true if the set may have changed.
    pub fn refresh(&mut self, log: &Log) -> bool {
        let Some(store) = &log.store else {
            return false;
        };
        let active = store.active.as_ref();
        let state = (
            active.map(|it| store.segments.get(it.slot).id),
            store.no_space,
        );
        if self.seen.replace(state) == Some(state) {
            return false;
        }
        self.sealed = (store.segments.iter())
            .filter(|(_, it)| it.state == SegmentState::Sealed && !store.no_space)
            .max_by_key(|(_, it)| it.last_seq)
            .map(|(_, it)| it.id);
        true
    }

    /// Returns the first of `ordinals` that is stored in these segments, or the end of the range.
    #[must_use]
    pub fn first_of(&self, log: &Log, slot: TopicSlot, ordinals: Range<u64>) -> u64 {
        let Range { mut start, mut end } = ordinals;
        if start < end && self.contains(log, slot, start) {
            return start;
        }
        while start < end {
            let middle = start.midpoint(end);
            match self.contains(log, slot, middle) {
                true => end = middle,
                false => start = middle + 1,
            }
        }
        end
    }

    fn contains(&self, log: &Log, slot: TopicSlot, ordinal: u64) -> bool {
        let spot = log.live(slot).and_then(|live| live.index.get(ordinal));
        let (Some(spot), Some(store)) = (spot, &log.store) else {
            return false;
        };
        if spot.segment == Spot::PENDING {
            return true;
        }
        let segment = store.segments.get(spot.segment);
        segment.state == SegmentState::Active || Some(segment.id) == self.sealed
    }
}
