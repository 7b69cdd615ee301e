//! The order of a topic's ends, which a debug build asserts after each turn.

use crate::entry::Durability;
use crate::topic::TopicState;

impl TopicState {
    /// Returns the watermark as an ordinal, if it counts the entries of the open ledger.
    #[inline]
    fn watermark_ordinal(&self) -> Option<u64> {
        let watermark = &self.watermarked()?.watermark;
        let ordinal = (self.end.wrapping_add(watermark.end())).wrapping_sub(self.next.entry);
        (watermark.ledger() == self.next.ledger).then_some(ordinal)
    }

    /// Returns the end of the entries that a stored topic may report as durable.
    #[inline]
    pub(crate) fn durable_end(&self) -> u64 {
        self.ready.max(self.watermark_ordinal().unwrap_or(0))
    }

    /// Asserts `taken <= watermark <= appended`. Other threads raise all three meanwhile, so they are read in that
    /// order. The watermark may be ahead of the log's commits, and of the entries that are reconciled.
    #[inline]
    pub(crate) fn assert_order(&self, taken: u64, durability: Durability) {
        let (written, ready, end) = (self.written, self.ready, self.end);
        let mut needed = taken;
        if durability.is_stored() {
            assert!(
                written <= ready && ready <= end,
                "written {written} <= ready {ready} <= end {end}"
            );
        }
        // An entry of a memory topic or a mapped tail is stored by its append.
        if durability.is_stored() && self.owner().is_none() {
            needed = self.durable_end();
            assert!(taken <= needed, "taken {taken} <= watermark {needed}");
        }
        let appended = end + self.buffers.count_unreconciled(needed.saturating_sub(end));
        assert!(
            needed <= appended,
            "taken or watermark {needed} <= appended {appended}"
        );
    }
}
