//! Wall-clock time without a second clock read per turn or send.

use pelton_sys::Clock;

const REFRESH_INTERVAL_NS: u64 = 100_000_000;

/// The last reading of the wall clock, extrapolated with the monotonic clock.
#[derive(Debug)]
pub(crate) struct WallClock {
    /// The monotonic time at which the millisecond `wall_ms` began, so that estimates do not lag.
    read_at_ns: u64,
    wall_ms: u64,
}

impl WallClock {
    pub(crate) fn new(clock: &Clock) -> WallClock {
        WallClock::read(clock.now_ns(), clock)
    }

    fn read(mono_ns: u64, clock: &Clock) -> WallClock {
        let (wall_ms, since_ns) = clock.wall_ms_and_ns();
        WallClock {
            read_at_ns: mono_ns.saturating_sub(since_ns),
            wall_ms,
        }
    }

    /// Returns the Unix time in milliseconds at the monotonic time `mono_ns`, which is now.
    #[inline(always)]
    pub(crate) fn now_ms(&mut self, mono_ns: u64, clock: &Clock) -> u64 {
        (self.estimate_ms(mono_ns)).unwrap_or_else(|| self.refresh(mono_ns, clock))
    }

    /// Returns `None` if the last reading is too old.
    #[inline(always)]
    pub(crate) fn estimate_ms(&self, mono_ns: u64) -> Option<u64> {
        let since_ns = mono_ns.saturating_sub(self.read_at_ns);
        (since_ns < REFRESH_INTERVAL_NS).then(|| self.wall_ms.wrapping_add(since_ns / 1_000_000))
    }

    #[cold]
    pub(crate) fn refresh(&mut self, mono_ns: u64, clock: &Clock) -> u64 {
        *self = WallClock::read(mono_ns, clock);
        self.wall_ms
    }
}
