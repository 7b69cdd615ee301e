//! Counts the threads that hang in a key's jobs towards the limit of that key.
//!
//! A job that times out or is cancelled is taken from its worker, but a thread cannot be stopped.
//! Until that thread returns, the job *overruns*. If it gave up its place, a key whose jobs all
//! hang would take further threads at every timeout, until no other key had one.
//!
//! With a limit of 1 it does give up its place, because not even its retry could start otherwise.

use super::{KeyId, KeyQueues};

/// A worker does not report its return, so the shard looks for it. The time between two looks
/// doubles from the first of these to the second.
const LOOK_NS_MIN: u64 = 1_000_000;
const LOOK_NS_MAX: u64 = 100_000_000;

#[derive(Debug, Default)]
pub(super) struct Overruns {
    /// The job of each such thread. Several attempts of one job can overrun at the same time.
    jobs: Vec<(u64, KeyId)>,
    /// When the newest of them was added.
    added_ns: u64,
    look_ns: Option<u64>,
}

impl Overruns {
    /// Returns when [`KeyQueues::set_overruns`] is next due.
    #[inline]
    pub(super) fn look_ns(&self) -> Option<u64> {
        self.look_ns
    }

    pub(super) fn jobs_of(&self, id: KeyId) -> impl Iterator<Item = u64> {
        (self.jobs.iter()).filter_map(move |&(ordinal, key)| (key == id).then_some(ordinal))
    }
}

impl KeyQueues {
    #[inline]
    pub(crate) fn has_overruns(&self) -> bool {
        !self.overruns.jobs.is_empty()
    }

    /// Sets the jobs that overrun, with an ordinal for each thread. A new one must still be active,
    /// because its key is not known afterwards.
    pub(crate) fn set_overruns(&mut self, ordinals: impl IntoIterator<Item = u64>, now_ns: u64) {
        if self.concurrency == 1 {
            return;
        }
        let mut ordinals = Vec::from_iter(ordinals);
        ordinals.sort_unstable();
        for (ordinal, id) in std::mem::take(&mut self.overruns.jobs) {
            if let Ok(index) = ordinals.binary_search(&ordinal) {
                self.overruns.jobs.push((ordinals.remove(index), id));
            } else {
                self.keys[id].running -= 1;
                self.update(id);
            }
        }
        for ordinal in ordinals {
            if let Some(&(id, _)) = self.active.get(&ordinal) {
                self.overruns.jobs.push((ordinal, id));
                self.overruns.added_ns = now_ns;
                self.keys[id].running += 1;
                self.update(id);
            }
        }
        let waited_ns = now_ns.saturating_sub(self.overruns.added_ns);
        let look_ns = now_ns + waited_ns.clamp(LOOK_NS_MIN, LOOK_NS_MAX);
        self.overruns.look_ns = self.has_overruns().then_some(look_ns);
    }
}
