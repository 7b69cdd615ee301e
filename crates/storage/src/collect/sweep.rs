//! Moves old entries from the index tails to extents, and finds those that every cursor has acked.

use std::ops::Range;

use crate::collect::{Parts, Readers, STEP_WORK, Step, Walk};
use crate::entry::TopicSlot;
use crate::event::Fetch;
use crate::segment::slot::SegmentSlot;

/// Each gap in an extent takes memory. While that is short, a new one has to free this much disk.
const GAP_BYTES_MIN: u64 = 16 << 10;

/// An extent with acked entries beyond the first unacked one.
#[derive(Clone, Copy, Debug)]
pub struct AckedExtent {
    /// Its topic.
    pub slot: TopicSlot,
    /// The latest publish time in it, in Unix milliseconds.
    pub max_ms: u64,
    /// The payload bytes of the topic's later entries.
    pub later_bytes: u64,
}

/// Entries that every cursor has acked, for [`crate::Log::remove`].
#[derive(Debug)]
pub struct Removal {
    /// Their topic.
    pub slot: TopicSlot,
    /// Ascending ranges of live ordinals within one loaded extent.
    pub ordinals: Vec<Range<u64>>,
}

#[derive(Debug)]
pub(super) struct Sweep {
    /// The newest segment whose entries leave the index tails.
    through: Option<SegmentSlot>,
    /// The memory of all extents from which [`GAP_BYTES_MIN`] applies.
    summary_bytes_max: u64,
    walk: Walk,
}

impl Sweep {
    /// `through` must keep a reference during the sweep.
    pub(super) fn new(through: Option<SegmentSlot>, summary_bytes_max: u64) -> Sweep {
        let walk = Walk::default();
        Sweep {
            through,
            summary_bytes_max,
            walk,
        }
    }

    pub(super) fn through(&self) -> Option<SegmentSlot> {
        self.through
    }

    pub(super) fn step(
        &mut self,
        parts: &mut Parts<'_>,
        readers: &impl Readers,
        removal: &mut Option<Removal>,
    ) -> Step<()> {
        let mut work = 0;
        while work < STEP_WORK {
            let Some(slot) = self.walk.topic(parts.topics) else {
                return Step::Done(());
            };
            let cut = self.cut_tail(slot, parts);
            work += cut + 4;
            if cut > 0 {
                continue;
            }
            let topic = parts.topics.get(slot).filter(|it| !it.is_moving());
            let next = topic
                .filter(|it| it.index().has_extents())
                .and_then(|topic| {
                    let from = topic.cursors().next_hole(self.walk.ordinal)?;
                    Some((topic, topic.index().extent_from(from)?))
                });
            let Some((topic, extent)) = next else {
                self.walk.next_topic();
                continue;
            };
            let (first, end) = (extent.first(), extent.end());
            let mut ordinals = Vec::new();
            let acked = AckedExtent {
                slot,
                max_ms: extent.times().max_ms,
                later_bytes: topic.index().totals_from(end).bytes,
            };
            work += 32;
            let is_short = parts.io.segments.extent_memory().summaries > self.summary_bytes_max;
            let gap_min = match is_short && !parts.is_disk_full {
                true => GAP_BYTES_MIN * extent.live().entries / extent.live().bytes,
                false => 0,
            };
            let keeps_last = topic.ledgers().ends_ledger(end - 1, topic.written())
                && readers.keeps_ledger_ends(slot);
            for mut run in extent.runs().filter(|_| readers.release(&acked)) {
                work += 16;
                run.end = run.end.min(end - u64::from(keeps_last));
                let mut next = run.start;
                while let Some(acked) = topic.cursors().acked_by_all(next..run.end) {
                    (next, work) = (acked.end, work + 4);
                    if acked == run || acked.end - acked.start >= gap_min {
                        ordinals.push(acked);
                    }
                }
            }
            if !ordinals.is_empty() && extent.is_loaded() {
                self.walk.ordinal = end;
                *removal = Some(Removal { slot, ordinals });
                break;
            }
            // An extent whose page cannot be read is left for a later sweep.
            let (fetcher, topics) = (&mut parts.fetcher, &mut parts.topics);
            if !ordinals.is_empty()
                && fetcher.load_page(slot, first, true, topics, parts.io) != Fetch::NotNeeded
            {
                return Step::Poll;
            }
            self.walk.ordinal = end;
        }
        Step::Continue
    }

    /// Makes an extent of the first entries of an index tail if they are old. Returns their number.
    fn cut_tail(&self, slot: TopicSlot, parts: &mut Parts<'_>) -> u64 {
        let (topic, segments) = (parts.topics.get_or_default(slot), &mut parts.io.segments);
        let tail = topic.index().tail();
        let first = tail.get(tail.first()).zip(self.through);
        if topic.is_moving() || !first.is_some_and(|(it, by)| segments.is_sealed_by(it.segment, by))
        {
            return 0;
        }
        let (index, ledgers) = topic.index_mut();
        index.cut_tail(ledgers, segments)
    }
}
