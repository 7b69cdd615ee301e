//! Events that change many jobs at once: seeks, steps of the clock and restarts.

use std::collections::BTreeMap;
use std::time::Duration;

use pelton::{Durability, InitialPosition};

use super::job::{Job, State};
use super::{History, SubHistory, TopicHistory};
use crate::rig::event::{Outcome, Seen};
use crate::rig::step::{Ending, Step};

/// It takes two crashes to find suspects. Each further one can count against any job.
const FREE_CRASHES: u32 = 2;

impl History<'_> {
    /// Returns the crashes that may have cost any job an attempt.
    pub(in crate::rig) fn counted_crashes(&self) -> u32 {
        self.crashes.saturating_sub(FREE_CRASHES)
    }

    pub(super) fn seek(&mut self, sub: usize, to: InitialPosition, is_new: bool, is_rewind: bool) {
        // A start at a position fails unless all later entries are there, or compaction has removed them.
        let is_whole =
            matches!(to, InitialPosition::At(_)) && !self.plan.topic_of(sub).is_compacted;
        let is_retained = self.plan.topic_of(sub).is_retained || is_whole;
        let (unknown, crashes) = (self.unknown_job(), self.counted_crashes());
        self.subs[sub].has_sought = true;
        if is_new {
            self.subs[sub].keys.clear();
        }
        self.begin_epoch(sub);
        let (began, flushed) = (self.subs[sub].seek_began, self.subs[sub].flushed);
        // When memory is short, a lossy subscription drops entries, and compaction then thins their batches.
        let may_be_thinned =
            self.plan.topic_of(sub).is_compacted && self.plan.subs[sub].keep_newest.is_some();
        for (&serial, job) in &mut self.subs[sub].jobs {
            let entry = &self.entries[serial];
            let mut is_ahead = match (to, entry.position) {
                (InitialPosition::Earliest, _) => Some(true),
                (InitialPosition::At(first), Some(position)) => Some(position >= first),
                // A handler can report an entry during the seek. That may have been stored on
                // either side of the end that the seek has found.
                (_, position) => position.filter(|_| entry.placed < began).map(|_| false),
            };
            let is_waiting =
                matches!(job.state, State::Waiting { .. }) && !job.is_optional && !is_new;
            let mut may_lack_parts = may_be_thinned;
            if is_rewind && is_ahead == Some(false) {
                // A rewind leaves an earlier batch as it was, so its acked messages need not come again.
                may_lack_parts |= entry.messages > 1 && job.messages != Some(entry.messages);
                // It comes again unless the shard had its ack.
                let is_acked = job.state == State::Done && job.changed <= flushed;
                is_ahead = (is_waiting || is_acked).then_some(is_waiting);
            }
            let is_kept = (is_retained || is_waiting) && entry.producer.is_some();
            let state = match is_ahead {
                Some(false) => State::Done,
                Some(true) if is_kept && entry.outcome != Outcome::Pending => State::Waiting {
                    earliest: Duration::ZERO,
                    latest: self
                        .now
                        .max(entry.due.map_or(self.now, |it| it + self.wall_lag)),
                },
                _ => State::Unsure,
            };
            // A seek erases all attempts except crashes.
            *job = Job {
                state,
                messages: (is_kept && !may_lack_parts).then_some(entry.messages),
                is_optional: is_ahead != Some(true) || !is_kept,
                is_loose: false,
                deaths: job.deaths + crashes + u32::from(job.is_unfinished() && job.starts > 0),
                letters: job.letters,
                ..unknown.clone()
            };
        }
    }

    pub(super) fn doubt(&mut self, sub: usize) {
        (self.subs[sub].keys.values_mut()).for_each(|it| it.is_doubted = true);
        self.begin_epoch(sub);
        for job in self.subs[sub].jobs.values_mut() {
            (job.state, job.messages, job.is_optional) = (State::Unsure, None, true);
            job.nacks = [0, job.nacks[1] + 1];
        }
    }

    /// Makes all deliveries of a subscription void, so that not even their acks count.
    fn begin_epoch(&mut self, sub: usize) {
        self.subs[sub].epoch += 1;
        for attempt in self.attempts.iter_mut().filter(|it| it.by.sub == sub) {
            attempt.is_stale = true;
        }
    }

    /// Delays follow the wall clock.
    pub(super) fn step_clock(&mut self, ms: i64) {
        let back = Duration::from_millis(ms.min(0).unsigned_abs());
        self.has_clock_steps = true;
        self.wall_lag += back;
        self.delay_resumes(back);
        for job in self.subs.iter_mut().flat_map(|it| it.jobs.values_mut()) {
            if let State::Waiting { earliest, latest } = &mut job.state {
                (*earliest, *latest) = (Duration::ZERO, latest.saturating_add(back));
            }
        }
        // The TTL of an entry whose time lies in the future counts from that of a later one.
        for entry in &mut self.entries {
            entry.expires_ms[0] = entry.expires_ms[0].saturating_sub(back.as_millis() as u64);
        }
    }

    /// Returns whether steps back may have put the wall clock before an entry's delivery time, at
    /// `since` or later.
    pub(in crate::rig) fn may_be_delayed_again(&self, entry: usize, since: Duration) -> bool {
        !self.wall_lag.is_zero() && self.latest_due(entry).is_some_and(|it| since < it)
    }

    /// Returns when a delayed entry is due at the latest, after the steps back so far.
    pub(super) fn latest_due(&self, entry: usize) -> Option<Duration> {
        Some(self.entries[entry].due? + self.wall_lag + Duration::from_millis(2))
    }

    /// Drops all that is known about a topic, which starts empty.
    pub(super) fn forget(&mut self, topic: usize) {
        for &entry in &self.topics[topic].entries {
            self.entries[entry].may_be_lost = true;
        }
        let has_copies = self.topics[topic].has_copies;
        self.topics[topic] = TopicHistory {
            has_copies,
            ..TopicHistory::new(self.plan, topic)
        };
        self.copies.retain(|it, _| it.0 != topic);
        for (sub, _) in self.plan.subs_of(topic) {
            self.begin_epoch(sub);
            self.subs[sub] = SubHistory {
                epoch: self.subs[sub].epoch,
                ..SubHistory::default()
            };
        }
    }

    pub(super) fn stop(&mut self, ending: Ending, is_clean: bool, failed_syncs: &[usize]) {
        self.restarts += 1;
        self.crashes += u32::from(!is_clean);
        let is_crash_counted = !is_clean && self.crashes > FREE_CRASHES;
        for (topic, plan) in self.plan.topics.iter().enumerate() {
            if plan.durability == Durability::Memory {
                self.forget(topic);
                continue;
            }
            // A failed sync loses entries as a power cut does, however the process ends. The kernel
            // marks their pages clean without having written them, and recovery reads the disk.
            let loses_unsynced = ending == Ending::PowerCut || failed_syncs.contains(&topic);
            let loses_cache = loses_unsynced && plan.durability == Durability::Written;
            for &entry in &self.topics[topic].entries {
                let entry = &mut self.entries[entry];
                entry.is_synced |= is_clean;
                entry.may_be_lost |= loses_cache && !entry.is_synced;
            }
            for (sub, _) in self.plan.subs_of(topic) {
                self.stop_sub(sub, is_clean, loses_cache, is_crash_counted);
            }
        }
        self.is_broken = false;
    }

    fn stop_sub(&mut self, at: usize, is_clean: bool, loses_cache: bool, is_crash_counted: bool) {
        let (plan, limits) = (&self.plan.subs[at], self.plan.attempts_of(at));
        // Attempts are stored only with a limit, and not on a full disk.
        let stores_attempts = limits.exist() && !self.plan.has(Step::FillDisk);
        self.begin_epoch(at);
        let sub = &mut self.subs[at];
        if is_clean && !plan.forwards() {
            (sub.flushed, sub.synced) = (self.count, self.count);
        }
        let stored = if loses_cache { sub.synced } else { sub.flushed };
        for job in sub.jobs.values_mut() {
            let is_durable = job.state == State::Cancelled && !loses_cache;
            let is_stored = job.changed <= stored || is_durable;
            if !is_stored || !stores_attempts {
                (job.nacks[0], job.deliveries[0]) = (0, 0);
            }
            job.messages.take_if(|_| !is_stored);
            job.is_letter_put_off |= job.state == State::Dead && job.changed > sub.quiet;
            // A letter that was put off can be stored after any quiet moment, so this end too can come before its ack.
            let may_repeat = job.changed > sub.quiet || job.is_letter_put_off;
            job.deaths += u32::from(job.deaths > 0 && may_repeat);
            let was = job.state;
            job.state = match was {
                State::Waiting { latest, .. }
                    if job.starts > 0 && !(is_stored && stores_attempts) =>
                {
                    // An earlier retry's longer delay may be the one that is stored.
                    let (earliest, longest) = (
                        Duration::ZERO,
                        self.now + 3 * self.plan.tick + plan.backoff_after(u32::MAX),
                    );
                    State::Waiting {
                        earliest,
                        latest: latest.max(longest),
                    }
                }
                State::Running { .. } => State::Waiting {
                    earliest: Duration::ZERO,
                    latest: self.now + self.wall_lag + plan.backoff_after(u32::MAX),
                },
                State::AckedLate if is_stored => State::Done,
                State::Dead if !stores_attempts => State::Unsure,
                State::Waiting { .. } => was,
                _ if is_stored => was,
                _ => State::Unsure,
            };
            if let State::Running { attempt } = was {
                let may_time_out = self.attempts[attempt].until < self.now + self.plan.slack;
                if is_clean || may_time_out {
                    job.may_fail(may_time_out.into(), limits);
                }
            }
            if is_crash_counted && limits.exist() && !job.is_finished() {
                job.may_fail(1, limits);
            }
        }
    }

    /// Continues from the backlogs that a restart has found.
    pub(super) fn adopt(&mut self, backlogs: &[BTreeMap<usize, Seen>]) {
        for (sub, backlog) in self.subs.iter_mut().zip(backlogs) {
            for (serial, job) in &mut sub.jobs {
                (job.is_optional, job.is_loose) = (false, false);
                (job.changed, job.state) = (0, State::Done);
                if backlog.contains_key(serial) {
                    let (earliest, latest) = (Duration::ZERO, self.now + self.plan.tick);
                    job.state = State::Waiting { earliest, latest };
                    let entry = &mut self.entries[*serial];
                    entry.outcome = Outcome::Stored(entry.position.unwrap());
                    entry.expires_ms[0] = u64::MAX;
                }
            }
        }
    }
}
