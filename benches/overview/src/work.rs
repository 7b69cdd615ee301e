//! What a receiver does with a job.

use std::hint::black_box;
use std::sync::LazyLock;
use std::time::Duration;

use pelton_sys::{nanos, thread_cpu_ns};

/// Does the job with a sequence number.
pub(crate) type Work = fn(u64);

/// The work of a receiver that only records its messages.
pub const NO_WORK: Work = |_| ();

#[expect(
    clippy::disallowed_methods,
    reason = "the scenes model programs that sleep"
)]
pub(crate) fn sleep(duration: Duration) {
    std::thread::sleep(duration);
}

/// Uses about `duration` of CPU time.
///
/// A job that watched the clock would count the time for which it was preempted as work. So the
/// number of steps is fixed, and is the same for all rows of a run.
pub fn compute(duration: Duration) {
    static NS_PER_STEP: LazyLock<f64> = LazyLock::new(|| {
        const STEPS: u64 = 100_000;
        let time = |_| {
            let start_ns = thread_cpu_ns();
            take_steps(STEPS);
            thread_cpu_ns() - start_ns
        };
        (0..10).map(time).min().unwrap_or(0).max(1) as f64 / STEPS as f64
    });
    take_steps((nanos(duration) as f64 / *NS_PER_STEP) as u64);
}

/// Each step needs the result of the one before, so the compiler and the CPU cannot skip any.
#[inline(never)]
fn take_steps(steps: u64) {
    let step = |it: u64, _| (it ^ (it >> 29)).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    black_box((0..steps).fold(black_box(1), step));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_uses_cpu_time() {
        compute(Duration::ZERO);
        let start_ns = thread_cpu_ns();
        compute(Duration::from_millis(20));
        // The CPU may have been slower while the steps were timed.
        assert!(thread_cpu_ns() - start_ns > 2_000_000);
    }
}
