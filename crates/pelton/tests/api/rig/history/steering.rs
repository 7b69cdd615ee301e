//! The pauses and limits of single keys, and retries on demand.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{History, State};
use crate::rig::event::{Chosen, KeySetting};
use crate::rig::plan::{BATCH_MAX, Rate};

/// How long after its end a pause may still hold, because the engine looks for steps of the clock only now and then.
const CLOCK_LAG: Duration = Duration::from_millis(1_200);

#[derive(Clone, Copy, Debug, Default)]
pub(in crate::rig) struct KeyHistory {
    /// The wall time until which it is certainly paused, and the time from which it is certainly not.
    pub(in crate::rig) paused_until_ms: u64,
    pub(in crate::rig) resumed_by: Duration,
    pub(in crate::rig) rate: Option<Rate>,
    pub(in crate::rig) concurrency: Option<usize>,
    /// Whether it has had a concurrency above 1.
    was_unordered: bool,
    /// Whether a change has failed, so that its partitions may differ.
    pub(in crate::rig) is_doubted: bool,
}

/// By key.
pub(in crate::rig) type Keys = BTreeMap<u32, KeyHistory>;

impl History<'_> {
    pub(in crate::rig) fn key(&self, sub: usize, key: u32) -> KeyHistory {
        self.subs[sub].keys.get(&key).copied().unwrap_or_default()
    }

    pub(in crate::rig) fn key_concurrency(&self, sub: usize, key: u32) -> usize {
        (self.key(sub, key).concurrency).unwrap_or(self.plan.subs[sub].key_concurrency)
    }

    pub(in crate::rig) fn key_rate(&self, sub: usize, key: u32) -> Option<Rate> {
        self.key(sub, key).rate.or(self.plan.subs[sub].key_rate)
    }

    /// Returns whether the jobs of a key have always run one at a time.
    pub(in crate::rig) fn keeps_key_order(&self, sub: usize, key: Option<u32>) -> bool {
        self.plan.subs[sub].key_concurrency == 1
            && key.is_none_or(|it| !self.key(sub, it).was_unordered)
    }

    pub(in crate::rig) fn is_key_paused(&self, sub: usize, key: u32) -> bool {
        let known = self.key(sub, key);
        !known.is_doubted && self.wall_max_ms < known.paused_until_ms
    }

    /// Returns whether a pause may have held a key since the time `since`.
    pub(in crate::rig) fn may_be_key_paused(&self, sub: usize, key: u32, since: Duration) -> bool {
        let known = self.key(sub, key);
        known.is_doubted || since < known.resumed_by
    }

    pub(super) fn set_key(&mut self, sub: usize, key: u32, setting: KeySetting, is_done: bool) {
        let lag = if self.has_clock_steps {
            CLOCK_LAG
        } else {
            Duration::from_millis(5)
        };
        let known = self.subs[sub].keys.entry(key).or_default();
        known.is_doubted |= !is_done;
        match setting {
            KeySetting::PausedUntil(end_ms) => {
                let left = Duration::from_millis(end_ms.saturating_sub(self.wall_ms));
                known.paused_until_ms = end_ms;
                known.resumed_by = self.now + left + if end_ms > 0 { lag } else { Duration::ZERO };
            }
            KeySetting::Concurrency(jobs) => {
                known.concurrency = jobs;
                known.was_unordered |= jobs > Some(1);
            }
            KeySetting::Rate(rate) => {
                known.rate = rate;
                // The key keeps its balance, which is at least the debt of one batch.
                if let Some(rate) = self.key_rate(sub, key) {
                    let paid = self.now + rate.time_of(rate.burst + BATCH_MAX);
                    self.subs[sub].keys_paid.insert(key, paid);
                }
            }
        }
    }

    /// The end of a pause follows the wall clock.
    pub(super) fn delay_resumes(&mut self, back: Duration) {
        let keys = self.subs.iter_mut().flat_map(|it| it.keys.values_mut());
        (keys.filter(|it| it.paused_until_ms > 0)).for_each(|it| it.resumed_by += back + CLOCK_LAG);
    }

    pub(in crate::rig) fn is_chosen(&self, entry: usize, chosen: Chosen) -> bool {
        let entry = &self.entries[entry];
        match chosen {
            Chosen::All => true,
            Chosen::Key(key) => entry.key == Some(key),
            Chosen::At(partition, it) => (entry.partition, entry.position) == (partition, Some(it)),
        }
    }

    /// Any chosen job that has run may be due now, and those that were `backing_off` are.
    pub(super) fn retry_now(&mut self, sub: usize, chosen: Chosen, backing_off: &[usize]) {
        let (now, jobs) = (self.now, self.subs[sub].jobs.iter());
        let retried = jobs.filter(|it| it.1.starts > 0 && self.is_chosen(*it.0, chosen));
        let unfinished = retried.filter(|it| it.1.is_unfinished());
        for entry in Vec::from_iter(unfinished.map(|it| *it.0)) {
            if let State::Running { attempt } = self.job(sub, entry).state {
                let running = &mut self.attempts[attempt];
                running.may_skip_backoff |= running.until <= now;
            } else if let State::Waiting { earliest, latest } = &mut self.change(sub, entry).state {
                *earliest = Duration::ZERO;
                if backing_off.contains(&entry) {
                    *latest = now.min(*latest);
                }
            }
        }
    }
}
