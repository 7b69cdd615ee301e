//! An atomic write is stored whole or not at all, only with the latest delivery of each input, and
//! fails only for a cause. A restart finds exactly the jobs that were not finished.

use std::collections::{BTreeMap, BTreeSet};

use pelton::error::WriteError;
use pelton::pipeline::StoredWrite;

use super::Checker;
use crate::rig::event::{Event, Seen};
use crate::rig::history::{History, State};

#[derive(Default)]
pub(super) struct Atomic {
    /// The writes that had a stale input at their commit.
    doomed: BTreeSet<usize>,
    /// The writers that have a cause to be refused, and the first write at which each has stopped.
    refusable: BTreeSet<usize>,
    stopped: BTreeMap<usize, usize>,
    seeking: BTreeSet<usize>,
    /// The writes whose outcome a crash has hidden.
    hidden: Vec<Hidden>,
}

struct Hidden {
    write: usize,
    /// Its inputs that a restart finds if it is lost, and those that it lacks if it is stored.
    kept: Vec<usize>,
    taken: Vec<usize>,
}

impl Atomic {
    fn check_stored(&self, write: usize, history: &History<'_>) {
        assert!(
            !self.doomed.contains(&write),
            "write {write} is stored with a stale input"
        );
        let mut inputs = history.writes[write].inputs.iter();
        assert!(
            !inputs.any(|&it| history.attempts[it].is_repeated),
            "an input of write {write} was delivered again"
        );
    }

    fn check_result(
        &mut self,
        number: usize,
        result: &Result<StoredWrite, WriteError>,
        history: &History<'_>,
    ) {
        let write = &history.writes[number];
        let is_safe = |&it: &usize| {
            let attempt = &history.attempts[it];
            let is_kept = history.is_owed(attempt.by.sub, attempt.entry)
                && !self.seeking.contains(&attempt.by.sub);
            is_kept && history.is_current(it)
        };
        let has_cause = match result {
            Ok(_) => {
                self.check_stored(number, history);
                self.stopped
                    .get(&write.writer)
                    .is_none_or(|&it| it > number)
            }
            Err(WriteError::Conflict) => !write.inputs.iter().all(is_safe),
            Err(error @ WriteError::Refused { .. }) => {
                // Writers can wait for each other at a quota.
                let is_cycle = history.plan.is_tight() && error.to_string().contains("quota");
                history.is_broken || is_cycle || self.refusable.contains(&write.writer)
            }
            Err(_) => history.is_broken,
        };
        assert!(has_cause, "write {number} gives {result:?}: {write:?}");
        if let Err(WriteError::Unknown { .. }) = result {
            let is_recent = |&it: &usize| {
                history.attempts[it].epoch == history.subs[history.attempts[it].by.sub].epoch
            };
            let taken = Vec::from_iter(write.inputs.iter().copied().filter(is_recent));
            let is_kept = |&it: &usize| {
                let attempt = &history.attempts[it];
                let is_owed = history.is_owed(attempt.by.sub, attempt.entry);
                is_owed
                    && !attempt.is_repeated
                    && history.job(attempt.by.sub, attempt.entry).is_unfinished()
            };
            let kept = taken.iter().copied().filter(is_kept).collect();
            self.hidden.push(Hidden {
                write: number,
                kept,
                taken,
            });
        }
        if !matches!(result, Ok(_) | Err(WriteError::Conflict)) {
            self.stopped.entry(write.writer).or_insert(number);
        }
    }

    fn check_restart(&mut self, backlogs: &[BTreeMap<usize, Seen>], history: &History<'_>) {
        let is_found = |&it: &usize| {
            backlogs[history.attempts[it].by.sub].contains_key(&history.attempts[it].entry)
        };
        for Hidden { write, kept, taken } in std::mem::take(&mut self.hidden) {
            let outputs = &history.writes[write].outputs;
            let stored = outputs
                .iter()
                .filter(|it| backlogs.iter().any(|all| all.contains_key(it)))
                .count();
            // A write whose id is a duplicate stores only its acks.
            let may_be_empty = outputs
                .first()
                .is_none_or(|&it| history.entries[it].id.is_some());
            if stored > 0 || !kept.iter().all(is_found) {
                let is_whole = stored == outputs.len() || (stored == 0 && may_be_empty);
                assert!(
                    is_whole && !taken.iter().any(is_found),
                    "write {write} is split"
                );
                self.check_stored(write, history);
            }
        }
        for (sub, backlog) in backlogs.iter().enumerate() {
            for (entry, job) in &history.subs[sub].jobs {
                match backlog.contains_key(entry) {
                    true => assert!(
                        !job.is_finished(),
                        "s{sub} has entry {entry} again: {job:?}"
                    ),
                    false => assert!(
                        !job.is_unfinished() || !history.is_owed(sub, *entry),
                        "s{sub} has lost entry {entry}: {job:?}"
                    ),
                }
            }
        }
    }
}

impl Checker for Atomic {
    fn check(&mut self, event: &Event, history: &History<'_>) {
        match *event {
            Event::Committed { write: number } => {
                let write = &history.writes[number];
                let is_stale = |&it: &usize| {
                    let (attempt, sub) = (
                        &history.attempts[it],
                        &history.subs[history.attempts[it].by.sub],
                    );
                    let job = sub.jobs.get(&attempt.entry);
                    attempt.is_stale
                        || job.is_some_and(|it| {
                            it.state == State::AckedLate && it.changed <= sub.flushed
                        })
                };
                if write.inputs.iter().any(is_stale) {
                    self.doomed.insert(number);
                }
                let is_too_late =
                    |&it: &usize| history.entries[it].due > Some(history.now + history.plan.tick);
                if write.outputs.iter().any(is_too_late) {
                    self.refusable.insert(write.writer);
                }
            }
            Event::Written { write, ref result } => self.check_result(write, result, history),
            Event::Fenced => self.refusable.extend(0..=history.handles),
            Event::SeekBegun { sub } => _ = self.seeking.insert(sub),
            Event::Sought { sub, .. } | Event::Doubted { sub } => _ = self.seeking.remove(&sub),
            Event::Found { ref backlogs } => self.check_restart(backlogs, history),
            _ => {}
        }
    }
}
