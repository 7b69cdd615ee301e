//! Credit-based scheduling between the control and data lanes.

/// The two lanes of an inbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Create, subscribe, close, seek, move, policy change, shutdown, stats, explain.
    Control,
    /// Publish, flow, ack.
    Data,
}

/// Control goes first while there is credit: it costs one per control item dispatched while data
/// waits, and each data item earns eight, up to 32. At zero one data item is forced.
///
/// So data gets at least `ceil((n - 32) / 9)` of any `n` dispatches made while it waits, never
/// waits for more than 32 control items, and a control item with `k` ahead of it waits for at most
/// `k / 8 + 1` data items.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LaneCredit(u32);

impl LaneCredit {
    /// The maximum and initial credit.
    pub const MAX: u32 = 32;
    /// Credit earned per data item.
    pub const PER_DATA: u32 = 8;

    /// Creates a scheduler with full credit.
    pub const fn new() -> LaneCredit {
        LaneCredit(LaneCredit::MAX)
    }

    /// Returns the lane to pop from next, or `None` if both are empty.
    ///
    /// Only dispatches change the credit. Finding data empty changes nothing: a reset there
    /// looks harmless, but lets a caller with one request outstanding fall from 1 in 9 to 1 in 33.
    #[inline]
    pub fn choose(&mut self, control_waits: bool, data_waits: bool) -> Option<Lane> {
        if control_waits && (self.0 > 0 || !data_waits) {
            self.0 -= u32::from(data_waits);
            return Some(Lane::Control);
        }
        if data_waits {
            self.0 = LaneCredit::MAX.min(self.0 + LaneCredit::PER_DATA);
            return Some(Lane::Data);
        }
        None
    }

    /// Records `items` data items that were dispatched while no control waited.
    #[inline]
    pub fn earn(&mut self, items: u32) {
        if self.0 < LaneCredit::MAX {
            self.0 =
                LaneCredit::MAX.min(self.0 + items.min(LaneCredit::MAX) * LaneCredit::PER_DATA);
        }
    }

    /// Returns the credit left, 0 to 32.
    pub const fn level(&self) -> u32 {
        self.0
    }
}

impl Default for LaneCredit {
    fn default() -> LaneCredit {
        LaneCredit::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the data items among the next `dispatches`, with both lanes non-empty.
    fn data_among(credit: &mut LaneCredit, dispatches: u32) -> u32 {
        (0..dispatches)
            .map(|_| u32::from(credit.choose(true, true) == Some(Lane::Data)))
            .sum()
    }

    #[test]
    fn chooses_the_only_non_empty_lane() {
        let mut credit = LaneCredit::new();
        assert_eq!(credit.choose(false, false), None);
        assert_eq!(credit.choose(true, false), Some(Lane::Control));
        assert_eq!(credit.choose(false, true), Some(Lane::Data));
        assert_eq!(credit, LaneCredit::default());
    }

    #[test]
    fn full_lanes_yield_32_control_then_one_data_per_eight() {
        let mut credit = LaneCredit::new();
        assert_eq!(data_among(&mut credit, 32), 0);
        assert_eq!(credit.level(), 0);
        for _ in 0..100 {
            assert_eq!(credit.choose(true, true), Some(Lane::Data));
            assert_eq!(data_among(&mut credit, 8), 0);
        }
        for (dispatches, data) in [(36, 1), (72, 5), (360, 37), (3_600, 397), (36_000, 3_997)] {
            assert_eq!(
                data_among(&mut LaneCredit::new(), dispatches),
                data,
                "of {dispatches}"
            );
        }
        let mut credit = LaneCredit::new();
        for before in 0..100 {
            let data = data_among(&mut credit.clone(), 36_000);
            assert!((3_997..=4_000).contains(&data), "{data} after {before}");
            data_among(&mut credit, 1);
        }
    }

    #[test]
    fn gaps_in_control_do_not_starve_data() {
        let mut credit = LaneCredit::new();
        let data = (0..36_000)
            .filter(|i| credit.choose(i % 32 != 31, true) == Some(Lane::Data))
            .count();
        assert!(data >= 3_997, "{data}: any data clears the count");
    }

    #[test]
    fn control_alone_leaves_credit_unchanged() {
        let mut credit = LaneCredit::new();
        for _ in 0..1_000_000 {
            assert_eq!(credit.choose(true, false), Some(Lane::Control));
        }
        assert_eq!(data_among(&mut credit, 32), 0);
        assert_eq!(credit.choose(true, true), Some(Lane::Data));
    }

    #[test]
    fn empty_data_lane_does_not_refill_credit() {
        let mut credit = LaneCredit::new();
        let (mut waits, mut while_waiting, mut data) = (true, 0, 0);
        while while_waiting < 3_600 {
            while_waiting += u32::from(waits);
            let chosen = credit.choose(true, waits);
            data += u32::from(chosen == Some(Lane::Data));
            waits = chosen == Some(Lane::Control); // Refilled one dispatch later.
        }
        assert_eq!(data, 397);
    }

    #[test]
    fn control_waits_for_one_data_item_per_eight_control_ahead() {
        // (control items ahead, most data dispatched before it, the same from full credit)
        for (ahead, worst, from_full) in [
            (0, 1, 0),
            (7, 1, 0),
            (8, 2, 0),
            (31, 4, 0),
            (32, 5, 1),
            (63, 8, 4),
            (255, 32, 28),
        ] {
            let data_before = |mut credit: LaneCredit| {
                let (mut control, mut data) = (0, 0);
                while control <= ahead {
                    match credit.choose(true, true) {
                        Some(Lane::Control) => control += 1,
                        _ => data += 1,
                    }
                }
                data
            };
            assert_eq!(
                data_before(LaneCredit::new()),
                from_full,
                "{ahead} ahead, full credit"
            );
            let most = (0..=LaneCredit::MAX)
                .map(|level| data_before(LaneCredit(level)))
                .max();
            assert_eq!(most, Some(worst), "{ahead} ahead");
        }
    }

    #[test]
    fn data_keeps_its_floor_against_every_adversary() {
        // `fewest[credit]` is the minimum number of data items among n dispatches with data
        // waiting, over all control arrival patterns. Dispatches with no data waiting leave the
        // credit unchanged.
        let mut fewest = [0u32; LaneCredit::MAX as usize + 1];
        for dispatches in 1..=3_600u32 {
            let after = |level: u32, control: bool| {
                let mut credit = LaneCredit(level);
                let chosen = credit.choose(control, true);
                u32::from(chosen == Some(Lane::Data)) + fewest[credit.level() as usize]
            };
            let next = std::array::from_fn(|level| {
                after(level as u32, true).min(after(level as u32, false))
            });
            fewest = next;
            let floor = dispatches.saturating_sub(32).div_ceil(9);
            assert_eq!(fewest.iter().min(), Some(&floor), "{dispatches} dispatches");
        }
    }
}
