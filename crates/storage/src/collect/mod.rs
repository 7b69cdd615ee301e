//! Keeps the log short and packs dense, by moving live entries to new packs.
//!
//! ```text
//! Sweep ------------------> Gather ---------------> Pack
//! cuts old entries off      lists the extents of    copies them, records the pack,
//! the index tails, and      a segment, or of        and points the index at it
//! removes acked ones        sparse packs
//! ```
//!
//! A segment that is mostly live is not copied, but becomes the pack [in place](in_place). The source
//! files are then without live entries, and are freed like any other. Every step is
//! short, and at most one disk operation is in flight.

mod buffers;
pub(crate) mod evict;
mod gather;
mod in_place;
mod pack;
pub(crate) mod sweep;

use std::ops::Range;

use pelton_ordered::CompactSort;

use crate::collect::buffers::Buffers;
use crate::collect::gather::Gather;
use crate::collect::in_place::Layout;
use crate::collect::pack::PackWriter;
use crate::collect::sweep::{AckedExtent, Removal, Sweep};
use crate::entry::TopicSlot;
use crate::op::DiskDone;
use crate::options::{HOLD_AT, HURRY_AT, Options, PublishTime};
use crate::read::Fetcher;
use crate::segment::Io;
use crate::segment::table::{INDEX_RECORD_BYTES, LiveSegment, SegmentSlot, Segments};
use crate::topic::table::{TopicRef, Topics};
use crate::write::Writer;

/// Index records that one step visits: about 50 us of work.
const STEP_WORK: u64 = 4_096;
/// The least time between sweeps that only acks have asked for, and between attempts that fail.
const REST_NS: u64 = 1_000_000_000;
/// The rest grows by this much with each step of a sweep, which bounds the share of the CPU.
const REST_PER_STEP_NS: u64 = 10_000_000;
/// The time between attempts at a segment that cannot be read.
const RETRY_NS: u64 = 60_000_000_000;
/// How often a step that waits for an index page is retried.
const POLL_NS: u64 = 1_000_000;

/// The log's caller, which knows what subscriptions and retention still need.
pub trait Readers {
    /// Returns whether the index page of these ordinals must stay in memory.
    fn use_page(&self, slot: TopicSlot, ordinals: Range<u64>) -> bool;

    /// Returns those of these ordinals whose sizes and hints must stay in memory without their page.
    /// The ranges may overlap.
    fn pinned(&self, _slot: TopicSlot, _ordinals: Range<u64>) -> Vec<Range<u64>> {
        Vec::new()
    }

    /// Returns whether entries of an extent may be removed if every cursor has acked them.
    fn release(&self, extent: &AckedExtent) -> bool;

    /// Returns whether [`Log::last_removed`](crate::Log::last_removed) must be exact after a restart. The last entry
    /// of each ledger then stays until it is trimmed, because nothing else shows how many the ledger had.
    fn keeps_ledger_ends(&self, _slot: TopicSlot) -> bool {
        false
    }
}

/// The other parts of the log.
pub(crate) struct Parts<'a> {
    pub(crate) topics: &'a mut Topics,
    pub(crate) io: &'a mut Io,
    pub(crate) fetcher: &'a mut Fetcher,
    pub(crate) writer: &'a mut Writer,
    pub(crate) is_disk_full: bool,
}

/// The result of a step.
enum Step<T> {
    Continue,
    /// An index page is being read.
    Poll,
    /// A disk operation of the collector is in flight.
    Wait,
    Done(T),
}

/// A position in a pass over the extents of all topics.
#[derive(Clone, Copy, Debug, Default)]
struct Walk {
    slot: TopicSlot,
    ordinal: u64,
}

impl Walk {
    /// Returns the current topic, skipping those without state.
    fn topic(&mut self, topics: &Topics) -> Option<TopicSlot> {
        let (slot, ..) = topics.iter_from(self.slot).next()?;
        if slot != self.slot {
            *self = Walk { slot, ordinal: 0 };
        }
        Some(slot)
    }

    fn next_topic(&mut self) {
        (self.slot.0, self.ordinal) = (self.slot.0 + 1, 0);
    }
}

#[derive(Debug)]
enum Phase {
    Idle,
    Sweep(Sweep),
    Gather(Gather),
    Pack(Box<PackWriter>),
}

#[derive(Debug)]
pub(crate) struct Collector {
    log_bytes: u64,
    /// The memory for the index pages of a merge, and for extents before short gaps are avoided.
    index_bytes: u64,
    slice_bytes: usize,
    publish_time: Option<PublishTime>,
    links_segments: bool,
    phase: Phase,
    /// The files being copied, each with a reference.
    sources: Vec<SegmentSlot>,
    buffers: Buffers,
    /// When the next step is due, or `u64::MAX`.
    wake_ns: u64,
    /// When the disk operation in flight began.
    waiting_since_ns: u64,
    /// Acks or trims may have left something to collect, at `rested_ns` or later.
    is_dirty: bool,
    rested_ns: u64,
    /// When to try skipped segments again, or `u64::MAX`.
    retry_ns: u64,
    /// From the first to the last of the latest series of failed rounds.
    failed_ns: Option<Range<u64>>,
    /// The last round achieved nothing, so waiting for the next would not help an append.
    is_stuck: bool,
    /// The age of the oldest segment with live entries, as a multiple of `log_bytes`.
    lag: u64,
    /// Whether that age is less than halfway from `log_bytes` to the one at which the collector hurries.
    pauses: bool,
    /// The lag at which appends wait. A log that was opened with more, as after an upgrade, only has
    /// to shrink.
    hold_at: u64,
}

impl Collector {
    pub(crate) fn new(options: &Options, segments: &Segments) -> Collector {
        let mut collector = Collector {
            // The newest sealed segment is never collected.
            log_bytes: options.log_bytes.max(options.segment_bytes),
            index_bytes: options.log_index_bytes / 2,
            slice_bytes: options.collect_write_bytes as usize,
            publish_time: options.publish_time,
            links_segments: options.links_segments,
            phase: Phase::Idle,
            sources: Vec::new(),
            buffers: Buffers::new(options),
            wake_ns: u64::MAX,
            waiting_since_ns: 0,
            is_dirty: segments.packs().listed().next().is_some(),
            rested_ns: 0,
            retry_ns: u64::MAX,
            failed_ns: None,
            is_stuck: false,
            lag: 0,
            pauses: true,
            hold_at: u64::MAX,
        };
        collector.on_roll(segments, false);
        collector
    }

    /// Returns when the next step is due, or `u64::MAX`.
    #[inline]
    pub(crate) fn due_ns(&self) -> u64 {
        match self.phase {
            Phase::Idle if self.is_dirty => self.wake_ns.min(self.rested_ns),
            Phase::Idle => self.wake_ns.min(self.retry_ns),
            _ => self.wake_ns,
        }
    }

    pub(crate) fn buffer_bytes(&self) -> u64 {
        self.buffers.bytes()
    }

    /// Returns whether the log has outgrown the collector.
    #[inline]
    pub(crate) fn holds_appends(&self) -> bool {
        self.lag >= self.hold_at && !self.is_stuck
    }

    /// Returns whether a segment is old enough to be collected.
    pub(crate) fn is_behind(&self) -> bool {
        self.lag > 0
    }

    /// Schedules a round because entries were acked or trimmed.
    #[inline]
    pub(crate) fn on_acks(&mut self) {
        self.is_dirty = true;
    }

    /// Starts a round if a segment is due, after a roll or a change in the disk's free space.
    pub(crate) fn on_roll(&mut self, segments: &Segments, is_disk_full: bool) {
        self.measure(segments);
        self.is_dirty |= is_disk_full && segments.live_segments().next().is_some();
        if matches!(self.phase, Phase::Idle) && self.oldest_due(segments).is_some() {
            self.wake_ns = if self.is_stuck { self.rested_ns } else { 0 };
        }
    }

    /// Returns whether a topic's extents may still be moved to another pack.
    pub(crate) fn is_copying(&self, topic: TopicRef) -> bool {
        match &self.phase {
            Phase::Idle | Phase::Sweep(_) => false,
            Phase::Gather(gather) => gather.includes(topic),
            Phase::Pack(pack) => pack.includes(topic),
        }
    }

    /// Takes the completion of the collector's own operation, and returns any other.
    pub(crate) fn on_done(&mut self, done: DiskDone, io: &mut Io) -> Option<DiskDone> {
        let Phase::Pack(pack) = &mut self.phase else {
            return Some(done);
        };
        // Without hard links, a copy of only the live entries costs less.
        self.links_segments &= !pack.is_refused_link(&done);
        // A full disk is reported by itself.
        let has_failed =
            done.is_incomplete() && !done.result.as_ref().is_err_and(|it| it.is_full());
        let other = pack.on_done(done);
        if other.is_none() {
            if let Some(since_ns) = self.failing_since_ns(io.now_ns).filter(|_| has_failed) {
                io.stats.on_repeated_failure(since_ns..io.now_ns, RETRY_NS);
            }
            self.measure(&io.segments);
            self.wake_ns = 0;
        }
        other
    }

    /// Returns when the rounds began to fail, unless a retry has passed without a failure.
    fn failing_since_ns(&self, now_ns: u64) -> Option<u64> {
        let failed_ns = self.failed_ns.as_ref()?;
        (now_ns < failed_ns.end + 2 * RETRY_NS).then_some(failed_ns.start)
    }

    /// Does a bounded amount of work. The caller must apply a removal before the next step.
    pub(crate) fn step(
        &mut self,
        parts: &mut Parts<'_>,
        readers: &impl Readers,
    ) -> Option<Removal> {
        let now_ns = parts.io.now_ns;
        let waited_ns = match std::mem::take(&mut self.waiting_since_ns) {
            0 => 0,
            since_ns => now_ns.saturating_sub(since_ns),
        };
        if waited_ns > 0 && self.pauses {
            // Leave the disk to commits and reads for as long again.
            self.wake_ns = now_ns + waited_ns.min(REST_NS);
            return None;
        }
        self.wake_ns = now_ns;
        let mut removal = None;
        match &mut self.phase {
            Phase::Idle => self.begin_round(parts),
            Phase::Sweep(sweep) => {
                self.rested_ns += REST_PER_STEP_NS;
                let (step, through) = (sweep.step(parts, readers, &mut removal), sweep.through());
                if self.schedule(step, now_ns).is_some() {
                    through.inspect(|&slot| parts.io.segments.end_read(slot));
                    self.begin_gather(through, parts);
                }
            }
            Phase::Gather(gather) => {
                let step = gather.step(&self.sources, parts);
                let in_place = gather.is_in_place().then(|| self.sources[0]);
                match self.schedule(step, now_ns) {
                    Some(pieces) if pieces.is_empty() => self.end_round(false, parts),
                    Some(pieces) => {
                        let pack = PackWriter::new(
                            (pieces, in_place),
                            &mut self.buffers,
                            self.publish_time,
                            parts.io,
                        );
                        self.phase = Phase::Pack(Box::new(pack));
                    }
                    None => {}
                }
            }
            Phase::Pack(pack) => {
                // Each write has a sync of its own, so whole windows are faster. On a full disk the
                // lag cannot grow, but sends wait all the same.
                let slice_bytes = if self.lag < HURRY_AT && !parts.is_disk_full {
                    self.slice_bytes
                } else {
                    usize::MAX
                };
                let step = pack.step(slice_bytes, parts);
                if let Step::Done(_) = step {
                    self.buffers.put_back(pack.take_buffers());
                }
                if let Some(is_written) = self.schedule(step, now_ns) {
                    if !is_written {
                        parts.io.stats.collections_failed += 1;
                        self.retry_ns = self.retry_ns.min(now_ns + RETRY_NS);
                        let since_ns = self.failing_since_ns(now_ns).unwrap_or(now_ns);
                        self.failed_ns = Some(since_ns..now_ns);
                    }
                    self.end_round(is_written, parts);
                }
            }
        }
        removal
    }

    /// Sets the time of the next step, and returns the result of a phase that is complete.
    fn schedule<T>(&mut self, step: Step<T>, now_ns: u64) -> Option<T> {
        match step {
            Step::Continue => {}
            Step::Poll => self.wake_ns = now_ns + POLL_NS,
            Step::Wait => (self.wake_ns, self.waiting_since_ns) = (u64::MAX, now_ns),
            Step::Done(result) => return Some(result),
        }
        None
    }

    fn begin_round(&mut self, parts: &mut Parts<'_>) {
        let segments = &mut parts.io.segments;
        if parts.io.now_ns >= self.retry_ns {
            self.retry_ns = u64::MAX;
            segments.retry_skipped();
        }
        // On a full disk the log does not roll, so even the newest segment cannot grow old.
        let through = match parts.is_disk_full && self.log_bytes != u64::MAX {
            true => segments.live_segments().min_by_key(|it| it.age),
            false => self.oldest_due(segments),
        };
        (self.is_dirty, self.rested_ns) = (false, parts.io.now_ns + REST_NS);
        if let Some(through) = through {
            segments.begin_read(through.slot);
        }
        self.phase = Phase::Sweep(Sweep::new(through.map(|it| it.slot), self.index_bytes));
    }

    fn begin_gather(&mut self, through: Option<SegmentSlot>, parts: &mut Parts<'_>) {
        let (segments, pack_bytes) = (&mut parts.io.segments, (self.log_bytes / 2).min(1 << 30));
        let swept = segments.live_segments().filter(|it| it.has_extents);
        let (segment, pack_bytes, slack_bytes) = if parts.is_disk_full {
            // A pack has to fit the reserved space, and free more than it takes.
            let bytes_max = |slot| segments.bytes(slot) / 3;
            let sparsest = swept.min_by_key(|it| it.live_bytes);
            let room = segments.active().map_or(pack_bytes, bytes_max);
            (
                sparsest.filter(|it| it.live_bytes <= room.min(bytes_max(it.slot))),
                room,
                0,
            )
        } else {
            (swept.max_by_key(|it| it.age), pack_bytes, pack_bytes / 2)
        };
        // Merges go first unless the log is falling behind, so that neither starves.
        let may_merge = segment.is_none() || self.lag < HURRY_AT && !self.is_stuck;
        // Recovery relies on a block preceding the log's own packs.
        if may_merge && parts.writer.synced_seq() > 0 {
            let entries_max = self.index_bytes / (2 * INDEX_RECORD_BYTES);
            // A pack that was made in place is as large as its segment.
            let lone_bytes = if parts.is_disk_full {
                pack_bytes
            } else {
                u64::MAX
            };
            self.sources =
                segments
                    .packs()
                    .to_merge((pack_bytes, lone_bytes), entries_max, slack_bytes);
        }
        let mut layout = None;
        if let Some(segment) = segment.filter(|_| self.sources.is_empty()) {
            self.sources.push(segment.slot);
            // On a full disk, only a copy frees space.
            if self.links_segments && !parts.is_disk_full {
                layout = Layout::new(segment.slot, segments);
            }
        }
        if self.sources.is_empty() {
            let remains = segments.live_segments().any(|it| Some(it.slot) == through);
            self.end_round(!remains, parts);
            // On a full disk, only acks or free space can change the outcome.
            if self.oldest_due(&parts.io.segments).is_none() || parts.is_disk_full {
                self.wake_ns = u64::MAX;
            }
            return;
        }
        self.sources.compact_sort();
        for &source in &self.sources {
            segments.begin_read(source);
        }
        self.phase = Phase::Gather(Gather::new(pack_bytes, layout));
    }

    /// Schedules the next round: at once after progress, and otherwise after a rest.
    fn end_round(&mut self, has_progressed: bool, parts: &mut Parts<'_>) {
        for source in self.sources.drain(..) {
            parts.io.segments.end_read(source);
        }
        (self.phase, self.is_stuck) = (Phase::Idle, !has_progressed);
        self.measure(&parts.io.segments);
        if self.is_stuck {
            self.wake_ns = parts.io.now_ns + REST_NS;
            self.rested_ns = self.rested_ns.max(self.wake_ns);
        }
    }

    fn oldest_due(&self, segments: &Segments) -> Option<LiveSegment> {
        let is_due = |it: &LiveSegment| it.has_extents || it.age >= self.log_bytes;
        segments
            .live_segments()
            .filter(is_due)
            .max_by_key(|it| it.age)
    }

    fn measure(&mut self, segments: &Segments) {
        let age = segments.live_segments().map(|it| it.age).max().unwrap_or(0);
        self.lag = age / self.log_bytes;
        self.pauses = age
            < self
                .log_bytes
                .midpoint(self.log_bytes.saturating_mul(HURRY_AT));
        self.hold_at = self.hold_at.min(self.lag + HURRY_AT).max(HOLD_AT);
    }
}
