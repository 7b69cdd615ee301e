//! Estimates the memory with which a subscription tracks single entries.

use pelton_storage::{INDEX_RECORD_BYTES, Log};

use crate::selector::Selector;
use crate::subscription::SubInfo;
use crate::subscription::cursor::Cursor;
use crate::subscription::per_entry::PerEntry;
use crate::subscription::redelivery::delayed_index::DelayedIndex;
use crate::tracking::Charge;

// The sizes allow for deques and maps that are half full.
const STATE_BYTES: u64 = 16;
/// A run of entries between acked ones. An index record that is pinned alone is twice as large.
const RUN_BYTES: u64 = 48 + INDEX_RECORD_BYTES;
/// An ack set, the number of a delivery, or a place among the returned entries of a key.
const DETAIL_BYTES: u64 = 80;

/// The parts of a subscription whose memory grows with its unacked entries.
pub(crate) struct Usage<'a> {
    /// The entries that are delivered, or queued for redelivery.
    pub(super) active: u64,
    /// Those of them that are queued.
    pub(super) queued: u64,
    pub(super) is_timed: bool,
    pub(super) info: &'a SubInfo,
    pub(super) cursor: &'a Cursor,
    pub(super) per_entry: &'a PerEntry,
    pub(super) selector: &'a Selector,
    pub(super) delayed: &'a DelayedIndex,
    pub(super) charge: Charge,
}

impl Usage<'_> {
    pub(super) fn active_bytes(&self, log: &Log) -> u64 {
        self.active * STATE_BYTES
            + self.record_bytes()
            + self.cursor.window().old_runs().min(self.active) * RUN_BYTES
            + self.details().min(3 * self.active) * DETAIL_BYTES
            + self.retry_bytes(log)
    }

    /// Estimates the memory of the entries that have returned.
    ///
    /// After a restart, entries can have a history and yet be unread. A hold does not let those be
    /// delivered, so it could never end if they counted.
    fn retry_bytes(&self, log: &Log) -> u64 {
        let history = &self.per_entry.history;
        let counted = history.len().min(history.delayed_entries() + self.active);
        let keys = match self.selector {
            Selector::KeyShared(_) => history.delayed_entries() * DETAIL_BYTES,
            Selector::KeyedPool(pool) => pool.queues.delayed_bytes(),
            _ => 0,
        };
        self.history_bytes(log) * counted / history.len().max(1)
            + keys
            + history.errors().map_or(0, |it| it.bytes())
    }

    /// Returns the entries that wait for a retry, if those take most of the memory.
    pub(in crate::subscription) fn waiting_in_excess(&self, log: &Log) -> Option<u64> {
        let waiting = self.per_entry.history.delayed_entries();
        (waiting > self.active && 2 * self.retry_bytes(log) > self.active_bytes(log))
            .then_some(waiting)
    }

    fn history_bytes(&self, log: &Log) -> u64 {
        match self.per_entry.history.is_empty() {
            true => 0,
            false => {
                self.per_entry.history.bytes()
                    + log.cursor_bytes(self.info.topic.slot, self.info.key).1
            }
        }
    }

    /// Estimates the memory of the index records that the active entries keep. A time doubles one.
    pub(crate) fn record_bytes(&self) -> u64 {
        match self.info.topic.durability.is_stored() {
            true => self.active * (INDEX_RECORD_BYTES << u32::from(self.is_timed)),
            false => 0,
        }
    }

    fn details(&self) -> u64 {
        let keyed = match self.selector {
            Selector::KeyShared(_) | Selector::KeyedPool(_) => self.queued,
            _ => 0,
        };
        self.cursor.partial_entries() + self.per_entry.deliveries.numbered() + keyed
    }

    /// Estimates the memory of all state for single entries: the charge, and what is outside the limit.
    pub(crate) fn bytes(&self, log: &Log) -> u64 {
        let entries = self.cursor.window().bytes()
            + self.record_bytes()
            + self.details() * DETAIL_BYTES
            + self.history_bytes(log).max(self.retry_bytes(log));
        entries.max(self.charge.active)
            + log.cursor_bytes(self.info.topic.slot, self.info.key).0
            + self.delayed.bytes()
            + self.selector.keyed_pool().map_or(0, |it| it.queues.bytes())
    }
}
