//! A sender's side of the spools: undertakes to write entries of one topic, and writes them as a frame.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use pelton_rings::{CachePadded, Undertakings, Watermark};

use super::{Spool, Spools};
use crate::cache::buffer::EntryBuf;
use crate::entry::Durability;
use crate::format::spool::{FrameBuilder, FrameSource, seal};
use crate::position::Position;
use crate::shared_tail::{Appender, SharedTail};

/// More entries than this above the watermark are a stream, which the shard is writing anyway.
const FRAME_ENTRIES_MAX: u64 = 256;

/// Lets the senders of one ledger store their own entries. No call but [`Frame::write`] blocks.
///
/// A sender asks whether it [may write](Spooler::may_write), [undertakes](Spooler::undertake) its entries, and
/// [prepares](Spooler::prepare), writes and [finishes](Spooler::finish) a frame. [`Spooler::write`] takes the last
/// three steps.
#[derive(Debug)]
pub struct Spooler {
    watermark: Arc<Watermark>,
    spools: Arc<Spools>,
    source: FrameSource,
    /// Whether a sender has wanted to write, and whether the log has synced what a replay needs since then.
    is_wanted: AtomicBool,
    is_allowed: AtomicBool,
    progress: CachePadded<Progress>,
}

/// What each write changes.
#[derive(Debug, Default)]
struct Progress {
    undertakings: Undertakings,
    /// The duration of the last write.
    took_ns: AtomicU64,
}

/// A frame that has a spool and a place in it. Dropping it retires the spool.
#[derive(Debug)]
pub struct Frame {
    spool: Box<Spool>,
    offset: usize,
    bytes: usize,
    /// The entry number after its last.
    end: u64,
    has_requested_fold: bool,
    /// Present once it is written.
    took_ns: Option<u64>,
}

impl Frame {
    /// Writes it to its spool, which blocks.
    #[inline]
    pub fn write(&mut self) {
        let Spool { file, buffer, .. } = &mut *self.spool;
        self.took_ns = file.write(self.offset as u64, &buffer.as_slice()[..self.bytes]);
    }
}

impl Spooler {
    pub(super) fn new(
        watermark: Arc<Watermark>,
        spools: Arc<Spools>,
        source: FrameSource,
    ) -> Spooler {
        Spooler {
            watermark,
            spools,
            source,
            is_wanted: AtomicBool::new(false),
            is_allowed: AtomicBool::new(false),
            progress: CachePadded::default(),
        }
    }

    /// Returns the ledger whose entries it writes.
    #[must_use]
    pub fn ledger(&self) -> u64 {
        self.watermark.ledger()
    }

    /// Returns whether a sender should write the entries up to its `own`, which are consecutive, instead of leaving
    /// them to the shard.
    #[inline]
    pub fn may_write(&self, own: Range<u64>) -> bool {
        if !self.is_allowed.load(Ordering::Acquire) {
            self.is_wanted.store(true, Ordering::Relaxed);
            return false;
        }
        let passed = self.watermark.end();
        // Two syncs take longer than one that both senders share.
        let is_alone =
            || passed >= own.start && !self.spools.is_log_syncing.load(Ordering::Relaxed);
        own.end <= passed + FRAME_ENTRIES_MAX && (!self.source.is_synced || is_alone())
    }

    /// Undertakes to write the sender's `own` entries, so that the shard does not hurry for them. Returns `false` if the
    /// shard has to write an earlier one.
    #[inline]
    pub fn undertake(&self, own: Range<u64>) -> bool {
        self.progress
            .undertakings
            .try_undertake(&self.watermark, own)
    }

    /// Like [`Spooler::undertake`], if `appender` has just appended the last entry with its wake-ups held. Returns
    /// whether the shard has to be notified before the entries are written.
    #[inline]
    #[must_use]
    pub fn undertake_appended(&self, own: Range<u64>, appender: &mut Appender) -> bool {
        appender.after_undertaking(own.end - 1, self.undertake(own))
    }

    /// Returns whether the shard may be leaving an entry to its sender.
    #[must_use]
    pub fn is_undertaken(&self, entry: u64) -> bool {
        self.progress.undertakings.cover(&self.watermark, entry + 1)
    }

    /// Has the shard write the entries below `end`, whatever has been undertaken. The caller must notify it.
    pub fn withdraw(&self, end: u64) {
        self.progress.undertakings.withdraw(end);
    }

    /// Stores the entries below `end`, or else leaves them to the shard. Returns whether the caller has to notify
    /// that. The `appender` of the last of them saves the search for their block.
    #[inline]
    #[must_use]
    pub fn write(&self, end: u64, tail: &SharedTail, appender: Option<&Appender>) -> bool {
        let Some(mut frame) = self.prepare(end, tail, appender) else {
            return self.give_up(end);
        };
        frame.write();
        self.finish(frame, tail)
    }

    /// Copies the entries from the watermark up to `end` into a frame. If there is none, [`Spooler::give_up`] must
    /// follow.
    #[inline]
    pub fn prepare(
        &self,
        end: u64,
        tail: &SharedTail,
        appender: Option<&Appender>,
    ) -> Option<Frame> {
        let first = Position {
            ledger: self.ledger(),
            entry: self.watermark.end(),
        };
        if first.entry >= end {
            return None;
        }
        let starts_before = |block: &EntryBuf| {
            let start = block.shared_block().header().position(0);
            start.ledger == first.ledger && start.entry <= first.entry
        };
        let current;
        let (block, known_end) = match appender.and_then(Appender::block) {
            Some(own) if starts_before(own) => (own, end),
            _ => {
                current = tail.current_block().filter(|it| starts_before(it))?;
                (&*current, 0)
            }
        };
        for mut spool in self.spools.take_each() {
            let mut frame = FrameBuilder::new(spool.buffer.as_mut_slice(), self.source, first);
            let copied = copy(block, known_end, first.entry..end, &mut frame);
            let len = frame.finish();
            let bytes = len.next_multiple_of(self.spools.unit_bytes());
            let place = copied.and_then(|()| spool.allocate(bytes, &self.spools.folds));
            let Some((offset, has_requested_fold)) = place else {
                self.spools.put_back(spool);
                copied?;
                continue;
            };
            let (frame, padding) = spool.buffer.as_mut_slice()[..bytes].split_at_mut(len);
            seal(frame, offset);
            padding.fill(0);
            return Some(Frame {
                spool,
                offset,
                bytes,
                end,
                has_requested_fold,
                took_ns: None,
            });
        }
        self.spools.is_short.store(true, Ordering::Relaxed);
        None
    }

    /// Leaves the entries below `end` to the shard, unless another thread has stored them. Returns whether the caller
    /// has to notify the shard.
    #[cold]
    #[must_use]
    pub fn give_up(&self, end: u64) -> bool {
        let is_pending = self.watermark.end() < end;
        if is_pending {
            self.withdraw(end);
        }
        is_pending
    }

    /// Completes the receipts of a frame that is written, and wakes the consumers. If its write has failed, the spool is
    /// retired. Returns whether the caller has to notify the shard.
    #[inline]
    #[must_use]
    pub fn finish(&self, frame: Frame, tail: &SharedTail) -> bool {
        let Some(took_ns) = frame.took_ns else {
            return self.give_up(frame.end) || frame.has_requested_fold;
        };
        self.spools.put_back(frame.spool);
        self.progress.took_ns.store(took_ns, Ordering::Relaxed);
        let needs_notice = self
            .progress
            .undertakings
            .complete(&self.watermark, frame.end);
        tail.wake(u64::MAX);
        needs_notice || frame.has_requested_fold
    }

    pub(crate) fn undertakings(&self) -> &Undertakings {
        &self.progress.undertakings
    }

    pub(crate) fn took_ns(&self) -> u64 {
        self.progress.took_ns.load(Ordering::Relaxed)
    }

    pub(crate) fn is_wanted(&self) -> bool {
        self.is_wanted.load(Ordering::Relaxed)
    }

    pub(super) fn allow(&self) {
        self.is_allowed.store(true, Ordering::Release);
    }

    pub(super) fn durability(&self) -> Durability {
        self.spools.durability
    }
}

/// Adds `entries` to a frame. They start in `block` or in a later one, and those below `known_end` are known to be in
/// `block`. Returns `None` if they do not fit, or if the log has let go of one of their blocks.
#[inline]
fn copy(
    block: &EntryBuf,
    known_end: u64,
    entries: Range<u64>,
    frame: &mut FrameBuilder<'_>,
) -> Option<()> {
    let mut first = block.shared_block().header().position(0).entry;
    let mut later: Option<Arc<EntryBuf>> = None;
    loop {
        let buffer = later.as_deref().unwrap_or(block);
        let records = buffer.shared_block();
        let end = match known_end >= entries.end {
            true => entries.end,
            false => entries.end.min(first + u64::from(records.count_records(0))),
        };
        for entry in entries.start.max(first)..end {
            frame.push(records.record((entry - first) as u32))?;
        }
        if end == entries.end {
            return Some(());
        }
        // A later entry has been appended, so this block is sealed.
        (later, first) = (Some(buffer.next()?), end);
    }
}
