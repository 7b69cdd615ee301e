//! The stage times of one entry on its way through a subscription.
//!
//! A sample is in exactly one [`Stage`] at a time, so its stages add up to its latency.

use pelton_flow::Stopwatch;
use pelton_metrics::{Stage, StageTimes};

use crate::ids::Port;

/// The state of a sampled entry when the subscription last looked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// It is not known to be durable.
    New,
    /// It waits for whatever its subscription waits for. The [`QueueClock`] runs for it.
    Queued,
    /// Its key waits for a token of a keyed pool's rate, while other keys may wait for other
    /// things.
    Throttled,
    /// It waits for the delivery time that its sender has set.
    Delayed,
    BackingOff,
    Held(Port),
}

/// How the shard has learned that a consumer holds a sampled entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A pass has delivered it, or will.
    Pass,
    /// The consumer has taken it.
    Taken,
    /// One look has found it to be the oldest that a plain consumer holds. A lessee may have acked
    /// it meanwhile, so its time is unknown.
    Glimpsed,
    /// A later look has found it too.
    Seen,
}

const QUEUE_STAGES: [Stage; 4] = [
    Stage::Planned,
    Stage::Read,
    Stage::PermitWait,
    Stage::LimiterWait,
];

/// The time that a subscription has spent in each of [`QUEUE_STAGES`]. A sample reads it when it joins
/// the queue and when it leaves, so the samples of a backlog need no update in between.
#[derive(Debug, Default)]
pub(crate) struct QueueClock {
    spent_ns: [u64; QUEUE_STAGES.len()],
    current: usize,
    now_ns: u64,
}

impl QueueClock {
    pub(crate) fn advance(&mut self, next: Stage, now_ns: u64) {
        self.spent_ns[self.current] += now_ns.saturating_sub(self.now_ns);
        self.now_ns = self.now_ns.max(now_ns);
        self.current = next as usize - QUEUE_STAGES[0] as usize;
    }

    pub(crate) fn now_ns(&self) -> u64 {
        self.now_ns
    }

    fn apply(&self, to: &mut StageTimes, operation: fn(u64, u64) -> u64) {
        for (stage, ns) in QUEUE_STAGES.into_iter().zip(self.spent_ns) {
            to[stage as usize] = operation(to[stage as usize], ns);
        }
    }
}

#[derive(Debug)]
pub(crate) struct Sample {
    pub(crate) ordinal: u64,
    /// The messages that it stands for.
    pub(crate) weight: u32,
    pub(crate) attempt: u32,
    /// Whether [`Stage::Acked`] began when the application started on the entry, not at a prefetch.
    pub(crate) is_job: bool,
    /// Whether a pool holds it, and no worker is known to have taken it.
    pub(crate) is_offered: bool,
    pub(crate) origin: Origin,
    pub(crate) stopwatch: Option<Stopwatch>,
    /// A stage that was passed in this turn and has no duration yet.
    pub(crate) untimed: Option<Stage>,
    phase: Phase,
    stage: Stage,
    since_ns: u64,
    /// The arrival, or the delivery time if that is later.
    due_ns: u64,
    /// While it is queued, these are less the readings of the [`QueueClock`], wrapping.
    spent_ns: StageTimes,
}

impl Sample {
    #[inline]
    pub(crate) fn new(ordinal: u64, weight: u32, arrived_ns: u64) -> Sample {
        Sample {
            ordinal,
            weight,
            attempt: 1,
            is_job: false,
            is_offered: false,
            origin: Origin::Pass,
            stopwatch: None,
            untimed: None,
            phase: Phase::New,
            stage: Stage::Received,
            since_ns: arrived_ns,
            due_ns: arrived_ns,
            spent_ns: StageTimes::default(),
        }
    }

    pub(crate) fn phase(&self) -> Phase {
        self.phase
    }

    pub(crate) fn due_ns(&self) -> u64 {
        self.due_ns
    }

    /// Makes the latency count from `due_ns`.
    pub(crate) fn set_due(&mut self, due_ns: u64) {
        self.due_ns = due_ns;
    }

    #[inline]
    pub(crate) fn enter(&mut self, stage: Stage, now_ns: u64) {
        self.spent_ns[self.stage as usize] += now_ns.saturating_sub(self.since_ns);
        (self.stage, self.since_ns) = (stage, now_ns.max(self.since_ns));
    }

    /// Counts `ns` of the current stage towards another.
    #[inline]
    pub(crate) fn spend(&mut self, stage: Stage, ns: u64) {
        self.spent_ns[stage as usize] += ns;
        self.since_ns += ns;
    }

    /// Records that the consumer at `port` has taken a new entry itself.
    #[inline]
    pub(crate) fn take(&mut self, port: Port, taken_ns: u64) {
        self.enter(Stage::Acked, taken_ns);
        (self.phase, self.origin) = (Phase::Held(port), Origin::Taken);
    }

    /// Returns whether a look has picked it as the oldest entry of a plain consumer.
    pub(crate) fn is_oldest(&self) -> bool {
        matches!(self.origin, Origin::Glimpsed | Origin::Seen)
    }

    /// Returns the time in each stage, without the current one. It must not be queued.
    pub(crate) fn spent_ns(&self) -> &StageTimes {
        &self.spent_ns
    }

    /// Takes from the job of a consumer's oldest entry what may not be its own: the time before its
    /// receive, or all of it if the application has neither received nor settled this entry by
    /// itself.
    pub(crate) fn keep_own_time(&mut self, is_settled: bool) {
        let stopwatch = self.stopwatch.as_ref();
        let is_alone = !stopwatch.is_some_and(Stopwatch::was_acked_with_others);
        let received_ns = stopwatch.and_then(Stopwatch::taken_ns);
        self.is_job &= is_alone && (is_settled || received_ns.is_some());
        if let Some(received_ns) = received_ns {
            self.stage = Stage::HandedOver;
            self.enter(Stage::Acked, received_ns);
        }
    }

    pub(crate) fn change_phase(&mut self, next: Phase, clock: &QueueClock) {
        self.leave_phase(clock);
        if std::mem::take(&mut self.is_offered) {
            // The offer was recalled.
            self.stage = Stage::PermitWait;
        }
        let stage = match next {
            Phase::New => Stage::Durable,
            Phase::Queued | Phase::Delayed | Phase::BackingOff => Stage::Planned,
            Phase::Throttled => Stage::LimiterWait,
            Phase::Held(_) => Stage::Acked,
        };
        self.enter(stage, clock.now_ns);
        if next == Phase::Queued {
            // The extra clock reading of a turn is ahead of the queue's clock.
            self.rewind_to(clock.now_ns);
            clock.apply(&mut self.spent_ns, u64::wrapping_sub);
        }
        (self.phase, self.untimed) = (next, None);
    }

    #[inline]
    fn leave_phase(&mut self, clock: &QueueClock) {
        if self.phase == Phase::Queued {
            clock.apply(&mut self.spent_ns, u64::wrapping_add);
            self.since_ns = clock.now_ns;
        }
        // A pool holds an entry from its offer on, but until the take it waits for a worker.
        let stopwatch = self.stopwatch.take().filter(|_| self.is_offered);
        if let Some(taken_ns) = stopwatch.and_then(|it| it.taken_ns()) {
            self.wait_for_worker(taken_ns, true);
        }
    }

    /// Counts the time of an offer up to `end_ns` as a wait for a worker.
    #[inline]
    pub(crate) fn wait_for_worker(&mut self, end_ns: u64, is_taken: bool) {
        (self.is_offered, self.is_job) = (!is_taken, is_taken);
        self.stage = Stage::PermitWait;
        self.enter(Stage::Acked, end_ns);
    }

    /// Takes back the time after `at_ns`, from the last stages.
    #[inline]
    fn rewind_to(&mut self, at_ns: u64) {
        if self.since_ns > at_ns {
            deduct(self.spent_ns.iter_mut().rev(), self.since_ns - at_ns);
            self.since_ns = at_ns;
        }
    }

    /// Ends the stage that was passed within this turn.
    pub(crate) fn end_untimed_stage(&mut self, at_ns: u64) {
        if let Some(passed) = self.untimed.take() {
            let next = std::mem::replace(&mut self.stage, passed);
            self.enter(next, at_ns);
        }
    }

    /// Ends the sample at its ack, or else now. Returns that time and the stage times.
    #[inline]
    pub(crate) fn finish(&mut self, clock: &QueueClock) -> (u64, StageTimes) {
        let acked_ns = self.stopwatch.as_ref().and_then(Stopwatch::acked_ns);
        self.leave_phase(clock);
        let end_ns = acked_ns.unwrap_or(clock.now_ns.max(self.since_ns));
        // A consumer can ack before the turn that delivers the entry has ended.
        self.rewind_to(end_ns);
        self.enter(Stage::Acked, end_ns);
        let total_ns = self.spent_ns.into_iter().fold(0, u64::wrapping_add);
        if let delay_ns @ 1.. = total_ns.saturating_sub(end_ns.saturating_sub(self.due_ns)) {
            deduct(self.spent_ns.iter_mut(), delay_ns);
        }
        (end_ns, self.spent_ns)
    }
}

#[cold]
fn deduct<'a>(stages: impl Iterator<Item = &'a mut u64>, mut ns: u64) {
    for spent_ns in stages {
        let part_ns = ns.min(*spent_ns);
        *spent_ns -= part_ns;
        ns -= part_ns;
    }
}
