//! The state of each job, as the program can tell it from its own calls and the clock.

use std::time::Duration;

use pelton::Position;

use super::plan::{Plan, TIMEOUT};

/// The limit of each partition, while there is one.
pub(super) const RATE: u32 = 200;
pub(super) const BURST: u32 = 4;
pub(super) const BATCH: u32 = 3;
/// The longest delay of a retry.
pub(super) const DELAY_MAX: Duration = Duration::from_millis(400);
const TIMEOUT_LATE_MAX: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// It must not start before `earliest`, and needs no timer after `latest`.
    Waiting {
        earliest: Duration,
        latest: Duration,
    },
    /// It may time out from `until` on.
    Running {
        attempt: u32,
        until: Duration,
    },
    Done {
        is_stored: bool,
    },
    /// It was done, but a crash may have lost that.
    Unsure,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    pub(super) partition: usize,
    pub(super) position: Position,
    pub(super) key: Option<u8>,
    pub(super) messages: u32,
    pub(super) deadline_ms: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Job {
    pub(super) sent: Sent,
    pub(super) state: State,
    starts: u32,
    /// Unknown between a crash and the next start.
    nacks: Option<u32>,
    /// The first attempts that have started since its retry was due.
    overtaken: u32,
}

impl Job {
    pub(super) fn new(sent: Sent, now: Duration) -> Job {
        let state = State::Waiting {
            earliest: Duration::ZERO,
            latest: now,
        };
        Job {
            sent,
            state,
            starts: 0,
            nacks: Some(0),
            overtaken: 0,
        }
    }
}

pub(super) struct Model {
    plan: Plan,
    pub(super) jobs: Vec<Job>,
    pub(super) is_paused: bool,
    /// Under a rate limit: for each partition, the time until which the rate pays for the jobs so far.
    pub(super) paid_until: Option<Vec<Duration>>,
    attempts: u32,
    now: Duration,
    wall_ms: u64,
}

impl Model {
    pub(super) fn new(plan: Plan) -> Model {
        Model {
            plan,
            jobs: Vec::new(),
            is_paused: false,
            paid_until: None,
            attempts: 0,
            now: Duration::ZERO,
            wall_ms: 0,
        }
    }

    /// Sets the clocks, and ends the attempts that must have timed out.
    pub(super) fn advance(&mut self, now: Duration, wall_ms: u64) {
        (self.now, self.wall_ms) = (now, wall_ms);
        for number in 0..self.jobs.len() {
            self.time_out(number, TIMEOUT_LATE_MAX + self.plan.slack());
        }
    }

    /// Ends the attempt at a job if its timeout has passed at least this long ago.
    fn time_out(&mut self, number: usize, ago: Duration) {
        if let State::Running { until, .. } = self.jobs[number].state
            && until <= self.now.saturating_sub(ago)
        {
            self.retry(
                number,
                [until, until + TIMEOUT_LATE_MAX],
                Some(self.plan.backoff),
            );
        }
    }

    /// Returns whether a timeout could come before or after a call that is made now.
    pub(super) fn is_racing(&self, number: usize) -> bool {
        matches!(self.jobs[number].state, State::Running { until, .. } if until < self.now + self.plan.slack())
    }

    pub(super) fn is_current(&self, number: usize, held: u32) -> bool {
        matches!(self.jobs[number].state, State::Running { attempt, .. } if attempt == held)
    }

    fn is_expired(&self, job: &Job) -> bool {
        job.sent.deadline_ms <= self.wall_ms
    }

    /// Returns the earlier jobs for which a job has to wait.
    fn predecessors(&self, number: usize) -> impl Iterator<Item = usize> {
        let key = self.jobs[number].sent.key.filter(|_| self.plan.is_keyed);
        (0..number).filter(move |&it| key.is_some() && self.jobs[it].sent.key == key)
    }

    /// Checks a receive of any consumer, and returns the number of the attempt.
    pub(super) fn start(&mut self, number: usize, redeliveries: u32) -> u32 {
        self.time_out(number, Duration::ZERO);
        let job = self.jobs[number];
        match job.state {
            State::Waiting { earliest, .. } => {
                assert!(earliest <= self.now, "a retry is early: {job:?}")
            }
            State::Unsure => {}
            _ => panic!("job {number} starts again: {job:?}"),
        }
        assert_eq!(job.nacks.unwrap_or(redeliveries), redeliveries, "{job:?}");
        for at in Vec::from_iter(self.predecessors(number)) {
            self.time_out(at, Duration::ZERO);
            match self.jobs[at].state {
                State::Done { .. } => {}
                State::Waiting { .. } if self.is_expired(&self.jobs[at]) => {}
                State::Unsure => self.finish(at),
                _ => panic!(
                    "job {number} overtakes job {at} of its key: {:?}",
                    self.jobs[at]
                ),
            }
        }
        self.attempts += 1;
        let until = if self.plan.has_timeout {
            self.now + TIMEOUT
        } else {
            Duration::MAX
        };
        self.jobs[number] = Job {
            state: State::Running {
                attempt: self.attempts,
                until,
            },
            starts: job.starts + 1,
            nacks: Some(redeliveries),
            overtaken: 0,
            ..job
        };
        self.attempts
    }

    /// Checks what only a pool guarantees about a receive.
    pub(super) fn check_limits(&mut self, number: usize) {
        let job = self.jobs[number];
        assert!(!self.is_paused, "job {number} starts during a pause");
        assert!(
            !self.is_expired(&job),
            "job {number} starts after its deadline"
        );
        if let Some(all) = &mut self.paid_until {
            let (paid, each) = (&mut all[job.sent.partition], Duration::from_secs(1) / RATE);
            *paid = self.now.max(*paid) + each * job.sent.messages;
            // A batch can overdraw both the bucket and the offers.
            let allowed = each * (BURST + 2 * (BATCH - 1)) + Duration::from_millis(20);
            assert!(*paid <= self.now + allowed, "job {number} exceeds the rate");
        }
        if job.starts == 0
            && !(self.plan.is_keyed || self.plan.has_neighbour || self.plan.has_crashes)
        {
            self.check_order(number);
        }
    }

    fn check_order(&mut self, number: usize) {
        let partition = self.jobs[number].sent.partition;
        for (at, job) in self.jobs[..number].iter_mut().enumerate() {
            if let State::Waiting { latest, .. } = job.state
                && job.sent.partition == partition
                && job.sent.deadline_ms > self.wall_ms
            {
                assert!(job.starts > 0, "job {number} overtakes job {at}");
                job.overtaken += u32::from(latest + self.plan.slack() < self.now);
                assert!(
                    job.overtaken <= self.plan.window,
                    "the retry of job {at} waits behind more than a window"
                );
            }
        }
    }

    pub(super) fn finish(&mut self, number: usize) {
        if !matches!(self.jobs[number].state, State::Done { .. }) {
            self.jobs[number].state = State::Done { is_stored: false };
        }
    }

    /// Ends an attempt at some time `between` two others. A nack has a delay, and a release has none.
    pub(super) fn retry(&mut self, number: usize, between: [Duration; 2], delay: Option<Duration>) {
        let job = &mut self.jobs[number];
        let [earliest, latest] = between.map(|it| it + delay.unwrap_or_default());
        job.state = State::Waiting { earliest, latest };
        job.nacks = job.nacks.map(|it| it + u32::from(delay.is_some()));
        if job.starts == self.plan.max_deliveries {
            self.finish(number);
        }
    }

    pub(super) fn extend(&mut self, number: usize, time: Duration) {
        if let State::Running { until, .. } = &mut self.jobs[number].state {
            *until = (self.now + time).max(*until);
        }
    }

    pub(super) fn on_flush(&mut self) {
        for job in &mut self.jobs {
            if let State::Done { is_stored } = &mut job.state {
                *is_stored = true;
            }
        }
    }

    pub(super) fn on_seek(&mut self, now: Duration) {
        for job in &mut self.jobs {
            *job = Job::new(job.sent, now);
            // A seek erases all attempts except crashes.
            job.nacks.take_if(|_| self.plan.has_crashes);
        }
    }

    pub(super) fn on_crash(&mut self, now: Duration) {
        for job in &mut self.jobs {
            job.nacks = None;
            job.state = match job.state {
                State::Done { is_stored: true } => continue,
                State::Done { .. } | State::Unsure => State::Unsure,
                _ => State::Waiting {
                    earliest: Duration::ZERO,
                    latest: now + DELAY_MAX * job.starts.min(1),
                },
            };
        }
    }

    /// Returns a job that a free worker could have had since the time `since`.
    pub(super) fn ready(&self, since: Duration) -> Option<usize> {
        let is_done = |it: usize| matches!(self.jobs[it].state, State::Done { .. });
        let is_ready = |&it: &usize| {
            matches!(self.jobs[it].state, State::Waiting { latest, .. } if latest <= since)
                && !self.is_expired(&self.jobs[it])
                && self.predecessors(it).all(is_done)
        };
        (0..self.jobs.len())
            .find(is_ready)
            .filter(|_| !self.is_paused)
    }

    pub(super) fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.jobs.len()).filter(|&it| matches!(self.jobs[it].state, State::Running { .. }))
    }

    pub(super) fn unfinished(&self) -> Option<usize> {
        self.jobs.iter().position(|it| match it.state {
            State::Waiting { .. } => !self.is_expired(it),
            State::Running { .. } => true,
            State::Done { .. } | State::Unsure => false,
        })
    }
}
