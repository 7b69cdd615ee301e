//! Reads the index pages of packs.

use std::ops::Range;

use crate::entry::TopicSlot;
use crate::event::{Events, LogEvent};
use crate::op::{DiskDone, DiskOpKind, SegmentId};
use crate::page::PageBuf;
use crate::queue::{OpId, take_op};
use crate::segment::Io;
use crate::segment::slot::SegmentSlot;
use crate::topic::TopicState;
use crate::topic::index::extent::Extent;
use crate::topic::table::{TopicRef, Topics};

/// Reads in flight per log.
const READS_MAX: usize = 64;
/// Adjacent pages that one read loads for a caller that will continue.
const PAGES_AHEAD: usize = 8;
const ATTEMPTS_MAX: u8 = 3;

#[derive(Debug)]
struct Request {
    topic: TopicRef,
    /// The entry that was asked for, under which a failure is recorded.
    wanted: u64,
    ordinals: Range<u64>,
    pack: SegmentSlot,
    bytes: Range<u64>,
    errors: u8,
    mismatches: u8,
}

/// Each read in flight references its pack and is listed in its topic's read state.
#[derive(Debug, Default)]
pub(super) struct PageReader {
    in_flight: Vec<(OpId, Request)>,
}

impl PageReader {
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    pub(super) fn has_room(&self) -> bool {
        self.in_flight.len() < READS_MAX
    }

    pub(super) fn awaits(&self, done: &DiskDone) -> bool {
        self.in_flight.iter().any(|(id, _)| id.0 == done.id)
    }

    /// Starts reading the page of an entry, which must not be loaded.
    pub(super) fn start(
        &mut self,
        slot: TopicSlot,
        wanted: u64,
        ahead: bool,
        topics: &mut Topics,
        io: &mut Io,
    ) {
        let (reference, topic) = (topics.reference(slot), topics.get_or_default(slot));
        let mut extents = topic.index().extents_from(wanted);
        let first = extents.next().expect("the entry is in an extent");
        let mut last = first;
        let is_failing = topic.reads().fetch_limit().is_some();
        for next in extents.take(if ahead && !is_failing {
            PAGES_AHEAD - 1
        } else {
            0
        }) {
            let follows = u64::from(next.region().offset) == last.region().end();
            let is_wanted = !next.is_loaded() && !topic.reads().is_reading(next.first());
            if next.file() != first.file() || !follows || !is_wanted {
                break;
            }
            last = next;
        }
        let request = Request {
            topic: reference,
            wanted,
            ordinals: first.first()..last.end(),
            pack: first.file(),
            bytes: first.region().aligned().start..last.region().aligned().end,
            errors: 0,
            mismatches: 0,
        };
        self.submit(request, topic, io);
    }

    fn submit(&mut self, request: Request, topic: &mut TopicState, io: &mut Io) {
        topic.reads_mut().begin_retry(request.ordinals.clone());
        let read = DiskOpKind::Read {
            segment: io.segments.id(request.pack),
            offset: request.bytes.start,
            buffer: PageBuf::new((request.bytes.end - request.bytes.start) as usize),
            direct: io.segments.begin_read(request.pack),
        };
        self.in_flight.push((io.ops.push(read), request));
    }

    /// Installs the pages of a read. Returns the place of one that is damaged.
    pub(super) fn on_done(
        &mut self,
        done: DiskDone,
        topics: &mut Topics,
        io: &mut Io,
        events: &mut Events,
    ) -> Option<(TopicSlot, SegmentId, u32)> {
        let request = take_op(&mut self.in_flight, OpId(done.id))?;
        let (slot, pack) = (request.topic.slot(), request.pack);
        let mut damage = None;
        if let Some(topic) = topics.resolve(request.topic) {
            topic.reads_mut().end(request.ordinals.clone());
            damage = self.complete(request, done, topic, io, events);
        }
        // Only now, because a pack without references and live entries is consumed for good.
        let id = io.segments.id(pack);
        io.segments.end_read(pack);
        damage.map(|offset| (slot, id, offset))
    }

    fn complete(
        &mut self,
        mut request: Request,
        done: DiskDone,
        topic: &mut TopicState,
        io: &mut Io,
        events: &mut Events,
    ) -> Option<u32> {
        let (slot, mut damage) = (request.topic.slot(), None);
        let Some(buffer) = done.buffer.filter(|it| done.result == Ok(it.len())) else {
            request.errors += 1;
            if request.errors < ATTEMPTS_MAX {
                self.submit(request, topic, io);
                return None;
            }
            let error = match done.result {
                Ok(read) => format!("the read of an index page ended after {read} bytes"),
                Err(error) => error.to_string(),
            };
            (topic.reads_mut()).on_failure(request.wanted, error, io.now_ns, &mut io.stats);
            events.extend([
                LogEvent::ReadFailed(slot, request.wanted),
                LogEvent::Fetched(slot),
            ]);
            return None;
        };
        let (index, ledgers) = topic.index_mut();
        let extents = index.extents_from(request.ordinals.start);
        let extents = extents.take_while(|it| it.first() < request.ordinals.end);
        // A merge may have moved an extent since the read began.
        let is_wanted = |it: &&Extent| !it.is_loaded() && it.file() == request.pack;
        let pages = Vec::from_iter(
            extents
                .filter(is_wanted)
                .map(|it| (it.first(), it.region())),
        );
        for (first, region) in pages {
            let page = region.verified(buffer.as_slice(), request.bytes.start);
            if page.is_some_and(|it| index.load(first, it, ledgers, io.now_ns, &mut io.segments)) {
                io.stats.index_pages_read += 1;
            } else if request.mismatches + 1 < ATTEMPTS_MAX {
                request.mismatches += 1;
                self.submit(request, topic, io);
                return None;
            } else {
                index.load_placeholder(first, io.now_ns, &mut io.segments);
                damage = Some(region.offset);
            }
        }
        topic.reads_mut().on_success(request.wanted);
        events.push_back(LogEvent::Fetched(slot));
        damage
    }
}
