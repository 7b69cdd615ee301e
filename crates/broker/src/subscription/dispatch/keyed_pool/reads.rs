//! Reads the job of a key from disk, with those of its neighbours that are worth it.

use std::ops::{Range, RangeInclusive};

use pelton_storage::{Log, Place};

use super::KeyedPass;
use crate::subscription::cursor::window::State;

/// The most bytes on disk that one read covers. With its alignment, that fits a read buffer.
const SPAN_BYTES_MAX: u64 = 240 << 10;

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

    /// Starts to read a job whose turn has come. It is read alone if the sweep will get to its neighbours.
    #[cold]
    pub(super) fn read_for_turn(&mut self, ordinal: u64, awaited: usize) {
        let allowed = if self.is_swept(awaited) {
            1
        } else {
            self.pool().read_ahead.entries()
        };
        if let Some(read) = self.read(ordinal, allowed) {
            self.pool().read_ahead.on_read(read.end - read.start);
        }
    }

    /// Starts to read one of the oldest jobs that are on disk.
    #[cold]
    pub(super) fn read_for_sweep(&mut self, ordinal: u64) {
        let allowed = self.pool().sweep.credit.entries();
        if let Some(read) = self.read(ordinal, allowed) {
            self.pool().sweep.credit.on_read(read.end - read.start);
        }
    }

    /// Moves the sweep on to `ordinal`, and reads ahead of it as far as its credit allows.
    pub(super) fn read_ahead(&mut self, ordinal: u64) {
        let (slot, sweep) = (self.sub.slot(), &self.pool().sweep);
        let (window, mut end) = (sweep.window_entries(), ordinal + sweep.credit.entries());
        let log = &mut self.cx.log;
        let before = log.reads(slot).1;
        if let Some((entries, bytes)) = window.zip(log.stored_span(slot, ordinal, ordinal)) {
            let bytes = (entries * bytes).min(self.sub.policy.dispatcher_read_ahead_bytes);
            end = end.max(log.read_ahead(slot, ordinal, bytes));
        }
        let entries = log.reads(slot).1 - before;
        let sweep = &mut self.pool().sweep;
        sweep.credit.on_read(entries + 1);
        sweep.end = end;
    }

    /// Starts to read a job among up to `allowed` entries, which it returns, or else its index page. That, or
    /// a freed buffer, schedules the next pass.
    fn read(&mut self, ordinal: u64, allowed: u64) -> Option<Range<u64>> {
        self.begin_wait();
        if self.is_unloaded(ordinal) {
            (self.sub.reads).await_page(ordinal, false, &self.sub.info, self.cx);
            return None;
        }
        if self.is_out_of_buffers || self.is_being_read(ordinal) {
            return None;
        }
        let (first, last) = self.plan(ordinal, allowed).into_inner();
        let (id, slot, entries) = (self.sub.info.id, self.sub.slot(), (last - first + 1) as u32);
        let fetch = |log: &mut Log| log.fetch(slot, first, entries, 0);
        self.is_out_of_buffers = !self.sub.reads.start_in_turn(id, self.cx, fetch);
        (!self.is_out_of_buffers).then_some(first..last + 1)
    }

    /// Returns the entries to read for the job `ordinal`. The first and the last are waiting jobs.
    ///
    /// Keys reach a part of the topic in any order. Reads that only went forward would each end where
    /// an earlier one began, and fill the cache with short pieces. So they cover aligned blocks.
    fn plan(&mut self, ordinal: u64, allowed: u64) -> RangeInclusive<u64> {
        let (slot, cursor, log) = (self.sub.slot(), &self.sub.cursor, &mut self.cx.log);
        let span_max = SPAN_BYTES_MAX.min(self.sub.policy.dispatcher_read_ahead_bytes);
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
            if !log.can_merge_reads(slot, last, later) || !fits(log.stored_span(slot, first, later))
            {
                break;
            }
            last = later;
        }
        first..=last
    }
}
