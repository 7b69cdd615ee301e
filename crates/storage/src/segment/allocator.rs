//! Creates spare segments, recycles freed ones and detects a full disk.

mod prepare;

use crate::event::{Events, LogEvent};
use crate::format::SegmentHeader;
use crate::op::{DiskDone, DiskOpKind, Fill};
use crate::options::Options;
use crate::page::{PAGE_BYTES, PageBuf};
use crate::queue::{OpId, take_op};
use crate::segment::Io;
use crate::segment::margin::Margin;
use crate::segment::prezero::{PREZERO_BYTES, Prezero, WritePosition};
use crate::segment::size::{SegmentSize, block_bytes_max};
use crate::segment::table::{SegmentSlot, SegmentState, Segments};

/// Delay after a failure to create a segment.
const CREATE_RETRY_NS: u64 = 1_000_000_000;

#[derive(Debug)]
enum Job {
    Create(SegmentSlot, Fill),
    Recycle { from: SegmentSlot, to: SegmentSlot },
    Unlink(SegmentSlot),
    Zero,
}

/// Keeps spare segments ready.
///
/// Every segment that is preparing or being removed has a job. While the disk is full, the last
/// spares are reserved for records, so that acks can still free space.
#[derive(Debug)]
pub(crate) struct Allocator {
    log_id: u128,
    size: SegmentSize,
    /// The size of the largest block whose append waits for a spare.
    awaited: Option<usize>,
    spares_min: usize,
    spares_max: usize,
    /// False until a durable topic needs the disk.
    enabled: bool,
    /// While the disk is full, the time of the next attempt to create a segment.
    retry_ns: Option<u64>,
    /// The largest size to which segments can grow outside the disk's margin.
    affordable_bytes: u64,
    /// Only the spares for records are replaced, unless the disk has been full.
    is_at_margin: bool,
    prezero: Prezero,
    jobs: Vec<(OpId, Job)>,
}

impl Allocator {
    pub(crate) fn new(options: &Options, log_id: u128, segments: &Segments) -> Allocator {
        Allocator {
            log_id,
            size: SegmentSize::new(&options.segment_sizes(), segments),
            awaited: None,
            spares_min: options.spares_min as usize,
            spares_max: options.spares_max as usize,
            enabled: false,
            retry_ns: None,
            affordable_bytes: u64::MAX,
            is_at_margin: false,
            prezero: Prezero::default(),
            jobs: Vec::new(),
        }
    }

    pub(crate) fn enable(&mut self) {
        self.enabled = true;
    }

    pub(crate) fn log_id(&self) -> u128 {
        self.log_id
    }

    pub(crate) fn size(&self) -> &SegmentSize {
        &self.size
    }

    /// Keeps new files out of the disk's margin, unless records, a [request](Allocator::request_spare) or the end of a
    /// full disk need them.
    pub(crate) fn follow(&mut self, margin: &Margin) {
        self.is_at_margin = margin.is_reached(self.size.current());
        // Growing takes a new set of spares and a larger ballast.
        let bytes = margin.room(self.size.current()) / (self.spares_min as u64 + 1);
        self.affordable_bytes = bytes.checked_ilog2().map_or(0, |bits| 1 << bits);
    }

    /// Returns whether segments hold a block of `bytes`, or can grow to do so outside the margin.
    pub(crate) fn can_afford(&self, bytes: usize) -> bool {
        self.size.holds(bytes) || (2 * bytes as u64).min(self.size.max()) <= self.affordable_bytes
    }

    /// Asks for a spare that holds a block of `bytes`. Returns false if the disk has no room for it.
    pub(crate) fn request_spare(&mut self, bytes: usize, now_ns: u64, segments: &Segments) -> bool {
        let is_coming = (!self.is_full() || self.has_spare_for_entries(segments))
            && (self.size.holds(bytes) || self.size.request(2 * bytes as u64, now_ns));
        self.awaited = self.awaited.max(is_coming.then_some(bytes));
        is_coming
    }

    /// See [`SegmentSize::raise_max`].
    pub(crate) fn raise_size_max(&mut self, block_bytes: usize) {
        self.size.raise_max(block_bytes);
    }

    /// Lets segments grow to `bytes` in the background, if the disk has room.
    pub(crate) fn request_size(&mut self, bytes: u64, now_ns: u64) {
        if !self.is_full() {
            (self.size).request(bytes.min(self.affordable_bytes), now_ns);
        }
    }

    /// Returns whether [`Allocator::request_spare`] is still without a result.
    pub(crate) fn is_awaited(&self) -> bool {
        self.awaited.is_some()
    }

    /// Returns whether segments cannot be created. Any failure counts as a full disk.
    pub(crate) fn is_full(&self) -> bool {
        self.retry_ns.is_some()
    }

    /// Returns whether only freeing segments can provide more spares.
    pub(crate) fn lacks_space(&self) -> bool {
        self.is_full() || self.is_at_margin
    }

    /// Returns whether freeing segments is urgent.
    pub(crate) fn is_low(&self, segments: &Segments) -> bool {
        self.is_full() || segments.count_spares() < self.spares_min
    }

    pub(crate) fn next_deadline(&self, segments: &Segments) -> Option<u64> {
        self.retry_ns.filter(|_| self.needs_spare(segments))
    }

    /// Returns the spare that the next block may use.
    pub(crate) fn spare_for(&self, has_entries: bool, segments: &Segments) -> Option<SegmentSlot> {
        if has_entries && self.is_full() && !self.has_spare_for_entries(segments) {
            return None;
        }
        segments.next_spare()
    }

    /// Returns whether there is a spare beyond those reserved for records.
    pub(crate) fn has_spare_for_entries(&self, segments: &Segments) -> bool {
        segments.count(SegmentState::Ready) >= self.spares_min
    }

    /// Creates missing spares, one at a time.
    pub(crate) fn replenish(&mut self, io: &mut Io) {
        if self.size.can_grow() && !self.is_full() {
            self.size.follow_use(self.affordable_bytes, io);
        }
        let backs_off = self.retry_ns.is_some_and(|at| io.now_ns < at);
        if !backs_off && self.needs_spare(&io.segments) {
            self.create(self.fill(), io);
        }
    }

    /// Allocates a segment without zeroing it first, because a block is waiting.
    pub(crate) fn allocate_now(&mut self, io: &mut Io, events: &mut Events) {
        self.enabled = true;
        let allocating = self
            .jobs
            .iter()
            .any(|(_, job)| matches!(job, Job::Create(_, Fill::Allocate)));
        if allocating || io.segments.next_spare().is_some() {
            return;
        }
        if io.segments.active().is_some() {
            let slot = self.create(Fill::Allocate, io);
            io.stats.segments_allocated += 1;
            events.push_back(LogEvent::SegmentAllocated(io.segments.id(slot)));
        } else if io.segments.count(SegmentState::Preparing) == 0 {
            self.create(self.fill(), io);
        }
    }

    /// Recycles the segments whose `freed` record is synced, or unlinks them if spares abound. Packs,
    /// and segments that have become one, are always unlinked.
    ///
    /// The segments between two checkpoints are freed together. Those of `spacing_bytes` are kept as further spares,
    /// because new ones would have to be zeroed.
    pub(crate) fn reclaim(&mut self, synced_seq: u64, spacing_bytes: u64, io: &mut Io) {
        while let Some(segment) = io.segments.packs_mut().reclaim_next(synced_seq) {
            io.ops.push(DiskOpKind::Unlink { segment });
        }
        while let Some(from) = io.segments.reclaim_next(synced_seq) {
            let (segment, bytes) = (io.segments.id(from), io.segments.bytes(from));
            let is_usable = (self.size.current()..=self.size.max()).contains(&bytes)
                && !io.segments.is_shared(from);
            let further = if self.lacks_space() {
                0
            } else {
                spacing_bytes / bytes
            };
            if is_usable && io.segments.count_spares() < self.spares_max + further as usize {
                let (to, header) = self.prepare(bytes, &mut io.segments);
                let op = io.ops.push(DiskOpKind::Recycle {
                    from: segment,
                    to: io.segments.id(to),
                    header,
                });
                self.jobs.push((op, Job::Recycle { from, to }));
            } else {
                self.unlink(from, io);
            }
        }
    }

    /// Keeps zeroed space ahead of the writer.
    pub(crate) fn zero_ahead(&mut self, position: WritePosition, io: &mut Io) {
        if self.enabled
            && !self.is_full()
            && self.fill() == Fill::Allocate
            && let Some(op) = self.prezero.submit(position, io)
        {
            self.jobs.push((op, Job::Zero));
        }
    }

    /// Returns the number of pages at `position` that the zeros in flight will not overwrite, or
    /// `None` if none are in flight in the active segment.
    pub(crate) fn writable_pages(&self, position: WritePosition, io: &Io) -> Option<usize> {
        self.prezero.writable_pages(position, io)
    }

    pub(crate) fn on_done(&mut self, done: DiskDone, io: &mut Io) {
        let Some(job) = take_op(&mut self.jobs, OpId(done.id)) else {
            return;
        };
        let segments = &mut io.segments;
        match (job, done.result) {
            (Job::Create(slot, _), Ok(_)) => {
                segments.on_prepared(slot);
                io.stats.segments_created += 1;
                self.retry_ns = None;
            }
            // There may still be room for a segment of the current size.
            (Job::Create(slot, _), Err(_)) if segments.bytes(slot) > self.size.current() => {
                segments.remove(slot);
                self.size.abandon_goal(io.now_ns);
                self.awaited.take_if(|bytes| !self.size.holds(*bytes));
            }
            (Job::Create(slot, _), Err(_)) => {
                segments.remove(slot);
                segments.request_scan();
                self.awaited = None;
                self.retry_ns = Some(io.now_ns.saturating_add(CREATE_RETRY_NS));
            }
            (Job::Recycle { from, to }, Ok(_)) => {
                segments.remove(from);
                segments.set_zeroed(to, u64::MAX);
                segments.on_prepared(to);
                io.stats.segments_recycled += 1;
                if segments.count(SegmentState::Ready) >= self.spares_min {
                    self.retry_ns = None;
                }
            }
            // The file may have either name now. Recovery finds it empty or unlinks it.
            (Job::Recycle { from, to }, Err(_)) => {
                segments.remove(from);
                segments.remove(to);
            }
            (Job::Unlink(slot), _) => {
                segments.remove(slot);
                io.stats.segments_unlinked += 1;
            }
            (Job::Zero, result) => self.prezero.complete(result.is_ok(), segments),
        }
        self.replace_small_spares(io);
        if self.has_spare_for_entries(&io.segments) {
            self.awaited.take_if(|bytes| self.size.holds(*bytes));
        }
    }

    fn replace_small_spares(&mut self, io: &mut Io) {
        // The zeros in flight may be for one of them.
        if self.size.is_growing()
            && self.count_grown_spares(&io.segments) >= self.spares_min
            && !self.jobs.iter().any(|(_, job)| matches!(job, Job::Zero))
        {
            self.size.reach_goal();
        }
        while let Some(slot) = io.segments.discard_spare_below(self.size.current()) {
            self.unlink(slot, io);
        }
    }

    fn count_grown_spares(&self, segments: &Segments) -> usize {
        let is_grown = |slot: &SegmentSlot| segments.bytes(*slot) >= self.size.goal();
        segments.spares().filter(is_grown).count()
    }

    fn unlink(&mut self, slot: SegmentSlot, io: &mut Io) {
        let segment = io.segments.id(slot);
        let op = io.ops.push(DiskOpKind::Unlink { segment });
        self.jobs.push((op, Job::Unlink(slot)));
    }

    fn needs_spare(&self, segments: &Segments) -> bool {
        let is_creating = || (self.jobs.iter()).any(|(_, job)| matches!(job, Job::Create(..)));
        if self.is_awaited() || self.size.is_growing() {
            // Both end with the completion of a job, so there has to be one.
            let is_short = self.count_grown_spares(segments) < self.spares_min;
            return self.jobs.is_empty() || is_short && !is_creating();
        }
        // Only a new spare shows that a full disk has space again, so that one is tried even at the margin.
        let target = self.spares_min + usize::from(segments.active().is_none())
            - usize::from(self.is_at_margin && !self.is_full());
        let ready = segments.count(SegmentState::Ready);
        // A backup delays recycling until it ends, which must not use up the spares for records.
        let is_short = || ready + 1 < self.spares_min && !is_creating();
        self.enabled
            && ready < target
            && (segments.count(SegmentState::Preparing) == 0 || is_short())
    }

    fn fill(&self) -> Fill {
        match self.size.goal() {
            ..=PREZERO_BYTES => Fill::Zeros,
            _ => Fill::Allocate,
        }
    }

    fn create(&mut self, fill: Fill, io: &mut Io) -> SegmentSlot {
        let bytes = self.size.goal();
        let (slot, header) = self.prepare(bytes, &mut io.segments);
        let op = io.ops.push(DiskOpKind::Create {
            segment: io.segments.id(slot),
            bytes,
            header,
            fill,
        });
        self.jobs.push((op, Job::Create(slot, fill)));
        slot
    }

    /// Adds a segment to the table and encodes its header page.
    fn prepare(&self, bytes: u64, segments: &mut Segments) -> (SegmentSlot, PageBuf) {
        let (slot, mut page) = (segments.prepare(bytes), PageBuf::new(PAGE_BYTES));
        let header = SegmentHeader {
            log_id: self.log_id,
            segment: segments.id(slot).0,
            bytes,
            block_bytes_max: block_bytes_max(bytes) as u64,
        };
        header.encode(page.as_mut_slice());
        (slot, page)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::op::DiskError;

    #[test]
    fn a_delayed_recycle_does_not_use_up_the_spares() {
        for (ready, creates) in [(2, false), (1, true)] {
            let mut io = Io::default();
            let mut allocator = Allocator::new(&Options::default(), 1, &io.segments);
            allocator.enable();
            (io.segments).insert(crate::SegmentId(1), 1 << 16, SegmentState::Active);
            io.segments.prepare(1 << 16);
            for _ in 0..ready {
                let slot = io.segments.prepare(1 << 16);
                io.segments.on_prepared(slot);
            }
            for expected in [creates, false] {
                allocator.replenish(&mut io);
                assert_eq!(io.ops.pop().is_some(), expected);
            }
        }
    }

    #[test]
    fn a_failed_creation_is_retried_after_a_delay() {
        let mut io = Io::default();
        let mut allocator = Allocator::new(&Options::default(), 1, &io.segments);
        allocator.enable();
        allocator.replenish(&mut io);
        let done = DiskDone {
            id: io.ops.pop().unwrap().id,
            result: Err(DiskError {
                errno: DiskError::ENOSPC,
                text: String::new(),
            }),
            buffer: None,
        };
        allocator.on_done(done, &mut io);
        assert!(allocator.is_full());
        assert_eq!(allocator.next_deadline(&io.segments), Some(CREATE_RETRY_NS));
        for (now_ns, retries) in [(CREATE_RETRY_NS - 1, false), (CREATE_RETRY_NS, true)] {
            io.now_ns = now_ns;
            allocator.replenish(&mut io);
            assert_eq!(io.ops.pop().is_some(), retries);
        }
    }
}
