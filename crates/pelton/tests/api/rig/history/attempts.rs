//! How attempts start and end.

use std::time::Duration;

use pelton::error::WriteError;
use pelton::pipeline::StoredWrite;

use super::History;
use super::job::{Bounds, Failure, State};
use crate::rig::event::{How, Receiver, Seen};
use crate::rig::label::Label;
use crate::rig::plan::Style;

const TIMEOUT_LATE_MAX: Duration = Duration::from_millis(100);

/// One delivery of a job to the program.
#[derive(Debug)]
pub(in crate::rig) struct Attempt {
    pub(in crate::rig) by: Receiver,
    pub(in crate::rig) entry: usize,
    /// Its unacked messages.
    pub(in crate::rig) labels: Vec<Label>,
    /// The subscription's epoch at its start.
    pub(in crate::rig) epoch: u32,
    /// It may time out from then on.
    pub(in crate::rig) until: Duration,
    /// The engine has certainly taken it back.
    pub(in crate::rig) is_stale: bool,
    /// Its job has started again, without a seek or a restart in between.
    pub(in crate::rig) is_repeated: bool,
    pub(in crate::rig) is_in_write: bool,
    /// Its consumer has closed, so its ack may not count.
    is_orphan: bool,
    /// It may have timed out unseen before a `retry_now`, which has then ended its backoff.
    pub(super) may_skip_backoff: bool,
}

impl History<'_> {
    /// Adds an attempt that is about to start. If the previous one may have ended unseen, it has.
    pub(in crate::rig) fn begin(&mut self, by: Receiver, entry: usize, seen: &Seen) -> usize {
        if let State::Running { attempt } = self.job(by.sub, entry).state {
            self.attempts[attempt].is_repeated = true;
            if self.attempts[attempt].is_in_write {
                self.give_back(attempt);
            } else if self.attempts[attempt].until <= self.now {
                self.time_out(attempt);
            }
        }
        for &input in self
            .writes
            .iter()
            .rev()
            .take_while(|it| it.result.is_none())
            .flat_map(|it| &it.inputs)
        {
            let earlier = &mut self.attempts[input];
            earlier.is_repeated |= (earlier.by.sub, earlier.entry, earlier.epoch)
                == (by.sub, entry, self.subs[by.sub].epoch);
        }
        self.attempts.push(Attempt {
            by,
            entry,
            labels: seen.labels().collect(),
            epoch: self.subs[by.sub].epoch,
            until: by.timeout.map_or(Duration::MAX, |it| self.now + it),
            is_stale: false,
            is_repeated: false,
            is_in_write: false,
            is_orphan: false,
            may_skip_backoff: false,
        });
        self.attempts.len() - 1
    }

    /// Returns whether an attempt is the one that runs its job, unless it has timed out unseen.
    pub(in crate::rig) fn is_running(&self, attempt: usize) -> bool {
        let Attempt { by, entry, .. } = self.attempts[attempt];
        let job = self.subs[by.sub].jobs.get(&entry);
        job.is_some_and(|it| it.state == State::Running { attempt })
    }

    /// Returns whether a call that is made now certainly reaches the engine before any timeout.
    pub(in crate::rig) fn is_current(&self, attempt: usize) -> bool {
        self.is_running(attempt) && self.attempts[attempt].until > self.now + self.plan.slack
    }

    /// Returns whether the job is an input of a write whose outcome is not known yet.
    pub(in crate::rig) fn is_in_pending_write(&self, sub: usize, entry: usize) -> bool {
        let pending = self.writes.iter().filter(|it| it.result.is_none());
        let mut inputs = pending
            .flat_map(|it| &it.inputs)
            .map(|&it| &self.attempts[it]);
        inputs.any(|it| (it.by.sub, it.entry) == (sub, entry))
    }

    /// Returns whether a running attempt may have finished its job unseen: in a write, or by timing
    /// out for the last time.
    pub(in crate::rig) fn may_have_ended(&self, attempt: usize) -> bool {
        let Attempt {
            by,
            entry,
            until,
            is_in_write,
            ..
        } = self.attempts[attempt];
        let job = self.job(by.sub, entry);
        let is_last = self
            .plan
            .attempts_of(by.sub)
            .is_used_up(job.deliveries[1] + 1, job.nacks[1] + 1);
        is_in_write || (is_last && until <= self.now)
    }

    /// Returns whether the job of an attempt may be on its way to the dead-letter topic.
    pub(in crate::rig) fn has_unread_letter(&self, attempt: usize) -> bool {
        let Attempt { by, entry, .. } = self.attempts[attempt];
        let job = self.subs[by.sub].jobs.get(&entry);
        job.is_some_and(|it| it.state == State::Dead && it.changed > self.subs[by.sub].quiet)
    }

    pub(super) fn end_overdue_attempts(&mut self) {
        if self.plan.is_exact {
            let limit = self.now.saturating_sub(TIMEOUT_LATE_MAX + self.plan.slack);
            while let Some(&(until, attempt)) = self.timeouts.first()
                && until <= limit
            {
                self.timeouts.pop_first();
                if self.is_running(attempt) {
                    self.time_out(attempt);
                }
            }
        }
    }

    pub(super) fn start(&mut self, attempt: usize, seen: &Seen) {
        let Attempt { by, entry, .. } = self.attempts[attempt];
        self.charge_key(by.sub, entry);
        let (topic, limits) = (self.plan.topic_of(by.sub), self.plan.attempts_of(by.sub));
        let job = self.subs[by.sub].jobs.get_mut(&entry).unwrap();
        // What has outlasted one power cut outlasts the next.
        let sent = &mut self.entries[entry];
        sent.is_synced |= std::mem::take(&mut sent.may_be_lost);
        job.starts += 1;
        job.is_loose |= seen.is_part || !by.is_individual;
        if job.is_loose {
            (job.state, job.messages) = (State::Unsure, None);
            (job.nacks[0], job.deliveries[0]) = (0, 0);
            return job.may_fail(1, limits);
        }
        if job.state == State::AckedLate {
            return;
        }
        if topic.reports_redeliveries {
            job.nacks = [seen.redeliveries; 2];
        }
        job.state = State::Running { attempt };
        job.messages = (!job.has_late_part).then_some(seen.messages.len() as u32);
        self.timeouts
            .insert((self.attempts[attempt].until, attempt));
    }

    pub(super) fn settle(&mut self, attempt: usize, how: How) {
        let Attempt {
            by,
            entry,
            epoch,
            until,
            ..
        } = self.attempts[attempt];
        let (is_current, is_running) = (self.is_current(attempt), self.is_running(attempt));
        if how == How::AckPart {
            self.attempts[attempt].labels.pop();
        }
        if epoch != self.subs[by.sub].epoch || !self.subs[by.sub].jobs.contains_key(&entry) {
            return;
        }
        let (now, sub) = (self.now, &self.plan.subs[by.sub]);
        let backoff = self.backoff(attempt);
        let is_whole = !sub.by_message && sub.is_manual();
        let is_orphan = self.attempts[attempt].is_orphan;
        if !is_running && !matches!(how, How::Ack | How::AckLater | How::AckPart | How::Reject) {
            return;
        }
        let limits = self.plan.attempts_of(by.sub);
        let job = self.change(by.sub, entry);
        let (delay, nacks) = match how {
            How::Nack => (backoff, 1),
            How::NackAfter(delay) => ([delay; 2], 1),
            How::Error => ([backoff[0] / 2, backoff[1]], 1),
            How::Refused => {
                return self.fail(attempt, [backoff[0] / 2, backoff[1]], [0; 2], [0; 2]);
            }
            How::Release => {
                job.releases += 1;
                ([Duration::ZERO, sub.release_backoff(job.releases - 1)], 0)
            }
            How::Postpone(delay) => return self.fail(attempt, [delay; 2], [0; 2], [0; 2]),
            How::Extend(time) => {
                // Unless it is certain to come in time, the earlier time stays the bound.
                self.timeouts.remove(&(until, attempt));
                if is_current {
                    self.attempts[attempt].until = until.max(now + time);
                    self.timeouts.insert((until.max(now + time), attempt));
                }
                return;
            }
            How::Reject => {
                job.deaths += u32::from(is_running || job.is_loose);
                if is_running {
                    job.state = if is_current {
                        State::Dead
                    } else {
                        State::Unsure
                    };
                    job.nacks[1] += 1;
                    job.deliveries[1] += 1;
                }
                return;
            }
            How::AckPart => {
                job.messages = job.messages.filter(|_| is_current).map(|it| it - 1);
                job.is_optional |= !is_current;
                job.has_late_part |= !is_current;
                return;
            }
            How::AckLater => {
                job.has_late_ack = true;
                if !job.is_finished() {
                    (job.state, job.messages, job.is_loose) = (State::Unsure, None, true);
                    job.may_fail(1, limits);
                }
                return;
            }
            How::Ack => {
                job.has_late_ack |= !is_current;
                let may_time_out = !is_current && matches!(job.state, State::Running { .. });
                match job.state {
                    _ if is_current => job.state = State::Done,
                    State::Done | State::Dead | State::Cancelled => {}
                    _ if is_orphan || (job.is_loose && !is_whole) => job.is_optional = true,
                    _ => job.state = State::AckedLate,
                }
                // The attempt that was running may have timed out before the ack came.
                if may_time_out {
                    job.nacks[1] += 1;
                    job.deliveries[1] += 1;
                    job.deaths += 1;
                }
                return;
            }
        };
        self.fail(attempt, delay, [nacks; 2], [1; 2]);
    }

    /// Returns the backoff after a nack of an attempt.
    fn backoff(&self, attempt: usize) -> Bounds<Duration> {
        let Attempt { by, entry, .. } = self.attempts[attempt];
        (self.job(by.sub, entry).nacks).map(|it| self.plan.subs[by.sub].backoff_after(it))
    }

    /// Returns the earliest time of the retry if an attempt times out.
    fn earliest_after_timeout(&self, attempt: usize) -> Duration {
        let of = &self.attempts[attempt];
        of.until + self.backoff(attempt)[0] * u32::from(!of.may_skip_backoff)
    }

    /// Ends a running attempt now, unless its timeout has come first.
    pub(super) fn fail(
        &mut self,
        attempt: usize,
        delay: Bounds<Duration>,
        nacks: Bounds,
        deliveries: Bounds,
    ) {
        let mut failure = Failure {
            due: delay.map(|it| self.now + it),
            nacks,
            deliveries,
        };
        if !self.is_current(attempt) {
            let backoff = self.backoff(attempt);
            failure.due[0] = failure.due[0].min(self.earliest_after_timeout(attempt));
            failure.due[1] = failure.due[1].max(self.now + self.plan.slack + backoff[1]);
            (failure.nacks[1], failure.deliveries[1]) = (1, 1);
        }
        self.end(attempt, &failure);
    }

    fn time_out(&mut self, attempt: usize) {
        let (until, backoff) = (self.attempts[attempt].until, self.backoff(attempt));
        let failure = Failure {
            due: [
                self.earliest_after_timeout(attempt),
                until + TIMEOUT_LATE_MAX + backoff[1],
            ],
            nacks: [1; 2],
            deliveries: [1; 2],
        };
        self.end(attempt, &failure);
    }

    /// Ends the attempt of a write that has failed. No promise says how that counts.
    fn give_back(&mut self, attempt: usize) {
        let failure = Failure {
            due: [Duration::ZERO, self.now + self.backoff(attempt)[1]],
            nacks: [0, 1],
            deliveries: [0, 1],
        };
        self.end(attempt, &failure);
    }

    fn end(&mut self, attempt: usize, failure: &Failure) {
        let Attempt { by, entry, .. } = self.attempts[attempt];
        let limits = self.plan.attempts_of(by.sub);
        self.attempts[attempt].is_stale = true;

        // The wall clock may have been set back to before the entry's delivery time.
        let delivery = self.entries[entry].due.map(|it| it + self.wall_lag);
        let [earliest, latest] = failure.due;
        let due = [earliest, latest.max(delivery.unwrap_or_default())];
        (self.change(by.sub, entry)).fail(&Failure { due, ..*failure }, limits);
    }

    /// Marks the attempt that runs a job as stale, if there is one.
    pub(super) fn interrupt(&mut self, sub: usize, entry: usize) {
        if let State::Running { attempt } = self.job(sub, entry).state {
            self.attempts[attempt].is_stale = true;
        }
    }

    pub(super) fn take_back(&mut self, sub: usize, members: &[usize], is_nack: bool) {
        for attempt in 0..self.attempts.len() {
            if !members.contains(&self.attempts[attempt].by.member) {
                continue;
            }
            self.attempts[attempt].is_orphan |= !is_nack;
            if self.attempts[attempt].is_in_write && self.is_running(attempt) {
                self.give_back(attempt);
            } else if self.is_running(attempt) {
                let longest = self.backoff(attempt)[1] * u32::from(is_nack);
                // No promise says whether dropping `Workers` uses an attempt.
                let least = u32::from(self.plan.subs[sub].style != Style::Workers);
                self.fail(
                    attempt,
                    [Duration::ZERO, longest],
                    [is_nack.into(); 2],
                    [least, 1],
                );
            }
        }
        // Without a dead-letter policy, a consumer does not tell the engine what it has only
        // prefetched.
        if is_nack && !self.plan.attempts_of(sub).exist() {
            let longest = self.now + self.plan.subs[sub].backoff_after(u32::MAX);
            for job in self.subs[sub].jobs.values_mut() {
                job.nacks[1] += 1;
                if let State::Waiting { latest, .. } = &mut job.state {
                    *latest = longest.max(*latest);
                }
            }
        }
        // The ack of a handler takes effect only once its outputs are stored.
        if self.plan.subs[sub].forwards() {
            let (synced, limits) = (self.subs[sub].synced, self.plan.attempts_of(sub));
            for job in self.subs[sub].jobs.values_mut() {
                if job.state == State::Done && job.changed > synced {
                    job.state = State::Unsure;
                    job.may_fail(0, limits);
                }
            }
        }
    }

    pub(super) fn end_write(&mut self, write: usize, result: &Result<StoredWrite, WriteError>) {
        self.writes[write].result = Some(result.clone());
        for input in self.writes[write].inputs.clone() {
            let Attempt {
                by, entry, epoch, ..
            } = self.attempts[input];
            if epoch != self.subs[by.sub].epoch || !self.subs[by.sub].jobs.contains_key(&entry) {
                continue;
            }
            let is_running = self.is_running(input);
            let job = self.subs[by.sub].jobs.get_mut(&entry).unwrap();
            match result {
                // The write has stored the ack.
                Ok(_) if job.state != State::Cancelled => {
                    (job.state, job.changed) = (State::Done, 0)
                }
                Err(WriteError::Unknown { .. }) => job.is_optional = true,
                _ => {}
            }
            if is_running && result.is_err() {
                self.give_back(input);
            }
        }
    }
}
