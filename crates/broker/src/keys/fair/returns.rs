//! Moves the jobs that have returned between the ready ones and the delayed ones of their keys.

use super::delayed::Delayed;
use super::table::normalized;
use super::{KeyId, KeyQueues, Phase};
use crate::keys::order::Wait;

/// What a job that has returned waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JobWait {
    /// Its turn. It has not run, so it goes before the queued jobs of its key.
    Turn,
    /// Its turn, after it has run.
    TurnOfRetry,
    Delay,
}

impl JobWait {
    pub(crate) fn of(wait: Wait, is_retry: bool) -> JobWait {
        match wait {
            Wait::Delay => JobWait::Delay,
            Wait::Replay if is_retry => JobWait::TurnOfRetry,
            Wait::Replay => JobWait::Turn,
        }
    }
}

impl KeyQueues {
    /// Sets what a job that has returned waits for, or with `None` removes it.
    pub(crate) fn set_wait(&mut self, ordinal: u64, hash: u32, wait: Option<JobWait>) {
        self.overruns.end_hold(ordinal);
        let mut known =
            (self.deactivate(ordinal).map(|it| it.0)).or_else(|| self.end_delay(ordinal, hash));
        if let Some(wait) = wait {
            known = known.or_else(|| self.keys.for_known_job(hash));
            let id = *known.get_or_insert_with(|| self.add_key(hash));
            self.add_returned(ordinal, id, wait);
        }
        known.into_iter().for_each(|it| self.update(it));
    }

    /// Adds a job that has returned from earlier consumers. Such jobs must be added oldest first.
    pub(crate) fn adopt(&mut self, ordinal: u64, hash: u32, wait: JobWait) {
        let known = (self.end_delay(ordinal, hash)).or_else(|| self.keys.for_new_job(hash));
        let id = known.unwrap_or_else(|| self.add_key(hash));
        self.add_returned(ordinal, id, wait);
        self.update(id);
    }

    /// Takes over the delayed jobs of a pool that has closed, before any other job is added. Returns
    /// `false` if they have to be [adopted](KeyQueues::adopt) instead, as the jobs of narrow keys do.
    pub(crate) fn inherit(&mut self, closed: &mut KeyQueues) -> bool {
        if !closed.keys.has_narrow_keys() {
            self.delayed = std::mem::take(&mut closed.delayed);
        }
        !closed.keys.has_narrow_keys()
    }

    /// Removes all delayed jobs. [`KeyQueues::clear`] must follow.
    pub(crate) fn forget_delayed(&mut self) {
        (self.delayed, self.keys_backing_off) = (Delayed::default(), 0);
        for id in 0..self.keys.end() {
            if self.keys.get(id).is_some() {
                self.keys[id].backing_off = 0;
            }
        }
    }

    fn add_returned(&mut self, ordinal: u64, id: KeyId, wait: JobWait) {
        if wait == JobWait::Delay || self.begin_hold(ordinal, id) {
            let key = &mut self.keys[id];
            self.delayed.insert(key.hash, ordinal);
            self.keys_backing_off += u64::from(key.backing_off == 0);
            key.backing_off += 1;
        } else if wait == JobWait::Turn || self.keeps_order(&self.keys[id]) {
            self.activate(ordinal, id, Phase::Ready(0));
        } else {
            self.last_place += 1;
            self.activate(ordinal, id, Phase::Ready(self.last_place));
        }
    }

    /// Removes a job from the delayed ones. Returns its key if it was among them.
    fn end_delay(&mut self, ordinal: u64, hash: u32) -> Option<KeyId> {
        if self.delayed.is_empty() {
            return None;
        }
        let narrow = self.keys.narrow_key(hash).map(|it| self.keys[it].hash);
        let mut hashes = narrow.into_iter().chain([normalized(hash)]);
        let hash = hashes.find(|&it| self.delayed.remove(it, ordinal))?;
        let Some(id) = self.keys.find(hash) else {
            return Some(self.add_key(hash));
        };
        self.keys[id].backing_off -= 1;
        self.keys_backing_off -= u64::from(self.keys[id].backing_off == 0);
        Some(id)
    }
}
