//! Group commit of a shard's metadata transactions.

use std::collections::VecDeque;
use std::mem;

use pelton_broker::{MetaDone, MetaOp};
use pelton_ordered::OrderedMap;
use pelton_sys::KvWrite;

/// Bounds the work of the turn that applies a commit's changes.
const GROUP_MAX: usize = 128;

/// Transactions in order of arrival. Those that arrive during a commit share the next one.
#[derive(Debug, Default)]
pub(super) struct MetaQueue {
    ops: VecDeque<MetaOp>,
    /// How many of the first are being committed.
    in_flight: usize,
    /// How many of the first have failed together, and get a commit each. On a full disk, a deletion
    /// must not fail because of a creation.
    alone: usize,
}

impl MetaQueue {
    pub(super) fn push(&mut self, op: MetaOp) {
        self.ops.push_back(op);
    }

    /// Returns the writes of the next commit, unless one is in flight.
    pub(super) fn begin(&mut self) -> Option<Vec<KvWrite>> {
        if self.in_flight > 0 || self.ops.is_empty() {
            return None;
        }
        self.in_flight = match self.alone {
            0 => self.ops.len().min(GROUP_MAX),
            _ => 1,
        };
        // After an error, the store compares each write with what it has, so keys must be unique.
        let mut last = OrderedMap::new();
        for op in self.ops.range(..self.in_flight) {
            last.extend(op.writes.iter().cloned());
        }
        let writes = last.into_iter().map(|(key, value)| KvWrite { key, value });
        Some(writes.collect())
    }

    /// Ends the commit in flight, and returns the transactions that it has decided.
    pub(super) fn finish(&mut self, result: Result<(), String>) -> impl Iterator<Item = MetaDone> {
        let mut count = mem::take(&mut self.in_flight);
        self.alone = match result.is_err() && count > 1 {
            true => mem::take(&mut count),
            false => self.alone.saturating_sub(1),
        };
        self.ops.drain(..count).map(move |op| MetaDone {
            token: op.token,
            result: result.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transactions_share_a_commit_but_not_its_failure() {
        let mut queue = MetaQueue::default();
        for (arrivals, value, succeeds, decided) in [
            (0..2_u8, 1, false, 0..0),
            (2..4, 0, false, 0..1),
            (4..4, 1, true, 1..2),
            (4..5, 4, true, 2..5_u64),
        ] {
            for number in arrivals {
                let (token, writes) = (number.into(), vec![("k".to_owned(), Some(vec![number]))]);
                queue.push(MetaOp { token, writes });
            }
            let (key, value) = ("k".to_owned(), Some(vec![value]));
            assert_eq!(queue.begin(), Some(vec![KvWrite { key, value }]));
            assert_eq!(queue.begin(), None);
            let done = queue.finish(succeeds.then_some(()).ok_or_else(String::new));
            let done = done.map(|it| (it.token, it.result.is_ok()));
            assert!(done.eq(decided.map(|token| (token, succeeds))));
        }
    }
}
