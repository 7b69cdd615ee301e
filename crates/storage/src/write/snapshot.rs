//! Encodes the contents of a checkpoint incrementally: live segments and packs, cursors, producer
//! sequences, ids, and each topic's description and trimmed position.

use crate::entry::{SubKey, TopicKey, TopicSlot};
use crate::format::ack_set::{PARTIAL_HEAD_BYTES, push_fragment};
use crate::format::attempts::Attempts;
use crate::format::builder::{
    ACKED_SECTION_BYTES, BlockBuilder, CURSOR_SECTION_BYTES, CursorKey, TRIMMED_SECTION_BYTES,
    push_acked_section, push_cursor_section, push_logged_section, push_sequences_section,
    push_trimmed_section,
};
use crate::format::description::{self, Description};
use crate::format::footer::FooterBuilder;
use crate::format::ids::SentId;
use crate::format::pack::PackRef;
use crate::format::{SECTION_HEADER_BYTES, push_section, put_u32, section};
use crate::position::Position;
use crate::segment::table::Segments;
use crate::topic::TopicState;
use crate::topic::cursor::{Cursor, RecoveredCursor};
use crate::topic::dedup::Sequences;
use crate::topic::recovered::RecoveredTopic;
use crate::topic::table::Topics;

const BITMAP_HEADER_BYTES: usize = 24;
/// Words of acked entries from which a range is shorter than a bitmap.
const LONG_RUN_WORDS: u64 = 16;

/// The sections of a checkpoint that go into one block. They never exceed `limit` bytes.
#[derive(Debug, Default)]
pub(super) struct Part {
    bytes: Vec<u8>,
    limit: usize,
    sections: u32,
    number: u64,
    is_first: bool,
    is_last: bool,
}

impl Part {
    pub(super) fn reset(&mut self, limit: usize) {
        self.bytes.clear();
        (self.limit, self.sections) = (limit, 0);
        (self.is_first, self.is_last) = (false, false);
    }

    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn is_first(&self) -> bool {
        self.is_first
    }

    pub(super) fn is_last(&self) -> bool {
        self.is_last
    }

    pub(super) fn encode(&self, out: &mut BlockBuilder<'_>, footer: &mut FooterBuilder) {
        if self.sections > 0 {
            out.put_sections(&self.bytes, self.sections);
            footer.note_checkpoint(self.number, self.is_first, self.is_last);
        }
    }

    fn room(&self) -> usize {
        self.limit.saturating_sub(self.bytes.len())
    }

    /// Returns the buffer to append one section to, if there is room for `bytes`.
    fn section(&mut self, bytes: usize) -> Result<&mut Vec<u8>, Suspended> {
        if bytes > self.room() {
            return Err(Suspended);
        }
        self.sections += 1;
        Ok(&mut self.bytes)
    }

    /// Writes the sequences from `producer` on. If suspended, sets it to where to resume.
    fn put_sequences(
        &mut self,
        topic: TopicKey,
        sequences: &Sequences,
        producer: &mut u64,
    ) -> Result<(), Suspended> {
        let mut stored = sequences.stored_from(*producer).peekable();
        while let Some(&(next, _)) = stored.peek() {
            *producer = next;
            let count = self.room().saturating_sub(SECTION_HEADER_BYTES + 8) / 16;
            let out = self.section(SECTION_HEADER_BYTES + 8 + 16)?;
            push_sequences_section(out, topic, stored.by_ref().take(count));
        }
        Ok(())
    }

    /// Writes ids. If suspended, sets `from` to where to resume.
    fn put_ids(
        &mut self,
        topic: TopicKey,
        (ids, may_pack): (impl Iterator<Item = SentId>, bool),
        from: &mut Position,
    ) -> Result<(), Suspended> {
        let mut stored = ids.peekable();
        while let Some(next) = stored.peek() {
            *from = next.position;
            let room = self.room();
            let out = self.section(SentId::LONE_BYTES)?;
            SentId::push_next(out, topic, &mut stored, (room, may_pack));
        }
        Ok(())
    }

    /// Writes the mark-delete position and the acks from ordinal `from` on. Returns the ordinal to
    /// resume at if they do not all fit.
    fn put_bitmaps(
        &mut self,
        key: CursorKey,
        cursor: &Cursor,
        topic: &TopicState,
        from: u64,
    ) -> Option<u64> {
        let Ok(out) = self.section(CURSOR_SECTION_BYTES) else {
            return Some(from);
        };
        push_cursor_section(out, section::CURSOR, key, cursor.mark_position());
        // The `cursor` section at the end, which further bitmaps can join, and their number.
        let (mut open, mut next) = (Some((self.len() - CURSOR_SECTION_BYTES, 0)), from);
        loop {
            let (first, acked) = cursor.next_acked(next)?;
            let (span, first, count) = topic.ledgers().split(first, topic.end()).next()?;
            if self.room() < CURSOR_SECTION_BYTES + BITMAP_HEADER_BYTES + 8 {
                return Some(next);
            }
            if acked >= LONG_RUN_WORDS * 64 {
                let count = u32::try_from(acked.min(count)).unwrap_or(u32::MAX);
                push_acked_section(&mut self.bytes, key, span.position(first), count);
                (self.sections, open) = (self.sections + 1, None);
                next = first + u64::from(count);
                continue;
            }
            let (at, bitmaps) = open.get_or_insert_with(|| {
                self.sections += 1;
                push_cursor_section(&mut self.bytes, section::CURSOR, key, None);
                (self.len() - CURSOR_SECTION_BYTES, 0)
            });
            next = first + self.put_bitmap(cursor, span.position(first), first, count);
            *bitmaps += 1;
            let payload = self.len() - *at - SECTION_HEADER_BYTES;
            put_u32(&mut self.bytes, *at + 4, payload as u32);
            put_u32(&mut self.bytes, *at + SECTION_HEADER_BYTES + 20, *bitmaps);
        }
    }

    /// Writes a topic's description, and its trimmed and logged positions. If suspended, `resume` holds the
    /// description's checksum and where to continue in it.
    fn put_topic(
        &mut self,
        (key, description): (TopicKey, Option<&Description>),
        (trimmed, logged): (Option<Position>, Option<Position>),
        resume: &mut Option<(u32, usize)>,
    ) -> Result<(), Suspended> {
        // The positions follow without a suspension, which would start the topic again.
        let position_bytes = TRIMMED_SECTION_BYTES * (1 + usize::from(logged.is_some()));
        if let Some(description) = description {
            let resumed = resume.filter(|&(crc, _)| crc == description.crc());
            let mut next = Some(resumed.map_or(0, |(_, from)| from));
            while let Some(from) = next {
                *resume = Some((description.crc(), from));
                let out = self.section(description::SECTION_BYTES_MAX + position_bytes)?;
                next = description.push_section(out, key, from);
            }
        }
        if let Some(last) = logged {
            push_logged_section(self.section(position_bytes)?, key, last);
        }
        if let Some(last) = trimmed {
            push_trimmed_section(self.section(TRIMMED_SECTION_BYTES)?, key, last);
        }
        *resume = None;
        Ok(())
    }

    /// Writes a bitmap of up to `count` ordinals, stopping after two empty words or within a long
    /// run. Returns the number of ordinals covered.
    fn put_bitmap(&mut self, cursor: &Cursor, at: Position, first: u64, count: u64) -> u64 {
        let room = (self.room() - BITMAP_HEADER_BYTES) / 8;
        let out = &mut self.bytes;
        let head = out.len();
        for word in [at.ledger, at.entry, 0] {
            out.extend_from_slice(&word.to_le_bytes());
        }
        let mut words = 0u64;
        let (mut empty, mut full) = (0, 0);
        while words < room as u64 && words * 64 < count && empty < 2 && full < LONG_RUN_WORDS {
            let left = count - words * 64;
            let mask = if left >= 64 {
                u64::MAX
            } else {
                (1 << left) - 1
            };
            let bits = cursor.bits_at(first + words * 64) & mask;
            empty = if bits == 0 { empty + 1 } else { 0 };
            full = if bits == u64::MAX { full + 1 } else { 0 };
            out.extend_from_slice(&bits.to_le_bytes());
            words += 1;
        }
        put_u32(out, head + 16, words as u32);
        (words * 64).min(count)
    }
}

/// The checkpoint has to continue in a later block.
#[derive(Debug)]
pub(super) struct Suspended;

/// `(0, ordinal)` in an open topic, or `(ledger, entry)` in an unopened one.
type EntryKey = (u64, u64);

/// Where to continue within a cursor.
#[derive(Clone, Copy, Debug)]
enum Resume {
    Acked(EntryKey),
    /// At this word of the entry's ack set.
    Partial(EntryKey, usize),
    Attempts(EntryKey),
}

/// The stages of a checkpoint, each with the last cursor written or the next producer to write.
#[derive(Debug)]
enum Phase {
    Start,
    LiveFiles(Vec<u64>, Vec<PackRef>),
    UnopenedTopics(TopicKey),
    UnopenedCursors(Option<CursorKey>),
    UnopenedSequences(TopicKey, u64),
    UnopenedIds(TopicKey, Position),
    OpenCursors(TopicSlot, Option<SubKey>),
    OpenTopics(TopicSlot),
    /// Also with the last position to write, once that is fixed. Later ids are in the blocks that follow the start
    /// of the checkpoint, and a stream could add them faster than they are written here.
    OpenIds(TopicSlot, Position, Option<Position>),
    OpenSequences(TopicSlot, u64),
}

/// The progress of one checkpoint.
///
/// Unopened topics are written first, so a topic that is opened meanwhile is not missed.
#[derive(Debug)]
pub(super) struct Snapshot {
    number: u64,
    phase: Phase,
    cursors: CursorEncoder,
    /// See [`Part::put_topic`].
    description: Option<(u32, usize)>,
}

impl Snapshot {
    pub(super) fn new(number: u64) -> Snapshot {
        Snapshot {
            number,
            phase: Phase::Start,
            cursors: CursorEncoder::default(),
            description: None,
        }
    }

    /// Fills `part`, and returns `Ok` if it completes the checkpoint.
    ///
    /// Suspends at a cursor in `resets`, whose reset is in a later block: recovery would merge its
    /// new state with the acks from before the reset.
    pub(super) fn fill(
        &mut self,
        part: &mut Part,
        topics: &Topics,
        segments: &Segments,
        resets: &[CursorKey],
    ) -> Result<(), Suspended> {
        part.number = self.number;
        loop {
            self.phase = match &mut self.phase {
                Phase::Start => {
                    let out = part.section(SECTION_HEADER_BYTES + 8)?;
                    push_section(out, section::CHECKPOINT_START, &[self.number]);
                    part.is_first = true;
                    // Segments sealed later are found by following the chain.
                    let packs = segments.packs().listed().collect();
                    Phase::LiveFiles(segments.live_ids().collect(), packs)
                }
                Phase::LiveFiles(ids, packs) => {
                    while !ids.is_empty() {
                        let room = part.room().saturating_sub(SECTION_HEADER_BYTES) / 8;
                        let out = part.section(SECTION_HEADER_BYTES + 8)?;
                        let ids = ids.drain(..room.min(ids.len()));
                        push_section(out, section::LIVE_SEGMENTS, ids.as_slice());
                    }
                    while let Some(pack) = packs.last() {
                        pack.push_section(part.section(PackRef::SECTION_BYTES)?);
                        packs.pop();
                    }
                    Phase::UnopenedTopics(TopicKey(0))
                }
                Phase::UnopenedTopics(from) => {
                    for (&key, topic) in topics.unopened().range(*from..) {
                        *from = key;
                        let positions = (topic.trimmed(), topic.logged());
                        part.put_topic(
                            (key, topic.description()),
                            positions,
                            &mut self.description,
                        )?;
                    }
                    Phase::UnopenedCursors(None)
                }
                Phase::UnopenedCursors(last) => {
                    for (&key, topic) in topics.unopened().range(last.unwrap_or_default().0..) {
                        for (&sub, cursor) in topic.cursors() {
                            if Some((key, sub)) > *last {
                                self.cursors.put_unopened(part, (key, sub), cursor, topic)?;
                                *last = Some((key, sub));
                            }
                        }
                    }
                    self.cursors = CursorEncoder::default();
                    Phase::UnopenedSequences(TopicKey(0), 0)
                }
                Phase::UnopenedSequences(from, producer) => {
                    for (&key, topic) in topics.unopened().range(*from..) {
                        if key != *from {
                            (*from, *producer) = (key, 0);
                        }
                        part.put_sequences(key, topic.sequences(), producer)?;
                    }
                    Phase::UnopenedIds(TopicKey(0), Position::default())
                }
                Phase::UnopenedIds(from, position) => {
                    for (&key, topic) in topics.unopened().range(*from..) {
                        if key != *from {
                            (*from, *position) = (key, Position::default());
                        }
                        let ids = topic.ids_from(*position);
                        part.put_ids(key, (ids, topics.may_pack_ids()), position)?;
                    }
                    Phase::OpenCursors(TopicSlot(0), None)
                }
                Phase::OpenCursors(from, last) => {
                    for (slot, key, topic) in topics.iter_from(*from) {
                        if slot != *from {
                            (*from, *last) = (slot, None);
                        }
                        while let Some(cursor) = topic.cursors().next_after(*last) {
                            let key = (key, cursor.key());
                            if resets.contains(&key) {
                                return Err(Suspended);
                            }
                            self.cursors.put_open(part, key, cursor, topic)?;
                            *last = Some(key.1);
                        }
                    }
                    Phase::OpenTopics(TopicSlot(0))
                }
                Phase::OpenTopics(from) => {
                    for (slot, key) in topics.keys_from(*from) {
                        *from = slot;
                        let topic = (key, topics.description(slot));
                        let positions = (topics.trimmed(slot), topics.logged(slot));
                        part.put_topic(topic, positions, &mut self.description)?;
                    }
                    Phase::OpenIds(TopicSlot(0), Position::default(), None)
                }
                Phase::OpenIds(from, position, last) => {
                    for (slot, key, topic) in topics.iter_from(*from) {
                        if slot != *from {
                            (*from, *position, *last) = (slot, Position::default(), None);
                        }
                        if let Some(ids) = topic.ids() {
                            let stored = ids.stored_through();
                            // Another topic may have taken the slot meanwhile.
                            let last = stored.min(*last.get_or_insert(stored));
                            let ids = ids.list().iter_from(*position);
                            let ids = ids.take_while(|it| it.position <= last);
                            part.put_ids(key, (ids, topics.may_pack_ids()), position)?;
                        }
                    }
                    Phase::OpenSequences(TopicSlot(0), 0)
                }
                Phase::OpenSequences(from, producer) => {
                    for (slot, key, topic) in topics.iter_from(*from) {
                        if slot != *from {
                            (*from, *producer) = (slot, 0);
                        }
                        part.put_sequences(key, topic.sequences(), producer)?;
                        (*from, *producer) = (TopicSlot(slot.0 + 1), 0);
                    }
                    let out = part.section(SECTION_HEADER_BYTES + 8)?;
                    push_section(out, section::CHECKPOINT_END, &[self.number]);
                    part.is_last = true;
                    return Ok(());
                }
            };
        }
    }
}

/// Writes cursors, and remembers where it stopped in one that did not fit.
#[derive(Debug, Default)]
struct CursorEncoder {
    resume: Option<(CursorKey, Resume)>,
}

impl CursorEncoder {
    fn resume_of(&self, key: CursorKey) -> Option<Resume> {
        Some(self.resume.filter(|resume| resume.0 == key)?.1)
    }

    fn put_unopened(
        &mut self,
        part: &mut Part,
        key: CursorKey,
        cursor: &RecoveredCursor,
        topic: &RecoveredTopic,
    ) -> Result<(), Suspended> {
        let attempts = |(ledger, entry)| {
            let all = cursor.attempts_from(Position { ledger, entry });
            all.map(|(at, it)| ((at.ledger, at.entry), at, it))
        };
        let resume = self.resume_of(key);
        if resume.is_none() {
            let out = part.section(CURSOR_SECTION_BYTES)?;
            push_cursor_section(out, section::CURSOR, key, cursor.mark_position());
        }
        let (from, word) = match resume.unwrap_or(Resume::Acked((0, 0))) {
            Resume::Attempts(from) => return self.put_attempts(part, key, attempts(from)),
            Resume::Partial(from, word) => (from, word),
            Resume::Acked(from) => {
                for (first, count) in cursor.acked_from(from) {
                    self.resume = Some((key, Resume::Acked((first.ledger, first.entry))));
                    let count = u32::try_from(count).unwrap_or(u32::MAX);
                    push_acked_section(part.section(ACKED_SECTION_BYTES)?, key, first, count);
                }
                ((0, 0), 0)
            }
        };
        let sets = cursor.partial_from(from, |at| topic.messages(at));
        let sets = sets.map(|(at, words)| ((at.ledger, at.entry), at, words));
        self.put_sets(part, key, sets, (from, word))?;
        self.put_attempts(part, key, attempts((0, 0)))
    }

    fn put_open(
        &mut self,
        part: &mut Part,
        key: CursorKey,
        cursor: &Cursor,
        topic: &TopicState,
    ) -> Result<(), Suspended> {
        let attempts = |from| {
            let all = cursor.attempts_from(from);
            all.filter_map(|(at, it)| Some(((0, at), topic.ledgers().position(at)?, it)))
        };
        let (from, word) = match self.resume_of(key).unwrap_or(Resume::Acked((0, 0))) {
            Resume::Attempts((_, from)) => return self.put_attempts(part, key, attempts(from)),
            Resume::Partial((_, from), word) => (from, word),
            Resume::Acked((_, from)) => {
                if let Some(rest) = part.put_bitmaps(key, cursor, topic, from) {
                    self.resume = Some((key, Resume::Acked((0, rest))));
                    return Err(Suspended);
                }
                (0, 0)
            }
        };
        let sets = cursor.partial_from(from).filter_map(|(ordinal, words)| {
            Some(((0, ordinal), topic.ledgers().position(ordinal)?, words))
        });
        self.put_sets(part, key, sets, ((0, from), word))?;
        self.put_attempts(part, key, attempts(0))
    }

    /// Writes the attempts, which are the last part of a cursor.
    fn put_attempts(
        &mut self,
        part: &mut Part,
        key: CursorKey,
        all: impl Iterator<Item = (EntryKey, Position, Attempts)>,
    ) -> Result<(), Suspended> {
        for (entry, at, attempts) in all {
            self.resume = Some((key, Resume::Attempts(entry)));
            attempts.push_section(part.section(Attempts::SECTION_BYTES)?, key, at);
        }
        self.resume = None;
        Ok(())
    }

    /// Writes ack sets, continuing that of `resumed` unless it was fully acked meanwhile.
    fn put_sets<W: AsRef<[u64]>>(
        &mut self,
        part: &mut Part,
        (topic, sub): CursorKey,
        sets: impl Iterator<Item = (EntryKey, Position, W)>,
        (resumed, first_word): (EntryKey, usize),
    ) -> Result<(), Suspended> {
        for (entry, at, words) in sets {
            let mut word = if entry == resumed { first_word } else { 0 };
            while word < words.as_ref().len() {
                self.resume = Some(((topic, sub), Resume::Partial(entry, word)));
                let room = part.room();
                let out = part.section(PARTIAL_HEAD_BYTES + 8)?;
                word += push_fragment(out, (topic.0, sub.0), at, words.as_ref(), word, room);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::{Durability, NewEntry};
    use crate::options::Options;
    use crate::topic::recovered::RecoveredTopics;

    const NEEDLE: u64 = 0x1234_5678_9abc_def1;

    /// Returns whether a checkpoint has `NEEDLE` if the topics change after its first part.
    fn writes_needle(mut topics: Topics, change: impl FnOnce(&mut Topics)) -> bool {
        let (mut snapshot, mut part) = (Snapshot::new(1), Part::default());
        let segments = Segments::default();
        part.reset(1024);
        assert!(snapshot.fill(&mut part, &topics, &segments, &[]).is_err());
        change(&mut topics);
        part.reset(1 << 20);
        snapshot.fill(&mut part, &topics, &segments, &[]).unwrap();
        part.bytes.windows(8).any(|it| it == NEEDLE.to_le_bytes())
    }

    #[test]
    fn acking_a_half_written_set_does_not_skip_the_next() {
        let mut topics = Topics::new(&Options::default(), RecoveredTopics::new(), 1, 1);
        let slot = topics.open(TopicKey(1), Durability::Synced);
        for _ in 0..2 {
            topics.append_stored(slot, &NewEntry::default(), 0);
        }
        let topic = topics.get_or_default(slot);
        topic.open_cursor(SubKey(1), None);
        let (cursor, ..) = topic.cursor_mut(SubKey(1)).unwrap();
        cursor.ack_part(0, &[1; 200], 200 * 64);
        cursor.ack_part(1, &[NEEDLE], 64);
        assert!(writes_needle(topics, |topics| {
            let (cursor, ledgers, _) = topics.get_or_default(slot).cursor_mut(SubKey(1)).unwrap();
            cursor.ack(0, 1, ledgers);
        }));
    }

    #[test]
    fn opening_a_half_written_topic_does_not_skip_producers_of_the_next() {
        let (mut first, mut second) = (RecoveredTopic::default(), RecoveredTopic::default());
        for producer in 0..100 {
            first.restore_sequence(producer, 1);
        }
        second.restore_sequence(0, NEEDLE);
        let found = RecoveredTopics::from_iter([(TopicKey(1), first), (TopicKey(2), second)]);
        let topics = Topics::new(&Options::default(), found, 1, 1);
        assert!(writes_needle(topics, |topics| {
            topics.open(TopicKey(1), Durability::Synced);
        }));
    }
}
