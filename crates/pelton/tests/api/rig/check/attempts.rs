//! A delivery reports the nacks of its job, among which is none of an entry that was only
//! prefetched. It has the messages that are not acked.

use std::collections::BTreeSet;

use pelton::InitialPosition;

use super::Checker;
use crate::rig::event::{Event, Receiver};
use crate::rig::history::{History, State};

#[derive(Default)]
pub(super) struct Attempts {
    /// The subscriptions whose last seek may have passed messages, which one delivery reports as missed.
    moved_ahead: BTreeSet<usize>,
}

impl Checker for Attempts {
    fn check(&mut self, event: &Event, history: &History<'_>) {
        if let Event::Sought {
            sub,
            to,
            is_new,
            is_rewind: false,
        } = *event
        {
            match is_new || to == InitialPosition::Earliest {
                true => self.moved_ahead.remove(&sub),
                false => self.moved_ahead.insert(sub),
            };
        }
        let Event::Started {
            attempt,
            entry,
            ref seen,
        } = *event
        else {
            return;
        };
        let Receiver {
            sub, is_individual, ..
        } = history.attempts[attempt].by;
        let (job, topic) = (history.job(sub, entry), history.plan.topic_of(sub));
        let [least, most] = job.nacks;
        let is_right = match topic.reports_redeliveries {
            // Without a dead-letter policy, a rewind counts for all entries in the window.
            true if !is_individual && !history.plan.attempts_of(sub).exist() => true,
            true if !is_individual || job.state == State::AckedLate => seen.redeliveries <= most,
            true => (least..=most).contains(&seen.redeliveries),
            false => seen.redeliveries == 0,
        };
        assert!(is_right, "s{sub} gets {seen:?} for {job:?}");
        if let Some(messages) = job
            .messages
            .filter(|_| !seen.is_part && job.state != State::AckedLate)
        {
            assert_eq!(
                seen.messages.len(),
                messages as usize,
                "s{sub} gets {seen:?}"
            );
        }
        if seen.missed > 0 && self.moved_ahead.remove(&sub) {
            return;
        }
        if history.plan.is_exact && history.is_owed(sub, entry) && !history.plan.may_expire() {
            assert_eq!(seen.missed, 0, "s{sub} has missed nothing before {seen:?}");
        }
    }
}
