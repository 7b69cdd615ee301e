//! The idle strategy: how long a shard spins before it parks.

use std::io;

use pelton_metrics::{Counter, Counters};
use pelton_sys::{Poller, Ready, Sockets, SpinVerdict};

use crate::backend::InFlight;

/// How a shard waits for work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Idle {
    /// Sleeps at once. Only a receiver in a stream of messages first yields its CPU up to four times.
    Park,
    /// Spins for up to `ceiling_ns` if recent idle periods were shorter, then sleeps. After
    /// sustained work it may spin for up to 50 times as long, but not for longer than it worked.
    Adaptive {
        /// Longest regular spin, in nanoseconds.
        ceiling_ns: u64,
    },
    /// Never sleeps. Intended for a dedicated CPU.
    Busy,
}

impl Default for Idle {
    /// Spins for 20 us, roughly the cost of waking another CPU.
    fn default() -> Idle {
        Idle::Adaptive { ceiling_ns: 20_000 }
    }
}

/// Idle periods between trial spins while the average advises against spinning.
const PROBE_EVERY: u32 = 64;

/// Spin limit with reads but no sync in flight: about the duration of a read.
const READ_SPIN_NS: u64 = 60_000;
/// Consecutive unsuccessful spins after which spinning is suspended for [`NO_SPIN_NS`].
const MISSES_MAX: u32 = 8;
const NO_SPIN_NS: u64 = 10_000_000;
/// Work below this earns no spin, so that occasional messages cost no extra CPU time.
const SUSTAINED_NS: u64 = 100_000;
/// The longest earned spin, as a multiple of the ceiling.
const EARNED_CEILINGS_MAX: u64 = 50;

/// Spin time that the shard has earned by working.
///
/// A client that stalls briefly would make a busy shard park. Waking the shard can take so long that
/// the client parks too, and the two then keep waking each other while a backlog builds up.
#[derive(Debug)]
struct SpinBalance {
    ceiling_ns: u64,
    earned_ns: u64,
    /// The end of the previous gap.
    busy_since_ns: u64,
}

impl SpinBalance {
    fn new(policy: Idle) -> SpinBalance {
        let ceiling_ns = match policy {
            Idle::Adaptive { ceiling_ns } => ceiling_ns,
            Idle::Park | Idle::Busy => 0,
        };
        SpinBalance {
            ceiling_ns,
            earned_ns: 0,
            busy_since_ns: u64::MAX,
        }
    }

    /// Adds the work before a gap, and subtracts the part of the gap that exceeds a regular spin.
    #[inline]
    fn on_gap(&mut self, since_ns: u64, until_ns: u64) {
        let worked_ns = since_ns.saturating_sub(self.busy_since_ns);
        let gap_ns = until_ns.saturating_sub(since_ns);
        let earned_ns = self.earned_ns.saturating_add(worked_ns);
        self.earned_ns = earned_ns
            .min(self.ceiling_ns.saturating_mul(EARNED_CEILINGS_MAX))
            .saturating_sub(gap_ns.saturating_sub(self.ceiling_ns));
        self.busy_since_ns = until_ns;
    }

    fn spin_ns(&self) -> u64 {
        self.earned_ns.saturating_sub(SUSTAINED_NS)
    }
}

/// A shard's poller, and the statistics of its idle periods (gaps) that decide whether to spin.
#[derive(Debug)]
pub(crate) struct Parker {
    policy: Idle,
    /// Spin limit for this machine, if any.
    spin_max_ns: Option<u64>,
    poller: Poller,
    gap_average_ns: u64,
    /// Kept apart, so that the pauses between commits do not hide how short a commit is.
    commit_gap_average_ns: u64,
    misses: u32,
    no_spin_until_ns: u64,
    gaps: u32,
    balance: SpinBalance,
    /// Ready sockets, for the frontend.
    ready: Vec<Ready>,
    /// The gap that the next turn will end.
    gap: Option<Gap>,
}

#[derive(Clone, Copy, Debug)]
struct Gap {
    since_ns: u64,
    spun: bool,
    /// An io_uring commit was in flight.
    commit: bool,
}

impl Parker {
    pub(crate) fn new(policy: Idle, verdict: SpinVerdict, poller: Poller) -> Parker {
        let spin_max_ns = match verdict {
            SpinVerdict::On => None,
            SpinVerdict::Limited { max_us } => Some(u64::from(max_us) * 1_000),
            SpinVerdict::Off(_) => Some(0),
        };
        Parker {
            policy,
            spin_max_ns,
            poller,
            gap_average_ns: 0,
            commit_gap_average_ns: 0,
            misses: 0,
            no_spin_until_ns: 0,
            gaps: 0,
            balance: SpinBalance::new(policy),
            ready: Vec::new(),
            gap: None,
        }
    }

    /// Returns the registry for sockets that wake the shard.
    pub(crate) fn sockets(&self) -> io::Result<Sockets> {
        self.poller.sockets()
    }

    pub(crate) fn poller(&self) -> &Poller {
        &self.poller
    }

    /// Returns true if socket events are waiting to be taken.
    pub(crate) fn any_ready(&self) -> bool {
        self.poller.any_ready()
    }

    /// Returns the ready sockets. Polls the kernel unless the last wait already reported some.
    pub(crate) fn ready(&mut self) -> &mut Vec<Ready> {
        if !self.poller.any_ready() {
            // The next sleep hits the same error and reports it.
            let _ = self.poller.wait(Some(0));
        }
        self.poller.take_ready(&mut self.ready);
        &mut self.ready
    }

    /// Polls without blocking. Returns true if a socket is ready.
    pub(crate) fn poll_sockets(&mut self) -> bool {
        self.poller.wait(Some(0)).is_ok_and(|woken| woken.sockets)
    }

    /// Blocks until notified or a socket is ready. Returns false on a timeout.
    pub(crate) fn wait(&mut self, timeout_ns: Option<u64>) -> io::Result<bool> {
        let woken = self.poller.wait(timeout_ns)?;
        Ok(woken.notified || woken.sockets)
    }

    pub(crate) fn record_gap(&mut self, since_ns: u64, spun: bool, in_flight: InFlight) {
        self.gap = Some(Gap {
            since_ns,
            spun,
            commit: in_flight.commit,
        });
    }

    /// Ends the current gap, or returns false if there is none. The next turn supplies the time,
    /// which saves a clock read between finding work and doing it.
    #[inline]
    pub(crate) fn end_gap(&mut self, now_ns: u64, counters: &mut Counters) -> bool {
        let Some(gap) = self.gap.take() else {
            return false;
        };
        let gap_ns = now_ns.saturating_sub(gap.since_ns);
        self.gaps = self.gaps.wrapping_add(1);
        self.balance.on_gap(gap.since_ns, now_ns);
        let average_ns = match gap.commit {
            true => &mut self.commit_gap_average_ns,
            false => &mut self.gap_average_ns,
        };
        *average_ns = (*average_ns / 10) * 9 + gap_ns / 10;
        if gap.spun {
            // Gaps measured while parking consisted mostly of wake-up latency.
            *average_ns = gap_ns.min(*average_ns);
            counters.add(Counter::SpinNs, gap_ns);
        }
        true
    }

    /// Returns when a spin that starts at `now_ns` ends; `u64::MAX` means never.
    pub(crate) fn spin_until_ns(&self, now_ns: u64, in_flight: InFlight) -> u64 {
        match self.policy {
            Idle::Busy => u64::MAX,
            _ => now_ns.saturating_add(self.budget_ns(now_ns, in_flight)),
        }
    }

    fn budget_ns(&self, now_ns: u64, in_flight: InFlight) -> u64 {
        let Idle::Adaptive { ceiling_ns } = self.policy else {
            return 0;
        };
        // The commit thread needs a CPU: spinning beside it costs 2.6 ms at p99.
        if in_flight.sync || self.spin_max_ns == Some(0) {
            return 0;
        }
        // A spin for a commit yields, which gives away the time slice on a busy host.
        let earned_ns = match in_flight.commit {
            true => 0,
            false => self.balance.spin_ns(),
        };
        if now_ns < self.no_spin_until_ns {
            return earned_ns;
        }
        let spin_max_ns = match self.spin_max_ns {
            // This spin yields, so it starves no other thread even on two CPUs.
            Some(1..) if in_flight.commit => None,
            max_ns => max_ns,
        };
        let ceiling_ns = match in_flight {
            InFlight {
                reads: true,
                commit: false,
                ..
            } => ceiling_ns.max(READ_SPIN_NS),
            _ => ceiling_ns,
        };
        let ceiling_ns = spin_max_ns.map_or(ceiling_ns, |max_ns| ceiling_ns.min(max_ns));
        let average_ns = match in_flight.commit {
            true => self.commit_gap_average_ns,
            false => self.gap_average_ns,
        };
        // Parked gaps include the wake-up latency. Without an occasional trial, a shard that has
        // parked once would never spin again.
        if self.gaps.is_multiple_of(PROBE_EVERY) || average_ns < ceiling_ns {
            ceiling_ns.max(earned_ns)
        } else {
            earned_ns
        }
    }

    pub(crate) fn never_sleeps(&self) -> bool {
        self.policy == Idle::Busy
    }

    /// Drops the earned spin, because other threads may need the CPU. Those that use a shared tail,
    /// for example, seldom wait for the shard.
    pub(crate) fn forfeit_spin(&mut self) {
        self.balance = SpinBalance::new(self.policy);
    }

    /// Records a spin that found work.
    pub(crate) fn record_hit(&mut self) {
        self.misses = 0;
    }

    /// Records a spin that timed out.
    pub(crate) fn record_miss(&mut self, now_ns: u64) {
        self.misses += 1;
        if self.misses == MISSES_MAX {
            self.misses = 0;
            self.no_spin_until_ns = now_ns + NO_SPIN_NS;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_commits_are_awaited_by_spinning_however_long_the_pauses_between_them() {
        let (pause, mut counters) = (InFlight::default(), Counters::default());
        let commit = InFlight {
            commit: true,
            ..pause
        };
        for (commit_ns, spin_ns) in [(15_000, 20_000), (150_000, 0)] {
            let mut parker = Parker::new(Idle::default(), SpinVerdict::On, Poller::new().unwrap());
            for _ in 0..20 {
                for (in_flight, gap_ns) in [(commit, commit_ns), (pause, 10_000_000)] {
                    parker.record_gap(0, false, in_flight);
                    parker.end_gap(gap_ns, &mut counters);
                }
            }
            assert_eq!(parker.spin_until_ns(0, commit), spin_ns);
            assert_eq!(parker.spin_until_ns(0, pause), 0);
        }
    }

    #[test]
    fn only_sustained_work_earns_a_longer_spin_and_a_pause_spends_it() {
        let spin_after = |verdict, work_ns: u64, gap_ns: u64| {
            let mut parker = Parker::new(Idle::default(), verdict, Poller::new().unwrap());
            for turn in 1..=2_001 {
                let end_ns = turn * (work_ns + gap_ns);
                parker.record_gap(end_ns - gap_ns, false, InFlight::default());
                parker.end_gap(end_ns, &mut Counters::default());
            }
            parker.spin_until_ns(0, InFlight::default())
        };
        let two_cpus = SpinVerdict::Limited { max_us: 5 };
        assert_eq!(spin_after(two_cpus, 1_000, 1_000), 900_000);
        assert_eq!(spin_after(two_cpus, 30_000, 1_000_000), 0);
        assert_eq!(spin_after(two_cpus, 5_000_000, 2_000_000), 0);
        let one_cpu = SpinVerdict::Off(pelton_sys::SpinOff::OneCpu);
        assert_eq!(spin_after(one_cpu, 1_000, 1_000), 0);
    }

    #[test]
    fn unbounded_ceiling_spins_forever_without_overflow() {
        let policy = Idle::Adaptive {
            ceiling_ns: u64::MAX,
        };
        let parker = Parker::new(policy, SpinVerdict::On, Poller::new().unwrap());
        for commit in [false, true] {
            let in_flight = InFlight {
                commit,
                ..InFlight::default()
            };
            assert_eq!(parker.spin_until_ns(1_000, in_flight), u64::MAX);
        }
    }
}
