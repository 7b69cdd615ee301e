//! Finds the usable blocks and the intact entries of a damaged segment.

use std::ops::Range;

use crate::format::{
    BlockHeader, BlockKind, ENTRIES_HEADER_BYTES, Section, SegmentHeader, Trailer, section,
};
use crate::op::SegmentId;
use crate::page::{PAGE_BYTES, PageBuf};
use crate::recovery::scan::ReadAt;
use crate::recovery::{RecoverError, RecoverReport, SegmentInfo};
use crate::salvage::carve::{Head, Owners, carve};
use crate::salvage::contents::{Contents, Run, load, u32_at, u64_at};
use crate::salvage::mend::{BLOCK_MAGIC, Check, flipped_bit, mend, restore_header};

/// Offsets of a block's segment number and page in its header.
const SEGMENT_AT: usize = 40;
const PAGE_AT: usize = 76;
/// A head that no checksum covers is not believed to have more entries.
const HEAD_ENTRIES_MAX: u32 = 1 << 16;

/// A block whose header, records and section heads are right.
#[derive(Clone, Copy, Debug)]
pub(super) struct Block {
    pub(super) header: BlockHeader,
    check: Check,
}

impl Block {
    fn bytes(&self) -> Range<usize> {
        let start = self.header.page as usize * PAGE_BYTES;
        start..start + self.header.pages as usize * PAGE_BYTES
    }
}

/// A segment in memory, with its single flipped bits corrected.
#[derive(Debug)]
pub(super) struct Segment {
    id: SegmentId,
    bytes: PageBuf,
    blocks: Vec<Block>,
    trailer: Option<Trailer>,
}

impl Segment {
    pub(super) fn load(read: &mut ReadAt<'_>, info: SegmentInfo) -> Result<Segment, RecoverError> {
        let bytes = load(read, info.id, 0..info.bytes.min(u32::MAX.into()))?;
        Ok(Segment::new(info.id, bytes))
    }

    pub(super) fn new(id: SegmentId, mut bytes: PageBuf) -> Segment {
        // The index of a pack that was made in place follows the segment.
        if let Some(header) = SegmentHeader::decode(bytes.as_slice()) {
            bytes.set_len(bytes.len().min(header.bytes as usize));
        }
        let trailer = bytes.as_slice().rchunks(PAGE_BYTES).next();
        let mut segment = Segment {
            id,
            trailer: (trailer.and_then(Trailer::decode)).filter(|it| it.segment == id.0),
            bytes,
            blocks: Vec::new(),
        };
        let mut at = PAGE_BYTES;
        while at < segment.bytes.len() {
            let block = segment.block_at(at);
            // An early version of a block lacks entries and records, so it counts as damaged.
            segment
                .blocks
                .pop_if(|last| block.is_some_and(|it| last.header.was_extended_before(&it.header)));
            segment.blocks.extend(block);
            at = block.map_or(at + PAGE_BYTES, |block| block.bytes().end);
        }
        segment
    }

    pub(super) fn into_bytes(self) -> PageBuf {
        self.bytes
    }

    fn block_at(&mut self, at: usize) -> Option<Block> {
        if !self.bytes()[at..].starts_with(BLOCK_MAGIC) && !self.has_own_header(at) {
            return None;
        }
        let bytes = &mut self.bytes.as_mut_slice()[at..];
        let (header, check) = mend(bytes).or_else(|| restore_header(bytes))?;
        let follows = (self.blocks.last()).is_none_or(|last| last.header.seq < header.seq);
        let block = Block { header, check };
        (follows && header.segment == self.id.0 && block.bytes().start == at).then_some(block)
    }

    fn has_own_header(&self, at: usize) -> bool {
        u64_at(self.bytes(), at + SEGMENT_AT) == Some(self.id.0)
            && u32_at(self.bytes(), at + PAGE_AT) == Some((at / PAGE_BYTES) as u32)
    }

    pub(super) fn bytes(&self) -> &[u8] {
        self.bytes.as_slice()
    }

    pub(super) fn blocks(&self) -> &[Block] {
        &self.blocks
    }

    /// Returns the sequence number of the usable block that holds or follows an offset.
    pub(super) fn seq_from(&self, at: usize) -> Option<u64> {
        let index = self.blocks.partition_point(|it| it.bytes().end <= at);
        self.blocks.get(index).map(|it| it.header.seq)
    }

    /// Returns the sections of a block, with their offsets in the segment.
    pub(super) fn sections(&self, block: &Block) -> impl Iterator<Item = Section<'_>> {
        let start = block.bytes().start;
        let sections = block.header.sections(&self.bytes()[start..]).flatten();
        sections.map(move |it| Section {
            at: start + it.at,
            ..it
        })
    }

    fn footer(&self) -> Option<&Block> {
        (self.blocks.last()).filter(|block| block.header.kind == BlockKind::Footer)
    }

    /// Returns the sequence number of the footer, if it or the trailer shows that there is one.
    pub(super) fn footer_seq(&self) -> Option<u64> {
        (self.footer().map(|block| block.header.seq)).or(self.trailer.map(|it| it.seq))
    }

    fn blocks_end(&self) -> usize {
        (self.blocks.last()).map_or(PAGE_BYTES, |block| block.bytes().end)
    }

    /// Returns whether the remains of a block follow the last usable one.
    pub(super) fn ends_badly(&self) -> bool {
        self.footer_seq().is_none() && self.has_own_header(self.blocks_end())
    }

    /// Returns the damaged pages after the last usable block. `has_tail` tells that the chain went
    /// on there although the file does not show it.
    fn tail(&self, has_tail: bool) -> Range<usize> {
        let (start, len) = (self.blocks_end(), self.bytes.len());
        // A reused file still has blocks of its previous life.
        let is_stale = |at: &usize| {
            BlockHeader::peek(&self.bytes()[*at..]).is_some_and(|it| it.segment != self.id.0)
        };
        let end = match self.trailer {
            Some(trailer) => len.min(trailer.page as usize * PAGE_BYTES),
            None if has_tail => (start..len)
                .step_by(PAGE_BYTES)
                .find(is_stale)
                .unwrap_or(len),
            None => start,
        };
        start..end
    }

    pub(super) fn contents(&self, has_tail: bool, owners: &Owners) -> Contents {
        let (mut contents, mut end) = (Contents::default(), PAGE_BYTES);
        match SegmentHeader::decode(self.bytes()) {
            None => contents.damage.push((0, "the header is corrupt")),
            Some(header) if header.bytes > self.bytes.len() as u64 => {
                contents
                    .damage
                    .push((self.bytes.len(), "the file is truncated"));
            }
            Some(_) => {}
        }
        for block in &self.blocks {
            self.add_damaged(end..block.bytes().start, owners, &mut contents);
            self.add_block(block, &mut contents);
            end = block.bytes().end;
        }
        self.add_damaged(self.tail(has_tail), owners, &mut contents);
        contents.has_unknown |= has_tail;
        if let Some(trailer) = self.trailer.filter(|_| self.footer().is_none()) {
            let at = trailer.page as usize * PAGE_BYTES;
            contents.damage.push((at, "the footer is corrupt"));
        }
        contents
    }

    fn add_block(&self, block: &Block, contents: &mut Contents) {
        let start = block.bytes().start;
        contents.damage.extend(match block.check {
            Check::Intact => None,
            Check::Restored => Some((start, "a block's header was restored from its copy")),
            Check::Corrected(at) => Some((start + at, "a flipped bit was corrected")),
            Check::BadEntries => Some((start, "a block has damaged entries")),
        });
        if let Check::Corrected(at) = block.check {
            contents.corrected.push(start + at);
        }
        for section in self.sections(block).filter(|it| it.entries().is_some()) {
            let Some(Head {
                topic,
                first,
                count,
                ..
            }) = Head::decode(section.payload)
            else {
                continue;
            };
            if block.check != Check::Intact {
                contents.suspects.push((topic, first, count.into()));
            }
            contents.runs.push(Run {
                topic,
                first,
                bytes: section.at + ENTRIES_HEADER_BYTES..section.at + section.payload.len(),
                is_stray: false,
                has_followers: section.kind == section::RUNS,
                leader: None,
            });
        }
    }

    /// Adds the intact entries of pages that hold no usable block.
    fn add_damaged(&self, pages: Range<usize>, owners: &Owners, contents: &mut Contents) {
        if pages.is_empty() {
            return;
        }
        contents
            .damage
            .push((pages.start, "blocks are corrupt or missing"));
        let runs = carve(self.bytes(), pages.clone());
        let Some(footer) = self.footer() else {
            contents.has_unknown = true;
            for (run, topic) in runs.iter().zip(owners.attribute(&runs, false)) {
                let head = run.own_head().filter(|it| it.count <= HEAD_ENTRIES_MAX);
                (contents.suspects).extend(head.map(|it| (topic, it.first, it.count.into())));
                contents.runs.push(run.to_run(topic));
            }
            return;
        };
        // A group's head has its offset where that of a section has the epoch.
        let offset = |head: &Head| head.epoch as usize;
        let groups = self.sections(footer).filter(|it| it.kind == section::GROUP);
        let heads = groups.filter_map(|it| Head::decode(it.payload));
        let heads = Vec::from_iter(heads.filter(|head| pages.contains(&offset(head))));
        (contents.suspects).extend(heads.iter().map(|it| (it.topic, it.first, it.count.into())));
        for run in runs {
            let before = &heads[..heads.partition_point(|it| offset(it) <= run.bytes.start)];
            let has_run =
                |it: &&Head| (it.first..it.first.nth(it.count.into())).contains(&run.first);
            let head = before.last().filter(has_run);
            contents
                .runs
                .extend(head.map(|head| run.to_run(head.topic)));
        }
    }
}

/// Returns the damage if what looks like a torn tail is a block that differs from its checksum in
/// one bit. Its entries may have been receipted.
pub fn flipped_tail(
    files: &[SegmentInfo],
    report: &RecoverReport,
    read: &mut ReadAt<'_>,
) -> Option<RecoverError> {
    let (id, offset) = report.torn?;
    let info = files.iter().find(|info| info.id == id)?;
    let bytes = load(read, id, offset..info.bytes.max(offset)).ok()?;
    flipped_bit(bytes.as_slice()).map(|_| RecoverError::Damaged {
        segment: id,
        offset,
        ledgers: Vec::new(),
        why: "a bit of its last commit is flipped, and opening would discard the commit".into(),
    })
}
