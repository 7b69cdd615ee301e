//! Wall-clock time without a second clock read per turn, send or receive.

use pelton_broker::Now;
use pelton_broker::storage::ClockStep;
use pelton_sys::Clock;

const REFRESH_INTERVAL_NS: u64 = 100_000_000;
/// After this time, every producer has noticed a step, and the shard has found what they sent before that.
const SETTLE_NS: u64 = 5 * REFRESH_INTERVAL_NS;

/// The last reading of the wall clock, extrapolated with the monotonic clock.
#[derive(Debug)]
pub struct WallClock {
    /// The monotonic time at which the millisecond `wall_ms` began, so that estimates do not lag.
    read_at_ns: u64,
    wall_ms: u64,
}

impl WallClock {
    /// Takes the first reading.
    #[must_use]
    pub fn new(clock: &Clock) -> WallClock {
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
    pub fn now_ms(&mut self, mono_ns: u64, clock: &Clock) -> u64 {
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

/// Notices that the wall clock has stepped, by comparing it with the monotonic one.
#[derive(Debug)]
pub(crate) struct ClockSteps {
    offset_ms: u64,
    /// The last step, and the monotonic time at which it has settled.
    settling: Option<(ClockStep, u64)>,
}

impl ClockSteps {
    pub(crate) fn new(clock: &Clock) -> ClockSteps {
        ClockSteps {
            offset_ms: offset_ms(clock.now_ns(), clock.wall_ms()),
            settling: None,
        }
    }

    /// Takes a new reading of both clocks. Returns the step that has settled, and then the one that is new.
    pub(crate) fn observe(&mut self, now: Now) -> impl Iterator<Item = ClockStep> + use<> {
        let offset_ms = offset_ms(now.mono_ns, now.wall_ms);
        let ms = offset_ms.wrapping_sub(self.offset_ms) as i64;
        // A smaller difference can come from a preemption between the two readings.
        let new = (ms.unsigned_abs() > ClockStep::DOUBT_MS).then_some(ClockStep {
            ms,
            seen_ms: now.wall_ms,
            is_settled: false,
        });
        let settled = (self.settling).take_if(|it| new.is_some() || now.mono_ns >= it.1);
        if let Some(step) = new {
            let is_settled = true;
            self.settling = Some((ClockStep { is_settled, ..step }, now.mono_ns + SETTLE_NS));
            self.offset_ms = offset_ms;
        }
        settled.map(|it| it.0).into_iter().chain(new)
    }
}

fn offset_ms(mono_ns: u64, wall_ms: u64) -> u64 {
    wall_ms.wrapping_sub(mono_ns / 1_000_000)
}
