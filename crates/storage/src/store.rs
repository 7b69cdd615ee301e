//! The durable half of a log: admits appends, drives the parts each turn and routes completions.

use crate::collect::evict::Evictor;
use crate::collect::sweep::Removal;
use crate::collect::{Collector, Parts, Readers};
use crate::entry::{Durability, NewEntry, Ticket, TopicSlot};
use crate::event::{Appended, Events, Fetch, LogEvent, Refused};
use crate::format::builder::CursorKey;
use crate::format::{BLOCK_HEADER_BYTES, ENTRIES_HEADER_BYTES, SECTION_HEADER_BYTES};
use crate::line::{Line, Source};
use crate::links::Links;
use crate::op::{DiskDone, DiskError, DiskOp, Execute, SegmentId};
use crate::options::Options;
use crate::queue::{OpClass, OpId};
use crate::read::Fetcher;
use crate::read::plan::Demand;
use crate::segment::Io;
use crate::segment::allocator::Allocator;
use crate::segment::margin::{Allowance, Margin, MarginLoan};
use crate::segment::size::block_bytes_max;
use crate::segment::table::Segments;
use crate::shared_tail::spool::{Folds, SpoolSource};
use crate::stats::LogStats;
use crate::topic::TopicState;
use crate::topic::cursor::AckDelta;
use crate::topic::missing::MissingEntries;
use crate::topic::table::{TopicRef, Topics};
use crate::write::Writer;

/// How often a starved log checks whether other threads have dropped buffers.
const STARVED_POLL_NS: u64 = 1_000_000;

/// The size of segments that lets many mapped tails, or a fast one, have their log space.
const SEGMENT_BYTES_FOR_TAILS: u64 = 8 << 20;

/// Limits on appends. Every refusal for lack of memory or space is followed by one event when it
/// ends.
#[derive(Debug, Default)]
struct Admission {
    /// A block up to this size is known to have space on the disk.
    block_bytes_max: usize,
    waiting_bytes_max: u64,
    gather_bytes_max: u64,
    overcommits: bool,
    /// No spare is ready for entries, so the limits depend on what is left of the open segment.
    is_on_last_segment: bool,
    /// An append was refused with `NoMemory`, and when that first happened.
    starved: bool,
    starved_ns: u64,
    /// The value of the last `DiskFull` event.
    disk_full: bool,
    /// The margin leaves sends no further segment, so each is checked.
    is_near_margin: bool,
    /// The collector has been told that the log is near the margin, and that the disk has no room.
    is_collecting_for_room: bool,
    /// Whether the last `AtMargin` event was `true`, and no `DiskFull` has followed.
    at_margin: bool,
    /// The largest block refused since the disk became full.
    refused_bytes: usize,
    /// The log space that is reserved for what producers can append to the tails of durable topics.
    tail_bytes: u64,
    are_tails_suspended: bool,
    line: Line,
}

impl Admission {
    /// Admits no more than the existing segments hold. They can fill before the failure to create
    /// the next is known, and the entries beyond them would get no receipt while the disk is full.
    fn fit(&mut self, writer: &Writer, allocator: &Allocator, segments: &Segments) {
        let size = allocator.size();
        let is_limited = size.can_grow() || !self.overcommits;
        self.waiting_bytes_max = match is_limited {
            true => self.gather_bytes_max.min(size.current() / 2),
            false => self.gather_bytes_max,
        };
        self.is_on_last_segment = self.is_near_margin
            || is_limited
                && segments.active().is_some()
                && !allocator.has_spare_for_entries(segments);
        // A check of each append would slow down a fast stream. So there is none while the open
        // segment holds all that can be accepted before the next flush.
        let turn_bytes = (self.waiting_bytes_max + self.tail_bytes_max(allocator)) as usize;
        self.block_bytes_max = match self.is_on_last_segment {
            _ if self.line.is_enforced() || self.is_near_margin || allocator.is_full() => 0,
            false => block_bytes_max(size.current()),
            true if writer.has_room_for(turn_bytes, allocator, segments) => {
                self.waiting_bytes_max as usize
            }
            true => 0,
        };
    }

    /// Returns the log space that tails may reserve in all.
    fn tail_bytes_max(&self, allocator: &Allocator) -> u64 {
        // Topics can reserve a quarter of `segment_bytes`, which takes more than that of the log.
        match allocator.size().can_grow() {
            true => self.waiting_bytes_max / 2,
            false => self.gather_bytes_max.min(allocator.size().current()) / 2,
        }
    }

    /// Returns whether `bytes` may be added to those that wait for their commit.
    #[inline(always)]
    fn has_room(&self, bytes: u64, waiting_bytes: u64) -> bool {
        waiting_bytes == 0 || waiting_bytes + bytes <= self.waiting_bytes_max
    }

    /// Puts an append of `bytes` into the line.
    #[cold]
    fn refuse(&mut self, (source, bytes): (Source, usize), now_ns: u64) -> Refused {
        self.line.join(source, bytes as u64);
        self.starve(now_ns);
        Refused::NoMemory
    }

    fn starve(&mut self, now_ns: u64) {
        if !std::mem::replace(&mut self.starved, true) {
            self.starved_ns = now_ns;
        }
    }

    fn report_disk_full(&mut self, full: bool, events: &mut Events) {
        if std::mem::replace(&mut self.disk_full, full) != full {
            events.push_back(LogEvent::DiskFull(full));
            self.at_margin = false;
        }
    }

    fn report_margin(&mut self, is_refusing: bool, events: &mut Events) {
        if !self.disk_full && std::mem::replace(&mut self.at_margin, is_refusing) != is_refusing {
            events.push_back(LogEvent::AtMargin(is_refusing));
        }
    }

    /// Returns whether there is room for the first in line, and for many others.
    fn has_ample_room(&self, waiting_bytes: u64) -> bool {
        waiting_bytes < self.waiting_bytes_max / 2
            && self.has_room(self.line.wanted_bytes(), waiting_bytes)
    }
}

/// The parts of a log that use the disk. Once it is poisoned, no block is written but reads
/// continue.
#[derive(Debug)]
pub(crate) struct Store {
    io: Io,
    allocator: Allocator,
    writer: Writer,
    fetcher: Fetcher,
    admission: Admission,
    margin: Option<Margin>,
    collector: Collector,
    evictor: Evictor,
    links: Links,
    missing: MissingEntries,
    folds: Option<Box<Folds>>,
    /// The segments sealed, and whether the disk was full, when the collector was last told.
    observed: (u64, bool),
}

impl Store {
    pub(crate) fn new(
        options: &Options,
        log_id: u128,
        segments: Segments,
        writer: Writer,
    ) -> Store {
        let mut allocator = Allocator::new(options, log_id, &segments);
        let io = Io {
            segments,
            ..Io::default()
        };
        let margin = Margin::new(options, allocator.size().current(), &io);
        margin.iter().for_each(|it| allocator.follow(it));
        let mut admission = Admission {
            gather_bytes_max: options.gather_bytes_max,
            overcommits: options.overcommits,
            is_near_margin: (margin.as_ref()).is_some_and(|it| it.allowance() != Allowance::Ample),
            ..Admission::default()
        };
        admission.fit(&writer, &allocator, &io.segments);
        Store {
            collector: Collector::new(options, &io.segments),
            evictor: Evictor::new(options.index_bytes),
            links: Links::default(),
            missing: MissingEntries::default(),
            folds: None,
            observed: (0, false),
            io,
            margin,
            allocator,
            writer,
            fetcher: Fetcher::new(options),
            admission,
        }
    }

    /// See [`crate::Log::prepare_files`].
    pub(crate) fn prepare_files(&mut self, execute: &mut Execute<'_>) -> Result<(), DiskError> {
        let (allocator, io) = (&mut self.allocator, &mut self.io);
        self.writer.reclaim(allocator, io);
        let result = allocator.prepare_files(self.writer.position().page, io, execute);
        self.admission.fit(&self.writer, allocator, &io.segments);
        // The first `Written` entry would otherwise wait for the sync of the epoch.
        result.inspect(|()| self.writer.request_barrier())
    }

    /// See [`crate::Log::disk_wait`].
    pub(crate) fn disk_wait(&self) -> Option<(u64, u64)> {
        let since_ns = match self.admission.starved {
            _ if self.io.ops.is_poisoned() => return None,
            true if !self.admission.disk_full => self.admission.starved_ns,
            // A full disk is reported as that, and not as a slow one.
            _ if self.allocator.is_full() => return None,
            // Accepted entries can wait for a segment too.
            _ => self.writer.awaits_segment_since()?,
        };
        Some((since_ns, self.writer.unsynced_bytes()))
    }

    pub(crate) fn segments(&self) -> &Segments {
        &self.io.segments
    }

    #[inline]
    pub(crate) fn segments_mut(&mut self) -> &mut Segments {
        &mut self.io.segments
    }

    pub(crate) fn writer(&self) -> &Writer {
        &self.writer
    }

    pub(crate) fn writer_mut(&mut self) -> &mut Writer {
        &mut self.writer
    }

    pub(crate) fn log_id(&self) -> u128 {
        self.allocator.log_id()
    }

    pub(crate) fn use_spools(&mut self, source: Box<dyn SpoolSource>) {
        self.folds = Some(Box::new(Folds::new(source, self.log_id())));
    }

    pub(crate) fn folds_mut(&mut self) -> Option<&mut Folds> {
        self.folds.as_deref_mut()
    }

    /// Notes that the entries of a topic whose senders may write to spools are in the commits up to `ticket`, and that
    /// they have written this many since the last call.
    pub(crate) fn on_spooled(&mut self, durability: Durability, ticket: Ticket, entries: u64) {
        self.io.stats.entries_spooled += entries;
        if let Some(folds) = &mut self.folds {
            folds.on_reconciled(durability, ticket, self.io.now_ns);
        }
    }

    /// See [`crate::Spooling::fold`].
    pub(crate) fn fold(&mut self) {
        self.writer.fold();
        self.folds.iter_mut().for_each(|it| it.end_rounds());
        self.settle_folds();
    }

    fn settle_folds(&mut self) {
        if let Some(folds) = &mut self.folds {
            folds.settle(|durability| self.writer.done_through(durability));
        }
    }

    /// Returns the entries of a replay that have yet to be appended.
    pub(crate) fn missing_mut(&mut self) -> &mut MissingEntries {
        &mut self.missing
    }

    pub(crate) fn fetcher(&self) -> &Fetcher {
        &self.fetcher
    }

    pub(crate) fn error(&self) -> Option<&DiskError> {
        self.io.ops.error()
    }

    pub(crate) fn is_out_of_space(&self) -> bool {
        self.allocator.is_full()
    }

    pub(crate) fn awaits_first_segment(&self) -> bool {
        let segments = &self.io.segments;
        segments.active().is_none()
            && segments.next_spare().is_none()
            && !self.allocator.is_full()
            && self.is_writable()
    }

    pub(crate) fn is_idle(&self) -> bool {
        if self.io.ops.is_poisoned() {
            return self.io.ops.is_idle();
        }
        self.writer.is_idle()
            && self.fetcher.in_flight() == 0
            && self.links.is_idle()
            && !self.allocator.is_awaited()
    }

    pub(crate) fn on_topic_opened(&mut self, durability: Durability) {
        if durability.is_stored() {
            self.allocator.enable();
        }
        if durability == Durability::Written {
            self.writer.use_page_cache(&mut self.io);
        }
    }

    #[inline(always)]
    pub(crate) fn append(
        &mut self,
        slot: TopicSlot,
        (source, entry): (Source, &NewEntry<'_>),
        now_ns: u64,
        topics: &mut Topics,
        events: &mut Events,
    ) -> Result<Appended, Refused> {
        self.admit((source, entry.stored_bytes()), now_ns, events)?;
        Ok(self.writer.append(topics, slot, entry, now_ns))
    }

    /// Checks that the log has room for a group of entries that takes `bytes` of one block.
    #[inline(always)]
    pub(crate) fn admit(
        &mut self,
        (source, bytes): (Source, usize),
        now_ns: u64,
        events: &mut Events,
    ) -> Result<(), Refused> {
        if self.io.ops.is_poisoned() {
            return Err(Refused::Poisoned);
        }
        let block_bytes = BLOCK_HEADER_BYTES + SECTION_HEADER_BYTES + ENTRIES_HEADER_BYTES + bytes;
        if block_bytes > self.admission.block_bytes_max {
            self.check_space((source, block_bytes), now_ns, events)?;
        }
        let waiting = self.writer.waiting_bytes();
        if !self.admission.has_room(bytes as u64, waiting) || self.holds_appends() {
            return Err(self.admission.refuse((source, bytes), now_ns));
        }
        Ok(())
    }

    /// Refuses a block of `bytes` if it would take the room of an append that has waited longer.
    fn take_turn(&mut self, (source, bytes): (Source, usize), now_ns: u64) -> Result<(), Refused> {
        let (admission, waiting) = (&mut self.admission, self.writer.waiting_bytes());
        if !admission.line.is_enforced() {
            return Ok(());
        }
        let has_room = match admission.line.room_for(source, bytes as u64) {
            // Only the first in line may exceed the limit in an empty log.
            Some(room) if admission.line.is_behind(source) => {
                waiting + room <= admission.waiting_bytes_max
            }
            Some(room) => admission.has_room(room, waiting),
            None => false,
        };
        if !has_room {
            return Err(admission.refuse((source, bytes), now_ns));
        }
        if admission.line.on_admitted(source) {
            self.fit_admission();
        }
        Ok(())
    }

    /// Gives the line its turn. Returns true once when a refused append can be retried.
    #[cold]
    fn poll_room(&mut self) -> bool {
        let has_room = !self.holds_appends()
            && (!self.allocator.is_awaited() || self.io.ops.is_poisoned())
            && self.admission.has_ample_room(self.writer.waiting_bytes());
        if !self.admission.line.is_empty() {
            if has_room {
                self.admission.line.call();
            }
            // While an append waits for a spare, entries that fit the open segment can go on.
            self.admission.line.enforce(!self.allocator.is_awaited());
            self.fit_admission();
        }
        has_room && std::mem::take(&mut self.admission.starved)
    }

    #[inline(never)]
    fn fit_admission(&mut self) {
        (self.admission).fit(&self.writer, &self.allocator, &self.io.segments);
    }

    /// Like [`Store::fit_admission`], after a change that may concern the margin.
    #[inline(never)]
    fn follow_files(&mut self, events: &mut Events) {
        let (is_writable, admission) = (self.is_writable(), &mut self.admission);
        if let Some(margin) = self.margin.as_mut().filter(|_| is_writable) {
            margin.update(self.allocator.size().current(), &mut self.io);
            self.allocator.follow(margin);
            admission.report_margin(margin.is_refusing(), events);
            let is_near = margin.allowance() != Allowance::Ample;
            if std::mem::replace(&mut admission.is_near_margin, is_near) != is_near {
                events.push_back(match is_near {
                    true => LogEvent::NoRoomForTails,
                    false => LogEvent::Room,
                });
                self.collector.on_acks();
            }
            // A log can open near the margin, or get there before a measurement has shown the lack of room.
            let lacks_room = is_near && margin.is_reached(self.allocator.size().current());
            if !std::mem::replace(&mut admission.is_collecting_for_room, lacks_room) && lacks_room {
                self.collector.on_acks();
            }
        }
        self.fit_admission();
    }

    /// See [`Log::lend_margin`](crate::Log::lend_margin).
    pub(crate) fn lend_margin(&self) -> Option<MarginLoan> {
        self.margin.as_ref()?.lend()
    }

    /// Refuses a block of `bytes`, or `with_tails` including what tails have reserved, if it would take
    /// the files into the margin.
    fn check_margin(
        &mut self,
        (bytes, with_tails): (usize, usize),
        now_ns: u64,
        events: &mut Events,
    ) -> Result<(), Refused> {
        let Some(margin) = self.margin.as_mut().filter(|it| !it.is_lent()) else {
            return Ok(());
        };
        // Without some space for records, each restart would soon roll the log, and give sends a new segment.
        let for_records = self.allocator.size().current() as usize / 16;
        let fits = match margin.allowance() {
            // Smaller entries may still have ample room, and then nothing else would measure it again.
            _ if !self.allocator.can_afford(bytes) => {
                margin.measure_if_due(now_ns, &mut self.io);
                return Err(Refused::DiskFull);
            }
            Allowance::Ample => true,
            Allowance::LastSegment => {
                !margin.is_refusing()
                    && (self.writer).fits_active(with_tails + for_records, &self.io.segments)
            }
            Allowance::Overdrawn => false,
        };
        if !fits {
            margin.refuse();
            self.admission.report_margin(true, events);
            return Err(Refused::DiskFull);
        }
        Ok(())
    }

    /// Returns whether the collector may write only packs that free more space than they take.
    fn is_short_of_space(&self) -> bool {
        // Outputs that go on beyond the ceiling must not leave an ever longer log.
        let is_short = |margin: &Margin| {
            margin.is_reached(self.allocator.size().current())
                && !(margin.allowance() == Allowance::Overdrawn && self.collector.is_behind())
        };
        self.allocator.is_full() || self.margin.as_ref().is_some_and(is_short)
    }

    /// Like [`Store::admit`], for the acks of an atomic write without entries. Acks are what frees a full
    /// disk, so these may use the space that is reserved for records.
    pub(crate) fn admit_acks(
        &mut self,
        bytes: usize,
        now_ns: u64,
        events: &mut Events,
    ) -> Result<(), Refused> {
        match self.admit((Source::AtomicWrite, bytes), now_ns, events) {
            Err(Refused::DiskFull) if self.allocator.size().holds(BLOCK_HEADER_BYTES + bytes) => {
                // Entries may not use that space, so they must not share the block.
                self.writer.close_entries();
                Ok(())
            }
            result => result,
        }
    }

    /// Refuses a block of `bytes` unless the existing segments have room for it, and it has its turn.
    #[inline(never)]
    fn check_space(
        &mut self,
        (source, bytes): (Source, usize),
        now_ns: u64,
        events: &mut Events,
    ) -> Result<(), Refused> {
        let with_tails = bytes + self.admission.tail_bytes as usize;
        // The copy of a stored entry must fit, even if `segment_bytes` has been lowered since.
        if matches!(source, Source::Letter | Source::Copy) {
            self.allocator.raise_size_max(bytes);
        }
        if bytes > block_bytes_max(self.allocator.size().max()) {
            return Err(Refused::TooLarge);
        }
        self.check_margin((bytes, with_tails), now_ns, events)?;
        let allocator = &mut self.allocator;
        if allocator.size().holds(bytes)
            && (self.writer).has_room_for(with_tails, allocator, &self.io.segments)
        {
            return self.take_turn((source, bytes), now_ns);
        }
        if allocator.request_spare(bytes, now_ns, &self.io.segments) {
            return Err(self.admission.refuse((source, bytes), now_ns));
        }
        self.admission.refused_bytes = self.admission.refused_bytes.max(bytes);
        self.admission.report_disk_full(true, events);
        Err(Refused::DiskFull)
    }

    /// Returns how much more log space tails may reserve, or `None` if the log cannot vouch for
    /// further entries. An append to a tail cannot be refused, so this stands in for the checks above.
    pub(crate) fn tail_room(&self) -> Option<u64> {
        let (admission, allocator) = (&self.admission, &self.allocator);
        let limit = admission.tail_bytes_max(allocator);
        let is_refusing = admission.are_tails_suspended
            || admission.disk_full
            || admission.line.is_behind(Source::Tail);
        // Acks and small commits take whole pages, so on a full disk no reservation would last.
        let has_room = self.is_writable()
            && !(allocator.is_full() || admission.is_near_margin)
            && !(is_refusing || self.holds_appends())
            && self.writer.waiting_bytes() < admission.waiting_bytes_max
            && (self.writer).has_room_for(limit as usize, allocator, &self.io.segments);
        has_room.then(|| limit.saturating_sub(admission.tail_bytes))
    }

    /// Returns whether [`Store::tail_room`] is `None` only until a write or a new segment has completed.
    /// [`LogEvent::Room`] then follows.
    pub(crate) fn await_tail_room(&mut self) -> bool {
        let is_refusing = self.admission.are_tails_suspended
            || self.admission.disk_full
            || self.admission.is_near_margin
            || self.allocator.is_full();
        if is_refusing || !self.is_writable() || self.tail_room().is_some() {
            return false;
        }
        let (allocator, io) = (&mut self.allocator, &self.io);
        let limit = self.admission.tail_bytes_max(allocator) as usize;
        let is_coming = self.writer.has_room_for(limit, allocator, &io.segments)
            || allocator.request_spare(BLOCK_HEADER_BYTES, io.now_ns, &io.segments);
        if is_coming {
            // Tails that wait only for each other need no line, because all are renewed together.
            if self.admission.line.is_behind(Source::Tail) {
                self.admission.line.join(Source::Tail, 0);
            }
            self.admission.starve(io.now_ns);
        }
        is_coming
    }

    pub(crate) fn do_tails_take_half_their_room(&self) -> bool {
        self.admission.tail_bytes >= self.admission.tail_bytes_max(&self.allocator) / 2
    }

    pub(crate) fn has_open_tails(&self) -> bool {
        self.admission.tail_bytes > 0
    }

    pub(crate) fn replace_tail_bytes(&mut self, old: u64, new: u64) {
        self.admission.tail_bytes = self.admission.tail_bytes - old + new;
        if new > old && self.admission.line.on_admitted(Source::Tail) {
            self.fit_admission();
        }
    }

    pub(crate) fn set_freezing(&mut self, is_freezing: bool) {
        self.admission.are_tails_suspended = is_freezing;
        self.writer.suspend_extensions(is_freezing);
    }

    pub(crate) fn grow_for_tails(&mut self) {
        (self.allocator).request_size(SEGMENT_BYTES_FOR_TAILS, self.io.now_ns);
    }

    /// Records an ack. Returns `None` if there is no such cursor.
    #[inline]
    pub(crate) fn ack(
        &mut self,
        key: CursorKey,
        topic: (&mut TopicState, Durability),
        delta: AckDelta<'_>,
    ) -> Option<Ticket> {
        if self.io.ops.is_poisoned() {
            // This ticket never completes.
            let cursor = topic.0.cursors().get(key.1);
            return cursor.map(|_| self.writer.next_ticket());
        }
        self.on_cursor_change(topic.0);
        self.writer.ack(key, topic, delta)
    }

    /// Wakes the collector if an ack, or the removal of a cursor, may have left it something to do.
    #[inline]
    pub(crate) fn on_cursor_change(&mut self, topic: &TopicState) {
        if topic.index().has_extents() || self.needs_space() {
            self.collector.on_acks();
        }
    }

    /// Returns whether sends are refused, or soon will be. The log then does not roll, so only what
    /// releases entries can wake the collector.
    #[inline]
    fn needs_space(&self) -> bool {
        self.admission.is_near_margin || self.allocator.is_full()
    }

    /// On a full disk an append is refused instead.
    #[inline]
    fn holds_appends(&self) -> bool {
        self.collector.holds_appends() && !self.allocator.is_full()
    }

    /// Returns whether records can still be added.
    pub(crate) fn is_writable(&self) -> bool {
        self.writer.is_open() && !self.io.ops.is_poisoned()
    }

    #[inline]
    pub(crate) fn is_maintenance_due(&self, now_ns: u64) -> bool {
        self.collector.due_ns() <= now_ns && self.is_writable()
            || self.evictor.is_due(now_ns, &self.io.segments)
    }

    pub(crate) fn maintain(
        &mut self,
        now_ns: u64,
        topics: &mut Topics,
        readers: &impl Readers,
    ) -> Option<Removal> {
        self.io.now_ns = now_ns;
        let mut removal = None;
        if self.collector.due_ns() <= now_ns && self.is_writable() {
            let mut parts = Parts {
                is_disk_full: self.is_short_of_space(),
                topics,
                io: &mut self.io,
                fetcher: &mut self.fetcher,
                writer: &mut self.writer,
            };
            removal = self.collector.step(&mut parts, readers);
        }
        // Last, so that the collector gets the page it asked for however late this turn is.
        if removal.is_none() && self.evictor.is_due(now_ns, &self.io.segments) {
            self.evictor.step(topics, &mut self.io, readers);
        }
        removal
    }

    pub(crate) fn collector_bytes(&self) -> u64 {
        self.collector.buffer_bytes()
    }

    pub(crate) fn is_collecting(&self, topic: TopicRef) -> bool {
        self.collector.is_copying(topic)
    }

    pub(crate) fn links(&mut self) -> (&mut Links, &mut Io) {
        (&mut self.links, &mut self.io)
    }

    pub(crate) fn load_page(
        &mut self,
        slot: TopicSlot,
        ordinal: u64,
        ahead: bool,
        topics: &mut Topics,
    ) -> Fetch {
        self.fetcher
            .load_page(slot, ordinal, ahead, topics, &mut self.io)
    }

    pub(crate) fn fetch(
        &mut self,
        slot: TopicSlot,
        ordinal: u64,
        demand: Demand,
        topics: &mut Topics,
    ) -> Fetch {
        self.fetcher.give_way(self.writer.competing_bytes());
        self.fetcher
            .fetch(slot, ordinal, demand, topics, &mut self.io)
    }

    pub(crate) fn read_ahead(
        &mut self,
        slot: TopicSlot,
        ordinal: u64,
        bytes: u64,
        topics: &mut Topics,
    ) -> u64 {
        self.fetcher.give_way(self.writer.competing_bytes());
        self.fetcher
            .read_ahead(slot, ordinal, bytes, topics, &mut self.io)
    }

    pub(crate) fn read_room(
        &mut self,
        waiting: usize,
        is_idle: bool,
        topics: &mut Topics,
    ) -> usize {
        self.fetcher.give_way(self.writer.competing_bytes());
        let buffers = (topics.cache_mut()).offer_read_buffers(is_idle, self.io.now_ns);
        self.fetcher.admit(waiting, buffers)
    }

    #[inline]
    pub(crate) fn poll_op(&mut self) -> Option<DiskOp> {
        self.io.ops.pop()
    }

    pub(crate) fn poll_damage(&mut self) -> Option<(TopicSlot, SegmentId, u32)> {
        self.fetcher.poll_damage()
    }

    #[inline(never)]
    pub(crate) fn flush(&mut self, now_ns: u64, topics: &mut Topics, events: &mut Events) {
        self.io.now_ns = now_ns;
        if !self.io.ops.is_poisoned() {
            self.writer
                .free_consumed(&mut self.allocator, topics, &mut self.io);
        }
        if !self.admission.line.is_empty() {
            self.admission.line.on_flush();
            self.fit_admission();
        }
        self.write(topics, events);
    }

    /// Issues the writes that are due. Unlike [`Store::flush`], it starts no checkpoint to free segments.
    #[inline(always)]
    fn write(&mut self, topics: &mut Topics, events: &mut Events) {
        let (io, allocator, writer) = (&mut self.io, &mut self.allocator, &mut self.writer);
        if !io.ops.is_poisoned() {
            allocator.replenish(io);
            if self.admission.starved {
                writer.fold();
            }
            // Nothing else may sync the `Written` entries that a refused append waits for.
            writer.set_sync_bytes(match self.admission.starved {
                true => 0,
                false => self.admission.waiting_bytes_max / 4,
            });
            let disk_full = writer.flush(allocator, topics, io, events);
            if writer.is_open() {
                allocator.zero_ahead(writer.position(), io);
            }
            if disk_full {
                self.admission.report_disk_full(true, events);
            }
        }
        let state = (self.io.stats.segments_sealed, self.allocator.is_full());
        if std::mem::replace(&mut self.observed, state) != state {
            self.follow_files(events);
            let is_short = self.is_short_of_space();
            self.collector.on_roll(&self.io.segments, is_short);
            if state.1 && self.admission.tail_bytes > 0 {
                events.push_back(LogEvent::NoRoomForTails);
            }
        } else if self.admission.is_on_last_segment {
            self.follow_files(events);
        }
        if self.io.segments.packs_mut().take_changed()
            || self.needs_space() && self.io.segments.take_released()
        {
            self.collector.on_acks();
        }
        if self.admission.disk_full {
            self.recover_space(topics, events);
        }
        // Reads must not wait for appends: on a full disk, only acks of what is read free space.
        let can_append =
            (self.admission.starved || !self.admission.line.is_empty()) && self.poll_room();
        let can_read = self.fetcher.poll_room(topics.cache());
        if can_append || can_read {
            events.push_back(LogEvent::Room);
        }
    }

    /// Ends the disk-full state once the refused entries fit, or else tries to free space for them.
    #[cold]
    fn recover_space(&mut self, topics: &Topics, events: &mut Events) {
        let (writer, segments) = (&mut self.writer, &self.io.segments);
        // An entry that no ack can make room for must not keep smaller ones out forever.
        let awaits_room =
            !writer.has_room_for(self.admission.refused_bytes, &self.allocator, segments)
                && (segments.can_free_space() || !writer.is_idle());
        if !self.allocator.is_full()
            || writer.has_room_for_batch(&self.allocator, segments) && !awaits_room
        {
            self.admission.refused_bytes = 0;
            self.admission.report_disk_full(false, events);
        } else if !self.io.ops.is_poisoned() {
            writer.roll_if_consumed(&mut self.allocator, topics, &mut self.io);
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<u64> {
        if self.io.ops.is_poisoned() {
            return self.fetcher.is_starved().then(|| self.starved_poll_ns());
        }
        let writer_ns = self.writer.next_deadline(&self.allocator, &self.io);
        let evictor_ns = self.evictor.next_deadline(&self.io.segments);
        let mut at_ns = (writer_ns.unwrap_or(u64::MAX)).min(evictor_ns.unwrap_or(u64::MAX));
        if self.collector.due_ns() < at_ns && self.is_writable() {
            at_ns = self.collector.due_ns();
        }
        let is_starved = self.admission.starved || self.fetcher.is_starved();
        if is_starved || self.needs_space() {
            at_ns = self.with_retries(at_ns, is_starved);
        }
        (at_ns != u64::MAX).then_some(at_ns)
    }

    /// Brings a deadline forward to the next look at memory or disk space that is lacking.
    #[cold]
    fn with_retries(&self, at_ns: u64, is_starved: bool) -> u64 {
        let is_measuring = self.admission.is_near_margin && self.is_writable();
        let margin = self.margin.as_ref().filter(|_| is_measuring);
        let retries_ns = [
            self.allocator.next_deadline(&self.io.segments),
            margin.and_then(Margin::next_deadline),
            is_starved.then(|| self.starved_poll_ns()),
        ];
        retries_ns.into_iter().flatten().fold(at_ns, u64::min)
    }

    fn starved_poll_ns(&self) -> u64 {
        self.io.now_ns.saturating_add(STARVED_POLL_NS)
    }

    pub(crate) fn on_done(&mut self, done: DiskDone, topics: &mut Topics, events: &mut Events) {
        let Some(class) = self.io.ops.complete(OpId(done.id)) else {
            return;
        };
        self.writer.unstall();
        if let Err(error) = self.route(class, done, topics, events) {
            self.io.ops.poison(error, events);
        }
        self.settle_folds();
    }

    /// Passes a completion to its handler. An error poisons the log.
    fn route(
        &mut self,
        class: OpClass,
        done: DiskDone,
        topics: &mut Topics,
        events: &mut Events,
    ) -> Result<(), DiskError> {
        let io = &mut self.io;
        match class {
            OpClass::Write if io.ops.is_poisoned() => {}
            OpClass::Write => {
                self.writer.on_written(done, topics, io, events)?;
                // A turn can take a megabyte from shared tails. If it wrote only one slice, the entries would pile up
                // until the tails have to close.
                if self.admission.tail_bytes > 0 && self.writer.is_behind() {
                    self.write(topics, events);
                }
            }
            OpClass::Commit | OpClass::Sync => {
                self.writer.on_synced(done, topics, io, events)?;
                self.writer.reclaim(&mut self.allocator, io);
            }
            OpClass::Read | OpClass::Store => {
                if let Some(done) = self.collector.on_done(done, io) {
                    self.fetcher.on_done(done, topics, io, events);
                }
            }
            OpClass::Link => {
                if let Some(done) = self.collector.on_done(done, io) {
                    self.links.on_done(done, &mut self.writer, io);
                }
            }
            OpClass::Allocation => {
                self.allocator.on_done(done, io);
                self.follow_files(events);
            }
            OpClass::Measure => {
                let bytes = self.allocator.size().current();
                (self.margin.iter_mut()).for_each(|it| it.on_measured(&done, bytes, io));
                self.follow_files(events);
            }
            OpClass::Advice => {}
        }
        Ok(())
    }

    pub(crate) fn stats(&self) -> LogStats {
        let mut stats = LogStats {
            reads_in_flight: self.fetcher.in_flight() as u64,
            disk_full: self.admission.disk_full.into(),
            ..self.io.stats
        };
        self.io.segments.fill_stats(&mut stats);
        stats
    }
}
