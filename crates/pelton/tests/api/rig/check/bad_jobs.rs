//! Beside any bad jobs of `Workers`, every sound job runs and none becomes a dead letter.
//!
//! `Loss` finds a job that never runs. A sound job still loses an attempt to what is no job's
//! fault: a crash, or a program that drops its workers or does not poll them in time.

use std::collections::BTreeSet;

use super::Checker;
use crate::rig::event::{Event, How};
use crate::rig::history::History;
use crate::rig::plan::Style;

#[derive(Default)]
pub(super) struct BadJobs {
    /// The attempts of sound jobs that have not succeeded in time, by subscription, serial and
    /// number.
    unlucky: BTreeSet<(usize, usize, usize)>,
}

impl Checker for BadJobs {
    fn check(&mut self, event: &Event, history: &History<'_>) {
        let name = |number: usize| {
            let attempt = &history.attempts[number];
            let is_job = history.plan.subs[attempt.by.sub].style == Style::Workers;
            is_job.then(|| (attempt.by.sub, attempt.labels[0].serial, number))
        };
        match *event {
            Event::Started { attempt, .. } => self.unlucky.extend(name(attempt)),
            Event::Settled {
                attempt,
                how: How::Ack | How::Postpone(_) | How::Refused,
            } if history.is_current(attempt) => {
                name(attempt).inspect(|it| _ = self.unlucky.remove(it));
            }
            Event::Letter { sub, ref seen } if history.plan.subs[sub].style == Style::Workers => {
                let (serial, limits) = (seen.serial(), history.plan.attempts_of(sub));
                let lost = self
                    .unlucky
                    .range((sub, serial, 0)..(sub, serial + 1, 0))
                    .count() as u32
                    + history.counted_crashes();
                let is_sound = history.entries[serial].fate.is_sound();
                assert!(
                    !is_sound || limits.is_used_up(lost, lost),
                    "s{sub} blames the sound job {seen:?}"
                );
            }
            _ => {}
        }
    }
}
