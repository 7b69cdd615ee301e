//! The selector of a Key_Shared subscription whose consumers are pools.

use pelton_storage::Bitmap;

use crate::api::{KeyLimits, KeyedPoolStats};
use crate::keys::{KeyQueues, Owners};

#[derive(Debug)]
pub(crate) struct KeyedPool {
    pub(crate) limits: KeyLimits,
    pub(crate) queues: KeyQueues,
    pub(crate) scan: Scan,
    /// Pays for the neighbours of a job whose turn has come.
    pub(crate) read_ahead: ReadAhead,
    pub(crate) sweep: Sweep,
    /// The pool that a pass serves first. Pools take turns at that, since they share its budget.
    pub(crate) first_pool: usize,
}

impl KeyedPool {
    pub(super) fn new(owners: Owners, limits: KeyLimits) -> KeyedPool {
        let rate = limits.rate.map(|it| it.limits((0, 0)));
        KeyedPool {
            limits,
            queues: KeyQueues::new(owners, limits.concurrency, rate),
            scan: Scan::default(),
            read_ahead: ReadAhead(BALANCE_MAX),
            sweep: Sweep::default(),
            first_pool: 0,
        }
    }

    /// Forgets the queued jobs, so that the scan starts again from the first unacked one.
    pub(crate) fn restart(&mut self) {
        self.queues.clear();
        self.scan = Scan::default();
        self.sweep = Sweep::default();
    }

    /// Returns whether a pass has anything to do after a job has ended: offer another, use the
    /// memory that became free, or set the timer of a key that became idle or has a hanging job.
    #[inline]
    pub(crate) fn needs_pass(&self) -> bool {
        self.queues.has_turns()
            || self.scan.is_full
            || self.queues.has_rate()
            || self.queues.has_overruns()
    }

    pub(crate) fn stats(&self, now_ns: u64) -> KeyedPoolStats {
        let [of_pool, of_keys] = self.queues.throttled(now_ns);
        KeyedPoolStats {
            waiting_keys: self.queues.waiting_keys(),
            queued_jobs: self.queues.queued(),
            throttled_keys: self.queues.throttled_keys(),
            throttle_events: of_pool.0 + of_keys.0,
            throttled_us: of_pool.1 + of_keys.1,
            override_throttle_events: of_keys.0,
            override_throttled_us: of_keys.1,
            has_had_overrides: self.queues.has_had_overrides(),
            paused_keys: self.queues.waiting_paused_keys(),
        }
    }
}

/// How far the entries of the topic have been added to the queues of their keys.
#[derive(Debug, Default)]
pub(crate) struct Scan {
    /// Every unread entry before this ordinal is queued.
    pub(crate) next: u64,
    /// Whether the scan has stopped because the queues have filled their memory.
    pub(crate) is_full: bool,
    /// Whether that has been reported since the scan last reached the end of the topic.
    pub(crate) has_warned: bool,
    /// No entry before this ordinal is unread, except for those in `due`.
    read: u64,
    /// The delayed entries that became unread again. If they moved `read` back, it would have to
    /// pass the entries after them once more for each.
    due: Bitmap,
}

impl Scan {
    /// Records that a delayed entry is unread again.
    pub(crate) fn on_due(&mut self, ordinal: u64) {
        if ordinal < self.read {
            self.due.insert(ordinal..ordinal + 1);
        }
    }

    /// Returns the first unread ordinal, or else the position of the scan. `find` returns the first
    /// unread ordinal of a range.
    pub(crate) fn first_unread(&mut self, find: impl Fn(u64, u64) -> Option<u64>) -> u64 {
        self.read = find(self.read, self.next).unwrap_or(self.next);
        while !self.due.is_empty()
            && let Some(first) = self.due.next_set(0)
        {
            if find(first, first + 1).is_some() {
                return first;
            }
            self.due.remove(first..first + 1);
        }
        self.read
    }
}

/// The entries that each job adds to the balance for reading ahead.
const EARNED_PER_JOB: u64 = 3;
const BALANCE_MAX: u64 = 32_768;
/// One read may use the balance divided by this.
const READS_PER_BALANCE: u64 = 16;
/// The balance from which a [`Sweep`] reads ahead.
const STREAMING_BALANCE: u64 = 1_024;

/// Decides how many neighbours of a job are read from disk with it.
///
/// If the keys' jobs are interleaved, the neighbours run soon, and long reads are best. If many keys
/// have each sent a burst, the neighbours leave the cache before their turn. So neighbours are paid
/// for from a balance that only started jobs earn: reads stay long for as long as they are useful,
/// and otherwise shrink to a few entries.
#[derive(Debug, Default)]
pub(crate) struct ReadAhead(u64);

impl ReadAhead {
    #[inline]
    pub(crate) fn on_job(&mut self) {
        self.0 = (self.0 + EARNED_PER_JOB).min(BALANCE_MAX);
    }

    /// Returns the most entries for the next read.
    pub(crate) fn entries(&self) -> u64 {
        1 + self.0 / READS_PER_BALANCE
    }

    pub(crate) fn on_read(&mut self, entries: u64) {
        self.0 = self.0.saturating_sub(entries - 1);
    }
}

/// The reads that go on from the oldest job which waits for the disk.
#[derive(Debug, Default)]
pub(crate) struct Sweep {
    /// Earned only by the jobs before `end`, and so not while those reads are in vain.
    pub(crate) balance: ReadAhead,
    /// The end of the entries that it has read.
    pub(crate) end: u64,
}

impl Sweep {
    #[inline]
    pub(crate) fn on_job(&mut self, ordinal: u64) {
        if ordinal < self.end {
            self.balance.on_job();
        }
    }

    /// Returns the entries to keep in memory or in flight, if nearly all that it reads are used.
    pub(crate) fn window_entries(&self) -> Option<u64> {
        (self.balance.0 >= STREAMING_BALANCE).then_some(self.balance.0 / 2)
    }
}
