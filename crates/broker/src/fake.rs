//! An in-memory metadata store with atomic transactions that can be delayed or failed.

use std::collections::VecDeque;

use pelton_ordered::OrderedMap;

use crate::api::{MetaDone, MetaOp, join_amendments};

pub use pelton_storage::fake::{Disk, Fault, Rng, SimulatedSpools, SimulatedTail};

/// The store shared by all shards. Each shard has at most one transaction in flight.
#[derive(Debug, Default)]
pub struct Meta {
    store: OrderedMap<String, Vec<u8>>,
    queues: Vec<VecDeque<MetaOp>>,
    /// Whether each shard's next transaction fails.
    fail: Vec<bool>,
}

impl Meta {
    /// Creates an empty store.
    #[must_use]
    pub fn new(shards: usize) -> Meta {
        Meta {
            store: OrderedMap::new(),
            queues: vec![VecDeque::new(); shards],
            fail: vec![false; shards],
        }
    }

    /// Adds records that are already durable.
    pub fn extend(&mut self, records: Vec<(String, Vec<u8>)>) {
        self.store.extend(records);
    }

    /// Returns all records in key order, as a broker restores them.
    #[must_use]
    pub fn records(&self) -> Vec<(String, Vec<u8>)> {
        let pair = |(key, value): (&String, &Vec<u8>)| (key.clone(), value.clone());
        join_amendments(self.store.iter().map(pair).collect())
    }

    /// Queues a transaction behind the earlier ones of its shard.
    pub fn begin(&mut self, shard: usize, op: MetaOp) {
        self.queues[shard].push_back(op);
    }

    /// Returns `true` if the shard has a pending transaction.
    #[must_use]
    pub fn in_flight(&self, shard: usize) -> bool {
        !self.queues[shard].is_empty()
    }

    /// Fails the shard's next transaction.
    pub fn fail_next(&mut self, shard: usize) {
        self.fail[shard] = true;
    }

    /// Clears all pending faults.
    pub fn heal(&mut self) {
        self.fail.fill(false);
    }

    /// Completes the shard's oldest transaction.
    pub fn complete(&mut self, shard: usize) -> Option<MetaDone> {
        let op = self.queues[shard].pop_front()?;
        let fails = std::mem::take(&mut self.fail[shard]);
        Some(self.execute(op, fails))
    }

    /// Applies or fails a transaction without queueing it.
    pub(crate) fn execute(&mut self, op: MetaOp, fails: bool) -> MetaDone {
        let token = op.token;
        let result = if fails {
            Err("injected metadata failure".to_owned())
        } else {
            self.apply(op);
            Ok(())
        };
        MetaDone { token, result }
    }

    fn apply(&mut self, op: MetaOp) {
        for (key, value) in op.writes {
            match value {
                Some(value) => self.store.insert(key, value),
                None => self.store.remove(&key),
            };
        }
    }

    /// Simulates a crash: in-flight transactions commit or abort at random, and queued ones are
    /// dropped. Returns whether each shard's transaction committed.
    pub fn crash(&mut self, rng: &mut Rng) -> Vec<bool> {
        self.heal();
        let mut done = vec![false; self.queues.len()];
        for (shard, done) in done.iter_mut().enumerate() {
            if let Some(op) = self.queues[shard].pop_front()
                && rng.one_in(2)
            {
                self.apply(op);
                *done = true;
            }
            self.queues[shard].clear();
        }
        done
    }
}
