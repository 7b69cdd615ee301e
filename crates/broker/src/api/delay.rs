//! A length of time in 32 bits, so that a nack fits a small item of the data lane.

use std::time::Duration;

/// The values from here on count seconds.
const SECONDS: u32 = 1 << 31;

/// The delay of a retry. It counts milliseconds up to 24 days, and seconds beyond that, and is always
/// rounded up. One of more than 68 years never ends. Delays compare as their bits do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Delay(pub u32);

impl Delay {
    /// Returns the shortest delay of at least `ms`.
    #[must_use]
    pub fn from_ms(ms: u64) -> Delay {
        let bits = match ms < SECONDS.into() {
            true => ms,
            false => ms.div_ceil(1_000) + u64::from(SECONDS),
        };
        Delay(u32::try_from(bits).unwrap_or(u32::MAX))
    }

    /// Returns its milliseconds, or `u64::MAX`.
    #[must_use]
    pub fn as_ms(self) -> u64 {
        match self.0 {
            u32::MAX => u64::MAX,
            SECONDS.. => u64::from(self.0 - SECONDS) * 1_000,
            ms => ms.into(),
        }
    }

    pub(crate) fn as_ns(self) -> u64 {
        self.as_ms().saturating_mul(1_000_000)
    }
}

impl From<Duration> for Delay {
    fn from(time: Duration) -> Delay {
        Delay::from_ms(u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delay_is_never_shorter_than_its_time_and_at_most_a_second_longer() {
        let limit = u64::from(SECONDS);
        let times = [
            0,
            1,
            limit - 1,
            limit,
            60 * 86_400_000 + 1,
            (limit - 2) * 1_000,
        ];
        for ms in times {
            assert!(
                (ms..ms + 1_000).contains(&Delay::from_ms(ms).as_ms()),
                "{ms}"
            );
        }
        assert!(times.map(Delay::from_ms).is_sorted());
        assert_eq!(Delay::from(Duration::from_nanos(1)).as_ms(), 1);
        assert_eq!(Delay::from(Duration::MAX).as_ns(), u64::MAX);
    }
}
