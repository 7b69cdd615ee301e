//! Which jobs a free worker could start.

use std::collections::BTreeMap;
use std::time::Duration;

use pelton::SubscriptionKind::KeyShared;

use super::{History, Job, State};

/// A key with this many jobs in backoff starts only retries.
const BACKING_OFF_MAX: usize = 100;

impl History<'_> {
    /// Returns a job that a free worker could have had since the time `since`.
    pub(in crate::rig) fn ready(&self, sub: usize, since: Duration) -> Option<usize> {
        self.all_ready(sub, since).next()
    }

    pub(in crate::rig) fn all_ready(
        &self,
        sub: usize,
        since: Duration,
    ) -> impl Iterator<Item = usize> {
        let is_due =
            move |it: &Job| matches!(it.state, State::Waiting { latest, .. } if latest <= since);
        let (known, plan) = (&self.subs[sub], &self.plan.subs[sub]);
        // For each key, the jobs that may take one of its places, and those that may be in backoff.
        let mut busy = BTreeMap::<u32, (usize, usize)>::new();
        for (&entry, job) in known.jobs.iter().filter(|_| plan.kind == KeyShared) {
            if job.starts > 0
                && !job.is_finished()
                && !is_due(job)
                && let Some(key) = plan.limited_key(self.entries[entry].key)
            {
                let has_left = self.key_concurrency(sub, key) > 1
                    && matches!(job.state, State::Waiting { .. });
                let counts = busy.entry(key).or_default();
                *counts = (counts.0 + usize::from(!has_left), counts.1 + 1);
            }
        }
        let is_free = move |key: u32| {
            let (places, backing_off) = busy.get(&key).copied().unwrap_or_default();
            let tokens = self.key_rate(sub, key).zip(known.keys_paid.get(&key));
            places < self.key_concurrency(sub, key)
                && !self.may_be_key_paused(sub, key, since)
                && backing_off < BACKING_OFF_MAX
                && tokens.is_none_or(|(rate, &paid)| paid <= since + rate.time_of(rate.burst - 1))
        };
        let due = known
            .jobs
            .iter()
            .filter(move |it| !known.is_paused && is_due(it.1));
        (due.map(|it| *it.0)).filter(move |&it| {
            self.is_owed(sub, it) && plan.limited_key(self.entries[it].key).is_none_or(&is_free)
        })
    }

    /// Charges a job that starts to the rate of its key.
    pub(super) fn charge_key(&mut self, sub: usize, entry: usize) {
        let entry = &self.entries[entry];
        let plan = &self.plan.subs[sub];
        if let Some(key) = plan.limited_key(entry.key)
            && let Some(rate) = self.key_rate(sub, key)
        {
            let paid = self.subs[sub].keys_paid.entry(key).or_default();
            *paid = self.now.max(*paid) + rate.time_of(entry.messages);
        }
    }
}
