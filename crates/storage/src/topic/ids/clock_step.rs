//! Steps of the wall clock, as far as they concern ids.

/// A step of the wall clock, which has also changed the apparent age of every id.
///
/// Each thread notices a step by itself, so for a moment new ids can have the time of either clock. The
/// step is therefore applied twice: at once to all ids, and after that moment to those that were sent in it.
#[derive(Clone, Copy, Debug)]
pub struct ClockStep {
    /// Negative for a step back.
    pub ms: i64,
    /// The new clock's time when the shard noticed it.
    pub seen_ms: u64,
    /// Whether this is the second time.
    pub is_settled: bool,
}

impl ClockStep {
    /// All ids whose clock is in doubt were sent within this time of [`ClockStep::seen_ms`].
    pub const DOUBT_MS: u64 = 1_000;

    /// Returns a time on the new clock, if it is close to the step on either.
    pub(super) fn time_if_recent(self, ms: u64) -> Option<u64> {
        let mut times = [ms, ms.saturating_add_signed(self.ms)].into_iter();
        times.find(|it| it.abs_diff(self.seen_ms) <= ClockStep::DOUBT_MS)
    }
}
