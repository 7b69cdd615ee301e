//! Finds out whether the time stamp counters of the CPUs differ.
//!
//! All threads share one offset between the counter and the kernel's clock. If their counters differ, the
//! time from a reading on one CPU to a reading on another is wrong by that difference, whatever the offset.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};

/// A counter gains or loses at most one part in this many. NTP changes the kernel's rate by half of that.
const DRIFT_DIVISOR: u64 = 1_000;
/// So many reversals, each within `WINDOW_NS` of the last, are no series of suspends or migrations.
const REVERSALS_MAX: u32 = 4;
const WINDOW_NS: u64 = 10_000_000_000;

/// Follows the corrections of the offset. Drift moves it slowly, and a suspend moves it once. Threads whose
/// counters differ keep moving it back and forth.
///
/// Threads that race here can miss a reversal, which only delays the result.
#[derive(Default)]
pub(super) struct SkewWatch {
    corrected_ns: AtomicU64,
    was_forward: AtomicBool,
    reversed_ns: AtomicU64,
    reversals: AtomicU32,
}

impl SkewWatch {
    /// Records that the offset has moved by `step_ns`. Returns whether the counters differ.
    pub(super) fn on_correction(&self, now_ns: u64, step_ns: i64) -> bool {
        let since = |time_ns: &AtomicU64| now_ns.saturating_sub(time_ns.swap(now_ns, Relaxed));
        let is_drift = step_ns.unsigned_abs() <= since(&self.corrected_ns) / DRIFT_DIVISOR;
        if self.was_forward.swap(step_ns > 0, Relaxed) == (step_ns > 0) || is_drift {
            return false;
        }
        if since(&self.reversed_ns) > WINDOW_NS {
            self.reversals.store(0, Relaxed);
        }
        self.reversals.fetch_add(1, Relaxed) + 1 >= REVERSALS_MAX
    }
}

/// The kernel compares the counters when it starts each CPU, and stops offering them if they differ. It may
/// prefer another clock source without that, as under KVM, so the one in use says nothing.
pub(super) fn has_kernel_rejected_counter() -> bool {
    const SOURCES: &str = "/sys/devices/system/clocksource/clocksource0/available_clocksource";
    cfg!(target_arch = "x86_64")
        && std::fs::read_to_string(SOURCES).is_ok_and(|it| lacks_counter(&it))
}

fn lacks_counter(sources: &str) -> bool {
    !sources.split_whitespace().any(|it| it == "tsc")
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    /// Returns whether corrections by `steps_ns` in turn, `interval_ns` apart, count as skew.
    fn is_skew(interval_ns: u64, steps_ns: &[i64]) -> bool {
        let watch = SkewWatch::default();
        let mut steps = (1..100).zip(steps_ns.iter().cycle());
        steps.any(|(index, step_ns)| watch.on_correction(index * interval_ns, *step_ns))
    }

    #[test]
    fn only_quick_corrections_back_and_forth_are_skew() {
        assert!(is_skew(17 * MS, &[30_000, -30_000]), "two CPUs");
        assert!(is_skew(17 * MS, &[30_000, 30_000, -60_000]), "three CPUs");
        assert!(!is_skew(17 * MS, &[1_000_000]), "a fast slew");
        assert!(!is_skew(100 * MS, &[11_000, -11_000]), "a wandering rate");
        assert!(!is_skew(60_000 * MS, &[1 << 40, -1 << 40]), "migrations");
    }

    #[test]
    fn a_counter_that_the_kernel_offers_is_used() {
        assert!(!lacks_counter("kvm-clock tsc acpi_pm \n"));
        assert!(lacks_counter("hyperv_clocksource_tsc_page hpet acpi_pm \n"));
    }
}
