//! Records when a thread of a paced round handled each message, and when and why it stalled.
//!
//! The thread reads the clock all the time anyway, so a stall shows as a gap between two readings.
//! Only after a stall does it ask the scheduler where the time went.
#![expect(
    clippy::disallowed_types,
    reason = "the files are in /proc, and no shard reads them"
)]

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use pelton::threading::Clock;
use pelton_sys::{ThreadTimer, ThreadTimes, thread_switches};

use crate::pace::Pace;

/// The shortest gap that is a stall. A blocking receiver waits half as long for every message.
const STALL_NS: u64 = 20_000;

/// Asking the scheduler takes a few microseconds, so a thread puts that off until it has nothing
/// to do, or until its stalls add up to this.
const UNEXPLAINED_NS_MAX: u64 = 500_000;

/// A thread's activity since it last read the clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// It ran only the benchmark's own code.
    Own,
    /// It made a call to the queue.
    Call,
}

/// The shares of a stall for which a thread was kept off its CPU.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct OffCpu {
    /// It was in a run queue, for no longer than the engine's threads ran.
    pub engine: f64,
    /// The rest of its time in a run queue.
    pub others: f64,
    /// The hypervisor did not run its CPU.
    pub stolen: f64,
}

impl OffCpu {
    /// Divides stalls of `stalled_ns` in all that happened between two samples.
    fn between(before: &Sample, after: &Sample, stalled_ns: u64) -> OffCpu {
        let queued = after
            .times
            .runnable_ns
            .saturating_sub(before.times.runnable_ns);
        let known = queued + after.times.cpu_ns - before.times.cpu_ns;
        // The kernel counts stolen time as neither running nor waiting, just as it does sleep.
        let stolen = match after.times.sleeps == before.times.sleeps {
            true => (after.at_ns - before.at_ns).saturating_sub(known),
            false => 0,
        };
        let queued = queued.min(stalled_ns);
        let engine = after.engine_ns.saturating_sub(before.engine_ns).min(queued);
        let share = |ns: u64| ns as f64 / stalled_ns as f64;
        OffCpu {
            engine: share(engine),
            others: share(queued - engine),
            stolen: share(stolen.min(stalled_ns - queued)),
        }
    }
}

/// A long gap between two of a thread's readings of the clock.
#[derive(Clone, Debug)]
pub struct Stall {
    /// The two readings.
    pub ns: Range<u64>,
    /// What the thread did between them.
    pub step: Step,
    /// For how much of the gap it had no CPU.
    pub off_cpu: OffCpu,
}

/// The kernel's counters for a thread.
#[derive(Clone, Copy, Debug, Default)]
pub struct Totals {
    /// Its time in a run queue.
    pub queued_ns: u64,
    /// Its involuntary context switches.
    pub preemptions: u64,
    /// Its minor and major page faults.
    pub faults: u64,
    /// The CPU time of the engine's threads.
    pub engine_ns: u64,
}

#[derive(Clone, Copy, Default)]
struct Sample {
    at_ns: u64,
    times: ThreadTimes,
    engine_ns: u64,
}

/// The scheduler's statistics of the current thread, and of the engine's threads.
struct Scheduler {
    timer: ThreadTimer,
    engine: Vec<File>,
    last: Sample,
}

impl Scheduler {
    fn open() -> Scheduler {
        let tasks = fs::read_dir("/proc/self/task")
            .into_iter()
            .flatten()
            .flatten();
        // Unnamed threads have the name of the program, which may also start with "pelton-".
        let program = fs::read_to_string("/proc/self/comm").unwrap_or_default();
        let engine = tasks.filter_map(|task| {
            let name = fs::read_to_string(task.path().join("comm")).ok()?;
            let is_engine =
                name != program && ["pelton-", "iou-"].iter().any(|it| name.starts_with(it));
            is_engine.then(|| File::open(task.path().join("schedstat")).ok())?
        });
        Scheduler {
            timer: ThreadTimer::current(),
            engine: engine.collect(),
            last: Sample::default(),
        }
    }

    fn engine_ns(&self) -> u64 {
        let cpu_ns = |file: &File| {
            let mut line = [0; 64];
            file.read_at(&mut line, 0).ok()?;
            str::from_utf8(&line)
                .ok()?
                .split(' ')
                .next()?
                .parse::<u64>()
                .ok()
        };
        self.engine.iter().filter_map(cpu_ns).sum()
    }

    /// Takes a sample, and returns the previous one.
    fn sample(&mut self) -> Sample {
        let before = self.last;
        self.last.at_ns = Clock::new().now_ns();
        self.last.times = self.timer.read();
        if self.last.times.runnable_ns != before.times.runnable_ns {
            self.last.engine_ns = self.engine_ns();
        }
        before
    }

    fn totals_since(&self, start: Totals) -> Totals {
        // After the name, the eighth and the tenth field count minor and major faults.
        let stat = fs::read_to_string("/proc/thread-self/stat").unwrap_or_default();
        let fields = stat
            .rsplit(')')
            .next()
            .unwrap_or_default()
            .split_whitespace();
        let faults: u64 = fields
            .skip(7)
            .step_by(2)
            .take(2)
            .flat_map(str::parse::<u64>)
            .sum();
        Totals {
            queued_ns: self
                .timer
                .read()
                .runnable_ns
                .saturating_sub(start.queued_ns),
            preemptions: thread_switches().involuntary - start.preemptions,
            faults: faults.saturating_sub(start.faults),
            engine_ns: self.engine_ns().saturating_sub(start.engine_ns),
        }
    }
}

/// The trace of one thread.
#[derive(Debug, Default)]
pub struct History {
    /// For each timed message, the sender's call, or the time from when it was due to its arrival.
    pub messages: Vec<Range<u64>>,
    /// In order of time.
    pub stalls: Vec<Stall>,
    /// Counted from shortly before the end of the warm-up.
    pub totals: Totals,
}

/// Writes the [`History`] of one thread.
pub(crate) struct Probe {
    pace: Pace,
    history: History,
    /// Opened shortly before the end of the warm-up, when the engine has started its threads.
    scheduler: Option<Scheduler>,
    last_ns: u64,
    /// The number of stalls whose [`OffCpu`] is known, and the length of the others.
    explained: usize,
    unexplained_ns: u64,
}

/// Returns an empty vector whose pages have been touched, so that filling it causes no faults.
fn touched<T: Clone>(filler: T, capacity: u64) -> Vec<T> {
    let mut vector = std::hint::black_box(vec![filler; capacity as usize]);
    vector.clear();
    vector
}

impl Probe {
    pub(crate) fn new(pace: Pace) -> Probe {
        let stall = Stall {
            ns: 0..1,
            step: Step::Own,
            off_cpu: OffCpu::default(),
        };
        Probe {
            pace,
            history: History {
                messages: touched(0..1, pace.timed),
                stalls: touched(stall, pace.offset_ns(pace.messages()) / STALL_NS),
                totals: Totals::default(),
            },
            scheduler: None,
            last_ns: 0,
            explained: 0,
            unexplained_ns: 0,
        }
    }

    /// Notes a reading of the clock while the thread has no message to handle.
    #[inline]
    pub(crate) fn idle(&mut self, now_ns: u64, step: Step) {
        self.mark(now_ns, step);
        if self.unexplained_ns > 0 {
            self.explain();
        }
    }

    /// Notes a reading of the clock.
    #[inline]
    pub(crate) fn mark(&mut self, now_ns: u64, step: Step) {
        if now_ns >= self.last_ns + STALL_NS && self.scheduler.is_some() {
            self.unexplained_ns += now_ns - self.last_ns;
            self.history.stalls.push(Stall {
                ns: self.last_ns..now_ns,
                step,
                off_cpu: OffCpu::default(),
            });
        }
        self.last_ns = now_ns;
    }

    /// Notes that the call that sent or received a message has returned at the end of `ns`.
    #[inline]
    pub(crate) fn message(&mut self, sequence: u64, ns: Range<u64>) {
        self.mark(ns.end, Step::Call);
        if sequence >= self.pace.untimed {
            self.history.messages.push(ns);
        }
        if sequence == self.pace.untimed * 19 / 20 {
            self.start();
        } else if sequence + 1 == self.pace.messages() {
            self.stop();
        } else if self.unexplained_ns >= UNEXPLAINED_NS_MAX {
            self.explain();
        }
    }

    #[cold]
    fn start(&mut self) {
        let scheduler = self.scheduler.insert(Scheduler::open());
        self.history.totals = scheduler.totals_since(Totals::default());
        scheduler.sample();
        self.last_ns = scheduler.last.at_ns;
    }

    #[cold]
    fn explain(&mut self) {
        let Some(scheduler) = &mut self.scheduler else {
            return;
        };
        let before = scheduler.sample();
        let off_cpu = OffCpu::between(&before, &scheduler.last, self.unexplained_ns);
        let stalls = &mut self.history.stalls;
        stalls[self.explained..]
            .iter_mut()
            .for_each(|it| it.off_cpu = off_cpu);
        (self.explained, self.unexplained_ns) = (stalls.len(), 0);
        // The thread may have been preempted again in these calls, which are not the queue's.
        self.mark(Clock::new().now_ns(), Step::Own);
    }

    #[cold]
    fn stop(&mut self) {
        self.explain();
        if let Some(scheduler) = self.scheduler.take() {
            self.history.totals = scheduler.totals_since(self.history.totals);
        }
    }

    pub(crate) fn finish(self) -> History {
        self.history
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_is_divided_by_what_the_scheduler_has_counted() {
        let shares = |runnable_ns, sleeps, engine_ns| {
            let times = ThreadTimes {
                cpu_ns: 900,
                runnable_ns,
                sleeps,
            };
            let after = Sample {
                at_ns: 1_000,
                times,
                engine_ns,
            };
            let it = OffCpu::between(&Sample::default(), &after, 100);
            [it.engine, it.others, it.stolen]
        };
        assert_eq!(shares(75, 0, 50), [0.5, 0.25, 0.25]);
        assert_eq!(shares(0, 0, 500), [0.0, 0.0, 1.0]);
        assert_eq!(
            shares(25, 1, 500),
            [0.25, 0.0, 0.0],
            "sleep is not stolen time"
        );
        assert_eq!(shares(400, 0, 0), [0.0, 1.0, 0.0]);
    }
}
