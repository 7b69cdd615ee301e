//! The spans of a shard's flight recorder.

use super::TurnWork;

/// An interval in the life of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Span {
    /// Start time, in monotonic nanoseconds of the engine's clock.
    pub started_ns: u64,
    /// Duration in nanoseconds.
    pub took_ns: u64,
    /// The kind of work or wait.
    pub activity: Activity,
}

impl Span {
    pub(crate) const EMPTY: Span = Span::new(0, 0, Activity::OwnWork);

    #[inline(always)]
    pub(crate) const fn new(started_ns: u64, took_ns: u64, activity: Activity) -> Span {
        Span {
            started_ns,
            took_ns,
            activity,
        }
    }

    pub(crate) fn ended_ns(&self) -> u64 {
        self.started_ns + self.took_ns
    }
}

/// The kind of work or wait during a [`Span`].
///
/// A turn of 1 ms or more contains spans of `OwnWork`, `Blocked` and `LostCpu`. They give the total
/// of each cause, and not when in the turn it occurred.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Activity {
    /// One iteration of the event loop, of 10 µs or more.
    Turn(TurnWork),
    /// This many shorter turns, and the spinning between them.
    ShortTurns(u64),
    /// The thread slept because it had no work.
    Parked,
    /// The thread slept with nothing to do until a commit, sync or read completed.
    AwaitingDisk,
    /// The thread ran the engine's code, a handler or a system call.
    OwnWork,
    /// The thread slept within a turn: in a handler, a buffered write or a page fault.
    Blocked,
    /// The thread was ready to run, but another thread or the hypervisor had the CPU.
    LostCpu,
    /// A disk operation, from its submission until the shard saw its completion.
    #[non_exhaustive]
    Disk {
        /// The kind of operation.
        operation: DiskOperation,
        /// The bytes to transfer, if known.
        bytes: u64,
        /// Whether it had completed when the trace was taken.
        is_complete: bool,
    },
}

impl Activity {
    /// Returns the name of its spans in a trace file.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Activity::Turn(_) => "turn",
            Activity::ShortTurns(_) => "short turns",
            Activity::Parked => "parked",
            Activity::AwaitingDisk => "waiting for disk",
            Activity::OwnWork => "own work",
            Activity::Blocked => "blocked",
            Activity::LostCpu => "lost CPU",
            Activity::Disk { operation, .. } => match operation {
                DiskOperation::Write => "disk write",
                DiskOperation::Commit => "disk commit",
                DiskOperation::Sync => "disk sync",
                DiskOperation::Read => "disk read",
                DiskOperation::Metadata => "metadata write",
                DiskOperation::Maintenance => "file maintenance",
            },
        }
    }

    /// Returns whether messages wait for as long as it lasts, and it contains no other spans.
    #[must_use]
    pub fn is_delay(&self) -> bool {
        match self {
            Activity::OwnWork | Activity::Blocked | Activity::LostCpu => true,
            Activity::Disk { operation, .. } => operation.delays_messages(),
            Activity::Turn(_)
            | Activity::ShortTurns(_)
            | Activity::Parked
            | Activity::AwaitingDisk => false,
        }
    }
}

/// The kind of an [`Activity::Disk`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DiskOperation {
    /// A buffered write to the log.
    Write,
    /// A durable write to the log.
    Commit,
    /// A sync of earlier writes.
    Sync,
    /// A read of entries or index pages.
    Read,
    /// A transaction of the metadata store.
    Metadata,
    /// Creating, filling, linking or removing a file in the background.
    Maintenance,
}

impl DiskOperation {
    pub(crate) fn delays_messages(self) -> bool {
        !matches!(self, DiskOperation::Metadata | DiskOperation::Maintenance)
    }
}

/// The number of spans that a shard keeps, whatever their length.
pub(crate) const RECENT_SPANS: usize = 8_192;

/// The number of slow spans that it keeps beyond those: this many of its thread and of its disk.
pub(crate) const SLOW_SPANS: usize = 512;
