//! Writes a pack and points the index at it.
//!
//! The pack is sorted by topic and its sources are not. It is therefore written one *window* at a
//! time: the entries of a window are read in the order of their files, and each is copied to its
//! place in the buffer. The window is then stored in *slices*, so that commits get the disk in between.
//!
//! A pack that is made [in place](super::in_place) has no window. Its entries are read only if the directory
//! needs their producers' publish times.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::ops::Range;

use crate::collect::buffers::Buffers;
use crate::collect::gather::{Piece, Source};
use crate::collect::{Parts, STEP_WORK, Step};
use crate::format::ENTRIES_HEADER_BYTES;
use crate::format::entry::{encode_entry, stored_bytes};
use crate::format::pack::{PackRef, PageBuilder, Region, push_trailer};
use crate::format::places::GroupEntry;
use crate::format::run::{Decoder, Shape};
use crate::op::{DiskDone, DiskOpKind, SegmentId};
use crate::options::PublishTime;
use crate::page::{PAGE_BYTES, PageBuf};
use crate::queue::OpId;
use crate::read::plan::is_near;
use crate::segment::Io;
use crate::segment::packs::PackFile;
use crate::segment::slot::SegmentSlot;
use crate::topic::table::TopicRef;

/// The size of a read, which bounds the work of copying its entries in one turn.
const READ_BYTES: u64 = 256 << 10;
/// Attempts at a read that fails or does not verify.
const ATTEMPTS_MAX: u8 = 4;

/// A source of the current window, and where its next entry goes.
#[derive(Debug)]
struct Cursor {
    source: Source,
    piece: usize,
    to: usize,
}

/// An entry of the read in flight.
#[derive(Clone, Debug)]
struct Placement {
    from: Range<usize>,
    shape: Shape,
    /// Its place in the window, where it has the full header.
    to: Range<usize>,
    piece: usize,
}

#[derive(Clone, Copy, Debug)]
enum State {
    /// Giving the segment the name of the pack.
    Link,
    /// Assigning pieces to the window.
    Layout,
    Read {
        file: SegmentSlot,
        offset: u64,
        attempts: u8,
    },
    /// Writing the window, up to this offset in it.
    StoreSlice(usize),
    /// Writing the rest of the window.
    Store,
    /// Writing the index, whose directory has this checksum.
    StoreIndex(u32),
    Install(SegmentSlot),
}

#[derive(Debug)]
pub(super) struct PackWriter {
    id: SegmentId,
    is_in_place: bool,
    pieces: Vec<Piece>,
    /// The first piece that is not laid out, or later not installed.
    next: usize,
    state: State,
    in_flight: Option<OpId>,
    done: Option<DiskDone>,
    /// Bytes of the file that are stored.
    stored: u64,
    window: PageBuf,
    window_bytes: usize,
    /// The buffer of a read or of a slice.
    transfer: PageBuf,
    /// The most that the next write may have.
    slice_bytes: usize,
    cursors: Vec<Cursor>,
    /// The file and offset of each cursor's next entry.
    order: BinaryHeap<Reverse<(SegmentSlot, u32, usize)>>,
    placements: Vec<Placement>,
    /// The index pages, which follow the entries from `index_at` on.
    index: Vec<u8>,
    index_at: u64,
    publish_time: Option<PublishTime>,
}

impl PackWriter {
    /// `in_place` is the segment that holds all the pieces, if they stay there.
    pub(super) fn new(
        (pieces, in_place): (Vec<Piece>, Option<SegmentSlot>),
        buffers: &mut Buffers,
        publish_time: Option<PublishTime>,
        io: &mut Io,
    ) -> PackWriter {
        let copied = pieces.iter().filter(|_| in_place.is_none());
        let (window, transfer) = buffers.lend(copied.map(|it| it.stored_bytes).sum());
        let mut writer = PackWriter {
            id: io.segments.packs_mut().new_id(true),
            is_in_place: in_place.is_some(),
            pieces,
            next: 0,
            state: State::Layout,
            in_flight: None,
            done: None,
            stored: 0,
            window,
            window_bytes: buffers.window_bytes(),
            transfer,
            slice_bytes: usize::MAX,
            cursors: Vec::new(),
            order: BinaryHeap::new(),
            placements: Vec::new(),
            index: Vec::new(),
            index_at: 0,
            publish_time,
        };
        if let Some(segment) = in_place {
            io.segments.share(segment);
            let (shard, packs) = (None, vec![(io.segments.id(segment), writer.id)]);
            writer.in_flight = Some(io.ops.push(DiskOpKind::Link { shard, packs }));
            (writer.state, writer.stored) = (State::Link, io.segments.bytes(segment));
        }
        writer
    }

    /// Returns whether `done` reports that the segment had to be copied whole.
    pub(super) fn is_refused_link(&self, done: &DiskDone) -> bool {
        matches!(self.state, State::Link)
            && self.in_flight == Some(OpId(done.id))
            && done.result == Ok(1)
    }

    pub(super) fn includes(&self, topic: TopicRef) -> bool {
        self.pieces.iter().any(|piece| piece.topic == topic)
    }

    pub(super) fn take_buffers(&mut self) -> (PageBuf, PageBuf) {
        (
            std::mem::take(&mut self.window),
            std::mem::take(&mut self.transfer),
        )
    }

    /// Keeps its own completion for the next step, and returns any other.
    pub(super) fn on_done(&mut self, done: DiskDone) -> Option<DiskDone> {
        match self.in_flight.take_if(|id| id.0 == done.id) {
            Some(_) => self.done.replace(done),
            None => Some(done),
        }
    }

    /// Writes at most `slice_bytes`, which are whole pages. The result is whether the pack was written.
    pub(super) fn step(&mut self, slice_bytes: usize, parts: &mut Parts<'_>) -> Step<bool> {
        self.slice_bytes = slice_bytes;
        let done = self.done.take().map(|it| (it.result, it.buffer));
        let is_linked = matches!((self.state, &done), (State::Link, Some((Ok(_), _))));
        let done = done.and_then(|(result, buffer)| buffer.map(|it| (result == Ok(it.len()), it)));
        match (self.state, done) {
            (State::Link, _) if self.in_flight.is_some() => Step::Wait,
            (State::Link, _) if is_linked => {
                self.state = State::Layout;
                Step::Continue
            }
            (State::Layout, _) => self.lay_out(parts.io),
            (State::Install(pack), _) => self.install(pack, parts),
            (
                State::Read {
                    file,
                    offset,
                    attempts,
                },
                Some((is_complete, buffer)),
            ) => {
                // An entry that never verifies is copied as it is, and stays a damaged entry.
                let is_last = attempts + 1 == ATTEMPTS_MAX;
                let is_intact = is_complete && self.copy(buffer.as_slice(), parts.io);
                self.transfer = buffer;
                match (is_intact, is_last, is_complete) {
                    (false, false, _) => self.submit_read(file, offset, attempts + 1, parts.io),
                    (false, true, false) => {
                        parts.io.segments.skip(file);
                        self.fail(parts.io)
                    }
                    _ => self.read_or_store(parts.io),
                }
            }
            (State::StoreSlice(end), Some((true, buffer))) => {
                self.stored += buffer.len() as u64;
                self.transfer = buffer;
                self.store_window(end, parts.io)
            }
            (State::Store, Some((true, buffer))) => {
                self.stored += buffer.len() as u64;
                (self.window, self.state) = (buffer, State::Layout);
                self.window.set_len(0);
                Step::Continue
            }
            (State::StoreIndex(crc), Some((true, buffer))) => {
                self.stored += buffer.len() as u64;
                if self.stored < self.index_at + self.index.len() as u64 {
                    self.transfer = buffer;
                    return self.store_index(crc, parts.io);
                }
                self.record(crc, parts);
                Step::Continue
            }
            _ => self.fail(parts.io),
        }
    }

    fn lay_out(&mut self, io: &mut Io) -> Step<bool> {
        let mut work = 0;
        while let Some(piece) = self.pieces.get(self.next)
            && (self.window.is_empty()
                || self.window.len() + piece.stored_bytes <= self.window_bytes)
        {
            if work >= STEP_WORK {
                return Step::Continue;
            }
            work += piece.summary.entries() + 16;
            self.lay_out_next();
        }
        match self.order.is_empty() {
            true => {
                let crc = self.finish_index();
                self.store_index(crc, io)
            }
            false => self.read_or_store(io),
        }
    }

    /// Gives the next piece its place in the window, and encodes its head and page.
    fn lay_out_next(&mut self) {
        let (piece, at) = (&mut self.pieces[self.next], self.window.len());
        let summary = &mut piece.summary;
        if !self.is_in_place {
            self.window.set_len(at + piece.stored_bytes);
            summary.encode_head(&mut self.window.as_mut_slice()[at..]);
        }
        summary.times.produced_ms = self.publish_time.map_or(u64::MAX, |_| 0);
        let mut to = at + ENTRIES_HEADER_BYTES;
        let offset = (!self.is_in_place).then_some((self.stored + to as u64) as u32);
        let mut page = PageBuilder::new(&mut self.index, offset);
        let mut numbers = summary.runs.iter().cloned().flatten();
        for source in piece.sources.drain(..) {
            let (start, mut first) = (to, None);
            for (location, hints) in source.page.entries(source.records.clone()) {
                let entry = GroupEntry {
                    offset: location.offset,
                    bytes: location.bytes,
                    messages: location.messages,
                    shape: location.shape,
                    hints,
                };
                page.push(numbers.next().expect("the runs list every entry"), &entry);
                first.get_or_insert(location.offset);
                to += stored_bytes(location.bytes, &hints);
            }
            if self.is_in_place && self.publish_time.is_none() {
                continue;
            }
            let (first, index) = (first.unwrap_or(0), self.cursors.len());
            self.order.push(Reverse((source.file, first, index)));
            self.cursors.push(Cursor {
                source,
                piece: self.next,
                to: start,
            });
        }
        summary.page = page.finish();
        self.next += 1;
    }

    /// Reads the next entries of the window, or stores it if it is complete.
    fn read_or_store(&mut self, io: &mut Io) -> Step<bool> {
        let Some(&Reverse((file, first, cursor))) = self.order.peek() else {
            self.cursors.clear();
            if self.is_in_place {
                self.state = State::Layout;
                return Step::Continue;
            }
            let used = self.window.len();
            self.window.set_len(used.next_multiple_of(PAGE_BYTES));
            self.window.as_mut_slice()[used..].fill(0);
            return self.store_window(0, io);
        };
        let Source { page, records, .. } = &self.cursors[cursor].source;
        let start = page.get(records.start).map_or(first, |it| it.start());
        let offset = u64::from(start) / PAGE_BYTES as u64 * PAGE_BYTES as u64;
        let mut stop = u64::from(first);
        self.placements.clear();
        while let Some(mut next) = self.order.peek_mut() {
            let cursor = &mut self.cursors[next.0.2];
            let Source { page, records, .. } = &mut cursor.source;
            let mut location = page
                .get(records.start)
                .expect("the cursor is not at its end");
            location.segment = next.0.0;
            let end = page.stored_end(records.start, &location);
            let fits = self.placements.is_empty() || end <= offset + READ_BYTES;
            if !fits || !is_near(file, stop, &location) {
                break;
            }
            let from = (u64::from(location.offset) - offset) as usize..(end - offset) as usize;
            let (shape, piece) = (location.shape, cursor.piece);
            let growth = Shape::FULL.header_bytes(false) - shape.header_bytes(false);
            let to = cursor.to..cursor.to + from.len() + growth;
            (cursor.to, stop, records.start) = (to.end, end, records.start + 1);
            self.placements.push(Placement {
                from,
                shape,
                to,
                piece,
            });
            match page.get(records.start) {
                Some(location) => next.0.1 = location.offset,
                None => drop(PeekMut::pop(next)),
            }
        }
        self.transfer.set_len(0);
        let len = (stop - offset) as usize;
        self.transfer.set_len(len.next_multiple_of(PAGE_BYTES));
        self.submit_read(file, offset, 0, io)
    }

    fn submit_read(
        &mut self,
        file: SegmentSlot,
        offset: u64,
        attempts: u8,
        io: &mut Io,
    ) -> Step<bool> {
        self.state = State::Read {
            file,
            offset,
            attempts,
        };
        self.in_flight = Some(io.ops.push(DiskOpKind::Read {
            segment: io.segments.id(file),
            offset,
            buffer: std::mem::take(&mut self.transfer),
            direct: true,
        }));
        Step::Wait
    }

    /// Copies the entries of a read to the window, if there is one. Returns whether all are intact.
    fn copy(&mut self, read: &[u8], io: &mut Io) -> bool {
        let (mut decoder, mut are_intact) = (Decoder::new(read), true);
        for Placement {
            from,
            shape,
            to,
            piece,
        } in self.placements.iter().cloned()
        {
            let summary = &mut self.pieces[piece].summary;
            let entry = decoder.decode(from.start, shape).filter(|it| {
                let (meta, end) = (&it.meta, it.meta.offset as usize + it.meta.bytes as usize);
                (meta.stored_bytes(), end, meta.position.ledger)
                    == (to.len(), from.end, summary.ledger)
            });
            are_intact &= entry.is_some();
            if !self.is_in_place {
                io.stats.collected_bytes += to.len() as u64;
                let (stored, out) = (&read[from.clone()], &mut self.window.as_mut_slice()[to]);
                if let Some(it) = entry.filter(|_| shape.is_follower()) {
                    encode_entry(
                        out,
                        &it.meta,
                        it.epoch,
                        &stored[shape.header_bytes(false)..],
                    );
                } else {
                    // A damaged follower gets zeros for the rest of its header.
                    let (zeros, out) = out.split_at_mut(out.len() - stored.len());
                    zeros.fill(0);
                    out.copy_from_slice(stored);
                }
            }
            if let Some(publish_time) = self.publish_time {
                let own = entry.map(|it| {
                    publish_time(&read[it.meta.offset as usize..from.end])
                        .unwrap_or(it.meta.publish_ms)
                });
                let times = &mut summary.times;
                times.produced_ms = times.produced_ms.max(own.unwrap_or(times.max_ms));
            }
        }
        are_intact
    }

    /// Stores the next slice of the window, which begins at `from`.
    fn store_window(&mut self, from: usize, io: &mut Io) -> Step<bool> {
        let rest = &self.window.as_slice()[from..];
        if rest.len() > self.slice_bytes {
            let slice = take_filled(&mut self.transfer, &rest[..self.slice_bytes]);
            return self.submit_store(slice, State::StoreSlice(from + self.slice_bytes), io);
        }
        let mut window = std::mem::take(&mut self.window);
        if from > 0 {
            window.as_mut_slice().copy_within(from.., 0);
            window.set_len(window.len() - from);
        }
        self.submit_store(window, State::Store, io)
    }

    /// Adds the directory and the trailer to the index pages. Returns the directory's checksum.
    fn finish_index(&mut self) -> u32 {
        let pages = self.index.len();
        self.index_at = self.stored;
        for piece in &mut self.pieces {
            piece.summary.page.offset += self.index_at as u32;
            piece.summary.encode(&mut self.index);
        }
        let directory = Region::of(self.index_at as usize + pages, &self.index[pages..]);
        push_trailer(&mut self.index, directory, self.is_in_place);
        directory.crc
    }

    /// Stores the next slice of the index.
    fn store_index(&mut self, crc: u32, io: &mut Io) -> Step<bool> {
        let rest = &self.index[(self.stored - self.index_at) as usize..];
        let slice = take_filled(
            &mut self.transfer,
            &rest[..rest.len().min(self.slice_bytes)],
        );
        self.submit_store(slice, State::StoreIndex(crc), io)
    }

    fn submit_store(&mut self, buffer: PageBuf, state: State, io: &mut Io) -> Step<bool> {
        self.state = state;
        self.in_flight = Some(io.ops.push(DiskOpKind::Store {
            segment: self.id,
            offset: self.stored,
            buffer,
        }));
        Step::Wait
    }

    /// Adds the complete pack to the log.
    fn record(&mut self, crc: u32, parts: &mut Parts<'_>) {
        let summaries = self.pieces.iter().map(|it| &it.summary);
        let (id, alias, packs) = (self.id, None, parts.io.segments.packs_mut());
        let pack = packs.insert(PackFile::new(
            PackRef { id, crc, alias },
            self.stored,
            self.is_in_place,
            summaries,
        ));
        parts.writer.record_pack(packs.list(pack));
        parts.io.stats.packs_written += 1;
        parts.io.stats.packs_in_place += u64::from(self.is_in_place);
        (self.state, self.next) = (State::Install(pack), 0);
    }

    fn install(&mut self, pack: SegmentSlot, parts: &mut Parts<'_>) -> Step<bool> {
        let mut work = 0;
        while let Some(piece) = self.pieces.get(self.next) {
            if work >= STEP_WORK {
                return Step::Continue;
            }
            let Region { offset, bytes, .. } = piece.summary.page;
            let page =
                &self.index[(u64::from(offset) - self.index_at) as usize..][..bytes as usize];
            if let Some(topic) = parts.topics.resolve(piece.topic) {
                let (index, ledgers) = topic.index_mut();
                let copy = (pack, &piece.summary, page);
                index.repack(
                    piece.ordinals.clone(),
                    copy,
                    ledgers,
                    &mut parts.io.segments,
                );
            }
            work += 2 * piece.summary.entries() + 32;
            self.next += 1;
        }
        parts.io.segments.end_read(pack);
        Step::Done(true)
    }

    fn fail(&mut self, io: &mut Io) -> Step<bool> {
        io.ops.push(DiskOpKind::Unlink { segment: self.id });
        Step::Done(false)
    }
}

/// Takes `buffer`, with a copy of `bytes` as its contents.
fn take_filled(buffer: &mut PageBuf, bytes: &[u8]) -> PageBuf {
    buffer.set_len(0);
    buffer.set_len(bytes.len());
    buffer.as_mut_slice().copy_from_slice(bytes);
    std::mem::take(buffer)
}
