//! Measures the CPU usage of other processes during a benchmark.

use std::fs;

/// CPU time so far, in the kernel's ticks of 10 ms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Ticks {
    /// Total time of all CPUs.
    all: u64,
    /// Non-idle time of all CPUs, including steal time.
    busy: u64,
    /// Time used by this process.
    own: u64,
}

/// A snapshot of CPU counters. Reports no load if `/proc` is unreadable.
#[derive(Clone, Copy, Debug)]
pub struct Neighbours {
    since: Option<Ticks>,
}

impl Neighbours {
    /// Takes the snapshot.
    pub fn now() -> Neighbours {
        Neighbours { since: read() }
    }

    /// Returns the fraction of all CPUs used by other processes and VMs since the snapshot, or 0 if
    /// the interval is too short.
    pub fn share(&self) -> f64 {
        match (self.since, read()) {
            (Some(since), Some(now)) => share(since, now),
            _ => 0.0,
        }
    }
}

/// 100 ms on two CPUs. Ticks are too coarse for shorter intervals.
const TICKS_MIN: u64 = 20;

fn share(since: Ticks, now: Ticks) -> f64 {
    let all = now.all.saturating_sub(since.all);
    if all < TICKS_MIN {
        return 0.0;
    }
    let busy = now.busy.saturating_sub(since.busy);
    let others = busy.saturating_sub(now.own.saturating_sub(since.own));
    others as f64 / all as f64
}

fn read() -> Option<Ticks> {
    let machine = fs::read_to_string("/proc/stat").ok()?;
    let process = fs::read_to_string("/proc/self/stat").ok()?;
    parse(&machine, &process)
}

fn parse(machine: &str, process: &str) -> Option<Ticks> {
    let cpu = machine.lines().next()?.strip_prefix("cpu ")?;
    let numbers = |text: &str| {
        let parsed = text.split_whitespace().map(str::parse::<u64>);
        parsed.collect::<Result<Vec<u64>, _>>().ok()
    };
    // user nice system idle iowait irq softirq steal; guest times are in user already.
    let numbers = numbers(cpu)?;
    let &[user, nice, system, idle, iowait, irq, softirq, steal] = numbers.get(..8)? else {
        return None;
    };
    let busy = user + nice + system + irq + softirq + steal;
    Some(Ticks {
        all: busy + idle + iowait,
        busy,
        own: process_ticks(process)?,
    })
}

/// Parses the CPU time from `/proc/PID/stat`.
pub fn process_ticks(stat: &str) -> Option<u64> {
    // The name may contain spaces and parentheses. Fields 14 and 15 are utime and stime.
    let (_, fields) = stat.rsplit_once(')')?;
    let mut times = fields.split_whitespace().skip(11).map(str::parse::<u64>);
    Some(times.next()?.ok()? + times.next()?.ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn share_excludes_idle_and_own_time() {
        let process = |user, system| format!("7 (a) b) R 1 2 3 4 5 6 7 8 9 10 {user} {system} 0 0");
        let since = parse("cpu  100 0 10 500 5 0 0 0 0 0\ncpu0 ...", &process(40, 2)).unwrap();
        // 100 ticks later: 60 user, 10 stolen, 30 idle; 50 of them ours.
        let now = parse("cpu  160 0 10 530 5 0 0 10 0 0\n", &process(85, 7)).unwrap();
        assert!((share(since, now) - 0.2).abs() < 1e-9, "{since:?} {now:?}");
        let later = Ticks {
            all: since.all + TICKS_MIN - 1,
            busy: since.busy + TICKS_MIN - 1,
            ..since
        };
        assert!(
            share(since, later) < f64::EPSILON,
            "the interval is too short"
        );
    }

    #[test]
    fn reads_proc_and_rejects_malformed_input() {
        assert!(read().is_some());
        assert_eq!(parse("cpu  1 2 3\n", "7 (a) R 1"), None);
        assert_eq!(parse("", ""), None);
    }
}
