//! The scheduler's statistics for a thread.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use crate::host::limits::{thread_cpu_ns, thread_switches};

/// A thread's totals since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ThreadTimes {
    /// Time on a CPU, in user and kernel mode.
    pub cpu_ns: u64,
    /// Time spent waiting in a run queue; 0 if the kernel does not account for it.
    pub runnable_ns: u64,
    /// How often the thread went to sleep.
    pub sleeps: u64,
}

/// Reads the [`ThreadTimes`] of the thread that created it.
#[derive(Debug)]
pub struct ThreadTimer {
    schedstat: Option<File>,
}

impl ThreadTimer {
    /// Creates a timer for the calling thread.
    #[must_use]
    pub fn current() -> ThreadTimer {
        let schedstat = File::open("/proc/thread-self/schedstat").ok();
        ThreadTimer { schedstat }
    }

    /// Takes three system calls and does not allocate.
    #[must_use]
    pub fn read(&self) -> ThreadTimes {
        ThreadTimes {
            // The first field of schedstat has this too, but only as of the last scheduler tick.
            cpu_ns: thread_cpu_ns(),
            runnable_ns: self.runnable_ns().unwrap_or(0),
            sleeps: thread_switches().voluntary,
        }
    }

    fn runnable_ns(&self) -> Option<u64> {
        let mut line = [0; 64];
        let length = self.schedstat.as_ref()?.read_at(&mut line, 0).ok()?;
        let line = str::from_utf8(&line[..length]).ok()?;
        line.split(' ').nth(1)?.parse().ok()
    }
}

/// Returns [`ThreadTimes::runnable_ns`] of the calling thread, without keeping a file open.
#[must_use]
pub fn thread_runnable_ns() -> u64 {
    ThreadTimer::current().runnable_ns().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sleep_is_counted_and_cpu_time_advances() {
        let timer = ThreadTimer::current();
        let before = timer.read();
        std::thread::sleep(std::time::Duration::from_millis(20));
        let after = timer.read();
        assert!(after.sleeps > before.sleeps && after.cpu_ns > before.cpu_ns);
        assert!(after.runnable_ns >= before.runnable_ns);
    }
}
