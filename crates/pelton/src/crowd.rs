//! Tells whether more threads are waiting for messages than there are CPUs for them to spin on.
//!
//! A thread that spins keeps its CPU. That is the fastest way to wait while every waiter has a CPU of
//! its own, but otherwise it starves the waiter that does have a message. Yielding is no cure for all
//! cases: on a host that other work keeps busy, it gives up a whole time slice. So waiters count each
//! other, across all engines of the process, and yield only when they are crowded. If their
//! yields keep losing time slices they park instead, because the scheduler runs a woken thread promptly.
//!
//! Without this, the scenes `*_store_16` of `benches/peers` are slower.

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

/// A slow yield adds this to the score, and a fast one takes 1 off.
const SLOW_YIELD_SCORE: u32 = 8;

/// At this score, yielding is paused.
const SCORE_MAX: u32 = 64 * SLOW_YIELD_SCORE;

/// The score after a pause. A few more slow yields then start the next one.
const SCORE_AFTER_PAUSE: u32 = SCORE_MAX - 8 * SLOW_YIELD_SCORE;

/// A pause is this many times as long as the last yield, so that trying again loses little time.
const PAUSE_FACTOR: u64 = 128;

/// The longest pause. It bounds the effect of a process that was suspended during a yield.
const PAUSE_NS_MAX: u64 = 1_000_000_000;

/// How the recent yields of all threads went.
///
/// One thread's slow yields prove little. A sender that spins takes whole time slices from the
/// waiters on its CPU, while those on the other CPUs yield quickly. If the former parked, the sender
/// would have to wake each of them for every message, and would fall behind. So yielding stops only
/// when more than one in nine of the whole process's yields stays slow.
///
/// Threads may overwrite each other's updates. That only delays a pause or its end a little.
#[derive(Debug)]
struct Yields {
    score: AtomicU32,
    paused_until_ns: AtomicU64,
}

impl Yields {
    const fn new() -> Yields {
        Yields {
            score: AtomicU32::new(0),
            paused_until_ns: AtomicU64::new(0),
        }
    }

    fn pause_left_ns(&self, now_ns: u64) -> u64 {
        let until_ns = self.paused_until_ns.load(Ordering::Relaxed);
        until_ns.saturating_sub(now_ns)
    }

    fn record(&self, start_ns: u64, end_ns: u64) {
        let took_ns = end_ns.saturating_sub(start_ns);
        let score = match self.score.load(Ordering::Relaxed) {
            // The usual case writes nothing, so that the waiters can share the cache line.
            0 if took_ns < SLOW_YIELD_NS => return,
            score if took_ns < SLOW_YIELD_NS => score - 1,
            score if score + SLOW_YIELD_SCORE < SCORE_MAX => score + SLOW_YIELD_SCORE,
            _ => {
                let pause_ns = took_ns.saturating_mul(PAUSE_FACTOR).min(PAUSE_NS_MAX);
                self.paused_until_ns
                    .store(end_ns + pause_ns, Ordering::Relaxed);
                SCORE_AFTER_PAUSE
            }
        };
        self.score.store(score, Ordering::Relaxed);
    }
}

static YIELDS: Yields = Yields::new();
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

pub(crate) fn cpus() -> u32 {
    CPUS.load(Ordering::Relaxed)
}

/// Counts the current thread as a waiter. Returns whether the waiters of the last 8 to 16 ms would
/// leave no CPU to their senders if all of them spun.
pub(crate) fn join(now_ns: u64) -> bool {
    let period = (now_ns >> PERIOD_BITS) as u32;
    if COUNTED.replace(Some(period)) != Some(period) {
        let count = |word| Some(Census::unpack(word).with_thread(period).pack());
        let _ = CENSUS.try_update(Ordering::Relaxed, Ordering::Relaxed, count);
    }
    let census = Census::unpack(CENSUS.load(Ordering::Relaxed));
    u32::from(census.threads()) >= cpus()
}

/// Yields the CPU at `now_ns`. Returns `false` without doing so if yields have been slow lately,
/// and the thread should park instead.
pub(crate) fn try_yield(clock: &Clock, now_ns: u64) -> bool {
    if YIELDS.pause_left_ns(now_ns) > 0 {
        return false;
    }
    std::thread::yield_now();
    YIELDS.record(now_ns, clock.now_ns());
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

    /// Records yields of these lengths until they are paused. Returns their number and the pause.
    fn first_pause(yields: &Yields, lengths_ns: impl Fn(u64) -> u64) -> Option<(u64, u64)> {
        let mut now_ns = yields.pause_left_ns(0);
        (1..=10_000).find_map(|count| {
            let start_ns = now_ns;
            now_ns += lengths_ns(count);
            yields.record(start_ns, now_ns);
            Some((count, yields.pause_left_ns(now_ns))).filter(|it| it.1 > 0)
        })
    }

    #[test]
    fn only_frequent_slow_yields_pause_yielding() {
        let one_slow_in = |n| move |count| if count % n == 0 { SLICE_NS } else { 1_000 };
        assert_eq!(first_pause(&Yields::new(), one_slow_in(10)), None);
        assert!(first_pause(&Yields::new(), one_slow_in(4)).is_some());
        let yields = Yields::new();
        assert_eq!(
            first_pause(&yields, |_| SLICE_NS),
            Some((64, 128 * SLICE_NS))
        );
        assert_eq!(
            first_pause(&yields, |_| 60 * PAUSE_NS_MAX),
            Some((8, PAUSE_NS_MAX))
        );
    }
}
