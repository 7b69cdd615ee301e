//! Decides whether a batch that could be written now waits for more entries.
//!
//! A block costs a system call, whole pages of the disk and a wake-up of its consumers, however few
//! entries it has. Normally it is written at the end of the turn all the same, because latency matters
//! most. There are two exceptions:
//!
//! - **A backlog of input.** A turn takes few entries, so that it stays short. If the next turn follows
//!   at once, its entries join the same block.
//! - **A steady stream of small `Written` entries.** No sync in flight gathers those, so 100,000 a
//!   second would take a page for every two or three. The disk then stalls on the padding. After a
//!   streak of such blocks, the next ones keep a short distance.

use crate::entry::Ticket;
use crate::page::PAGE_BYTES;

/// A batch waits for a backlog while each turn adds this many bytes. A lone entry among the traffic
/// of memory topics therefore does not wait.
const BACKLOG_STEP_BYTES: usize = 4 << 10;
/// From this size on, the fixed cost of a block no longer matters.
const BACKLOG_BYTES_MAX: usize = 64 << 10;

/// The least time between two blocks of a stream, unless they fill most of a page.
const INTERVAL_NS: u64 = 40_000;
const SMALL_BYTES_MAX: usize = PAGE_BYTES * 3 / 4;
/// A longer pause between two blocks ends a streak.
const PAUSE_NS: u64 = 4 * INTERVAL_NS;

/// The length of the streak after which blocks wait. Producers that wait for their receipts add nothing
/// meanwhile, and are only delayed. So each such wait makes the next attempt rarer.
const STREAK_MIN: u32 = 8;
const STREAK_GROWTH: u32 = 4;
const FAILURES_MAX: u32 = 5;

#[derive(Debug, Default)]
pub(super) struct Linger {
    /// Whether a stream may wait. With a manual clock, a wait might never end.
    is_enabled: bool,
    expects_more: bool,
    /// The open batch, as of the last turn.
    ticket: Ticket,
    /// The entry bytes of the open batch when it was last seen, and when they last grew.
    bytes: usize,
    grown_ns: u64,
    /// When the previous batch was released, and how many before it followed each other closely.
    released_ns: u64,
    streak: u32,
    /// The consecutive waits that gathered nothing.
    failures: u32,
    /// When the wait of the open batch began.
    waiting_since_ns: Option<u64>,
}

impl Linger {
    pub(super) fn enable(&mut self) {
        self.is_enabled = true;
    }

    /// Sets whether the next turn follows at once with more input.
    pub(super) fn set_expects_more(&mut self, expects_more: bool) {
        self.expects_more = expects_more;
    }

    /// Names the open batch. The previous one may have been closed by its size or by a checkpoint, and its
    /// bytes and its wait say nothing about this one.
    pub(super) fn follow(&mut self, ticket: Ticket) {
        if std::mem::replace(&mut self.ticket, ticket) != ticket {
            (self.bytes, self.waiting_since_ns) = (0, None);
        }
    }

    /// Returns whether the open batch waits for a stream.
    pub(super) fn is_waiting(&self) -> bool {
        self.waiting_since_ns.is_some()
    }

    /// Returns when the open batch stops waiting for a stream, or 0 if it does not.
    pub(super) fn due_ns(&self) -> u64 {
        (self.waiting_since_ns).map_or(0, |_| self.released_ns + INTERVAL_NS)
    }

    /// Returns whether a batch with `bytes` of entries, which is due otherwise, stays open in this turn.
    /// `may_wait` is false if anything in it needs a sync.
    pub(super) fn holds(&mut self, bytes: usize, may_wait: bool, now_ns: u64) -> bool {
        let added = bytes.saturating_sub(std::mem::replace(&mut self.bytes, bytes));
        if added > 0 {
            self.grown_ns = now_ns;
        }
        if self.expects_more && added >= BACKLOG_STEP_BYTES && bytes < BACKLOG_BYTES_MAX {
            self.waiting_since_ns = None;
            return true;
        }
        let until_ns = match self.waiting_since_ns {
            Some(_) => self.due_ns(),
            // A wait that began any later would be too short to show whether entries keep arriving.
            None => self.released_ns + INTERVAL_NS * 3 / 4,
        };
        let waits = self.is_enabled
            && may_wait
            && bytes <= SMALL_BYTES_MAX
            && self.streak >= STREAK_MIN * STREAK_GROWTH.pow(self.failures)
            && now_ns < until_ns;
        if waits {
            self.waiting_since_ns.get_or_insert(now_ns);
        }
        waits
    }

    /// Records that the open batch is closed because it is due.
    pub(super) fn release(&mut self, now_ns: u64) {
        let is_close = now_ns.saturating_sub(self.released_ns) < PAUSE_NS;
        self.streak = if is_close {
            self.streak.saturating_add(1)
        } else {
            0
        };
        match self.waiting_since_ns.take() {
            // Entries were still arriving in the second half of the wait.
            Some(since_ns) if self.grown_ns >= since_ns.midpoint(now_ns) => self.failures = 0,
            // Something urgent has ended the wait early.
            Some(_) if now_ns < self.released_ns + INTERVAL_NS => {}
            Some(_) => (self.streak, self.failures) = (0, FAILURES_MAX.min(self.failures + 1)),
            None => {}
        }
        (self.released_ns, self.bytes) = (now_ns, 0);
    }
}
