//! Builds a topic's index from the extents of its packs and the entries of its segments.
//!
//! A file may outlive its copy in a pack. Of two extents that overlap, the one in the newer pack has
//! all entries that were still live, and any extent has all those of a segment within its range.
//! The entries that this hides keep their ordinals, as holes. Checkpoints therefore keep their acks,
//! which matter again if the newer pack is freed first.

use pelton_ordered::CompactSort;

use crate::entry::Hints;
use crate::format::pack::Summary;
use crate::op::SegmentId;
use crate::position::Position;
use crate::recovery::packs::read_page;
use crate::recovery::scan::ReadAt;
use crate::recovery::{RecoverError, RecoverReport, SegmentInfo};
use crate::segment::slot::{Live, SegmentSlot};
use crate::segment::table::Segments;
use crate::topic::index::extent::Extent;
use crate::topic::index::{Index, Location};
use crate::topic::ledgers::{LedgerList, LedgerSpan};
use crate::topic::recovered::RecoveredTopic;

/// An extent in a pack's directory.
#[derive(Debug)]
pub(super) struct Found {
    pub(super) pack: (SegmentId, SegmentSlot),
    pub(super) summary: Summary,
}

/// Assigns ordinals to the entries of one topic, in the order of their positions.
#[derive(Debug, Default)]
pub(super) struct IndexBuilder {
    trimmed: Option<Position>,
    /// The extents that have no ordinals yet, last first, and whether each is hidden.
    extents: Vec<(Found, bool)>,
    first: u64,
    ledgers: LedgerList,
    index: Index,
    /// Positions before this one are trimmed or within an extent.
    covered: Position,
    entries: u64,
    last_ledger: u64,
    ledger_count: u64,
}

impl IndexBuilder {
    pub(super) fn new(trimmed: Option<Position>, mut found: Vec<Found>) -> IndexBuilder {
        let covered = trimmed.map(|last| last.nth(1)).unwrap_or_default();
        found.compact_sort_by_key(|it| it.summary.positions().start);
        let mut hidden = vec![false; found.len()];
        for (at, earlier) in found.iter().enumerate() {
            let end = earlier.summary.positions().end;
            let later = found.iter().enumerate().skip(at + 1);
            for (other, later) in later.take_while(|it| it.1.summary.positions().start < end) {
                hidden[if later.pack > earlier.pack { at } else { other }] = true;
            }
        }
        let extents = found.into_iter().zip(hidden).rev();
        let is_live = |it: &(Found, bool)| it.0.summary.positions().end > covered;
        IndexBuilder {
            trimmed,
            extents: extents.filter(is_live).collect(),
            ledgers: LedgerList::after(trimmed),
            covered,
            ..IndexBuilder::default()
        }
    }

    /// Adds the next entry of the segments. Returns `None` if it is out of order.
    #[inline]
    pub(super) fn push(
        &mut self,
        (position, epoch): (Position, u32),
        (location, hints): (Location, &Hints),
        segments: &mut Segments,
    ) -> Option<()> {
        self.add_extents(position, segments)?;
        if position < self.covered {
            return Some(());
        }
        let ordinal = self.ordinal_of(position, epoch)?;
        (ordinal == self.index.end()).then_some(())?;
        self.index.push(location, hints);
        segments.acquire(location.segment, Live::new(1, location.bytes.into()));
        if hints.is_timed() {
            segments.note_timed(location.segment, 1);
        }
        self.entries += 1;
        Some(())
    }

    /// Adds the extents that start no later than `through`.
    #[inline]
    fn add_extents(&mut self, through: Position, segments: &mut Segments) -> Option<()> {
        let is_due = |it: &mut (Found, bool)| it.0.summary.positions().start <= through;
        while let Some((Found { pack, summary }, is_hidden)) = self.extents.pop_if(is_due) {
            while self.index.cut_tail(&self.ledgers, segments) > 0 {}
            let positions = summary.positions();
            let first = self.ordinal_of(positions.start, summary.epoch)?;
            let end = first.checked_add(positions.end.entry - positions.start.entry);
            self.index.skip_to(end.filter(|&end| end < 1 << 62)?);
            self.covered = self.covered.max(positions.end);
            if !is_hidden {
                self.entries += summary.entries();
                let extent = Extent::recovered(pack.1, first, &summary);
                self.index.append(extent, segments);
            }
        }
        Some(())
    }

    /// Returns the ordinal of a position in the last span, or else starts a span at it.
    #[inline]
    fn ordinal_of(&mut self, at: Position, epoch: u32) -> Option<u64> {
        let Some(last) = self.ledgers.last().copied() else {
            self.keep_trimmed(at);
            return Some(self.start_span(at, epoch));
        };
        let next = last.position(self.index.end());
        if (last.ledger, last.epoch) == (at.ledger, epoch) && at <= next {
            return Some(last.first_ordinal + at.entry.checked_sub(last.first_entry)?);
        }
        (at >= next).then(|| self.start_span(at, epoch))
    }

    /// Gives the last trimmed position ordinal 0, so that it is still known as the one before the
    /// first.
    fn keep_trimmed(&mut self, first: Position) {
        if let Some(trimmed) = self.trimmed.filter(|&trimmed| trimmed < first) {
            self.push_span(trimmed, 0);
            self.first = 1;
            self.index.skip_to(1);
        }
    }

    fn start_span(&mut self, at: Position, epoch: u32) -> u64 {
        self.ledger_count += u64::from(self.last_ledger != at.ledger);
        self.last_ledger = at.ledger;
        self.push_span(at, epoch);
        self.index.end()
    }

    fn push_span(&mut self, at: Position, epoch: u32) {
        self.ledgers.push(LedgerSpan {
            ledger: at.ledger,
            epoch,
            first_entry: at.entry,
            first_ordinal: self.index.end(),
        });
    }

    /// Adds the remaining extents. Returns the pack of one that is out of order.
    pub(super) fn complete(&mut self, segments: &mut Segments) -> Result<(), SegmentId> {
        while let Some((next, _)) = self.extents.last() {
            let (pack, start) = (next.pack.0, next.summary.positions().start);
            self.add_extents(start, segments).ok_or(pack)?;
        }
        if self.ledgers.last().is_none() {
            self.keep_trimmed(Position::NOWHERE);
        }
        Ok(())
    }

    /// Returns a ledger id above all of the topic's.
    pub(super) fn next_ledger(&self) -> u64 {
        (self.ledgers.last()).map_or(0, |span| span.ledger.saturating_add(1))
    }

    /// Gives `topic` its index, with the pages that are needed to count what its cursors have acked.
    pub(super) fn finish(
        mut self,
        topic: &mut RecoveredTopic,
        segments: &mut Segments,
        read: &mut ReadAt<'_>,
        report: &mut RecoverReport,
    ) -> Result<(), RecoverError> {
        let has_extents = self.index.has_extents();
        for cursor in topic.cursors().values().filter(|_| has_extents) {
            let ranges = cursor.acked().flat_map(|(at, count)| [at, at.nth(count)]);
            let mark = cursor.mark_position().map(|last| (last.nth(1), true));
            for (bound, is_mark) in ranges.map(|it| (it, false)).chain(mark) {
                let ordinal = self.ordinal_from(bound);
                let extent = self
                    .index
                    .extent_from(ordinal)
                    .filter(|it| it.first() < ordinal);
                if extent.is_some_and(|it| is_mark || !it.is_countable()) {
                    self.load(ordinal, segments, read)?;
                }
            }
            for at in cursor.partly_acked() {
                self.load(self.ordinal_from(at), segments, read)?;
            }
        }
        report.entries += self.entries;
        report.ledgers += self.ledger_count;
        topic.set_entries(self.first, self.ledgers, self.index);
        Ok(())
    }

    fn ordinal_from(&self, at: Position) -> u64 {
        self.ledgers
            .ordinal_at_or_after(at, self.first, self.index.end())
    }

    fn load(
        &mut self,
        ordinal: u64,
        segments: &mut Segments,
        read: &mut ReadAt<'_>,
    ) -> Result<(), RecoverError> {
        let Some(extent) = self.index.extent_from(ordinal).filter(|it| !it.is_loaded()) else {
            return Ok(());
        };
        let (first, file) = (extent.first(), segments.packs().file(extent.file()));
        let (id, bytes) = (file.reference.id, file.bytes);
        let page = read_page(read, SegmentInfo { id, bytes }, extent.region())?;
        if !page.is_some_and(|page| self.index.load(first, &page, &self.ledgers, 0, segments)) {
            self.index.load_placeholder(first, 0, segments);
        }
        Ok(())
    }
}
