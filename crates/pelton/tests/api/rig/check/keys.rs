//! In a keyed pool, a key's job starts only after the previous one is acked or a dead letter.
//! Delayed jobs are exempt.

use std::collections::BTreeMap;

use pelton::SubscriptionKind::KeyShared;

use super::Checker;
use crate::rig::event::Event;
use crate::rig::history::{History, State};

#[derive(Default)]
pub(super) struct Keys {
    /// The entry that has started last, by subscription and key.
    last: BTreeMap<(usize, u32), usize>,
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
                let is_keyed = by.is_pool && history.plan.subs[by.sub].kind == KeyShared;
                // The rest of a batch may follow its own timeout.
                let is_rest = seen.is_part && history.job(by.sub, entry).starts > 0;
                let Some(key) = sent
                    .key
                    .filter(|_| is_keyed && sent.due.is_none() && !is_rest)
                else {
                    return;
                };
                let Some(last) = self
                    .last
                    .insert((by.sub, key), entry)
                    .filter(|&it| it != entry)
                else {
                    return;
                };
                let Some(job) = history.subs[by.sub].jobs.get(&last) else {
                    return;
                };
                assert!(
                    history.entries[last].position < sent.position,
                    "s{} starts entry {entry} after {last}",
                    by.sub
                );
                let may_be_over = match job.state {
                    State::Waiting { .. } => false,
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
