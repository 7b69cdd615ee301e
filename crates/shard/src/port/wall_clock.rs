//! Wall-clock time without a second clock read per turn or send.

use pelton_sys::Clock;

const REFRESH_INTERVAL_NS: u64 = 100_000_000;

/// The last reading of the wall clock, extrapolated with the monotonic clock.
#[derive(Debug)]
pub(crate) struct WallClock {
    read_at_ns: u64,
    wall_ms: u64,
}

impl WallClock {
    pub(crate) fn new(clock: &Clock) -> WallClock {
        WallClock {
            read_at_ns: clock.now_ns(),
            wall_ms: clock.wall_ms(),
        }
    }

    /// Returns `None` if the last reading is too old.
    #[inline(always)]
    pub(crate) fn estimate_ms(&self, mono_ns: u64) -> Option<u64> {
        let since_ns = mono_ns.saturating_sub(self.read_at_ns);
        (since_ns < REFRESH_INTERVAL_NS).then(|| self.wall_ms.wrapping_add(since_ns / 1_000_000))
    }

    #[cold]
    pub(crate) fn refresh(&mut self, mono_ns: u64, clock: &Clock) -> u64 {
        *self = WallClock {
            read_at_ns: mono_ns,
            wall_ms: clock.wall_ms(),
        };
        self.wall_ms
    }
}
