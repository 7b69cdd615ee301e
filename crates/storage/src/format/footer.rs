//! The footer of a sealed segment: the index of all its entries, so that opening needs no scan.

use crate::entry::Hints;
use crate::format::builder::BlockBuilder;
use crate::format::places::{GroupEntry, Places, decode_hints, push_hints};
use crate::format::run::Shape;
use crate::format::{
    BLOCK_HEADER_BYTES, BlockHeader, GROUP_ENTRY_BYTES_MAX, GROUP_HEADER_BYTES, Reader,
    SECTION_HEADER_BYTES, push_varint, put_u32, section,
};
use crate::page::PAGE_BYTES;

/// Collects the footer while the segment is written (or scanned): a few bytes per entry.
#[derive(Clone, Debug, Default)]
pub(crate) struct FooterBuilder {
    /// Finished group sections.
    groups: Vec<u8>,
    sections: u32,
    open_at: usize,
    open_count: u32,
    /// Present if the open group has runs.
    open_places: Option<Places>,
    /// Publish time of the previous entry, the base for delta encoding.
    last_ms: u64,
    blocks: u32,
    first_seq: u64,
    first_prev_crc: u32,
    starts: Vec<u64>,
    ends: Vec<u64>,
}

/// A group of entries that are adjacent on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GroupHead {
    pub(crate) topic: u64,
    pub(crate) ledger: u64,
    pub(crate) first_entry: u64,
    /// Byte offset in the segment of the first entry's stored header.
    pub(crate) offset: u32,
    pub(crate) count: u32,
    pub(crate) epoch: u32,
    /// It indexes a `runs` section.
    pub(crate) has_runs: bool,
}

/// The footer's summary of its segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) first_seq: u64,
    pub(crate) next_segment: u64,
    pub(crate) first_prev_crc: u32,
    pub(crate) blocks: u32,
    pub(crate) starts: Vec<u64>,
    pub(crate) ends: Vec<u64>,
}

const SUMMARY_BYTES: usize = 32;
/// The bytes of groups that share a page with the block's header.
const FIRST_PAGE_BYTES: usize = PAGE_BYTES - BLOCK_HEADER_BYTES;

impl FooterBuilder {
    /// Continues the footer of a partly written segment, whose groups this holds.
    pub(crate) fn resume(
        &self,
        first: &BlockHeader,
        blocks: u32,
        starts: &[u64],
        ends: &[u64],
    ) -> FooterBuilder {
        FooterBuilder {
            blocks,
            first_seq: first.seq,
            first_prev_crc: first.prev_crc,
            starts: starts.to_vec(),
            ends: ends.to_vec(),
            ..self.clone()
        }
    }

    /// Returns a state that [`FooterBuilder::roll_back`] restores.
    pub(crate) fn save(&self) -> (usize, u32, u64) {
        (self.groups.len(), self.sections, self.last_ms)
    }

    pub(crate) fn roll_back(&mut self, (len, sections, last_ms): (usize, u32, u64)) {
        self.groups.truncate(len);
        (self.sections, self.last_ms) = (sections, last_ms);
    }

    /// Adds a stored group section. Returns `None` if it is malformed or `is_valid` rejects an entry.
    pub(crate) fn push_group(
        &mut self,
        payload: &[u8],
        is_valid: impl Fn(&GroupEntry) -> bool,
    ) -> Option<()> {
        let (head, entries) = Group::decode(payload)?;
        let mut are_valid = head.ledger != 0;
        entries.for_each(&mut self.last_ms, |it| are_valid &= is_valid(&it))?;
        for word in [section::GROUP, payload.len() as u32] {
            self.groups.extend_from_slice(&word.to_le_bytes());
        }
        self.groups.extend_from_slice(payload);
        self.sections += 1;
        are_valid.then_some(())
    }

    pub(crate) fn has_groups(&self) -> bool {
        self.sections > 0
    }

    pub(crate) fn has_same_groups(&self, other: &FooterBuilder) -> bool {
        self.groups == other.groups
    }

    /// Returns the groups, whose entries must be visited in order.
    pub(crate) fn groups(&self) -> impl Iterator<Item = (GroupHead, Group<'_>)> {
        let mut r = Reader::new(&self.groups);
        std::iter::from_fn(move || {
            let (_, bytes) = (r.u32()?, r.u32()?);
            Group::decode(r.bytes(bytes as usize)?)
        })
    }

    /// Records whether checkpoint `number` starts or ends in the latest block.
    pub(crate) fn note_checkpoint(&mut self, number: u64, starts: bool, ends: bool) {
        self.starts.extend(starts.then_some(number));
        self.ends.extend(ends.then_some(number));
    }

    pub(crate) fn note_block(&mut self, seq: u64, prev_crc: u32) {
        if self.blocks == 0 {
            self.first_seq = seq;
            self.first_prev_crc = prev_crc;
        }
        self.blocks += 1;
    }

    /// Starts a group; its `count` is filled in by `end_group`.
    pub(crate) fn begin_group(&mut self, head: &GroupHead) {
        self.open_at = self.groups.len();
        self.open_count = 0;
        self.open_places = head.has_runs.then(Places::default);
        self.groups.extend_from_slice(&section::GROUP.to_le_bytes());
        self.groups.extend_from_slice(&[0; 4]);
        self.groups.extend_from_slice(&head.topic.to_le_bytes());
        self.groups.extend_from_slice(&head.ledger.to_le_bytes());
        self.groups
            .extend_from_slice(&head.first_entry.to_le_bytes());
        self.groups.extend_from_slice(&head.offset.to_le_bytes());
        self.groups.extend_from_slice(&[0; 4]);
        self.groups.extend_from_slice(&head.epoch.to_le_bytes());
        (self.groups).extend_from_slice(&u32::from(head.has_runs).to_le_bytes());
    }

    /// Adds an entry: bytes of its properties and body, messages, shape and hints.
    #[inline(always)]
    pub(crate) fn entry(&mut self, bytes: u32, messages: u32, shape: Shape, hints: &Hints) {
        let (out, last_ms) = (&mut self.groups, &mut self.last_ms);
        match &mut self.open_places {
            Some(places) => places.push((out, last_ms), (bytes, messages, shape), hints),
            None => push_indexed(out, last_ms, bytes, messages, hints),
        }
        self.open_count += 1;
    }

    pub(crate) fn end_group(&mut self) {
        let payload = self.groups.len() - self.open_at - SECTION_HEADER_BYTES;
        put_u32(&mut self.groups, self.open_at + 4, payload as u32);
        put_u32(
            &mut self.groups,
            self.open_at + SECTION_HEADER_BYTES + 28,
            self.open_count,
        );
        self.sections += 1;
    }

    /// Returns an upper bound on the size of the sections after adding `groups` and `entries`.
    pub(crate) fn bytes_with(&self, groups: usize, entries: usize) -> usize {
        let summary =
            SECTION_HEADER_BYTES + SUMMARY_BYTES + 8 * (self.starts.len() + self.ends.len() + 2);
        summary
            + self.groups.len()
            + groups * (SECTION_HEADER_BYTES + GROUP_HEADER_BYTES)
            + entries * GROUP_ENTRY_BYTES_MAX
    }

    /// Returns the pages of the footer block from its second on, as far as later entries cannot change
    /// them.
    pub(crate) fn final_pages(&self) -> &[[u8; PAGE_BYTES]] {
        self.groups
            .get(FIRST_PAGE_BYTES..)
            .unwrap_or_default()
            .as_chunks()
            .0
    }

    /// Makes room for `bytes` of groups, and touches it.
    pub(crate) fn prepare(&mut self, bytes: usize) {
        let len = self.groups.len();
        self.groups.resize(bytes.max(len), 1);
        self.groups.truncate(len);
    }

    /// Appends the groups and the summary to a footer block, except for the first `skipped` of its
    /// [final pages](FooterBuilder::final_pages).
    pub(crate) fn encode(&self, next_segment: u64, skipped: usize, out: &mut BlockBuilder<'_>) {
        let (first, rest) = self
            .groups
            .split_at(FIRST_PAGE_BYTES.min(self.groups.len()));
        out.put_sections(first, self.sections);
        out.put_sections(&rest[skipped * PAGE_BYTES..], 0);
        out.section(section::SUMMARY, |out| {
            out.put_words([
                self.first_seq,
                next_segment,
                u64::from(self.first_prev_crc) | u64::from(self.blocks) << 32,
                self.starts.len() as u64 | (self.ends.len() as u64) << 32,
            ]);
            for &number in self.starts.iter().chain(&self.ends) {
                out.put_words([number]);
            }
        });
    }

    /// Resets the builder for the next segment.
    pub(crate) fn clear(&mut self) {
        self.groups.clear();
        self.last_ms = 0;
        self.sections = 0;
        self.blocks = 0;
        self.starts.clear();
        self.ends.clear();
    }
}

/// Appends the index record of an entry. `last_ms` is the publish time of the previous one.
#[inline(always)]
pub(super) fn push_indexed(
    out: &mut Vec<u8>,
    last_ms: &mut u64,
    bytes: u32,
    messages: u32,
    hints: &Hints,
) {
    let is_plain = hints.key_hash == 0 && hints.publish_ms == *last_ms && !hints.is_timed();
    push_varint(out, u64::from(bytes));
    push_varint(out, u64::from(messages) << 1 | u64::from(!is_plain));
    if !is_plain {
        push_hints(out, last_ms, hints);
    }
}

/// Decodes the index record of the entry at `offset`, and advances that past the entry.
#[inline(always)]
pub(super) fn decode_indexed(
    r: &mut Reader<'_>,
    last_ms: &mut u64,
    offset: &mut u32,
) -> Option<GroupEntry> {
    let (bytes, messages) = (r.varint_u32()?, r.varint()?);
    let flags = if messages & 1 == 1 { r.u8()? } else { 0 };
    let entry = GroupEntry {
        offset: *offset,
        bytes,
        messages: u32::try_from(messages >> 1).ok()?,
        shape: Shape::FULL,
        hints: decode_hints(r, flags, last_ms)?,
    };
    *offset = entry.checked_end()?;
    Some(entry)
}

/// Reads a summary section.
pub(crate) fn decode_summary(payload: &[u8]) -> Option<Summary> {
    let mut r = Reader::new(payload);
    let (first_seq, next_segment) = (r.u64()?, r.u64()?);
    let (first_prev_crc, blocks, starts, ends) = (r.u32()?, r.u32()?, r.u32()?, r.u32()?);
    let (starts, ends) = (u64::from(starts), u64::from(ends));
    if (starts + ends) * 8 != r.rest.len() as u64 {
        return None;
    }
    let mut numbers = |count: u64| (0..count).map(|_| r.u64()).collect::<Option<Vec<u64>>>();
    let (starts, ends) = (numbers(starts)?, numbers(ends)?);
    Some(Summary {
        first_seq,
        next_segment,
        first_prev_crc,
        blocks,
        starts,
        ends,
    })
}

/// The encoded entries of a group section.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Group<'a> {
    records: Reader<'a>,
    offset: u32,
    count: u32,
    has_runs: bool,
}

impl<'a> Group<'a> {
    fn decode(payload: &'a [u8]) -> Option<(GroupHead, Group<'a>)> {
        let mut r = Reader::new(payload);
        let head = GroupHead {
            topic: r.u64()?,
            ledger: r.u64()?,
            first_entry: r.u64()?,
            offset: r.u32()?,
            count: r.u32()?,
            epoch: r.u32()?,
            has_runs: r.u32().filter(|&it| it <= 1)? == 1,
        };
        head.first_entry.checked_add(u64::from(head.count))?;
        let (records, GroupHead { offset, count, .. }) = (r, head);
        let group = Group {
            records,
            offset,
            count,
            has_runs: head.has_runs,
        };
        // Each entry takes a byte at least.
        (u64::from(count) <= r.rest.len() as u64).then_some((head, group))
    }

    /// Decodes the entries. `last_ms` is the publish time of the previous entry in the footer,
    /// initially 0. Returns `None` if they are malformed, and the caller must then discard what it
    /// received.
    pub(crate) fn for_each(
        mut self,
        last_ms: &mut u64,
        mut entry: impl FnMut(GroupEntry),
    ) -> Option<()> {
        let mut places = Places::at(self.offset);
        for _ in 0..self.count {
            entry(match self.has_runs {
                true => places.decode(&mut self.records, last_ms)?,
                false => decode_indexed(&mut self.records, last_ms, &mut self.offset)?,
            });
        }
        self.records.rest.is_empty().then_some(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn decode_group(payload: &[u8], last_ms: &mut u64, each: impl FnMut(GroupEntry)) -> Option<()> {
        Group::decode(payload)?.1.for_each(last_ms, each)
    }

    #[test]
    fn a_group_locates_its_entries_and_rejects_a_wrong_count() {
        let mut footer = FooterBuilder::default();
        let head = GroupHead {
            topic: 1,
            ledger: 2,
            first_entry: 3,
            offset: 4096,
            count: 0,
            epoch: 5,
            has_runs: false,
        };
        footer.begin_group(&head);
        footer.entry(10, 1, Shape::FULL, &Hints::default());
        footer.entry(300, 7, Shape::FULL, &Hints::default());
        footer.end_group();
        let payload = footer.groups[SECTION_HEADER_BYTES..].to_vec();
        let mut entries = Vec::new();
        let read = |payload: &[u8], entries: &mut Vec<_>| {
            decode_group(payload, &mut 0, |entry| {
                entries.push((entry.offset, entry.bytes, entry.messages))
            })
        };
        read(&payload, &mut entries).unwrap();
        assert_eq!(entries, [(4096, 10, 1), (4096 + 74, 300, 7)]);
        for count in [0, 1, 3, 0x7FFF_FFF0, u32::MAX] {
            let mut bad = payload.clone();
            put_u32(&mut bad, 28, count);
            assert_eq!(read(&bad, &mut entries), None, "count {count}");
        }
    }

    fn hints() -> impl Strategy<Value = Hints> {
        let time = || prop_oneof![3 => Just(0), 1 => any::<u64>()];
        let publish = prop_oneof![3 => 1_000..1_003u64, 1 => any::<u64>()];
        let key_hash = prop_oneof![Just(0), any::<u32>()];
        (key_hash, publish, time(), time()).prop_map(
            |(key_hash, publish_ms, deliver_at_ms, deadline_ms)| Hints {
                key_hash,
                publish_ms,
                deliver_at_ms,
                deadline_ms,
            },
        )
    }

    proptest! {
        #[test]
        fn groups_round_trip_within_the_reserved_size(
            groups in prop::collection::vec(
                prop::collection::vec((0..1u32 << 20, any::<u32>(), hints()), 1..20), 1..4,
            ),
            has_runs in any::<bool>(),
        ) {
            let mut footer = FooterBuilder::default();
            let head = GroupHead { topic: 1, ledger: 2, first_entry: 3, offset: 4096, count: 0, epoch: 5, has_runs };
            for group in &groups {
                let bound = footer.bytes_with(1, group.len());
                footer.begin_group(&head);
                for (bytes, messages, hints) in group {
                    footer.entry(*bytes, *messages, Shape::FULL, hints);
                }
                footer.end_group();
                prop_assert!(footer.bytes_with(0, 0) <= bound);
            }
            let (mut rest, mut last_ms) = (Reader::new(&footer.groups), 0);
            for group in &groups {
                prop_assert_eq!(rest.u32(), Some(section::GROUP));
                let bytes = rest.u32().unwrap() as usize;
                let payload = rest.bytes(bytes).unwrap();
                let (mut entries, mut offset) = (Vec::new(), 4096);
                decode_group(payload, &mut last_ms, |entry| entries.push(entry)).unwrap();
                prop_assert_eq!(entries.len(), group.len());
                for (entry, (bytes, messages, hints)) in entries.iter().zip(group) {
                    let expected = GroupEntry {
                        offset, bytes: *bytes, messages: *messages, shape: Shape::FULL, hints: *hints,
                    };
                    prop_assert_eq!(*entry, expected);
                    offset += bytes + 64 + if hints.is_timed() { 16 } else { 0 };
                }
            }
        }

        #[test]
        fn any_bytes_are_read_without_a_panic(payload in prop::collection::vec(any::<u8>(), 40..200)) {
            let mut payload = payload;
            put_u32(&mut payload, 28, 20);
            let has_runs = payload[36] % 2;
            put_u32(&mut payload, 36, has_runs.into());
            let _ = decode_group(&payload, &mut 7, |_| ());
        }
    }
}
