//! Tells whether more threads are waiting for messages than there are CPUs for them to spin on.
//!
//! A thread that spins keeps its CPU. That is the fastest way to wait while every waiter has a CPU of
//! its own, but otherwise it starves the waiter that does have a message. Yielding is no cure for all
//! cases: on a host that other work keeps busy, it gives up a whole time slice. So waiters count each
//! other, across all engines of the process, and yield only when they are crowded.

use std::cell::Cell;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

/// Time is divided into periods of 2 to this power of nanoseconds, about 8 ms.
const PERIOD_BITS: u32 = 23;

/// The number of the current period, and the threads that have waited in it and in the one before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Census {
    period: u32,
    current: u16,
    previous: u16,
}

impl Census {
    fn unpack(word: u64) -> Census {
        Census {
            period: (word >> 32) as u32,
            current: (word >> 16) as u16,
            previous: word as u16,
        }
    }

    fn pack(self) -> u64 {
        u64::from(self.period) << 32 | u64::from(self.current) << 16 | u64::from(self.previous)
    }

    /// Counts a thread that waits for the first time in `period`.
    fn with_thread(self, period: u32) -> Census {
        let (current, previous) = match period.wrapping_sub(self.period) {
            0 => (self.current, self.previous),
            1 => (0, self.current),
            // The thread read the clock just before another began the next period.
            u32::MAX => return self,
            _ => (0, 0),
        };
        Census {
            period,
            current: current.saturating_add(1),
            previous,
        }
    }

    fn threads(self) -> u16 {
        self.current.max(self.previous)
    }
}

static CENSUS: AtomicU64 = AtomicU64::new(0);
static CPUS: AtomicU32 = AtomicU32::new(u32::MAX);

thread_local! {
    /// The period in which this thread was last counted.
    static COUNTED: Cell<Option<u32>> = const { Cell::new(None) };
}

/// Sets the number of CPUs that the process may use.
pub(crate) fn set_cpus(cpus: usize) {
    CPUS.store(cpus.try_into().unwrap_or(u32::MAX), Ordering::Relaxed);
}

/// Counts the current thread as a waiter. Returns whether the waiters of the last 8 to 16 ms would
/// leave no CPU to their senders if all of them spun.
pub(crate) fn join(now_ns: u64) -> bool {
    let period = (now_ns >> PERIOD_BITS) as u32;
    if COUNTED.replace(Some(period)) != Some(period) {
        let count = |word| Some(Census::unpack(word).with_thread(period).pack());
        let _ = CENSUS.fetch_update(Ordering::Relaxed, Ordering::Relaxed, count);
    }
    let census = Census::unpack(CENSUS.load(Ordering::Relaxed));
    u32::from(census.threads()) >= CPUS.load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_counts_in_its_period_and_the_next() {
        let mut census = Census::default();
        let threads = [7, 7, 7, 8, 7, 8, 9, 11].map(|period| {
            census = Census::unpack(census.with_thread(period).pack());
            census.threads()
        });
        assert_eq!(threads, [1, 2, 3, 3, 3, 3, 2, 1]);
    }
}
