//! The last message of each key, on disk.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::mem::take;
use std::sync::Arc;

use super::record::Record;
use super::scratch::{BLOCK_RECORDS, Block, Scratch};
use super::sort::{Sorted, Sorter};
use super::updates::Digest;

/// Returns a test for superseded records, which must see them in the order of [`Record::by_key`].
pub(super) fn superseded_filter() -> impl FnMut(&Record) -> bool {
    let mut last = None;
    move |record| {
        last.take_if(|(key, _)| *key != record.key);
        last.get_or_insert((record.key, record.serial)).1 != record.serial
    }
}

/// The messages of a view that have a key. An update rewrites only the leaves with its keys.
///
/// It may list messages that have left the view in other ways. Removing those again does nothing.
pub(super) struct KeyTable {
    scratch: Arc<Scratch>,
    /// The values, by the first key of each leaf. Only chunks make a leaf longer than one block.
    leaves: BTreeMap<Digest, Vec<Block>>,
    /// The tombstones that the last job had to leave.
    tombstones: Vec<Block>,
    /// False after a failed write. The job goes on, since it may be what frees the disk.
    is_complete: bool,
}

impl KeyTable {
    pub(super) fn new(scratch: Arc<Scratch>) -> KeyTable {
        KeyTable {
            scratch,
            leaves: BTreeMap::new(),
            tombstones: Vec::new(),
            is_complete: true,
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Keeps tombstones for the next update.
    pub(super) fn postpone(&mut self, tombstones: &[Record]) {
        let blocks = self.write(tombstones);
        self.tombstones.extend(blocks);
    }

    /// Adds newer messages, and takes out all that are superseded and the other tombstones.
    pub(super) fn update(
        &mut self,
        mut newer: Sorter,
        superseded: &mut Sorter,
        tombstones: &mut Sorter,
    ) -> io::Result<()> {
        for block in take(&mut self.tombstones) {
            (block.into_records()?.into_iter()).try_for_each(|it| newer.push(it))?;
        }
        let (mut newer, mut is_superseded) = (newer.finish()?, superseded_filter());
        while let Some(&Record { key, .. }) = newer.peek() {
            let (mut older, mut values) = (self.take_leaf(key)?, Vec::<Record>::new());
            let end = self.leaves.range(key..).next().map(|(&first, _)| first);
            while let Some(record) = next_before(end, &mut newer, &mut older)? {
                if is_superseded(&record) {
                    superseded.push(record)?;
                } else if record.is_tombstone {
                    tombstones.push(record)?;
                } else {
                    if values.len() >= 2 * BLOCK_RECORDS && values[BLOCK_RECORDS].key != record.key
                    {
                        self.put_leaf(&mut values, BLOCK_RECORDS);
                    }
                    values.push(record);
                }
            }
            // An even split leaves room for new keys in both halves.
            while let left @ 1.. = values.len() {
                self.put_leaf(&mut values, left / left.div_ceil(BLOCK_RECORDS));
            }
        }
        Ok(())
    }

    /// Removes the leaf that `key` belongs in.
    fn take_leaf(&mut self, key: Digest) -> io::Result<VecDeque<Record>> {
        let leaf = self.leaves.range(..=key).next_back();
        let first = leaf
            .or(self.leaves.first_key_value())
            .map(|(&first, _)| first);
        let mut records = VecDeque::new();
        for block in first
            .and_then(|it| self.leaves.remove(&it))
            .unwrap_or_default()
        {
            records.extend(block.into_records()?);
        }
        Ok(records)
    }

    /// Makes a leaf of the first `count` values, and of the remaining chunks of the last.
    fn put_leaf(&mut self, values: &mut Vec<Record>, count: usize) {
        let count = values.partition_point(|it| it.key <= values[count - 1].key);
        let blocks = self.write(&values[..count]);
        self.leaves.insert(values[0].key, blocks);
        values.drain(..count);
    }

    fn write(&mut self, records: &[Record]) -> Vec<Block> {
        let mut blocks = Vec::with_capacity(1);
        for records in records.chunks(BLOCK_RECORDS) {
            match self.is_complete.then(|| self.scratch.write(records)) {
                Some(Ok(block)) => blocks.push(block),
                _ => self.is_complete = false,
            }
        }
        blocks
    }
}

/// Merges a leaf with the newer records whose keys are below `end`.
fn next_before(
    end: Option<Digest>,
    newer: &mut Sorted,
    older: &mut VecDeque<Record>,
) -> io::Result<Option<Record>> {
    let next = newer.next_if(|it| match older.front() {
        Some(old) => it.key <= old.key,
        None => end.is_none_or(|end| it.key < end),
    })?;
    Ok(next.or_else(|| older.pop_front()))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use pelton_shard::broker::storage::Position;

    use super::*;

    fn message(key: Digest, serial: u64, chunks: u64, is_tombstone: bool) -> Vec<Record> {
        let chunk = |entry| Record {
            key,
            serial,
            position: Position {
                ledger: serial,
                entry,
            },
            index: 2,
            messages: 5,
            is_tombstone,
        };
        (0..chunks).map(chunk).collect()
    }

    fn in_order(mut records: Vec<Record>) -> Vec<Record> {
        records.sort_by_key(|it| it.position);
        records
    }

    /// Returns the superseded messages and the tombstones.
    fn update(table: &mut KeyTable, records: &[Record]) -> [Vec<Record>; 2] {
        let ranks = [Record::by_key, Record::by_serial, Record::by_serial];
        let [mut newer, mut superseded, mut tombstones] =
            ranks.map(|it| Sorter::new(it, 300, &table.scratch));
        records.iter().for_each(|&it| newer.push(it).unwrap());
        table
            .update(newer, &mut superseded, &mut tombstones)
            .unwrap();
        [superseded, tombstones].map(|it| {
            let records = it.finish().unwrap().next_messages(usize::MAX).unwrap();
            assert!(records.is_sorted_by_key(|it| it.serial));
            in_order(records)
        })
    }

    #[test]
    fn updates_of_any_size_remove_what_a_map_would() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut table = KeyTable::new(Scratch::new(None));
        let (mut model, mut serials) = (BTreeMap::new(), 0..);
        for _ in 0..60 {
            let (mut records, mut superseded) = (Vec::new(), Vec::new());
            for serial in serials
                .by_ref()
                .take(random.choice([0, 1, 10, 2_000]).unwrap())
            {
                let (key, kind) = (random.u128(..3_000) << 58, random.u64(..500));
                let chunks = if kind < 3 { 2 + 300 * kind } else { 1 };
                let message = message(key, serial, chunks, kind > 400);
                records.extend(&message);
                superseded.extend(model.insert(key, message).unwrap_or_default());
            }
            let tombstones =
                Vec::from_iter(model.values().map(|it| it[0]).filter(|it| it.is_tombstone));
            assert!(update(&mut table, &records) == [superseded, tombstones.clone()].map(in_order));
            match random.bool() {
                true => table.postpone(&tombstones),
                false => model.retain(|_, it| !it[0].is_tombstone),
            }
        }
        assert!(table.is_complete());
    }

    #[test]
    fn an_update_that_fits_in_memory_needs_no_disk() {
        let missing = pelton_shard::AnchoredPath::of_file(Path::new("/nonexistent")).unwrap();
        let mut table = KeyTable::new(Scratch::new(Some(&missing)));
        let records = [message(7, 1, 1, false), message(7, 2, 1, false)].concat();
        assert_eq!(update(&mut table, &records), [vec![records[0]], vec![]]);
        assert!(!table.is_complete());
    }
}
