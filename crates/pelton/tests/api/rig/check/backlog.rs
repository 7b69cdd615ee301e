//! The statistics count exactly the unfinished jobs, and during a pause exactly the running ones.
//! This needs an exact plan.

use super::Checker;
use crate::rig::event::Moment;
use crate::rig::history::{History, State};
use crate::rig::process::Process;

pub(in crate::rig) struct Backlog;

/// Returns the least and the most messages in the jobs of a subscription that are running, or else
/// unfinished.
pub(super) fn count(sub: usize, only_running: bool, history: &History<'_>) -> [u64; 2] {
    let mut sum = [0; 2];
    for (&entry, job) in &history.subs[sub].jobs {
        let (is_sure, may_count) = match job.state {
            State::Running { attempt } => (history.is_current(attempt), true),
            State::Waiting { .. } => (!only_running, !only_running),
            State::Dead => (false, job.is_letter_put_off && !only_running),
            state => (false, state == State::Unsure && !only_running),
        };
        let all = history.entries[entry].messages;
        sum[0] += u64::from(job.messages.unwrap_or(1))
            * u64::from(is_sure && history.is_owed(sub, entry));
        sum[1] += u64::from(job.messages.unwrap_or(all)) * u64::from(may_count);
    }
    sum
}

impl Checker for Backlog {
    fn probe(&mut self, moment: &Moment, history: &History<'_>, process: &mut Process<'_>) {
        for sub in (0..history.subs.len()).filter(|&it| history.plan.subs[it].keep_newest.is_none())
        {
            let (found, [least, most]) = match moment {
                Moment::Quiet => (
                    process.total(sub, |it| it.backlog_messages),
                    count(sub, false, history),
                ),
                // Nothing is on offer, so all that was offered has been taken or recalled.
                Moment::Rested { .. } if history.subs[sub].is_paused => (
                    process.total(sub, |it| it.unacked_messages),
                    count(sub, true, history),
                ),
                _ => continue,
            };
            assert!(
                (least..=most).contains(&found),
                "s{sub} counts {found} messages instead of {least} to {most}"
            );
        }
    }
}
