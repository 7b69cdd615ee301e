//! The expected state of each job, from what the application has done. It knows nothing of prefetching.
//!
//! Time passes in *ticks*, which are far longer than all steps between them. Every timeout and delay ends in
//! the middle of a tick, so the model knows exactly which of them have passed.

use std::time::Duration;

use pelton::{Cancellation, DeadLetter, Delivery, Position};

use super::process::number_of;

pub(super) const TICK: Duration = Duration::from_secs(240);

/// Returns a time that ends during the last of so many ticks.
pub(super) fn within(ticks: u32) -> Duration {
    (TICK * ticks).saturating_sub(TICK / 2)
}

/// One delivery of a job to the application.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Attempt {
    pub(super) job: usize,
    serial: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Waiting {
        due: u32,
    },
    Running {
        serial: u32,
        times_out: Option<u32>,
    },
    /// A stale delivery has acked it, and a consumer may have prefetched it before that.
    AckedLate,
    Done,
    Dead,
}

/// How an attempt ends without an ack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    Nack {
        ticks: u32,
    },
    /// A release, or the close of the consumer.
    Release,
    Reject,
}

#[derive(Debug)]
pub(super) struct Job {
    pub(super) partition: usize,
    pub(super) position: Position,
    pub(super) key: u8,
    /// Its unacked messages.
    pub(super) messages: u32,
    pub(super) state: State,
    pub(super) nacks: u32,
    pub(super) deliveries: u32,
}

#[derive(Default)]
pub(super) struct Model {
    pub(super) limits: DeadLetter,
    /// The ack timeout in ticks.
    pub(super) timeout: Option<u32>,
    /// Whether a job that waits for a retry holds up the others of its key.
    pub(super) orders_keys: bool,
    pub(super) now: u32,
    pub(super) jobs: Vec<Job>,
    /// The dead letters that have not been checked yet.
    pub(super) dead: Vec<usize>,
    pub(super) receives: u32,
    /// The jobs that were removed while a consumer may have prefetched them.
    pub(super) withdrawn: u32,
}

impl Model {
    pub(super) fn receive(&mut self, partition: usize, delivery: &Delivery) -> Attempt {
        self.receives += 1;
        let (number, serial) = (number_of(delivery), self.receives);
        let job = &mut self.jobs[number];
        assert_eq!(
            (partition, delivery.position()),
            (job.partition, job.position),
            "job {number} is stored twice"
        );
        assert_eq!(
            (
                delivery.redelivery_count(),
                delivery.message_count(),
                delivery.missed()
            ),
            (job.nacks, job.messages, 0),
            "job {number}: {job:?}"
        );
        job.state = match job.state {
            State::Waiting { due } if due <= self.now => State::Running {
                serial,
                times_out: self.timeout.map(|it| self.now + it),
            },
            State::AckedLate => State::Done,
            _ => panic!("job {number} is delivered in tick {}: {job:?}", self.now),
        };
        Attempt {
            job: number,
            serial,
        }
    }

    pub(super) fn is_current(&self, attempt: Attempt) -> bool {
        matches!(self.jobs[attempt.job].state, State::Running { serial, .. } if serial == attempt.serial)
    }

    pub(super) fn ack(&mut self, attempt: Attempt) {
        let state = &mut self.jobs[attempt.job].state;
        match state {
            State::Waiting { .. } => {
                *state = State::AckedLate;
                self.withdrawn += 1;
            }
            State::Running { .. } => *state = State::Done,
            State::AckedLate | State::Done | State::Dead => {}
        }
    }

    pub(super) fn fail(&mut self, attempt: Attempt, failure: Failure) {
        if !self.is_current(attempt) {
            return;
        }
        let (job, mut due) = (&mut self.jobs[attempt.job], self.now);
        job.deliveries += 1;
        if let Failure::Nack { ticks } = failure {
            job.nacks += 1;
            due += ticks;
        }
        job.state = State::Waiting { due };
        if failure == Failure::Reject
            || (1..=job.deliveries).contains(&self.limits.max_deliveries)
            || (1..job.nacks).contains(&self.limits.max_redeliver_count)
        {
            job.state = State::Dead;
            self.dead.push(attempt.job);
        }
    }

    pub(super) fn extend(&mut self, attempt: Attempt, ticks: u32) {
        if self.is_current(attempt)
            && let State::Running {
                times_out: Some(at),
                ..
            } = &mut self.jobs[attempt.job].state
        {
            *at = (self.now + ticks).max(*at);
        }
    }

    pub(super) fn cancel(&mut self, number: usize, result: Cancellation) {
        let job = &mut self.jobs[number];
        let is_right = match job.state {
            State::Waiting { due } if due > self.now => result == Cancellation::Cancelled,
            State::Waiting { .. } => result != Cancellation::NotFound,
            State::Running { .. } => result == Cancellation::MayHaveStarted,
            State::AckedLate | State::Done | State::Dead => result == Cancellation::NotFound,
        };
        assert!(is_right, "{result:?} for job {number}: {job:?}");
        self.withdrawn += u32::from(result == Cancellation::MayHaveStarted);
        if result != Cancellation::NotFound {
            job.state = State::Done;
        }
    }

    pub(super) fn tick(&mut self) {
        self.now += 1;
        for job in 0..self.jobs.len() {
            if let State::Running { serial, times_out } = self.jobs[job].state
                && times_out == Some(self.now)
            {
                self.fail(Attempt { job, serial }, Failure::Nack { ticks: 0 });
            }
        }
    }

    /// A crash costs a job no attempt, unless it runs alone.
    pub(super) fn crash(&mut self) {
        for job in &mut self.jobs {
            match job.state {
                State::Running { .. } => job.state = State::Waiting { due: self.now },
                State::AckedLate => job.state = State::Done,
                _ => {}
            }
        }
    }

    /// Returns a job that idle workers must get.
    pub(super) fn next_due(&self) -> Option<&Job> {
        let is_retry =
            |it: &Job| it.nacks > 0 && matches!(it.state, State::Waiting { due } if due > self.now);
        let is_held_up = |job: &Job| {
            self.orders_keys && self.jobs.iter().any(|it| it.key == job.key && is_retry(it))
        };
        let is_due = |it: &&Job| matches!(it.state, State::Waiting { due } if due <= self.now);
        self.jobs.iter().filter(is_due).find(|it| !is_held_up(it))
    }

    pub(super) fn backlog_messages(&self, partition: usize) -> u64 {
        let jobs = self.jobs.iter().filter(|it| it.partition == partition);
        let unacked =
            jobs.filter(|it| matches!(it.state, State::Waiting { .. } | State::Running { .. }));
        unacked.map(|it| u64::from(it.messages)).sum()
    }
}
