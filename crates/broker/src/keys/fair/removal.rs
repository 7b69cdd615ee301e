//! Removes the queued jobs that were cancelled, have expired or were skipped.
//!
//! A queue cannot cheaply lose a job from its middle. So such a job stays, *stale*, and a pass drops
//! it when it gets to the front. A stuck key has no turns, so its queue is also cleaned here.

use super::{KeyId, KeyQueues, LONG_QUEUE};

/// The keys and jobs that one call of [`KeyQueues::trim`] examines.
const TRIM_STEPS_MAX: u32 = 4_096;

impl KeyQueues {
    /// Removes the first job of a key's queue.
    #[inline]
    pub(super) fn pop(&mut self, id: KeyId, is_stale: bool) {
        let key = &mut self.keys[id];
        self.long_queues -= u64::from(key.queue.len() == LONG_QUEUE);
        key.queue.pop();
        self.queued -= 1;
        // The count is an estimate, since not every removal is reported with its key.
        if key.stale > 0 && (is_stale || u64::from(key.stale) > key.queue.len()) {
            (key.stale, self.stale) = (key.stale - 1, self.stale - 1);
        }
    }

    /// Removes the first job of a key's queue, which no longer waits. The key keeps its turn.
    pub(crate) fn drop_first(&mut self, id: KeyId) {
        self.pop(id, true);
        self.update(id);
    }

    /// Records that a queued job no longer waits. `waits` tells which others still do.
    pub(crate) fn on_removed(&mut self, ordinal: u64, hash: u32, waits: impl Fn(u64) -> bool) {
        let Some(id) = self.keys.for_known_job(hash) else {
            return;
        };
        let key = &mut self.keys[id];
        if key.queue.front() == Some(ordinal) {
            self.pop(id, false);
        } else {
            (key.stale, self.stale) = (key.stale + 1, self.stale + 1);
        }
        // Rebuilding a queue only when half of it is stale adds a constant to each removal.
        let key = &self.keys[id];
        if 2 * u64::from(key.stale) > key.queue.len() {
            self.retain(id, |it| it != ordinal && waits(it));
        }
        self.update(id);
    }

    fn retain(&mut self, id: KeyId, keeps: impl Fn(u64) -> bool) {
        let key = &mut self.keys[id];
        self.queued -= key.queue.len();
        self.stale -= u64::from(std::mem::take(&mut key.stale));
        self.long_queues -= u64::from(key.queue.len() >= LONG_QUEUE);
        key.queue.retain(keeps);
        self.long_queues += u64::from(key.queue.len() >= LONG_QUEUE);
        self.queued += key.queue.len();
    }

    /// Records that queued jobs were removed whose keys are not known.
    pub(crate) fn begin_trim(&mut self) {
        if self.untrimmed == 0 {
            self.untrimmed = self.keys.end();
        }
    }

    /// Drops some jobs below `floor` from the fronts of the queues, after [`KeyQueues::begin_trim`].
    /// Returns whether there may be more.
    #[inline]
    pub(crate) fn trim(&mut self, floor: u64) -> bool {
        for _ in 0..TRIM_STEPS_MAX {
            let Some(id) = self.untrimmed.checked_sub(1) else {
                return false;
            };
            match self.keys.get(id).and_then(|it| it.queue.front()) {
                Some(first) if first < floor => self.drop_first(id),
                _ => self.untrimmed = id,
            }
        }
        true
    }

    /// Empties all queues. The keys keep their active jobs and their buckets.
    pub(crate) fn clear(&mut self) {
        for id in 0..self.keys.end() {
            if self.keys.get(id).is_some() {
                let key = &mut self.keys[id];
                (key.queue, key.stale) = Default::default();
                self.update(id);
            }
        }
        (self.queued, self.stale, self.long_queues) = (0, 0, 0);
    }
}
