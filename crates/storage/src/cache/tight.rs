//! Copies follow-ups into no more memory than they need.
//!
//! A job that sends one follow-up of its own size frees as much as it adds. That holds only if the follow-up is
//! stored as tightly as the job may have been, which is in the block of a shared tail. An ordinary buffer can take
//! twice as much when it is full, and any multiple when a consumer has made it end early.

use std::ops::Range;
use std::sync::Arc;

use pelton_rings::{BlockWriter, Mark};

use super::buffer::EntryBuf;
use super::pool::{BufKind, CLASS_GROW_MAX, Overhead, class_for, shared_charge};
use super::record::{Origin, PlainEntry};
use super::{Cache, FrozenBuf};
use crate::entry::{Encoding, payload_offset};
use crate::position::Position;

/// Above this size, the cells of a block take more than the metadata of a buffer.
const RECORD_BODY_BYTES_MAX: usize = 400;
/// A block has a cell for each of this many bytes, so no record takes less.
const RECORD_BYTES_MIN: usize = 64;
/// The smallest block, which holds any such record.
const BLOCK_BYTES_MIN: usize = 1 << 10;
/// Fewer entries would not make up for the fields of a block.
const RECORDS_MIN: u32 = 32;

impl Cache {
    /// Returns copies of the entries of `buffer`, whose first has the ordinal `first`, and charges them to the backlog.
    pub(crate) fn copy_tightly(&mut self, buffer: &EntryBuf, first: u64) -> Vec<FrozenBuf> {
        let slots = 0..buffer.len();
        let records: Option<Vec<_>> = slots.clone().map(|it| record_of(buffer, it)).collect();
        let Some(records) = records.filter(|_| buffer.len() >= RECORDS_MIN) else {
            let run: Range<u64> = first..first + u64::from(buffer.len());
            let copy = buffer.copy_of(slots);
            return Vec::from_iter(self.freeze_condensed(copy, &[run], Overhead::Adjacent));
        };
        let (mut blocks, mut slot) = (Vec::new(), 0);
        while let rest @ [_, ..] = &records[slot as usize..] {
            let block = self.fill_block(rest, (buffer, slot), first + u64::from(slot));
            slot += block.count;
            blocks.push(block);
        }
        blocks
    }

    /// Returns the largest block that `records` fill. They are the entries of `buffer` from `slot` on.
    fn fill_block(
        &mut self,
        records: &[PlainEntry],
        (buffer, slot): (&EntryBuf, u32),
        first: u64,
    ) -> FrozenBuf {
        let size = |it: &PlainEntry| {
            (usize::from(it.shape().head) + it.bytes)
                .next_multiple_of(8)
                .max(RECORD_BYTES_MIN)
        };
        let bytes = records.iter().map(size).sum::<usize>().max(BLOCK_BYTES_MIN);
        let class = class_for(1 << bytes.ilog2()).min(CLASS_GROW_MAX);
        let position = buffer.position(slot);
        let origin = Origin {
            zero: Position {
                entry: position.entry.wrapping_sub(first),
                ..position
            },
            first: first.into(),
            ..Origin::default()
        };
        self.backlog_bytes += shared_charge(class);
        let entries = self.pool.take_shared(class, origin);
        let mut writer = BlockWriter::new(Arc::clone(entries.shared_block()));
        let appended = records.iter().zip(slot..).take_while(|&(record, at)| {
            let fill = |head: &mut [u8], body: &mut [u8]| {
                body.copy_from_slice(buffer.body(at));
                record.write_head(head, Mark::default());
            };
            writer.append(record.shape(), fill).is_ok()
        });
        FrozenBuf {
            count: appended.count() as u32,
            ..FrozenBuf::new(first, entries, BufKind::Shared(class), None)
        }
    }
}

/// Returns the entry in `slot` as a record of a block, if it is small and a record has all its fields.
fn record_of(buffer: &EntryBuf, slot: u32) -> Option<PlainEntry> {
    let (meta, body, start) = (buffer.meta(slot), buffer.body(slot), buffer.position(0));
    let is_plain = meta.encoding == Encoding::Native
        && (meta.properties_bytes, meta.deliver_at_ms) == (0, 0)
        && !meta.is_numbered
        && meta.deadline_ms.cast_signed() >= 0
        && (meta.position.ledger, meta.position.entry)
            == (start.ledger, start.entry + u64::from(slot));
    (is_plain && body.len() <= RECORD_BODY_BYTES_MAX).then(|| PlainEntry {
        bytes: body.len(),
        payload_offset: payload_offset(body),
        messages: meta.messages,
        key_hash: meta.key_hash,
        producer: meta.producer,
        sequence: meta.sequence,
        publish_ms: meta.publish_ms,
        arrived_ns: meta.arrived_ns,
        appended_ns: meta.appended_ns,
        deadline_ms: meta.deadline_ms,
        ids: None,
        id: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::pool::BufPool;
    use crate::entry::{EntryMeta, NewEntry};

    #[test]
    fn copies_keep_every_field_and_take_little_more_than_a_shared_tail() {
        for (count, bytes, deliver_at_ms, each_max) in [
            // A shared tail takes 72 and 387 bytes for these, and the overdraft allows a third more.
            (340, 22, 0, 96),
            (100, 300, 0, 460),
            (100, 22, 5, 130),
            (1, 2_000, 0, 2_300),
        ] {
            let mut cache = Cache::new(BufPool::new(0, 1, 4096), 0, 1 << 20, u64::MAX);
            let mut buffer = EntryBuf::with_room(count, count * bytes);
            for number in 0..count as u64 {
                let entry = NewEntry {
                    body: &vec![number as u8; bytes],
                    encoding: Encoding::Native,
                    messages: 2,
                    key_hash: 3,
                    producer: 4,
                    sequence: number,
                    publish_ms: 6,
                    arrived_ns: 7,
                    deliver_at_ms,
                    deadline_ms: number % 2 * 8,
                    ..NewEntry::default()
                };
                let (ledger, entry_id) = (9, 50 + number);
                buffer.push::<false>(
                    &entry,
                    &Position {
                        ledger,
                        entry: entry_id,
                    },
                    10,
                );
            }
            let read = |buffer: &EntryBuf, slot| {
                let meta = EntryMeta {
                    offset: 0,
                    ..buffer.meta(slot)
                };
                format!("{meta:?} {:?}", buffer.body(slot))
            };
            let mut next = 1_000;
            for copy in cache.copy_tightly(&buffer, next) {
                assert_eq!(copy.first(), next);
                for (slot, original) in copy.slots().zip((next - 1_000) as u32..) {
                    assert_eq!(read(copy.entries(), slot), read(&buffer, original));
                }
                next = copy.end();
            }
            assert_eq!(next, 1_000 + count as u64);
            let each = cache.backlog_memory().0 / count as u64;
            assert!(each <= each_max, "{bytes} bytes take {each}");
        }
    }
}
