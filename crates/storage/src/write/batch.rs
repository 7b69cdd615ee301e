//! The contents of one future block: entries grouped by topic, ack records and freed segments.

use std::ops::Range;

use crate::entry::{Durability, SubKey, Ticket, TopicKey};
use crate::format::ack_set::push_fragment;
use crate::format::attempts::Attempts;
use crate::format::builder::{
    ACKED_SECTION_BYTES, BlockBuilder, CursorKey, push_acked_section, push_cursor_section,
    push_sequences_section, push_trimmed_section,
};
use crate::format::entry::ENTRY_HEADER_BYTES;
use crate::format::ids::SentId;
use crate::format::run::FOLLOWER_HEADER_BYTES;
use crate::format::{
    BLOCK_HEADER_BYTES, ENTRIES_HEADER_BYTES, SECTION_HEADER_BYTES, put_u32, section,
};
use crate::position::Position;
use crate::segment::table::{SegmentSlot, Segments};
use crate::topic::BatchSlot;
use crate::topic::table::{TopicRef, Topics};

/// Bytes that a group adds to a block besides its entries.
pub(crate) const GROUP_OVERHEAD_BYTES: usize = SECTION_HEADER_BYTES + ENTRIES_HEADER_BYTES;

/// Consecutive entries of one topic and ledger, which are stored as one section. It is empty if they
/// are all skipped, and then only advances the topic to its end.
#[derive(Clone, Copy, Debug)]
pub(super) struct Group {
    pub(super) topic: TopicRef,
    pub(super) first: u64,
    pub(super) count: u32,
}

impl Group {
    pub(super) fn end(&self) -> u64 {
        self.first + u64::from(self.count)
    }
}

/// The latest mark-delete position of a subscription in a batch.
#[derive(Clone, Copy, Debug)]
struct Mark {
    cursor: CursorKey,
    /// `None` if a later reset in the batch cancelled it.
    at: Option<Position>,
}

/// The contents of one block. "Records" are everything other than entries.
///
/// Mark-delete positions are encoded after the other records, so a batch never holds one that
/// precedes a reset of the same subscription.
#[derive(Debug, Default)]
pub(super) struct Batch {
    ticket: Ticket,
    groups: Vec<Group>,
    /// It is boxed because a batch is moved several times in each commit.
    bound: Option<Box<Bound>>,
    /// Encoded size of the groups and of `bound`.
    entry_bytes: usize,
    /// Encoded sections other than marks and freed files, in order of arrival.
    records: Vec<u8>,
    record_sections: u32,
    ranges: Option<OpenRanges>,
    resets: Vec<CursorKey>,
    marks: Vec<Mark>,
    freed: Vec<SegmentSlot>,
    /// The part of `entry_bytes` in `Written` topics. Those do not wait for the sync in flight.
    written_bytes: usize,
    /// Its block is synced at once. That is so for everything but the entries and acks of `Written`
    /// topics.
    needs_sync: bool,
    /// Its entries come from a replay, so no receipt waits for its ticket.
    is_replayed: bool,
}

/// The records that must be in the same block as the entries, and so are never hoisted.
#[derive(Debug, Default)]
struct Bound {
    encoded: Vec<u8>,
    sections: u32,
    /// The acks among them, which the cursors in memory do not have yet.
    acks: Vec<(TopicRef, SubKey, u64)>,
}

/// The `acked` section at the end of `Batch::records`, which further ranges can join.
#[derive(Clone, Copy, Debug)]
struct OpenRanges {
    at: usize,
    cursor: CursorKey,
    base: Position,
    end: u64,
    count: u32,
}

impl Batch {
    pub(super) fn ticket(&self) -> Ticket {
        self.ticket
    }

    /// Assigns the ticket that the batch completes, and optionally forces a sync.
    pub(super) fn assign(&mut self, ticket: Ticket, needs_sync: bool) {
        self.ticket = ticket;
        self.needs_sync |= needs_sync;
    }

    pub(super) fn groups(&self) -> &[Group] {
        &self.groups
    }

    pub(super) fn freed(&self) -> &[SegmentSlot] {
        &self.freed
    }

    pub(super) fn resets(&self) -> &[CursorKey] {
        &self.resets
    }

    pub(super) fn entry_bytes(&self) -> usize {
        self.entry_bytes
    }

    pub(super) fn record_bytes(&self) -> usize {
        self.records.len()
    }

    /// The acks of an atomic write count as entries: they are committed at once, and never hoisted.
    pub(super) fn has_entries(&self) -> bool {
        self.entry_bytes > 0
    }

    pub(super) fn has_written(&self) -> bool {
        self.written_bytes > 0
    }

    pub(super) fn written_bytes(&self) -> usize {
        self.written_bytes
    }

    pub(super) fn needs_sync(&self) -> bool {
        self.needs_sync || !self.freed.is_empty()
    }

    pub(super) fn require_sync(&mut self) {
        self.needs_sync = true;
    }

    pub(super) fn is_replayed(&self) -> bool {
        self.is_replayed
    }

    pub(super) fn set_replayed(&mut self) {
        self.is_replayed = true;
    }

    pub(super) fn has_records(&self) -> bool {
        !self.records.is_empty() || !self.marks.is_empty() || !self.freed.is_empty()
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.has_entries() && !self.has_records()
    }

    /// Returns the most of [`Batch::encoded_bytes`] that shared headers can save.
    #[inline]
    pub(super) fn shared_bytes_max(&self) -> usize {
        let followers = self
            .groups
            .iter()
            .map(|it| it.count.saturating_sub(1) as usize);
        followers.sum::<usize>() * (ENTRY_HEADER_BYTES - FOLLOWER_HEADER_BYTES)
    }

    /// Returns the size of the block without padding or a checkpoint part.
    #[inline(always)]
    pub(super) fn encoded_bytes(&self) -> usize {
        let words = |count: usize, each: usize| {
            if count == 0 {
                0
            } else {
                SECTION_HEADER_BYTES + count * each
            }
        };
        BLOCK_HEADER_BYTES
            + self.entry_bytes
            + self.records.len()
            + words(self.marks.len(), 32)
            + words(self.freed.len(), 8)
    }

    pub(super) fn clear(&mut self) {
        self.groups.clear();
        if let Some(bound) = &mut self.bound {
            bound.encoded.clear();
            bound.sections = 0;
            bound.acks.clear();
        }
        self.entry_bytes = 0;
        self.clear_records();
        self.written_bytes = 0;
        self.needs_sync = false;
        self.is_replayed = false;
    }

    fn clear_records(&mut self) {
        self.records.clear();
        self.record_sections = 0;
        self.resets.clear();
        self.marks.clear();
        self.freed.clear();
        self.ranges = None;
    }

    /// Moves the records to the end of `ahead`. Returns false if they do not fit, or if they
    /// include a reset that an earlier mark-delete in `ahead` would override.
    pub(super) fn move_records(&mut self, ahead: &mut Batch, bytes_max: usize) -> bool {
        let bytes = self.encoded_bytes() - self.entry_bytes;
        let fits = !ahead.has_records() || ahead.encoded_bytes() + bytes <= bytes_max;
        if !fits || !self.resets.is_empty() && !ahead.marks.is_empty() {
            return false;
        }
        ahead.records.append(&mut self.records);
        ahead.record_sections += self.record_sections;
        ahead.resets.append(&mut self.resets);
        ahead.marks.append(&mut self.marks);
        ahead.freed.append(&mut self.freed);
        ahead.needs_sync = true;
        self.clear_records();
        true
    }

    /// Adds `count` entries from the ordinal `first` on, which take `bytes`, to their topic's group. Returns
    /// the growth of the block.
    #[inline(always)]
    pub(super) fn push_entries(
        &mut self,
        topic: TopicRef,
        slot: &mut BatchSlot,
        (first, count): (u64, u32),
        mut bytes: usize,
        durability: Durability,
    ) -> usize {
        if let Some(index) = slot.index_in(self.ticket) {
            self.groups[index].count += count;
        } else {
            *slot = BatchSlot::new(self.ticket, self.groups.len());
            self.groups.push(Group {
                topic,
                first,
                count,
            });
            bytes += GROUP_OVERHEAD_BYTES;
        }
        self.entry_bytes += bytes;
        match durability {
            Durability::Synced => self.needs_sync = true,
            _ => self.written_bytes += bytes,
        }
        bytes
    }

    /// Removes the entries of a topic before the ordinal `end`. Returns their size, which `bytes_of` tells.
    pub(super) fn skip_entries(
        &mut self,
        (topic, durability): (TopicRef, Durability),
        end: u64,
        bytes_of: impl Fn(Range<u64>) -> usize,
    ) -> usize {
        let mut bytes = 0;
        for group in self.groups.iter_mut().filter(|it| it.topic == topic) {
            let count = end.saturating_sub(group.first).min(group.count.into());
            if count > 0 {
                bytes += bytes_of(group.first..group.first + count);
                (group.first, group.count) = (group.first + count, group.count - count as u32);
            }
        }
        self.entry_bytes -= bytes;
        if durability == Durability::Written {
            self.written_bytes -= bytes;
        }
        bytes
    }

    /// Records that a topic has no entries up to `last`. Like an ack, that needs no sync of its own.
    pub(super) fn push_trimmed(&mut self, topic: TopicKey, last: Position) {
        push_trimmed_section(self.begin_ack(), topic, last);
    }

    /// Adds the ids of some of its entries. Returns the growth of the block.
    #[inline]
    pub(super) fn push_ids(&mut self, topic: TopicKey, ids: &[SentId]) -> usize {
        if ids.is_empty() {
            return 0;
        }
        let bound = self.bound.get_or_insert_default();
        SentId::push_section(&mut bound.encoded, topic, ids);
        bound.sections += 1;
        let bytes = SentId::HEAD_BYTES + ids.len() * SentId::BYTES;
        self.entry_bytes += bytes;
        bytes
    }

    /// Adds an ack of an atomic write.
    pub(super) fn push_bound_ack(
        &mut self,
        topic: TopicRef,
        cursor: CursorKey,
        ordinal: u64,
        at: Position,
    ) {
        let bound = self.bound.get_or_insert_default();
        push_acked_section(&mut bound.encoded, cursor, at, 1);
        bound.sections += 1;
        self.entry_bytes += ACKED_SECTION_BYTES;
        bound.acks.push((topic, cursor.1, ordinal));
        self.needs_sync = true;
    }

    /// Gives the acks of atomic writes to their cursors, when this batch becomes a block.
    ///
    /// Checkpoints copy those cursors. Any earlier, one could store an ack ahead of the entries of its
    /// write. Any later, one that starts in this block could lack it, and recovery replays nothing from
    /// before the start of a checkpoint.
    pub(super) fn apply_bound_acks(&self, topics: &mut Topics) {
        let Some(bound) = &self.bound else { return };
        for &(topic, sub, ordinal) in &bound.acks {
            if let Some((cursor, ledgers, _)) =
                topics.resolve(topic).and_then(|it| it.cursor_mut(sub))
            {
                cursor.ack(ordinal, ordinal + 1, ledgers);
                // A plain ack of the same entry now records nothing, so it has to wait for this block.
                cursor.changed_in(cursor.ticket().max(self.ticket));
            }
        }
    }

    pub(super) fn push_attempts(&mut self, cursor: CursorKey, at: Position, attempts: &Attempts) {
        attempts.push_section(self.begin_ack(), cursor, at);
    }

    pub(super) fn push_freed(&mut self, segment: SegmentSlot) {
        self.freed.push(segment);
    }

    pub(super) fn push_mark(&mut self, cursor: CursorKey, slot: &mut BatchSlot, at: Position) {
        let at = Some(at);
        if let Some(index) = slot.index_in(self.ticket) {
            self.marks[index].at = at;
        } else {
            *slot = BatchSlot::new(self.ticket, self.marks.len());
            self.marks.push(Mark { cursor, at });
        }
    }

    pub(super) fn push_reset(
        &mut self,
        cursor: CursorKey,
        slot: &mut BatchSlot,
        to: Option<Position>,
    ) {
        if let Some(index) = std::mem::take(slot).index_in(self.ticket) {
            self.marks[index].at = None;
        }
        self.resets.push(cursor);
        push_cursor_section(self.begin_record(), section::RESET, cursor, to);
    }

    pub(super) fn push_sequences(&mut self, topic: TopicKey, sequences: &[(u64, u64)]) {
        push_sequences_section(self.begin_record(), topic, sequences.iter().copied());
    }

    pub(super) fn push_partial(&mut self, (topic, sub): CursorKey, at: Position, words: &[u64]) {
        push_fragment(self.begin_ack(), (topic.0, sub.0), at, words, 0, usize::MAX);
    }

    pub(super) fn push_acked(&mut self, cursor: CursorKey, first: Position, count: u32) {
        let end = first.entry.saturating_add(u64::from(count));
        if let Some(open) = &mut self.ranges
            && (open.cursor, open.base.ledger) == (cursor, first.ledger)
            && first.entry >= open.base.entry
            && end - open.base.entry <= u64::from(u32::MAX)
        {
            if first.entry == open.end {
                let len_at = self.records.len() - 4;
                let last = self.records.last_chunk::<4>().copied().unwrap_or_default();
                let len = u32::from_le_bytes(last) + count;
                put_u32(&mut self.records, len_at, len);
            } else {
                open.count += 1;
                let offset = (first.entry - open.base.entry) as u32;
                self.records.extend_from_slice(&offset.to_le_bytes());
                self.records.extend_from_slice(&count.to_le_bytes());
                let payload = self.records.len() - open.at - SECTION_HEADER_BYTES;
                put_u32(&mut self.records, open.at + 4, payload as u32);
                put_u32(
                    &mut self.records,
                    open.at + SECTION_HEADER_BYTES + 32,
                    open.count,
                );
            }
            open.end = end;
            return;
        }
        let at = self.records.len();
        push_acked_section(self.begin_ack(), cursor, first, count);
        self.ranges = Some(OpenRanges {
            at,
            cursor,
            base: first,
            end,
            count: 1,
        });
    }

    /// Returns the buffer to append exactly one section to.
    pub(super) fn begin_record(&mut self) -> &mut Vec<u8> {
        self.needs_sync = true;
        self.begin_ack()
    }

    /// Like [`Batch::begin_record`], for a section whose topic decides whether it needs a sync.
    fn begin_ack(&mut self) -> &mut Vec<u8> {
        self.record_sections += 1;
        self.ranges = None;
        &mut self.records
    }

    pub(super) fn encode_records(&self, out: &mut BlockBuilder<'_>, segments: &Segments) {
        out.put_sections(&self.records, self.record_sections);
        // A new cursor starts with a reset, which would erase the acks before it. No reset follows a
        // write in its batch, because a seek waits for the sync.
        if let Some(bound) = &self.bound {
            out.put_sections(&bound.encoded, bound.sections);
        }
        if self.marks.iter().any(|mark| mark.at.is_some()) {
            out.section(section::MARKS, |out| {
                for mark in &self.marks {
                    if let ((topic, sub), Some(at)) = (mark.cursor, mark.at) {
                        out.put_words([topic.0, sub.0, at.ledger, at.entry]);
                    }
                }
            });
        }
        if !self.freed.is_empty() {
            out.section(section::FREED, |out| {
                for &slot in &self.freed {
                    out.put_words([segments.id(slot).0]);
                }
            });
        }
    }
}
