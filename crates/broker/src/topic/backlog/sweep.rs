//! One step of a sweep, which frees acked entries from the middle of a memory topic.
//!
//! Trimming frees only what precedes the oldest entry that is needed. A sweep visits the later buffers,
//! and has the log replace each that is mostly acked by a copy of the rest. The freed entries become holes.

use std::ops::Range;

use pelton_ordered::CompactSort;
use pelton_storage::{AckedExtent, Condensation, Kept, Overhead};

use crate::context::Ctx;
use crate::ids::SubId;
use crate::subscription::Subscriptions;
use crate::topic::Topic;

/// One step examines buffers with this much work, counted in entries.
const STEP_WORK_MAX: u64 = 8_192;
/// The work of looking up a buffer or a run of entries in one cursor.
const LOOKUP_WORK: u64 = 16;

/// With less room than this in the backlog, retention gives way to new entries.
pub(super) const ROOM_BYTES_MIN: u64 = 128 << 10;

/// The parameters of a sweep, which select the entries that it may free.
pub(super) struct Sweep<'a> {
    /// An entry stays if any of these subscriptions has not acked it.
    pub(super) keepers: &'a [SubId],
    /// The continuous view whose superseded messages are also removed from the batches that stay.
    pub(super) thinning: Option<SubId>,
    /// All entries from this ordinal on stay.
    pub(super) end: u64,
    /// Whether the entries that the retention policy covers stay, as long as the backlog has room.
    pub(super) honors_retention: bool,
    /// A buffer is copied if that frees this part of its memory.
    pub(super) gain_divisor: u64,
    pub(super) overhead: Overhead,
}

/// The result of one step.
#[derive(Debug, Default)]
pub(super) struct Step {
    /// The ordinal at which the sweep continues, unless it is finished.
    pub(super) next: Option<u64>,
    /// Whether it has stopped at entries that a later sweep may free.
    pub(super) is_held: bool,
    pub(super) has_freed: bool,
    /// The work that went into the entries that stay, and that the next sweep will have again.
    pub(super) lasting_work: u64,
}

impl Sweep<'_> {
    /// Sweeps the next few buffers of a memory topic, from the entry `next` on.
    pub(super) fn step(
        &self,
        topic: &Topic,
        mut next: u64,
        subs: &mut Subscriptions,
        cx: &mut Ctx,
    ) -> Step {
        let slot = topic.info.slot;
        let (mut plan, mut step, mut work) = (Condensation::new(self.overhead), Step::default(), 0);
        while work < STEP_WORK_MAX
            && let runs = cx.log.runs_of_buffer(slot, next)
            && let Some((first, last)) = runs.first().zip(runs.last())
        {
            let buffer = first.start..last.end;
            // A lease at the end of a block still needs its link to the next.
            let is_needed = buffer.end + u64::from(topic.has_open_tail()) > self.end;
            if is_needed || self.is_retained(topic, &buffer, subs, cx) {
                step.is_held = buffer.end < cx.log.end(slot);
                break;
            }
            next = buffer.end;
            let mut kept = Kept {
                runs: self.unacked(&runs, subs),
                ..Kept::default()
            };
            if let Some(view) = self.thinning {
                kept.thinned = subs[view].thin_batches(buffer, &mut work, cx);
            }
            let lookups = LOOKUP_WORK * self.keepers.len() as u64;
            work += lookups + count(&runs);
            step.lasting_work += lookups * kept.runs.len() as u64 + count(&kept.runs);
            (cx.log).plan_condensing(slot, &runs, kept, self.gain_divisor, &mut plan);
        }
        step.next = (work >= STEP_WORK_MAX).then_some(next);
        step.has_freed = !plan.holes().is_empty();
        self.apply(&plan, topic, subs, cx);
        step
    }

    /// Returns the entries among `runs` that a keeper has not acked, in ascending order.
    fn unacked(&self, runs: &[Range<u64>], subs: &Subscriptions) -> Vec<Range<u64>> {
        let mut unacked = Vec::new();
        for window in self.keepers.iter().map(|&id| subs[id].cursor().window()) {
            for run in runs {
                unacked.extend(window.runs(run.clone(), |_| true));
                let unread = run.start.max(window.end())..run.end;
                unacked.extend(Some(unread).filter(|it| !it.is_empty()));
            }
        }
        merged(unacked)
    }

    fn is_retained(
        &self,
        topic: &Topic,
        buffer: &Range<u64>,
        subs: &Subscriptions,
        cx: &Ctx,
    ) -> bool {
        let (slot, log) = (topic.info.slot, &cx.log);
        let extent = || AckedExtent {
            slot,
            max_ms: (log.aging_since_ms(slot, buffer.end - 1, cx.now.wall_ms)).unwrap_or(0),
            later_bytes: log.bytes_from(slot, buffer.end),
        };
        self.honors_retention
            && topic.policy.retention.keeps()
            && log.has_room_for(ROOM_BYTES_MIN)
            && !topic.releases(&extent(), subs, cx.now.wall_ms)
    }

    /// Prepares the subscriptions for what `plan` removes, and then carries it out.
    fn apply(&self, plan: &Condensation, topic: &Topic, subs: &mut Subscriptions, cx: &mut Ctx) {
        // This needs the sizes of the entries that are about to go.
        for &id in self.keepers {
            subs[id].update_backlog_bytes(&cx.log);
        }
        topic.skip_holes(plan.holes(), subs, cx);
        if let Some(view) = self.thinning {
            for ordinal in plan.thinned() {
                let kept = subs[view].cursor().partial(ordinal).cloned();
                let kept = kept.expect("the view has a part of it");
                for &id in &topic.subs {
                    subs[id].before_thinning(ordinal, &kept, cx);
                }
            }
        }
        cx.log.condense(topic.info.slot, plan);
    }
}

fn count(runs: &[Range<u64>]) -> u64 {
    runs.iter().map(|it| it.end - it.start).sum()
}

/// Sorts ranges, and joins those that overlap.
///
/// Ranges that only touch stay apart, because the log may keep them in different places.
fn merged(mut ranges: Vec<Range<u64>>) -> Vec<Range<u64>> {
    ranges.compact_sort_by_key(|it| it.start);
    ranges.dedup_by(|later, earlier| {
        let overlaps = later.start < earlier.end;
        if overlaps {
            earlier.end = earlier.end.max(later.end);
        }
        overlaps
    });
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_entries_of_several_keepers_are_counted_once() {
        let ranges = vec![0..2, 7..9, 12..13, 1..4, 4..5, 6..12, 8..9];
        assert_eq!(merged(ranges), [0..4, 4..5, 6..12, 12..13]);
    }
}
