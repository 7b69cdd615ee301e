//! Orders the segments of a damaged log, replays its usable records, and works out which files are
//! in use.

use std::ops::Range;

use pelton_ordered::{CompactSort, OrderedMap, OrderedSet};

use crate::entry::TopicKey;
use crate::format::footer::decode_summary;
use crate::format::pack::PackRef;
use crate::format::{Section, SegmentHeader, VERSION, VERSIONS, section};
use crate::op::SegmentId;
use crate::recovery::replay::apply;
use crate::recovery::scan::{ReadAt, Record};
use crate::recovery::{RecoverError, SegmentInfo};
use crate::salvage::carve::{Head, Owners};
use crate::salvage::contents::{changed, u64_at};
use crate::salvage::segment::Segment;
use crate::topic::dedup::FORGET;
use crate::topic::recovered::{RecoveredTopic, RecoveredTopics};

/// A segment after its first reading.
#[derive(Clone, Debug)]
pub(super) struct SegmentFile {
    pub(super) info: SegmentInfo,
    /// The chain went on after the last usable block, and nothing shows how far.
    pub(super) has_tail: bool,
    crc: u32,
    /// The sequence numbers from its first usable block to its last.
    seqs: Range<u64>,
    is_sealed: bool,
    successor: Option<SegmentId>,
}

impl SegmentFile {
    pub(super) fn load(&self, read: &mut ReadAt<'_>) -> Result<Segment, RecoverError> {
        let segment = Segment::load(read, self.info)?;
        match crc_fast::crc32_iscsi(segment.bytes()) == self.crc {
            true => Ok(segment),
            false => Err(changed(self.info.id)),
        }
    }
}

/// A summary of the usable blocks' headers and sections, independent of the order of reading.
#[derive(Debug, Default)]
struct Outline {
    log_id: Option<u128>,
    /// Ranges of the sequence numbers of usable blocks.
    seqs: Vec<Range<u64>>,
    /// By checkpoint number, the blocks in which it starts and ends.
    checkpoints: OrderedMap<u64, [Option<u64>; 2]>,
    owners: Owners,
    next_ledger: u64,
    segment_bytes: Option<u64>,
}

impl Outline {
    fn add(&mut self, info: SegmentInfo, segment: &Segment) -> Result<SegmentFile, RecoverError> {
        let version = SegmentHeader::version(segment.bytes());
        if let Some(found) = version.filter(|it| !VERSIONS.contains(it)) {
            return Err(RecoverError::Version {
                segment: info.id,
                found,
                expected: VERSION.into(),
            });
        }
        let header = SegmentHeader::decode(segment.bytes());
        self.segment_bytes = self.segment_bytes.max(header.map(|it| it.bytes));
        let mut successor = None;
        for block in segment.blocks() {
            let (seq, found) = (block.header.seq, block.header.log_id);
            let expected = *self.log_id.get_or_insert(found);
            if found != expected {
                return Err(RecoverError::Foreign {
                    segment: info.id,
                    found,
                    expected,
                });
            }
            self.next_ledger = self.next_ledger.max(block.header.next_ledger);
            join(&mut self.seqs, seq..seq + 1);
            for section in segment.sections(block) {
                successor = successor.or(self.add_section(seq, &section));
            }
        }
        // A corrupt footer takes no records with it.
        let footer = segment.footer_seq();
        self.seqs.extend(footer.map(|seq| seq..seq + 1));
        let seqs = || {
            segment
                .blocks()
                .iter()
                .map(|it| it.header.seq)
                .chain(footer)
        };
        Ok(SegmentFile {
            info,
            has_tail: segment.ends_badly(),
            crc: crc_fast::crc32_iscsi(segment.bytes()),
            seqs: seqs().min().unwrap_or(0)..seqs().max().map_or(0, |last| last + 1),
            is_sealed: footer.is_some(),
            successor,
        })
    }

    /// Returns the next segment if the section names it.
    fn add_section(&mut self, seq: u64, section: &Section<'_>) -> Option<SegmentId> {
        match section.kind {
            section::SUMMARY => {
                return Some(SegmentId(decode_summary(section.payload)?.next_segment));
            }
            section::ENTRIES | section::RUNS | section::GROUP => {
                let head = Head::decode(section.payload)?;
                self.owners.add(head.topic, Some(head.first.ledger));
            }
            section::CHECKPOINT_START | section::CHECKPOINT_END => {
                let blocks = self
                    .checkpoints
                    .entry(u64_at(section.payload, 0)?)
                    .or_default();
                blocks[usize::from(section.kind == section::CHECKPOINT_END)] = Some(seq);
            }
            _ => {}
        }
        None
    }

    /// Returns the block from which the records give a complete state: the start of the last whole
    /// checkpoint, or of the log.
    fn floor(&mut self) -> Option<u64> {
        let mut seqs = std::mem::take(&mut self.seqs);
        seqs.compact_sort_by_key(|it| it.start);
        seqs.into_iter().for_each(|it| join(&mut self.seqs, it));
        let whole = |&[start, end]: &[Option<u64>; 2]| {
            let (start, end) = (start?, end?);
            let has_both = |it: &Range<u64>| it.contains(&start) && it.contains(&end);
            self.seqs.iter().any(has_both).then_some(start)
        };
        let first = self.seqs.first().map_or(1, |it| it.start);
        (self.checkpoints.values().rev().find_map(whole)).or((first == 1).then_some(1))
    }
}

fn join(ranges: &mut Vec<Range<u64>>, next: Range<u64>) {
    match ranges.last_mut() {
        Some(last) if (last.start..=last.end).contains(&next.start) => {
            last.end = last.end.max(next.end)
        }
        _ => ranges.push(next),
    }
}

#[derive(Debug, Default)]
pub(super) struct History {
    outline: Outline,
    /// The segments in use, in the order of their blocks.
    segments: Vec<SegmentFile>,
    topics: RecoveredTopics,
    packs: OrderedMap<SegmentId, PackRef>,
    /// The files that records say must exist, unless they are freed.
    required: OrderedSet<SegmentId>,
    freed: OrderedSet<SegmentId>,
    /// By topic and producer, the last block that erased its sequence.
    forgotten: OrderedMap<(TopicKey, u64), u64>,
    /// See [`Outline::floor`].
    floor: Option<u64>,
    /// Blocks are missing at the end of the log.
    is_cut: bool,
}

impl History {
    pub(super) fn read(
        infos: &[SegmentInfo],
        reached: u64,
        known: &[TopicKey],
        read: &mut ReadAt<'_>,
    ) -> Result<History, RecoverError> {
        let (mut history, mut files) = (History::default(), Vec::new());
        for &info in infos.iter().filter(|info| !info.id.is_pack()) {
            files.push(history.outline.add(info, &Segment::load(read, info)?)?);
        }
        history.floor = history.outline.floor();
        let (floor, end) = (history.floor.unwrap_or(0), history.end());
        let (mut files, blockless): (Vec<_>, _) = files.into_iter().partition(|it| it.seqs.end > 0);
        files.compact_sort_by_key(|file| file.seqs.start);
        for file in files.iter().filter(|file| file.seqs.end > floor) {
            history.replay(&file.load(read)?, floor);
            history.required.extend(file.successor);
        }
        files.retain(|file| file.seqs.end > floor || history.required.contains(&file.info.id));
        for file in blockless {
            // The others are spares. Segments are used nearly in the order of their ids.
            if file.has_tail || history.required.contains(&file.info.id) {
                let before = files.iter().rposition(|it| it.info.id < file.info.id);
                files.insert(before.map_or(0, |it| it + 1), file);
            }
        }
        files.retain(|file| !history.freed.contains(&file.info.id));
        history.is_cut =
            end < reached || (files.last()).is_some_and(|last| last.is_sealed || last.has_tail);
        let count = files.len();
        for (index, file) in files.iter_mut().enumerate() {
            file.has_tail |= !file.is_sealed && (index + 1 < count || end < reached);
        }
        history.segments = files;
        for &topic in known.iter().chain(history.topics.keys()) {
            history.outline.owners.add(topic, None);
        }
        Ok(history)
    }

    fn replay(&mut self, segment: &Segment, floor: u64) {
        for block in segment.blocks().iter().filter(|it| it.header.seq >= floor) {
            for Section { kind, payload, .. } in segment.sections(block) {
                let ids = payload
                    .chunks(8)
                    .filter_map(|id| u64_at(id, 0).map(SegmentId));
                match kind {
                    section::ENTRIES | section::RUNS | section::GROUP | section::SUMMARY => {}
                    // The records that freed the files of an older list may be gone.
                    section::CHECKPOINT_START if self.floor.is_none() => self.required.clear(),
                    section::LIVE_SEGMENTS => self.required.extend(ids),
                    section::FREED => self.freed.extend(ids),
                    section::PACKS => {
                        for pack in payload
                            .chunks(PackRef::PAYLOAD_BYTES)
                            .filter_map(PackRef::decode)
                        {
                            self.required.insert(pack.id);
                            self.packs.insert(pack.id, pack);
                        }
                    }
                    _ => {
                        if kind == section::SEQUENCES {
                            self.note_forgotten(block.header.seq, payload);
                        }
                        let (seq, payload) = (block.header.seq, payload.to_vec());
                        apply(&Record { seq, kind, payload }, &mut self.topics);
                    }
                }
            }
        }
    }

    fn note_forgotten(&mut self, seq: u64, payload: &[u8]) {
        for at in (8..payload.len()).step_by(16) {
            let words = [0, at, at + 8].map(|at| u64_at(payload, at));
            if let [Some(topic), Some(FORGET), Some(producer)] = words {
                self.forgotten.insert((TopicKey(topic), producer), seq);
            }
        }
    }

    /// Returns whether a checkpoint or an erasure replaces the sequence of an entry, which is in
    /// block `seq` or an earlier one. Without lost records, any entry that matters has a known block.
    pub(super) fn replaces_sequence(
        &self,
        topic: TopicKey,
        producer: u64,
        seq: Option<u64>,
    ) -> bool {
        let forgotten = self.forgotten.get(&(topic, producer)).copied();
        match seq {
            Some(seq) => seq < forgotten.or(self.floor).unwrap_or(0),
            None => !self.has_lost_records(),
        }
    }

    /// Returns the sequence number of the last usable block, or 0.
    fn end(&self) -> u64 {
        self.outline.seqs.last().map_or(0, |it| it.end - 1)
    }

    /// Returns whether blocks are lost that no later checkpoint replaces.
    pub(super) fn has_lost_records(&self) -> bool {
        self.is_cut || self.floor.is_none_or(|floor| floor < self.unbroken_from())
    }

    /// Returns whether no block is lost after an entry that is in block `seq`, or in damaged ones
    /// just before it.
    pub(super) fn follows_lost_records(&self, seq: u64) -> bool {
        !self.is_cut && seq > self.unbroken_from()
    }

    fn unbroken_from(&self) -> u64 {
        self.outline.seqs.last().map_or(1, |it| it.start)
    }

    /// Returns whether whole segments may be lost without being [`History::missing`].
    pub(super) fn has_unknown_blocks(&self) -> bool {
        self.is_cut || self.floor.is_none()
    }

    pub(super) fn missing(&self, infos: &[SegmentInfo]) -> Vec<SegmentId> {
        let here = OrderedSet::from_iter(infos.iter().map(|info| info.id));
        let required = self.required.difference(&self.freed);
        required.filter(|id| !here.contains(id)).copied().collect()
    }

    /// Returns `None` if a pack is not in use, and otherwise its record unless that is lost.
    pub(super) fn pack(&self, id: SegmentId) -> Option<Option<PackRef>> {
        let reference = self.packs.get(&id).copied();
        let is_used = !self.freed.contains(&id) && (reference.is_some() || self.has_lost_records());
        is_used.then_some(reference)
    }

    pub(super) fn segments(&self) -> &[SegmentFile] {
        &self.segments
    }

    pub(super) fn topics(&self) -> &RecoveredTopics {
        &self.topics
    }

    pub(super) fn topic_mut(&mut self, key: TopicKey) -> &mut RecoveredTopic {
        self.topics.entry(key).or_default()
    }

    pub(super) fn owners(&self) -> &Owners {
        &self.outline.owners
    }

    /// Returns the identity of the log, unless all its blocks are lost.
    pub(super) fn log_id(&self) -> Option<u128> {
        self.outline.log_id
    }

    pub(super) fn next_ledger(&self) -> u64 {
        self.outline.next_ledger
    }

    pub(super) fn segment_bytes(&self) -> Option<u64> {
        self.outline.segment_bytes
    }
}
