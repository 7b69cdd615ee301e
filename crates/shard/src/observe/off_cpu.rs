//! Works out why a shard's thread was not running, from the scheduler's totals.
//!
//! Reading those totals takes system calls, so it happens only at the end of a turn, and only when
//! the window since the last reading could hide a millisecond off the CPU. A turn that long
//! therefore always ends a window, and little else in that window can be mistaken for it.

use pelton_sys::ThreadTimes;

/// A shorter park may have found an event waiting, and then has not slept.
const SLEEP_NS_MIN: u64 = 20_000;

/// A window ends when this much of it is unexplained, and at the latest after `WINDOW_NS_MAX`.
const UNEXPLAINED_NS_MAX: u64 = 1_000_000;
const WINDOW_NS_MAX: u64 = 10_000_000;

/// A bound on the CPU time of one park, which is counted as asleep too.
const PARK_CPU_NS: u64 = 10_000;

/// The time since the totals were last read.
#[derive(Debug, Default)]
pub(super) struct Window {
    started_ns: u64,
    at_start: ThreadTimes,
    parked_ns: u64,
    parks: u64,
    /// Gaps in spinning, which have spans of their own.
    lost_spinning_ns: u64,
    /// Time that may have been spent off the CPU or on it.
    unexplained_ns: u64,
}

/// The time off the CPU in a window.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct OffCpu {
    /// Asleep, other than in a park.
    pub(super) blocked_ns: u64,
    /// Preempted, or stolen by the hypervisor.
    pub(super) lost_ns: u64,
    /// Woken from a park, and waiting for a CPU.
    pub(super) woken_late_ns: u64,
}

impl Window {
    pub(super) fn new(started_ns: u64, at_start: ThreadTimes) -> Window {
        Window {
            started_ns,
            at_start,
            ..Window::default()
        }
    }

    /// `sleeps` returns the thread's total, and is called only if the park leaves that in doubt.
    pub(super) fn add_park(&mut self, ns: u64, sleeps: impl FnOnce() -> u64) {
        self.parked_ns += ns;
        match ns >= SLEEP_NS_MIN {
            true => self.parks += 1,
            false => (self.at_start.sleeps, self.parks) = (sleeps(), 0),
        }
        // The end of a long park may have been a long wait for a CPU.
        self.unexplained_ns += if ns >= UNEXPLAINED_NS_MAX {
            ns
        } else {
            PARK_CPU_NS
        };
    }

    pub(super) fn add_turn(&mut self, ns: u64) {
        self.unexplained_ns += ns;
    }

    /// Returns the time from which a turn's end should close the window.
    pub(super) fn ends_ns(&self) -> u64 {
        match self.unexplained_ns >= UNEXPLAINED_NS_MAX {
            true => 0,
            false => self.started_ns + WINDOW_NS_MAX,
        }
    }

    pub(super) fn add_lost_spinning(&mut self, ns: u64) {
        self.lost_spinning_ns += ns;
    }

    /// Ends the window and starts the next.
    pub(super) fn close(&mut self, now_ns: u64, times: ThreadTimes) -> OffCpu {
        let ended = std::mem::replace(self, Window::new(now_ns, times));
        let since =
            |total: fn(&ThreadTimes) -> u64| total(&times).saturating_sub(total(&ended.at_start));
        let explained_ns = since(|it| it.cpu_ns) + ended.parked_ns + ended.lost_spinning_ns;
        let off_ns = now_ns.saturating_sub(ended.started_ns + explained_ns);
        let runnable_ns = since(|it| it.runnable_ns).saturating_sub(ended.lost_spinning_ns);
        // Stolen time is in none of the totals, so without a sleep all of the rest is lost.
        let lost_ns = match since(|it| it.sleeps) > ended.parks {
            true => off_ns.min(runnable_ns),
            false => off_ns,
        };
        OffCpu {
            blocked_ns: off_ns - lost_ns,
            lost_ns,
            woken_late_ns: runnable_ns.saturating_sub(lost_ns),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    /// Closes a window of a 10 ms park and a 5 ms turn. Returns (blocked, lost, woken late) in ms.
    fn split(cpu_ms: u64, runnable_ms: u64, sleeps: u64) -> [u64; 3] {
        let mut window = Window::new(MS, ThreadTimes::default());
        window.add_park(SLEEP_NS_MIN - 1, || 0);
        window.add_park(10 * MS, || unreachable!());
        let times = ThreadTimes {
            cpu_ns: cpu_ms * MS,
            runnable_ns: runnable_ms * MS,
            sleeps,
        };
        let off = window.close(16 * MS + SLEEP_NS_MIN - 1, times);
        [off.blocked_ns, off.lost_ns, off.woken_late_ns].map(|ns| ns / MS)
    }

    #[test]
    fn each_cause_of_a_long_turn_is_told_apart() {
        assert_eq!(split(5, 0, 1), [0, 0, 0], "computing");
        assert_eq!(split(0, 0, 2), [5, 0, 0], "sleeping");
        assert_eq!(split(1, 4, 1), [0, 4, 0], "preempted");
        assert_eq!(split(1, 0, 1), [0, 4, 0], "stolen by the hypervisor");
        assert_eq!(
            split(0, 2, 2),
            [3, 2, 0],
            "sleeping, then waiting for a CPU"
        );
        assert_eq!(split(5, 3, 1), [0, 0, 3], "woken late, then computing");
    }

    #[test]
    fn time_lost_while_spinning_is_not_charged_to_the_next_turn() {
        let mut window = Window::default();
        window.add_lost_spinning(4 * MS);
        let times = ThreadTimes {
            cpu_ns: 5 * MS,
            runnable_ns: 4 * MS,
            sleeps: 0,
        };
        assert_eq!(window.close(9 * MS, times), OffCpu::default());
    }
}
