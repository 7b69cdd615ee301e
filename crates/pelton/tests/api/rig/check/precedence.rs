//! A biased select serves a later pool only if the earlier one has no job, and so do workers with
//! several topics. This needs an exact plan without crashes or a neighbour.

use std::collections::BTreeSet;
use std::time::Duration;

use pelton::SubscriptionKind::Shared;

use super::Checker;
use crate::rig::event::Event;
use crate::rig::history::History;
use crate::rig::plan::Style;

#[derive(Default)]
pub(in crate::rig) struct Precedence {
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
            // The next job of a key is ready only once the shard has seen the end of the last. The
            // worker of that job waits for this, and other workers and a select do not.
            Event::Settled { .. } | Event::Cancelled { .. } | Event::Written { .. }
                if let first = &history.plan.subs[0]
                    && first.kind != Shared
                    && (first.style != Style::Workers
                        || first.members > 1
                        || matches!(event, Event::Cancelled { .. })) =>
            {
                self.held_until = history.now
            }
            Event::Started { attempt, .. } => {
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
            }
            _ => {}
        }
    }
}
