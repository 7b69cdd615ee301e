//! Lists the extents of the files to copy, and joins neighbours into the extents of a new pack.

use std::ops::Range;
use std::sync::Arc;

use crate::collect::in_place::Layout;
use crate::collect::{Parts, STEP_WORK, Step, Walk};
use crate::entry::TopicKey;
use crate::event::Fetch;
use crate::format::ENTRIES_HEADER_BYTES;
use crate::format::entry::times_bytes;
use crate::format::pack::{EXTENT_ENTRIES_MAX, Region, Summary};
use crate::segment::slot::SegmentSlot;
use crate::topic::TopicState;
use crate::topic::index::EXTENT_BYTES;
use crate::topic::index::dense::Dense;
use crate::topic::index::extent::Extent;
use crate::topic::table::TopicRef;

/// The entries of an extent to copy, as numbers in its page.
#[derive(Debug)]
pub(super) struct Source {
    pub(super) file: SegmentSlot,
    pub(super) page: Arc<Dense>,
    pub(super) records: Range<u64>,
}

/// An extent of the new pack, made of consecutive extents of one topic.
#[derive(Debug)]
pub(super) struct Piece {
    pub(super) topic: TopicRef,
    pub(super) ordinals: Range<u64>,
    /// The page's place is set when the piece is laid out.
    pub(super) summary: Summary,
    pub(super) sources: Vec<Source>,
    /// The size of its copy.
    pub(super) stored_bytes: usize,
}

#[derive(Debug)]
pub(super) struct Gather {
    pack_bytes: u64,
    walk: Walk,
    pieces: Vec<Piece>,
    bytes: u64,
    /// The last extent visited is the end of the last piece.
    can_join: bool,
    /// Present while the only source is a segment that may become the pack.
    layout: Option<Layout>,
}

impl Gather {
    pub(super) fn new(pack_bytes: u64, layout: Option<Layout>) -> Gather {
        Gather {
            pack_bytes,
            walk: Walk::default(),
            pieces: Vec::new(),
            bytes: 0,
            can_join: false,
            layout,
        }
    }

    /// Returns whether the pieces of the result stay where they are.
    pub(super) fn is_in_place(&self) -> bool {
        self.layout.is_some()
    }

    pub(super) fn includes(&self, topic: TopicRef) -> bool {
        self.pieces.iter().any(|piece| piece.topic == topic)
    }

    /// Looks for extents in `files`, which are sorted. The result is empty if none can be copied.
    pub(super) fn step(
        &mut self,
        files: &[SegmentSlot],
        parts: &mut Parts<'_>,
    ) -> Step<Vec<Piece>> {
        let (mut work, merges) = (0, files[0].is_pack());
        while work < STEP_WORK {
            let slot = self.walk.topic(parts.topics);
            let Some(slot) = slot.filter(|_| self.bytes < self.pack_bytes || self.is_in_place())
            else {
                return self.finish();
            };
            let (reference, key) = (parts.topics.reference(slot), parts.topics.key(slot));
            let topic = parts.topics.get(slot).expect("the walk found it");
            let may_have = match merges {
                true => !topic.is_moving(),
                false => topic.index().has_unpacked(),
            };
            work += 2;
            let next = topic.index().extent_from(self.walk.ordinal);
            let Some(extent) = next.filter(|_| may_have) else {
                self.walk.next_topic();
                continue;
            };
            let (first, end, file) = (extent.first(), extent.end(), extent.file());
            if files.binary_search(&file).is_err() || parts.io.segments.packs().is_quarantined(file)
            {
                self.can_join = false;
            } else if extent.is_loaded() {
                work += self.add((reference, key), topic, extent);
            } else {
                return match parts
                    .fetcher
                    .load_page(slot, first, true, parts.topics, parts.io)
                {
                    // The page cannot be read at present.
                    Fetch::NotNeeded => self.finish(),
                    _ => Step::Poll,
                };
            }
            self.walk.ordinal = end;
        }
        Step::Continue
    }

    /// Adds a loaded extent to the last piece or a new one. Returns the work done.
    fn add(
        &mut self,
        (reference, key): (TopicRef, TopicKey),
        topic: &TopicState,
        extent: &Extent,
    ) -> u64 {
        let (page, records) = extent.page().expect("the extent is loaded");
        let span = *topic
            .ledgers()
            .span_of(extent.first())
            .expect("a live entry has a ledger");
        let joins = |piece: &Piece| {
            let summary = &piece.summary;
            (piece.topic, summary.ledger, summary.epoch) == (reference, span.ledger, span.epoch)
                && summary.entries() + u64::from(extent.entries()) <= EXTENT_ENTRIES_MAX.into()
                && summary.bytes + extent.totals().bytes <= EXTENT_BYTES
        };
        let continues = self.pieces.last().is_some_and(|it| it.topic == reference);
        if !(self.can_join && self.pieces.last().is_some_and(joins)) {
            self.pieces.push(Piece {
                topic: reference,
                ordinals: extent.ordinals(),
                summary: Summary {
                    topic: key,
                    ledger: span.ledger,
                    epoch: span.epoch,
                    messages: 0,
                    bytes: 0,
                    page: Region::default(),
                    times: extent.times(),
                    runs: Vec::new(),
                },
                sources: Vec::new(),
                stored_bytes: ENTRIES_HEADER_BYTES,
            });
        }
        let piece = self.pieces.last_mut().expect("there is a piece");
        let (summary, mut work) = (&mut piece.summary, 16);
        for run in extent.runs() {
            for (span, first, count) in topic.ledgers().split(run.start, run.end) {
                let entry = span.position(first).entry;
                match summary.runs.last_mut().filter(|last| last.end == entry) {
                    Some(last) => last.end += count,
                    None => summary.runs.push(entry..entry + count),
                }
                work += 4;
            }
        }
        summary.messages += extent.totals().messages;
        summary.bytes += extent.totals().bytes;
        summary.times = summary.times.then(extent.times());
        let timed = page.timed().filter(|at| records.contains(at)).count();
        let bytes = extent.live().bytes as usize + timed * times_bytes(true);
        (piece.ordinals.end, self.can_join) = (extent.end(), true);
        piece.stored_bytes += bytes;
        self.bytes += bytes as u64;
        let (file, page) = (extent.file(), Arc::clone(page));
        let source = Source {
            file,
            page,
            records,
        };
        if let Some(layout) = &mut self.layout {
            layout.add(
                (&source.page, source.records.clone()),
                bytes as u64,
                continues,
            );
            work += u64::from(extent.entries()) / 2;
        }
        piece.sources.push(source);
        work
    }

    /// Returns the pieces, or only those of a topic that has a large share of a pack. A pack of
    /// one topic is freed as that is consumed and moves with it, without being merged.
    fn finish(&mut self) -> Step<Vec<Piece>> {
        let mut pieces = std::mem::take(&mut self.pieces);
        match self.layout.as_ref().map(Layout::stays) {
            Some(true) => return Step::Done(pieces),
            Some(false) => {
                *self = Gather::new(self.pack_bytes, None);
                return Step::Continue;
            }
            None => {}
        }
        let bytes = |of: &[Piece]| of.iter().map(|it| it.stored_bytes as u64).sum::<u64>();
        let mut topics = pieces.chunk_by(|a, b| a.topic == b.topic);
        if let Some(large) = topics.find(|of| bytes(of) >= self.pack_bytes / 4) {
            let topic = large[0].topic;
            pieces.retain(|piece| piece.topic == topic);
        }
        Step::Done(pieces)
    }
}
