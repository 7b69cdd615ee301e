//! Spreads the writing of a large footer over the last blocks of its segment.
//!
//! The footer of 64 MiB of small entries takes more than a megabyte. No block of the next segment counts
//! before it is complete, so an entry would wait for all of it. But most of its pages are known long
//! before. So near the end of a segment the footer's place is fixed, and those pages are written there in
//! *pieces*, as the blocks approach it. The roll then writes only the footer's first and last pages, and
//! a block that pads the gap before it.
//!
//! ```text
//! | block | block | ... gap ... | first page | piece | piece | ... | last pages | ... | trailer |
//! ```
//!
//! Without the first page, pieces mean as little to recovery as the old contents of a reused segment. So
//! a plan can be dropped at any time, and the footer is then written whole.

use crate::format::builder::EarlyPages;
use crate::page::PAGE_BYTES;

/// A plan covers at most one part in this many of a segment's blocks.
pub(super) const LEAD_DIVISOR: usize = 8;

/// How full a segment is, in pages.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fullness {
    /// Where the next block starts.
    pub(super) page: usize,
    pub(super) footer_pages: usize,
    pub(super) trailer_page: usize,
}

#[derive(Debug)]
pub(super) struct FooterPlan {
    /// Where the footer starts.
    page: usize,
    /// The length of the gap and of the footer when the plan was made.
    lead_pages: usize,
    footer_pages: usize,
    written: EarlyPages,
}

impl FooterPlan {
    /// Returns a plan if the segment is nearly full, or `ends_early` for another reason.
    pub(super) fn new(now: Fullness, ends_early: bool) -> Option<FooterPlan> {
        let lead = (2 * now.footer_pages).min(now.page / LEAD_DIVISOR);
        // The remaining blocks may need twice as much index for their size as the earlier ones.
        let growth = 2 * lead * now.footer_pages / now.page + 2;
        let room = now
            .trailer_page
            .saturating_sub(now.page + now.footer_pages + growth);
        let lead_pages = lead.min(room);
        (lead_pages > 0 && (ends_early || room <= lead)).then(|| FooterPlan {
            page: now.page + lead_pages,
            lead_pages,
            footer_pages: now.footer_pages,
            written: EarlyPages::default(),
        })
    }

    pub(super) fn page(&self) -> usize {
        self.page
    }

    /// Returns the piece of `final_pages` that is due once the blocks have reached `page`, and its place.
    /// It has at least `pages_min`.
    pub(super) fn take_piece<'a>(
        &mut self,
        final_pages: &'a [[u8; PAGE_BYTES]],
        page: usize,
        pages_min: usize,
    ) -> Option<(usize, &'a [u8])> {
        // The last quarter of the gap is left out, because a large block can end the segment there.
        let margin = self.lead_pages / 4;
        let gap = (self.page - page).saturating_sub(margin);
        let may_wait = self.footer_pages * gap / (self.lead_pages - margin);
        let unwritten = &final_pages[self.written.count()..];
        let due = unwritten.len().checked_sub(may_wait)?;
        let piece = unwritten.get(..due.max(pages_min))?.as_flattened();
        let place = self.page + 1 + self.written.count();
        self.written.extend(piece);
        Some((place, piece))
    }

    /// Returns the pages to pad and those that are written. Returns `None` if the footer has outgrown its
    /// place, or if writing it whole is less work.
    pub(super) fn finish(self, now: Fullness) -> Option<(usize, EarlyPages)> {
        let gap = self.page - now.page;
        let fits = self.page + now.footer_pages <= now.trailer_page;
        (fits && gap < self.written.count()).then_some((gap, self.written))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(page: usize, footer_pages: usize) -> Fullness {
        Fullness {
            page,
            footer_pages,
            trailer_page: 1_000,
        }
    }

    #[test]
    fn a_plan_is_dropped_if_the_footer_outgrows_it_or_the_gap_is_too_long() {
        assert!(FooterPlan::new(at(900, 20), false).is_none());
        for (end, expected) in [
            (at(975, 23), Some(2)),
            (at(975, 24), None),
            (at(958, 21), None),
        ] {
            let mut plan = FooterPlan::new(at(940, 20), false).unwrap();
            let (place, piece) = plan.take_piece(&[[0; PAGE_BYTES]; 19], 958, 4).unwrap();
            assert_eq!(
                (plan.page(), place, piece.len() / PAGE_BYTES),
                (977, 978, 12)
            );
            assert_eq!(plan.finish(end).map(|it| it.0), expected);
        }
    }
}
