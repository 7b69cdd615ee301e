//! Counts the threads that hang in a key's jobs towards the limit of that key.
//!
//! A job that times out or is cancelled is taken from its worker, but a thread cannot be stopped.
//! Until that thread returns, the job *overruns*. If it gave up its place, a key whose jobs all
//! hang would take further threads at every timeout, until no other key had one.
//!
//! With a limit of 1 it does give up its place, because not even its retry could start otherwise.
//!
//! A job that never returns would still take one more place in each attempt. So once half of a key's
//! places hang, the retry of a job that overruns is *held* among the delayed jobs. It is ready again
//! when that ends, and counts as failed if it lasts for a whole timeout.

use super::{JobWait, KeyId, KeyQueues, Phase};

/// A worker does not report its return, so the shard looks for it. The time between two looks
/// doubles from the first of these to the second.
const LOOK_NS_MIN: u64 = 1_000_000;
const LOOK_NS_MAX: u64 = 100_000_000;
/// A thread that has not returned after this time is reported, and then again at the second interval.
const HUNG_NS: u64 = 1_000_000_000;
const REPEAT_NS: u64 = 60_000_000_000;

#[derive(Clone, Copy, Debug)]
struct Overrun {
    ordinal: u64,
    key: KeyId,
    since_ns: u64,
}

#[derive(Clone, Copy, Debug)]
struct Held {
    ordinal: u64,
    /// The hash of its key, which can leave the table once no thread hangs.
    hash: u32,
    /// When it fails. The first look sets that.
    until_ns: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Overruns {
    /// One for each such thread. Several attempts of one job can overrun at the same time.
    jobs: Vec<Overrun>,
    held: Vec<Held>,
    /// The timeout of an attempt. Without one, no retry is held.
    timeout_ns: Option<u64>,
    look_ns: Option<u64>,
    next_report_ns: u64,
}

impl Overruns {
    /// Returns when [`KeyQueues::set_overruns`] is next due.
    #[inline]
    pub(super) fn look_ns(&self) -> Option<u64> {
        self.look_ns
    }

    pub(super) fn jobs_of(&self, id: KeyId) -> impl Iterator<Item = u64> {
        self.jobs
            .iter()
            .filter(move |it| it.key == id)
            .map(|it| it.ordinal)
    }

    pub(super) fn held_of(&self, hash: u32) -> u64 {
        self.held.iter().filter(|it| it.hash == hash).count() as u64
    }

    pub(super) fn end_hold(&mut self, ordinal: u64) {
        self.held.retain(|it| it.ordinal != ordinal);
    }
}

impl KeyQueues {
    #[inline]
    pub(crate) fn has_overruns(&self) -> bool {
        !self.overruns.jobs.is_empty()
    }

    /// Sets the jobs that overrun, with an ordinal for each thread. A new one must still be active,
    /// because its key is not known afterwards.
    pub(crate) fn set_overruns(
        &mut self,
        ordinals: impl IntoIterator<Item = u64>,
        timeout_ns: Option<u64>,
        now_ns: u64,
    ) {
        if self.concurrency == 1 && self.overrides.is_empty() && !self.has_overruns() {
            return;
        }
        let mut ordinals = Vec::from_iter(ordinals);
        ordinals.sort_unstable();
        for job in std::mem::take(&mut self.overruns.jobs) {
            if let Ok(index) = ordinals.binary_search(&job.ordinal)
                && !self.keeps_order(&self.keys[job.key])
            {
                ordinals.remove(index);
                self.overruns.jobs.push(job);
            } else {
                self.keys[job.key].running -= 1;
                self.update(job.key);
            }
        }
        for ordinal in ordinals {
            if let Some(&(key, _)) = self.active.get(&ordinal)
                && !self.keeps_order(&self.keys[key])
            {
                let since_ns = now_ns;
                self.overruns.jobs.push(Overrun {
                    ordinal,
                    key,
                    since_ns,
                });
                self.keys[key].running += 1;
                self.update(key);
            }
        }
        self.overruns.timeout_ns = timeout_ns;
        self.update_holds(now_ns);
        let newest = self.overruns.jobs.last();
        let waited_ns = newest.map(|it| now_ns.saturating_sub(it.since_ns));
        self.overruns.look_ns = waited_ns.map(|it| now_ns + it.clamp(LOOK_NS_MIN, LOOK_NS_MAX));
    }

    /// Returns whether the retry of a job has to be held.
    fn must_hold(&self, ordinal: u64) -> bool {
        let own = self.overruns.jobs.iter().find(|it| it.ordinal == ordinal);
        own.is_some_and(|own| {
            self.overruns.timeout_ns.is_some()
                && !self.is_exempt(&self.keys[own.key])
                && 2 * self.overruns.jobs_of(own.key).count()
                    >= self.concurrency_of(&self.keys[own.key]) as usize
        })
    }

    /// Returns whether a job that would be ready is held instead.
    pub(super) fn begin_hold(&mut self, ordinal: u64, id: KeyId) -> bool {
        let must_hold = self.must_hold(ordinal);
        if must_hold {
            let (hash, until_ns) = (self.keys[id].hash, None);
            self.overruns.held.push(Held {
                ordinal,
                hash,
                until_ns,
            });
        }
        must_hold
    }

    fn update_holds(&mut self, now_ns: u64) {
        let is_ready = |ordinal| matches!(self.active.get(&ordinal), Some((_, Phase::Ready(_))));
        let starting = (self.overruns.jobs.iter())
            .filter(|it| is_ready(it.ordinal) && self.must_hold(it.ordinal))
            .map(|it| (it.ordinal, self.keys[it.key].hash));
        let ending = self
            .overruns
            .held
            .iter()
            .filter(|it| !self.must_hold(it.ordinal));
        for (ordinal, hash) in
            Vec::from_iter(starting.chain(ending.map(|it| (it.ordinal, it.hash))))
        {
            self.set_wait(ordinal, hash, Some(JobWait::TurnOfRetry));
        }
        let until_ns = self.overruns.timeout_ns.map(|it| now_ns.saturating_add(it));
        (self.overruns.held.iter_mut()).for_each(|it| it.until_ns = it.until_ns.or(until_ns));
    }

    /// Returns the retries that have been held for a whole timeout.
    pub(crate) fn overdue_retries(&self, now_ns: u64) -> Vec<u64> {
        let overdue = self
            .overruns
            .held
            .iter()
            .filter(|it| it.until_ns.is_some_and(|it| it <= now_ns));
        overdue.map(|it| it.ordinal).collect()
    }

    /// Returns whether it is time to report a key in all of whose places threads hang.
    pub(crate) fn poll_hung_key(&mut self, now_ns: u64) -> bool {
        if now_ns < self.overruns.next_report_ns {
            return false;
        }
        let hung = (self.overruns.jobs.iter())
            .filter(|it| it.since_ns + HUNG_NS <= now_ns && !self.is_exempt(&self.keys[it.key]));
        let mut keys = Vec::from_iter(hung.map(|it| u64::from(it.key)));
        keys.sort_unstable();
        let is_due = (keys.chunk_by(u64::eq))
            .any(|it| it.len() >= self.concurrency_of(&self.keys[it[0] as KeyId]) as usize);
        if is_due {
            self.overruns.next_report_ns = now_ns + REPEAT_NS;
        }
        is_due
    }
}
