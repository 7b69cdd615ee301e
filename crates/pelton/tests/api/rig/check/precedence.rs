//! A retry of a plain pool waits behind at most one window, and a biased select serves a later pool
//! only if the earlier one has no job. This needs an exact plan without crashes or a neighbour, in which
//! the read of a retry takes less than the slack.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pelton::SubscriptionKind::Shared;

use super::Checker;
use crate::rig::event::Event;
use crate::rig::history::{History, State};

#[derive(Default)]
pub(in crate::rig) struct Precedence {
    /// The first attempts that have started since the retry of each entry was due.
    overtaken: BTreeMap<usize, u32>,
    /// The subscriptions that have a rate limit, and the last time at which one was held up.
    limited: BTreeSet<usize>,
    held_until: Duration,
}

impl Checker for Precedence {
    fn check(&mut self, event: &Event, history: &History<'_>) {
        let since = history.now.saturating_sub(history.plan.slack);
        match *event {
            Event::RateSet {
                sub, rate: Some(_), ..
            } => _ = self.limited.insert(sub),
            Event::RateSet { sub, .. }
            | Event::Paused { sub, .. }
            | Event::TakenBack { sub, .. } => {
                if matches!(event, Event::RateSet { .. }) {
                    self.limited.remove(&sub);
                }
                self.held_until = history.now;
            }
            // The next job of a key is ready only once the shard has seen the end of the last.
            Event::Settled { .. } | Event::Cancelled { .. } | Event::Written { .. }
                if history.plan.subs[0].kind != Shared =>
            {
                self.held_until = history.now
            }
            Event::Started { attempt, entry, .. } => {
                let by = history.attempts[attempt].by;
                if let Some(first) = by
                    .after
                    .filter(|it| !self.limited.contains(it) && self.held_until <= since)
                {
                    assert_eq!(
                        history.ready(first, since),
                        None,
                        "s{} overtakes a job of s{first}",
                        by.sub
                    );
                }
                let plan = &history.plan.subs[by.sub];
                if plan.kind != Shared || by.after.is_some() {
                    return;
                }
                self.overtaken
                    .retain(|&it, _| history.job(by.sub, it).is_unfinished());
                if history.job(by.sub, entry).starts == 0 {
                    for (&other, count) in &mut self.overtaken {
                        let state = history.job(by.sub, other).state;
                        let is_due =
                            matches!(state, State::Waiting { latest, .. } if latest < since);
                        let is_beside =
                            history.entries[other].partition == history.entries[entry].partition;
                        *count += u32::from(is_due && is_beside && history.is_owed(by.sub, other));
                        assert!(
                            *count <= plan.windows[0],
                            "the retry of entry {other} waits behind more than a window"
                        );
                    }
                }
                self.overtaken.insert(entry, 0);
            }
            Event::Sought { .. } => self.overtaken.clear(),
            _ => {}
        }
    }
}
