//! With a limit of 1, a key's job starts only after the previous one is acked or a dead letter.
//! A delayed job takes its place in that order when it is due. The jobs without a key share one.

use std::collections::BTreeMap;

use super::Checker;
use crate::rig::event::Event;
use crate::rig::history::{Entry, History, State};

#[derive(Default)]
pub(super) struct Keys {
    /// The entry that has started last, by subscription, partition and key.
    last: BTreeMap<(usize, usize, u32), usize>,
}

impl Checker for Keys {
    fn check(&mut self, event: &Event, history: &History<'_>) {
        match *event {
            Event::Started {
                attempt,
                entry,
                ref seen,
            } => {
                let (by, sent) = (history.attempts[attempt].by, &history.entries[entry]);
                let plan = &history.plan.subs[by.sub];
                // A job that was due waits again if the clock is set back.
                let is_ordered = plan.is_keyed_pool()
                    && history.keeps_key_order(by.sub, sent.key)
                    && !(sent.due.is_some() && history.has_clock_steps);
                // The rest of a batch may follow its own timeout.
                let is_rest = seen.is_part && history.job(by.sub, entry).starts > 0;
                let Some(key) = plan
                    .limited_key(sent.key)
                    .filter(|_| is_ordered && !is_rest)
                else {
                    return;
                };
                let Some(last) = self
                    .last
                    .insert((by.sub, sent.partition, key), entry)
                    .filter(|&it| it != entry)
                else {
                    return;
                };
                let Some(job) = history.subs[by.sub].jobs.get(&last) else {
                    return;
                };
                let earlier = &history.entries[last];
                let joined = |it: &Entry| it.due.unwrap_or(it.sent);
                let is_in_order = match (earlier.due, sent.due) {
                    (None, None) => earlier.position < sent.position,
                    _ if history.has_clock_steps => return,
                    _ => {
                        !history.plan.is_exact
                            || joined(earlier) <= joined(sent) + history.plan.slack
                    }
                };
                assert!(is_in_order, "s{} starts entry {entry} after {last}", by.sub);
                let may_be_over = match job.state {
                    // A closed pool gives its job back, but a write that has the job can still ack it.
                    State::Waiting { .. } => history.is_in_pending_write(by.sub, last),
                    State::Running { attempt } => history.may_have_ended(attempt),
                    _ => true,
                };
                assert!(
                    may_be_over || !history.is_owed(by.sub, last),
                    "entry {entry} overtakes {last} in s{}: {job:?}",
                    by.sub
                );
            }
            Event::Sought { sub, .. } | Event::Doubted { sub } => {
                self.last.retain(|it, _| it.0 != sub)
            }
            // A restart repeats a key's last jobs in order.
            Event::Stopped { .. } => self.last.clear(),
            _ => {}
        }
    }
}
