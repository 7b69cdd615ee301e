//! Times each job of a consumer, a pool's worker or a handler, for the flight recorder.
//!
//! Samples miss most single stalls, and the shard cannot see when an application receives. So the
//! thread that runs a job reads the clock itself. A budget keeps that from slowing down a fast
//! stream.

// No delivery depends on these, so they are not part of the loom models.
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};

/// The flight recorder keeps no shorter job or wait.
pub const SLOW_NS: u64 = 1_000_000;

/// The time that earns the timing of one receive, which takes the consumer's slow path.
const RECEIVE_NS: u64 = 10_000;
/// The same for a call of a handler, which needs only a reading of the clock.
const CALL_NS: u64 = 2_000;
/// The time that can be saved up for a burst.
const SAVED_NS_MAX: u64 = 10_000_000;
/// A consumer that has used up its budget resumes once that covers this many receives.
const RESUMED_RECEIVES: u64 = 16;

const NONE: u64 = u64::MAX;

/// An entry that an application has received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunningJob {
    /// The entry.
    pub ordinal: u64,
    /// The ledger and the entry of its position, which the log forgets once it is trimmed.
    pub position: [u64; 2],
    /// The earlier deliveries.
    pub redeliveries: u32,
    /// The monotonic time of the receive.
    pub started_ns: u64,
}

/// The budget of one consumer or worker, and the job that it has received last. Only the receiving thread
/// spends the budget and begins a job, but any thread can end one.
#[derive(Debug)]
pub struct JobTimer {
    /// The time at which the budget is full again.
    full_ns: AtomicU64,
    is_armed: AtomicBool,
    ordinal: AtomicU64,
    position: [AtomicU64; 2],
    redeliveries: AtomicU32,
    started_ns: AtomicU64,
}

impl Default for JobTimer {
    fn default() -> JobTimer {
        JobTimer {
            full_ns: AtomicU64::new(0),
            is_armed: AtomicBool::new(true),
            ordinal: AtomicU64::new(NONE),
            position: Default::default(),
            redeliveries: AtomicU32::new(0),
            started_ns: AtomicU64::new(0),
        }
    }
}

impl JobTimer {
    /// Returns when the budget would be full again after `cost_ns`, if it covers that.
    fn full_after(&self, cost_ns: u64, now_ns: u64) -> Option<u64> {
        let full_ns = self.full_ns.load(Relaxed).max(now_ns) + cost_ns;
        (full_ns - now_ns <= SAVED_NS_MAX).then_some(full_ns)
    }

    fn spend(&self, cost_ns: u64, now_ns: u64) -> bool {
        let full_ns = self.full_after(cost_ns, now_ns);
        full_ns
            .inspect(|&it| self.full_ns.store(it, Relaxed))
            .is_some()
    }

    /// Returns whether the next call of a handler may be timed by itself.
    #[must_use]
    pub fn admits_call(&self, now_ns: u64) -> bool {
        self.spend(CALL_NS, now_ns)
    }

    /// Returns whether a receive may be timed. If not, the timer is no longer armed.
    #[must_use]
    pub fn admits_receive(&self, now_ns: u64) -> bool {
        let admits = self.spend(RECEIVE_NS, now_ns);
        self.is_armed.store(admits, Relaxed);
        admits
    }

    /// Returns whether receives have to take the slow path, in order to be timed.
    #[must_use]
    pub fn is_armed(&self) -> bool {
        self.is_armed.load(Relaxed)
    }

    /// Arms the timer if its budget has recovered. Returns `true` if the caller must now set the
    /// consumer's attention flag.
    #[must_use]
    pub fn resume(&self, now_ns: u64) -> bool {
        let resumes =
            !self.is_armed() && (self.full_after(RESUMED_RECEIVES * RECEIVE_NS, now_ns)).is_some();
        if resumes {
            self.is_armed.store(true, Relaxed);
        }
        resumes
    }

    /// The previous job must have ended.
    pub(crate) fn begin(&self, job: RunningJob) {
        self.position[0].store(job.position[0], Relaxed);
        self.position[1].store(job.position[1], Relaxed);
        self.redeliveries.store(job.redeliveries, Relaxed);
        self.started_ns.store(job.started_ns, Relaxed);
        self.ordinal.store(job.ordinal, Release);
    }

    /// Ends the job, if there is one and `is_it` accepts its ordinal.
    pub(crate) fn end(&self, is_it: impl FnOnce(u64) -> bool) -> Option<RunningJob> {
        let ordinal = Some(self.ordinal.load(Acquire)).filter(|&it| it != NONE && is_it(it))?;
        let job = RunningJob {
            ordinal,
            position: self.position.each_ref().map(|it| it.load(Relaxed)),
            redeliveries: self.redeliveries.load(Relaxed),
            started_ns: self.started_ns.load(Relaxed),
        };
        // The exchange fails if another thread has ended it, and the fields may then be of the next
        // job.
        let ended = (self.ordinal).compare_exchange(ordinal, NONE, AcqRel, Relaxed);
        ended.is_ok().then_some(job)
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn a_burst_uses_up_the_budget_and_time_restores_it() {
        let timer = JobTimer::default();
        let admitted = |now_ns| (0..).take_while(|_| timer.admits_receive(now_ns)).count();
        assert_eq!((admitted(0), timer.is_armed()), (1_000, false));
        assert!(!timer.resume(15 * RECEIVE_NS));
        assert!(timer.resume(16 * RECEIVE_NS) && timer.is_armed());
        assert_eq!(admitted(16 * RECEIVE_NS), 16);
        assert_eq!(admitted(1_000 * SAVED_NS_MAX), 1_000);
    }
}
