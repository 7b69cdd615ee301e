//! The format of a pack: an immutable file of entries, sorted by topic and position, and its index.
//!
//! ```text
//! | extent | extent | ... | index page | index page | ... | directory | zeros | trailer |
//! ```
//!
//! An *extent* is entries of one ledger in order, possibly with gaps. It starts with the 32-byte head
//! of an `entries` section, so that repair can read it without the directory. Zeros may follow it.
//!
//! Its *index page* is the u32 offset of its first stored entry, then for each entry a varint of the
//! entry numbers skipped before it and its record as in a footer group.
//!
//! The *directory* has a [`Summary`] of each extent: its fields in order, as varints, with the
//! number of runs and for each run the entry numbers skipped and present.
//!
//! A pack that is made *in place* is a whole sealed segment, followed by the index pages, the directory and
//! the trailer, whose version is 5. Its extents list the entries that were live, where they lie in the
//! blocks. Each of its index pages is a u32 0, and then the records of `places.rs`.
//!
//! Trailer (the last 24 bytes of the file, whose length is a multiple of 4 KiB):
//! ```text
//!  0 u32 magic "PPK1"       8 u32 version                    16 u32 length of the directory
//!  4 u32 crc32c of 8..24   12 u32 offset of the directory    20 u32 its crc32c
//! ```

use std::ops::Range;

use crate::entry::{Hints, TopicKey};
use crate::format::entry::PAYLOAD_BYTES_MAX;
use crate::format::footer::{decode_indexed, push_indexed};
use crate::format::places::{GroupEntry, Places};
use crate::format::{
    ENTRIES_HEADER_BYTES, Reader, SECTION_HEADER_BYTES, VERSION, push_section, push_varint,
    put_u32, put_u64, section,
};
use crate::op::SegmentId;
use crate::page::PAGE_BYTES;
use crate::position::Position;

const MAGIC: u32 = u32::from_le_bytes(*b"PPK1");
pub(crate) const TRAILER_BYTES: usize = 24;
const IN_PLACE_VERSION: u32 = 5;
/// The most entries in an extent, which bounds the size of its page.
pub(crate) const EXTENT_ENTRIES_MAX: u32 = 1_024;

/// The place and checksum of an index page or directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Region {
    pub(crate) offset: u32,
    pub(crate) bytes: u32,
    pub(crate) crc: u32,
}

impl Region {
    /// Describes `bytes`, which are stored at `offset`.
    pub(crate) fn of(offset: usize, bytes: &[u8]) -> Region {
        Region {
            offset: offset as u32,
            bytes: bytes.len() as u32,
            crc: crc_fast::crc32_iscsi(bytes),
        }
    }

    pub(crate) fn end(self) -> u64 {
        u64::from(self.offset) + u64::from(self.bytes)
    }

    /// Returns the whole pages that hold the region.
    pub(crate) fn aligned(self) -> Range<u64> {
        let page = PAGE_BYTES as u64;
        u64::from(self.offset) / page * page..self.end().next_multiple_of(page)
    }

    /// Returns the region within `read`, which starts at file offset `base`, if it is intact.
    pub(crate) fn verified(self, read: &[u8], base: u64) -> Option<&[u8]> {
        let from = usize::try_from(u64::from(self.offset).checked_sub(base)?).ok()?;
        let bytes = read.get(from..)?.get(..self.bytes as usize)?;
        (crc_fast::crc32_iscsi(bytes) == self.crc).then_some(bytes)
    }
}

/// Bounds on the times of an extent's entries, in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Times {
    /// The publish time of the first entry.
    pub(crate) first_ms: u64,
    pub(crate) max_ms: u64,
    /// The latest publish time by the producers' clocks, or `u64::MAX` if unknown.
    pub(crate) produced_ms: u64,
    /// The earliest deadline, or `u64::MAX`.
    pub(crate) deadline_ms: u64,
    /// An entry has a delivery time or deadline.
    pub(crate) is_timed: bool,
}

impl Times {
    pub(crate) fn of(hints: &Hints) -> Times {
        Times {
            first_ms: hints.publish_ms,
            max_ms: hints.publish_ms,
            produced_ms: u64::MAX,
            deadline_ms: match hints.deadline_ms {
                0 => u64::MAX,
                deadline_ms => deadline_ms,
            },
            is_timed: hints.is_timed(),
        }
    }

    /// Extends the bounds to later entries.
    pub(crate) fn then(self, later: Times) -> Times {
        Times {
            first_ms: self.first_ms,
            max_ms: self.max_ms.max(later.max_ms),
            produced_ms: self.produced_ms.max(later.produced_ms),
            deadline_ms: self.deadline_ms.min(later.deadline_ms),
            is_timed: self.is_timed | later.is_timed,
        }
    }
}

/// An extent in the directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) topic: TopicKey,
    pub(crate) ledger: u64,
    pub(crate) epoch: u32,
    pub(crate) messages: u64,
    /// Bytes of properties and bodies.
    pub(crate) bytes: u64,
    pub(crate) page: Region,
    pub(crate) times: Times,
    /// The entry numbers present: ascending, and neither the list nor a range is empty.
    pub(crate) runs: Vec<Range<u64>>,
}

impl Summary {
    pub(crate) fn entries(&self) -> u64 {
        self.runs.iter().map(|run| run.end - run.start).sum()
    }

    /// Returns the positions of the first entry and after the last.
    pub(crate) fn positions(&self) -> Range<Position> {
        let (ledger, last) = (self.ledger, &self.runs[self.runs.len() - 1]);
        let at = |entry| Position { ledger, entry };
        at(self.runs[0].start)..at(last.end)
    }

    /// Writes the head that precedes the extent's entries.
    pub(crate) fn encode_head(&self, out: &mut [u8]) {
        let epoch_and_count = u64::from(self.epoch) | self.entries() << 32;
        let words = [
            self.topic.0,
            self.ledger,
            self.runs[0].start,
            epoch_and_count,
        ];
        for (word, at) in words.into_iter().zip((0..ENTRIES_HEADER_BYTES).step_by(8)) {
            put_u64(out, at, word);
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let (page, times) = (self.page, self.times);
        let fields = [
            self.topic.0,
            self.ledger,
            self.epoch.into(),
            self.messages,
            self.bytes,
            page.offset.into(),
            page.bytes.into(),
            page.crc.into(),
            times.first_ms,
            times.max_ms,
            times.produced_ms,
            times.deadline_ms,
            times.is_timed.into(),
            self.runs.len() as u64,
        ];
        fields.into_iter().for_each(|it| push_varint(out, it));
        let mut end = 0;
        for run in &self.runs {
            push_varint(out, run.start - end);
            push_varint(out, run.end - run.start);
            end = run.end;
        }
    }

    fn decode(r: &mut Reader<'_>) -> Option<Summary> {
        let mut summary = Summary {
            topic: TopicKey(r.varint()?),
            ledger: r.varint()?,
            epoch: r.varint_u32()?,
            messages: r.varint()?,
            bytes: r.varint_u32()?.into(),
            page: Region {
                offset: r.varint_u32()?,
                bytes: r.varint_u32()?,
                crc: r.varint_u32()?,
            },
            times: Times {
                first_ms: r.varint()?,
                max_ms: r.varint()?,
                produced_ms: r.varint()?,
                deadline_ms: r.varint()?,
                is_timed: r.varint()? != 0,
            },
            runs: Vec::new(),
        };
        let (mut end, mut entries) = (0_u64, 0_u32);
        for _ in 0..r.varint()? {
            let (start, count) = (end.checked_add(r.varint()?)?, r.varint_u32()?);
            end = start.checked_add(count.into()).filter(|_| count > 0)?;
            entries = entries.checked_add(count)?;
            summary.runs.push(start..end);
        }
        let is_sane = (1..=EXTENT_ENTRIES_MAX).contains(&entries)
            && summary.messages <= u64::from(entries) * u64::from(u32::MAX)
            && summary.bytes <= u64::from(entries) * PAYLOAD_BYTES_MAX as u64
            && end < 1 << 60
            && summary.ledger != 0;
        is_sane.then_some(summary)
    }
}

/// Decodes a directory that is stored at `offset`. Returns `None` if it is malformed.
pub(crate) fn decode_directory(bytes: &[u8], offset: u32) -> Option<Vec<Summary>> {
    let (mut r, mut summaries) = (Reader::new(bytes), Vec::new());
    while !r.rest.is_empty() {
        summaries.push(Summary::decode(&mut r).filter(|it| it.page.end() <= offset.into())?);
    }
    Some(summaries)
}

/// Appends an index page to a buffer.
#[derive(Debug)]
pub(crate) struct PageBuilder<'a> {
    out: &'a mut Vec<u8>,
    start: usize,
    next_entry: u64,
    last_ms: u64,
    /// Present in a pack that is made in place.
    places: Option<Places>,
}

impl<'a> PageBuilder<'a> {
    /// Starts the page of an extent whose entries are copied to `offset`, or else stay in place.
    pub(crate) fn new(out: &'a mut Vec<u8>, offset: Option<u32>) -> PageBuilder<'a> {
        let start = out.len();
        out.extend_from_slice(&offset.unwrap_or(0).to_le_bytes());
        PageBuilder {
            out,
            start,
            next_entry: 0,
            last_ms: 0,
            places: offset.is_none().then(Places::default),
        }
    }

    pub(crate) fn push(&mut self, entry: u64, it: &GroupEntry) {
        let (skipped, last_ms) = (entry - self.next_entry, &mut self.last_ms);
        if let Some(places) = &mut self.places {
            places.push_at((self.out, last_ms), skipped, it);
        } else {
            push_varint(self.out, skipped);
            push_indexed(self.out, last_ms, it.bytes, it.messages, &it.hints);
        }
        self.next_entry = entry + 1;
    }

    /// Returns the page's place in the buffer.
    pub(crate) fn finish(self) -> Region {
        Region::of(self.start, &self.out[self.start..])
    }
}

/// Passes each entry of a page to `each`, with its entry number. Returns `None` if the page is
/// malformed.
pub(crate) fn decode_page(page: &[u8], mut each: impl FnMut(u64, GroupEntry)) -> Option<()> {
    let mut r = Reader::new(page);
    let (mut offset, mut last_ms, mut next) = (r.u32()?, 0, 0_u64);
    let mut places = (offset == 0).then(Places::default);
    while !r.rest.is_empty() {
        let (skipped, it) = match &mut places {
            Some(places) => (
                places.decode_jump(&mut r)?,
                places.decode(&mut r, &mut last_ms)?,
            ),
            None => (
                r.varint()?,
                decode_indexed(&mut r, &mut last_ms, &mut offset)?,
            ),
        };
        let entry = next.checked_add(skipped)?;
        each(entry, it);
        next = entry.checked_add(1)?;
    }
    Some(())
}

/// Pads the end of a pack to whole pages, the last of which ends with the trailer.
pub(crate) fn push_trailer(out: &mut Vec<u8>, directory: Region, is_in_place: bool) {
    out.resize((out.len() + TRAILER_BYTES).next_multiple_of(PAGE_BYTES), 0);
    let at = out.len() - TRAILER_BYTES;
    let Region { offset, bytes, crc } = directory;
    let version = if is_in_place {
        IN_PLACE_VERSION
    } else {
        VERSION.into()
    };
    let words = [MAGIC, 0, version, offset, bytes, crc];
    for (word, at) in words.into_iter().zip((at..).step_by(4)) {
        put_u32(out, at, word);
    }
    let crc = crc_fast::crc32_iscsi(&out[at + 8..]);
    put_u32(out, at + 4, crc);
}

/// Given the end of a pack, returns the place of its directory and whether it was made in place.
pub(crate) fn decode_trailer(end: &[u8]) -> Option<(Region, bool)> {
    let trailer = end.last_chunk::<TRAILER_BYTES>()?;
    let mut r = Reader::new(trailer);
    let is_intact = [r.u32()?, r.u32()?] == [MAGIC, crc_fast::crc32_iscsi(&trailer[8..])];
    let version = r
        .u32()
        .filter(|it| [VERSION.into(), IN_PLACE_VERSION].contains(it))?;
    let directory = Region {
        offset: r.u32()?,
        bytes: r.u32()?,
        crc: r.u32()?,
    };
    is_intact.then_some((directory, version == IN_PLACE_VERSION))
}

/// Given the end of a pack, returns the offset from which recovery reads it for its directory.
#[must_use]
pub fn pack_directory_offset(end: &[u8]) -> Option<u64> {
    decode_trailer(end).map(|(region, _)| region.aligned().start)
}

/// Given a pack from `offset` to its end, returns whether that holds its directory, intact.
#[must_use]
pub fn has_pack_directory(end: &[u8], offset: u64) -> bool {
    decode_trailer(end).is_some_and(|(region, _)| region.verified(end, offset).is_some())
}

/// A log's reference to a pack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PackRef {
    pub(crate) id: SegmentId,
    /// The checksum of its directory.
    pub(crate) crc: u32,
    /// For a pack that came with a topic from another log: the topic's key in the pack, and here.
    pub(crate) alias: Option<(TopicKey, TopicKey)>,
}

impl PackRef {
    pub(crate) const PAYLOAD_BYTES: usize = 32;
    pub(crate) const SECTION_BYTES: usize = SECTION_HEADER_BYTES + Self::PAYLOAD_BYTES;

    pub(crate) fn push_section(&self, out: &mut Vec<u8>) {
        let (theirs, ours) = self.alias.unwrap_or_default();
        let words = [self.id.0, self.crc.into(), theirs.0, ours.0];
        push_section(out, section::PACKS, &words);
    }

    pub(crate) fn decode(payload: &[u8]) -> Option<PackRef> {
        let mut r = Reader::new(payload);
        let (id, crc) = (SegmentId(r.u64()?), r.u64()? as u32);
        let alias = Some((TopicKey(r.u64()?), TopicKey(r.u64()?)));
        let alias = alias.filter(|&alias| alias != Default::default());
        id.is_pack().then_some(PackRef { id, crc, alias })
    }

    /// Returns the key in this log of a topic in the pack, if its entries count here.
    pub(crate) fn key_of(&self, topic: TopicKey) -> Option<TopicKey> {
        match self.alias {
            None => Some(topic),
            Some((theirs, ours)) => (theirs == topic).then_some(ours),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::format::run::Shape;

    proptest! {
        #[test]
        fn a_pack_index_round_trips_and_a_flipped_bit_is_detected(
            runs in prop::collection::vec((1..1u64 << 40, 1..20u64), 1..20),
            is_in_place in any::<bool>(),
            flip in any::<prop::sample::Index>(),
        ) {
            let mut end = 0;
            let runs = runs.into_iter().map(|(gap, count)| {
                end += gap + count;
                end - count..end
            });
            let (runs, mut file) = (runs.collect::<Vec<_>>(), Vec::new());
            let hints = |entry| Hints { publish_ms: entry, deadline_ms: entry % 2, ..Hints::default() };
            let mut page = PageBuilder::new(&mut file, (!is_in_place).then_some(32));
            let (mut entries, mut offset) = (Vec::new(), 32);
            for entry in runs.iter().cloned().flatten() {
                let follows = is_in_place && entry % 2 == 0;
                offset += u32::from(is_in_place && (entry % 3 == 0 || entries.is_empty())) * 500;
                let shape = Shape::follower(90, entry as u8 / 2 % 8).filter(|_| follows).unwrap_or_default();
                let it = GroupEntry { offset, bytes: 10, messages: 2, shape, hints: hints(entry) };
                page.push(entry, &it);
                entries.push((entry, it));
                offset = it.end() as u32;
            }
            let (topic, page, times) = (TopicKey(1), page.finish(), Times::of(&hints(3)));
            let summary = Summary { topic, ledger: 2, epoch: 3, messages: 4, bytes: 5, page, times, runs };
            let at = file.len();
            summary.encode(&mut file);
            let (used, directory) = (file.len(), Region::of(at, &file[at..]));
            push_trailer(&mut file, directory, is_in_place);
            let read = |file: &[u8]| {
                let directory = decode_trailer(file).filter(|it| it.1 == is_in_place)?.0;
                let summaries = decode_directory(directory.verified(file, 0)?, directory.offset)?;
                let mut entries = Vec::new();
                decode_page(summaries[0].page.verified(file, 0)?, |at, it| entries.push((at, it)))?;
                Some((summaries, entries))
            };
            prop_assert_eq!(read(&file), Some((vec![summary], entries)));
            let bit = flip.index((used + TRAILER_BYTES) * 8);
            let byte = if bit / 8 < used { bit / 8 } else { file.len() - 1 - (bit / 8 - used) };
            file[byte] ^= 1 << (bit % 8);
            prop_assert_eq!(read(&file), None);
        }
    }
}
