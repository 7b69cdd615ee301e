//! A job becomes a dead letter once, and exactly if it is rejected or has used up its attempts.

use super::Checker;
use crate::rig::event::{Event, Moment};
use crate::rig::history::{History, State};
use crate::rig::process::Process;

pub(super) struct Letters;

impl Checker for Letters {
    fn check(&mut self, event: &Event, history: &History<'_>) {
        // A letter does not tell from which copy of an entry it comes.
        if let Event::Letter { sub, ref seen } = *event
            && !history.topics[history.plan.subs[sub].topic].has_copies
            && let Some(job) = history.subs[sub].jobs.get(&seen.serial())
        {
            let may_have_ended =
                matches!(job.state, State::Running { attempt } if history.may_have_ended(attempt));
            assert!(
                job.letters < job.deaths + u32::from(may_have_ended),
                "s{sub} has the dead letter {seen:?} for {job:?}"
            );
        }
    }

    fn probe(&mut self, moment: &Moment, history: &History<'_>, _: &mut Process<'_>) {
        if !matches!(moment, Moment::Drained | Moment::Quiet) {
            return;
        }
        for (at, sub) in history.subs.iter().enumerate() {
            if history.plan.keeps_letters(at)
                && !history.topics[history.plan.subs[at].topic].has_copies
            {
                for (&entry, job) in sub.jobs.iter().filter(|it| it.1.state == State::Dead) {
                    let is_due = matches!(moment, Moment::Drained)
                        || (job.changed <= sub.quiet && !job.is_letter_put_off);
                    let is_missing =
                        job.letters == 0 && !job.has_late_ack && history.is_owed(at, entry);
                    assert!(
                        !(is_due && is_missing),
                        "s{at} has no dead letter for entry {entry}: {job:?}"
                    );
                }
            }
        }
    }
}
