//! Offers jobs in the order of the log while the keys whose turn it is wait for the disk.
//!
//! The next jobs of many keys lie farther apart than the read buffers reach, so strict turns need a read for
//! each job. If the workers take jobs faster than that, the pool would run empty. The sweep then reads on from
//! the oldest job that waits for the disk, and offers what it finds. The keys that have waited longest still get
//! reads of their own, and permits for them.

use pelton_metrics::Counter;
use pelton_storage::{Log, TopicSlot};

use super::reads::Purpose;
use super::{KeyedPass, READING_MAX, Served};
use crate::consumer::Consumer;
use crate::keys::Turn;
use crate::selector::Sweep;
use crate::subscription::cursor::window::State;

/// The jobs on disk at which a sweep stops for now. It goes past a few, because those of keys that have
/// fallen behind would otherwise hold up all others.
const MISSES_MAX: usize = 4;

/// With fewer keys, their turns follow the log closely enough.
const SWEPT_KEYS_MIN: usize = 64;

/// The reads for turns while a sweep keeps the pool busy. Each costs as much as dozens of its jobs.
const READING_BESIDE_SWEEP: usize = 2;

impl Sweep {
    /// Returns how many of the `awaited` keys get a read for their turn, and the most permits that are kept
    /// for them. A pool that has used half of its permits keeps all others, so the turns are strict as long as
    /// the disk is faster than the workers.
    #[cold]
    pub(super) fn shares_of_disk(&self, consumer: &Consumer, awaited: usize) -> (usize, usize) {
        let (held, permits) = (consumer.unacked(), consumer.account().available());
        let reading_max = match permits > held.cast_signed() && awaited >= SWEPT_KEYS_MIN {
            true if self.serves_most(awaited) => READING_BESIDE_SWEEP,
            // A sweep that gets none of the topic's reads earns nothing.
            true => MISSES_MAX,
            false => READING_MAX,
        };
        (reading_max, READING_MAX.max(held as usize))
    }

    /// Returns whether the sweep serves most of the `awaited` keys that wait for the disk.
    pub(super) fn serves_most(&self, awaited: usize) -> bool {
        awaited >= SWEPT_KEYS_MIN && self.window_entries().is_some()
    }

    /// Moves on to `ordinal`, and reads ahead of it as far as the balance and `bytes_max` allow.
    fn read_ahead(&mut self, slot: TopicSlot, ordinal: u64, bytes_max: u64, log: &mut Log) {
        let (window, before) = (self.window_entries(), log.reads(slot).1);
        self.end = ordinal + self.balance.entries();
        if let Some((entries, bytes)) = window.zip(log.stored_span(slot, ordinal, ordinal)) {
            let end = log.read_ahead(slot, ordinal, (entries * bytes).min(bytes_max));
            self.end = self.end.max(end);
        }
        self.balance.on_read(log.reads(slot).1 - before + 1);
    }
}

impl KeyedPass<'_> {
    /// Offers the oldest jobs of the keys that wait for the disk, and reads on. Returns whether the pass goes on.
    #[inline(never)]
    pub(super) fn sweep(&mut self, pool: usize, reserved: u64) -> bool {
        // The search for the cause of a crash has to foresee the next jobs.
        if self.sub.is_on_probation() {
            return true;
        }
        let mut left: [Option<Turn>; MISSES_MAX] = [None; MISSES_MAX];
        let (mut misses, mut last, mut goes_on) = (0, None, true);
        // A pool can hold only so many incomplete messages.
        while misses < MISSES_MAX
            && self.sub.per_entry.chunks.is_empty()
            && let Some(turn) = self.pool().queues.take_oldest(pool)
        {
            match self.serve(turn, pool, reserved) {
                Served::Done => {
                    if matches!(self.sub.cursor.state(turn.ordinal), State::Held(_)) {
                        self.cx.metrics.count(Counter::JobsSwept);
                    }
                    if self.pool().queues.awaits_disk(turn.key, pool) {
                        self.pool().queues.put_back(turn, pool);
                    }
                }
                Served::OnDisk => {
                    self.read(turn.ordinal, Purpose::Sweep);
                    (left[misses], misses) = (Some(turn), misses + 1);
                }
                end @ (Served::PoolFull | Served::EndOfPass) => {
                    (left[misses], goes_on) = (Some(turn), matches!(end, Served::PoolFull));
                    break;
                }
            }
            last = Some(turn.ordinal);
        }
        for turn in left.into_iter().flatten() {
            self.pool().queues.put_back(turn, pool);
        }
        let (slot, bytes_max) = (self.sub.slot(), self.sub.policy.dispatcher_read_ahead_bytes);
        if let Some((ordinal, keyed)) = last.zip(self.sub.selector.keyed_pool_mut()) {
            (keyed.sweep).read_ahead(slot, ordinal, bytes_max, &mut self.cx.log);
        }
        goes_on
    }
}
