//! The clocks of a turn.

/// The time of a turn, read once and used throughout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Monotonic nanoseconds, for durations and deadlines.
    pub mono_ns: u64,
    /// Unix milliseconds, for publish times and limits based on them. May step in either direction.
    pub wall_ms: u64,
}

pub(crate) const NS_PER_MS: u64 = 1_000_000;

/// Returns the earlier of two deadlines.
#[inline(always)]
#[must_use]
pub fn earlier(a: Option<u64>, b: Option<u64>) -> Option<u64> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        _ => a.or(b),
    }
}

impl Now {
    pub(crate) fn us_since(self, mono_ns: u64) -> u64 {
        self.mono_ns.saturating_sub(mono_ns) / 1_000
    }

    pub(crate) fn ms_until(self, mono_ns: u64) -> u64 {
        mono_ns.saturating_sub(self.mono_ns).div_ceil(1_000_000)
    }

    /// Converts a monotonic instant to Unix milliseconds, using the current offset between the
    /// clocks.
    pub(crate) fn wall_ms_at(self, mono_ns: u64) -> u64 {
        match mono_ns.checked_sub(self.mono_ns) {
            Some(ahead_ns) => self.wall_ms.saturating_add(ahead_ns.div_ceil(1_000_000)),
            None => self
                .wall_ms
                .saturating_sub((self.mono_ns - mono_ns + 500_000) / 1_000_000),
        }
    }

    /// Like [`Now::wall_ms_at`], but maps 0 ("never") to 0.
    pub(crate) fn unix_ms(self, mono_ns: u64) -> u64 {
        match mono_ns {
            0 => 0,
            _ => self.wall_ms_at(mono_ns),
        }
    }
}
