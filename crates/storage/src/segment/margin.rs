//! Keeps sends from growing the log into the last part of its file system, the *margin*.
//!
//! The disk is not full there, so acks, collection and the outputs that drain a backlog still get new
//! segments. Only the admission of sends looks at a *ceiling* on the files that hold entries. While the
//! disk has room, that is their present size plus the room. Without room it never rises, so sends go on
//! in the segments that exist, but get nothing of what the others take from the margin.
//!
//! A restart forgets the ceiling, and finds it again from the files. So that sends gain nothing by that, a
//! log without room does what it would on a full disk: it replaces no spare that sends have used, and
//! collects a segment only if that frees space.

use std::sync::Arc;

use crate::op::{DiskDone, DiskOpKind};
use crate::options::Options;
use crate::segment::Io;
use crate::segment::table::Usage;

/// Other programs change the free space too, so a log that lacks room measures it this often.
const MEASURE_NS: u64 = 1_000_000_000;

/// How much more sends may append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Allowance {
    /// They may continue in the next segment.
    Ample,
    /// They may fill the active segment.
    LastSegment,
    /// Others have taken the files beyond the ceiling.
    Overdrawn,
}

/// Lets appends grow the files into the disk's margin until it is dropped.
#[derive(Debug)]
pub struct MarginLoan {
    _held: Arc<()>,
}

#[derive(Debug)]
pub(crate) struct Margin {
    /// The bytes by which the log could grow at the last measurement.
    room: u64,
    ceiling: u64,
    allowance: Allowance,
    /// The spares that are for records only, and the most that are kept.
    spares: (u64, u64),
    /// The size of the files, and the changes to them, when a change last began a measurement.
    measured: (u64, u64),
    measure_ns: u64,
    is_measuring: bool,
    /// A send has been refused, and the allowance has not been ample since.
    is_refusing: bool,
    /// A [`MarginLoan`] has the other reference.
    loan: Arc<()>,
}

impl Margin {
    /// Returns `None` for a log whose disk has no margin.
    pub(crate) fn new(options: &Options, segment_bytes: u64, io: &Io) -> Option<Margin> {
        let mut margin = Margin {
            room: 0,
            ceiling: u64::MAX,
            allowance: Allowance::Ample,
            spares: ((options.spares_min - 1).into(), options.spares_max.into()),
            measured: (io.segments.usage().files, 0),
            measure_ns: 0,
            is_measuring: false,
            is_refusing: false,
            loan: Arc::default(),
        };
        margin.set_room(options.room_bytes?, segment_bytes, io.segments.usage());
        Some(margin)
    }

    /// Returns the room, less the pack that the collector writes before it frees a segment.
    pub(crate) fn room(&self, segment_bytes: u64) -> u64 {
        self.room.saturating_sub(segment_bytes)
    }

    /// Returns whether the disk has no room for another segment outside the margin.
    pub(crate) fn is_reached(&self, segment_bytes: u64) -> bool {
        self.room(segment_bytes) < segment_bytes
    }

    pub(crate) fn allowance(&self) -> Allowance {
        self.allowance
    }

    pub(crate) fn is_refusing(&self) -> bool {
        self.is_refusing
    }

    pub(crate) fn is_lent(&self) -> bool {
        Arc::strong_count(&self.loan) > 1
    }

    /// Returns `None` if it is lent already.
    pub(crate) fn lend(&self) -> Option<MarginLoan> {
        (!self.is_lent()).then(|| MarginLoan {
            _held: Arc::clone(&self.loan),
        })
    }

    /// Notes that a send did not fit the allowance.
    pub(crate) fn refuse(&mut self) {
        self.is_refusing = true;
    }

    pub(crate) fn next_deadline(&self) -> Option<u64> {
        (self.is_refusing && !self.is_measuring).then_some(self.measure_ns)
    }

    /// Follows a change of the files or their entries, and measures the room if it may have changed.
    pub(crate) fn update(&mut self, segment_bytes: u64, io: &mut Io) {
        let (usage, stats) = (io.segments.usage(), &io.stats);
        self.assess(segment_bytes, usage);
        let changes = stats.segments_sealed + stats.segments_created + stats.segments_unlinked;
        let has_changed = !self.is_measuring && self.measured != (usage.files, changes);
        if has_changed {
            (self.measured, self.measure_ns) = ((usage.files, changes), 0);
        }
        if has_changed || self.allowance != Allowance::Ample {
            self.measure_if_due(io.now_ns, io);
        }
    }

    /// Measures the room, unless that was done recently.
    pub(crate) fn measure_if_due(&mut self, now_ns: u64, io: &mut Io) {
        if now_ns >= self.measure_ns && !std::mem::replace(&mut self.is_measuring, true) {
            io.ops.push(DiskOpKind::Measure);
            self.measure_ns = now_ns.saturating_add(MEASURE_NS);
        }
    }

    pub(crate) fn on_measured(&mut self, done: &DiskDone, segment_bytes: u64, io: &Io) {
        self.is_measuring = false;
        if let Ok(room) = done.result {
            self.set_room(room as u64, segment_bytes, io.segments.usage());
        }
    }

    fn set_room(&mut self, room: u64, segment_bytes: u64, usage: Usage) {
        self.room = room;
        let usable = usage.files.saturating_sub(self.spares.0 * segment_bytes);
        let usable = usable.max(usage.held);
        self.ceiling = match self.is_reached(segment_bytes) {
            true => self.ceiling.min(usable),
            false => usable.saturating_add(self.room(segment_bytes)),
        };
        self.assess(segment_bytes, usage);
    }

    fn assess(&mut self, segment_bytes: u64, usage: Usage) {
        // Consumed segments are not reused during a backup, so then they count too.
        let idle_max = (self.spares.1 + 1) * segment_bytes;
        let held = usage.held.max(usage.files.saturating_sub(idle_max));
        // A stream needs one segment to write while the last is being consumed. A few entries that
        // have stayed behind in packs must not cost it one of them.
        let least = 2 * segment_bytes + usage.packs.min(segment_bytes);
        let ceiling = self.ceiling.max(least);
        // The tolerance is for a pack whose sources have not been freed yet.
        self.allowance = if held + segment_bytes <= ceiling {
            Allowance::Ample
        } else if held.saturating_sub(segment_bytes / 2) <= ceiling {
            Allowance::LastSegment
        } else {
            Allowance::Overdrawn
        };
        self.is_refusing &= self.allowance != Allowance::Ample;
    }
}
