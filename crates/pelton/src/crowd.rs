//! Tells whether more threads are waiting for messages than there are CPUs for them to spin on.
//!
//! A thread that spins keeps its CPU. That is the fastest way to wait while every waiter has a CPU of
//! its own, but otherwise it starves the waiter that does have a message. Yielding is no cure for all
//! cases: on a host that other work keeps busy, it gives up a whole time slice. So waiters count each
//! other, across all engines of the process, and yield only when they are crowded. A thread whose
//! yields keep losing time slices parks instead, because the scheduler runs a woken thread promptly.

use std::cell::Cell;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use crate::Clock;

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

/// A yield that lasts this long has given a time slice to a thread that does not wait.
const SLOW_YIELD_NS: u64 = 500_000;

/// A slow yield adds this to a thread's score, and a fast one takes 1 off.
const SLOW_YIELD_SCORE: u32 = 8;

/// At this score, a thread stops yielding.
const SCORE_MAX: u32 = 8 * SLOW_YIELD_SCORE;

/// It stops for this many times as long as its last yield took, so that trying again loses at
/// most about 3% of its time.
const PAUSE_FACTOR: u64 = 32;

/// The longest pause. It bounds the effect of a process that was suspended during a yield.
const PAUSE_NS_MAX: u64 = 1_000_000_000;

/// How a thread's recent yields went.
///
/// One slow yield proves little: a sender that spins takes whole time slices too, until the
/// scheduler has moved the waiters to another CPU. If they parked instead, the sender would have to
/// wake each of them for every message. So yielding stops only after eight slow yields in
/// a row, or when more than one in nine stays slow for longer.
#[derive(Clone, Copy, Debug)]
struct Yields {
    score: u32,
    paused_until_ns: u64,
}

impl Yields {
    const NONE: Yields = Yields {
        score: 0,
        paused_until_ns: 0,
    };

    fn record(&mut self, start_ns: u64, end_ns: u64) {
        let took_ns = end_ns.saturating_sub(start_ns);
        if took_ns < SLOW_YIELD_NS {
            self.score = self.score.saturating_sub(1);
            return;
        }
        self.score = (self.score + SLOW_YIELD_SCORE).min(SCORE_MAX);
        if self.score == SCORE_MAX {
            self.paused_until_ns = end_ns + took_ns.saturating_mul(PAUSE_FACTOR).min(PAUSE_NS_MAX);
        }
    }
}

static CENSUS: AtomicU64 = AtomicU64::new(0);
static CPUS: AtomicU32 = AtomicU32::new(u32::MAX);

thread_local! {
    /// The period in which this thread was last counted.
    static COUNTED: Cell<Option<u32>> = const { Cell::new(None) };
    static YIELDS: Cell<Yields> = const { Cell::new(Yields::NONE) };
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

/// Yields the CPU at `now_ns`. Returns `false` without doing so if the thread's yields have been
/// slow lately, and it should park instead.
pub(crate) fn try_yield(clock: &Clock, now_ns: u64) -> bool {
    let mut yields = YIELDS.get();
    if now_ns < yields.paused_until_ns {
        return false;
    }
    std::thread::yield_now();
    yields.record(now_ns, clock.now_ns());
    YIELDS.set(yields);
    true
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

    const SLICE_NS: u64 = 3_000_000;

    /// Records yields of these lengths, back to back. Returns the pause that follows them.
    fn pause_after(lengths_ns: impl IntoIterator<Item = u64>) -> u64 {
        let (mut yields, mut now_ns) = (Yields::NONE, 0);
        for took_ns in lengths_ns {
            yields.record(now_ns, now_ns + took_ns);
            now_ns += took_ns;
        }
        yields.paused_until_ns.saturating_sub(now_ns)
    }

    #[test]
    fn only_frequent_slow_yields_pause_yielding() {
        let one_slow_in = |n| (1..=1_000).map(move |i| if i % n == 0 { SLICE_NS } else { 1_000 });
        assert_eq!(pause_after([SLICE_NS; 7]), 0);
        assert_eq!(pause_after([SLICE_NS; 8]), 32 * SLICE_NS);
        assert_eq!(pause_after(one_slow_in(4)), 32 * SLICE_NS);
        assert_eq!(pause_after(one_slow_in(10)), 0);
        assert_eq!(pause_after([60 * PAUSE_NS_MAX; 8]), PAUSE_NS_MAX);
    }
}
