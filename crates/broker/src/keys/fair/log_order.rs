//! The keys that wait for the disk, in the order of the log.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::{KeyId, KeyQueues, Line, Turn};

/// The keys of one [`Line::Reading`], by the ordinals of their jobs. Entries are not removed when their keys
/// leave the line or get another job, but are checked when they come up.
pub(super) type LogOrder = BinaryHeap<Reverse<u128>>;

/// One number compares without a branch, which a heap could not predict.
fn entry_of(turn: Turn) -> Reverse<u128> {
    Reverse(u128::from(turn.ordinal) << 64 | u128::from(turn.key))
}

impl KeyQueues {
    /// Moves the key of a turn to the end of its pool's [`Line::Reading`].
    pub(crate) fn await_disk(&mut self, turn: Turn, pool: usize) {
        let line = Line::Reading(pool as u32);
        self.turns.push(line, turn.key);
        if self.log_order.len() <= pool {
            self.log_order.resize_with(pool + 1, LogOrder::new);
        }
        let waiting = self.len_of(line) as usize;
        if self.log_order[pool].len() <= waiting + waiting / 2 + 64 {
            return self.put_back(turn, pool);
        }
        let turns = self.turns.iter(line).filter_map(|id| self.front_of(id));
        self.log_order[pool] = turns.map(entry_of).collect();
    }

    /// Takes the turn with the oldest job out of the order. Its key stays in the line.
    #[inline]
    pub(crate) fn take_oldest(&mut self, pool: usize) -> Option<Turn> {
        loop {
            let Reverse(entry) = self.log_order.get_mut(pool)?.pop()?;
            let (ordinal, id) = ((entry >> 64) as u64, entry as KeyId);
            // With thousands of keys, none is in the CPU's cache when its job comes up.
            if let Some(&Reverse(next)) = self.log_order[pool].peek() {
                self.keys.prefetch(next as KeyId);
            }
            if self.awaits_disk(id, pool) {
                self.keys[id].queue.prefetch();
                match self.front_of(id).expect("a key in a line has a job") {
                    turn if turn.ordinal == ordinal => return Some(turn),
                    turn => self.put_back(turn, pool),
                }
            }
        }
    }

    /// Undoes [`KeyQueues::take_oldest`].
    #[inline]
    pub(crate) fn put_back(&mut self, turn: Turn, pool: usize) {
        self.log_order[pool].push(entry_of(turn));
    }

    /// Returns the memory of the orders in which a key waits. The others have only outdated entries, which no
    /// read would remove, so they must not keep new jobs from being queued.
    #[inline]
    pub(super) fn log_order_bytes(&self) -> u64 {
        let orders = (0..).zip(&self.log_order);
        let used = orders.filter(|&(pool, _)| self.len_of(Line::Reading(pool)) > 0);
        used.map(|(_, it)| size_of_val(it.as_slice()) as u64).sum()
    }

    /// Returns whether a key is still in a pool's [`Line::Reading`].
    #[inline]
    pub(crate) fn awaits_disk(&self, id: KeyId, pool: usize) -> bool {
        self.turns.line_of(id) == Some(Line::Reading(pool as u32))
    }
}
