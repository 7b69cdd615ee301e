//! The one monotonic clock, and the wall clock for publish times.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// A handle checks the counter against the kernel's clock whenever a reading differs from its last
/// one above this many bits: every 17 ms, and at once after a larger jump in either direction.
const CHECK_BITS: u32 = 24;
/// How far the counter may be from the kernel's clock before it is corrected.
const TOLERANCE_NS: u64 = 10_000;

/// Nanoseconds since the process first asked, monotonic, the same origin for every clock.
///
/// `quanta` reads the time stamp counter where it is invariant (11 ns; std takes 28) and the
/// kernel's monotonic clock elsewhere (runtime 9.1). A handle never shows its thread a smaller value
/// than before, also where the counters of two CPUs differ by some ticks: each thread clones its own.
///
/// A suspend or a VM migration may reset the counter or make it jump. The clock then continues from
/// the kernel's monotonic clock.
pub struct Clock {
    source: Source,
    /// What this handle showed last. Stored plainly, not by read-modify-write, which would cost as
    /// much as the read: of threads that share one handle, one may see a step back.
    last_ns: AtomicU64,
}

#[derive(Clone)]
enum Source {
    Real(&'static Origin),
    Manual(ManualClock),
}

struct Origin {
    clock: quanta::Clock,
    started: Instant,
    /// Added to the counter, wrapping, to give nanoseconds since `started`.
    offset_ns: AtomicU64,
}

impl Origin {
    fn new(clock: quanta::Clock) -> Origin {
        let origin = Origin {
            clock,
            started: Instant::now(),
            offset_ns: AtomicU64::new(0),
        };
        origin.read_checked();
        origin
    }

    fn counter_ns(&self) -> u64 {
        self.clock.delta_as_nanos(0, self.clock.raw())
    }

    fn read(&self, last_ns: u64) -> u64 {
        let read = self
            .counter_ns()
            .wrapping_add(self.offset_ns.load(Ordering::Relaxed));
        match (read ^ last_ns) >> CHECK_BITS {
            0 => read,
            _ => self.read_checked(),
        }
    }

    /// Reads the counter between two reads of the kernel's clock, so that preemption is not
    /// mistaken for a jump, and corrects the offset if they disagree.
    #[cold]
    fn read_checked(&self) -> u64 {
        let before = nanos(self.started.elapsed());
        let counter = self.counter_ns();
        let after = nanos(self.started.elapsed());
        let read = counter.wrapping_add(self.offset_ns.load(Ordering::Relaxed));
        if (before.saturating_sub(TOLERANCE_NS)..=after + TOLERANCE_NS).contains(&read) {
            return read;
        }
        // The earlier bound: a clock that lags catches up, while one that is ahead has to stall.
        self.offset_ns
            .store(before.wrapping_sub(counter), Ordering::Relaxed);
        before
    }
}

/// The hands of a clock that a test turns; see [`Clock::manual`].
#[derive(Clone, Debug, Default)]
pub struct ManualClock {
    monotonic_ns: Arc<AtomicU64>,
    wall_ms: Arc<AtomicU64>,
}

impl Clock {
    /// A handle on the process's clock. The first one calibrates for some milliseconds.
    #[must_use]
    pub fn new() -> Self {
        static ORIGIN: OnceLock<Origin> = OnceLock::new();
        let origin = ORIGIN.get_or_init(|| Origin::new(quanta::Clock::new()));
        Self {
            source: Source::Real(origin),
            last_ns: AtomicU64::new(0),
        }
    }

    /// A clock that stands still until its hands are turned, for tests of time.
    #[must_use]
    pub fn manual() -> (Self, ManualClock) {
        let hands = ManualClock::default();
        (
            Self {
                source: Source::Manual(hands.clone()),
                last_ns: AtomicU64::new(0),
            },
            hands,
        )
    }

    /// Monotonic nanoseconds; never less than this handle answered its one thread before.
    #[must_use]
    pub fn now_ns(&self) -> u64 {
        let last = self.last_ns.load(Ordering::Relaxed);
        let read = match &self.source {
            Source::Real(origin) => origin.read(last),
            Source::Manual(hands) => hands.monotonic_ns.load(Ordering::Relaxed),
        };
        let now = read.max(last);
        self.last_ns.store(now, Ordering::Relaxed);
        now
    }

    /// Milliseconds since 1970 by the wall clock, which may step either way; 0 before 1970. For
    /// publish times that people read, never for a difference.
    #[must_use]
    pub fn wall_ms(&self) -> u64 {
        match &self.source {
            Source::Real(_) => SystemTime::now()
                .duration_since(UNIX_EPOCH)
                .map_or(0, |age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
            Source::Manual(hands) => hands.wall_ms.load(Ordering::Relaxed),
        }
    }
}

impl Default for Clock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clone for Clock {
    fn clone(&self) -> Self {
        let last_ns = self.last_ns.load(Ordering::Relaxed);
        Self {
            source: self.source.clone(),
            last_ns: AtomicU64::new(last_ns),
        }
    }
}

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Clock").finish_non_exhaustive()
    }
}

impl ManualClock {
    /// Sets the monotonic hand, in nanoseconds.
    pub fn set_ns(&self, ns: u64) {
        self.monotonic_ns.store(ns, Ordering::Relaxed);
    }

    /// Sets the wall clock's hand, in milliseconds since 1970.
    pub fn set_wall_ms(&self, ms: u64) {
        self.wall_ms.store(ms, Ordering::Relaxed);
    }
}

/// A duration as every time of the engine is kept: nanoseconds, 584 years at most.
#[must_use]
pub fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_follows_the_kernel_after_the_counter_is_reset_or_jumps() {
        const DAY_NS: u64 = 86_400_000_000_000;
        let (source, counter) = quanta::Clock::mock();
        counter.increment(DAY_NS);
        let origin: &Origin = Box::leak(Box::new(Origin::new(source)));
        let clock = Clock {
            source: Source::Real(origin),
            last_ns: AtomicU64::new(0),
        };
        let kernel_ns = || nanos(origin.started.elapsed());
        for value in [0, 9 * DAY_NS, 2 * DAY_NS] {
            std::thread::sleep(Duration::from_millis(1));
            counter.decrement(counter.value());
            counter.increment(value);
            let (before, now, after) = (kernel_ns(), clock.now_ns(), kernel_ns());
            assert!((before..=after).contains(&now), "{before} {now} {after}");
            counter.increment(500_u64);
            assert!(clock.now_ns() > now, "frozen after a jump to {value}");
        }
    }

    /// Case CLOCK-BACKWARDS, the part of the clock: the monotonic source stumbles, the wall steps.
    #[test]
    fn clock_backwards_is_not_shown_by_the_monotonic_clock() {
        let (clock, hands) = Clock::manual();
        let start_ms = 1_700_000_000_000;
        for (ns, wall_ms) in [
            (10, start_ms),
            (20, start_ms + 10_000),
            (5, start_ms - 3_600_000),
            (0, 0),
            (30, start_ms + 86_400_000),
        ] {
            let before = clock.now_ns();
            hands.set_ns(ns);
            hands.set_wall_ms(wall_ms);
            assert!(clock.now_ns() >= before, "stepped back from {before}");
            assert_eq!(clock.wall_ms(), wall_ms);
        }
        assert_eq!(clock.now_ns(), 30);
    }

    #[test]
    fn clocks_of_all_threads_share_one_origin() {
        let here = Clock::new();
        let before = here.now_ns();
        let there = crate::spawn_named("clock-test", || Clock::new().now_ns());
        let there = there.expect("a thread").join().expect("no panic");
        let after = here.now_ns();
        // 1 ms of slack for counters of CPUs that differ.
        assert!(there + 1_000_000 >= before && there <= after + 1_000_000);
        assert!(here.wall_ms() > 1_600_000_000_000);
    }
}
