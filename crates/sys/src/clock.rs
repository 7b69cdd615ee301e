//! Monotonic and wall clocks.

mod skew;

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use self::skew::{SkewWatch, has_kernel_rejected_counter};

/// A handle checks the counter against the kernel's clock whenever a reading differs from its last
/// one above this many bits: every 17 ms, and at once after a larger jump in either direction.
const CHECK_BITS: u32 = 24;
/// How far the counter may be from the kernel's clock before it is corrected.
const TOLERANCE_NS: u64 = 10_000;

/// A monotonic nanosecond clock. All handles in a process share one origin.
///
/// Reads the time stamp counter if it is invariant (11 ns, against 28 ns for `Instant`) and the
/// kernel's clock otherwise, or once the counters of two CPUs are found to differ. A handle used by one
/// thread never goes backwards, even until then, so each thread should have its own clone.
///
/// It follows `CLOCK_BOOTTIME`, which never steps and goes on in a suspend. A suspend or a VM migration
/// may stop the counter, reset it or make it jump. The clock then continues from the kernel's.
pub struct Clock {
    source: Source,
    /// The last value returned. An atomic maximum would double the cost of a read, so this is a
    /// plain store, and threads that share a handle may see time go backwards.
    last_ns: AtomicU64,
}

#[derive(Clone)]
enum Source {
    Real(&'static Origin),
    Manual(ManualClock),
}

struct Origin {
    clock: quanta::Clock,
    /// Nanoseconds per 2^32 ticks while the time stamp counter is read directly, and otherwise 0. A call of
    /// `clock` is inlined only with LTO, and takes twice the instructions.
    tick_scale: AtomicU64,
    /// Whether only the kernel's clock is read.
    is_counter_rejected: AtomicBool,
    skew: SkewWatch,
    /// Reads the kernel's clock.
    kernel_ns: fn() -> u64,
    started_ns: u64,
    /// Added to the counter, wrapping, to give nanoseconds since `started_ns`.
    offset_ns: AtomicU64,
}

impl Origin {
    fn new(clock: quanta::Clock, kernel_ns: fn() -> u64) -> Origin {
        let (before, raw, after) = (ticks(), clock.raw(), ticks());
        let is_counter = before != 0 && (before..=after).contains(&raw);
        let origin = Origin {
            tick_scale: AtomicU64::new(u64::from(is_counter) * clock.delta_as_nanos(0, 1 << 32)),
            is_counter_rejected: AtomicBool::new(false),
            skew: SkewWatch::default(),
            clock,
            kernel_ns,
            started_ns: kernel_ns(),
            offset_ns: AtomicU64::new(0),
        };
        origin.read_checked();
        origin
    }

    fn elapsed_ns(&self) -> u64 {
        (self.kernel_ns)().saturating_sub(self.started_ns)
    }

    fn reject_counter(&self) {
        self.is_counter_rejected.store(true, Ordering::Relaxed);
        self.tick_scale.store(0, Ordering::Relaxed);
    }

    fn counter_ns(&self) -> u64 {
        match self.tick_scale.load(Ordering::Relaxed) {
            0 => self.clock.delta_as_nanos(0, self.clock.raw()),
            scale => scaled_ticks(scale),
        }
    }

    #[inline(always)]
    fn read(&self, last_ns: u64) -> u64 {
        match self.tick_scale.load(Ordering::Relaxed) {
            0 => self.read_indirectly(last_ns),
            scale => self.correct(scaled_ticks(scale), last_ns),
        }
    }

    #[inline(never)]
    fn read_indirectly(&self, last_ns: u64) -> u64 {
        match self.is_counter_rejected.load(Ordering::Relaxed) {
            true => self.elapsed_ns(),
            false => self.correct(self.counter_ns(), last_ns),
        }
    }

    #[inline(always)]
    fn correct(&self, counter_ns: u64, last_ns: u64) -> u64 {
        let read = counter_ns.wrapping_add(self.offset_ns.load(Ordering::Relaxed));
        match (read ^ last_ns) >> CHECK_BITS {
            0 => read,
            _ => self.read_checked(),
        }
    }

    /// Reads the counter between two reads of the kernel's clock, so that preemption is not
    /// mistaken for a jump, and corrects the offset if they disagree.
    #[cold]
    fn read_checked(&self) -> u64 {
        let before = self.elapsed_ns();
        let counter = self.counter_ns();
        let after = self.elapsed_ns();
        let read = counter.wrapping_add(self.offset_ns.load(Ordering::Relaxed));
        if (before.saturating_sub(TOLERANCE_NS)..=after + TOLERANCE_NS).contains(&read) {
            return read;
        }
        if self
            .skew
            .on_correction(before, before.wrapping_sub(read).cast_signed())
        {
            self.reject_counter();
        }
        // The earlier bound: a clock that lags catches up, while one that is ahead has to stall.
        self.offset_ns
            .store(before.wrapping_sub(counter), Ordering::Relaxed);
        before
    }
}

/// Returns the nanoseconds since the system started, including its suspends.
pub(crate) fn boot_time_ns() -> u64 {
    // SAFETY: a timespec contains only integers; all zeros is a valid value.
    let mut now: libc::timespec = unsafe { std::mem::zeroed() };
    // SAFETY: `now` is writable. Every supported kernel has this clock, so the call cannot fail.
    unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &raw mut now) };
    now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64
}

/// Returns the time stamp counter in nanoseconds, of which there are `scale` in 2^32 ticks.
#[inline(always)]
fn scaled_ticks(scale: u64) -> u64 {
    (u128::from(ticks()).wrapping_mul(scale.into()) >> 32) as u64
}

/// Returns the time stamp counter, or 0 on an architecture without one.
#[inline(always)]
fn ticks() -> u64 {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: every x86-64 processor has the instruction, which accesses no memory.
    return unsafe { std::arch::x86_64::_rdtsc() };
    #[cfg(not(target_arch = "x86_64"))]
    0
}

/// Controls a clock created by [`Clock::manual`].
#[derive(Clone, Debug, Default)]
pub struct ManualClock {
    monotonic_ns: Arc<AtomicU64>,
    wall_ms: Arc<AtomicU64>,
}

impl Clock {
    /// Returns a handle to the process clock. The first call calibrates for a few milliseconds.
    #[must_use]
    pub fn new() -> Self {
        static ORIGIN: OnceLock<Origin> = OnceLock::new();
        let origin = ORIGIN.get_or_init(|| {
            let origin = Origin::new(quanta::Clock::new(), boot_time_ns);
            if has_kernel_rejected_counter() {
                origin.reject_counter();
            }
            origin
        });
        Self {
            source: Source::Real(origin),
            last_ns: AtomicU64::new(0),
        }
    }

    /// Creates a clock for tests that only advances through the returned [`ManualClock`].
    #[must_use]
    pub fn manual() -> (Self, ManualClock) {
        let manual = ManualClock::default();
        (
            Self {
                source: Source::Manual(manual.clone()),
                last_ns: AtomicU64::new(0),
            },
            manual,
        )
    }

    /// Returns whether the clock was created by [`Clock::manual`].
    #[must_use]
    pub fn is_manual(&self) -> bool {
        matches!(self.source, Source::Manual(_))
    }

    /// Returns the time in nanoseconds. Never decreases while one thread uses the handle.
    #[inline(always)]
    #[must_use]
    pub fn now_ns(&self) -> u64 {
        let last = self.last_ns.load(Ordering::Relaxed);
        let read = match &self.source {
            Source::Real(origin) => origin.read(last),
            Source::Manual(manual) => manual.monotonic_ns.load(Ordering::Relaxed),
        };
        let now = read.max(last);
        self.last_ns.store(now, Ordering::Relaxed);
        now
    }

    /// Returns milliseconds since the Unix epoch, or 0 before it. The wall clock can jump in either
    /// direction, so do not use it to measure durations.
    #[must_use]
    pub fn wall_ms(&self) -> u64 {
        match &self.source {
            Source::Real(_) => system_time_us() / 1_000,
            Source::Manual(manual) => manual.wall_ms.load(Ordering::Relaxed),
        }
    }

    /// Like [`Clock::wall_ms`], and also returns the nanoseconds since that millisecond began.
    #[must_use]
    pub fn wall_ms_and_ns(&self) -> (u64, u64) {
        match &self.source {
            Source::Real(_) => {
                let us = system_time_us();
                (us / 1_000, us % 1_000 * 1_000)
            }
            // A manual wall clock has only whole milliseconds, which begin with those of its monotonic clock.
            // With 0 here, a time that is extrapolated from this reading would lag by up to a millisecond.
            Source::Manual(_) => (self.wall_ms(), self.now_ns() % 1_000_000),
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
    /// Sets the monotonic time in nanoseconds.
    pub fn set_ns(&self, ns: u64) {
        self.monotonic_ns.store(ns, Ordering::Relaxed);
    }

    /// Sets the wall clock in milliseconds since the Unix epoch.
    pub fn set_wall_ms(&self, ms: u64) {
        self.wall_ms.store(ms, Ordering::Relaxed);
    }
}

/// Returns the system's time in microseconds since the Unix epoch, or 0 before it.
#[must_use]
pub fn system_time_us() -> u64 {
    let age = SystemTime::now().duration_since(UNIX_EPOCH);
    age.map_or(0, |age| u64::try_from(age.as_micros()).unwrap_or(u64::MAX))
}

/// Converts a duration to nanoseconds, saturating at about 584 years.
#[must_use]
pub fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manual_clock_reports_the_fraction_of_its_millisecond() {
        let (clock, manual) = Clock::manual();
        manual.set_ns(3_700_000);
        manual.set_wall_ms(1_003);
        assert_eq!(clock.wall_ms_and_ns(), (1_003, 700_000));
    }

    #[test]
    fn the_clock_follows_the_kernel_after_the_counter_is_reset_or_jumps() {
        const DAY_NS: u64 = 86_400_000_000_000;
        let (source, counter) = quanta::Clock::mock();
        counter.increment(DAY_NS);
        let origin: &Origin = Box::leak(Box::new(Origin::new(source, boot_time_ns)));
        let clock = Clock {
            source: Source::Real(origin),
            last_ns: AtomicU64::new(0),
        };
        let kernel_ns = || origin.elapsed_ns();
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

    #[test]
    fn the_clock_includes_a_suspend_in_which_the_counter_has_stopped() {
        const NIGHT_NS: u64 = 8 * 3_600_000_000_000;
        static KERNEL_NS: AtomicU64 = AtomicU64::new(1);
        let (source, counter) = quanta::Clock::mock();
        let origin = Origin::new(source, || KERNEL_NS.load(Ordering::Relaxed));
        let clock = Clock {
            source: Source::Real(Box::leak(Box::new(origin))),
            last_ns: AtomicU64::new(0),
        };
        let (before, awake_ns) = (clock.now_ns(), 1_u64 << CHECK_BITS);
        counter.increment(awake_ns);
        KERNEL_NS.fetch_add(NIGHT_NS + awake_ns, Ordering::Relaxed);
        assert_eq!(clock.now_ns() - before, NIGHT_NS + awake_ns);
    }

    #[test]
    fn a_latency_between_two_cpus_whose_counters_differ_becomes_true() {
        const LATENCY_NS: u64 = 41_000;
        static KERNEL_NS: AtomicU64 = AtomicU64::new(1);
        for skew_ns in [50_000, 3_000_000, 30_000_000] {
            let (source, counter) = quanta::Clock::mock();
            let origin = Origin::new(source, || KERNEL_NS.load(Ordering::Relaxed));
            let sender = Clock {
                source: Source::Real(Box::leak(Box::new(origin))),
                last_ns: AtomicU64::new(0),
            };
            let receiver = sender.clone();
            let read_after = |ns: u64, clock: &Clock, skew_ns: u64| {
                let kernel_ns = KERNEL_NS.fetch_add(ns, Ordering::Relaxed) + ns;
                counter.decrement(counter.value());
                counter.increment(kernel_ns + skew_ns);
                clock.now_ns()
            };
            let latencies = Vec::from_iter((0..1_000).map(|_| {
                let sent_ns = read_after(1_000_000, &sender, 0);
                read_after(LATENCY_NS, &receiver, skew_ns).wrapping_sub(sent_ns)
            }));
            let wrong = latencies.iter().rposition(|it| *it != LATENCY_NS);
            assert!(wrong < Some(200), "{skew_ns}: {wrong:?}");
        }
    }

    /// Case CLOCK-BACKWARDS: both time sources step backwards.
    #[test]
    fn clock_backwards_is_not_shown_by_the_monotonic_clock() {
        let (clock, manual) = Clock::manual();
        let start_ms = 1_700_000_000_000;
        for (ns, wall_ms) in [
            (10, start_ms),
            (20, start_ms + 10_000),
            (5, start_ms - 3_600_000),
            (0, 0),
            (30, start_ms + 86_400_000),
        ] {
            let before = clock.now_ns();
            manual.set_ns(ns);
            manual.set_wall_ms(wall_ms);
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
        // Allow 1 ms of skew between CPUs.
        assert!(there + 1_000_000 >= before && there <= after + 1_000_000);
        assert!(here.wall_ms() > 1_600_000_000_000);
    }
}
