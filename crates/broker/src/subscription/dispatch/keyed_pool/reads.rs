//! Reads the job of a key from disk, with those of its neighbours that are worth it.

use std::ops::RangeInclusive;

use pelton_storage::{Log, Place, TopicSlot};

use super::KeyedPass;
use crate::subscription::cursor::Cursor;
use crate::subscription::cursor::window::State;

/// The most bytes on disk that one read covers. With its alignment, that fits a read buffer.
const SPAN_BYTES_MAX: u64 = 240 << 10;

/// Why a job is read, which decides the balance that pays for its neighbours.
#[derive(Clone, Copy, Debug)]
pub(super) enum Purpose {
    /// Its turn has come, and this many keys wait for the disk.
    Turn { awaited: usize },
    /// It is one of the oldest jobs on disk.
    Sweep,
}

impl KeyedPass<'_> {
    /// Returns whether the index page of an entry has to be loaded.
    #[inline(always)]
    pub(super) fn is_unloaded(&self, ordinal: u64) -> bool {
        ordinal < self.unpacked_start && self.cx.log.unloaded(self.sub.slot(), ordinal).is_some()
    }

    pub(super) fn is_being_read(&mut self, ordinal: u64) -> bool {
        matches!(self.cx.log.locate(self.sub.slot(), ordinal), Place::Reading)
    }

    /// Records a wait for the disk, which later deliveries of this pass do not end.
    pub(super) fn begin_wait(&mut self) {
        let since_ns = self.sub.reads.begin_wait(self.cx.now.mono_ns);
        self.reading_since_ns.get_or_insert(since_ns);
    }

    /// Starts to read a job, or its index page. That, or a freed buffer, schedules the next pass.
    #[cold]
    pub(super) fn read(&mut self, ordinal: u64, purpose: Purpose) {
        self.begin_wait();
        if self.is_unloaded(ordinal) {
            return (self.sub.reads).await_page(ordinal, false, &self.sub.info, self.cx);
        }
        if self.is_out_of_buffers || self.is_being_read(ordinal) {
            return;
        }
        let (id, slot) = (self.sub.info.id, self.sub.slot());
        let span_max = SPAN_BYTES_MAX.min(self.sub.policy.dispatcher_read_ahead_bytes);
        let Some(keyed) = self.sub.selector.keyed_pool_mut() else {
            return;
        };
        let balance = match purpose {
            // The sweep will get to its neighbours.
            Purpose::Turn { awaited } if keyed.sweep.serves_most(awaited) => None,
            Purpose::Turn { .. } => Some(&mut keyed.read_ahead),
            Purpose::Sweep => Some(&mut keyed.sweep.balance),
        };
        let limits = (balance.as_ref().map_or(1, |it| it.entries()), span_max);
        let (first, last) =
            plan(slot, ordinal, limits, &self.sub.cursor, &mut self.cx.log).into_inner();
        let entries = last - first + 1;
        let fetch = |log: &mut Log| log.fetch(slot, first, entries as u32, 0);
        if !self.sub.reads.start_in_turn(id, self.cx, fetch) {
            self.is_out_of_buffers = true;
        } else if let Some(balance) = balance {
            balance.on_read(entries);
        }
    }
}

/// Returns the entries to read for the job `ordinal`. The first and the last are waiting jobs.
///
/// Keys reach a part of the topic in any order. Reads that only went forward would each end where
/// an earlier one began, and fill the cache with short pieces. So they cover aligned blocks.
fn plan(
    slot: TopicSlot,
    ordinal: u64,
    (allowed, span_max): (u64, u64),
    cursor: &Cursor,
    log: &mut Log,
) -> RangeInclusive<u64> {
    let (mut first, mut last) = (ordinal, ordinal);
    // The neighbours of a retry have usually run long ago. And after a failure, the log shortens
    // its reads, so one that began earlier might not include the job.
    if cursor.state(ordinal) != State::Unread || log.has_read_failure(slot) {
        return first..=last;
    }
    let fitting = span_max
        / log
            .stored_span(slot, ordinal, ordinal)
            .unwrap_or(span_max)
            .max(1);
    let block = 1 << allowed.min(fitting).max(1).ilog2();
    let start = ordinal - ordinal % block;
    let fits = |span: Option<u64>| span.is_some_and(|it| it <= span_max);
    for earlier in (start.max(cursor.window().floor())..ordinal).rev() {
        if !log.can_merge_reads(slot, earlier, earlier + 1)
            || !fits(log.stored_span(slot, earlier, ordinal))
            || log.meta(slot, earlier).is_some()
            || !matches!(log.locate(slot, earlier), Place::OnDisk)
        {
            break;
        }
        if cursor.state(earlier) == State::Unread {
            first = earlier;
        }
    }
    let end = (start + block).min(log.ready_end(slot));
    for later in (ordinal + 1..end).filter(|&it| cursor.state(it) == State::Unread) {
        if !log.can_merge_reads(slot, last, later) || !fits(log.stored_span(slot, first, later)) {
            break;
        }
        last = later;
    }
    first..=last
}
