//! The state of one entry in one subscription, as the program can tell it from its own calls and
//! the clock. Where a race hides the truth, the state has bounds.

use std::time::Duration;

use crate::rig::plan::AttemptLimits;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::rig) enum State {
    /// It must not start before `earliest`, and needs no timer after `latest`.
    Waiting {
        earliest: Duration,
        latest: Duration,
    },
    Running {
        attempt: usize,
    },
    /// A delivery that may be stale has acked it, so a retry can be on its way to a consumer.
    AckedLate,
    Done,
    Dead,
    Cancelled,
    /// It can start at any time, or never.
    Unsure,
}

/// A lower and an upper bound.
pub(in crate::rig) type Bounds<T = u32> = [T; 2];

/// The end of an attempt without an ack.
pub(super) struct Failure {
    /// When the retry is due.
    pub(super) due: Bounds<Duration>,
    pub(super) nacks: Bounds,
    pub(super) deliveries: Bounds,
}

#[derive(Clone, Debug)]
pub(in crate::rig) struct Job {
    pub(in crate::rig) state: State,
    /// The attempts since the last seek.
    pub(in crate::rig) starts: u32,
    /// The failures that count towards `max_redeliver_count`, and towards `max_deliveries`.
    pub(in crate::rig) nacks: Bounds,
    pub(in crate::rig) deliveries: Bounds,
    /// The most releases that count towards its next backoff.
    pub(in crate::rig) releases: u32,
    /// Its unacked messages, if that is known.
    pub(in crate::rig) messages: Option<u32>,
    /// It may have left the backlog, whatever its state.
    pub(in crate::rig) is_optional: bool,
    /// The engine can take it back unseen, so its attempts are not followed.
    pub(in crate::rig) is_loose: bool,
    /// Whether a stale delivery has acked it, which can come before its dead letter.
    pub(in crate::rig) has_late_ack: bool,
    /// Whether a stale delivery has acked one of its messages. That can take effect after the next
    /// delivery was dispatched, which then does not show it.
    pub(in crate::rig) has_late_part: bool,
    /// How often it may have become a dead letter, and how many letters have been read.
    pub(in crate::rig) deaths: u32,
    pub(in crate::rig) letters: u32,
    /// Whether a restart may have come before its letter, which then waits until a pass reaches the job.
    pub(in crate::rig) is_letter_put_off: bool,
    /// The number of the last event that has changed what the engine stores about it.
    pub(in crate::rig) changed: u64,
}

impl Job {
    pub(super) fn new(state: State, messages: Option<u32>) -> Job {
        Job {
            state,
            starts: 0,
            nacks: [0; 2],
            deliveries: [0; 2],
            releases: 0,
            messages,
            is_optional: false,
            is_loose: false,
            has_late_ack: false,
            has_late_part: false,
            deaths: 0,
            letters: 0,
            is_letter_put_off: false,
            changed: 0,
        }
    }

    pub(in crate::rig) fn is_unfinished(&self) -> bool {
        matches!(self.state, State::Waiting { .. } | State::Running { .. })
    }

    pub(in crate::rig) fn is_finished(&self) -> bool {
        !self.is_unfinished() && self.state != State::Unsure
    }

    pub(super) fn fail(&mut self, failure: &Failure, limits: AttemptLimits) {
        for at in 0..2 {
            self.nacks[at] += failure.nacks[at];
            self.deliveries[at] += failure.deliveries[at];
        }
        let [is_dead, may_be_dead] =
            [0, 1].map(|it| limits.is_used_up(self.deliveries[it], self.nacks[it]));
        let [earliest, latest] = failure.due;
        self.deaths += u32::from(may_be_dead);
        self.state = match (is_dead, may_be_dead) {
            (true, _) => State::Dead,
            (_, true) => State::Unsure,
            _ => State::Waiting { earliest, latest },
        };
    }

    /// Allows for one more failure, which may not have happened.
    pub(super) fn may_fail(&mut self, nacks: u32, limits: AttemptLimits) {
        self.nacks[1] += nacks;
        self.deliveries[1] += 1;
        if limits.is_used_up(self.deliveries[1], self.nacks[1]) {
            self.state = State::Unsure;
            self.deaths += 1;
        }
    }
}
