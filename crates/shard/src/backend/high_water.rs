//! The high-water mark of each shard's log, stored in the metadata.
//!
//! A log cannot detect that its end was deleted, because the rest looks like an earlier crash. So
//! each shard records its last synced block at startup and at a clean shutdown. No crash loses that
//! block, so a log that ends before it has been truncated externally.

use pelton_broker::storage::{Durability, Log};
use pelton_sys::{Kv, KvWrite};

use crate::backend::layout::Records;

/// Followed by the index of the shard; the value is the sequence as decimal text.
const PREFIX: &str = "reached/";

pub(crate) fn is_mark(key: &str) -> bool {
    key.starts_with(PREFIX)
}

/// Returns each shard's mark, or 0 if none is stored.
pub(crate) fn load(records: &Records, shards: usize) -> Vec<u64> {
    let mut marks = vec![0; shards];
    for (key, value) in records {
        if let Some(shard) = key
            .strip_prefix(PREFIX)
            .and_then(|index| index.parse().ok())
            && let Some(mark) = marks.get_mut::<usize>(shard)
            && let Ok(text) = std::str::from_utf8(value)
        {
            *mark = text.parse().unwrap_or(0);
        }
    }
    marks
}

/// Removes the marks of shards whose logs are about to be removed.
pub(crate) fn remove(kv: &Kv, shards: std::ops::Range<usize>) -> std::io::Result<()> {
    let writes = shards.map(|shard| KvWrite {
        key: format!("{PREFIX}{shard}"),
        value: None,
    });
    kv.apply(&Vec::from_iter(writes))
}

/// Returns whether a crash would now bring back producer sequences that the log has erased. After a
/// loss, the old mark stays that long, so that the next open erases them again.
pub(crate) fn awaits_erasure(log: &Log) -> bool {
    log.last_erasure() > log.done_through(Durability::Synced)
}

/// Like [`store`], for a mark above the stored one. That one stays true, so a full disk is no error: the
/// engine has to open, so that consumers can free space.
pub(crate) fn raise(kv: &Kv, shard: u32, sequence: u64) -> std::io::Result<()> {
    use std::io::ErrorKind::{QuotaExceeded, StorageFull};
    match store(kv, shard, sequence) {
        Err(error) if matches!(error.kind(), StorageFull | QuotaExceeded) => Ok(()),
        stored => stored,
    }
}

/// Stores a shard's mark durably.
pub(crate) fn store(kv: &Kv, shard: u32, sequence: u64) -> std::io::Result<()> {
    kv.apply(&[KvWrite {
        key: format!("{PREFIX}{shard}"),
        value: Some(sequence.to_string().into_bytes()),
    }])
}
